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
"""The value of a row's property.  Lists are represented as tuples and are never nested."""
Row: TypeAlias = dict[bytes, Value]

KEY: Final = b"__key"
VALUE_OVERHEAD_BYTES: Final = 64
_SORT_BLOCK: Final = 2048
_NUMBER_BYTES_MAX: Final = 1024
_Item = TypeVar("_Item")


def as_number(value: Value) -> float | None:
    """Convert a value to a number, or return None if it isn't numeric.  The empty string is 0."""
    if isinstance(value, bytes) and len(value) <= _NUMBER_BYTES_MAX and b"_" not in value:
        try:
            return float(value or 0)
        except ValueError:
            return None
    return value if isinstance(value, float) else None


def number_or_text(text: bytes) -> Value:
    return text if (number := as_number(text)) is None else number


def as_text(value: Value) -> bytes:
    """Return a string or a number as it appears in a reply.  Other values count as the empty string."""
    if isinstance(value, float):
        return (b"%d" if value.is_integer() and abs(value) < 2**63 else b"%.12g") % value
    return value if isinstance(value, bytes) else b""


def elements(value: Value) -> tuple[Value, ...]:
    """Return a value as a tuple: a list's elements, nothing for null, or else the value alone."""
    if isinstance(value, tuple):
        return value
    return () if value is None else (math.nan if value != value else value,)  # noqa: PLR0124 - NaN must be one key


def compare(left: Any, right: Any) -> int | None:
    """Compare two values and return -1, 0 or 1.

    Return None if a number is compared with a non-numeric value.  As in Redis, NaN equals every number.
    """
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


class TooManyRowsError(CommandError):
    """An aggregation needs more rows at once than it may hold."""


def check_rows(count: int) -> None:
    """Raise CommandError if `count` exceeds the row limit of an aggregation."""
    if count > AGGREGATE_ROWS_MAX:
        raise TooManyRowsError(
            f"ERR The aggregation needs more than {AGGREGATE_ROWS_MAX} rows; narrow the query"
        )


class AggregationMemory:
    """Memory accounting for one aggregation, and loop helpers that yield to the node's other work."""

    def __init__(self, pause: Callable[[], None], need: Callable[[int], None] = lambda _size: None) -> None:
        self.pause, self._need = pause, need
        self.used_bytes = 0

    def charge(self, value: _Item) -> _Item:
        """Add a value's size to the aggregation's memory use, and return the value."""
        self.pause()
        self.used_bytes += VALUE_OVERHEAD_BYTES + (len(value) if isinstance(value, bytes) else 0)
        self._need(self.used_bytes)
        for element in value if isinstance(value, tuple) else ():
            self.charge(element)
        return value

    def each(self, items: Iterable[_Item]) -> Iterator[_Item]:
        """Iterate over `items`, letting the node do other work in between."""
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
        """Empty a list incrementally, so that freeing its items doesn't stall the node."""
        deque(self.drain(items), maxlen=0)

    def sorted(
        self, items: list[_Item], key: Callable[[_Item], Any], *, reverse: bool = False
    ) -> list[_Item]:
        """Sort stably, in blocks, letting the node do other work in between."""
        remaining = self.each(items)
        blocks = [
            sorted(islice(remaining, _SORT_BLOCK), key=key, reverse=reverse)
            for _ in range(0, len(items), _SORT_BLOCK)
        ]
        return list(self.each(heapq.merge(*blocks, key=key, reverse=reverse)))
