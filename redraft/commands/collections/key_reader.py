"""Reads the records of many keys in slices, as they were at one moment, while commands change them.

On disk, commands such as MGET are long reads if they have many keys and would have to wait for some.  The
reader sees every write, and keeps the old records of its keys.  When slots are emptied or change their owner,
it has to start again (`MembersGoneError`).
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
"""A slot, a key, and its record."""


def has_many_keys(words: Sequence[bytes]) -> bool:
    """Whether a read whose arguments are all keys loads them by itself, with `read_many_keys`."""
    return len(words) > LONG_READ_KEYS + 1


def read_many_keys(
    ctx: Context, keys: list[bytes], make: Callable[[Context, KeyReader], Slices]
) -> bytes | None:
    """Return the long read that `make` is; None if the keys are at hand.

    Its first slice must read nothing: it is made within the batch, where a wait would repeat the command.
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
    """Reads the records of a command's keys."""

    def __init__(self, keyspace: Keyspace, keys: list[bytes]) -> None:
        self.keys, self._slots = keys, slots_of_keys(keys)
        super().__init__(keyspace, set(self._slots))
        self._now_ms = keyspace.now_ms
        self._wanted = set(keys)
        self._at = 0
        self._old: dict[bytes, bytes | None] = {}
        """The first records of the keys that were written since the start, read or not."""
        self._missing: list[bytes] = []
        self._expired: dict[bytes, int] = {}
        """The deadlines that had passed at the start."""

    def on_write(self, journal: Journal) -> None:
        """Keep the old records of the keys."""
        for slot, key, old in journal:
            if type(slot) is int and key in self._wanted:
                self._old.setdefault(key, old)

    @property
    def finished(self) -> bool:
        """Whether all keys are read."""
        return self._at == len(self.keys)

    def read(self) -> list[Row]:
        """Return the next keys; perhaps none although there are more.  Raises MembersGoneError."""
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
        """Raise MembersGoneError unless a key is as it was at the start, with its members."""
        if key in self._old:
            raise MembersGoneError

    def finish(self) -> None:
        """Count the hits and misses; raises ExpiredKeyError and MembersGoneError.

        Expired keys are reported only now: to have them removed, the node looks at all keys at once.
        """
        for key, deadline_ms in self._expired.items():
            if key not in self._old:
                raise ExpiredKeyError(deadline_ms)
        if self._expired:  # no further entry is needed
            raise MembersGoneError
        keyspace = self._keyspace
        keyspace.hits += len(self.keys) - len(self._missing)
        keyspace.misses += len(self._missing)
        if keyspace.changes is not None and keyspace.changes.missed is not None:
            keyspace.changes.missed += self._missing
