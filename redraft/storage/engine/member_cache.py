"""Caches what was read of the collections that a disk engine does not have in memory as a whole.

It knows single names, and *intervals* in which it knows all names.  Without intervals, a range would step
over all recently deleted names each time it is read, so popping from a queue would be slow.  A seek in the
store also costs as much as many names, so ranges read ahead.

Invariant: what is cached is current, because every write updates it.  Checkpoints therefore don't affect it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from typing import Final

from sortedcontainers import SortedList

from redraft.storage.engine.interface import Bounds, Rows, rank_range
from redraft.storage.engine.memtable import ENTRY_OVERHEAD_BYTES, MISSING

READ_AHEAD_MIN: Final = 16
READ_AHEAD_MAX: Final = 256
"""Names read at once: for a new interval, and at most.  The number doubles each time an interval grows."""
READ_AHEAD_SHARE: Final = 2000
"""One read fills at most 1/2000 of the cache."""
COLLECTION_BYTES: Final = 800
"""The memory of an empty `KnownMembers`."""

ReadRange = Callable[[bytes, bytes | None, bool], Iterator[tuple[bytes, bytes]]]
"""Yields the current members in [low, high), in reverse if the last argument is true."""


class MemberCache:
    """The known members of an engine's collections.  All are dropped when they exceed the limit."""

    __slots__ = ("bytes", "bytes_max", "collections")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self.collections: dict[tuple[int, int], KnownMembers] = {}
        """By slot and id."""

    def of(self, place: tuple[int, int]) -> KnownMembers:
        """Return what is known of a collection, which must not be cached whole."""
        known = self.collections.get(place)
        if known is None:
            known = self.collections[place] = KnownMembers(self)
            self.grow(COLLECTION_BYTES)
        return known

    def grow(self, size: int) -> None:
        """Count bytes that were added."""
        self.bytes += size
        if self.bytes > self.bytes_max:
            self.clear()

    def clear(self) -> None:
        """Forget everything."""
        self.collections.clear()
        self.bytes = 0


class KnownMembers:
    """The cached part of one collection."""

    __slots__ = ("_ahead", "_cache", "_edges", "_names", "_values")

    def __init__(self, cache: MemberCache) -> None:
        self._cache = cache
        self._values: dict[bytes, bytes | None] = {}
        """The value is None for a name that the collection lacks."""
        self._edges: list[bytes] = []
        """The starts and ends of the intervals, alternating and ascending.  The last may have no end."""
        self._names: SortedList[bytes] = SortedList()
        """The collection's names in the intervals."""
        self._ahead = READ_AHEAD_MIN

    def _is_in_interval(self, name: bytes) -> bool:
        return bisect_right(self._edges, name) % 2 == 1

    def get(self, name: bytes) -> bytes | None:
        """Return the value of a name, None if the collection lacks it, or MISSING if that is not known."""
        value: bytes | None = self._values.get(name, MISSING)
        return None if value is MISSING and self._edges and self._is_in_interval(name) else value

    def keep(self, name: bytes, value: bytes | None) -> None:
        """Cache the current value of a name."""
        old = self._values.get(name, MISSING)
        self._values[name] = value
        size = len(value or b"")
        self._cache.grow(
            size + len(name) + ENTRY_OVERHEAD_BYTES if old is MISSING else size - len(old or b"")
        )

    def on_write(self, name: bytes, value: bytes | None) -> None:
        """Bring a name up to date, if it is known."""
        old = self.get(name)
        if old is MISSING:
            return
        self.keep(name, value)
        if (old is None) != (value is None) and self._is_in_interval(name):
            if value is None:
                self._names.remove(name)
            else:
                self._names.add(name)

    def range(self, read: ReadRange, bounds: Bounds, offset: int, limit: int, reverse: bool) -> Rows:
        """Do what `MemberMap.range` does, and `read` the names that are not known.  Low is below high."""
        low, high = bounds
        while True:
            first, end = self._rank(low), self._rank(high)
            gap = self._last_gap(low, high) if reverse else self._first_gap(low, high)
            if gap is None:
                break
            known = end - self._rank(gap[1]) if reverse else self._rank(gap[0]) - first
            if known >= offset + limit:
                break
            is_new = (gap[1] == high) if reverse else (gap[0] == low)
            self._fill(read, gap, max(offset + limit - known, self._read_ahead(is_new=is_new)), reverse)
        names = self._names.islice(*rank_range(first, end, offset, limit, reverse), reverse=reverse)
        return [(name, self._values[name] or b"") for name in names]

    def _rank(self, name: bytes | None) -> int:
        return len(self._names) if name is None else self._names.bisect_left(name)

    def _first_gap(self, low: bytes, high: bytes | None) -> Bounds | None:
        """Return the lowest part of a range that is in no interval."""
        at = bisect_right(self._edges, low)
        return self._gap_before(at + at % 2, low, high)

    def _last_gap(self, low: bytes, high: bytes | None) -> Bounds | None:
        at = len(self._edges) if high is None else bisect_left(self._edges, high)
        return self._gap_before(at - at % 2, low, high)

    def _gap_before(self, at: int, low: bytes, high: bytes | None) -> Bounds | None:
        """Return the part of a range between the edges `at - 1` and `at`, or None if that is empty."""
        edges = self._edges
        if at > len(edges):
            return None
        if at > 0:
            low = max(low, edges[at - 1])
        if at < len(edges) and (high is None or edges[at] < high):
            high = edges[at]
        return (low, high) if high is None or low < high else None

    def _read_ahead(self, *, is_new: bool) -> int:
        if is_new:
            return READ_AHEAD_MIN
        self._ahead = min(2 * self._ahead, READ_AHEAD_MAX)
        return self._ahead

    def _fill(self, read: ReadRange, gap: Bounds, count: int, reverse: bool) -> None:
        """Read up to `count` names from one end of a gap.  Nothing changes if that raises NotCachedError."""
        low, high = gap
        found, size, size_max = {}, 0, self._cache.bytes_max // READ_AHEAD_SHARE
        for name, value in read(low, high, reverse):
            found[name] = value
            size += len(name) + len(value)
            if len(found) == count or size > size_max:
                low, high = (name, high) if reverse else (low, name + b"\0")
                break
        self._values.update(found)
        self._names.update(found)
        self._cache.grow(size + (len(found) + 1) * ENTRY_OVERHEAD_BYTES)
        self._add_edge(low)
        if high is not None:
            self._add_edge(high)

    def _add_edge(self, edge: bytes) -> None:
        at = bisect_left(self._edges, edge)
        if self._edges[at : at + 1] == [edge]:
            del self._edges[at]  # two intervals touch, and become one
        else:
            self._edges.insert(at, edge)
