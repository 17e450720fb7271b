"""Reads a point-in-time view of many keys in slices, while other commands write to them.

With a disk engine, a command such as MGET becomes a long read (see `long_read`) if it has many keys and some
are not cached.  The reader observes every write and saves the old records of its keys.  If slots are flushed
or change owner, it raises `MembersGoneError` and the command restarts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from redraft.accel.words import slots_of_keys
from redraft.base.limits import LONG_READ_KEYS, SLICE_BYTES, SLICE_KEYS
from redraft.commands.collections.long_read import LongRead, Slices, long_read
from redraft.commands.collections.member_reader import MembersGoneError, SlicedReader
from redraft.commands.context import Context
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import EXPIRING, next_expiry_of
from redraft.storage.keyspace.keyspace import ExpiredKeyError, Keyspace
from redraft.storage.keyspace.observers import Journal

Row = tuple[int, bytes, bytes | None]
"""A tuple of (slot, key, record), where the record is None for a missing key."""


def has_many_keys(words: Sequence[bytes]) -> bool:
    """Return whether a multi-key read has enough keys to load them in slices with `read_many_keys`."""
    return len(words) > LONG_READ_KEYS + 1


def read_many_keys(
    ctx: Context, keys: list[bytes], make: Callable[[Context, KeyReader], Slices]
) -> bytes | None:
    """Start reading keys in slices with the generator `make`, or return None if all keys are cached.

    The generator must yield before it reads anything.  Its first step runs within the request batch, where a
    cache miss would cause the command to be executed again.
    """
    try:
        ctx.keyspace.engine.expect_keys(keys)
    except NotCachedError:
        if not ctx.allows_long_reads:
            raise
    else:
        return None
    read = long_read(ctx, make(ctx, KeyReader(ctx.keyspace, keys)))
    assert isinstance(read, LongRead)
    read.counts_lookups = True
    return read


class KeyReader(SlicedReader):
    def __init__(self, keyspace: Keyspace, keys: list[bytes]) -> None:
        self.keys, self._slots = keys, slots_of_keys(keys)
        super().__init__(keyspace, set(self._slots))
        self._now_ms = keyspace.now_ms
        self._wanted = set(keys)
        self._at = 0
        self._old: dict[bytes, bytes | None] = {}
        """The original record of each key that has been written since the read began."""
        self._missing: list[bytes] = []
        self._expired: dict[bytes, int] = {}
        """Maps the keys that had already expired when the read began to their expiry times."""

    def on_write(self, journal: Journal) -> None:
        for slot, key, old in journal:
            if type(slot) is int and key in self._wanted:
                self._old.setdefault(key, old)

    @property
    def finished(self) -> bool:
        return self._at == len(self.keys)

    def read(self) -> list[Row]:
        """Return the next slice of keys, which may be empty before the end.  Raises MembersGoneError."""
        keyspace = self._keyspace
        self._check_slots()
        rows = keyspace.engine.read_slice(self._load) or []
        self._at += len(rows)
        for _slot, key, record in rows:
            if record is None:
                self._missing.append(key)
            elif record[0] == EXPIRING and (deadline_ms := next_expiry_of(record)) <= self._now_ms:
                self._expired[key] = deadline_ms
        return rows

    def _load(self) -> list[Row]:
        engine, old = self._keyspace.engine, self._old
        end = self._at + max(1, min(SLICE_KEYS, SLICE_BYTES // engine.record_bytes))
        slots, keys = self._slots[self._at : end], self.keys[self._at : end]
        self._keyspace.engine.expect_keys(keys)
        return [
            (slot, key, old[key] if key in old else engine.get(slot, key))
            for slot, key in zip(slots, keys, strict=True)
        ]

    def require_unwritten(self, key: bytes) -> None:
        """Raise MembersGoneError if a key or its members have been written since the read began."""
        if key in self._old:
            raise MembersGoneError

    def finish(self) -> None:
        """Count the read's hits and misses.  Raises ExpiredKeyError or MembersGoneError if keys had expired.

        Expired keys are reported only at the end, because the node examines all the command's keys at once to
        have them removed.
        """
        for key, deadline_ms in self._expired.items():
            if key not in self._old:
                raise ExpiredKeyError(deadline_ms)
        if self._expired:  # All expired keys have been written since, so retry without a new log entry.
            raise MembersGoneError
        keyspace = self._keyspace
        keyspace.hits += len(self.keys) - len(self._missing)
        keyspace.misses += len(self._missing)
        if keyspace.changes is not None and keyspace.changes.missed is not None:
            keyspace.changes.missed += self._missing
