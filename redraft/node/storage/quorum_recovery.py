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

Invariant: all logs are written before the new cluster id is saved.  Repeating it after a crash in between is
harmless.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import msgspec

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.limits import MIB
from redraft.keyspace.slot_ownership import SlotOwnership
from redraft.node.startup.bootstrap import InitialCluster
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.storage.replica_loader import align_log
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind, HardState
from redraft.replica.request_batch import decode_header, decode_split, encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import checkpoint_header, checkpoint_ownership, stored_ownership
from redraft.replica.topology_applier import topology_request
from redraft.snapshot.store import SnapshotStore
from redraft.state.splits import Action
from redraft.topology.group_changes import AdoptSplit, SplitDecided
from redraft.topology.records import MigrationRecord, Topology
from redraft.topology.slots import ranges_of
from redraft.topology.state import TOPOLOGY_GROUP, Recover
from redraft.wal.group_log import GroupLog
from redraft.wal.write_ahead_log import WriteAheadLog

TIMED = (EntryKind.BATCHES, EntryKind.EXPIRE, EntryKind.CLOCK_OFFSET, EntryKind.SPLIT)
"""Entries that advance the group's clock."""
LOG_BYTES_MAX = 1 << 30
"""Larger than the log of a topology group."""
READ_BYTES = 4 * MIB
"""Of the log of another group, at once."""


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
    Raises DirectoryError or CorruptionError if the node cannot become the cluster.
    """
    begun: dict[tuple[int, int], AdoptSplit] = {}  # by child and entry; parents come before their children
    for group in (TOPOLOGY_GROUP, *(each.group_id for each in topology.groups)):
        if group in store.damaged:
            raise CorruptionError(f"{store.damaged[group]}. Recover another node of the cluster.")
        if group in directory.dropped:
            continue
        view, has_state = log.group(group), group in store.newest or group in checkpoints
        if has_state or (group, view.first_index - 1) not in begun:  # else the start divides its parent again
            _align_log(view, group, store, checkpoints.get(group), directory)
        for index, split in _open_splits(view, group, store, checkpoints):
            begun[split.child, index] = split
    if log.group(TOPOLOGY_GROUP).last_index < topology.epoch and topology.epoch > 1:
        raise DirectoryError(
            f"The node in {directory.path} does not have the cluster's whole topology: recover another one."
        )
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
    splits = [each for each in topology.migrations if each.in_place and each.source in present]
    ended = tuple(each.migration_id for each in splits if _has_ended(each, store, checkpoints))
    unborn = {each.target for each in splits if each.migration_id not in ended}
    kept = present.keys() | unborn.difference(directory.dropped)
    missing = tuple(each.group_id for each in topology.groups if each.group_id not in kept)
    snapshot = store.newest.get(TOPOLOGY_GROUP)
    snapshot_ms = snapshot.header.clock_ms if snapshot is not None else 0
    clock_ms = max(snapshot_ms, _clock_ms(log.group(TOPOLOGY_GROUP)))
    by_child = {child: begun[child, index] for child, index in sorted(begun)}
    unknown = tuple(split for child, split in by_child.items() if child >= topology.next_group_id)
    return RecoveryPlan(initial.node_id, initial.cluster_id, present, missing, clock_ms, ended, unknown)


def _has_ended(split: MigrationRecord, store: SnapshotStore, checkpoints: Mapping[int, bytes]) -> bool:
    """Whether the parent's state on disk is after a split's END; one that is only in the log would wait."""
    _index, ownership = _newest_state(split.source, store, checkpoints)
    return ownership is not None and ownership.is_closed(split.migration_id)


def _newest_state(
    group: int, store: SnapshotStore, checkpoints: Mapping[int, bytes]
) -> tuple[int, SlotOwnership | None]:
    """Return the last entry in a group's state on disk, and its slots as of then."""
    snapshot, checkpoint = store.newest.get(group), checkpoints.get(group)
    index = checkpoint_header(checkpoint).index if checkpoint is not None else 0
    if snapshot is not None and snapshot.index > index:
        return snapshot.index, stored_ownership(store.items(snapshot))
    return index, checkpoint_ownership(checkpoint) if checkpoint is not None else None


