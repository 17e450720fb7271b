"""An engine that keeps writes to itself, over keys that are stored elsewhere and do not change meanwhile.

It is the engine of a workspace (`redraft.transactions.workspace`).  A collection is not copied: reads of its
members go to the `Source`, and are merged with what was written.

It has only the part of `redraft.storage.engine.interface` that commands on named keys use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final, Protocol

from sortedcontainers import SortedList

from redraft.accel.table import Table
from redraft.storage.engine.interface import Bounds, ExpiryQueue, MemberMap
from redraft.storage.engine.value_record import collection_id

WRITE_BYTES: Final = 32
"""What a key or member that a script writes counts for, besides its own bytes."""
READ_AHEAD: Final = 8
"""Members that are read beyond a limit, as some of the first may be deleted."""

Member = tuple[bytes, bytes]
Changes = tuple[list[bytes], list[bytes | None]]
"""Names and their values; None: deleted."""


class Source(Protocol):
    """The stored keys."""

    def record(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.get`."""

    def table_with(self, slot: int, key: bytes) -> Table | None:
        """Return a table in C that has a key as `record` has just returned it, if there is one."""

    def values(self, key: bytes, names: Sequence[bytes]) -> list[bytes | None]:
        """See `MemberMap.get_many`."""

    def range(
        self, key: bytes, bounds: Bounds, offset: int, limit: int | None, reverse: bool
    ) -> list[Member]:
        """See `MemberMap.range`."""

    def count(self, key: bytes, bounds: Bounds) -> int:
        """See `MemberMap.count`."""


class OverlayEngine:
    """For the methods see `redraft.storage.engine.interface.Engine`."""

    on_disk = False
    native_table: Table | None = None
    expiry_queue = ExpiryQueue()

    def __init__(self, source: Source, member_bytes: int = WRITE_BYTES) -> None:
        """`member_bytes` is what a written key or member counts for, besides its own bytes."""
        self.source = source
        self.member_bytes = member_bytes
        self.stored: dict[bytes, bytes | None] = {}
        """The records that were read, by key."""
        self.records: dict[bytes, bytes | None] = {}
        """Those of changed keys; None: deleted."""
        self.counted_bytes = 0
        self.is_cleared = False
        self._collections: dict[tuple[int, int], OverlayMembers] = {}

    def clear(self) -> None:
        """Delete all keys."""
        self.is_cleared = True
        self.stored, self.records, self._collections, self.counted_bytes = {}, {}, {}, 0

    def close(self) -> None:
        """Only `stored` and `is_cleared` are used any more."""

    @property
    def written_bytes(self) -> int:
        """The size of the changes, about."""
        return self.counted_bytes

    def written(self) -> dict[bytes, bytes | None]:
        """Return the records of the keys that have changed, or whose members have; None: deleted."""
        return self.records

    def is_written(self, _slot: int, key: bytes, /) -> bool:
        """Whether a key is in `written`."""
        return key in self.records

    def member_changes(self, slot: int, number: int) -> Changes:
        """Return those of a stored collection."""
        changes = self._collections[slot, number].changes
        return list(changes), list(changes.values())

    def get(self, slot: int, key: bytes) -> bytes | None:
        if key in self.records:
            return self.records[key]
        if key in self.stored:
            return self.stored[key]
        record = self.stored[key] = None if self.is_cleared else self.source.record(slot, key)
        if record is not None and (number := collection_id(record)):
            self._collections[slot, number] = OverlayMembers(self, slot, number, key)
        return record

    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        return self._write(slot, key, record)

    def delete(self, slot: int, key: bytes) -> bytes | None:
        return None if self.get(slot, key) is None else self._write(slot, key, None)

    def _write(self, slot: int, key: bytes, record: bytes | None) -> bytes | None:
        old = self.get(slot, key)
        counted = len(old or b"") if key in self.records else -len(key) - self.member_bytes
        self.counted_bytes += len(record or b"") - counted
        self.records[key] = record
        return old

    def members(self, slot: int, number: int) -> MemberMap:
        found = self._collections.get((slot, number))
        if found is None:
            found = self._collections[slot, number] = OverlayMembers(self, slot, number, None)
        return found

    def drop_members(self, slot: int, number: int) -> None:
        self._collections.pop((slot, number), None)

    def copy_members(self, slot: int, number: int, to_slot: int, to_number: int, _size: int, /) -> None:
        self.members(to_slot, to_number).copy_from(self.members(slot, number))

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int, _size: int, /) -> None:
        members = self._collections[to_slot, to_number] = self._collections.pop((slot, number))
        members.slot, members.id = to_slot, to_number

    def read_slice(self, read: Callable[[], object]) -> object:
        return read()

    def expect_keys(self, keys: Iterable[bytes]) -> None:
        """The source reads each key when it is needed."""


