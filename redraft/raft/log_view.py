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
    """The index was compacted: only a snapshot covers it."""


class LogView(Protocol):
    """The log of one group as the core sees it."""

    @property
    def first_index(self) -> int:
        """Index of the first entry present; entries below it are compacted.  1 in a new log."""

    @property
    def last_index(self) -> int:
        """Index of the last entry; 0 in a new log."""

    @property
    def hard_state(self) -> HardState:
        """Term and vote as last saved."""

    def term(self, index: int) -> int:
        """Term of the entry at `index`; 0 for index 0 and above last_index.

        Also known for first_index - 1, the snapshot's last entry.  Raises CompactedError below that.
        """

    def slice(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Entries of [low, high): at least one, then as many as fit into bytes_max of data.

        Raises CompactedError when low < first_index.
        """

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, first truncating the log from entries[0].index on."""

    def save(self, hard_state: HardState) -> None:
        """Replace term and vote.  Becomes durable in order with the appends."""

    def configurations(self) -> list[int]:
        """Indexes of the EntryKind.CONFIGURATION entries present, ascending."""

    @property
    def bytes(self) -> int:
        """Size of the data of all entries present."""

    def tail_index(self, bytes_min: int) -> int:
        """The last index that is followed by at least `bytes_min` bytes of data; else first_index - 1."""

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`, which a durable snapshot covers.

        `index` is at least first_index - 1.  first_index becomes index + 1, and term(index) stays known.
        Becomes durable in order with the appends.
        """

    def restore(self, index: int, term: int) -> None:
        """Replace the whole log by a snapshot that ends at (index, term).

        first_index becomes index + 1, last_index becomes index, term(index) is `term`; the hard state stays.
        A removed replica discards its entries this way.  It keeps the position of its commit_index
        (`Raft.retire`) and, for good, its term and vote.  Becomes durable in order with the appends.
        """


def is_up_to_date(log: LogView, last_index: int, last_term: int) -> bool:
    """Whether a log that ends in (last_index, last_term) is at least as up-to-date as `log` (Raft §5.4.1)."""
    own_index = log.last_index
    own_term = log.term(own_index)
    return last_term > own_term or (last_term == own_term and last_index >= own_index)


def matches_term(log: LogView, index: int, term: int) -> bool:
    """Whether the log has the entry (index, term), and so matches a snapshot that ends there.

    `index` is at least first_index - 1.  If the log does not match, it must be replaced: `restore`.
    """
    return index <= log.last_index and log.term(index) == term


def find_conflict_by_term(log: LogView, index: int, term: int, floor: int) -> tuple[int, int]:
    """The last (index, term) of the log at or below `index` whose term is not above `term`.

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
