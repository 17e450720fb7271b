"""Replays the records of one group in the order of the log, into its entries, base, term and vote.

Records are passed to a `GroupReplay` one by one.  `finish` checks that they make a complete log.  The rules:

- An entry truncates the group's log from its index on (Raft §5.3).
- A compaction discards the entries up to its index, a restore discards all.  Both set the group's *base*, the
  index and term of the last entry covered by a snapshot.
- A copy repeats an entry that is, or was, earlier in the log.  It truncates nothing.
- The last hard state sets the term and vote, whatever other records follow it.

Garbage collection removes the oldest segments after it has copied their live records to the end of the log.
So the log may start in the middle of a group's history, with entries whose predecessors follow later as
copies.  Until then these indexes are empty and the base may be unknown.  `finish` checks that nothing is
missing in the end.

Removed records never reappear, because the record that invalidates another one is later in the log, and
segments are removed only from the start.  So it is read whenever the invalid record is.  And an entry is
copied only while it is live.

Invariant: `addresses`, `lengths` and `terms` have one item for each index from `first_index` on.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from itertools import groupby, repeat

from redraft.raft.entry import EntryKind, HardState

NO_ADDRESS = -1
"""The address of a record that was never written."""

_EMPTY = (1 << 64) - 1  # This address marks an entry that has not been read yet.
_CONFIGURATION = int(EntryKind.CONFIGURATION)


class InvalidRecordError(Exception):
    """The records of a group are inconsistent.  The caller adds the group to the message."""


class GroupReplay:
    """The log of one group, as far as it was read."""

    __slots__ = (
        "_has_base",
        "addresses",
        "base_address",
        "base_term",
        "configurations",
        "first_index",
        "hard_state",
        "hard_state_address",
        "lengths",
        "run_starts",
        "run_terms",
        "terms",
    )

    def __init__(self) -> None:
        self.first_index = 1
        self.base_term = 0
        self.base_address = NO_ADDRESS
        self.hard_state = HardState()
        self.hard_state_address = NO_ADDRESS
        self.addresses = array("Q")
        self.lengths = array("I")
        self.terms = array("Q")
        self.configurations: list[int] = []
        # `finish` sets these to the first index and the term of each run of equal terms.
        self.run_starts: list[int] = []
        self.run_terms: list[int] = []
        self._has_base = False  # Without a compaction or restore, the log must start at entry 1.

    @property
    def last_index(self) -> int:
        """The index of the last entry replayed so far, or first_index - 1 if there is none."""
        return self.first_index + len(self.addresses) - 1

    def entry(self, address: int, length: int, kind: int, term: int, index: int) -> None:
        """Replay an entry, replacing any entries at or after its index."""
        position = index - self.first_index
        if position != len(self.addresses):
            position = self._position_of(index)
            self._truncate(position)
        self.addresses.append(address)
        self.lengths.append(length)
        self.terms.append(term)
        if kind == _CONFIGURATION:
            self.configurations.append(index)

    def copy(self, address: int, length: int, kind: int, term: int, index: int) -> None:
        """Replay a copy made by garbage collection, which fills or moves an entry but truncates nothing."""
        position = self._position_of(index)
        if position == len(self.addresses):
            self._append_empty(1)
        elif self.addresses[position] != _EMPTY:
            if (self.terms[position], self.lengths[position]) != (term, length):
                raise InvalidRecordError(f"the copy of entry {index} differs from the original")
            self.addresses[position] = address
            return
        self.addresses[position], self.lengths[position], self.terms[position] = address, length, term
        if kind == _CONFIGURATION:
            insort(self.configurations, index)

    def compact(self, address: int, term: int, index: int) -> None:
        """Replay a compaction up to `index`."""
        count = index + 1 - self.first_index
        if count < 0:
            self._position_of(index + 1)
        del self.addresses[: max(count, 0)], self.lengths[: max(count, 0)], self.terms[: max(count, 0)]
        del self.configurations[: bisect_right(self.configurations, index)]
        self._set_base(address, term, index)

    def restore(self, address: int, term: int, index: int) -> None:
        """Replay the replacement of the whole log by a snapshot."""
        self._truncate(0)
        self._set_base(address, term, index)

    def save(self, address: int, hard_state: HardState) -> None:
        """Replay a change of term or vote."""
        self.hard_state, self.hard_state_address = hard_state, address

    def finish(self) -> None:
        """Check that the log is complete.  Raises InvalidRecordError."""
        assert len(self.addresses) == len(self.lengths) == len(self.terms)
        index = self.first_index
        if not self._has_base and index != 1:
            raise InvalidRecordError(f"the entries before entry {index} are missing")
        if _EMPTY in self.addresses:
            raise InvalidRecordError(f"entry {index + self.addresses.index(_EMPTY)} is missing")
        starts, terms = [index - 1], [self.base_term]
        for term, run in groupby(self.terms):
            if term < terms[-1]:
                raise InvalidRecordError(f"the term decreases at entry {index}")
            if term > terms[-1]:
                starts.append(index)
                terms.append(term)
            index += sum(1 for _ in run)
        self.run_starts, self.run_terms = starts, terms

    def _position_of(self, index: int) -> int:
        """Return the array position of a log index, padding the arrays with empty entries if needed."""
        position = index - self.first_index
        if position < 0 and self._has_base:
            raise InvalidRecordError(f"entry {index} follows a compaction up to {self.first_index - 1}")
        if not self.addresses and not self._has_base:
            self.first_index = index
            return 0
        if position < 0:
            self._prepend_empty(-position)
            self.first_index = index
            return 0
        self._append_empty(position - len(self.addresses))
        return position

    def _prepend_empty(self, count: int) -> None:
        self.addresses = array("Q", repeat(_EMPTY, count)) + self.addresses
        self.lengths = array("I", bytes(4 * count)) + self.lengths
        self.terms = array("Q", bytes(8 * count)) + self.terms

    def _append_empty(self, count: int) -> None:
        if count > 0:
            self.addresses.extend(repeat(_EMPTY, count))
            self.lengths.extend(repeat(0, count))
            self.terms.extend(repeat(0, count))

    def _truncate(self, position: int) -> None:
        del self.addresses[position:], self.lengths[position:], self.terms[position:]
        del self.configurations[bisect_left(self.configurations, self.first_index + position) :]

    def _set_base(self, address: int, term: int, index: int) -> None:
        self.first_index, self.base_term, self.base_address = index + 1, term, address
        self._has_base = True
