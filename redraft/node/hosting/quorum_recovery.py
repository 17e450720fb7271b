"""Recovers from the permanent loss of a quorum by making one surviving node the whole cluster, offline.

Recovery appends to every group's log a configuration with only this node, in a term above all earlier ones.
It also appends a topology command that removes the other nodes.  The node then starts normally and elects
itself.  Its logs define the cluster's data: entries that only the lost nodes had are gone, and entries that
were never acknowledged may take effect.  The cluster gets a new random id, so it rejects nodes of the old
cluster and of any other cluster recovered from the same data.

A group without a replica on this node is lost, as is one whose replica has discarded its state for a snapshot
that never arrived.  Its replacement gets a new id, because an empty log under the old id would start with the
group's initial slots, which may have migrated since.

A split in progress continues if the parent is here and still has the child's keys.  The child is lost if the
parent's stored state is past END and the node has no replica of the child.  A split that only the parent
knows about is added to the topology (`AdoptSplit`), because its slots are permanently frozen.
`redraft.node.hosting.recovered_slots` resolves any other disagreement about slots.

The processes of one machine are recovered together, and each keeps its groups.  If two have a replica of the
same group, the more up-to-date replica wins and the other is dropped.  The process with the most up-to-date
log of the topology group leads that group.

Invariant: all logs are written before the new cluster id is saved, so recovery can be rerun after a crash.
"""

from __future__ import annotations

import secrets
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import NamedTuple

import msgspec

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.limits import MIB
from redraft.commands.gates import CHANGE_STREAMS
from redraft.commands.semantics import FLOOR
from redraft.node.hosting.engine_conversion import find_checkpoints, open_engine_at, write_snapshot
from redraft.node.hosting.recovered_slots import Holding, SlotRepair, plan_repair
from redraft.node.hosting.replica_loader import align_log
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.directory_layout import CRASH_MARKER
from redraft.node.startup.initial_cluster import InitialCluster
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind, HardState
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import CrashGuard
from redraft.replica.crash_marker import MARKER_BYTES, CrashMarker
from redraft.replica.request_batch import (
    decode_header,
    decode_split,
    encode_batch,
    encode_payload,
    encode_split,
    mark,
)
from redraft.replica.snapshot_conversion import (
    SnapshotBuilder,
    checkpoint_header,
    checkpoint_ownership,
    load_snapshot,
    open_checkpoint,
    stored_ownership,
)
from redraft.replica.state.splits import Action, SplitStep
from redraft.replica.stored_scripts import record_of, versioned
from redraft.replica.topology_applier import TopologyApplier, topology_request
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.snapshot.format import Header
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.wal.group_log import GroupLog
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.change_rules import RULES_KEY, RuleTable
from redraft.topology.group_changes import AdoptSplit, SplitDecided
from redraft.topology.records import GroupRecord, Topology
from redraft.topology.scripts import StoreNewer
from redraft.topology.slots import ranges_of, slots_in
from redraft.topology.state import TOPOLOGY_GROUP, Command, Recover

TIMED = (EntryKind.BATCHES, EntryKind.EXPIRE, EntryKind.EVICT, EntryKind.CLOCK_OFFSET, EntryKind.SPLIT)
"""The kinds of log entries that advance a group's clock."""
READ_BYTES = 4 * MIB
"""The number of log bytes to read at a time."""
_RULE_VERSIONS_SKIPPED = 1 << 24
"""More changes to the rules of change streams than the topology group's log can have lost."""
_MIGRATION_STEP = b"REDRAFT\r\n$4\r\nMOVE\r\n"


