"""Timelines, which tell apart two logs that have different entries at the same index and term.

Raft rules that out only while disks never go back in time and are never cloned.  Both are followed by an
election, so each leadership begins a *timeline* with a random ID.  Two logs that have the same timeline at an
index are equal up to that index.  See docs/internals/backup.md.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec


class Timeline(NamedTuple):
    """The entries from index `first` up to the next timeline.  `term` is 0 if the ID is not random."""

    first: int
    id: int
    term: int = 0


ORIGIN: Final = Timeline(0, 0)
"""The timeline of all entries from before the semantics of release 0.5."""


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A log index, and the ID of the timeline that it belongs to."""

    index: int
    timeline: int


class History(msgspec.Struct, frozen=True, array_like=True):
    """The latest timelines of a log, oldest first, and the index that the log has reached."""

    last_index: int
    timelines: tuple[Timeline, ...] = (ORIGIN,)

    @property
    def end(self) -> Position:
        return Position(self.last_index, self.timelines[-1].id)

    def timeline_at(self, index: int) -> int | None:
        """Return the ID of an entry's timeline, or None if it is forgotten or the log ends before it."""
        count = self._begun_by(index)
        return self.timelines[count - 1].id if count and index <= self.last_index else None

    def contains(self, position: Position) -> bool:
        return self.timeline_at(position.index) == position.timeline

    def through(self, index: int) -> History:
        """Return the history as it was at an index, whose timeline must not be forgotten."""
        return History(index, self.timelines[: self._begun_by(index)])

    def since(self, index: int) -> History:
        """Return the history without the timelines that ended before an index."""
        return History(self.last_index, self.timelines[max(self._begun_by(index) - 1, 0) :])

    def contradicts(self, other: History) -> bool:
        """Return whether two logs are known to differ at an index that both have reached."""
        index = min(self.last_index, other.last_index)
        return len({self.timeline_at(index), other.timeline_at(index)} - {None}) > 1

    def shared_index(self, other: History) -> int:
        """Return the last index up to which two logs are known to be equal, or 0."""
        ours, theirs = self._last_indexes(), other._last_indexes()
        return max((min(ours[each], theirs[each]) for each in ours.keys() & theirs.keys()), default=0)

    def _last_indexes(self) -> dict[int, int]:
        lasts = [*(each.first - 1 for each in self.timelines[1:]), self.last_index]
        return {each.id: last for each, last in zip(self.timelines, lasts, strict=True)}

    def _begun_by(self, index: int) -> int:
        return bisect_right(self.timelines, index, key=attrgetter("first"))
