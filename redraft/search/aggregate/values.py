"""The values in the rows of an aggregation, and how they are converted, compared and counted."""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final, TypeAlias, TypeVar

from redraft.base.resp import CommandError
from redraft.search.model.limits import AGGREGATE_ROWS_MAX

Value: TypeAlias = "float | bytes | tuple[Value, ...] | None"
"""A tuple is a list of values, and contains no other tuples."""
Row: TypeAlias = dict[bytes, Value]

VALUE_OVERHEAD_BYTES: Final = 64
_SORT_BLOCK: Final = 2048
_NUMBER_BYTES_MAX: Final = 1024
_Item = TypeVar("_Item")


def as_number(value: Value) -> float | None:
    """Return a number, or the number that a string spells, or else None.  The empty string is 0."""
    if isinstance(value, bytes) and len(value) <= _NUMBER_BYTES_MAX and b"_" not in value:
        try:
            return float(value or 0)
        except ValueError:
            return None
    return value if isinstance(value, float) else None


def as_text(value: Value) -> bytes:
    """Return a string or a number as it appears in a reply.  Other values count as the empty string."""
    if isinstance(value, float):
        return (b"%d" if value.is_integer() and abs(value) < 2**63 else b"%.12g") % value
    return value if isinstance(value, bytes) else b""


def elements(value: Value) -> tuple[Value, ...]:
    """Return the elements of a list.  Null has none, and any other value is its own only element."""
    if isinstance(value, tuple):
        return value
    return () if value is None else (math.nan if value != value else value,)  # noqa: PLR0124 - NaN must be one key


def compare(left: Any, right: Any) -> int | None:
    """Return -1, 0 or 1, or None if only one value is a number.  As in Redis, NaN equals every number."""
    if left is None or right is None:
        return (left is not None) - (right is not None)
    if isinstance(left, tuple) and isinstance(right, tuple):
        return compare(left[0], right[0]) if left and right else bool(left) - bool(right)
    convert = as_number if isinstance(left, float) or isinstance(right, float) else as_text
    left, right = convert(left), convert(right)
    return None if left is None or right is None else int(left > right) - int(left < right)


def sort_key(name: bytes, is_descending: bool, row: Row) -> tuple[int, Value]:
    """Return a key that puts numbers before strings, and missing values last in either direction."""
    value = next(iter(elements(row.get(name))), None)
    if value is None or (isinstance(value, float) and math.isnan(value)):
        return (-1 if is_descending else 2), 0.0
    return isinstance(value, bytes), value


def check_rows(count: int) -> None:
    """Refuse an aggregation that needs too many rows."""
    if count > AGGREGATE_ROWS_MAX:
        raise CommandError(f"ERR The aggregation needs more than {AGGREGATE_ROWS_MAX} rows; narrow the query")


class Budget:
    """Counts the memory that one aggregation allocates, and lets the node do other work during its loops."""

    def __init__(self, pause: Callable[[], None], need: Callable[[int], None] = lambda _size: None) -> None:
        self.pause, self._need = pause, need
        self.used_bytes = 0

    def charge(self, value: _Item) -> _Item:
        """Count a value that the aggregation keeps, and return it."""
        self.pause()
        self.used_bytes += VALUE_OVERHEAD_BYTES + (len(value) if isinstance(value, bytes) else 0)
        self._need(self.used_bytes)
        for element in value if isinstance(value, tuple) else ():
            self.charge(element)
        return value

    def each(self, items: Iterable[_Item]) -> Iterator[_Item]:
        """Yield items, with pauses between them."""
        for item in items:
            self.pause()
            yield item

    def drain(self, items: list[_Item]) -> Iterator[_Item]:
        """Yield the items of a list while emptying it, so that they are not all freed at once."""
        items.reverse()
        while items:
            self.pause()
            yield items.pop()

    def discard(self, items: list[_Item]) -> None:
        """Free the items of a list, with pauses."""
        deque(self.drain(items), maxlen=0)

    def sorted(
        self, items: list[_Item], key: Callable[[_Item], Any], *, reverse: bool = False
    ) -> list[_Item]:
        """Sort stably, with pauses."""
        remaining = self.each(items)
        blocks = [
            sorted(islice(remaining, _SORT_BLOCK), key=key, reverse=reverse)
            for _ in range(0, len(items), _SORT_BLOCK)
        ]
        return list(self.each(heapq.merge(*blocks, key=key, reverse=reverse)))