class OverlayMembers(MemberMap):
    """The changes to a collection, above the members that the source has."""

    def __init__(self, engine: OverlayEngine, slot: int, number: int, stored_key: bytes | None) -> None:
        """`stored_key` has the collection in the source; None: it is new."""
        self.slot = slot
        self.id = number
        self.changes: dict[bytes, bytes | None] = {}
        """By name; None: deleted."""
        self._engine = engine
        self._key = stored_key
        self._present = SortedList()
        """The changed names that have a value."""
        self._hidden = SortedList()
        """The changed names that the source has too, except for those in `_unchecked`."""
        self._unchecked: list[bytes] = []
        self._skipped: dict[tuple[Bounds, bool], Bounds] = {}
        """Ranges without the hidden names at their start, so that the nth pop does not read n members."""

    # ---- by name ----

    def get(self, name: bytes) -> bytes | None:
        return self.changes[name] if name in self.changes else self._stored_values([name])[0]

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        changes = self.changes
        stored = iter(self._stored_values([name for name in names if name not in changes]))
        return [changes[name] if name in changes else next(stored) for name in names]

    def _stored_values(self, names: list[bytes]) -> list[bytes | None]:
        if self._key is None or not names:
            return [None] * len(names)
        return self._engine.source.values(self._key, names)

    def write(self, name: bytes, value: bytes | None) -> None:
        engine, old = self._engine, self.changes.get(name)
        if self._key is not None:  # its record may stay the same
            engine.records.setdefault(self._key, engine.stored[self._key])
        if name not in self.changes:
            self._unchecked.append(name)
            engine.counted_bytes += len(name) + engine.member_bytes
        engine.counted_bytes += len(value or b"") - len(old or b"")
        self.changes[name] = value
        if old is None and value is not None:
            self._present.add(name)
        elif old is not None and value is None:
            self._present.remove(name)

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        if self._key is None and not self.changes:  # a new collection, which may be large
            self.changes.update(zip(names, values, strict=True))
            self._present.update(self.changes)
            self._engine.counted_bytes += (
                sum(map(len, names))
                + sum(map(len, filter(None, values)))
                + self._engine.member_bytes * len(names)
            )
        else:
            super().store_many(names, values)

    # ---- by range ----

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        present = _count(self._present, low, high)
        if self._key is None:
            return present
        names, self._unchecked = self._unchecked, []
        stored = zip(names, self._stored_values(names), strict=True)
        self._hidden.update(name for name, value in stored if value is not None)
        return self._engine.source.count(self._key, (low, high)) - _count(self._hidden, low, high) + present

    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[Member]:
        source, key = self._engine.source, self._key
        if key is not None and not self.changes:
            return source.range(key, (low, high), offset, limit, reverse)
        if key is not None and offset > len(self._present):
            # Let the source skip as much as it can: this member is not behind the first one wanted.
            found = source.range(key, (low, high), offset - len(self._present), 1, reverse)
            if not found:
                return []
            edge = found[0][0] + b"\0" if reverse else found[0][0]
            offset -= self.count(edge, high) if reverse else self.count(low, edge)
            low, high = (low, edge) if reverse else (edge, high)
        end = None if limit is None else offset + limit
        names = self._present.irange(low, high, inclusive=(True, False), reverse=reverse)
        changed = ((name, self.changes[name] or b"") for name in names)
        merged = merge(changed, self._unchanged((low, high), end, reverse), reverse=reverse)
        return list(islice(islice(merged, offset, None), limit))

    def _unchanged(self, bounds: Bounds, wanted: int | None, reverse: bool) -> Iterator[Member]:
        """Yield the stored members that are not hidden."""
        if self._key is None:
            return
        rest, is_at_start = self._skipped.get((bounds, reverse), bounds), True
        while True:
            wanted = None if wanted is None or wanted.bit_length() > 32 else wanted + READ_AHEAD
            found = self._engine.source.range(self._key, rest, 0, wanted, reverse)
            for member in found:
                if member[0] not in self.changes:
                    is_at_start = False
                    yield member
                elif is_at_start:
                    self._skipped[bounds, reverse] = _after(bounds, member[0], reverse)
            if wanted is None or len(found) < wanted:
                return
            rest, wanted = _after(bounds, found[-1][0], reverse), 2 * wanted


def _after(bounds: Bounds, name: bytes, reverse: bool) -> Bounds:
    return (bounds[0], name) if reverse else (name + b"\0", bounds[1])


def _count(names: SortedList, low: bytes, high: bytes | None) -> int:
    end = len(names) if high is None else names.bisect_left(high)
    return max(0, int(end - names.bisect_left(low)))