@dataclass(frozen=True)
class RecoveryPlan:
    """What recovery found in one data directory.  `present_groups` maps groups to their last log index."""

    node_id: int
    cluster_id: str
    present_groups: dict[int, int]
    missing_groups: tuple[int, ...]
    clock_ms: int
    """The topology group's clock at the end of its log."""
    ended_splits: tuple[int, ...]
    """The ids of the splits still in the topology whose parent has already deleted the child's slots."""
    unknown_splits: tuple[AdoptSplit, ...]
    """The in-place splits that a parent group has begun but the saved topology doesn't list."""
    unborn_groups: dict[int, int]
    """Maps the child of each unfinished split to the parent from which it can be created."""
    topology: Topology
    """The topology that results from replaying the topology group's whole log."""
    holdings: dict[int, Holding]
    """The final slots and clock of each local group, except children that depend on their parent's state."""
    rule_renewal: StoreNewer | None
    """The command that interrupts all change streams, or None if the cluster is too old to have any."""


class Survivor(NamedTuple):
    """A surviving node from which the cluster is rebuilt, with its data directory and log."""

    directory: DataDirectory
    plan: RecoveryPlan
    log: WriteAheadLog


def restore_topology(
    directory: DataDirectory,
    initial: InitialCluster,
    topology: Topology,
    view: GroupLog,
    store: SnapshotStore,
) -> None:
    """Write a saved topology into its group's snapshot, if the log has lost the entries that led to it.

    Going back to the log's topology would reuse the ids of groups that may still have files here.  Raises
    CorruptionError or OSError.
    """
    if TOPOLOGY_GROUP in store.damaged:
        return
    _align_log(view, TOPOLOGY_GROUP, store, None, directory)
    if max(view.last_index, 1) < topology.epoch:
        applier = TopologyApplier(initial.topology, None)
        _replay(applier, TOPOLOGY_GROUP, view, store)
        applier.store(applier.topology, topology)
        applier.applied_index = topology.epoch
        term, voters = view.term(view.last_index) or 1, Configuration((initial.node_id,)).encode()
        write_snapshot(SnapshotBuilder(applier, TOPOLOGY_GROUP, term, voters), 1, store)


def examine(
    directory: DataDirectory,
    initial: InitialCluster,
    topology: Topology,
    log: WriteAheadLog,
    store: SnapshotStore,
    checkpoints: Mapping[int, bytes],
) -> RecoveryPlan:
    """Inspect a data directory for recovery, and align each log with its newest state as at startup.

    `topology` is the newest that the node has saved, and `checkpoints` maps groups to their newest
    checkpoints.  Raises CorruptionError if the cluster can't be rebuilt from this node.
    """
    # Splits are keyed by (child, index of BEGIN).  The loop visits parents before their children.
    begun: dict[tuple[int, int], AdoptSplit] = {}
    stateless = set()
    absent = {*directory.dropped, *(directory.discarded - store.newest.keys() - checkpoints.keys())}
    for group in (TOPOLOGY_GROUP, *(each.group_id for each in topology.groups)):
        if group in store.damaged:
            raise CorruptionError(f"{store.damaged[group]}. Recover another node of the cluster.")
        if group in absent:
            continue
        view, has_state = log.group(group), group in store.newest or group in checkpoints
        # A child without a state of its own is split off its parent again at startup.
        if has_state or (group, view.first_index - 1) not in begun:
            _align_log(view, group, store, checkpoints.get(group), directory)
        else:
            stateless.add(group)
        for index, split in _open_splits(view, group, store, checkpoints):
            begun[split.child, index] = split
    initial_groups = {each.group_id for each in initial.topology.groups if initial.node_id in each.voters}
    initial_groups -= {each.group_id for each in topology.groups if each.initial_voters}
    initial_groups |= {
        each.group_id
        for each in topology.groups
        if initial.node_id in each.initial_voters and each.birth is None
    }
    present = {
        each.group_id: log.group(each.group_id).last_index
        for each in topology.groups
        if each.group_id not in absent
        and (log.group(each.group_id).last_index or each.group_id in initial_groups)
    }
    holdings = {
        each.group_id: _holding(each, log.group(each.group_id), store, checkpoints, directory)
        for each in topology.groups
        if each.group_id in present and each.group_id not in stateless
    }
    by_child = {child: begun[child, index] for child, index in sorted(begun)}
    splits = [each for each in topology.migrations if each.in_place and each.source in present]
    ended = tuple(
        each.migration_id
        for each in splits
        if each.target not in by_child  # An END that is only in the log isn't applied until the child exists.
        and each.source in holdings
        and holdings[each.source].ownership.is_closed(each.migration_id)
    )
    unborn = {each.target for each in splits if each.migration_id not in ended}
    kept = present.keys() | (unborn - absent)
    missing = tuple(each.group_id for each in topology.groups if each.group_id not in kept)
    last = TopologyApplier(initial.topology, None)
    _replay(last, TOPOLOGY_GROUP, log.group(TOPOLOGY_GROUP), store)
    unknown = tuple(split for child, split in by_child.items() if child >= topology.next_group_id)
    parents = {each.target: each.source for each in splits if each.target in kept}
    parents |= {each.child: each.parent for each in unknown}
    return RecoveryPlan(
        initial.node_id,
        initial.cluster_id,
        present,
        missing,
        last.clock_ms,
        ended,
        unknown,
        parents,
        last.topology,
        holdings,
        _rule_renewal(last) if last.semantics >= CHANGE_STREAMS else None,
    )


