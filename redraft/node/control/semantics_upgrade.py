"""Switches the cluster to a newer semantics version once all its nodes support it.

Every node applies the topology group's entries, so the version of the newest entry is the cluster's version.
That group's leader therefore makes the switch by proposing a single entry.  Nodes can be rolled back only
before then, so the switch waits for `upgrade_delay_ms`.  A new cluster has no earlier release to return to,
and switches at once.

A standby's follower of an older release can't execute newer entries, so each sign of one restarts the delay.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Final

from redraft.commands import semantics
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.replica.replica import Replica
from redraft.replica.stored_scripts import OLD_FOLLOWER, record_of, versioned
from redraft.topology.records import INITIAL_EPOCH
from redraft.topology.state import TOPOLOGY_GROUP

LEARNING_MS: Final = 3000.0
"""The longest time that a new node makes clients wait while it learns the cluster's semantics version."""

log = logging.getLogger("redraft.node")


class SemanticsUpgrade:
    def __init__(
        self,
        context: NodeContext,
        topology: TopologyFollower,
        *,
        replicas: Mapping[int, Replica],
        links: Links,
        heartbeat: Heartbeat,
        work: PendingWork,
        first_start: bool,
        founded_with_users: bool,
    ) -> None:
        self._context = context
        self._topology = topology
        self._replicas = replicas
        self._links = links
        self._heartbeat = heartbeat
        self._work = work
        self._is_new_node = first_start
        self._is_new_cluster = first_start and topology.current.epoch == INITIAL_EPOCH
        self._lacks_first_users = founded_with_users and not topology.current.acl.version
        self._known_since_ms: float | None = None
        self._follower_notes = 0
        self._has_named_follower = False
        self.newest = semantics.NEWEST
        """The newest semantics version that this node supports.  The simulator lowers it for old nodes."""

    @property
    def is_learning(self) -> bool:
        """Whether this node is new and probably has not yet learned the cluster's semantics version.

        The first commands of clients may need that version.  A restarted node has it on disk, and the version
        can't exceed what the oldest peer supports.
        """
        context, links = self._context, self._links
        return (
            self._is_new_node
            and context.now_ms() - context.started_ms < LEARNING_MS
            and context.semantics < min([self.newest, *map(links.semantics, links.by_peer)])
        )

    def switch_if_known(self) -> None:
        """Propose a newer semantics version once all members have supported it for `upgrade_delay_ms`.

        Does nothing unless this node leads the topology group.
        """
        replica, now_ms = self._replicas.get(TOPOLOGY_GROUP), self._context.now_ms()
        version = self._known_by_all() if replica is not None and replica.can_propose else 0
        if replica is None or version <= replica.applier.semantics:
            self._known_since_ms = None
            return
        notes, _seen_ms = versioned(record_of(replica.applier.keyspace, OLD_FOLLOWER))
        if self._known_since_ms is None:
            self._known_since_ms = now_ms
        elif notes != self._follower_notes:
            if not self._has_named_follower:
                log.warning(
                    "the switch to semantics version %d waits for `redraft standby follow` to be upgraded",
                    version,
                )
            self._known_since_ms, self._has_named_follower = now_ms, True
        self._follower_notes = notes
        delay_ms = (
            0 if self._is_new_cluster or self._lacks_first_users else self._context.config.upgrade_delay_ms
        )
        if now_ms - self._known_since_ms < delay_ms or replica.inflight_entries or self._topology.is_behind:
            return
        log.info("the cluster switches to semantics version %d", version)
        replica.propose_expiry(self._heartbeat.group_clock_ms(replica), version)
        self._work.stepped(replica)

    def _known_by_all(self) -> int:
        """Return the newest semantics version that all members support, or 0 if any is unreachable."""
        own = self._context.node_id
        peers = [node.node_id for node in self._topology.current.nodes if node.node_id != own]
        known = min([self.newest, *map(self._links.semantics, peers)])
        return max((version for version in semantics.RELEASED if version <= known), default=0)
