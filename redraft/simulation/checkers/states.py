"""Checks that a replica's state is the one that its group's committed entries lead to.

A replica is checked whenever it gets a state from a snapshot, a store, a transfer or a split.  The expected
state comes from a *reference*, which applies the whole log in memory and is never loaded.

A replica is also checked when it is the first in its run to reach a combination of steps of migrations and
transactions.  A real snapshot would rarely hit these, so the reference is then saved and loaded on trial.

After each turn, a replica's counters must equal those that other replicas had at the same index.  A
difference is thus found even if later entries overwrite it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from redraft.node.snapshots.snapshot_scheduler import STEP_BYTES, STEP_KEYS
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.division import divide
from redraft.replica.replica import Replica
from redraft.replica.snapshot_conversion import SnapshotBuilder, load_snapshot
from redraft.replica.topology_applier import TopologyApplier
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import unobserved
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import collection_id
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.recent_writes import Precision
from redraft.storage.snapshot.format import Decoder
from redraft.topology.records import GroupRecord
from redraft.topology.slots import slots_in
from redraft.topology.state import TOPOLOGY_GROUP


class States:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._checked: dict[tuple[int, int], Applier] = {}
        """The state that was checked last, by node and group."""
        self._references: dict[int, list[Applier]] = {}
        """Each group's references.  None can go back, so an earlier index may need another."""
        self._records: dict[int, GroupRecord] = {}
        self._indexes: dict[tuple[int, int], int] = {}
        self._counters: dict[tuple[int, int], object] = {}
        """The first counters that were seen, by group and index."""
        self._phases: set[object] = set()
        self._skipping: set[int] = set()
        """The groups that have skipped a crashing request, which their logs don't show."""
        cluster.on_turn.append(self._turned)

    def _turned(self, process: Process) -> None:
        if incidents := process.machine.crash_marker.incidents:
            self._skipping.update(each.group for each in incidents.values() if each.skipped)
        for group, replica in process.node.replicas.items():
            place, applier = (process.number, group), replica.applier
            is_loaded = self._checked.get(place) is not applier
            if not is_loaded and self._indexes[place] == applier.applied_index:
                continue
            self._checked[place], self._indexes[place] = applier, applier.applied_index
            phase = migration_phase(applier), _transaction_phase(applier), not applier.clock_offset_ms
            if is_loaded or phase not in self._phases:
                self._records |= process.node.topology.records
                self.check(f"node {process.number}", replica, saves=phase not in self._phases)
                self._phases.add(phase)
            if replica.raft.is_uninitialized or group in self._skipping:
                continue
            counters = _counters(applier)
            first = self._counters.setdefault((group, applier.applied_index), counters)
            if counters != first and applier.applied_index:
                where = f"node {process.number} has group {group}, and as of entry {applier.applied_index}"
                raise ViolationError(Checker.REPLICAS, f"{where} it counts {counters}, not {first}")

    def check(self, who: str, replica: Replica, *, saves: bool = False) -> None:
        """Compare a replica's state, and its term and members as of that state, with the committed log."""
        group, index, raft = replica.group.group_id, replica.applier.applied_index, replica.raft
        terms = self._cluster.invariants.committed.get(group, ())
        # A commit goes unseen for a while if its leader dies in the same turn.
        if raft.is_uninitialized or not 0 < index <= len(terms):
            return
        who = f"{who} has group {group}, and as of entry {index}"
        Checker.REPLICAS.require(
            index <= raft.log.last_index and raft.log.term(index) == terms[index - 1] <= raft.term,
            f"{who} its log or term does not fit its state",
        )
        if changes := [
            each for each in self._entries(group, 0, index) if each.kind == EntryKind.CONFIGURATION
        ]:
            members = raft.configuration_at(index)
            Checker.REPLICAS.require(
                members == Configuration.decode(changes[-1].data), f"{who} has {members}"
            )
        with unobserved():
            if (reference := self._reference(group, index)) is not None:
                require_equal(replica.applier, reference, f"{who} it differs from the log")
                if saves and group != TOPOLOGY_GROUP:
                    loaded = _saved_and_loaded(reference, replica.group.initial_slots)
                    require_equal(loaded, reference, f"{who} its snapshot would differ")

    def _entries(self, group: int, after: int, last: int) -> list[Entry]:
        return [
            each for each in self._cluster.invariants.committed_entries(group) if after < each.index <= last
        ]

    def _reference(self, group: int, index: int) -> Applier | None:
        """Return a group's state as of a committed entry, or None if it can't be derived."""
        if group in self._skipping:
            return None
        references = self._references.setdefault(group, [])
        usable = [each for each in references if each.applied_index <= index]
        reference = max(usable, key=lambda each: each.applied_index, default=None)
        if reference is None:
            if (reference := self._first_state(group)) is None:
                return None
            references.append(reference)
        reference.replay(self._entries(group, reference.applied_index, index))
        return reference if reference.applied_index == index else None

    def _first_state(self, group: int) -> Applier | None:
        if group == TOPOLOGY_GROUP:
            return TopologyApplier(self._cluster.founding, None)
        if (record := self._records.get(group)) is None:
            return None
        state = Applier(Keyspace(HashEngine(), slots_in(record.initial_slots), (0, 0, 0)), None)
        if index := self._cluster.invariants.first_indexes.get(group):
            if record.birth is None or (parent := self._reference(record.birth.parent, index)) is None:
                return None
            divide(parent, record.birth.migration, state)
        return state


