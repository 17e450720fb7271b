"""An ordered map in memory: a dict of values by name, and a sorted list of the names.

Invariant: the sorted list is None or has exactly the names of `values`.  It is created when a range is read,
or when the map has become so large that sorting it later would block the node.  From then on it is kept up to
date.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, Generic, Self, TypeVar

from sortedcontainers import SortedList

Value = TypeVar("Value")

UNORDERED_MAX: Final = 512
"""Larger maps always have a sorted list."""

REBUILD_RATIO: Final = 8
"""The sorted list is rebuilt if more than one of so many names is deleted at once."""


class OrderedMap(Generic[Value]):
    """Maps names, which are bytes, to values."""

    __slots__ = ("_sorted", "values")

    def __init__(self) -> None:
        self._sorted: SortedList[bytes] | None = None
        self.values: dict[bytes, Value] = {}

    def __len__(self) -> int:
        return len(self.values)

    @property
    def sorted_names(self) -> SortedList[bytes]:
        """The names in order."""
        if self._sorted is None:
            self._sorted = SortedList(self.values)
        return self._sorted

    def store(self, name: bytes, value: Value) -> Value | None:
        """Store a value and return the old one."""
        values = self.values
        old = values.get(name)
        size = len(values)
        values[name] = value
        if len(values) != size:
            if self._sorted is not None:
                self._sorted.add(name)
            elif size >= UNORDERED_MAX:
                self._sorted = SortedList(values)
        return old

    def discard(self, name: bytes) -> Value | None:
        """Delete a name and return its value, or None."""
        old = self.values.pop(name, None)
        if old is not None and self._sorted is not None:
            self._sorted.remove(name)
        return old

    def store_many(self, names: Sequence[bytes], new: Sequence[Value]) -> None:
        """Store the values of distinct names."""
        values = self.values
        if self._sorted is not None:
            added = [name for name in names if name not in values]
            self._sorted.update(added)
        values.update(zip(names, new, strict=True))
        if self._sorted is None and len(values) > UNORDERED_MAX:
            self._sorted = SortedList(values)

    def discard_many(self, names: Sequence[bytes]) -> None:
        """Delete distinct names, which must exist."""
        values, in_order = self.values, self._sorted
        for name in names:
            del values[name]
        if in_order is None:
            return
        if len(names) * REBUILD_RATIO < len(in_order):
            for name in names:
                in_order.remove(name)
        else:
            self._sorted = SortedList(filter(values.__contains__, in_order))

    def copy_from(self, source: Self) -> None:
        """Replace the contents of this map by those of another one."""
        self.values = source.values.copy()
        self._sorted = source._sorted.copy() if source._sorted is not None else None

    def names(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[bytes]:
        """Return the names in [low, high); see `MemberMap.range`."""
        names = self.sorted_names
        first = names.bisect_left(low) if low else 0
        end = len(names) if high is None else names.bisect_left(high)
        if reverse:
            end -= offset
            first = first if limit is None else max(first, end - limit)
        else:
            first += offset
            end = end if limit is None else min(end, first + limit)
        return list(names.islice(first, end, reverse=reverse)) if first < end else []

    def first_names(self, low: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` names from `low` on, without creating the sorted list."""
        if self._sorted is not None:
            return list(islice(self._sorted.irange(low), limit))
        return sorted(name for name in self.values if name >= low)[:limit]

    def iterate(self, low: bytes, high: bytes | None, *, reverse: bool) -> Iterator[bytes]:
        """Yield the names in [low, high); the map must not change meanwhile."""
        names: Iterator[bytes] = self.sorted_names.irange(low, high, inclusive=(True, False), reverse=reverse)
        return names

    def count_names(self, low: bytes, high: bytes | None) -> int:
        """Return the number of names in [low, high)."""
        names = self.sorted_names
        first = names.bisect_left(low) if low else 0
        return max(0, (len(names) if high is None else names.bisect_left(high)) - first)

    def after(self, name: bytes | None, limit: int) -> list[bytes]:
        """Return up to `limit` names after `name`, or the first ones if it is None."""
        return list(islice(self.sorted_names.irange(name, inclusive=(name is None, True)), limit))

    def free(self, limit: int) -> int:
        """Free up to `limit` entries of a map that is not used any more; return how many."""
        self._sorted = None
        values = self.values
        count = min(limit, len(values))
        for _ in range(count):
            values.popitem()
        return count
