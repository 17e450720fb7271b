"""The engine in memory on the table in C (`native/engine/`); `python_hash_engine` is its specification.

The table has the frequent calls itself.  This module turns the others into calls by rank.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, Self

from redraft.accel.table import Table
from redraft.storage.engine.interface import POSITION_END, Bounds, Chunk, ReadView, scan_position
from redraft.storage.engine.python_hash_engine import LAZY_FREE_MAX

_KEYS: Final = 0
"""In place of a collection's id: the keys of the slot."""
_ALL: Final = 1 << 62
"""As a number of names or of bytes."""
READ_AHEAD: Final = 1000
"""Keys that `items` copies at once: its caller may want only the first."""
CHUNK_BYTES_MAX: Final = 4 << 20
"""A read view copies so many bytes for a chunk, or one key."""


class NativeHashEngine(Table):
    """Implements `redraft.storage.engine.interface.Engine`."""

    __slots__ = ("_read_view", "last_applied")

    on_disk = False
    write_stalled = False
    dirty_bytes = 0

    def __init__(self) -> None:
        self._read_view: ClonedView | None = None
        self.last_applied = 0

    def replace(self, slot: int, key: bytes, record: bytes) -> None:
        """See `Engine.replace`."""
        self.put(slot, key, record)

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.insert`."""
        self.write_many(slot, _KEYS, keys, records)

    def scan(self, slot: int, start: int, limit: int) -> tuple[list[bytes], int]:
        """See `Engine.scan`."""
        assert limit > 0
        first = self.position_rank(slot, start)
        keys = self._keys(slot, first, first + limit)
        if len(keys) < limit:
            return keys, POSITION_END
        end = self.position_rank(slot, scan_position(keys[-1]) + 1)
        keys += self._keys(slot, first + limit, end + 1)
        return keys, scan_position(keys.pop()) if first + len(keys) > end else POSITION_END

    def _keys(self, slot: int, first: int, end: int) -> list[bytes]:
        return self.read(slot, _KEYS, first, min(end, _ALL), _ALL, False, False)[0]

    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.items`."""
        rank = 0
        while rank < self.slot_size(slot):
            keys, records = self.read(slot, _KEYS, rank, rank + READ_AHEAD, CHUNK_BYTES_MAX, False, True)
            rank += len(keys)
            yield from zip(keys, records, strict=True)

    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.load`."""
        self.write_many(slot, _KEYS, keys, records)

    def delete_slots(
        self,
        slots: Iterable[int],
        *,
        even_if_empty: bool = False,  # noqa: ARG002 - costs nothing
    ) -> None:
        """See `Engine.delete_slots`."""
        for slot in slots:
            self.delete_slot(slot)

    def share_slots(self, other: NativeHashEngine, slots: Iterable[int]) -> None:
        """Copy slots of another engine, with their deadlines, to empty ones; the two share the memory."""
        for slot in slots:
            self.share_slot(other, slot)

    def members(self, slot: int, number: int) -> NativeMemberMap:
        """See `Engine.members`."""
        return NativeMemberMap(self, slot, number)

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int) -> None:
        """See `Engine.move_members`."""
        self.copy_members(slot, number, to_slot, to_number)
        self.drop_members(slot, number)

    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """See `Engine.load_members`."""
        self.write_many(slot, number, names, values)

    def expiry_queue(
        self,
        is_current: Callable[[int, int, bytes], bool],  # noqa: ARG002 - no deadline is ever stale
    ) -> NativeExpiryQueue:
        """See `Engine.expiry_queue`."""
        return NativeExpiryQueue(self)

    def finish_load(self) -> None:
        """See `Engine.finish_load`."""

    def lazy_free(self) -> bool:
        """See `Engine.lazy_free`."""
        return self.free_garbage(LAZY_FREE_MAX)

    def commit(self, last_applied: int) -> None:
        """See `Engine.commit`."""
        self.last_applied = last_applied

    def open_read_view(self) -> ReadView:
        """See `Engine.open_read_view`."""
        assert self._read_view is None, "one read view at a time"
        self._read_view = ClonedView(self.clone())
        return self._read_view

    def close_read_view(self) -> None:
        """See `Engine.close_read_view`."""
        if self._read_view is not None:
            self.discard(self._read_view.table)
        self._read_view = None

    def close(self) -> None:
        """See `Engine.close`."""
        self.discard(self)
        self.free_garbage(_ALL)


class ClonedView:
    """Implements `redraft.storage.engine.interface.ReadView` on a clone of the table.

    It deletes what it has read from the clone, so that the engine no longer has to copy it before a write.
    """

    __slots__ = ("_number", "_rank", "_slots", "table")

    def __init__(self, table: Table) -> None:
        self.table = table
        self._slots = table.used_slots()[::-1]
        """Those that are left; the last one is being read."""
        self._number = _KEYS
        self._rank = 0

    def read(self, keys_max: int) -> list[Chunk]:
        """See `ReadView.read`."""
        table, slots = self.table, self._slots
        chunks: list[Chunk] = []
        while slots and keys_max > 0:
            slot, number, rank = slots[-1], self._number, self._rank
            names, values = table.read(slot, number, rank, rank + keys_max, CHUNK_BYTES_MAX, False, True)
            if names:
                chunks.append(Chunk(slot, names, values, number))
                keys_max -= len(names) + 1
            self._rank += len(names)
            if self._rank < table.rank(slot, number, None):
                break
            if number != _KEYS:
                table.drop_members(slot, number)
            self._number, self._rank = table.first_collection(slot), 0
            if self._number == _KEYS:
                table.delete_slot(slots.pop())
        table.free_garbage(LAZY_FREE_MAX)
        return chunks


