"""Recovery from the permanent loss of a quorum: one remaining node becomes the whole cluster, offline.

The log of every group gets a configuration with only this node, in a term above all earlier ones.  The log of
the topology group also gets the command that removes the other nodes.  Then the node is started as usual and
elects itself.  The entries in its logs are the cluster's data: entries that only the lost nodes had are lost,
and entries that were never acknowledged may take effect.  The cluster gets a new random id.  So it refuses
nodes of the old cluster, and those of another cluster that was recovered from the same data.

A group without a replica on this node is lost.  A new group with another id replaces it, because the log of
the old one would start with the slots that it had initially, which may have been migrated since.
A group that is being split off is not lost if its parent is here and still has its keys: the split goes on.
If only the parent knows of that split, the topology is told first: the slots are frozen for good.
If the logs disagree about other slots, they get the commands of `redraft.node.hosting.recovered_slots`.

The processes of a machine become the cluster together.  Each keeps its groups; of two replicas of a group,
the one that is further counts and the other is dropped.  The process with the furthest log of the topology
group leads that, and the others follow it.

Invariant: all logs are written before the new cluster id is saved.  Repeating it after a crash in between is
harmless.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, nullcontext
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.limits import MIB
from redraft.commands.semantics import OLDEST, RELEASE_0_4
from redraft.node.hosting.engine_conversion import open_engine_at
from redraft.node.hosting.recovered_slots import Holding, SlotRepair, plan_repair
from redraft.node.hosting.replica_loader import align_log
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.initial_cluster import InitialCluster
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind, HardState
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import CrashGuard
from redraft.replica.request_batch import decode_header, decode_split, encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import (
    checkpoint_header,
    checkpoint_ownership,
    load_snapshot,
    open_checkpoint,
    stored_ownership,
)
from redraft.replica.state.splits import Action
from redraft.replica.topology_applier import TopologyApplier, topology_request
from redraft.replica.witness import Witness
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.snapshot.format import Header
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.wal.group_log import GroupLog
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.group_changes import AdoptSplit, SplitDecided
from redraft.topology.records import GroupRecord, Topology
from redraft.topology.slots import ranges_of, slots_in
from redraft.topology.state import TOPOLOGY_GROUP, Command, Recover

TIMED = (EntryKind.BATCHES, EntryKind.EXPIRE, EntryKind.EVICT, EntryKind.CLOCK_OFFSET, EntryKind.SPLIT)
"""Entries that advance the group's clock."""
READ_BYTES = 4 * MIB
"""How much of a log is read at once."""
_MIGRATION_STEP = b"REDRAFT\r\n$4\r\nMOVE\r\n"


@dataclass(frozen=True)
class RecoveryPlan:
    """What a data directory has: groups with the index of their last entry, and groups that are missing."""

    node_id: int
    cluster_id: str
    present_groups: dict[int, int]
    missing_groups: tuple[int, ...]
    clock_ms: int
    """The clock of the topology group."""
    ended_splits: tuple[int, ...]
    """Those of the topology's splits in place whose parent has deleted the slots."""
    unknown_splits: tuple[AdoptSplit, ...]
    """Splits in place that a parent has begun, and the topology may not have."""
    unborn_groups: dict[int, int]
    """The groups that splits are still to make here, each with its parent."""
    topology: Topology
    """The topology after the last entry of its log."""
    holdings: dict[int, Holding]
    """Those of the present groups that don't need their parent's state."""


class Survivor(NamedTuple):
    """A node that becomes the cluster, alone or with the other processes of its machine."""

    directory: DataDirectory
    plan: RecoveryPlan
    log: WriteAheadLog


