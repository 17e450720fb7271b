"""Deletes all keys of some slots at once, for a flush or because the slots have left the group.

The deletion bypasses the journal, so it can't be undone.  The counts are corrected from the slots' weights
(`redraft.storage.keyspace.slot_weights`), and the keys are read only if they are few or those are unknown.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.base.apply_format import NAMED_KEYS_MAX
from redraft.storage.engine.value_record import EXPIRING, memory_bytes
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_weights import SlotWeights, Weight


def clear(keyspace: Keyspace, slots: Sequence[int] | None = None) -> None:
    """Delete all keys, or those of some slots; as this cannot be undone, a command does it last."""
    keyspace.free_dropped()
    keyspace.notify_flush()
    drop_slots(keyspace, keyspace.served if slots is None else slots)
    keyspace.journal.clear()


def drop_slots(keyspace: Keyspace, slots: Sequence[int], known: Sequence[int] = ()) -> None:
    """Delete all keys of the given owned slots at once, which cannot be undone.

    `known` may give the slots' (keys, expiring keys, bytes).  It is needed only if the per-slot sizes in
    `weights` are unknown.  In that case the keys are scanned if `known` is missing or has the wrong key
    count.
    """
    size_of = keyspace.engine.slot_size
    sizes = {slot: size for slot in slots if (size := size_of(slot))}
    nonempty, keys = list(sizes), sum(sizes.values())
    if keyspace.weights.known:
        known = (keys, *keyspace.weights.of(nonempty))
    elif not known or known[0] != keys:
        known = (keys, *_weighed(keyspace, slots, keys))
    if keys <= NAMED_KEYS_MAX:
        for slot in nonempty:
            for key, _record in keyspace.engine.items(slot):
                keyspace.mark_key(slot, key)
    else:
        keyspace.mark_modified(nonempty)
    if keyspace.tracker is not None:
        for slot in nonempty:
            keyspace.tracker.on_slot_emptied(slot)
    keyspace.notify_emptied(nonempty)
    keyspace.expiry_queue.drop_slots(slots)
    keyspace.engine.delete_slots(nonempty)
    keyspace.emptied += bool(nonempty)
    keyspace.databases.drop_slots(nonempty)
    keyspace.key_count -= keys
    keyspace.expiring_count -= known[1]
    keyspace.data_bytes -= known[2]
    keyspace.weights.drop_slots(slots)
    if not keyspace.weights.known and not keyspace.data_bytes:
        keyspace.weights = SlotWeights()


def _weighed(keyspace: Keyspace, slots: Sequence[int], keys: int) -> Weight:
    """Return how many keys of owned slots have a deadline, and the bytes of all their keys."""
    if 2 * keys <= keyspace.key_count:  # Scan these slots or the others, whichever have fewer keys.
        return weigh(keyspace, slots)
    others = set(keyspace.slots).difference(slots)
    expiring, size = weigh(keyspace, others)
    return keyspace.expiring_count - expiring, keyspace.data_bytes - _staged_bytes(keyspace) - size


def weigh(keyspace: Keyspace, slots: Iterable[int]) -> Weight:
    """Return the weight of some slots, by reading all their keys."""
    expiring = size = 0
    for slot in filter(keyspace.engine.slot_size, slots):
        for key, record in keyspace.engine.items(slot):
            expiring += record[0] == EXPIRING
            size += len(key) + memory_bytes(record)
    return expiring, size


def _staged_bytes(keyspace: Keyspace) -> int:
    moves = keyspace.ownership.incoming.values() if keyspace.ownership is not None else ()
    return sum(size for move in moves for _, size in move.counts.values())