class NativeExpiryQueue:
    """Implements `storage.engine.interface.ExpiryQueue`.  The table takes the deadlines from the records."""

    __slots__ = ("_paused", "_table")

    def __init__(self, table: Table) -> None:
        self._table = table
        self._paused: set[int] = set()

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """See `ExpiryQueue.add`."""

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """See `ExpiryQueue.discard`."""

    def load(self, deadlines: list[tuple[int, int, bytes]]) -> None:
        """See `ExpiryQueue.load`."""

    def drop_slots(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.drop_slots`."""

    def lazy_free(self) -> bool:
        """See `ExpiryQueue.lazy_free`."""
        return False

    def first(self, _until_ms: int | None = None, /) -> tuple[int, int, bytes] | None:
        """See `ExpiryQueue.first`."""
        return self._table.first_expiring()

    def pause_slots(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.pause_slots`."""
        paused = set(slots)
        self.resume(self._paused - paused)
        self.pause(paused - self._paused)

    def pause(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.pause`."""
        for slot in slots:
            self._paused.add(slot)
            self._table.pause_expiry(slot, True)

    def resume(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.resume`."""
        for slot in slots:
            self._paused.discard(slot)
            self._table.pause_expiry(slot, False)


class NativeMemberMap:
    """Implements `redraft.storage.engine.interface.MemberMap`."""

    __slots__ = ("_table", "id", "slot")

    def __init__(self, table: Table, slot: int, number: int) -> None:
        assert number != _KEYS
        self._table = table
        self.slot = slot
        self.id = number

    def get(self, name: bytes) -> bytes | None:
        """See `MemberMap.get`."""
        return self._table.lookup(self.slot, self.id, name)

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """See `MemberMap.get_many`."""
        return self._table.lookup_many(self.slot, self.id, names)

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """See `MemberMap.put`."""
        return self._table.write(self.slot, self.id, name, value)

    def delete(self, name: bytes) -> bytes | None:
        """See `MemberMap.delete`."""
        return self._table.write(self.slot, self.id, name, None)

    def write(self, name: bytes, value: bytes | None) -> None:
        """See `MemberMap.write`."""
        self._table.write(self.slot, self.id, name, value)

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """See `MemberMap.store_many`."""
        self._table.write_many(self.slot, self.id, names, values)

    def delete_many(self, names: Sequence[bytes]) -> None:
        """See `MemberMap.delete_many`."""
        self._table.write_many(self.slot, self.id, names, (None,) * len(names))

    def copy_from(self, source: Self) -> None:
        """See `MemberMap.copy_from`."""
        self._table.copy_members(source.slot, source.id, self.slot, self.id)

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """See `MemberMap.count`."""
        first, end = self._ranks(low, high, 0, None, reverse=False)
        return end - first

    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """See `MemberMap.range`."""
        return list(zip(*self.columns(low, high, offset=offset, limit=limit, reverse=reverse), strict=True))

    def names(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[bytes]:
        """See `MemberMap.names`."""
        first, end = self._ranks(low, high, offset, limit, reverse)
        return self._table.read(self.slot, self.id, first, end, _ALL, reverse, False)[0]

    def columns(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> tuple[list[bytes], list[bytes]]:
        """See `MemberMap.columns`."""
        first, end = self._ranks(low, high, offset, limit, reverse)
        return self._table.read(self.slot, self.id, first, end, _ALL, reverse, True)

    def slice(
        self,
        bounds: Bounds,
        names_max: int,
        bytes_max: int,
        *,
        reverse: bool = False,
        with_values: bool = True,
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        """See `MemberMap.slice`."""
        low, high = bounds
        first, end = self._ranks(low, high, 0, names_max, reverse)
        bytes_max = max(bytes_max, 0)
        names, values = self._table.read(self.slot, self.id, first, end, bytes_max, reverse, with_values)
        following = self.names(low, high, offset=len(names), limit=1, reverse=reverse)
        if not following:
            return names, values, None
        return names, values, (low, following[0] + b"\0") if reverse else (following[0], high)

    def scan(
        self, low: bytes, names_max: int, bytes_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """See `MemberMap.scan`."""
        names, values, rest = self.slice((low, None), names_max, bytes_max)
        return list(zip(names, values, strict=True)), rest[0] if rest is not None else None

    def _ranks(
        self, low: bytes, high: bytes | None, offset: int, limit: int | None, reverse: bool
    ) -> tuple[int, int]:
        """Return the rank of the lowest name of a range, and the rank after its highest."""
        rank = self._table.rank
        first, end = rank(self.slot, self.id, low), rank(self.slot, self.id, high)
        count = end - first - offset if limit is None else min(end - first - offset, limit)
        if count <= 0:
            return 0, 0
        first = end - offset - count if reverse else first + offset
        return first, first + count