def _open_splits(
    view: GroupLog, group: int, store: SnapshotStore, checkpoints: Mapping[int, bytes]
) -> Iterator[tuple[int, AdoptSplit]]:
    """Yield the splits that a group's state on disk has begun, or its log begins, each with its entry."""
    index, ownership = _newest_state(group, store, checkpoints)
    for migration, each in ownership.outgoing.items() if ownership is not None else ():
        if each.split is not None:
            yield each.split.index, AdoptSplit(migration, tuple(ranges_of(each.slots)), group, each.target)
    index = max(index, view.first_index - 1)
    while index < view.last_index:
        for entry in view.slice(index + 1, view.last_index + 1, READ_BYTES):
            index = entry.index
            if entry.kind == EntryKind.SPLIT:
                step = decode_split(entry.data)
                if step.action is not Action.END:
                    yield index, AdoptSplit(step.migration, step.slots, group, step.child)


def _align_log(
    view: GroupLog, group: int, store: SnapshotStore, checkpoint: bytes | None, directory: DataDirectory
) -> None:
    states = [] if checkpoint is None else [checkpoint_header(checkpoint)]
    if group in store.newest:
        states.append(store.newest[group].header)
    last_index = max((header.index for header in states), default=0)
    if view.first_index > last_index + 1:
        raise CorruptionError(
            f"The log of group {group} starts with entry {view.first_index}, its state in {directory.path} "
            f"ends with entry {last_index}: entries are missing. Recover another node of the cluster."
        )
    for header in states:
        if header.index == last_index:
            align_log(view, header)


def _clock_ms(view: GroupLog) -> int:
    """The latest clock in a log, which the next entry must not precede."""
    entries = view.slice(view.first_index, view.last_index + 1, LOG_BYTES_MAX) if view.last_index else []
    timed = [entry for entry in entries if entry.kind in TIMED]
    return max((decode_header(entry.data).clock_ms for entry in timed), default=0)


def recover(directory: DataDirectory, plan: RecoveryPlan, log: WriteAheadLog) -> str:
    """Make this node the whole cluster.  Returns the new cluster id.  Everything is durable then."""
    for group in sorted((TOPOLOGY_GROUP, *plan.present_groups)):
        _take_over(log.group(group), group, plan, directory.identity.incarnation)
    log.flush()
    log.sync()
    cluster_id = secrets.token_hex(20)
    dropped = directory.dropped.difference(plan.present_groups)
    directory.save(
        msgspec.structs.replace(
            directory.identity, cluster_id=cluster_id, dropped=dropped, is_older_copy=False
        )
    )
    return cluster_id


def _take_over(view: GroupLog, group: int, plan: RecoveryPlan, incarnation: int) -> None:
    term, last_index, node_id = _term(view) + 1, view.last_index, plan.node_id
    view.save(HardState(term, node_id))
    entries = [Entry(term, last_index + 1, EntryKind.CONFIGURATION, Configuration((node_id,)).encode())]
    if group == TOPOLOGY_GROUP:
        commands = [topology_request(each) for each in plan.unknown_splits]
        commands += [topology_request(SplitDecided(each, in_place=True)) for each in plan.ended_splits]
        commands.append(topology_request(Recover(node_id, plan.missing_groups)))
        batch = encode_batch(node_id, incarnation, 1, 1, True, [mark(1, 2)] * len(commands), commands)
        payload = encode_payload(plan.clock_ms, 0, False, [batch])
        entries.append(Entry(term, last_index + 2, EntryKind.BATCHES, payload))
    view.append(entries)


def _term(view: GroupLog) -> int:
    return max(view.hard_state.term, view.term(view.last_index))
