"""Keys that a slot migration has imported, until the group accepts or refuses the slots.

An import is a list of operations, executed in order:

    ["k", slot, key, record]             set a key's record
    ["d", slot, key]                     delete a key
    ["m", slot, id, [name..], [value..]] set members of a collection
    ["r", slot, id, [name..]]            delete members of a collection
    ["x", slot, id]                      delete a collection
    ["e", slot]                          delete everything in a slot

Deadlines in an import are Unix times, as the clocks of the two groups may have different offsets.

The record of a collection and its members may come in different imports; they are consistent when the copy is
complete.  Imported keys count in `Keyspace.data_bytes` only.  Their deadlines are in the expiry queue, but
paused.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from redraft.commands.arguments import INT64_MAX
from redraft.engine.value_record import (
    BODY_AT,
    EXPIRING,
    body_of,
    deadline_of,
    memory_bytes,
    with_deadline,
)
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.slot_ownership import IncomingMigration

Operation = Sequence[Any]

_ARGUMENTS: Final = {"k": 4, "d": 3, "m": 5, "r": 4, "x": 3, "e": 2}
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(list[list[Any]])


def encode_operations(operations: Iterable[Operation]) -> bytes:
    """Return operations as an import contains them."""
    return _encoder.encode(list(operations))


def decode_operations(blob: bytes, slots: Iterable[int]) -> list[list[Any]]:
    """Read the operations of an import; raises ValueError if one is invalid or for a slot not in `slots`."""
    operations = _decoder.decode(blob)  # raises a ValueError
    allowed = frozenset(slots)
    for operation in operations:
        if (
            len(operation) < 2
            or _ARGUMENTS.get(operation[0]) != len(operation)
            or operation[1] not in allowed
        ):
            raise ValueError(operation)
    return operations


def shift_deadlines(operations: Iterable[Operation], by_ms: int) -> Iterable[Operation]:
    """Return the operations with other deadlines: from a group's time to Unix time, or back."""
    return map(partial(_shift_deadline, by_ms), operations) if by_ms else operations


def _shift_deadline(by_ms: int, operation: Operation) -> Operation:
    if operation[0] != "k" or (deadline_ms := deadline_of(operation[3])) is None:
        return operation
    kind, slot, key, record = operation
    shifted_ms = max(0, min(INT64_MAX, deadline_ms + by_ms))
    return kind, slot, key, with_deadline(body_of(record), shifted_ms)


def apply_operations(
    keyspace: Keyspace, incoming: IncomingMigration, operations: Iterable[Operation]
) -> None:
    """Execute the operations of an import."""
    engine = keyspace.engine
    for operation in operations:
        kind, slot = operation[0], operation[1]
        counts = incoming.counts.get(slot)
        if counts is None:
            counts = incoming.counts[slot] = [0, 0]
        if kind == "k":
            _put(keyspace, counts, slot, operation[2], operation[3])
        elif kind == "d":
            old = engine.delete(slot, operation[2])
            if old is not None:
                _uncount(keyspace, counts, slot, operation[2], old)
        elif kind == "m":
            write = engine.members(slot, operation[2]).write
            for name, value in zip(operation[3], operation[4], strict=True):
                write(name, value)
        elif kind == "r":
            delete = engine.members(slot, operation[2]).write
            for name in operation[3]:
                delete(name, None)
        elif kind == "x":
            engine.drop_members(slot, operation[2])
        else:
            _empty(keyspace, incoming, [slot])


def drop_imported(keyspace: Keyspace, incoming: IncomingMigration) -> None:
    """Delete all imported keys of a migration."""
    _empty(keyspace, incoming, sorted(incoming.counts))


def imported_counts(keyspace: Keyspace, incoming: IncomingMigration) -> tuple[int, int, int]:
    """Return the number of imported keys, of those with a deadline, and their bytes."""
    counts = incoming.counts
    keys = sum(map(keyspace.engine.slot_size, counts))
    expiring, size = map(sum, zip(*counts.values(), strict=True)) if counts else (0, 0)
    return keys, expiring, size


def adopt_keys(keyspace: Keyspace, incoming: IncomingMigration) -> tuple[int, int, int]:
    """Count the imported keys as the group's own; return what `imported_counts` does."""
    keys, expiring, size = imported_counts(keyspace, incoming)
    keyspace.key_count += keys
    keyspace.expiring_count += expiring
    return keys, expiring, size


def _put(keyspace: Keyspace, counts: list[int], slot: int, key: bytes, record: bytes) -> None:
    old = keyspace.engine.put(slot, key, record)
    if old is not None:
        _uncount(keyspace, counts, slot, key, old)
    size = len(key) + memory_bytes(record)
    keyspace.databases.add(slot, key, 1, record[0] == EXPIRING)
    counts[1] += size
    keyspace.data_bytes += size
    keyspace.weights.add(slot, record[0] == EXPIRING, size)
    if record[0] == EXPIRING:
        counts[0] += 1
        keyspace.expiry_queue.add(int.from_bytes(record[1:BODY_AT], "big"), slot, key)


def _uncount(keyspace: Keyspace, counts: list[int], slot: int, key: bytes, old: bytes) -> None:
    """Remove a replaced or deleted record from the counts."""
    size = len(key) + memory_bytes(old)
    keyspace.databases.add(slot, key, -1, -(old[0] == EXPIRING))
    counts[1] -= size
    keyspace.data_bytes -= size
    keyspace.weights.add(slot, -(old[0] == EXPIRING), -size)
    if old[0] == EXPIRING:
        counts[0] -= 1
        keyspace.expiry_queue.discard(int.from_bytes(old[1:BODY_AT], "big"), slot, key)


def _empty(keyspace: Keyspace, incoming: IncomingMigration, slots: Sequence[int]) -> None:
    """Delete the imported keys of slots that have counts."""
    keyspace.data_bytes -= sum([incoming.counts.pop(slot)[1] for slot in slots])
    keyspace.expiry_queue.drop_slots(slots)
    keyspace.databases.drop_slots(slots)
    keyspace.weights.drop_slots(slots)
    keyspace.engine.delete_slots(slots, even_if_empty=True)
