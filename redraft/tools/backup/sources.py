"""The nodes that a backup reads from: for each group one with a replica, and another if that one fails."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from redraft.tools.backup.manifest import BackupError
from redraft.tools.client import (
    Client,
    Endpoint,
    TransferError,
    UnavailableError,
    Word,
    encode,
    encode_command,
)
from redraft.tools.status import Report
from redraft.topology.state import TOPOLOGY_GROUP

SILENCE_MAX_S: Final = 20.0
"""After this time without an answer another node is asked."""


def _status_of(client: Client) -> Report:
    """Ask a node who it is; the connection stays open unless that fails."""
    try:
        return msgspec.json.decode(client.call("REDRAFT", "STATUS"), type=Report)
    except TransferError:
        client.close()
        raise


class Sources:
    """Prefers the node that the user has named, which may be the only one that can be reached.

    That address may be a load balancer, where the next connection reaches another node.  So a client is kept
    open from the moment its node has said who it is, and is replaced once its connection has failed.
    """

    def __init__(
        self, endpoint: Endpoint, connect: Callable[[Endpoint], Client], cluster_id: str = ""
    ) -> None:
        """With `cluster_id`, `refresh` raises if the endpoint belongs to another cluster."""
        self._endpoint = replace(endpoint, timeout_s=min(endpoint.timeout_s, SILENCE_MAX_S))
        self._connect = connect
        client = connect(self._endpoint)
        self._status = _status_of(client)
        self._first_login = client.endpoint.login
        self.cluster_id, self.semantics = cluster_id or self._status.cluster_id, self._status.semantics
        self._first = self._status.node
        self._clients = {self._first: client}
        self._streams: dict[int, Client] = {}
        """A second connection, on which a request may be under way."""
        self._failed_at: dict[tuple[int, int | None], float] = {}
        """By node and group; None stands for all groups."""
        self.holders: dict[int, int] = {}
        """By group, the node that keeps its log for this backup."""
        self._keys: dict[int, int] = {}
        self._voters: dict[int, list[int]] = {}
        self._learn(self._status)
        first = next(each for each in self._status.nodes if each.id == self._first)
        self._machine = [
            each.id for each in self._status.nodes if each.machine and each.machine == first.machine
        ]
        """The processes that share the first node's client port, and its local user."""
        if len(self._machine) > 1:  # a new connection must not arrive at another one
            self._endpoint = replace(
                self._endpoint, address=first.own_address(tls=self._endpoint.tls is not None)
            )
            client.close()
            self._clients[self._first] = connect(self._endpoint)

    def _learn(self, status: Report) -> None:
        self._keys |= {each.id: each.keys for each in status.groups if each.role != "none"}
        self._voters = {each.id: each.voters for each in self._status.groups}
        self._voters[TOPOLOGY_GROUP] = [member.id for member in self._status.nodes]

    def keys_of(self, groups: list[int]) -> int:
        """Return about how many keys some groups have; one that no node has told of counts as average."""
        average = sum(self._keys.values()) // max(1, len(self._keys))
        return sum(self._keys.get(group, average) for group in groups if group != TOPOLOGY_GROUP)

    def refresh(self) -> list[int]:
        """Ask where the replicas are now; return the groups."""
        self._status = msgspec.json.decode(self.call(self.node_of(TOPOLOGY_GROUP), "STATUS"), type=Report)
        if self._status.cluster_id != self.cluster_id:
            raise BackupError("A node of another cluster has answered: the backup can't go on.")
        self._learn(self._status)
        return self.groups

    @property
    def groups(self) -> list[int]:
        """As of the last `refresh`."""
        return [TOPOLOGY_GROUP, *(group.id for group in self._status.groups)]

    @property
    def first(self) -> Client:
        """The connection to the node that the user has named."""
        with self._using(self._clients, self._first) as client:
            return client

    def nodes_of(self, group: int) -> list[int]:
        """Return the nodes with a replica that have never failed, or else the one that did longest ago."""
        nodes = self._voters.get(group) or self._voters[TOPOLOGY_GROUP]
        failed_at = {
            node: max(self._failed_at.get((node, None), 0), self._failed_at.get((node, group), 0))
            for node in nodes
        }
        best = [node for node in nodes if failed_at[node] == min(failed_at.values())]
        return sorted(best, key=lambda node: node != self._first)

    def node_of(self, group: int) -> int:
        """Return the node to ask for a group's log."""
        return self.holders.get(group) or self.nodes_of(group)[0]

    def call(self, node: int, *words: Word, group: int | None = None) -> Any:
        """Return a node's reply to REDRAFT with these words, which may concern only one group."""
        with self._using(self._clients, node) as client:
            (reply,) = client.pipeline([("REDRAFT", *words)])
        with self._avoiding(node, group):
            return client.checked(reply)

    def call_each(self, requests: dict[int, tuple[Word, ...]]) -> dict[int, Any]:
        """Send REDRAFT for several groups in one round trip, and return the replies that are no errors."""
        groups_of: dict[int, list[int]] = {}
        for group in requests:
            groups_of.setdefault(self.node_of(group), []).append(group)
        for node, groups in groups_of.items():
            with suppress(UnavailableError), self._using(self._clients, node) as client:
                client.send(encode([("REDRAFT", *requests[group]) for group in groups]))
        replies: dict[int, Any] = {}
        for node in groups_of.keys() & self._clients.keys():  # A failure has removed the node's client.
            with suppress(UnavailableError), self._using(self._clients, node) as client:
                replies.update(zip(groups_of[node], client.receive(len(groups_of[node])), strict=True))
        return {group: reply for group, reply in replies.items() if not isinstance(reply, Exception)}

    def post(self, node: int, *words: Word) -> None:
        """Send REDRAFT with these words; `reply` or `drop_reply` must follow before the node's next one."""
        with self._using(self._streams, node) as client:
            client.send(encode_command(("REDRAFT", *words)))

    def reply(self, node: int, group: int) -> Any:
        """Return the reply to `post`."""
        with self._using(self._streams, node) as client:
            (reply,) = client.receive(1)
        with self._avoiding(node, group):
            return client.checked(reply)

    def drop_reply(self, node: int) -> None:
        """Do not wait for the reply to `post`."""
        self._streams.pop(node).close()

    @contextmanager
    def _using(self, clients: dict[int, Client], node: int) -> Iterator[Client]:
        with self._avoiding(node):
            if node not in clients:
                clients[node] = self._open(node)
            try:
                yield clients[node]
            except UnavailableError:
                clients.pop(node).close()
                raise

    @contextmanager
    def _avoiding(self, node: int, group: int | None = None) -> Iterator[None]:
        try:
            yield
        except UnavailableError:
            self.avoid(node, group)
            raise

    def avoid(self, node: int, group: int | None = None) -> None:
        """Ask the others first from now on, for one group or for all."""
        self._failed_at[node, group] = time.monotonic()
        self.holders = {g: n for g, n in self.holders.items() if n != node or group not in (g, None)}

    def _open(self, node: int) -> Client:
        if node == self._first:
            client = self._connect(self._endpoint)
            if self._reaches(client, node):
                return client
            client.close()  # a load balancer, such as a Kubernetes Service: use the node's own address
        member = next((each for each in self._status.nodes if each.id == node), None)
        if member is None:
            raise UnavailableError(f"Node {node} has left the cluster.")
        address = member.own_address(tls=self._endpoint.tls is not None)
        login = self._first_login if node in self._machine else self._endpoint.login_elsewhere
        if login is None:
            raise UnavailableError(f"Node {node} is needed too, for which a local user can't log in.")
        with self._connect(replace(self._endpoint, address=address, login=login)) as client:
            if not self._reaches(client, node):
                raise UnavailableError(f"From here, {address.client} is not the address of node {node}.")
        return client

    def _reaches(self, client: Client, node: int) -> bool:
        status = _status_of(client)
        if (status.cluster_id, status.node) != (self.cluster_id, node):
            return False
        self._learn(status)
        return True

    def release(self, name: str) -> None:
        """Tell the nodes that a backup needs nothing more; those that miss it find out by themselves."""
        for node in sorted({*self._clients, *self._streams, *self.holders.values()}):
            if (node, None) in self._failed_at and node not in self.holders.values():
                continue
            with suppress(TransferError):
                self.call(node, "BACKUP-END", name)

    def close(self) -> None:
        """Close the connections."""
        for client in (*self._clients.values(), *self._streams.values()):
            client.close()
