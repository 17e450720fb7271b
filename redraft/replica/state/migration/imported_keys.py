"""Stores the keys that a slot migration sends to its target, until the target accepts or refuses them.

An import is a list of operations, executed in order:

    ["k", slot, key, record]             set a key's record
    ["n", slot, [key..], [record..]]     store keys that the slot does not have; since release 0.3
    ["d", slot, key]                     delete a key
    ["m", slot, id, [name..], [value..]] set members of a collection
    ["r", slot, id, [name..]]            delete members of a collection
    ["x", slot, id]                      delete a collection
    ["e", slot]                          delete everything in a slot

Expiry times in an import are steady times, because the two groups' clocks may have different bases.

A collection's record and its members may arrive in different imports, and are consistent only when the copy
is complete.  Imported keys count towards `Keyspace.data_bytes`, but not towards the key counts.  They are
entered in the expiry queue, but expiry is paused for their slots.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

import msgspec

from redraft.commands.gates import BULK_IMPORTS
from redraft.storage.engine.value_record import (
    BODY_AT,
    EXPIRING,
    EXPIRING_HASHES,
    SELF_CONTAINED,
    has_expiring_fields,
    memory_bytes,
    shifted,
)
from redraft.storage.keyspace.database_counts import COUNTED_PREFIXES
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import IncomingMigration

Operation = Sequence[Any]

_ARGUMENTS: Final = {"k": 4, "n": 4, "d": 3, "m": 5, "r": 4, "x": 3, "e": 2}
_UNTIMED: Final = SELF_CONTAINED - {EXPIRING}
_PLAIN_BODIES: Final = _UNTIMED - EXPIRING_HASHES
_COUNTED_STARTS: Final = frozenset(prefix[:1] for prefix in COUNTED_PREFIXES)
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(list[list[Any]])


class _Head(msgspec.Struct, array_like=True, gc=False):
    """The start of an operation, which is decoded without the keys, records and members that follow."""

    kind: str
    slot: int
    key: msgspec.Raw = msgspec.Raw()


_head_decoder: Final = msgspec.msgpack.Decoder(list[_Head])


def encode_operations(operations: Iterable[Operation]) -> bytes:
    return _encoder.encode(list(operations))


def decode_operations(blob: bytes, slots: Container[int], version: int) -> list[list[Any]]:
    """Decode an import's operations.  Raises ValueError if any is invalid or outside `slots`."""
    operations = _decoder.decode(blob)  # A decoding error is a ValueError too.
    for operation in operations:
        if (
            len(operation) < 2
            or _ARGUMENTS.get(operation[0]) != len(operation)
            or operation[1] not in slots
            or (operation[0] == "n" and (version < BULK_IMPORTS or len(operation[2]) != len(operation[3])))
        ):
            raise ValueError(operation)
    return operations


def replaced_keys(blob: bytes) -> list[bytes]:
    """Return the keys that an import overwrites or deletes, whose old records it will read."""
    return [
        msgspec.msgpack.decode(each.key) for each in _head_decoder.decode(blob) if each.kind in {"k", "d"}
    ]


def shift_deadlines(operations: Iterable[Operation], by_ms: int) -> Iterable[Operation]:
    """Shift the expiry times in import operations, to convert between group time and Unix time."""
    return map(partial(_shift_deadline, by_ms), operations) if by_ms else operations


def _shift_deadline(by_ms: int, operation: Operation) -> Operation:
    if operation[0] == "k":
        return (*operation[:3], shifted(operation[3], by_ms))
    if operation[0] == "n":
        return (
            *operation[:3],
            [shifted(each, by_ms) if each[0] == EXPIRING else each for each in operation[3]],
        )
    return operation


def key_by_key(operations: Iterable[Operation]) -> Iterator[Operation]:
    """Yield the operations with bulk inserts expanded into single keys."""
    for operation in operations:
        if operation[0] == "n":
            yield from (("k", operation[1], *each) for each in zip(operation[2], operation[3], strict=True))
        else:
            yield operation


def item_count(operation: Operation) -> int:
    """Return the number of keys or members in an operation."""
    return len(operation[-1]) if operation[0] in {"n", "m", "r"} else 1


def apply_operations(
    keyspace: Keyspace, incoming: IncomingMigration, operations: Iterable[Operation]
) -> None:
    if keyspace.changes is not None and keyspace.changes.watchers:
        operations = list(operations)
        keys = [each[2] for each in key_by_key(operations) if each[0] in {"k", "d"}]
        collections = {(each[1], each[2]) for each in operations if each[0] in {"m", "r", "x"}}
        keyspace.changes.on_import(keys, collections)
    for kind, run in groupby(operations, itemgetter(0)):
        if kind == "e":
            _empty(keyspace, incoming, sorted({each[1] for each in run}))
        else:
            for operation in run:
                _apply(keyspace, incoming.counts.setdefault(operation[1], [0, 0]), operation)


