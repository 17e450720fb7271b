"""A sorted map from keys, tags or numbers to the rows that contain them.

The map is divided into pages, so no insertion has to move or rehash much at once.  A value that occurs in
only one row costs 20 bytes besides its own object.

The map may change during an iteration, which then still meets every unchanged pair exactly once.
"""

from __future__ import annotations

import ctypes
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress
from sys import getsizeof
from typing import Any, Final, NamedTuple

from pyroaring import BitMap

from redraft.search.index.chunks import Chunks, until_end

PAGE_VALUES: Final = 1024
VALUE_BYTES: Final = 32
"""The estimated overhead of a value in its page, including spare capacity and allocator rounding."""
BITMAP_BYTES: Final = 200
CONTAINER_ROWS: Final = 1 << 16

_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def untracked(items: list[Any]) -> list[Any]:
    """Hide a list that can't be part of a cycle from the garbage collector, which would visit every item."""
    _untrack(items)
    return items


def bytes_to_add(bitmaps: Sequence[BitMap], row: int) -> int:
    """Estimate the bytes needed to add a row to Roaring bitmaps, each of which may need a new container."""
    first, size = row - row % CONTAINER_ROWS, 0
    end = first + CONTAINER_ROWS
    for bitmap in bitmaps:
        size += 3 if first <= bitmap.max() < end or bitmap.range_cardinality(first, end) else 80
    return size


def bitmaps_bytes(bitmaps: list[BitMap], end: int) -> int:
    """Return the sum of the estimates that `SortedRows.add` makes for bitmaps whose rows are below `end`."""
    containers = count = len(bitmaps)
    if end > CONTAINER_ROWS:
        spans = (BitMap(range(first, first + CONTAINER_ROWS)) for first in range(0, end, CONTAINER_ROWS))
        containers = sum(sum(map(span.intersect, bitmaps)) for span in spans)
    return BITMAP_BYTES * count + 3 * (sum(map(len, bitmaps)) - containers) + 80 * (containers - count)


class _Page(NamedTuple):
    values: list[Any]
    rows: array[int]
    """One representative row for each value."""
    shared: list[BitMap | None]
    """The bitmap of all rows for each value, or None if the value occurs in only one row."""

    @classmethod
    def of(cls, values: Iterable[Any], rows: Iterable[Any], shared: Iterable[Any]) -> _Page:
        return cls(untracked(list(values)), array("I", rows), untracked(list(shared)))

    @property
    def memory_bytes(self) -> int:
        size = sum(map(getsizeof, self.values)) + VALUE_BYTES * len(self.values)
        bitmaps = list(filter(None, self.shared))
        return size + bitmaps_bytes(bitmaps, max(map(BitMap.max, bitmaps), default=0) + 1)

    def without(self, unwanted: BitMap) -> _Page:
        """Return a copy that lacks some rows, and has its own bitmaps."""
        rows, shared, stays = self.rows[:], self.shared[:], [row not in unwanted for row in self.rows]
        for at, bitmap in enumerate(shared):
            if bitmap is not None and (rest := bitmap - unwanted):
                rows[at], shared[at], stays[at] = rest.min(), rest if len(rest) > 1 else None, True
        return _Page.of(*(compress(each, stays) for each in (self.values, rows, shared)))


