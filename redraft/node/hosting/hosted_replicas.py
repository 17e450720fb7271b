"""Adds and removes a node's running replicas, and installs snapshots into them.

A replica is marked as dropped on disk before it is deleted.  Its remains must never vote (`raft.membership`),
because it acknowledged entries that it no longer has.  A later replica of the same group starts *blank*: it
has no state, and waits for a snapshot.

The worker writes the marks.  A replica stops before its mark is written, and a blank one stays blank until
its mark is cleared, so no replica acknowledges an entry while a restart might delete it.

A stale replica also becomes blank if it *discards* its state to make room for a snapshot.  It keeps its log
and its vote, and has a mark of its own, which tells a restart that the state is not missing through damage.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from redraft.base.errors import CorruptionError, DirectoryError, StorageFailedError
from redraft.base.rare_states import reached
from redraft.base.wiring import unwired
from redraft.commands.context import Restored
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import Awake
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.scheduler import Action, Scheduler, sleep
from redraft.node.startup.startup_state import NodeMetadata
from redraft.raft.configuration import Configuration
from redraft.raft.messages import InstallSnapshot
from redraft.replica import statistics
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import CrashGuard
from redraft.replica.crash_marker import CrashMarker
from redraft.replica.replica import Replica
from redraft.storage.snapshot.worker import Submit
from redraft.topology.cluster_map import Group
from redraft.topology.state import TOPOLOGY_GROUP

RETRY_MS: Final = 500.0
"""The delay before retrying to create a store or to write a mark."""

log = logging.getLogger("redraft.node")


class HostedReplicas:
    """Owns the mapping from group id to this node's running replica."""

    def __init__(
        self,
        replicas: dict[int, Replica],
        gateways: Mapping[int, GroupGateway],
        *,
        loader: ReplicaLoader,
        metadata: NodeMetadata,
        node_log: NodeLog,
        leaders: GroupLeaders,
        work: PendingWork,
        awake: Awake,
        crash_marker: CrashMarker,
        scheduler: Scheduler,
        submit: Submit,
    ) -> None:
        self.replicas = replicas
        self._gateways = gateways
        self._loader = loader
        self._metadata = metadata
        self._log = node_log
        self._leaders = leaders
        self._awake = awake
        self._work = work
        self._crash_marker = crash_marker
        self._scheduler = scheduler
        self._submit = submit
        self._deferred: dict[int, dict[int, Action]] = {}
        """The actions that wait for a group's new store, keyed by group and then by peer."""
        self._returning: set[int] = set()
        """The groups whose marks are being cleared.  Their snapshots must stay on disk meanwhile."""
        self._review_incidents()
        self._failure = ""
        self.installed_count = 0
        """The number of received snapshots that this node has installed."""
        self._carried: Counter[str] = Counter()
        """The counts of the states that have left, minus those with which states have arrived."""
        self.before_release: Callable[[Replica], None] = unwired
        """Called before a replica's state is replaced or dropped, so that readers can release it."""
        self.before_log_loss: Callable[[Replica], None] = unwired
        """Called before a replica's log is discarded, by a snapshot or by dropping the replica."""
        self.is_log_needed: Callable[[Replica], bool] = unwired
        """A hook that returns True to delay dropping a replica whose log is still being archived."""
        self.topology_installed: Callable[[], None] = unwired
        """Called after a snapshot of the topology group has been installed."""
        self.lends: Callable[[int], bool] = unwired
        """A hook that says whether a split-off child still depends on a group's snapshot and log."""
        self.may_end_split: Callable[[int, int], bool] = unwired
        self.on_restored: Restored = unwired

    def _review_incidents(self) -> None:
        """Discard the crash records of compacted entries, and add one if the last run died applying."""
        for group, index in list(self._crash_marker.incidents):
            if index < self._log.group(group).first_index:
                del self._crash_marker.incidents[group, index]
        if (last := self._crash_marker.take_last_death()) is not None:
            log.warning("group %d: the last process ended while it applied entry %d", last.group, last.index)

    def has(self, replica: Replica) -> bool:
        """Return whether this exact replica object is still hosted on the node."""
        return self.replicas.get(replica.group.group_id) is replica

    def group(self, number: int) -> Group:
        return self._gateways[number].group

    def counts(self) -> dict[str, int]:
        """Return what the node's replicas have counted since its start, including those that have left."""
        appliers = [each.applier for group, each in self.replicas.items() if group != TOPOLOGY_GROUP]
        return {name: count + self._carried[name] for name, count in statistics.counts(appliers).items()}

    def _carry_counts(self, replica: Replica, *, leaves: bool) -> None:
        if replica.group.group_id != TOPOLOGY_GROUP:
            (self._carried.update if leaves else self._carried.subtract)(statistics.counts([replica.applier]))

    def watch(self, replica: Replica) -> None:
        """Attach crash detection and the node's hooks to a replica's state machine."""
        guard = replica.applier.guard = CrashGuard(self._crash_marker, replica.group.group_id)
        for index in guard.indexes:
            is_kept = replica.raft.log.first_index <= index <= replica.applier.applied_index
            if is_kept and guard.incident(index).sets_aside:
                # A crash interrupted the installation of a snapshot.  This node doesn't know which of the
                # entry's requests were skipped, so backups must not read the entry from here.
                replica.raft.log.compact(index)
        replica.applier.may_end_split = lambda child: self.may_end_split(guard.group, child)
        replica.applier.report_restores(self.on_restored)

    # ---- adding replicas ----

    def enter(self, replica: Replica) -> None:
        """Register a replica without notifying its gateway, which doesn't exist yet at startup."""
        assert replica.group.group_id not in self.replicas
        self.replicas[replica.group.group_id] = replica
        self._awake.add(replica)
        self._carry_counts(replica, leaves=False)
        self.watch(replica)

    def add(self, replica: Replica) -> None:
        """Register a new replica on a running node, and connect it to its group's gateway."""
        group = replica.group.group_id
        gateway = self._gateways[group]
        gateway.replica_added(replica)
        self.enter(replica)
        self._leaders.liveness.update_support(group)
        self._work.touch(gateway)

    def defers(self, group: int, peer: int, again: Action, *, creates: bool) -> bool:
        """Return whether an action must wait until the worker has created a group's store.

        `creates` says that the action would create the replica.  Each peer's latest action is repeated when
        the store is ready, after this node's own, whose `peer` is 0.
        """
        if group in self._deferred:
            self._deferred[group][peer] = again
        elif creates and not (self._loader.storage.is_prepared(group) or self._loader.is_barred(group)):
            self._deferred[group] = {peer: again}
            self._scheduler.spawn(self._prepare, group)
        return group in self._deferred

    def _prepare(self, group: int) -> None:
        try:
            if not self._loader.is_barred(group):
                self._loader.storage.prepare(group)
        except OSError as error:
            self._log_failure(f"The keys of group {group} can't be opened: {error.strerror or error}.")
            self._scheduler.call_later(partial(self._scheduler.spawn, self._prepare, group), RETRY_MS)
            return
        for _peer, again in sorted(self._deferred.pop(group).items()):
            again()

    def open(self, group: Group) -> bool:
        """Open or create the local replica of a newly known group, if this node should have one.

        Returns False if the disk engine could not create its store, in which case the caller should retry.
        """
        number = group.group_id
        if number in self.replicas:
            return True  # A message from the group's leader has already created the replica.
        if self._loader.is_barred(number):
            return True
        try:
            replica = self._loader.open(group, first_start=self._loader.is_untouched(number))
        except DirectoryError as error:
            self._log_failure(str(error))
            return False
        self._failure = ""
        if replica is not None:
            self.add(replica)
        return True

    def add_blank(self, group: int) -> Replica | None:
        """Create an empty replica to receive the leader's snapshot.  Returns None if that fails."""
        if self._loader.is_barred(group):
            return None
        try:
            replica = self._loader.make_blank(self._gateways[group].group)
        except DirectoryError as error:  # The disk engine failed, and the leader will retry.
            self._log_failure(str(error))
            return None
        self._failure = ""
        self.add(replica)
        return replica

    def forget_blank(self, group: int) -> None:
        """Remove a group's uninitialized replica, if any.  Its term and vote stay in the log."""
        replica = self.replicas.get(group)
        if replica is not None:
            assert replica.raft.is_uninitialized
            self._remove(replica)

    def give_up_state(self, group: int) -> None:
        """Fall back to a snapshot from peers when a split-off group's first state can't be recreated.

        Raises CorruptionError if the group has no other voter.
        """
        self._loader.stateless.discard(group)
        error = CorruptionError(
            f"The initial state of group {group} is missing, and so is the state of the group it was split "
            "from."
        )
        try:
            self.add(self._loader.replace_damaged(self.group(group), error))
        except DirectoryError as failure:  # The leader's next message will retry creating the replica.
            self._log_failure(str(failure))

    def _log_failure(self, why: str) -> None:
        """Log a failure to create or drop a replica, unless it repeats the previous failure."""
        if why != self._failure:
            log.error("%s", why)
        self._failure = why

    # ---- replacing a state ----

    def discard_state(self, replica: Replica, offer: InstallSnapshot) -> bool:
        """Replace a replica with a blank one to make room for a snapshot, or return False if it is needed.

        Must be called from a task.  Raises OSError.
        """
        group = replica.group.group_id

        def may_discard() -> bool:
            is_needed = replica.borrows or self.lends(group) or self.is_log_needed(replica)
            return self.has(replica) and replica.raft.may_discard(offer) and not is_needed

        if not may_discard():
            return False
        run_job(self._submit, partial(self._metadata.mark_discarded, group))
        self._loader.storage.prepare(group)
        if not may_discard():
            return False
        reached("a stale replica discards its state")
        log.warning("group %d: discarding the stale state, because a snapshot doesn't fit beside it", group)
        self._remove(replica)
        if (blank := self.add_blank(group)) is not None:
            blank.raft.log_was_written()  # The old core's last term or vote may not be durable yet.
            self._work.stepped(blank)
        return True

    def replace_damaged(self, replica: Replica, why: str) -> None:
        """Replace a running replica with a blank one, and keep its files.  Its group needs other voters."""
        group = replica.group.group_id
        self._remove(replica)
        try:
            self._loader.storage.set_aside(group)
            self.add(blank := self._loader.replace_damaged(self.group(group), CorruptionError(why)))
        except OSError as error:  # A retry could load the same files again.
            raise StorageFailedError(f"{why}  That has failed: {error}; this node stops.") from error
        except DirectoryError as failure:  # The leader's next message will retry creating the replica.
            self._log_failure(str(failure))
        else:
            blank.raft.log_was_written()
            self._work.stepped(blank)

    def install(self, replica: Replica, applier: Applier, configuration: Configuration, term: int) -> bool:
        """Replace a replica's state with a durable snapshot.  Returns False if the snapshot is obsolete.

        Must be called from a task.  Raises OSError, without changing anything, if the disk is full.
        """
        group, index = replica.group.group_id, applier.applied_index
        if not self.has(replica) or not replica.raft.may_restore(index, configuration):
            return False
        if group in self._metadata.dropped:
            reached("a dropped replica returns")
        if replica.raft.is_uninitialized and group in {*self._metadata.dropped, *self._metadata.discarded}:
            # What the replica acknowledges from now on must survive a restart.
            self._returning.add(group)
            try:
                run_job(self._submit, partial(self._metadata.clear_dropped, group))
            finally:
                self._returning.remove(group)
        reached("a snapshot is installed")
        is_restored = replica.raft.restore(index, term, configuration)
        assert is_restored, "a blank replica commits no entries while it waits"
        self.before_release(replica)
        self.before_log_loss(replica)
        self._carry_counts(replica, leaves=True)
        applier.inherit_statistics(replica.applier)
        replica.applier.close()
        replica.applier, replica.opened_log = applier, range(index + 1, index + 1)
        self._carry_counts(replica, leaves=False)
        self.watch(replica)
        self.installed_count += 1
        self._gateways[group].state_replaced()
        if group == TOPOLOGY_GROUP:
            self.topology_installed()
        self._work.stepped(replica)
        self._loader.storage.commit_staged(group)
        return True

    def reload(self, replica: Replica) -> None:
        """Discard a replica's state and load it again from disk.  Raises as `ReplicaLoader.reload` does."""
        self.before_release(replica)
        old, replica.applier = replica.applier, self._loader.reload(replica)
        old.close()
        self.watch(replica)
        self._gateways[replica.group.group_id].state_replaced()
        self._work.stepped(replica)

    # ---- removing replicas ----

    def drop(self, replica: Replica, index: int, term: int) -> bool:
        """Stop a replica and begin to delete it, keeping only its term, its vote and its log position.

        `index` and `term` identify the committed entry as of which the group had left this node.  Returns
        False if a later configuration includes this node (whose topology may be stale), if a split or the
        archive still needs the replica, or if a snapshot is about to initialize it.
        """
        group = replica.group.group_id
        if not replica.raft.may_retire(index, term) or self.lends(group) or self.is_log_needed(replica):
            return False
        if group in self._returning:
            return False
        self._remove(replica)
        self._loader.dropping.add(group)
        self._scheduler.spawn(
            self._finish_drop, replica, index, term, only_while=lambda: group not in self._loader.deleted
        )
        return True

    def _finish_drop(self, replica: Replica, index: int, term: int) -> None:
        group = replica.group.group_id
        while group in self._loader.dropping:
            try:
                run_job(self._submit, partial(self._metadata.mark_dropped, group))
                self._loader.dropping.remove(group)
            except OSError as error:
                self._log_failure(f"group {group} can't be dropped yet: {error.strerror or error}")
                sleep(RETRY_MS)
        reached("a replica is dropped")
        replica.raft.retire(index, term)
        self._log.flush()
        try:
            self._loader.delete_state(group)
        # The group is marked as dropped, so the next start removes its files.
        except DirectoryError as error:
            self._log_failure(str(error))

    def stop_deleted(self, group: int) -> bool:
        """Stop hosting a group that has left the topology, and return whether it must be marked as dropped.

        The mark keeps a crash from reviving it.  Raises DirectoryError if the replica is still needed.
        """
        replica = self.replicas.get(group)
        if group in self._returning or (replica is not None and replica.borrows):
            raise DirectoryError(f"Group {group} is kept until its first snapshot is in place.")
        if self.lends(group):
            raise DirectoryError(
                f"Group {group} is kept until the groups that were split off it are on disk."
            )
        known = replica is not None or not self._loader.is_untouched(group)
        self._loader.deleted.add(group)
        self._loader.stateless.discard(group)
        if replica is not None:
            self._remove(replica)
        return known and group not in self._metadata.dropped

    def delete_remains(self, group: int) -> None:
        """Delete a stopped group's data, unless it still lacks its mark.  Raises DirectoryError."""
        if group in self._metadata.dropped or self._loader.is_untouched(group):
            self._loader.remove_leftovers(group)

    def _remove(self, replica: Replica) -> None:
        group = replica.group.group_id
        gateway = self._gateways[group]
        self.before_release(replica)
        self.before_log_loss(replica)
        self._log.flush()
        del self.replicas[group]
        self._awake.remove(replica)
        self._carry_counts(replica, leaves=True)
        self._work.discard_replica(replica, gateway)
        gateway.replica_removed()
        replica.applier.close()
        self._leaders.removed(group)
