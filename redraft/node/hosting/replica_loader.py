"""Opens a node's replicas from disk, creates blank ones, and deletes the remains of dropped ones.

Invariant: a replica's state, snapshot and log are consistent before its Raft core is created.  This module
repairs what a crash can leave behind, such as an installed snapshot whose log was not yet reset.  Anything
else is corruption: a wrong checksum, or a gap between the snapshot and the log.  A corrupt state is never
served.  The replica is rebuilt from its log if that is complete, and otherwise starts blank and gets a
snapshot from its peers.  If it has no peers, the node does not start.  The remains of a dropped replica are
never opened.

A replica in `NodeMetadata.discarded` that has no state starts blank too, but keeps its log and votes
(`raft.install_snapshot`).  While a group has that mark, only dropping the replica removes entries that no
state covers.  The mark is therefore harmless if a crash leaves it beside a state.

A group's initial voters all start with the same configuration and an empty log.  Each may vote at once,
however late it learns of the group, because it has acknowledged nothing.  That is certain if neither the log
nor `NodeMetadata.dropped` mentions the group: the log is durable, group ids are never reused, and the mark of
a deleted group is kept forever.

A split-off group starts with a state instead (`divisions`).  An initial voter that missed the split starts
blank, but may vote for the same reason.
"""

from __future__ import annotations

import logging
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.rare_states import reached
from redraft.raft.configuration import Configuration
from redraft.raft.core import Raft, RaftOptions
from redraft.raft.entry import HardState
from redraft.replica.replica import Replica
from redraft.replica.snapshot_conversion import load_snapshot
from redraft.replica.topology_applier import TopologyApplier
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.node.hosting.replica_storage import ReplicaStorage
    from redraft.node.runtime.context import NodeContext
    from redraft.node.runtime.node_log import NodeLog
    from redraft.node.startup.startup_state import StartupState
    from redraft.raft.liveness import Liveness
    from redraft.raft.log_view import LogView
    from redraft.replica.apply import Applier
    from redraft.storage.keyspace.slot_ownership import SplitPoint
    from redraft.storage.snapshot.format import Header
    from redraft.storage.snapshot.store import SnapshotStore
    from redraft.topology.cluster_map import Group

log = logging.getLogger("redraft.node")


class _NoStateError(CorruptionError):
    """Raised when a log starts after index 1 but there is no snapshot or checkpoint to precede it."""