def examine(
    directory: DataDirectory,
    initial: InitialCluster,
    topology: Topology,
    log: WriteAheadLog,
    store: SnapshotStore,
    checkpoints: Mapping[int, bytes],
) -> RecoveryPlan:
    """Check the data on disk, and align each log with the newest state, as at startup.

    `topology` is the newest one that the node has seen.  `checkpoints` are those of its engines, by group.
    Raises CorruptionError if the node cannot become the cluster.
    """
    begun: dict[tuple[int, int], AdoptSplit] = {}  # by child and entry; parents come before their children
    stateless = set()
    for group in (TOPOLOGY_GROUP, *(each.group_id for each in topology.groups)):
        if group in store.damaged:
            raise CorruptionError(f"{store.damaged[group]}. Recover another node of the cluster.")
        if group in directory.dropped:
            continue
        view, has_state = log.group(group), group in store.newest or group in checkpoints
        if has_state or (group, view.first_index - 1) not in begun:  # else the start divides its parent again
            _align_log(view, group, store, checkpoints.get(group), directory)
        else:
            stateless.add(group)
        for index, split in _open_splits(view, group, store, checkpoints):
            begun[split.child, index] = split
    initial_groups = {each.group_id for each in initial.topology.groups if initial.node_id in each.voters}
    initial_groups |= {
        each.group_id
        for each in topology.groups
        if initial.node_id in each.initial_voters and each.birth is None
    }
    present = {
        each.group_id: log.group(each.group_id).last_index
        for each in topology.groups
        if each.group_id not in directory.dropped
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
        if each.target not in by_child  # An END that is only in the log waits for the child.
        and each.source in holdings
        and holdings[each.source].ownership.is_closed(each.migration_id)
    )
    unborn = {each.target for each in splits if each.migration_id not in ended}
    kept = present.keys() | unborn.difference(directory.dropped)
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
    )


def _newest_state(
    group: int, store: SnapshotStore, checkpoints: Mapping[int, bytes]
) -> tuple[Header | None, SlotOwnership | None]:
    """Return the header of a group's state on disk, and its slots as of then."""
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


def _replay(applier: Applier, group: int, view: GroupLog, store: SnapshotStore) -> SlotOwnership | None:
    """Bring a state to the end of its log, and return its slots.  An empty one starts from the snapshot."""
    if not applier.applied_index and group in store.newest:
        load_snapshot(applier, store.items(store.newest[group]))
    return applier.replay(_entries_after(view, applier.applied_index))


def _holding(
    record: GroupRecord,
    view: GroupLog,
    store: SnapshotStore,
    checkpoints: Mapping[int, bytes],
    directory: DataDirectory,
) -> Holding:
    """The keys are loaded only if the log may change the group's slots.  No checkpoint is written."""
    group, slots = record.group_id, sorted(slots_in(record.initial_slots))
    header, ownership = _newest_state(group, store, checkpoints)
    index, clock_ms, offset_ms = (
        (header.index, header.clock_ms, header.clock_offset_ms) if header else (0, 0, 0)
    )
    for entry in _entries_after(view, index):
        if entry.kind in {EntryKind.SPLIT, EntryKind.CLOCK_OFFSET} or _MIGRATION_STEP in entry.data:
            break
        if entry.kind in TIMED:
            clock_ms = max(clock_ms, decode_header(entry.data).clock_ms)
    else:
        return Holding(ownership or SlotOwnership(slots), clock_ms, offset_ms)
    if group in checkpoints and checkpoint_header(checkpoints[group]).index == index:
        applier, _ = open_checkpoint(
            open_engine_at(directory.engine_path, group, checkpoints[group]), slots, None
        )
    else:
        applier = Applier(Keyspace(HashEngine(), slots), None)
    applier.guard = CrashGuard(Witness(incidents=directory.identity.incidents), group)
    with nullcontext() if applier.disk is None else closing(applier.disk):
        ownership = _replay(applier, group, view, store)
    return Holding(ownership or SlotOwnership(slots), applier.clock_ms, applier.clock_offset_ms)


