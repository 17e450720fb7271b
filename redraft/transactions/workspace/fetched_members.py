"""Remembers the members of a collection that an attempt has fetched, and decides what to fetch ahead.

Each job of a batch that pops from a collection needs the next member.  A miss therefore also fetches the
neighboring members, in proportion to the number of jobs that have had it.  A loop in one job misses again
and again, and gets twice as many members each time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final

from redraft.base.limits import SCRIPT_BATCH_BYTES
from redraft.commands.sorted_sets.sorted_set import SCORE_PREFIX, SortedSet
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.overlay import Member
from redraft.storage.engine.value_record import HASH, LIST, SET, STREAM, ZSET, collection_size, type_of

AHEAD_PER_MISS: Final = 8
"""How many more members each read that has missed asks for."""
EVERYTHING: Final[Bounds] = b"", None

Range = tuple[Bounds, int, int | None, bool]
"""The bounds, offset, limit and direction of `MemberMap.range`."""


class FetchedMembers:
    """What is known of one collection as of a view's index."""

    def __init__(self, record: bytes) -> None:
        self.record, self._type = record, type_of(record)
        self.values: dict[bytes, bytes | None] = {}
        self._window = 0
        self._spans: list[tuple[bytes, bytes | None, list[Member]]] = []
        """The bounds of the ranges whose members are all known, and those members in ascending order."""

    @property
    def is_sparse(self) -> bool:
        """Whether commands ask for members that may not exist.  The record of a list tells which do."""
        return self._type in {HASH, SET, ZSET, STREAM}

    def add_range(self, asked: Range, found: Sequence[Sequence[bytes]]) -> None:
        (low, high), offset, limit, reverse = asked
        members = sorted([(name, value) for name, value in found])
        self.values.update(members)
        if self._type == ZSET and low >= SCORE_PREFIX:
            columns = [name for name, _ in members], [value for _, value in members]
            self.values.update(zip(*SortedSet.indexed(columns), strict=True))
        if offset or limit == 0:
            return
        if len(members) == limit:
            low, high = (members[0][0], high) if reverse else (low, members[-1][0] + b"\0")
        self._spans.insert(0, (low, high, members))

    def unknown(self, names: Sequence[bytes]) -> list[bytes]:
        """Return the names that are neither in `values` nor known to be absent."""
        return [
            name for name in names if name not in self.values and self.range((name, name + b"\0")) is None
        ]

    def range(
        self, bounds: Bounds, offset: int = 0, limit: int | None = None, reverse: bool = False
    ) -> list[Member] | None:
        """Return a range, or None if it isn't known."""
        low, high = bounds
        for first, last, members in self._spans:
            has_low, has_high = first <= low, last is None or (high is not None and high <= last)
            if has_high if reverse else has_low:
                end = len(members) if high is None else bisect_left(members, (high,))
                places = range(bisect_left(members, (low,)), end)[:: -1 if reverse else 1][offset:][:limit]
                if (has_low and has_high) or len(places) == limit:
                    return list(map(members.__getitem__, places))
        return None

    def ahead_of(self, missed: Range, misses: int, *, is_loop: bool) -> Iterator[Range]:
        """Yield the ranges to fetch together with one that several reads may have missed."""
        (low, high), offset, limit, reverse = missed
        count, size = collection_size(self.record)
        wanted = AHEAD_PER_MISS * misses
        if is_loop:
            wanted = self._window = min(max(wanted, 2 * self._window), count + 1)
        more = min(wanted, SCRIPT_BATCH_BYTES // 4 * count // (size + 1))
        if self._type == LIST and more:
            yield (low, None), 0, more, False
            yield (b"", high), 0, more, True
        elif limit and offset + limit < more:
            yield (low, high), 0, more, reverse
