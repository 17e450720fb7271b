"""Switches the cluster to a newer semantics version once all its nodes support it.

Every node applies the topology group's entries, so the version of the newest entry is the cluster's version.
That group's leader therefore makes the switch by proposing a single entry.  Nodes can be rolled back only
before then, so the switch waits for `upgrade_delay_ms`.  A new cluster switches at once to the version that
all its founders knew, because it has no earlier release to return to.  A cluster that has skipped the
previous release switches to that one's version at once, because its nodes run at no older one.

A `standby follow` of an older release can't execute newer entries, so each sign of one restarts the delay.

An operator's order replaces the delay: HOLD makes it endless, and FINISH makes it zero.  The order is stored
in the topology group, so it outlasts restarts and rollbacks.  It names the version that it is about, and has
no effect on later upgrades.  The leader switches only when it has applied its whole log, so it never
overlooks a HOLD that precedes the switch.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from math import inf
from typing import Final

from redraft import __version__
from redraft.base.plurals import listed
from redraft.base.units import format_duration
from redraft.commands import semantics
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.replica.replica import Replica
from redraft.replica.stored_scripts import OLD_FOLLOWER, UPGRADE_ORDER, record_of, versioned
from redraft.topology.state import TOPOLOGY_GROUP

LEARNING_MS: Final = 3000.0
"""The longest time that a new node makes clients wait while it learns the cluster's semantics version."""
HOLD: Final = b"HOLD"
FINISH: Final = b"FINISH"

# These describe the stages of an upgrade.
_WAITING: Final = (
    "The upgrade to {release} waits for {nodes} to be up and upgraded. You can roll back. {advice}"
)
_DUE: Final = "The cluster switches to {release} for good {delay} after its last node came up. {advice}"
_COUNTING: Final = "You can roll back the upgrade for {left}; then the cluster switches for good. {advice}"
_HELD: Final = (
    "The upgrade to {release} is on hold, so you can roll back until you run `redraft upgrade finish`."
)
FINISHING: Final = (
    "The cluster switches for good as soon as all nodes are upgraded and reachable. "
    "`redraft upgrade hold` cancels that."
)
_ADVICE: Final = "`redraft upgrade hold` postpones the switch, and `redraft upgrade finish` skips the wait."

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
        founding_semantics: int,
    ) -> None:
        self._context = context
        self._topology = topology
        self._replicas = replicas
        self._links = links
        self._heartbeat = heartbeat
        self._work = work
        self._is_new_node = first_start
        self.founding_semantics = founding_semantics
        self._lacks_first_users = founded_with_users and not topology.current.acl.version
        self._known_since_ms: float | None = None
        self._follower_notes = 0
        self._has_named_follower = False
        self._has_applied_log = False
        self._logged_stage = ""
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
            and self._topology.logged_semantics < min([self.newest, *map(links.semantics, links.by_peer)])
        )

    def switch_if_known(self) -> None:
        """Propose a newer semantics version once all members have supported it for `upgrade_delay_ms`.

        Every node logs the stages of an upgrade, but only the topology group's leader switches.
        """
        if (stage := self._stage()) != self._logged_stage and not self.is_learning:
            self._logged_stage = stage
            log.info("%s", self.describe() or f"The cluster has switched to {__version__} for good.")
        replica, now_ms = self._replicas.get(TOPOLOGY_GROUP), self._context.now_ms()
        if replica is None or not replica.can_propose:
            self._known_since_ms = None
            return
        if max(replica.applier.semantics, self.founding_semantics) < semantics.FLOOR:
            self._switch(replica, semantics.FLOOR)
            return
        if (version := self._known_by_all()) <= replica.applier.semantics:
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
        if not self._left_ms():
            self._switch(replica, version)

    def _switch(self, replica: Replica, version: int) -> None:
        if not self._is_log_applied() or self._topology.is_behind:
            return
        log.info("the cluster switches to semantics version %d", version)
        replica.propose_expiry(self._heartbeat.group_clock_ms(replica), version)
        self._work.stepped(replica)

    def describe(self) -> str:
        """Tell operators how far an upgrade is and what they can do, or return "" if there is none.

        Only the topology group's leader knows the time that is left.
        """
        stage = self._stage()
        return stage.format(
            release=__version__,
            delay=format_duration(self._context.config.upgrade_delay_ms / 1000),
            advice=_ADVICE,
            nodes=listed("node", self.awaited_nodes()) if stage == _WAITING else "",
            left=format_duration(self._left_ms() / 1000) if stage == _COUNTING else "",
        )

    def awaited_nodes(self) -> list[int]:
        """Return the members that are unreachable or run an older release."""
        return [peer for peer in self._peers() if self._links.semantics(peer) < self.newest]

    def order_for(self, action: bytes) -> bytes:
        """Return the stored form of an order about the upgrade to this release."""
        return b"%b %d" % (action, self.newest)

    def _is_ordered(self, action: bytes) -> bool:
        replica = self._replicas.get(TOPOLOGY_GROUP)
        record = record_of(replica.applier.keyspace, UPGRADE_ORDER) if replica is not None else None
        return versioned(record)[1] == self.order_for(action)

    def _stage(self) -> str:
        """Return the template of the sentence that describes the upgrade, or "" if there is none."""
        if self.newest <= max(self._context.semantics, self.founding_semantics) or self.is_learning:
            return ""
        # A node that has restarted knows the last order only when it has applied its log again.
        self._has_applied_log |= self._is_log_applied()
        if not self._has_applied_log:
            return ""
        if self._is_ordered(HOLD):
            return _HELD
        if self._is_ordered(FINISH):
            return FINISHING
        if self._known_since_ms is not None:
            return _COUNTING
        return _WAITING if self.awaited_nodes() else _DUE

    def _is_log_applied(self) -> bool:
        replica = self._replicas.get(TOPOLOGY_GROUP)
        return replica is not None and replica.applier.applied_index >= replica.raft.last_index

    def _left_ms(self) -> float:
        assert self._known_since_ms is not None
        if self._is_ordered(HOLD):
            return inf
        is_new_cluster = self._known_by_all() <= self.founding_semantics
        if is_new_cluster or self._lacks_first_users or self._is_ordered(FINISH):
            return 0
        return max(0, self._known_since_ms + self._context.config.upgrade_delay_ms - self._context.now_ms())

    def _peers(self) -> list[int]:
        return [
            node.node_id for node in self._topology.current.nodes if node.node_id != self._context.node_id
        ]

    def _known_by_all(self) -> int:
        """Return the newest semantics version that all members support, or 0 if any is unreachable."""
        known = min([self.newest, *map(self._links.semantics, self._peers())])
        return max((version for version in semantics.RELEASED if version <= known), default=0)