def _open_splits(
    view: GroupLog, group: int, store: SnapshotStore, checkpoints: Mapping[int, bytes]
) -> Iterator[tuple[int, AdoptSplit]]:
    """Yield the splits that a group's state on disk has begun, or its log begins, each with its entry."""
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
    """Raise DirectoryError unless the log that will count has all of a topology."""
    directory, _plan, log = _furthest(survivors, TOPOLOGY_GROUP)
    if log.group(TOPOLOGY_GROUP).last_index < topology.epoch and topology.epoch > 1:
        raise DirectoryError(
            f"The node in {directory.path} does not have the cluster's whole topology: recover another one."
        )


def missing_groups(survivors: Sequence[Survivor]) -> tuple[int, ...]:
    """Return the groups that none of them has."""
    return tuple(sorted(set.intersection(*(set(each.plan.missing_groups) for each in survivors))))


def _furthest(survivors: Iterable[Survivor], group: int) -> Survivor:
    """Return the one whose log would win an election (Raft §5.4.1)."""

    def position(survivor: Survivor) -> tuple[int, int]:
        view = survivor.log.group(group)
        return view.term(view.last_index), view.last_index

    return max(survivors, key=position)


def _holders(survivors: Sequence[Survivor]) -> dict[int, Survivor]:
    """Return the survivor whose replica counts, for each group that is not lost."""
    holders = {
        group: _furthest((each for each in survivors if group in each.plan.present_groups), group)
        for group in sorted({group for each in survivors for group in each.plan.present_groups})
    }
    for each in survivors:
        for child, parent in each.plan.unborn_groups.items():
            if holders.get(parent) is each:
                holders.setdefault(child, each)
    return holders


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
    """Return the slots of which none of them has a complete copy."""
    repair = _slot_repair(survivors)
    return repair.lost_slots if repair else set()


def recover(survivors: Sequence[Survivor]) -> str:
    """Make a node, or a machine's processes, the cluster.  Returns its new id; everything is durable then."""
    holders, repair = _holders(survivors), _slot_repair(survivors)
    for group, holder in holders.items():
        if having := [each for each in survivors if group in each.plan.present_groups]:
            _take_over(holder, group, having)
        if repair and (requests := repair.requests.get(group)):
            _append(holder, group, requests, holder.plan.holdings[group].clock_ms, RELEASE_0_4)
    first = _furthest(survivors, TOPOLOGY_GROUP)
    commands = [topology_request(command) for command in _commands(survivors, first, holders, repair)]
    _take_over(first, TOPOLOGY_GROUP, survivors)
    _append(first, TOPOLOGY_GROUP, commands, first.plan.clock_ms, RELEASE_0_4 if repair else OLDEST)
    for each in survivors:
        each.log.flush()
        each.log.sync()
    cluster_id = secrets.token_hex(20)
    for directory, plan, _log in survivors:
        held = {group for group in plan.present_groups if holders[group].plan is plan}
        dropped = directory.dropped.union(plan.present_groups) - held
        directory.save(
            msgspec.structs.replace(
                directory.identity, cluster_id=cluster_id, dropped=dropped, is_older_copy=False
            )
        )
    return cluster_id


def _commands(
    survivors: Sequence[Survivor], first: Survivor, holders: Mapping[int, Survivor], repair: SlotRepair | None
) -> Iterator[Command]:
    """Yield what the topology group is told; `first` is the node that leads it."""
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


def _append(survivor: Survivor, group: int, commands: list[bytes], clock_ms: int, version: int) -> None:
    view, incarnation = survivor.log.group(group), survivor.directory.identity.incarnation
    batch = encode_batch(
        survivor.plan.node_id, incarnation, 1, 1, True, [mark(1, 2)] * len(commands), commands
    )
    payload = encode_payload(clock_ms, 0, False, [batch], version)
    view.append([Entry(_term(view), view.last_index + 1, EntryKind.BATCHES, payload)])


def _term(view: GroupLog) -> int:
    return max(view.hard_state.term, view.term(view.last_index))
