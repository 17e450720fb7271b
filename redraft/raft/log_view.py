"""The interface of a log as the core needs it, and how Raft compares two logs.

`redraft.storage.wal` implements the interface on disk, the tests in memory.  Invariants: indexes are dense,
terms never decrease along the log, and appended entries are readable at once and durable later.  The core
never waits for the disk: messages that need a durable log go into `Output.messages_after_sync`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from redraft.raft.entry import Entry, HardState


class CompactedError(Exception):
    """The requested entry has been compacted out of the log, and only a snapshot covers it."""


class LogView(Protocol):
    """The log of one group as the core sees it."""

    @property
    def first_index(self) -> int:
        """The index of the first entry that has not been compacted, which is 1 in a new log."""

    @property
    def last_index(self) -> int:
        """The index of the last entry, which is 0 in a new log."""

    @property
    def hard_state(self) -> HardState:
        """The most recently saved term and vote."""

    def term(self, index: int) -> int:
        """Return the term of the entry at `index`, or 0 for index 0 and beyond the end of the log.

        The term of the snapshot's last entry, first_index - 1, is known too.  Earlier indexes raise
        CompactedError.
        """

    def slice(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Return as many entries of [low, high) as fit in `bytes_max` of data, but at least one.

        Raises CompactedError when low < first_index.
        """

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, first truncating the log from entries[0].index on."""

    def save(self, hard_state: HardState) -> None:
        """Replace the term and vote.  The change becomes durable in order with the appends."""

    def configurations(self) -> list[int]:
        """Return the indexes of the log's configuration entries, in ascending order."""

    @property
    def bytes(self) -> int:
        """The total size of the data of the log's entries."""

    def tail_index(self, bytes_min: int) -> int:
        """Return the last index that is followed by at least `bytes_min` of data, or else first_index - 1."""

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`, which a durable snapshot covers.

        `index` is at least first_index - 1.  first_index becomes index + 1, and term(index) stays known.  The
        change becomes durable in order with the appends.
        """

    def restore(self, index: int, term: int) -> None:
        """Replace the whole log with a snapshot that ends at (index, term).

        first_index becomes index + 1, last_index becomes index, term(index) is `term`; the hard state stays.
        A removed replica discards its entries this way.  It keeps the position of its commit_index
        (`Raft.retire`) and, permanently, its term and vote.  The change becomes durable in order with the
        appends.
        """


def is_up_to_date(log: LogView, last_index: int, last_term: int) -> bool:
    """Return whether a log ending at (last_index, last_term) is at least as up to date as `log` (§5.4.1)."""
    own_index = log.last_index
    own_term = log.term(own_index)
    return last_term > own_term or (last_term == own_term and last_index >= own_index)


def matches_term(log: LogView, index: int, term: int) -> bool:
    """Return whether the log contains the entry (index, term), and so matches a snapshot that ends there.

    `index` is at least first_index - 1.  If the log does not match, it must be replaced with `restore`.
    """
    return index <= log.last_index and log.term(index) == term


def find_conflict_by_term(log: LogView, index: int, term: int, floor: int) -> tuple[int, int]:
    """Return the last (index, term) of the log at or below `index` whose term is not above `term`.

    The search ends at `floor`, and at first_index - 1 where the log is compacted, whatever the term there.

    Leader and follower use it to skip a whole term after a rejected append (the optimization in Raft §5.3):
    where one log has an entry of an older term, the other cannot match with an entry of a newer one.  A
    follower's floor is its commit_index, up to which all logs match.
    """
    index = min(index, log.last_index)
    floor = max(floor, log.first_index - 1)
    while index > floor:
        found = log.term(index)
        if found <= term:
            return index, found
        index -= 1
    return floor, log.term(floor)