def migration_phase(applier: Applier) -> object:
    """Return a value that tells apart the steps of a group's migrations and splits."""
    if (ownership := applier.keyspace.ownership) is None:
        return None
    return (
        frozenset((each.frozen, not each.split, each.attempt > 1) for each in ownership.outgoing.values()),
        frozenset((not each.counts, not each.progress) for each in ownership.incoming.values()),
        frozenset(each.accepted for each in ownership.decided.values()),
        not ownership.closed,
    )


def _counters(applier: Applier) -> object:
    keyspace, votes = applier.keyspace, applier.keyspace.transactions
    of_keys = keyspace.counts, keyspace.collections_made, keyspace.expired_keys, keyspace.expired_fields
    of_locks = len(votes.votes), len(votes.claims), votes.commits
    recent = keyspace.recent_writes  # Release 0.1 tracks only slots, so its table of keys is not saved.
    written = len(recent.current) if recent.precision is not Precision.SLOT else 0
    return of_keys, of_locks, applier.clock_ms, written, keyspace.outbox.size


def _transaction_phase(applier: Applier) -> object:
    votes = applier.keyspace.transactions
    phases = frozenset((each.phase, not each.left_out) for each in votes.votes.values())
    return phases, not votes.claims, not votes._shared_keys


def _saved_and_loaded(applier: Applier, slots: list[int]) -> Applier:
    builder, blocks = SnapshotBuilder(applier, 0, 0, b""), list[bytes]()
    while not builder.finished:
        blocks += builder.step(STEP_KEYS, STEP_BYTES)
    loaded = Applier(Keyspace(HashEngine(), slots, (0, 0, 0)), None)
    load_snapshot(loaded, Decoder().feed(b"".join(blocks)))
    return loaded


def require_equal(one: Applier, other: Applier, complaint: str) -> None:
    """Raise ViolationError, with the first difference after `complaint`, unless two states are equal."""
    expected = _state(other)
    for field, value in _state(one).items():
        if value != expected[field]:
            raise ViolationError(
                Checker.REPLICAS, f"{complaint} in {field}: {value!r:.2000}, not {expected[field]!r:.2000}"
            )


def used_slots(keyspace: Keyspace) -> Iterable[int]:
    engine = keyspace.engine
    assert isinstance(engine, HashEngine | DiskEngine)
    return engine.table.used_slots() if isinstance(engine, HashEngine) else engine.sizes.nonzero()


def _state(applier: Applier) -> dict[str, Any]:
    """Return all replicated state.  It avoids most encoders of snapshots, since they may be wrong."""
    keyspace, votes = applier.keyspace, applier.keyspace.transactions
    engine, recent = keyspace.engine, keyspace.recent_writes
    keys = {(slot, key): record for slot in used_slots(keyspace) for key, record in engine.items(slot)}
    return {
        "applied_index": applier.applied_index,
        "clock": (applier.clock_ms, applier.clock_offset_ms, applier.clock_base_ms),
        "semantics": applier.semantics,
        "timelines": keyspace.timelines,
        "keys": keys,
        "members": {
            key: list(engine.members(slot, number).range())
            for (slot, key), record in keys.items()
            # An import may drop a collection before its key, and a store deletes its members only later.
            if (number := collection_id(record)) and slot not in keyspace.importing
        },
        "collections_made": keyspace.collections_made,
        "counts": (keyspace.counts, _fields(keyspace.databases)),
        "expired": (keyspace.expired_keys, keyspace.expired_fields),
        "next_expiry": keyspace.expiry_queue.first(),
        "modified": (keyspace.index, keyspace.modified_slots()),
        "recent_writes": (recent.dump(), recent._previous.dump(), recent._previous_index),
        "transactions": (votes.votes, list(votes.claims.items()), votes.commits),
        "locks": (votes.locked.ranges(), votes._locked_keys, votes._shared, votes._shared_keys),
        "unguarded_locks": [slot for slot in votes.locked if slot not in (keyspace.guarded or ())],
        "ownership": keyspace.ownership and _fields(keyspace.ownership),
        "outbox": keyspace.outbox,
        "slots": (keyspace.slots, keyspace.foreign.ranges(), keyspace.importing),
        "sessions": {
            origin: (each.incarnation, each.acknowledged_below, each.whole_replies())
            for origin, each in applier.sessions._by_origin.items()
        },
        "topology": applier.topology if isinstance(applier, TopologyApplier) else None,
    }


def _fields(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in value.__slots__}
