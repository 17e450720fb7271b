"""A log in memory with a slow disk: a crash loses unsynced records from some point on.

`crash` returns the log that a restart finds.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from redraft.raft.entry import Entry, EntryKind, HardState
from redraft.raft.log_view import CompactedError


class Base(NamedTuple):
    """A snapshot replaced the entries up to `index`, or with `whole` the complete log."""

    index: int  # type: ignore[assignment]  # the paper's name
    term: int
    whole: bool


Record = tuple[Entry, ...] | HardState | Base
_CONFIGURATION = EntryKind.CONFIGURATION


class MemoryLog:
    """A LogView.  `flush` returns a sequence number, up to which `sync` makes everything durable."""

    def __init__(
        self,
        entries: Sequence[Entry] = (),
        hard_state: HardState | None = None,
        base: tuple[int, int] = (0, 0),
    ) -> None:
        """Start with durable entries after a snapshot at `base` (index, term)."""
        base_index, self.base_term = base
        self.first_index = base_index + 1
        self.entries = list(entries)
        last_term = entries[-1].term if entries else self.base_term
        self.hard_state = hard_state or HardState(last_term)
        self.durable_base = base
        self.durable_entries = list(entries)
        self.durable_hard_state = self.hard_state
        self._waiting: list[Record] = []
        self._lsn = 0
        self._durable_lsn = 0

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1

    def term(self, index: int) -> int:
        if index > self.last_index:
            return 0
        if index < self.first_index - 1:
            raise CompactedError(index)
        return self.entries[index - self.first_index].term if index >= self.first_index else self.base_term

    def slice(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        if low < self.first_index:
            raise CompactedError(low)
        taken: list[Entry] = []
        size = 0
        for entry in self.entries[low - self.first_index : high - self.first_index]:
            size += len(entry.data)
            if taken and size > bytes_max:
                break
            taken.append(entry)
        return taken

    def append(self, entries: Sequence[Entry]) -> None:
        first = entries[0].index
        assert self.first_index <= first <= self.last_index + 1, "a hole in the log"
        assert [entry.index for entry in entries] == list(range(first, first + len(entries)))
        assert entries[0].term >= self.term(first - 1), "terms fall along the log"
        del self.entries[first - self.first_index :]
        self.entries.extend(entries)
        self._write(tuple(entries))

    def save(self, hard_state: HardState) -> None:
        assert hard_state.term >= self.hard_state.term, "the term falls"
        self.hard_state = hard_state
        self._write(hard_state)

    def _write(self, record: Record) -> None:
        self._waiting.append(record)
        self._lsn += 1

    @property
    def bytes(self) -> int:
        return sum(len(entry.data) for entry in self.entries)

    def tail_index(self, bytes_min: int) -> int:
        index = self.last_index
        while bytes_min > 0 and index >= self.first_index:
            bytes_min -= len(self.entries[index - self.first_index].data)
            index -= 1
        return index

    def configurations(self) -> list[int]:
        return [entry.index for entry in self.entries if entry.kind == _CONFIGURATION]

    def compact(self, index: int) -> None:
        assert self.first_index - 1 <= index <= self.last_index, "compacted up to what is not there"
        self.base_term = self.term(index)
        del self.entries[: index + 1 - self.first_index]
        self.first_index = index + 1
        self._write(Base(index, self.base_term, whole=False))

    def restore(self, index: int, term: int) -> None:
        self.entries.clear()
        self.first_index, self.base_term = index + 1, term
        self._write(Base(index, term, whole=True))

    def flush(self) -> int:
        return self._lsn

    def sync(self, lsn: int) -> None:
        """Make all records up to lsn durable."""
        for record in self._waiting[: max(0, lsn - self._durable_lsn)]:
            first = self.durable_base[0] + 1
            if isinstance(record, HardState):
                self.durable_hard_state = record
            elif isinstance(record, Base):
                gone = len(self.durable_entries) if record.whole else record.index + 1 - first
                del self.durable_entries[:gone]
                self.durable_base = (record.index, record.term)
            else:
                del self.durable_entries[record[0].index - first :]
                self.durable_entries.extend(record)
        del self._waiting[: max(0, lsn - self._durable_lsn)]
        self._durable_lsn = max(self._durable_lsn, lsn)

    @property
    def unsynced(self) -> int:
        """Number of records that a crash may lose."""
        return len(self._waiting)

    def crash(self, kept: int) -> MemoryLog:
        """Return the log after a crash: all synced records, and the first `kept` others."""
        self.sync(self._durable_lsn + kept)
        return MemoryLog(self.durable_entries, self.durable_hard_state, self.durable_base)