def _apply(keyspace: Keyspace, counts: list[int], operation: Operation) -> None:
    engine, kind, slot = keyspace.engine, operation[0], operation[1]
    if kind == "n":
        _insert(keyspace, counts, slot, operation[2], operation[3])
    elif kind == "k":
        _put(keyspace, counts, slot, operation[2], operation[3])
    elif kind == "d":
        old = engine.delete(slot, operation[2])
        if old is not None:
            _uncount(keyspace, counts, slot, operation[2], old)
    elif kind == "m":
        engine.members(slot, operation[2]).store_many(operation[3], operation[4])
    elif kind == "r":
        delete = engine.members(slot, operation[2]).write
        for name in operation[3]:
            delete(name, None)
    else:
        engine.drop_members(slot, operation[2])


def drop_imported(keyspace: Keyspace, incoming: IncomingMigration) -> None:
    """Delete all imported keys of a migration."""
    _empty(keyspace, incoming, sorted(incoming.counts))


def imported_counts(keyspace: Keyspace, incoming: IncomingMigration) -> tuple[int, int, int]:
    """Return the (key count, expiring key count, size in bytes) of what a migration has imported."""
    counts = incoming.counts
    keys = sum(map(keyspace.engine.slot_size, counts))
    expiring, size = map(sum, zip(*counts.values(), strict=True)) if counts else (0, 0)
    return keys, expiring, size


def adopt_keys(keyspace: Keyspace, incoming: IncomingMigration) -> tuple[int, int, int]:
    """Add imported keys to the group's key counts, and return their (count, expiring count, bytes)."""
    keys, expiring, size = imported_counts(keyspace, incoming)
    keyspace.key_count += keys
    keyspace.expiring_count += expiring
    return keys, expiring, size


def _insert(
    keyspace: Keyspace, counts: list[int], slot: int, keys: list[bytes], records: list[bytes]
) -> None:
    """Store and count new keys as `_put` would, but add up the ordinary ones first."""
    keyspace.engine.insert(slot, keys, records)
    size, expiring, add_deadline = 0, 0, keyspace.expiry_queue.add
    for key, record in zip(keys, records, strict=True):
        if record[0] in _UNTIMED and key[:1] not in _COUNTED_STARTS:
            size += len(key) + len(record)
        elif record[0] == EXPIRING and record[BODY_AT] in _PLAIN_BODIES and key[:1] not in _COUNTED_STARTS:
            size += len(key) + len(record)
            expiring += 1
            add_deadline(int.from_bytes(record[1:BODY_AT], "big"), slot, key)
        else:
            _count(keyspace, counts, slot, key, record)
    counts[0] += expiring
    counts[1] += size
    keyspace.data_bytes += size
    keyspace.weights.add(slot, expiring, size)


def _put(keyspace: Keyspace, counts: list[int], slot: int, key: bytes, record: bytes) -> None:
    old = keyspace.engine.put(slot, key, record)
    if old is not None:
        _uncount(keyspace, counts, slot, key, old)
    _count(keyspace, counts, slot, key, record)


def _count(keyspace: Keyspace, counts: list[int], slot: int, key: bytes, record: bytes) -> None:
    size = len(key) + memory_bytes(record)
    keyspace.databases.add(slot, key, 1, record[0] == EXPIRING)
    counts[1] += size
    keyspace.data_bytes += size
    keyspace.weights.add(slot, record[0] == EXPIRING, size)
    if record[0] == EXPIRING:
        counts[0] += 1
        if has_expiring_fields(record):
            keyspace.databases.add_hash(slot, key, record, 1)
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
        if has_expiring_fields(old):
            keyspace.databases.add_hash(slot, key, old, -1)
        keyspace.expiry_queue.discard(int.from_bytes(old[1:BODY_AT], "big"), slot, key)


def _empty(keyspace: Keyspace, incoming: IncomingMigration, slots: Sequence[int]) -> None:
    """Delete everything that a migration has imported into the given slots."""
    keyspace.data_bytes -= sum([incoming.counts.pop(slot, (0, 0))[1] for slot in slots])
    keyspace.notify_emptied(slots)
    keyspace.expiry_queue.drop_slots(slots)
    keyspace.databases.drop_slots(slots)
    keyspace.weights.drop_slots(slots)
    keyspace.engine.delete_slots(slots, even_if_empty=True)
