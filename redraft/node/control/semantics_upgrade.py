"""The switch of a cluster to a newer semantics version, once all its nodes know it.

Runs on the node that leads the topology group.  Every node applies that group's entries, so the version of
the newest one is the cluster's: an entry with the new version is the whole switch.  Until then a node may go
back to the previous release, so the switch waits for `upgrade_delay_ms`; a new cluster has nothing to go back
to.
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
from redraft.topology.records import INITIAL_EPOCH
from redraft.topology.state import TOPOLOGY_GROUP

LEARNING_MS: Final = 3000.0
"""How long clients of a new node wait at most until it uses the newest version."""

log = logging.getLogger("redraft.node")


class SemanticsUpgrade:
    """Compares the version that the cluster uses with the newest one that all members know."""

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
        self.newest = semantics.NEWEST
        """The newest version that this node knows; a simulated node may be of an older release."""

    @property
    def is_learning(self) -> bool:
        """Whether this is a new node that has probably not heard yet of the version which the cluster uses.

        Its clients' first commands may need it.  Later the node knows the version from its last start.
        Beside a peer of an older release, the cluster uses that release's version at most.
        """
        context, links = self._context, self._links
        return (
            self._is_new_node
            and context.now_ms() - context.started_ms < LEARNING_MS
            and context.semantics < min([self.newest, *map(links.semantics, links.by_peer)])
        )

    def switch_if_known(self) -> None:
        """At the leader of the topology group: switch when all members have known the version long enough."""
        replica, now_ms = self._replicas.get(TOPOLOGY_GROUP), self._context.now_ms()
        version = self._known_by_all() if replica is not None and replica.can_propose else 0
        if replica is None or version <= replica.applier.semantics:
            self._known_since_ms = None
            return
        if self._known_since_ms is None:
            self._known_since_ms = now_ms
        delay_ms = (
            0 if self._is_new_cluster or self._lacks_first_users else self._context.config.upgrade_delay_ms
        )
        if now_ms - self._known_since_ms < delay_ms or replica.inflight_entries:
            return
        log.info("the cluster switches to semantics version %d", version)
        replica.propose_expiry(self._heartbeat.group_clock_ms(replica), version)
        self._work.stepped(replica)

    def _known_by_all(self) -> int:
        """The newest version that every member knows; 0 while one of them can't be asked."""
        own = self._context.node_id
        peers = [node.node_id for node in self._topology.current.nodes if node.node_id != own]
        known = min([self.newest, *map(self._links.semantics, peers)])
        return max((version for version in semantics.RELEASED if version <= known), default=0)
