"""Polls peers for their replicas' log positions, for callers that need more than a quorum.

WAIT, CONFIG SET and health probes are such callers.  The replies also say which peers mean to stop.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from typing import Final

from redraft.base.checks import StopStep
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import Event
from redraft.node.transport.keyspace_messages import ProgressReply, ProgressRequest
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.replica import Replica
from redraft.topology.state import TOPOLOGY_GROUP

STOP_NOTICE_MS: Final = 60_000.0
"""How long a node reports a wish to stop, or a reservation, unless that is repeated."""


def index_of(replica: Replica) -> int:
    """Return the index of the last entry that a replica has both synced and applied."""
    return min(replica.applier.applied_index, replica.synced_index)


class PeerProgress:
    """Caches the latest log positions reported by each connected peer."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        links: Links,
        adopted_index: Callable[[], int],
        stepped: Callable[[Replica], None],
    ) -> None:
        """`adopted_index` returns the last entry of the topology group that the node acts on."""
        self._adopted_index = adopted_index
        self._stepped = stepped
        self._context = context
        self._replicas = replicas
        self._links = links
        self._asked: set[int] = set()
        self._asked_too_early: set[int] = set()
        """The peers whose pending replies may be older than this node's latest reservation."""
        self._announced_ms = -math.inf
        self._reserved_ms: list[float] = []
        """The time of each reservation, so that a caller who fails leaves that of another in force."""
        self.replies: dict[int, ProgressReply] = {}
        self.index_states: Callable[[], dict[int, int]] = dict
        self.answered: Event[None] = Event()
        """Notified whenever the last of the peers that were asked has replied."""

    def ask(self, peers: Collection[int] | None = None) -> None:
        """Request fresh log positions from `peers`.  None means all peers, and also updates this node's."""
        if peers is None:
            self._send_commit_indexes()
            self.replies[self._context.node_id] = self._own()
            peers = self._links.by_peer
        for peer in peers:
            if peer not in self._asked and peer in self._links.by_peer:
                self._asked.add(peer)
                self._links.send(peer, NO_GROUP, ProgressRequest())

    def nodes_at(self, group: int, index: int) -> set[int]:
        """Return the nodes that have synced and applied a group's log up to `index`."""
        return {node for node, reply in self.replies.items() if reply.indexes.get(group, -1) >= index}

    def take(self, step: StopStep) -> None:
        """Change what this node reports about stopping.  All replies after a reservation are newer."""
        if step is StopStep.ANNOUNCE:
            self._announced_ms = self._context.now_ms()
        elif step is StopStep.RESERVE:
            self._reserved_ms = [*filter(self._is_in_force, self._reserved_ms), self._context.now_ms()]
            self._asked_too_early = set(self._asked)
        elif step is StopStep.RELEASE:
            del self._reserved_ms[-1:]

    @property
    def has_reserved_stop(self) -> bool:
        """Whether this node has a reservation, or is trying to get one."""
        return any(map(self._is_in_force, self._reserved_ms))

    def _is_in_force(self, since_ms: float) -> bool:
        return self._context.now_ms() - since_ms < STOP_NOTICE_MS

    def _own(self) -> ProgressReply:
        indexes = {group: index_of(each) for group, each in self._replicas.items()}
        indexes[TOPOLOGY_GROUP] = min(indexes[TOPOLOGY_GROUP], self._adopted_index())
        config = self._context.config
        port = config.sentinel_replica_port if config.sentinel_port else 0
        shift = config.announced.client_port - config.port
        if not config.plain_ports and config.tls_ports is not None:
            shift = config.tls_ports.announced.client_port - config.tls_port
        return ProgressReply(
            indexes,
            config.sentinel_port,
            port and port + shift,
            self.index_states(),
            is_staying=not self._is_in_force(self._announced_ms),
            has_reserved_stop=self.has_reserved_stop,
            port_shift=shift,
        )

    def _send_commit_indexes(self) -> None:
        """Let the followers apply what is committed, which they would otherwise learn at the next tick."""
        for replica in self._replicas.values():
            if replica.leads and not replica.quiet_periods:
                for follower in replica.raft.progress:
                    replica.raft.send_commit_index(follower)
                self._stepped(replica)

    def on_request(self, peer: int, _group: int, _message: ProgressRequest) -> None:
        self._send_commit_indexes()
        self._links.send(peer, NO_GROUP, self._own())

    def on_reply(self, peer: int, _group: int, message: ProgressReply) -> None:
        self._asked.discard(peer)
        if peer in self._asked_too_early:
            self._asked_too_early.remove(peer)
            self.ask([peer])
        else:
            self.replies[peer] = message
        if not self._asked:
            self.answered.notify()

    def link_down(self, peer: int) -> None:
        self._asked.discard(peer)
        self._asked_too_early.discard(peer)
        self.replies.pop(peer, None)