def _rule_renewal(topology: TopologyApplier) -> StoreNewer:
    """Give the change rules IDs and a version that no group has seen, so that each stream gets a gap.

    Otherwise a stream would discard changes whose log indexes are used again.  An empty table is stored too,
    because groups may follow rules that the topology has lost.
    """
    stored, encoded = versioned(record_of(topology.keyspace, RULES_KEY))
    table = RuleTable.decode(encoded)
    table.version += _RULE_VERSIONS_SKIPPED
    for stream, rule in table.rules.items():
        table.rules[stream] = msgspec.structs.replace(rule, id=rule.id + _RULE_VERSIONS_SKIPPED)
    return StoreNewer(RULES_KEY, stored + 1, msgspec.msgpack.encode(table))


def _newest_state(
    group: int, store: SnapshotStore, checkpoints: Mapping[int, bytes]
) -> tuple[Header | None, SlotOwnership | None]:
    """Return the header and owned slots of a group's newest snapshot or checkpoint, or Nones."""
    snapshot, checkpoint = store.newest.get(group), checkpoints.get(group)
    header = checkpoint_header(checkpoint) if checkpoint is not None else None
    if snapshot is not None and (header is None or snapshot.index > header.index):
        return snapshot.header, stored_ownership(store.items(snapshot))
    return header, checkpoint_ownership(checkpoint) if checkpoint is not None else None


def _entries_after(view: GroupLog, index: int) -> Iterator[Entry]:
    index = max(index, view.first_index - 1)
    while index < view.last_index:
        entries = view.slice(index + 1, view.last_index + 1, READ_BYTES)
        yield from entries
        index = entries[-1].index


def _replay(
    applier: Applier, group: int, view: GroupLog, store: SnapshotStore, stops: Container[int] = ()
) -> None:
    """Apply a group's log to its end or an index in `stops`.  An empty applier loads the snapshot first."""
    if not applier.applied_index and group in store.newest:
        load_snapshot(applier, store.items(store.newest[group]))
    entries = _entries_after(view, applier.applied_index)
    applier.replay(takewhile(lambda each: each.index not in stops, entries))


