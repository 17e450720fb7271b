"""The engine `hash`, which keeps all keys in a table in memory (`native/engine/table.h`).

After a restart it is empty, until a snapshot is loaded and the log is applied again.  The table implements
the frequent operations directly, and this module builds the others on its reads by rank.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from redraft.accel.table import Table
from redraft.base.apply_format import Local
from redraft.storage.engine.interface import (
    KEYS,
    UNLIMITED,
    Bounds,
    Chunk,
    Engine,
    ExpiryQueue,
    KeyPage,
    MemberMap,
    ReadView,
    Rows,
    Skips,
    differing,
    rank_range,
    scan_name,
)
from redraft.storage.engine.memtable import key_rank

LAZY_FREE_MAX: Final[Local] = 5000
"""The number of keys or members that one `lazy_free` call frees, which takes about 1 ms."""
RELOCATE_WORK: Final[Local] = 100_000
"""The work in one step of `relocate`: at most 8,000 items or 3 MB, which take a few milliseconds."""
READ_AHEAD: Final[Local] = 1000
"""The number of keys that `items` copies at a time, since its caller may stop early."""
CHUNK_BYTES_MAX: Final[Local] = 4 << 20
"""The size limit of a chunk of records that is read from the table."""


class HashEngine(Engine):
    write_stalled = False
    table_class = Table
    """Tests substitute a twin."""

    def __init__(self) -> None:
        self.table = self.table_class()
        super().__init__(self.table)
        self.slot_size, self.sizes = self.table.slot_size, self.table
        self.expiry_queue = TableExpiryQueue(self.table)
        self._read_view: ClonedView | None = None

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        self.table.write_many(slot, KEYS, keys, records)

    def scan_slots(
        self, slots: Iterable[int], start: int, limit: int, _skips: Skips | None = None, /
    ) -> KeyPage:
        assert limit > 0
        return self.table.scan(slots, start, limit)

    def _keys(self, slot: int, first: int, end: int) -> list[bytes]:
        return self.table.read(slot, KEYS, first, min(end, UNLIMITED), UNLIMITED, False, False)[0]

    def scan_records(self, slot: int, low: bytes, keys_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        first = key_rank(self.table, slot, low)
        keys, records = self.table.read(slot, KEYS, first, first + keys_max, max(bytes_max, 0), False, True)
        following = self._keys(slot, first + len(keys), first + len(keys) + 1)
        return list(zip(keys, records, strict=True)), scan_name(following[0]) if following else None

    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        rank = 0
        while rank < self.slot_size(slot):
            keys, records = self.table.read(slot, KEYS, rank, rank + READ_AHEAD, CHUNK_BYTES_MAX, False, True)
            rank += len(keys)
            yield from zip(keys, records, strict=True)

    load = insert

    def delete_slots(
        self,
        slots: Iterable[int],
        *,
        even_if_empty: bool = False,  # noqa: ARG002 - costs nothing
    ) -> None:
        for slot in slots:
            self.table.delete_slot(slot)

    def share_slots(self, other: HashEngine, slots: Iterable[int]) -> None:
        """Copy slots and their expiry times from `other` into empty slots, sharing the memory."""
        for slot in slots:
            self.table.share_slot(other.table, slot)

    def members(self, slot: int, number: int) -> TableMemberMap:
        return TableMemberMap(self.table, slot, number)

    def drop_members(self, slot: int, number: int) -> None:
        self.table.drop_members(slot, number)

    def copy_members(self, slot: int, number: int, to_slot: int, to_number: int, _size: int, /) -> None:
        self.table.copy_members(slot, number, to_slot, to_number)

    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        self.table.write_many(slot, number, names, values)

    def finish_load(self) -> None:
        """Do nothing, since an in-memory engine has nothing to sync."""

    def lazy_free(self) -> bool:
        return self.table.free_garbage(LAZY_FREE_MAX)

    def relocate(self, part: int, parts: int) -> Iterator[None]:
        """Move one of `parts` shares of the data to the current allocator, yielding after each step.

        Shared blocks can't move, so the steps do nothing while a read view is open.
        """
        position: tuple[int, int, int] | None = (0, 0, 0)
        while position is not None:
            if self._read_view is None:
                self.lazy_free()
                position = self.table.relocate(*position, part, parts, RELOCATE_WORK)
            yield

    def open_read_view(self) -> ReadView:
        assert self._read_view is None, "one read view at a time"
        self._read_view = ClonedView(self.table.clone())
        return self._read_view

    def close_read_view(self) -> None:
        if self._read_view is not None:
            self.table.discard(self._read_view.table)
        self._read_view = None

    def close(self) -> None:
        self.table.discard(self.table)
        self.table.free_garbage(UNLIMITED)


class ClonedView:
    """Implements `redraft.storage.engine.interface.ReadView` on a copy-on-write clone of the table.

    Data is dropped from the clone once it has been read, so that later writes no longer have to copy it.
    """

    __slots__ = ("_number", "_rank", "_slots", "table")

    def __init__(self, table: Table) -> None:
        self.table = table
        self._slots = table.used_slots()[::-1]
        """The slots that remain to be read, in reverse order."""
        self._number = KEYS
        self._rank = 0

    def read(self, keys_max: int) -> list[Chunk]:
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
            if number != KEYS:
                table.drop_members(slot, number)
            self._number, self._rank = table.first_collection(slot), 0
            if self._number == KEYS:
                table.delete_slot(slots.pop())
        table.free_garbage(LAZY_FREE_MAX)
        return chunks


class TableExpiryQueue(ExpiryQueue):
    """The in-memory expiry queue, which the table maintains by itself as records are written."""

    def __init__(self, table: Table) -> None:
        super().__init__()
        self._table = table

    def first(self, _until_ms: int | None = None, /) -> tuple[int, int, bytes] | None:
        return self._table.first_expiring()

    def pause(self, slots: Collection[int]) -> None:
        self._paused.update(slots)
        self._table.pause_expiry(slots, True)

    def resume(self, slots: Collection[int]) -> None:
        self._paused.difference_update(slots)
        self._table.pause_expiry(slots, False)


class TableMemberMap(MemberMap):
    """A collection whose members are all in a table."""

    __slots__ = ("_table",)

    def __init__(self, table: Table, slot: int, number: int) -> None:
        assert number != KEYS
        self._table = table
        self.slot = slot
        self.id = number

    def get(self, name: bytes) -> bytes | None:
        return self._table.lookup(self.slot, self.id, name, None)

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        return self._table.lookup_many(self.slot, self.id, names)

    def put(self, name: bytes, value: bytes) -> bytes | None:
        return self._table.write(self.slot, self.id, name, value)

    def delete(self, name: bytes) -> bytes | None:
        return self._table.write(self.slot, self.id, name, None)

    def write(self, name: bytes, value: bytes | None) -> None:
        self._table.write(self.slot, self.id, name, value)

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        self._table.write_many(self.slot, self.id, names, values)

    def assign_many(self, names: list[bytes], value: bytes | None) -> tuple[list[bytes], list[bytes | None]]:
        return differing(names, self._table.swap_many(self.slot, self.id, names, [value] * len(names)), value)

    def copy_from(self, source: MemberMap) -> None:
        self._table.copy_members(source.slot, source.id, self.slot, self.id)

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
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
        first, end = self._ranks(low, high, offset, limit, reverse)
        return self._table.read(self.slot, self.id, first, end, UNLIMITED, reverse, False)[0]

    def columns(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> tuple[list[bytes], list[bytes]]:
        first, end = self._ranks(low, high, offset, limit, reverse)
        return self._table.read(self.slot, self.id, first, end, UNLIMITED, reverse, True)

    def slice(
        self,
        bounds: Bounds,
        names_max: int,
        bytes_max: int,
        *,
        reverse: bool = False,
        with_values: bool = True,
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        low, high = bounds
        first, end = self._ranks(low, high, 0, names_max, reverse)
        bytes_max = max(bytes_max, 0)
        names, values = self._table.read(self.slot, self.id, first, end, bytes_max, reverse, with_values)
        following = self.names(low, high, offset=len(names), limit=1, reverse=reverse)
        if not following:
            return names, values, None
        return names, values, (low, following[0] + b"\0") if reverse else (following[0], high)

    def _ranks(
        self, low: bytes, high: bytes | None, offset: int, limit: int | None, reverse: bool
    ) -> tuple[int, int]:
        """Return the rank of the lowest name of a range, and the rank after its highest."""
        rank = self._table.rank
        return rank_range(
            rank(self.slot, self.id, low), rank(self.slot, self.id, high), offset, limit, reverse
        )
