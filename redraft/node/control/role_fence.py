"""Enforces a change of the cluster's role (primary or standby), and fences writes from before it.

- A node saves a new role and sends it to each peer ahead of any later message, also on a new link.  So once a
  group has committed an entry from a node that knows the role, no node reads, writes or leads there without
  knowing it too.
- A leader rejects the batches that a peer sent before it knew the current epoch.
- A node that learns of a new epoch *drains*: it fails its own writes, and admits no new ones, until all work
  that clients began earlier has ended.

The steps that end a transaction are exempt, because its votes have already decided it.
docs/internals/standby.md explains why these rules are sufficient.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

import msgspec

from redraft.node.peers.peer_links import Links
from redraft.node.requests.request_router import RequestRouter
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import wait_until
from redraft.node.startup.startup_state import NodeMetadata
from redraft.node.transport.node_messages import NO_GROUP, RoleEpoch
from redraft.replica.direct_reads import latest_record
from redraft.replica.replica import Replica
from redraft.replica.stored_scripts import versioned
from redraft.topology.role import ROLE_KEY, ClusterRole
from redraft.topology.state import TOPOLOGY_GROUP

log = logging.getLogger("redraft.node")


class RoleFence(msgspec.Struct):
    """Keeps a node's view of whether the cluster is a primary or a standby up to date."""

    context: NodeContext
    metadata: NodeMetadata
    replicas: Mapping[int, Replica]
    links: Links
    requests: RequestRouter
    hold_clock: Callable[[Replica], object]
    settings_changed: Callable[[], None]

    def follow_log(self) -> None:
        """Adopt the latest cluster role that the local replica of the topology group has applied."""
        replica = self.replicas.get(TOPOLOGY_GROUP)
        version, encoded = versioned(latest_record(replica, ROLE_KEY) if replica else None)
        if version > self.context.role.version:
            self.adopt(msgspec.msgpack.decode(encoded, type=ClusterRole))

    def adopt(self, role: ClusterRole) -> None:
        """Save, announce and enforce a committed cluster role, unless this node already has a newer one."""
        context, old = self.context, self.context.role
        if role.version <= old.version:
            return
        if (role.epoch, role.loads, role.is_loading) == (old.epoch, old.loads, old.is_loading):
            # A standby's newer instant need not be saved: missing it only holds the clocks back for longer.
            context.role = role
            return
        self.metadata.save_role(role)
        context.role = role
        log.info("the cluster is a %s%s", role.name, " that is being loaded" if role.is_loading else "")
        for peer in list(self.links.by_peer):
            self.report_to(peer)
        for replica in self.replicas.values():
            if old.is_standby and replica.clock is not None:
                self.hold_clock(replica)
        context.drains_writes |= role.epoch != old.epoch
        context.clients.map_changed()
        context.scheduler.spawn(self._drain, only_while=lambda: context.drains_writes)

    def report_to(self, peer: int) -> None:
        """Send a peer the cluster's role ahead of queued messages, and the role's epoch behind them."""
        if self.context.role.version:
            self.links.send(peer, NO_GROUP, self.context.role)
            self.links.send(peer, NO_GROUP, RoleEpoch(self.context.role.epoch))

    def on_epoch(self, peer: int, _group: int, message: RoleEpoch) -> None:
        """Record the role epoch under which a peer admitted the request batches that follow."""
        self.links.role_epochs[peer] = message.epoch

    def _drain(self) -> None:
        context = self.context
        wait_until(
            lambda: (
                context.transactions.drained
                and not self.requests.has_writes
                and not any(task.may_write for task in context.scheduler.tasks)
            )
        )
        context.drains_writes = False
        self.settings_changed()
        context.clients.map_changed()