def _holding(
    record: GroupRecord,
    view: GroupLog,
    store: SnapshotStore,
    checkpoints: Mapping[int, bytes],
    directory: DataDirectory,
) -> Holding:
    """Return a group's slots and clock at the end of its log, without writing a checkpoint.

    The keys are loaded only if the log has entries that may change the slots or the clock offset.
    """
    group, slots = record.group_id, sorted(slots_in(record.initial_slots))
    header, ownership = _newest_state(group, store, checkpoints)
    index, clock_ms, base_ms = (
        (header.index, header.clock_ms, header.clock_offset_ms - header.clock_steps_ms)
        if header
        else (0, 0, 0)
    )
    for entry in _entries_after(view, index):
        if entry.kind in {EntryKind.SPLIT, EntryKind.CLOCK_OFFSET} or _MIGRATION_STEP in entry.data:
            break
        if entry.kind in TIMED:
            clock_ms = max(clock_ms, decode_header(entry.data).clock_ms)
    else:
        return Holding(ownership or SlotOwnership(slots), clock_ms, base_ms)
    applier = _replayed(record, view, store, checkpoints, directory)
    return Holding(
        applier.keyspace.ownership or SlotOwnership(slots), applier.clock_ms, applier.clock_base_ms
    )


def _replayed(
    record: GroupRecord,
    view: GroupLog,
    store: SnapshotStore,
    checkpoints: Mapping[int, bytes],
    directory: DataDirectory,
    stops: Container[int] = (),
) -> Applier:
    """Load a group's newest state, and apply the rest of its log.  The result's engine is closed."""
    group, slots = record.group_id, sorted(slots_in(record.initial_slots))
    snapshot = store.newest.get(group)
    if group in checkpoints and checkpoint_header(checkpoints[group]).index >= (
        snapshot.index if snapshot else 0
    ):
        applier, _ = open_checkpoint(
            open_engine_at(directory.engine_path, group, checkpoints[group]), slots, None
        )
    else:
        applier = Applier(Keyspace(HashEngine(), slots), None)
    applier.guard = CrashGuard(CrashMarker(incidents=directory.identity.incidents), group)
    with nullcontext() if applier.disk is None else closing(applier.disk):
        _replay(applier, group, view, store, stops)
    return applier


def replayed_bytes(
    directory: DataDirectory, topology: Topology, log: WriteAheadLog, store: SnapshotStore
) -> int:
    """Return the size that a node's keys have at the end of its logs.  Raises CorruptionError and OSError.

    A group stops before an entry in which the node has died, because only a running node can set it aside.
    """
    checkpoints, total = find_checkpoints(directory.engine_path), 0
    memory = bytearray(MARKER_BYTES)
    with suppress(FileNotFoundError), (directory.path / CRASH_MARKER).open("rb") as file:
        file.readinto(memory)
    marker = CrashMarker(memoryview(memory), directory.identity.incidents)
    marker.take_last_death()
    fatal = [each for each in marker.incidents.values() if each.kills or each.deaths]
    for record in topology.groups:
        if (group := record.group_id) not in directory.dropped and log.has_group(group):
            with suppress(CorruptionError):  # The group may have no state yet, and a start reports damage.
                view, stops = log.group(group), {each.index for each in fatal if each.group == group}
                _align_log(view, group, store, checkpoints.get(group), directory)
                total += _replayed(record, view, store, checkpoints, directory, stops).keyspace.stored_bytes
    return total


def _open_splits(
    view: GroupLog, group: int, store: SnapshotStore, checkpoints: Mapping[int, bytes]
) -> Iterator[tuple[int, AdoptSplit]]:
    """Yield each split begun in a group's stored state or later log, with the index of its BEGIN entry."""
    header, ownership = _newest_state(group, store, checkpoints)
    for migration, each in ownership.outgoing.items() if ownership is not None else ():
        if each.split is not None:
            yield each.split.index, AdoptSplit(migration, tuple(ranges_of(each.slots)), group, each.target)
    for entry in _entries_after(view, header.index if header else 0):
        if entry.kind == EntryKind.SPLIT and (step := decode_split(entry.data)).action is Action.BEGIN:
            yield entry.index, AdoptSplit(step.migration, step.slots, group, step.child)


