"""Updates a node's slot map, groups and links when the topology changes.

Changes come from the local replica of the topology group.  Anything that must survive a crash is saved before
the node acts on it (`topology_cache`).  Each update examines only the records that changed
(`redraft.topology.changes`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import DirectoryError
from redraft.base.plurals import counted
from redraft.base.wiring import unwired
from redraft.commands.semantics import FLOOR
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.peers.peer_links import Links
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import Event, wait_until
from redraft.node.startup.startup_state import StartupState
from redraft.node.startup.topology_cache import TopologyCache
from redraft.replica.replica import Replica
from redraft.replica.topology_applier import TopologyApplier
from redraft.storage.snapshot.worker import Done, Submit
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
        submit: Submit,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._replicas = replicas
        self._lifecycle = lifecycle
        self._links = links
        self._work = work
        self._metadata = startup.metadata
        self.known_members = startup.known_members
        self.logged_semantics = startup.metadata.semantics
        """The version of the topology group's log, which may be below the floor at first."""
        context.semantics = self.known_members.semantics = max(FLOOR, self.logged_semantics)
        self._retry_ms = 0.0
        """When to retry saving the topology, or 0 if the last save succeeded."""
        self.cache = TopologyCache(startup.metadata, context.node_id, replicas, submit)
        self._saving: Topology | None = None
        """The topology that the node will adopt as soon as it is saved."""
        self._deferred: dict[tuple[int, int], Callable[[], None]] = {}
        self._caught_up: Event[None] = Event()
        self.cluster = startup.known_members.map()
        self.group_of_slot = self.cluster.group_of_slot
        self.records: dict[int, GroupRecord] = {}
        """The topology's record of each group, keyed by group id."""
        self.reconfiguring: dict[int, None] = {}
        """The ids of the groups whose replicas are being moved, as a set in ascending order."""
        self.removed = False
        """Whether this node was removed from the cluster."""
        self.changed: Callable[[], None] = unwired
        """Called after every topology change, since members or placements may have changed."""
        self.leaders_reordered: Callable[[], None] = unwired
        """Called in the tick after a group's preferred leader has changed."""
        self.settings_changed: Callable[[], None] = unwired
        self.clocks_stepped: Callable[[], None] = unwired
        self.users_unsaved: Callable[[AclRecord], None] = unwired
        self.users_changed: Callable[[], None] = unwired
        """Called after a change to the ACL users has taken effect."""
        self._index(self.current, self.current.groups, ())
        # The replica's snapshot may be newer than the saved topology, and no entry need follow it.
        context.scheduler.call_later(self.applied)

    @property
    def current(self) -> Topology:
        """The newest topology that this node knows."""
        return self.known_members.topology

    @property
    def _applier(self) -> TopologyApplier:
        applier = self._replicas[TOPOLOGY_GROUP].applier
        assert isinstance(applier, TopologyApplier)
        return applier

    @property
    def is_behind(self) -> bool:
        """Whether the node has applied a newer topology, and will adopt it unless saving it fails."""
        return not self._retry_ms and self.known_members.is_newer(self._applier.topology)

    def adopted_index(self) -> int:
        """Return the last entry that the node acts on.  An epoch is the index of the entry that made it."""
        return self.current.epoch if self.is_behind else self._applier.applied_index

    def catch_up(self) -> None:
        """Block the task until the node acts on what it has applied, but for at most RETRY_MS."""
        wait_until(lambda: not self.is_behind, RETRY_MS, changed=self._caught_up)

    def save(self, done: Done) -> None:
        """Save the changes that were deferred, and call `done` with the error, or None."""
        self.cache.save(self._saving or self.current, done)

    def defers(self, group: int, peer: int, deliver: Callable[[], None]) -> bool:
        """Keep a peer's latest Raft message if the topology that is being saved may bring its replica."""
        if self._saving is None or self._saving.group(group) in (None, self.records.get(group)):
            return False
        self._deferred[group, peer] = deliver
        return True

    def applied(self) -> None:
        """Save and adopt the latest topology after its group has applied entries or installed a snapshot.

        Until the save succeeds, the node keeps using the previous topology, as if it had not yet heard.
        """
        applier = self._applier
        if applier.semantics > self.logged_semantics:
            self.logged_semantics = applier.semantics
            self._metadata.save_semantics(applier.semantics)
        if applier.semantics > self._context.semantics:
            self._context.semantics = self.known_members.semantics = applier.semantics
            self.settings_changed()  # Some settings take effect only with a newer semantics version.
        topology = applier.topology
        if not self.known_members.is_newer(topology):
            return
        if self._saving is None and self._context.now_ms() >= self._retry_ms:
            change = change_of(self.current, topology)
            if self.cache.can_wait(self.current, change):
                self.cache.defer(topology)
                self._follow(change, topology)
            elif self._for_deleted_groups(change, self._stop_replica):
                self._saving = topology
                self._hurry_followers(topology)
                self.cache.save(topology, partial(self._saved, change, topology))
        self.users_unsaved(topology.acl)

    def _saved(self, change: Change, topology: Topology, error: OSError | None) -> None:
        self._saving = None
        # Even if the save has failed, deleting the groups that it has marked frees space for the next one.
        are_deleted = self._for_deleted_groups(change, self._lifecycle.delete_remains)
        if error is not None and are_deleted:
            self._retry_later(error)
        elif are_deleted:
            self._follow(change, topology)
        deferred, self._deferred = self._deferred, {}
        self.applied()
        for deliver in deferred.values():
            deliver()

    def _stop_replica(self, group: int) -> None:
        if self._lifecycle.stop_deleted(group):
            self.cache.unmarked.add(group)

    def _for_deleted_groups(self, change: Change, action: Callable[[int], None]) -> bool:
        """Run an action for each deleted group, or schedule a retry and return False."""
        try:
            for group in change.groups.gone(self.current.groups, GROUP_ID):
                action(group)
        except (OSError, DirectoryError) as error:
            self._retry_later(error)
            return False
        return True

    def _retry_later(self, error: Exception) -> None:
        if not self._retry_ms:
            log.error("the new topology can't be saved, and is not used yet: %s", error)
        self._retry_ms = self._context.now_ms() + RETRY_MS
        self._context.scheduler.call_later(self.applied, RETRY_MS)

    def _follow(self, change: Change, topology: Topology) -> None:
        before, self._retry_ms = self.current, 0.0
        has_other_users = topology.acl != before.acl
        has_other_settings = topology.settings != before.settings
        self._hurry_followers(topology)
        self.known_members.update(topology)
        log.info("topology of epoch %d: %s", topology.epoch, counted(len(topology.nodes), "node"))
        gone = change.groups.gone(before.groups, GROUP_ID)
        self._index(topology, change.groups.written, gone)
        self._update_map(before, change, gone)
        self.changed()
        if has_other_settings:
            self.settings_changed()
        if has_other_users:
            self.users_changed()
        if topology.clock_steps_ms != before.clock_steps_ms:
            self.clocks_stepped()
        self._caught_up.notify()

    def _hurry_followers(self, new: Topology) -> None:
        """Send followers the commit index at once for a change that affects requests."""
        old = self.current
        has_other_layout = new.migrations or new.gathering != old.gathering
        has_stepped = new.clock_steps_ms != old.clock_steps_ms
        if has_other_layout or has_stepped or new.acl != old.acl or new.settings != old.settings:
            self.announce_commits()

    def announce_commits(self) -> None:
        if (replica := self._replicas[TOPOLOGY_GROUP]).leads:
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
        if not before.gathering.has_leaders_of(self.current.gathering):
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

    def objection(self, command: Command, *, is_repair: bool = False) -> Refused | None:
        """Return the reason not to submit a topology command now, or None if it may be submitted."""
        own, peers = self._context.node_id, self._links.by_peer
        return objection(
            self.current, command, lambda node: node == own or node in peers, is_repair=is_repair
        )
