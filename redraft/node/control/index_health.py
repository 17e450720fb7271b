"""The part that search indexes play in a node's health (docs/internals/search.md).

1. A node reports the state of each replica's indexes whenever a peer asks for its progress.
2. A node whose indexes are not ready sends a group's queries to a voter whose indexes are.
3. A learner's promotion and a migration's switch wait for the indexes, but at most for WAIT_MS_MAX.
4. While a voter's indexes are full, its groups refuse writes that may add data to an index.

No answer depends on the first three rules.  A cluster without indexes sends nothing and waits for nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from redraft.base.denial import IndexedPrefixes
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_progress import PeerProgress
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health, IndexState, has_backlog
from redraft.raft.messages import DISK_FULL, INDEXES_FULL, SICK, STOPPING
from redraft.replica.replica import Replica
from redraft.topology.state import TOPOLOGY_GROUP

WAIT_MS_MAX: Final = 600_000.0
_CANNOT_ANSWER: Final = IndexState.BUILDING | IndexState.UNUSABLE
_AWAITED: Final = IndexState.BUILDING | IndexState.IMPORTING

log = logging.getLogger("redraft.node")


class IndexHealth:
    """The front end sets `prefixes` and `state_of`, and calls `review` periodically."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        topology: TopologyFollower,
        health: Health,
        heartbeat: Heartbeat,
        progress: PeerProgress,
    ) -> None:
        self._context, self._replicas, self._topology = context, replicas, topology
        self._health, self._heartbeat, self._progress = health, heartbeat, progress
        self.prefixes: Callable[[], IndexedPrefixes | None] = dict
        """Returns the prefixes of all indexes, or None until the node has read their definitions."""
        self.state_of: Callable[[int], IndexState] = lambda _group: IndexState.READY
        progress.index_states = self._states

    @property
    def applies(self) -> bool:
        """Whether the cluster may have indexes."""
        return self.prefixes() != {}

    def _states(self) -> dict[int, int]:
        states = {}
        for group, replica in self._replicas.items() if self.applies else ():
            if group != TOPOLOGY_GROUP:
                states[group] = self.state_of(group)
                if (
                    has_backlog(replica)
                    or replica.applier.guard.set_aside
                    or not (replica.is_voter and replica.raft.leader_id)
                ):
                    states[group] |= IndexState.UNUSABLE
        return {group: int(state) for group, state in states.items() if state}

    def review(self) -> None:
        """Decide where queries go, and which writes are refused."""
        unready = [group for group, state in self._states().items() if state & _CANNOT_ANSWER]
        self._health.search_peers = {group: peer for group in unready if (peer := self._ready_peer(group))}
        self._review_full()

    def _ready_peer(self, group: int) -> int:
        peers = [each for each in self._replicas[group].group.voters if each != self._context.node_id]
        self._progress.ask(peers)
        for peer in filter(self._is_fit, peers):
            reply = self._progress.replies.get(peer)
            if reply and group in reply.indexes and not reply.index_states.get(group, 0) & _CANNOT_ANSWER:
                return peer
        return 0

    def _is_fit(self, peer: int) -> bool:
        return self._heartbeat.watch(peer) and not self._heartbeat.flags_of(peer) & (
            DISK_FULL | SICK | STOPPING
        )

    def set_full(self, is_full: bool) -> None:
        if is_full != self._health.indexes_full:
            self._health.indexes_full = is_full
            if is_full:
                log.error("the search indexes are full: writes of documents fail; raise memory_budget")
            else:
                log.info("the search indexes have room again")
            self._heartbeat.open_round()
            self._review_full()

    def _review_full(self) -> None:
        self._health.full_prefixes, cluster = {}, self._topology.cluster
        if self.applies and not self._context.role.is_standby:
            flags_of = self._heartbeat.flags_of
            full = {each.node_id for each in cluster.members if flags_of(each.node_id) & INDEXES_FULL}
            if full and (prefixes := self.prefixes()):
                groups = [each.group_id for each in cluster.groups if full.intersection(each.voters)]
                self._health.full_prefixes = dict.fromkeys(groups, prefixes)

    def begin_wait(self, group: int, nodes: Iterable[int] | None = None) -> Callable[[], bool]:
        """Return a function that polls whether a group's indexes are ready on `nodes`, or else on its voters.

        Only a later report counts, from a node that knows every index that this node knows now.  A node that
        is down is not waited for.
        """
        until_ms, outdated = self._context.now_ms() + WAIT_MS_MAX, dict(self._progress.replies)
        known_index = self._replicas[TOPOLOGY_GROUP].applier.applied_index
        record = self._topology.records.get(group)
        awaited = list(nodes or (record.voters if record else ()))

        def is_ready(node: int) -> bool:
            if node == self._context.node_id:
                return not self._states().get(group, 0) & _AWAITED
            self._heartbeat.watch(node)
            if self._heartbeat.is_silent(node) or self._heartbeat.flags_of(node) & (DISK_FULL | SICK):
                return True
            reply = self._progress.replies.get(node)
            if reply is None or reply is outdated.get(node) or reply.indexes[TOPOLOGY_GROUP] < known_index:
                return False
            return not reply.index_states.get(group, 0) & _AWAITED

        def is_over() -> bool:
            if not self.applies or self._context.now_ms() > until_ms:
                return True
            self._progress.ask(awaited)
            return all(map(is_ready, awaited))

        return is_over
