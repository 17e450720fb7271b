"""The nodes that a backup reads from: for each group one with a replica, and another if that one fails."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from redraft.acl.rules import LOCAL_USER
from redraft.backup.manifest import BackupError
from redraft.base.address import parse_address
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transfer.client import Client, Endpoint, TransferError, UnavailableError, Word

SILENCE_MAX_S: Final = 20.0
"""After this time without an answer another node is asked."""


class _Member(msgspec.Struct):
    id: int
    address: str
    tls_port: int = 0


class _Group(msgspec.Struct):
    id: int
    voters: list[int]


class _Status(msgspec.Struct):
    """Of the reply to REDRAFT STATUS."""

    node: int
    cluster_id: str
    nodes: list[_Member]
    groups: list[_Group]


class Sources:
    """Prefers the node that the user has named, which may be the only one that can be reached."""

    def __init__(self, endpoint: Endpoint, connect: Callable[[Endpoint], Client]) -> None:
        self._endpoint = replace(endpoint, timeout_s=min(endpoint.timeout_s, SILENCE_MAX_S))
        self._connect = connect
        with connect(self._endpoint) as client:
            self._status = msgspec.json.decode(client.call("REDRAFT", "STATUS"), type=_Status)
        self.cluster_id = self._status.cluster_id
        self._first = self._status.node
        self._clients = {self._first: client}
        self._failed_at: dict[int, float] = {}

    def refresh(self) -> list[int]:
        """Ask where the replicas are now; return the groups."""
        self._status = msgspec.json.decode(self.call(self.node_of(TOPOLOGY_GROUP), "STATUS"), type=_Status)
        if self._status.cluster_id != self.cluster_id:
            raise BackupError("A node of another cluster has answered: the backup can't go on.")
        return self.groups

    @property
    def groups(self) -> list[int]:
        """As of the last `refresh`."""
        return [TOPOLOGY_GROUP, *(group.id for group in self._status.groups)]

    @property
    def first(self) -> Client:
        """The connection to the node that the user has named."""
        return self._clients[self._first]

    def node_of(self, group: int) -> int:
        """Return the node to ask for a group."""
        members = [member.id for member in self._status.nodes]
        nodes = next((each.voters for each in self._status.groups if each.id == group), members)
        return min(nodes, key=lambda node: (self._failed_at.get(node, 0), node != self._first))

    def call(self, node: int, *words: Word) -> Any:
        """Return a node's reply to REDRAFT with these words."""
        try:
            if node not in self._clients:
                self._clients[node] = self._open(node)
            return self._clients[node].call("REDRAFT", *words)
        except UnavailableError:
            self.avoid(node)
            raise

    def avoid(self, node: int) -> None:
        """Ask the others first from now on."""
        self._failed_at[node] = time.monotonic()

    def _open(self, node: int) -> Client:
        member = next(each for each in self._status.nodes if each.id == node)
        address = parse_address(member.address)
        if self._endpoint.login[:1] == (LOCAL_USER.decode(),):
            raise UnavailableError(f"Node {node} is needed too, for which a local user can't log in.")
        if self._endpoint.tls is not None:
            address = address._replace(port=member.tls_port)
        with self._connect(replace(self._endpoint, address=address)) as client:
            status = msgspec.json.decode(client.call("REDRAFT", "STATUS"), type=_Status)
        if (status.cluster_id, status.node) != (self.cluster_id, node):
            raise UnavailableError(f"From here, {address.client} is not the address of node {node}.")
        return client

    def release(self, name: str) -> None:
        """Tell the nodes that a backup needs nothing more; those that miss it find out by themselves."""
        for node in self._clients:
            with suppress(TransferError):
                self.call(node, "BACKUP-END", name)

    def close(self) -> None:
        """Close the connections."""
        for client in self._clients.values():
            client.close()
