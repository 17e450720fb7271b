"""Updates a node's slot map, groups and links when the topology changes.

Changes come from the local replica of the topology group.  Anything that must survive a crash is saved before
the node acts on it (`topology_cache`).  Each update examines only the records that changed
(`redraft.topology.changes`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import DirectoryError
from redraft.base.plurals import counted
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.peers.peer_links import Links
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.startup.startup_state import StartupState
from redraft.node.startup.topology_cache import TopologyCache
from redraft.replica.replica import Replica
from redraft.replica.topology_applier import TopologyApplier
from redraft.topology.change_checks import objection
from redraft.topology.changes import Change, change_of
from redraft.topology.map_builder import topology_group
from redraft.topology.records import GROUP_ID, GroupRecord, Topology
from redraft.topology.state import TOPOLOGY_GROUP, Command, Refused
from redraft.topology.users import AclRecord

RETRY_MS: Final = 1000.0
"""The delay before retrying to save the topology after a failure, such as a full disk."""

log = logging.getLogger("redraft.node")


class TopologyFollower:
    """The topology that this node currently acts on, with indexes and change callbacks."""

    def __init__(
        self,
        context: NodeContext,
        startup: StartupState,
        *,
        gateways: Mapping[int, GroupGateway],
        replicas: Mapping[int, Replica],
        lifecycle: GroupLifecycle,
        links: Links,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._replicas = replicas
        self._lifecycle = lifecycle
        self._links = links
        self._work = work
        self._metadata = startup.metadata
        self.known_members = startup.known_members
        context.semantics = self.known_members.semantics = startup.metadata.semantics
        self._retry_ms = 0.0
        """When to retry saving the topology, or 0 if the last save succeeded."""
        self.cache = TopologyCache(startup.metadata, context.node_id, replicas)
        self.cluster = startup.known_members.map()
        self.group_of_slot = self.cluster.group_of_slot
        self.records: dict[int, GroupRecord] = {}
        """The topology's record of each group, keyed by group id."""
        self.reconfiguring: dict[int, None] = {}
        """The ids of the groups whose replicas are being moved, as a set in ascending order."""
        self.removed = False
        """Whether this node was removed from the cluster."""
        self.changed: Callable[[], None] = _nothing
        """Called after every topology change, since members or placements may have changed."""
        self.leaders_reordered: Callable[[], None] = _nothing
        """Called in the tick after a group's preferred leader has changed."""
        self.settings_changed: Callable[[], None] = _nothing
        self.users_unsaved: Callable[[AclRecord], None] = lambda _acl: None
        self.users_changed: Callable[[], None] = _nothing
        """Called after a change to the ACL users has taken effect."""
        self._index(self.current, self.current.groups, ())

    @property
    def current(self) -> Topology:
        """The newest topology that this node knows."""
        return self.known_members.topology

    def applied(self) -> None:
        """Save and adopt the latest topology after its group has applied entries or installed a snapshot."""
        applier = self._replicas[TOPOLOGY_GROUP].applier
        assert isinstance(applier, TopologyApplier)
        if applier.semantics > self._context.semantics:
            self._context.semantics = self.known_members.semantics = applier.semantics
            self._metadata.save_semantics(applier.semantics)
            self.settings_changed()  # Some settings take effect only with a newer semantics version.
        topology = applier.topology
        if not self.known_members.is_newer(topology):
            return
        change = change_of(self.current, topology)
        if self._save(change, topology):
            self._follow(change, topology)
        else:
            self.users_unsaved(topology.acl)

    def _follow(self, change: Change, topology: Topology) -> None:
        before = self.current
        has_other_users = topology.acl != before.acl
        has_other_settings = topology.settings != before.settings
        has_other_layout = topology.migrations or topology.gathering != before.gathering
        self.known_members.update(topology)
        if has_other_layout or has_other_users or has_other_settings:
            self._hurry_followers()
        log.info("topology of epoch %d: %s", topology.epoch, counted(len(topology.nodes), "node"))
        gone = change.groups.gone(before.groups, GROUP_ID)
        self._index(topology, change.groups.written, gone)
        self._update_map(before, change, gone)
        self.changed()
        if has_other_settings:
            self.settings_changed()
        if has_other_users:
            self.users_changed()

    def _save(self, change: Change, topology: Topology) -> bool:
        """Persist a topology change.  On failure, schedule a retry and return False.

        Until the save succeeds, the node keeps using the previous topology, as if it had not yet heard.
        """
        now_ms = self._context.now_ms()
        if now_ms < self._retry_ms:
            return False
        try:
            self._lifecycle.remove_replicas(change.groups.gone(self.current.groups, GROUP_ID))
            self.cache.update(self.current, change, topology)
        except (OSError, DirectoryError) as error:
            if not self._retry_ms:
                log.error("the new topology can't be saved, and is not used yet: %s", error)
            self._retry_ms = now_ms + RETRY_MS
            self._context.scheduler.call_later(self.applied, RETRY_MS)
            return False
        self._retry_ms = 0.0
        return True

    def _hurry_followers(self) -> None:
        """Send followers the commit index at once, because requests wait while slots or users change."""
        replica = self._replicas[TOPOLOGY_GROUP]
        if replica.leads:
            for peer in replica.raft.progress:
                replica.raft.send_commit_index(peer)
            self._work.stepped(replica)

    def _index(self, topology: Topology, written: Sequence[GroupRecord], gone: Sequence[int]) -> None:
        reconfiguring = set(self.reconfiguring).difference(gone)
        for group in gone:
            del self.records[group]
        for record in written:
            self.records[record.group_id] = record
            if record.reconfiguring:
                reconfiguring.add(record.group_id)
            else:
                reconfiguring.discard(record.group_id)
        self._lifecycle.note_dropping(written, gone)
        self.reconfiguring = dict.fromkeys(sorted(reconfiguring))
        self.removed = topology.was_removed(self._context.node_id)
        for name, text in (topology.settings or {}).items():
            config, setting = self._context.config, SETTING_BY_NAME.get(name)
            if setting is not None and setting.read(text) != getattr(config, name):
                log.info('%s is "%s", the cluster-wide value from CONFIG SET', name, text)
                self._context.config = config.changed(**{name: text})

    def _update_map(self, before: Topology, change: Change, gone: Sequence[int]) -> None:
        cluster = self.known_members.map()
        changed = [cluster.group(record.group_id) for record in change.groups.written]
        unborn = [each.target for each in before.migrations if each.in_place]
        self.cluster, self.group_of_slot = cluster, cluster.group_of_slot
        declined = [each for each in unborn if each in self.records and self.records[each].birth is None]
        self._lifecycle.follow(changed, gone, declined)
        if before.gathering.leader != self.current.gathering.leader:
            changed = list(cluster.groups)
        if any(self._gateways[each.group_id].group.voters[0] != each.voters[0] for each in changed):
            self._context.scheduler.call_later(self.leaders_reordered)
        if change.nodes or change.rest.replication_factor != before.replication_factor:
            changed.insert(0, topology_group(self.current))
        for group in changed:
            self._gateways[group.group_id].group = group
            if group.group_id in self._replicas:
                self._replicas[group.group_id].group = group
                self._context.awake.regrouped(self._replicas[group.group_id])
        self._context.clients.map_changed()

    # ---- queries ----

    def may_host(self, group: int) -> bool:
        """Return whether the topology allows this node to create a replica of a group."""
        record = self.records.get(group)
        if record is None:
            return False
        own = self._context.node_id
        begins_here = record.birth is not None and own in record.initial_voters and not record.settled_index
        return own in record.voters or (begins_here and record.reconfiguring)

    def objection(self, command: Command) -> Refused | None:
        """Return the reason not to submit a topology command now, or None if it may be submitted."""
        own, peers = self._context.node_id, self._links.by_peer
        release_0_3 = self._context.semantics >= RELEASE_0_3
        return objection(
            self.current, command, lambda node: node == own or node in peers, release_0_3=release_0_3
        )


def _nothing() -> None:
    """Do nothing, as the default for callbacks."""
