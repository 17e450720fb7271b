"""Derives the initial state of a split's new group (the child) from the state of its parent.

The result is the same for any state of the parent between the split's BEGIN and END entries, and the parent
is not modified.  The child gets the keys of its slots and their counts, and the parent's index, clock,
timelines, outbox, semantics version and last collection id as of BEGIN.  It gets no sessions, votes or
WATCH history, because those refer to the parent.  Scripts and functions are unaffected, because they live in
the topology group.  See docs/internals/splits.md.
"""

from __future__ import annotations

from redraft.commands.gates import ORDERED_MESSAGES
from redraft.replica.apply import Applier
from redraft.replica.snapshot_conversion import chunks_of_slot, encode_checkpoint, open_checkpoint
from redraft.replica.state import change_streams
from redraft.replica.state.splits import outgoing_of
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import loading
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import ImportDecision, SlotOwnership, SplitPoint


def split_point(parent: Applier, migration: int) -> SplitPoint | None:
    """Return the point at which a split began, or None unless the parent is between BEGIN and END."""
    outgoing = outgoing_of(parent.keyspace, migration)
    return outgoing.split if outgoing is not None else None


def divide(parent: Applier, migration: int, child: Applier) -> None:
    """Fill the empty state of a split's child.  In-memory engines share the slots, and others copy them."""
    assert not child.applied_index, "a division never overwrites a state"
    source, target = parent.keyspace.engine, child.keyspace.engine
    slots = _inherit(parent, migration, child)
    if isinstance(source, HashEngine) and isinstance(target, HashEngine):
        target.share_slots(source, slots)
        _inherit_counts(parent.keyspace, child.keyspace)
    else:
        for slot in filter(source.slot_size, slots):
            for chunk in chunks_of_slot(source, slot):
                loading.load_chunk(child.keyspace, chunk)
        target.finish_load()


def divide_copy(engine: DiskEngine, migration: int, group: int, configuration: bytes) -> None:
    """Durably turn a copy of the parent group's store into the store of the split's child.

    This runs in a worker, and may raise OSError.
    """
    parent, _header = open_checkpoint(engine, [], None)
    child = Applier(Keyspace(engine, (), (0, 0, 0)), None)
    _inherit(parent, migration, child)
    take_over(engine, parent.keyspace, child.keyspace)
    point = split_point(parent, migration)
    assert point is not None
    # The child reuses the collection ids that the parent allocated after BEGIN, and the engine only
    # recognizes a collection as new if its id is above `last_collection`.
    engine.state.last_collection = min(engine.state.last_collection, point.collections_made)
    engine.checkpoint_now(encode_checkpoint(child, group, point.term, configuration))


def take_over(engine: DiskEngine, old: Keyspace, new: Keyspace) -> None:
    """Count the keys of a new keyspace's slots in the old one's engine, and delete all other keys."""
    _inherit_counts(old, new)
    slots, importing = frozenset(new.slots), sorted(old.importing)
    others = [slot for slot in old.slots if slot not in slots]
    new.expiry_queue.drop_slots([*others, *importing])
    engine.delete_slots(others)
    engine.delete_slots(importing, even_if_empty=True)


def _inherit(parent: Applier, migration: int, child: Applier) -> list[int]:
    """Copy the parent's state, except keys and key counts, to the child.  Return the child's slots."""
    outgoing, keyspace = outgoing_of(parent.keyspace, migration), child.keyspace
    assert outgoing is not None
    point = outgoing.split
    assert point is not None
    ownership = SlotOwnership(outgoing.slots)
    ownership.decided[migration] = ImportDecision(True)
    if point.semantics >= ORDERED_MESSAGES:  # The child's era must not be earlier than its parent's.
        ownership.clock_ms = point.clock_ms
    keyspace.set_ownership(ownership)
    keyspace.databases = parent.keyspace.databases.of_slots(outgoing.slots)
    keyspace.collections_made = point.collections_made
    child.applied_index = keyspace.index = point.index
    child.clock_ms, child.clock_offset_ms = point.clock_ms, point.clock_offset_ms
    keyspace.clock_steps_ms = outgoing.clock_steps_ms
    child.semantics = point.semantics
    keyspace.timelines = parent.history.through(point.index).timelines
    if (outbox := parent.keyspace.outbox.children.get(migration)) is not None:
        keyspace.outbox.inherit(outbox)
        change_streams.follow_rules(keyspace)
    keyspace.engine.commit(point.index)
    return outgoing.slots


def _inherit_counts(parent: Keyspace, child: Keyspace) -> None:
    assert parent.weights.known
    child.weights.copy_slots(parent.weights, child.slots)
    child.key_count = parent.count(child.slots)
    child.expiring_count, child.data_bytes = child.weights.of(child.slots)
