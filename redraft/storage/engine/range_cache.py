"""A cache of the ranges of names that were read of one collection on disk.

Without it, a range skips all recently deleted names each time it is read, so a queue whose first element is
popped over and over would be slow.  Each seek in the store also costs as much as many names.  The cache
contains intervals of names that ranges have read, with some read-ahead, and every write to the collection
updates them.

Invariants: an interval contains all names of the collection in [start, end), where an end of None means no
bound; intervals neither overlap nor touch; every cached name is in an interval.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Final, Protocol

from sortedcontainers import SortedList

READ_AHEAD_MIN: Final = 16
READ_AHEAD_MAX: Final = 256
"""Names read at once: for a new interval, and at most.  The number doubles each time an interval grows."""

Rows = list[tuple[bytes, bytes]]


class ReadRange(Protocol):
    """Reads about `count` names of [low, high) from the store and the memtables, from one end."""

    def __call__(self, low: bytes, high: bytes | None, count: int, *, reverse: bool) -> tuple[Rows, bool]:
        """Return the names with their values, and whether the range has no more."""


class RangeCache:
    """The cached names of one collection."""

    __slots__ = ("_ahead", "_ends", "_names", "_read_below", "_starts", "_values")

    def __init__(self, read: ReadRange) -> None:
        self._read_below = read
        self._ahead = READ_AHEAD_MIN
        self._names: SortedList[bytes] = SortedList()
        self._values: dict[bytes, bytes] = {}
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []

    def update(self, name: bytes, value: bytes | None) -> None:
        """Apply a write to a name; None deletes it."""
        values = self._values
        if value is None:
            if values.pop(name, None) is not None:
                self._names.remove(name)
        elif name in values:
            values[name] = value
        else:
            at = bisect_right(self._starts, name) - 1
            if at >= 0 and ((end := self._ends[at]) is None or name < end):
                values[name] = value
                self._names.add(name)

    def range(self, low: bytes, high: bytes | None, offset: int, limit: int, *, reverse: bool) -> Rows:
        """See `MemberMap.range`."""
        names, wanted = self._names, offset + limit
        if reverse:
            first = self._cover_down(low, high, wanted)
            begin, end = names.bisect_left(first), self._position(high) - offset
            begin = max(begin, end - limit)
        else:
            last = self._cover_up(low, high, wanted)
            begin, end = names.bisect_left(low) + offset, self._position(last)
            end = min(end, begin + limit)
        values = self._values
        return (
            [(name, values[name]) for name in names.islice(begin, end, reverse=reverse)]
            if begin < end
            else []
        )

    def _position(self, name: bytes | None) -> int:
        return len(self._names) if name is None else self._names.bisect_left(name)

    def _cover_up(self, low: bytes, high: bytes | None, wanted: int) -> bytes | None:
        """Cache the names from `low` up, as many as wanted or up to `high`.

        Return where the cached part ends.
        """
        starts, ends, names = self._starts, self._ends, self._names
        at, is_new = bisect_right(starts, low) - 1, False
        if at < 0 or ((end := ends[at]) is not None and end < low):
            at += 1
            starts.insert(at, low)
            ends.insert(at, low)
            is_new = True
        while (end := ends[at]) is not None and (high is None or end < high):
            missing = wanted - (names.bisect_left(end) - names.bisect_left(low))
            if missing <= 0:
                return end
            bound = starts[at + 1] if at + 1 < len(starts) else None
            if high is not None and (bound is None or high < bound):
                bound = high
            rows, at_end = self._read(end, bound, missing, new=is_new, reverse=False)
            is_new = False
            ends[at] = reached = bound if at_end else rows[-1][0] + b"\0"
            if at + 1 < len(starts) and starts[at + 1] == reached:
                ends[at] = ends[at + 1]
                del starts[at + 1], ends[at + 1]
        return high

    def _cover_down(self, low: bytes, high: bytes | None, wanted: int) -> bytes:
        """Cache the names from `high` down, as many as wanted or to `low`.

        Return where the cached part starts.
        """
        starts, ends, names = self._starts, self._ends, self._names
        at = (bisect_left(starts, high) if high is not None else len(starts)) - 1
        if at < 0 or ((end := ends[at]) is not None and (high is None or end < high)):
            at += 1
            if at == len(starts) or starts[at] != high:
                self._extend_down(at, high, low, wanted, new=True)
                at = (bisect_left(starts, high) if high is not None else len(starts)) - 1
        while starts[at] > low:
            missing = wanted - (self._position(high) - names.bisect_left(starts[at]))
            if missing <= 0:
                return starts[at]
            at = self._extend_down(at, starts[at], low, missing, new=False)
        return low

    def _extend_down(self, at: int, top: bytes | None, low: bytes, count: int, *, new: bool) -> int:
        """Read down from `top`, the start of an interval or the end of a new one.

        Return the interval's index.
        """
        starts, ends = self._starts, self._ends
        below = ends[at - 1] if at else None
        bound = low if below is None else max(low, below)
        rows, at_end = self._read(bound, top, count, new=new, reverse=True)
        reached = bound if at_end else rows[-1][0]
        if new:
            starts.insert(at, reached)
            ends.insert(at, top)
        else:
            starts[at] = reached
        if at and ends[at - 1] == reached:
            ends[at - 1] = ends[at]
            del starts[at], ends[at]
            return at - 1
        return at

    def _read(
        self, low: bytes, high: bytes | None, count: int, *, new: bool, reverse: bool
    ) -> tuple[Rows, bool]:
        """Read at least `count` names, if there are as many, and cache them."""
        ahead = READ_AHEAD_MIN
        if not new:
            ahead = self._ahead = min(2 * self._ahead, READ_AHEAD_MAX)
        rows, at_end = self._read_below(low, high, max(count, ahead), reverse=reverse)
        self._names.update(name for name, _ in rows)
        self._values.update(rows)
        return rows, at_end