class ReplicaLoader:
    """Builds replicas from what is on disk, and deletes the data of dropped replicas."""

    def __init__(
        self,
        context: NodeContext,
        startup: StartupState,
        *,
        node_log: NodeLog,
        snapshots: SnapshotStore,
        storage: ReplicaStorage,
        liveness: Liveness,
        rng: Random,
        promised_until_ms: float,
    ) -> None:
        """`promised_until_ms` is the time until which earlier runs may have promised not to vote."""
        self._context = context
        self._promised_until_ms = promised_until_ms
        self._startup = startup
        self._log = node_log
        self._snapshots = snapshots
        self.storage = storage
        storage.start(context.scheduler)
        self._liveness = liveness
        self._rng = rng
        self._timeline_rng = Random(repr(rng.getstate()))
        """A generator of its own, so that timelines don't perturb the other draws of a simulation."""
        self.stateless: set[int] = set()
        """The split-off groups that have a log here but no state, which `divisions` must recreate."""
        self.dropping: set[int] = set()
        """The groups whose replicas have stopped, and wait to be marked as dropped."""
        self.deleted: set[int] = set()
        """The groups that have left the topology since the node started."""

    def is_barred(self, group: int) -> bool:
        """Return whether a group must get no new replica, because a pending mark would apply to that too."""
        return group in self.dropping or group in self.deleted

    def begins_here(self, group: int) -> bool:
        """Return whether this node is an initial member of a group that starts with an empty state."""
        return bool(self._startup.initial_configuration(group).nodes)

    # ---- opening ----

    def open(self, group: Group, *, first_start: bool) -> Replica | None:
        """Load a group's replica from disk, or return None if this node has none.

        Every node has a replica of the topology group.  Raises CorruptionError, or DirectoryError if the disk
        engine can't create or open its store.
        """
        number = group.group_id
        snapshot = self._snapshots.newest.get(number)
        if number in self._startup.metadata.dropped:
            self.remove_leftovers(number)
            return None
        initial = self._startup.initial_configuration(number)
        has_entries = self._log.has_group(number) and self._log.group(number).last_index
        if initial.nodes or snapshot is not None or has_entries or number in self._snapshots.damaged:
            try:
                return self._open(group, initial, first_start=first_start)
            except OSError as error:
                raise DirectoryError(
                    f"Group {number} in {self._snapshots.directory.parent} can't be opened: "
                    f"{error.strerror or error}."
                ) from error
        # A crash may have left the store of a split or snapshot that was never put to use.
        self.storage.drop(number)
        return self.make_blank(group) if number == TOPOLOGY_GROUP else None

    def _open(self, group: Group, configuration: Configuration, *, first_start: bool) -> Replica | None:
        view = self._log.group(group.group_id)
        try:
            applier, header = self._load(group, view)
        except CorruptionError as error:
            if view.first_index == 1 and not self._founders(group.group_id):
                log.error("%s The replica will be rebuilt from its log, which is complete.", error)
                self._snapshots.set_aside(group.group_id)
                self.storage.drop(group.group_id)
                return self._open(group, configuration, first_start=first_start)
            if isinstance(error, _NoStateError) and self._has_discarded(group.group_id):
                reached("a replica restarts without the state that it has discarded")
                log.info("group %d: waiting for a snapshot to replace the discarded state", group.group_id)
                return self.make_blank(group)
            if isinstance(error, _NoStateError) and self._founders(group.group_id):
                reached("a split-off group restarts without a state")
                self.stateless.add(group.group_id)
                return None
            return self.replace_damaged(group, error)
        term = view.hard_state.term
        if header is not None:
            configuration = Configuration.decode(header.configuration)
            align_log(view, header)
        # A restarted node has forgotten any lease that it granted, so it must not vote until that has
        # expired.
        alone = configuration.nodes == (self._context.node_id,) and not view.configurations()
        replica = self._replica(group, applier, configuration, waits=not (first_start or alone))
        if view.hard_state.term != term:
            replica.raft.log_was_written()
        # An initial voter may have helped to commit the first entries before it heard that the split was
        # declined.  It has no state, but its log is complete.  An empty log may have replaced a dropped one.
        has_whole_log = view.first_index == 1 <= view.last_index
        replica.raft.votes_uninitialized = replica.raft.is_uninitialized and has_whole_log
        return replica

    def _load(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """Load a group's state from its engine, or from its snapshot if the engine and log fall short.

        Raises CorruptionError if entries are missing between the state and the log.
        """
        number, snapshots = group.group_id, self._snapshots
        if number in snapshots.damaged:
            raise CorruptionError(f"{snapshots.damaged[number]}.")
        applier, header = self._stored_state(group, view)
        snapshot = snapshots.newest.get(number)
        in_memory = applier.disk is None
        if snapshot is not None and (in_memory or not _reaches(view, header, snapshot.header)):
            applier = applier if in_memory else self.storage.stage(group, view)
            header = load_snapshot(applier, snapshots.items(snapshot))
            if not in_memory:
                reached("a disk engine starts from a snapshot")
                self.storage.commit_staged(number)
        applied_index = header.index if header is not None else 0
        if view.first_index > applied_index + 1:
            raise (_NoStateError if header is None else CorruptionError)(
                f"the log of group {number} begins with entry {view.first_index}, but its state in "
                f"{snapshots.directory.parent} ends with entry {applied_index}: the entries in between are "
                "missing."
            )
        return applier, header

    def reload(self, replica: Replica) -> Applier:
        """Close a replica's engine, and return its state rebuilt from disk and the log.

        Raises CorruptionError, StorageFailedError or DirectoryError.
        """
        self.storage.release(replica.group.group_id)
        new, _header = self._load(replica.group, replica.raft.log)
        new.take_over(replica.applier)
        return new

    def _stored_state(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """Return a group's state as its engine stored it.  An in-memory state is empty and has no header."""
        if group.group_id == TOPOLOGY_GROUP:
            return TopologyApplier(self._startup.initial_topology, view), None
        return self.storage.open(group, view)

    def replace_damaged(self, group: Group, error: CorruptionError) -> Replica:
        """Replace a corrupt replica with an empty one, or raise CorruptionError if it is the only one.

        The new replica doesn't vote until it has a snapshot that covers everything it had acknowledged
        (`raft.membership`), so it can't help elect a leader that lacks those entries.
        """
        if all(voter == self._context.node_id for voter in group.voters):
            raise CorruptionError(
                f"{error} No other node has group {group.group_id}: put the right files back, or restore a "
                "backup."
            ) from error
        reached("a damaged replica starts blank")
        log.error("%s The replica will be restored with a snapshot from its peers.", error)
        view = self._log.group(group.group_id)
        self._snapshots.set_aside(group.group_id)
        if view.last_index >= view.first_index and not self._has_discarded(group.group_id):
            # Remember the end of the log, because the replica may have acknowledged every entry.
            view.restore(view.last_index, view.term(view.last_index))
        return self.make_blank(group)

    def make_blank(self, group: Group) -> Replica:
        """Create an empty replica that waits for the leader's snapshot.

        Until then it doesn't vote, unless it has discarded its state on purpose, or is an initial voter that
        missed its group's split.
        """
        view = self._log.group(group.group_id)
        self.delete_state(group.group_id)
        applier, _header = self._stored_state(group, view)
        applier.applied_index = view.first_index - 1
        is_founder = self.has_never_followed(group.group_id)
        waits = not (is_founder and self.is_untouched(group.group_id))
        replica = self._replica(group, applier, Configuration(), waits=waits)
        replica.raft.votes_uninitialized = is_founder or self._has_discarded(group.group_id)
        return replica

    def _has_discarded(self, group: int) -> bool:
        metadata = self._startup.metadata
        return group in metadata.discarded and group not in metadata.dropped

    def is_untouched(self, group: int) -> bool:
        """Return whether this node has never logged an entry, a term or a vote for a group."""
        if not self._log.has_group(group):
            return True
        view = self._log.group(group)
        return not view.last_index and view.hard_state == HardState()

    def _replica(
        self, group: Group, applier: Applier, configuration: Configuration, *, waits: bool
    ) -> Replica:
        config, now_ms = self._context.config, self._context.now_ms()
        may_vote_from_ms = now_ms + config.election_timeout_ms if waits else 0.0
        # Even a replica with an empty log may have supported a leader, before it had synced that term.
        if waits or configuration.nodes != (self._context.node_id,):
            may_vote_from_ms = max(may_vote_from_ms, self._promised_until_ms)
        raft = Raft(
            node_id=self._context.node_id,
            configuration=configuration,
            log=self._log.group(group.group_id),
            options=RaftOptions(
                election_timeout_ms=config.election_timeout_ms,
                inflight_appends_max=config.inflight_appends_max,
                inflight_bytes_max=config.inflight_bytes_max,
                append_bytes_max=config.append_bytes_max,
                lease=config.read_mode != "index",
            ),
            random=self._rng.random,
            now_ms=now_ms,
            applied_index=applier.applied_index,
            may_vote_from_ms=may_vote_from_ms,
            leader_contact_ms=partial(_leader_contact_ms, self._liveness, group.group_id),
            timeline_seed=lambda: self._timeline_rng.randbytes(8),
        )
        return Replica(
            group,
            raft,
            applier,
            random_seed=partial(self._rng.getrandbits, 64),
            semantics=lambda: self._context.semantics,
        )

    # ---- split-off groups ----

    def _founders(self, group: int) -> tuple[int, ...]:
        """Return the initial voters of a group created by an in-place split, or () for other groups."""
        record = self._startup.known_members.topology.group(group)
        return record.initial_voters if record is not None and record.birth is not None else ()

    def has_never_followed(self, group: int) -> bool:
        """Return whether this node is an initial voter of a split-off group but has never had its state."""
        return (
            self._context.node_id in self._founders(group)
            and group not in self._startup.metadata.dropped
            and not self.is_barred(group)
            and not self._log.group(group).last_index
        )

    def open_divided(self, group: Group, applier: Applier | None, point: SplitPoint) -> Replica:
        """Create a split-off group's replica from `applier`, or from disk if that is None.

        Raises DirectoryError.
        """
        number, view = group.group_id, self._log.group(group.group_id)
        if applier is None:
            applier, _header = self.storage.open(group, view)
        assert applier.applied_index == point.index
        configuration = Configuration(self._founders(number))
        waits = not self.is_untouched(number) and configuration.nodes != (self._context.node_id,)
        align_log(view, point)
        self.stateless.discard(number)
        replica = self._replica(group, applier, configuration, waits=waits or bool(view.configurations()))
        replica.raft.log_was_written()
        return replica

    # ---- staging ----

    def stage(self, group: Group) -> Applier:
        """Return an empty state into which a group's snapshot can be loaded.

        Must be called from a task.  Raises OSError.
        """
        view = self._log.group(group.group_id)
        if group.group_id == TOPOLOGY_GROUP:
            return TopologyApplier(self._startup.initial_topology, view)
        self.storage.prepare(group.group_id, for_load=True)
        return self.storage.stage(group, view)

    # ---- removing ----

    def delete_state(self, group: int) -> None:
        """Delete a group's snapshots and store, but not its log."""
        self._snapshots.drop(group)
        self.storage.drop(group)

    def remove_leftovers(self, group: int) -> None:
        """Delete the remains of a dropped replica, keeping only its term, its vote and its log position."""
        self.stateless.discard(group)
        self.delete_state(group)
        view = self._log.group(group)
        if view.last_index >= view.first_index:
            base = view.first_index - 1
            view.restore(base, view.term(base))

    def finish_drops(self) -> None:
        """At startup, finish deleting any removed groups whose deletion a crash interrupted."""
        for group in self._startup.metadata.dropped:
            if group != TOPOLOGY_GROUP and self._startup.known_members.topology.group(group) is None:
                self.remove_leftovers(group)


def align_log(view: LogView, header: Header | SplitPoint) -> None:
    """Reset a log to start after a state's last entry, unless the log already covers that entry.

    A crash can cause such a gap in two ways: a snapshot was installed before the log was reset, or an entry
    that others had committed was checkpointed before it was synced here.  The current term is also raised to
    at least the entry's term.
    """
    if view.hard_state.term < header.term:
        view.save(HardState(header.term))
    if view.last_index < header.index or _term(view, header.index) not in {0, header.term}:
        reached("a log is reset to follow a stored state")
        view.restore(header.index, header.term)


def _term(view: LogView, index: int) -> int:
    """Return the term of a log entry, or 0 if the entry has been compacted away."""
    return view.term(index) if index >= view.first_index - 1 else 0


def _reaches(view: LogView, header: Header | None, snapshot: Header) -> bool:
    """Return whether replaying the log on a stored state would reach everything in `snapshot`."""
    applied_index = header.index if header is not None else 0
    if snapshot.index <= applied_index:
        return True
    return (
        view.first_index <= applied_index + 1
        and view.last_index >= snapshot.index
        and view.term(snapshot.index) == snapshot.term
    )


def _leader_contact_ms(liveness: Liveness, group: int, leader: int, term: int) -> float:
    return liveness.leader_contact_ms(leader, group, term)