def _align_log(
    view: GroupLog, group: int, store: SnapshotStore, checkpoint: bytes | None, directory: DataDirectory
) -> None:
    states = [] if checkpoint is None else [checkpoint_header(checkpoint)]
    if group in store.newest:
        states.append(store.newest[group].header)
    last_index = max((header.index for header in states), default=0)
    if view.first_index > last_index + 1:
        raise CorruptionError(
            f"The log of group {group} starts with entry {view.first_index}, but its state in "
            f"{directory.path} ends with entry {last_index}: entries are missing. Recover another node of "
            "the cluster."
        )
    for header in states:
        if header.index == last_index:
            align_log(view, header)


def check_topology(survivors: Sequence[Survivor], topology: Topology) -> None:
    """Raise DirectoryError unless the survivors' best topology log reaches the epoch of `topology`."""
    directory, _plan, log = _furthest(survivors, TOPOLOGY_GROUP)
    if log.group(TOPOLOGY_GROUP).last_index < topology.epoch and topology.epoch > 1:
        raise DirectoryError(
            f"The node in {directory.path} does not have the cluster's whole topology: recover another one."
        )


def missing_groups(survivors: Sequence[Survivor]) -> tuple[int, ...]:
    """Return the groups of which no surviving node has a replica."""
    return tuple(sorted(set.intersection(*(set(each.plan.missing_groups) for each in survivors))))


def _furthest(survivors: Iterable[Survivor], group: int) -> Survivor:
    """Return the survivor with the most up-to-date log of a group (Raft §5.4.1)."""

    def position(survivor: Survivor) -> tuple[int, int]:
        view = survivor.log.group(group)
        return view.term(view.last_index), view.last_index

    return max(survivors, key=position)


def _holders(survivors: Sequence[Survivor]) -> dict[int, Survivor]:
    """Map each recoverable group to the survivor whose replica will be kept."""
    holders = {
        group: _furthest((each for each in survivors if group in each.plan.present_groups), group)
        for group in sorted({group for each in survivors for group in each.plan.present_groups})
    }
    topology = _furthest(survivors, TOPOLOGY_GROUP).plan.topology
    for each in survivors:
        for child, parent in each.plan.unborn_groups.items():
            if holders.get(parent) is each and not _has_missed_split(each.plan, topology, child):
                holders.setdefault(child, each)
    return holders


def _has_missed_split(plan: RecoveryPlan, topology: Topology, child: int) -> bool:
    """Return whether a split is over in `topology`, so that a parent that lacks its BEGIN will never get it.

    The saved topology, which may be older, then still lists the split.
    """
    birth = record.birth if (record := topology.group(child)) is not None else None
    if birth is None or topology.migration(birth.migration) or birth.parent not in plan.holdings:
        return False
    ownership = plan.holdings[birth.parent].ownership
    return not (birth.migration in ownership.outgoing or ownership.is_closed(birth.migration))


def _end_forgotten_splits(survivor: Survivor, group: int, topology: Topology, unborn: set[int]) -> None:
    """Append END to the parent of each `unborn` group whose split `topology` no longer drives."""
    holding, view = survivor.plan.holdings[group], survivor.log.group(group)
    for migration, each in holding.ownership.outgoing.items():
        is_over = topology.group(each.target) and not topology.migration(migration)
        if each.split is not None and each.target in unborn and is_over:
            step = SplitStep(Action.END, migration, each.target, tuple(ranges_of(each.slots)))
            payload = encode_split(holding.clock_ms, step, each.split.semantics)
            view.append([Entry(_term(view), view.last_index + 1, EntryKind.SPLIT, payload)])


def _slot_repair(survivors: Sequence[Survivor]) -> SlotRepair | None:
    holders, topology = _holders(survivors), _furthest(survivors, TOPOLOGY_GROUP).plan.topology
    holdings = {
        group: each.plan.holdings[group] for group, each in holders.items() if group in each.plan.holdings
    }
    splits = [
        split
        for each in survivors
        for split in each.plan.unknown_splits
        if split.child >= topology.next_group_id and topology.group(split.parent)
    ]
    return plan_repair(topology, holdings, holders.keys() - holdings.keys(), splits)


