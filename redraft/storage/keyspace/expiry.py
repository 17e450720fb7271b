"""Finds and removes expired keys and hash fields.

Only log entries remove them (docs/internals/rules.md, "Time"), in the order of the engine's expiry queue, so
all replicas remove the same ones.  A read that finds an expired key raises `ExpiredKeyError`, and is retried
after such an entry.  `Keyspace.find` applies this rule to the keys that a command names.

An entry hides all expired fields of a hash, but removes only some.  Later entries remove the rest.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import EXPIRE_FIELDS_PER_COMMAND, MEMBER_BYTES
from redraft.storage.engine.value_record import (
    HASH,
    has_expired,
    has_expiring_fields,
    next_expiry_of,
    with_deadline,
)
from redraft.storage.keyspace.keyspace import ExpiredKeyError, Keyspace

if TYPE_CHECKING:
    from redraft.storage.engine.disk_engine import DiskEngine


def is_expired(keyspace: Keyspace, slot: int, key: bytes, now_ms: int) -> bool:
    """Return whether a key or one of its fields has expired, so that a read must wait for a log entry."""
    record = keyspace.engine.get(slot, key)
    return record is not None and next_expiry_of(record) <= now_ms


def is_alive(keyspace: Keyspace, slot: int, key: bytes, record: bytes, now_ms: int) -> bool:
    """Return whether a stored key is still unexpired at `now_ms`.

    Commands that list keys can simply omit an expired key, without waiting for a log entry to remove it.
    """
    if next_expiry_of(record) > now_ms:
        return True
    if has_expired(record, now_ms):
        return False
    return Keyspace.open_expiring_hash(keyspace, slot, key, HASH, record).has_fields_at(now_ms)


def unexpired(
    keyspace: Keyspace, keys: list[bytes], labels: Mapping[bytes, bytes], now_ms: int
) -> list[bytes]:
    """Return the keys for which `is_alive` holds, and read only the records whose labels can't tell."""
    earliest, not_due = with_deadline(b"", 0), with_deadline(b"", now_ms + 1)
    due = [key for key in keys if earliest <= labels[key] < not_due]
    if not due:
        return keys
    expired = set(due)
    hashes = [key for key in due if has_expiring_fields(labels[key])]
    keyspace.engine.expect_keys(hashes)
    for slot, key in zip(slots_of_keys(hashes), hashes, strict=True):
        if (record := keyspace.engine.get(slot, key)) and is_alive(keyspace, slot, key, record, now_ms):
            expired.remove(key)
    return [key for key in keys if key not in expired]


def expire_all(keyspace: Keyspace) -> None:
    """Remove all expired keys, as part of a command that looks at many keys."""
    while (due := _first_due(keyspace)) is not None:
        deadline_ms, slot, key = due
        if not keyspace.writing:
            raise ExpiredKeyError(deadline_ms)
        if _expire_fields(keyspace, slot, key, EXPIRE_FIELDS_PER_COMMAND) is None:
            keyspace.remove(slot, key)


def expire_due(keyspace: Keyspace, cutoff_ms: int, limit: int) -> int:
    """Delete keys and fields that expire at or before `cutoff_ms`, the earliest first.

    Returns the work done, at most about `limit`: one for each key, and for each hash and field.  This runs in
    a log entry of its own, never during a command.
    """
    assert not keyspace.journal
    work = 0
    keyspace.now_ms = cutoff_ms
    keyspace.open_modified()
    engine = keyspace.engine
    if engine.native_table is not None and removes_in_c(keyspace):
        due = cast("DiskEngine", engine).expiry_queue.due(cutoff_ms, limit) if engine.on_disk else None
        work = engine.native_table.expire_due(keyspace, cutoff_ms, limit, MEMBER_BYTES, due)
        keyspace.expired_keys += work
    while work < limit and (first := _first_due(keyspace)) is not None:
        _, slot, key = first
        fields = _expire_fields(keyspace, slot, key, limit - work)
        if fields is None:
            keyspace.discard(slot, key, b"expired")
            keyspace.expired_keys += 1
        work += 1 + (fields or 0)
    keyspace.free_dropped()
    return work


def first_expiry_ms(keyspace: Keyspace, until_ms: int) -> int:
    """Return when the first key or field of an unlocked slot expires, or `until_ms` if that is earlier."""
    first = keyspace.expiry_queue.first(until_ms)
    return until_ms if first is None else min(first[0], until_ms)


def removes_in_c(keyspace: Keyspace) -> bool:
    """Return whether C may remove expired keys, because nothing observes their removal."""
    return keyspace.engine.native_table is not None and not (
        keyspace.tracker is not None
        or (keyspace.changes and keyspace.changes.has_listeners)
        or keyspace.capture is not None
        or keyspace.readers
    )


def _first_due(keyspace: Keyspace) -> tuple[int, int, bytes] | None:
    first = keyspace.expiry_queue.first(keyspace.now_ms)
    return first if first is not None and first[0] <= keyspace.now_ms else None


def _expire_fields(keyspace: Keyspace, slot: int, key: bytes, limit: int) -> int | None:
    """Remove a hash's expired fields and return their number, or None if the key itself has expired."""
    record = keyspace.engine.get(slot, key) if keyspace.databases.with_fields else None
    if record is None or has_expired(record, keyspace.now_ms):
        return None
    return keyspace.expire_fields(slot, key, record, limit)