class SortedRows:
    """Maps values of one type to rows.  Callers must not change the bitmaps that it returns."""

    def __init__(self) -> None:
        self.pages = [_Page.of((), (), ())]
        self._starts: list[Any] = []
        """The lower bound of each page except the first."""
        self._borrowed: set[int] = set()
        """The ids of the pages that a twin may also have."""
        self.memory_bytes = 0

    def _find(self, value: Any) -> tuple[_Page, int, bool]:
        page = self.pages[bisect_right(self._starts, value)]
        at = bisect_left(page.values, value)
        return page, at, at < len(page.values) and page.values[at] == value

    def row_of(self, value: Any) -> int | None:
        """Return any row that contains `value`, or None if no row does."""
        values, rows, _ = self.pages[bisect_right(self._starts, value)]
        at = bisect_left(values, value)
        return rows[at] if at < len(values) and values[at] == value else None

    def rows_of(self, value: Any) -> BitMap:
        page, at, exists = self._find(value)
        return (page.shared[at] or BitMap((page.rows[at],))) if exists else BitMap()

    def add(self, value: Any, row: int) -> Any:
        """Add a new (value, row) pair.  Return the stored copy of the value, which the caller can share."""
        if self._borrowed:
            self._own_page_of(value)
        values, rows, shared = self.pages[bisect_right(self._starts, value)]
        if (at := bisect_left(values, value)) < len(values) and values[at] == value:
            if (bitmap := shared[at]) is None:
                bitmap = shared[at] = BitMap((rows[at],))
                self.memory_bytes += BITMAP_BYTES
            self.memory_bytes += bytes_to_add((bitmap,), row)
            bitmap.add(row)
            return values[at]
        values.insert(at, value)
        rows.insert(at, row)
        shared.insert(at, None)
        self.memory_bytes += getsizeof(value) + VALUE_BYTES
        if len(values) > PAGE_VALUES:
            number, half = bisect_right(self._starts, value), len(values) // 2
            self._starts.insert(number, values[half])
            self.pages[number : number + 1] = [
                _Page(untracked(values[part]), rows[part], untracked(shared[part]))
                for part in (slice(half), slice(half, None))
            ]
        return value

    def remove(self, value: Any, row: int) -> None:
        """Remove a (value, row) pair, which must exist."""
        if self._borrowed:
            self._own_page_of(value)
        (values, rows, shared), at, exists = self._find(value)
        assert exists
        if (bitmap := shared[at]) is not None:
            bitmap.remove(row)
            rows[at] = bitmap.min()
            self.memory_bytes -= bytes_to_add((bitmap,), row)
            if len(bitmap) == 1:
                shared[at] = None
                self.memory_bytes -= BITMAP_BYTES
            return
        self.memory_bytes -= getsizeof(values[at]) + VALUE_BYTES
        del values[at], rows[at], shared[at]
        if not values:
            self._remove_page(bisect_right(self._starts, value))

    def _remove_page(self, number: int) -> None:
        if self._starts:
            del self.pages[number], self._starts[max(0, number - 1)]

    def pages_between(self, low: Any, high: Any) -> range:
        """Return the numbers of the pages that may have values in a closed range."""
        return range(bisect_right(self._starts, low), bisect_right(self._starts, high) + 1)

    def between(self, low: Any, high: Any, pause: Callable[[], None]) -> BitMap:
        """Return the rows that have a value in a closed range."""
        found = BitMap()
        for (values, rows, shared), first in self._pages_from(low):
            if values and values[0] > high:
                break
            part = slice(first, bisect_right(values, high))
            found |= BitMap.union(BitMap(rows[part]), *filter(None, shared[part]))
            pause()
        return found

    def irange(self, minimum: Any) -> Iterator[Any]:
        """Yield the values that are at least `minimum` in order, like `SortedList.irange`."""
        for page, first in self._pages_from(minimum):
            yield from page.values[first:]

    def walk(self, pause: Callable[[], None], *, reverse: bool) -> Iterator[tuple[int, BitMap | None]]:
        """Yield (row, bitmap) for each value in order.  The bitmap is None if the value has only one row."""
        for page, at in self._pages_backward() if reverse else self._pages_from(None):
            part = slice(at, None, -1 if reverse else 1)
            yield from zip(page.rows[part], page.shared[part], strict=True)
            pause()

    def _pages_from(self, low: Any) -> Iterator[tuple[_Page, int]]:
        """Yield each page with the index of its first unvisited value.  None starts at the beginning."""
        while True:
            number = 0 if low is None else bisect_right(self._starts, low)
            page, following = self.pages[number], self._starts[number : number + 1]
            yield page, 0 if low is None else bisect_left(page.values, low)
            if not following:
                return
            (low,) = following

    def _pages_backward(self) -> Iterator[tuple[_Page, int]]:
        """Yield each page with the index of its last unvisited value."""
        number, end = len(self._starts), len(self.pages[-1].values)
        while True:
            start = self._starts[number - 1] if number else None
            if end:
                yield self.pages[number], end - 1
            if start is None:
                return
            number = bisect_left(self._starts, start)
            end = bisect_left(self.pages[number].values, start)

    def twin(self) -> SortedRows:
        other = SortedRows()
        other.pages, other._starts, other.memory_bytes = self.pages[:], self._starts[:], self.memory_bytes
        self._borrowed = set(map(id, self.pages))
        other._borrowed = self._borrowed.copy()
        return other

    def _own_page_of(self, value: Any) -> None:
        number = bisect_right(self._starts, value)
        if id(page := self.pages[number]) in self._borrowed:
            self._borrowed.remove(id(page))
            self.pages[number] = page.without(BitMap())

    def shed(self, rows: BitMap) -> Iterator[None]:
        for page, _ in self._pages_from(None):
            number = bisect_right(self._starts, page.values[0]) if page.values else 0
            self._borrowed.discard(id(page))
            rest = self.pages[number] = page.without(rows)
            self.memory_bytes += rest.memory_bytes - page.memory_bytes
            if not rest.values:
                self._remove_page(number)
            yield

    def dump(self) -> Chunks:
        for values, rows, shared in self.pages:
            yield values, rows.tobytes(), [each and each.serialize() for each in shared]
        yield None

    def load(self, chunks: Chunks) -> None:
        for values, rows, shared in until_end(chunks):
            page = _Page.of(values, rows, [each and BitMap.deserialize(each) for each in shared])
            if self.pages[0].values:
                self._starts.append(values[0])
                self.pages.append(page)
            else:
                self.pages[0] = page
            self.memory_bytes += page.memory_bytes