def lost_slots(survivors: Sequence[Survivor]) -> set[int]:
    """Return the slots of which no surviving node has a complete copy."""
    repair = _slot_repair(survivors)
    return repair.lost_slots if repair else set()


def recover(survivors: Sequence[Survivor]) -> str:
    """Durably turn the surviving nodes into a cluster of their own, and return its new id."""
    holders, repair = _holders(survivors), _slot_repair(survivors)
    for group, holder in holders.items():
        if having := [each for each in survivors if group in each.plan.present_groups]:
            _take_over(holder, group, having)
        if repair and (requests := repair.requests.get(group)):
            _append(holder, group, requests, holder.plan.holdings[group].clock_ms)
    first = _furthest(survivors, TOPOLOGY_GROUP)
    unborn = {group for group, holder in holders.items() if group not in holder.plan.holdings}
    for group in sorted(holders.keys() - unborn):
        _end_forgotten_splits(holders[group], group, first.plan.topology, unborn)
    commands = [topology_request(command) for command in _commands(survivors, first, holders, repair)]
    if first.plan.rule_renewal is not None:
        commands.append(topology_request(first.plan.rule_renewal))
    _take_over(first, TOPOLOGY_GROUP, survivors)
    _append(first, TOPOLOGY_GROUP, commands, first.plan.clock_ms)
    for each in survivors:
        each.log.flush()
        each.log.sync()
    cluster_id = secrets.token_hex(20)
    for directory, plan, _log in survivors:
        held = {group for group in plan.present_groups if holders[group].plan is plan}
        dropped = directory.dropped.union(directory.discarded, plan.present_groups) - held
        # A survivor of an older release would otherwise wait for the lost nodes to be upgraded.
        directory.save_semantics(max(directory.semantics, FLOOR))
        directory.save(
            msgspec.structs.replace(
                directory.identity, cluster_id=cluster_id, dropped=dropped, is_older_copy=False
            )
        )
    return cluster_id


def _commands(
    survivors: Sequence[Survivor], first: Survivor, holders: Mapping[int, Survivor], repair: SlotRepair | None
) -> Iterator[Command]:
    """Yield the topology commands that complete a recovery.  `first` will lead the topology group."""
    lost = set(missing_groups(survivors))
    if repair:
        lost |= repair.absent_groups
        yield repair.command
    plans = [each.plan for each in survivors]
    unknown = {split.child: split for plan in plans for split in plan.unknown_splits}
    yield from (unknown[child] for child in sorted(unknown))
    ended = dict.fromkeys(split for plan in plans for split in plan.ended_splits)
    yield from (SplitDecided(split, in_place=True) for split in ended)
    others = tuple(
        (plan.node_id, tuple(group for group, holder in holders.items() if holder.plan is plan))
        for plan in plans
        if plan is not first.plan
    )
    yield Recover(first.plan.node_id, tuple(sorted(lost)), others)


def _take_over(survivor: Survivor, group: int, having: Sequence[Survivor]) -> None:
    view, node_id = survivor.log.group(group), survivor.plan.node_id
    term = max(_term(each.log.group(group)) for each in having) + 1
    view.save(HardState(term, node_id))
    view.append(
        [Entry(term, view.last_index + 1, EntryKind.CONFIGURATION, Configuration((node_id,)).encode())]
    )


def _append(survivor: Survivor, group: int, commands: list[bytes], clock_ms: int) -> None:
    view, incarnation = survivor.log.group(group), survivor.directory.identity.incarnation
    batch = encode_batch(
        survivor.plan.node_id, incarnation, 1, 1, True, [mark(1, 2)] * len(commands), commands
    )
    payload = encode_payload(clock_ms, 0, False, [batch], FLOOR)
    view.append([Entry(_term(view), view.last_index + 1, EntryKind.BATCHES, payload)])


def _term(view: GroupLog) -> int:
    return max(view.hard_state.term, view.term(view.last_index))
