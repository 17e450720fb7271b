"""Limits the memory for cached log entries, across all groups.

The oldest entries are evicted first, whatever group they belong to.  An entry can be evicted only when it is
durable, because until then it cannot be read from disk.  So entries in flight may exceed the limit; their
number is limited elsewhere.

A compaction may discard a hundred thousand entries at once.  Freeing them all would cause a noticeable pause,
so they are kept here and freed gradually (`free_discarded`).
"""

from __future__ import annotations

from collections import deque
from typing import Protocol

from redraft.raft.entry import Entry

ENTRY_OVERHEAD_BYTES = 200
"""The memory overhead of a cached entry: its struct, its integers and the header of its bytes object."""


APPENDS_MAX = 1 << 15
"""The number of tracked appends above which the oldest entries are evicted, whatever their size.

Most of these appends may already be compacted.  They stay in the queue behind its oldest append, which may
belong to an idle group.
"""


class CachedLog(Protocol):
    """The log of a group, which holds its cached entries itself."""

    def evict(self, index: int) -> int:
        """Remove durable entries up to `index` from memory, and return the bytes that they used."""


class EntryCache:
    """Counts the cached entries of all groups and tells the groups what to evict.

    Appends are recorded in three parallel queues instead of one with objects, because Python's garbage
    collector scans every object that can refer to others, and stops the process meanwhile.
    """

    __slots__ = ("_discarded", "_last_indexes", "_limit", "_logs", "_sequences", "bytes", "next_sequence")

    def __init__(self, limit: int, next_sequence: int) -> None:
        self.bytes = 0
        self.next_sequence = next_sequence  # This is the pending batch's sequence number.
        self._limit = limit
        self._logs: deque[CachedLog] = deque()
        self._last_indexes: deque[int] = deque()
        """The index of the last entry of each append."""
        self._sequences: deque[int] = deque()
        """The sequence number of the batch that contains each append."""
        self._discarded: list[list[Entry]] = []

    def limit(self, bytes_max: int) -> None:
        """Set the cache's size limit, which takes effect at the next `evict`."""
        self._limit = bytes_max

    @staticmethod
    def cost(count: int, data_bytes: int) -> int:
        """Return the memory use of `count` entries with a total of `data_bytes` of data."""
        return data_bytes + count * ENTRY_OVERHEAD_BYTES

    def appended(self, log: CachedLog, index: int, count: int, data_bytes: int) -> None:
        """Record appended entries, the last one at `index`."""
        self.bytes += data_bytes + count * ENTRY_OVERHEAD_BYTES
        self._logs.append(log)
        self._last_indexes.append(index)
        self._sequences.append(self.next_sequence)

    def truncated(self, log: CachedLog, index: int, count: int, data_bytes: int) -> None:
        """Account for a truncation at `index`, and keep older appends from evicting the new entries."""
        self.bytes -= self.cost(count, data_bytes)
        appends = zip(self._logs, self._last_indexes, strict=True)
        self._last_indexes = deque(
            [index - 1 if of is log and last >= index else last for of, last in appends]
        )

    def discard(self, entries: list[Entry], count: int, data_bytes: int) -> None:
        """Subtract `count` entries that a compaction discards, and keep them for `free_discarded`."""
        self.bytes -= self.cost(count, data_bytes)
        self._discarded.append(entries)

    def free_discarded(self, count: int) -> None:
        """Free up to `count` discarded entries."""
        discarded = self._discarded
        while discarded and count > 0:
            taken = min(count, len(discarded[-1]))
            del discarded[-1][-taken:]
            count -= taken
            if not discarded[-1]:
                discarded.pop()

    def evict(self, durable: int) -> None:
        """Evict the oldest durable entries while the limits are exceeded."""
        logs, sequences = self._logs, self._sequences
        while logs and (self.bytes > self._limit or len(logs) > APPENDS_MAX):
            if sequences[0] > durable:
                break
            sequences.popleft()
            self.bytes -= logs.popleft().evict(self._last_indexes.popleft())
