"""An engine that buffers writes privately, on top of a source of keys that does not change meanwhile.

It is the engine of a workspace (`redraft.transactions.workspace.workspace`).  A collection is not copied:
reads of its members go to the `Source`, and are merged with what was written.

It implements only the part of `redraft.storage.engine.interface` that commands on named keys use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final, Protocol

from sortedcontainers import SortedList

from redraft.accel.table import Table
from redraft.base.apply_format import Local
from redraft.storage.engine.interface import Bounds, ExpiryQueue, MemberMap
from redraft.storage.engine.value_record import collection_id

WRITE_BYTES: Final[Local] = 32
"""The overhead in bytes that a script is charged for each key or member that it writes."""
READ_AHEAD: Final[Local] = 8
"""The number of extra members that a range reads from the source, in case the overlay deleted some."""

Member = tuple[bytes, bytes]
Changes = tuple[list[bytes], list[bytes | None]]
"""Parallel lists of member names and their new values, where None means deleted."""


class Source(Protocol):
    """Read access to the committed keys underneath an overlay."""

    def record(self, slot: int, key: bytes) -> bytes | None:
        """Return a key's record, or None if the key does not exist."""

    def table_with(self, slot: int, key: bytes) -> Table | None:
        """Return a C table that holds the key in the state that `record` just returned, or None."""

    def values(self, key: bytes, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of members of the collection at `key`, with None for absent members."""

    def range(
        self, key: bytes, bounds: Bounds, offset: int, limit: int | None, reverse: bool
    ) -> list[Member]:
        """Return a range of the collection at `key`, with the options of `MemberMap.range`."""

    def count(self, key: bytes, bounds: Bounds) -> int:
        """Return the number of members within `bounds` in the collection at `key`."""


class OverlayEngine:
    """A partial `Engine` whose writes stay in memory and never reach its source."""

    on_disk = False
    native_table: Table | None = None
    expiry_queue = ExpiryQueue()

    def __init__(self, source: Source, member_bytes: int = WRITE_BYTES) -> None:
        """`member_bytes` is the overhead that each written key or member adds to `written_bytes`."""
        self.source = source
        self.member_bytes = member_bytes
        self.stored: dict[bytes, bytes | None] = {}
        """Maps each key that was read from the source to its original record, or None."""
        self.records: dict[bytes, bytes | None] = {}
        """Maps each modified key to its new record, or to None if it was deleted."""
        self.counted_bytes = 0
        self.is_cleared = False
        self._collections: dict[tuple[int, int], OverlayMembers] = {}

    def clear(self) -> None:
        """Discard all writes, and hide all keys of the source."""
        self.is_cleared = True
        self.stored, self.records, self._collections, self.counted_bytes = {}, {}, {}, 0

    def close(self) -> None:
        """Release the overlay, after which only `stored` and `is_cleared` may be used."""
        self._collections.clear()  # They refer back to it.

    @property
    def written_bytes(self) -> int:
        """The approximate size of the overlay's changes."""
        return self.counted_bytes

    def written(self) -> dict[bytes, bytes | None]:
        """Return the record of each key whose value or members changed, with None for deleted keys."""
        return self.records

    def is_written(self, _slot: int, key: bytes, /) -> bool:
        """Return whether the overlay has changed a key or its members."""
        return key in self.records

    def member_changes(self, slot: int, number: int) -> Changes:
        """Return the member writes to a collection that exists in the source."""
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
        """Do nothing, since the source reads each key on demand."""


class OverlayMembers(MemberMap):
    """A collection's uncommitted changes, layered over its members in the source."""

    def __init__(self, engine: OverlayEngine, slot: int, number: int, stored_key: bytes | None) -> None:
        """`stored_key` is the collection's key in the source, or None for a new collection."""
        self.slot = slot
        self.id = number
        self.changes: dict[bytes, bytes | None] = {}
        """Maps each changed member to its new value, or to None if it was deleted."""
        self._engine = engine
        self._key = stored_key
        self._present = SortedList()
        """The names of the members that were added or updated."""
        self._hidden = SortedList()
        """The changed members that also exist in the source, not counting those still in `_unchecked`."""
        self._unchecked: list[bytes] = []
        self._skipped: dict[tuple[Bounds, bool], Bounds] = {}
        """Maps (bounds, reverse) to narrower bounds that skip the leading changed members of the source.

        Without this, the nth pop from a collection would read n members.
        """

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
        if self._key is not None:  # Mark the key as written, even if its record stays the same.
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
        if self._key is None and not self.changes:  # Fill a new collection in bulk, as it may be large.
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
            # Let the source skip most of the offset, to a member at or before the first one wanted.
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
        """Yield the source's members that the overlay has neither overwritten nor deleted."""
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
