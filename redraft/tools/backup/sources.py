"""Chooses the node from which a backup reads each group, and fails over to another replica."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from redraft.commands.semantics import FLOOR
from redraft.tools.backup.manifest import BackupError
from redraft.tools.client import (
    Client,
    Endpoint,
    RefusedError,
    TransferError,
    UnavailableError,
    Word,
    encode,
    encode_command,
    not_switched,
)
from redraft.tools.status import Report
from redraft.topology.role import FENCED, RETIRED
from redraft.topology.state import TOPOLOGY_GROUP

ROUND_S: Final = 0.025
"""The interval at which a backup or a replication stream polls the nodes for new data."""
LAG_S_MAX: Final = 5.0
"""How long to wait for a node to supply a committed entry before switching to another node."""
SILENCE_MAX_S: Final = 20.0
"""How long a backup waits for a node's reply before it tries another node."""


def _status_of(client: Client) -> Report:
    """Fetch a node's status report.  The connection is closed only on failure."""
    try:
        return msgspec.json.decode(client.call("REDRAFT", "STATUS"), type=Report)
    except TransferError:
        client.close()
        raise


class Sources:
    """A backup's connections to the nodes.  The node that the user named is preferred.

    That node may be the only reachable one.  Its address may also be a load balancer, where a reconnect
    reaches a different node.  A client is therefore kept open once its node has identified itself, and is
    replaced if its connection fails.
    """

    def __init__(
        self, endpoint: Endpoint, connect: Callable[[Endpoint], Client], cluster_id: str = ""
    ) -> None:
        """With `cluster_id`, `refresh` raises if the endpoint belongs to another cluster."""
        self._endpoint = replace(endpoint, timeout_s=min(endpoint.timeout_s, SILENCE_MAX_S))
        self._connect = connect
        client = connect(self._endpoint)
        self._status = _status_of(client)
        if self._status.semantics < FLOOR:  # Its logs may lack timelines, so a fork would go unnoticed.
            client.close()
            raise not_switched(self._endpoint.address)
        self._endpoint = replace(self._endpoint, cluster=None)  # `_reaches` checks the later connections.
        self._first_login = client.endpoint.login
        self.cluster_id, self.semantics = cluster_id or self._status.cluster_id, self._status.semantics
        self._first = self._status.node
        self._clients = {self._first: client}
        self._streams: dict[int, Client] = {}
        """A second connection to each node, on which a snapshot request may stay in flight."""
        self._failed_at: dict[tuple[int, int | None], float] = {}
        """Maps (node, group) to the time of the last failure.  The group is None if the whole node failed."""
        self.holders: dict[int, int] = {}
        """Maps each group to the node that retains its log for this backup."""
        self._keys: dict[int, int] = {}
        self._bytes: dict[tuple[int, int], int] = {}
        """Maps (node, group) to the size of the replica's data."""
        self._voters: dict[int, list[int]] = {}
        self._learn(self._status)
        first = next(each for each in self._status.nodes if each.id == self._first)
        self._machine = [
            each.id for each in self._status.nodes if each.machine and each.machine == first.machine
        ]
        """The nodes that share a client port and a local user with the node that the user named."""
        if len(self._machine) > 1:  # Use the process's own port, so that a reconnect can't reach a sibling.
            self._endpoint = replace(
                self._endpoint, address=first.own_address(tls=self._endpoint.tls is not None)
            )
            client.close()
            self._clients[self._first] = connect(self._endpoint)

    def _learn(self, status: Report) -> None:
        self._keys |= {each.id: each.keys for each in status.groups if each.role != "none"}
        self._bytes |= {(status.node, each.id): each.stored_bytes for each in status.groups}
        self._voters = {each.id: each.voters for each in self._status.groups}
        self._voters[TOPOLOGY_GROUP] = [member.id for member in self._status.nodes]

    def knows(self, status: Report) -> bool:
        """Return whether a report comes from a node that was a member at the last `refresh`."""
        return status.cluster_id == self.cluster_id and status.node in self._voters[TOPOLOGY_GROUP]

    def keys_of(self, groups: list[int]) -> int:
        """Estimate the number of keys in the given groups.  A group of unknown size counts as average."""
        average = sum(self._keys.values()) // max(1, len(self._keys))
        return sum(self._keys.get(group, average) for group in groups if group != TOPOLOGY_GROUP)

    def bytes_of(self, group: int, node: int) -> int:
        """Return the size of a data group on a node, which is asked unless it has already said."""
        if group != TOPOLOGY_GROUP and not self._bytes.get((node, group)):
            with self._using(self._clients, node) as client:
                self._learn(_status_of(client))
        return self._bytes.get((node, group), 0)

    def refresh(self) -> list[int]:
        """Fetch the current placement of replicas, and return all group IDs."""
        self._status = msgspec.json.decode(self.call(self.node_of(TOPOLOGY_GROUP), "STATUS"), type=Report)
        if self._status.cluster_id != self.cluster_id:
            raise BackupError(
                f"A node of another cluster has answered ({self._status.cluster_id[:12]} instead of "
                f"{self.cluster_id[:12]}): the backup can't go on."
            )
        self.semantics = self._status.semantics
        self._learn(self._status)
        return self.groups

    @property
    def groups(self) -> list[int]:
        """The IDs of all groups as of the last `refresh`, including the topology group."""
        return [TOPOLOGY_GROUP, *(group.id for group in self._status.groups)]

    @property
    def first(self) -> Client:
        """The connection to the node that the user has named."""
        with self._using(self._clients, self._first) as client:
            return client

    def standby_instant_ms(self) -> int:
        """Return the Unix time through which a standby has its source's writes, or 0 for a primary."""
        if "standby_lag_seconds" not in self._status.replication:
            return 0
        try:
            role = msgspec.json.decode(self.call(self.node_of(TOPOLOGY_GROUP), "STANDBY", "STATE"))
        except RefusedError:  # The user may have only the commands for backups.
            asked_s = time.time()
            self.refresh()
            return int(1000 * (asked_s - float(self._status.replication.get("standby_lag_seconds", 0))))
        return 0 if role["owner"] in {"", FENCED, RETIRED} else int(role["instant_ms"])

    def voters_of(self, group: int) -> list[int]:
        return self._voters.get(group) or self._voters[TOPOLOGY_GROUP]

    def nodes_of(self, group: int) -> list[int]:
        """Return a group's voters that have never failed, or else the voter that failed least recently."""
        nodes = self.voters_of(group)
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
        """Send a REDRAFT subcommand to a node and return the reply.

        With `group`, a temporary error reply makes the backup avoid the node for that group only.
        """
        with self._using(self._clients, node) as client:
            (reply,) = client.pipeline([("REDRAFT", *words)])
        with self._avoiding(node, group):
            return client.checked(reply)

    def call_each(self, requests: dict[int, tuple[Word, ...]]) -> dict[int, Any]:
        """Send one REDRAFT subcommand per group in a single round trip.  Return the successful replies."""
        groups_of: dict[int, list[int]] = {}
        for group in requests:
            groups_of.setdefault(self.node_of(group), []).append(group)
        for node, groups in groups_of.items():
            with suppress(UnavailableError), self._using(self._clients, node) as client:
                client.send(encode([("REDRAFT", *requests[group]) for group in groups]))
        replies: dict[int, Any] = {}
        # Skip nodes whose client was removed by a failed send.
        for node in groups_of.keys() & self._clients.keys():
            with suppress(UnavailableError), self._using(self._clients, node) as client:
                replies.update(zip(groups_of[node], client.receive(len(groups_of[node])), strict=True))
        return {group: reply for group, reply in replies.items() if not isinstance(reply, Exception)}

    def post(self, node: int, *words: Word) -> None:
        """Send a REDRAFT subcommand without waiting.

        Call `reply` or `drop_reply` before posting to the node again.
        """
        with self._using(self._streams, node) as client:
            client.send(encode_command(("REDRAFT", *words)))

    def reply(self, node: int, group: int) -> Any:
        """Wait for a node's reply to the request sent by `post`."""
        with self._using(self._streams, node) as client:
            (reply,) = client.receive(1)
        with self._avoiding(node, group):
            return client.checked(reply)

    def drop_reply(self, node: int) -> None:
        """Abandon the request sent by `post`, by closing its connection."""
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
        """Prefer other nodes over this node from now on, for one group or, by default, for all."""
        self._failed_at[node, group] = time.monotonic()
        self.holders = {g: n for g, n in self.holders.items() if n != node or group not in (g, None)}

    def _open(self, node: int) -> Client:
        if node == self._first:
            client = self._connect(self._endpoint)
            if self._reaches(client, node):
                return client
            # The endpoint is a load balancer, such as a Kubernetes Service, so use the node's own address.
            client.close()
        member = next((each for each in self._status.nodes if each.id == node), None)
        if member is None:
            raise UnavailableError(f"Node {node} has left the cluster.")
        address = member.own_address(tls=self._endpoint.tls is not None)
        login = self._first_login if node in self._machine else self._endpoint.login_elsewhere
        if login is None:
            raise UnavailableError(f"Node {node} is needed too, for which a local user can't log in.")
        with self._connect(replace(self._endpoint, address=address, login=login)) as client:
            if not self._reaches(client, node):
                raise UnavailableError(
                    f"From here, {address.client} is not the address of node {node} of cluster "
                    f"{self.cluster_id[:12]}, but of another node or cluster."
                )
        return client

    def _reaches(self, client: Client, node: int) -> bool:
        status = _status_of(client)
        if (status.cluster_id, status.node) != (self.cluster_id, node):
            return False
        self._learn(status)
        return True

    def release(self, name: str) -> None:
        """Tell the nodes to stop retaining data for a backup.  On unreachable nodes the retention expires."""
        for node in sorted({*self._clients, *self._streams, *self.holders.values()}):
            if (node, None) in self._failed_at and node not in self.holders.values():
                continue
            with suppress(TransferError):
                self.call(node, "BACKUP-END", name)

    def close(self) -> None:
        for client in (*self._clients.values(), *self._streams.values()):
            client.close()
