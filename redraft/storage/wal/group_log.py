"""One group's part of the node's log: its entries, term and vote.

Implements `redraft.raft.log_view.LogView`.

Memory holds each entry's address and the cumulative size of the data up to it (16 bytes per entry), the terms
as runs, and the indexes of configurations.  The newest entries are also cached as objects, as long as the
log's cache allows.  Changes are visible at once and durable later, when the log reports it.  An entry that is
not durable is always in memory.

On recovery, records take effect in the order in which they were written (`replay`).
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING

from redraft.accel.record import (
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    TYPE_COMPACT,
    TYPE_COPY,
    TYPE_ENTRY,
    TYPE_HARD_STATE,
    TYPE_RESTORE,
    records_verify,
)
from redraft.base.errors import CorruptionError
from redraft.raft.entry import Entry, EntryKind, HardState
from redraft.raft.log_view import CompactedError
from redraft.storage.wal.replay import NO_ADDRESS, GroupReplay

if TYPE_CHECKING:
    from redraft.storage.wal.entry_cache import EntryCache
    from redraft.storage.wal.pending_batch import PendingBatch
    from redraft.storage.wal.segment_index import Segment, SegmentIndex

ADDRESS_MAX = 1 << 62
"""A sentinel that is higher than any address in the log."""
ALL_BYTES = 1 << 62
"""The `bytes_max` for reading entries without a size limit."""

GAP_BYTES_MAX = 32 << 10
"""Two records with at most this many bytes of other groups between them are read together."""

_EVICTED = Entry(0, 0, 0, b"")
_ENTRIES = (TYPE_ENTRY, TYPE_COPY)
_CONFIGURATION = int(EntryKind.CONFIGURATION)


class GroupLog:
    """The log of one group; created by `WriteAheadLog.group`."""

    __slots__ = (
        "_addresses",
        "_base_address",
        "_batch",
        "_cache",
        "_cached",
        "_cached_first",
        "_configurations",
        "_data_end",
        "_data_ends",
        "_data_start",
        "_evicted",
        "_hard_state_address",
        "_run_starts",
        "_run_terms",
        "_segments",
        "first_index",
        "group",
        "hard_state",
        "last_index",
    )

    def __init__(self, group: int, batch: PendingBatch, cache: EntryCache, segments: SegmentIndex) -> None:
        self.group = group
        self.first_index = 1
        self.last_index = 0
        self.hard_state = HardState()
        self._batch = batch
        self._cache = cache
        self._segments = segments
        self._addresses = array("Q")
        self._data_ends = array("Q")  # Each entry has the cumulative data size through that entry.
        self._data_start = 0  # This is the cumulative size through first_index - 1.
        self._data_end = 0  # This is the cumulative size through the last entry.
        self._run_starts = [0]  # Each run of equal terms starts at one of these indexes.
        self._run_terms = [0]
        self._configurations: list[int] = []
        self._hard_state_address = NO_ADDRESS
        self._base_address = NO_ADDRESS  # The base is the last compaction or restore record.
        self._cached: list[Entry] = []
        self._evicted = 0  # This counts the evicted placeholders at the start of `_cached`.
        self._cached_first = 1  # This is the index of the first entry that is still cached.

    def term(self, index: int) -> int:
        """Return an entry's term; 0 for index 0 and above last_index.  Raises CompactedError."""
        if index > self.last_index:
            return 0
        starts = self._run_starts
        if index >= starts[-1]:
            return self._run_terms[-1]
        if index < starts[0]:
            raise CompactedError(f"group {self.group}: entry {index} is below {self.first_index}")
        return self._run_terms[bisect_right(starts, index) - 1]

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, first truncating the log from entries[0].index on."""
        first = entries[0].index
        if first <= self.last_index:
            self._truncate(first)
        assert first == self.last_index + 1, f"group {self.group}: {first} does not follow {self.last_index}"
        batch, group = self._batch, self.group
        before = total = self._data_end
        for entry in entries:
            term, index, kind, data = entry.term, entry.index, entry.kind, entry.data
            size = len(data)
            header = RECORD_HEADER.pack(0, 0, size, group, TYPE_ENTRY, kind, 0, 0, term, index)
            self._addresses.append(batch.add(header, data, size))
            total += size
            self._data_ends.append(total)
            if term != self._run_terms[-1]:
                assert term > self._run_terms[-1], f"group {group}: the term decreases at {index}"
                self._run_starts.append(index)
                self._run_terms.append(term)
            if kind == _CONFIGURATION:
                self._configurations.append(index)
        self._data_end = total
        self.last_index += len(entries)
        assert index == self.last_index, f"group {group}: indexes {first}..{index} are not dense"
        self._cached += entries
        self._cache.appended(self, self.last_index, len(entries), total - before)

    def save(self, hard_state: HardState) -> None:
        """Replace term and vote, in order with the appends."""
        assert hard_state.term >= self.hard_state.term, f"group {self.group}: the term decreases"
        self.hard_state = hard_state
        self._hard_state_address = self._write_marker(TYPE_HARD_STATE, *hard_state)

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`, which a durable snapshot covers; its term stays known.

        The change becomes durable in order with the appends.  Nothing happens if the entries were compacted
        before.
        """
        assert self.first_index - 1 <= index <= self.last_index, (
            f"group {self.group}: {index} is not in {self.first_index - 1}..{self.last_index}"
        )
        if index < self.first_index:
            return
        term = self.term(index)
        count = index + 1 - self.first_index
        if index >= self._cached_first:
            self._drop_cached(self._evicted + index + 1 - self._cached_first)
            self._cached_first = index + 1
        self._data_start = self._data_ends[count - 1]
        del self._addresses[:count]
        del self._data_ends[:count]
        del self._configurations[: bisect_right(self._configurations, index)]
        run = bisect_right(self._run_starts, index) - 1
        del self._run_starts[:run]
        del self._run_terms[:run]
        self._run_starts[0] = index
        self.first_index = index + 1
        self._base_address = self._write_marker(TYPE_COMPACT, term, index)

    def restore(self, index: int, term: int) -> None:
        """Replace the whole log by a snapshot that ends at (index, term); term and vote stay.

        The change becomes durable in order with the appends.  The log of a removed replica is emptied this
        way.
        """
        self._cache.truncated(self, 0, 0, 0)
        self._drop_cached(len(self._cached))
        del self._addresses[:], self._data_ends[:], self._configurations[:]
        self._data_start = self._data_end
        self._run_starts, self._run_terms = [index], [term]
        self.first_index = self._cached_first = index + 1
        self.last_index = index
        self._base_address = self._write_marker(TYPE_RESTORE, term, index)

    def slice(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Return entries of [low, high): at least one, then as many as fit into bytes_max of data.

        Entries that are not cached are read from disk, which may raise CorruptionError or StorageFailedError.
        """
        if low < self.first_index:
            raise CompactedError(f"group {self.group}: entry {low} is below {self.first_index}")
        assert low < high <= self.last_index + 1, f"group {self.group}: no entries {low}..{high - 1}"
        ends, position = self._data_ends, low - self.first_index
        limit = (ends[position - 1] if position else self._data_start) + bytes_max
        stop = bisect_right(ends, limit, position + 1, high - self.first_index) + self.first_index
        cached_first = self._cached_first
        if low >= cached_first:
            shift = self._evicted - cached_first
            return self._cached[low + shift : stop + shift]
        if stop <= cached_first:
            return self._read(low, stop)
        gone = self._evicted
        return self._read(low, cached_first) + self._cached[gone : gone + stop - cached_first]

    def configurations(self) -> list[int]:
        return self._configurations.copy()

    @property
    def bytes(self) -> int:
        return self._data_end - self._data_start

    def tail_index(self, bytes_min: int) -> int:
        return self.first_index - 1 + bisect_right(self._data_ends, self._data_end - bytes_min)

    def load(self, replayed: GroupReplay) -> None:
        """Initialize the group's log from the records that recovery replayed."""
        self.first_index, self.last_index = replayed.first_index, replayed.last_index
        self._cached_first = self.last_index + 1
        self._addresses = replayed.addresses
        self._data_ends = array("Q", accumulate(replayed.lengths))
        self._data_end = self._data_ends[-1] if self._data_ends else 0
        self._run_starts, self._run_terms = replayed.run_starts, replayed.run_terms
        self._configurations = replayed.configurations
        self.hard_state = replayed.hard_state
        self._hard_state_address = replayed.hard_state_address
        self._base_address = replayed.base_address

    def evict(self, index: int) -> int:
        """Remove durable entries up to `index` from memory.  Returns the memory that they used."""
        count = min(index, self.last_index) - self._cached_first + 1
        if count <= 0:
            return 0
        freed = self._data_bytes(self._cached_first, self._cached_first + count)
        gone = self._evicted
        self._cached[gone : gone + count] = [_EVICTED] * count
        gone += count
        if gone > len(self._cached) // 2:
            # Deleting from the front of a list moves all other items, so wait until half of them are evicted.
            del self._cached[:gone]
            gone = 0
        self._evicted = gone
        self._cached_first += count
        return self._cache.cost(count, freed)

    # ---- for the garbage collector ----

    @property
    def live_bytes(self) -> int:
        """The size of the live records: entries, term and vote, and the last compaction or restore."""
        marks = (self._hard_state_address != NO_ADDRESS) + (self._base_address != NO_ADDRESS)
        return self._data_end - self._data_start + RECORD_HEADER_BYTES * (len(self._addresses) + marks)

    def length(self, index: int) -> int:
        """Return the size of an entry's data."""
        return self._data_bytes(index, index + 1)

    def addresses(self, low: int, high: int) -> array[int]:
        """Return the addresses of the entries of [low, high)."""
        return self._addresses[low - self.first_index : high - self.first_index]

    def prefetch(self, low: int, high: int) -> bool:
        """Return whether the entries [low, high) are in memory, and start prefetching them if not."""
        extents = self._extents(low, max(low, min(high, self._cached_first)))
        cached = [self._segments.prefetch(segment, offset, length) for segment, offset, length, _ in extents]
        return all(cached)

    def copy(self, low: int, high: int) -> array[int]:
        """Write copies of the entries of [low, high) and return their addresses.

        The originals are used until `use_copies` is called, when the copies are durable.
        """
        batch, group, copies = self._batch, self.group, array("Q")
        for entry in self.slice(low, high, ALL_BYTES):
            size = len(entry.data)
            header = RECORD_HEADER.pack(
                0, 0, size, group, TYPE_COPY, entry.kind, 0, 0, entry.term, entry.index
            )
            copies.append(batch.add(header, entry.data, size))
        return copies

    def use_copies(self, low: int, old: array[int], new: array[int]) -> None:
        """Switch entries from `low` on to their durable copies, unless they were replaced meanwhile."""
        for index, (before, after) in enumerate(zip(old, new, strict=True), low):
            if self.first_index <= index <= self.last_index:
                position = index - self.first_index
                if self._addresses[position] == before:
                    self._addresses[position] = after

    def rewrite_state(self, below: int) -> int:
        """Rewrite the group's hard state and snapshot position, if their records lie before `below`.

        Both are current, so they can be written as ordinary records.  Returns the lowest address of the two
        records afterward.
        """
        if NO_ADDRESS < self._hard_state_address < below:
            self._hard_state_address = self._write_marker(TYPE_HARD_STATE, *self.hard_state)
        if NO_ADDRESS < self._base_address < below:
            index = self.first_index - 1
            self._base_address = self._write_marker(TYPE_COMPACT, self.term(index), index)
        addresses = [self._hard_state_address, self._base_address]
        return min((address for address in addresses if address != NO_ADDRESS), default=ADDRESS_MAX)

    # ---- internal ----

    def _truncate(self, index: int) -> None:
        assert index >= self.first_index, f"group {self.group}: {index} is compacted"
        keep = index - self.first_index
        cached_keep = self._evicted + max(index - self._cached_first, 0)
        dropped = len(self._cached) - cached_keep
        if dropped:
            freed = self._data_bytes(self.last_index + 1 - dropped, self.last_index + 1)
            self._cache.truncated(self, index, dropped, freed)
            del self._cached[cached_keep:]
        self._cached_first = min(self._cached_first, index)
        del self._addresses[keep:]
        del self._data_ends[keep:]
        self._data_end = self._data_ends[-1] if keep else self._data_start
        del self._configurations[bisect_left(self._configurations, index) :]
        while self._run_starts[-1] >= index:
            del self._run_starts[-1]
            del self._run_terms[-1]
        self.last_index = index - 1

    def _drop_cached(self, count: int) -> None:
        """Remove the first `count` items from the cached entries."""
        kept = count - self._evicted
        if kept > 0:
            freed = self._data_bytes(self._cached_first, self._cached_first + kept)
            self._cache.discard(self._cached[:count], kept, freed)
        del self._cached[:count]
        self._evicted = 0

    def _data_bytes(self, low: int, high: int) -> int:
        """Return the size of the data of the entries of [low, high)."""
        ends, low, high = self._data_ends, low - self.first_index, high - self.first_index
        return (ends[high - 1] if high else self._data_start) - (ends[low - 1] if low else self._data_start)

    def _write_marker(self, of_type: int, term: int, index: int) -> int:
        """Write a record without data and return its address."""
        header = RECORD_HEADER.pack(0, 0, 0, self.group, of_type, 0, 0, 0, term, index)
        return self._batch.add(header, b"", 0)

    def _extents(self, low: int, high: int) -> Iterator[tuple[Segment, int, int, list[int]]]:
        """Yield the reads for [low, high): segment, offset, length, and the records' relative offsets.

        Records close to each other are read together.
        """
        position = low - self.first_index
        addresses = self._addresses[position : high - self.first_index]
        ends = self._data_ends[position : high - self.first_index]
        before = self._data_ends[position - 1] if position else self._data_start
        lengths = [end - start for start, end in zip([before, *ends], ends, strict=False)]
        begin, count = 0, len(addresses)
        while begin < count:
            segment, offset = self._segments.locate(addresses[begin])
            segment_end = self._segments.end_of(segment)
            end = begin + 1
            expected = addresses[begin] + RECORD_HEADER_BYTES + lengths[begin]
            while end < count and addresses[end] < segment_end:
                # The gap may be negative, because a copied entry can lie after its successors.
                if not 0 <= addresses[end] - expected <= GAP_BYTES_MAX:
                    break
                expected = addresses[end] + RECORD_HEADER_BYTES + lengths[end]
                end += 1
            offsets = [address - addresses[begin] for address in addresses[begin:end]]
            yield segment, offset, expected - addresses[begin], offsets
            begin = end

    def _read(self, low: int, high: int) -> list[Entry]:
        """Read the entries of [low, high) from disk."""
        entries: list[Entry] = []
        for segment, offset, size, offsets in self._extents(low, high):
            window = self._segments.read(segment, offset, size)
            bad = records_verify(window, segment.seed, offsets)
            if bad >= 0:
                raise self._damaged(segment, offset + offsets[bad])
            for index, at in enumerate(offsets, low + len(entries)):
                _, _, length, group, of_type, kind, _, _, term, own_index = RECORD_HEADER.unpack_from(
                    window, at
                )
                if of_type not in _ENTRIES or (group, own_index, term) != (
                    self.group,
                    index,
                    self.term(index),
                ):
                    raise self._damaged(segment, offset + at)
                data = at + RECORD_HEADER_BYTES
                entries.append(Entry(term, index, kind, window[data : data + length]))
        return entries

    def _damaged(self, segment: Segment, offset: int) -> CorruptionError:
        path = self._segments.path(segment)
        return CorruptionError(f"{path} is damaged at offset {offset}, in an entry of group {self.group}")
