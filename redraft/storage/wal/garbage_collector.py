"""Garbage collection of the log: live records are copied out of the oldest segments, which are then removed.

A *collection* has a boundary address, before which the log is to be removed.  It goes through the records of
every group, a limited number per step, and copies those before the boundary to the end of the log.  Then it
writes an OLDEST record, which tells where the log starts from now on.  When that record is durable, the
segments before that position are removed.

A crash at any point is harmless (recovery is in `recovery` and `replay`):
- No file is removed before the OLDEST record is durable.  Until then copies only repeat what is in the log.
- Every live record before the boundary was copied, or became obsolete, before the OLDEST record was written.
  Batches are read in sequence, so whenever the OLDEST record can be read, so can the copies.
- Segments are removed only from the start of the log.  A record that invalidates another one, be it an
  overwriting entry, a compaction or a newer vote, is later in the log, so it is never removed first.

A collection starts when the closed segments take more than LIVE_FACTOR times the live bytes.  So one pass
over the log copies the live bytes once and frees at least as much.

The log calls `step` once per tick, and nothing here blocks.  Writes never wait for the collector either: if
they outrun its largest steps, garbage accumulates until it catches up.
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from redraft.accel.record import RECORD_HEADER, RECORD_HEADER_BYTES, TYPE_OLDEST
from redraft.storage.wal.entry_cache import EntryCache
from redraft.storage.wal.group_log import GroupLog
from redraft.storage.wal.pending_batch import PendingBatch
from redraft.storage.wal.segment_index import Segment, SegmentIndex

LIVE_FACTOR = 2
"""Closed segments may take this many times the live bytes, plus half a segment."""
CLOSED_SEGMENTS_MAX = 16
"""The number of closed segments that triggers a collection, since restarts leave small segments behind.

It rises by LIVE_FACTOR for each segment that the live bytes would fill.
"""
COLLECTION_DIVISOR = 8
"""A collection covers 1/COLLECTION_DIVISOR of the closed segments, but at least one segment.

This limits the extra disk space for copies.
"""
ADDRESSES_MAX = 20_000
"""The number of entry addresses that one collection step checks, in a fraction of a millisecond."""
CHUNK = 2_000
GROUP_COST = 50
"""The cost of visiting a group during a collection, expressed as a number of checked addresses."""
ENTRY_COST = 1_500
"""The fixed cost of copying a log entry, expressed as bytes of data."""
PACE_STEPS, PACE_MAX = 8, 4
"""A step's quota grows by its base amount for each 1/PACE_STEPS of excess log size, up to PACE_MAX times."""
PREFETCH_STEPS_MAX = 25
"""The number of steps to wait for prefetched records, since a small page cache may never hold them."""
CHECK_STEPS = 16
"""The number of idle steps between two checks of whether the log needs garbage collection."""


class _Rewrite(NamedTuple):
    """A run of entries from index `low` that were copied from the `old` addresses to the `new` ones.

    The copies can be used once batch `sequence` is durable.
    """

    sequence: int
    log: GroupLog
    low: int
    old: array[int]
    new: array[int]


class _Collection:
    """The progress of a garbage collection that copies the live records before the address `below`."""

    def __init__(self, below: int, newest: Segment, groups: list[GroupLog], pace: int) -> None:
        self.below = below
        self.pace = pace
        self.groups = groups  # The remaining groups are visited from the end of this list.
        self.low = 0  # The current group is resumed at this index.
        self.lowest_live = newest.start
        """No live record that stays in place lies before this, and neither does one that is written later."""
        self._prefetch_steps = 0

    def may_read(self, log: GroupLog, low: int, high: int) -> bool:
        """Return whether to read entries now, or to wait for their prefetch so that the node won't block."""
        if self._prefetch_steps < PREFETCH_STEPS_MAX and not log.prefetch(low, high):
            self._prefetch_steps += 1
            return False
        self._prefetch_steps = 0
        return True


class GarbageCollector:
    """The garbage collector of a log; call `step` regularly."""

    def __init__(
        self,
        groups: Mapping[int, GroupLog],
        segments: SegmentIndex,
        batch: PendingBatch,
        cache: EntryCache,
        segment_bytes: int,
        has_room: Callable[[int], bool],
        remove: Callable[[list[int]], None],
    ) -> None:
        self._groups = groups
        self._segments = segments
        self._batch = batch
        self._cache = cache
        self._segment_bytes = segment_bytes
        self._has_room = has_room
        self._remove = remove
        self._collection: _Collection | None = None
        self._rewrites: deque[_Rewrite] = deque()
        # A pending OLDEST record is tracked as (its batch's sequence number, first segment to keep).
        self._new_start: tuple[int, int] | None = None
        self._steps_to_check = 0

    @property
    def busy(self) -> bool:
        """Whether a garbage collection is in progress."""
        return self._collection is not None or self._new_start is not None

    def on_durable(self, durable: int) -> None:
        """Switch to copies that are now durable, and remove old segments once their OLDEST record is."""
        rewrites = self._rewrites
        while rewrites and rewrites[0].sequence <= durable:
            done = rewrites.popleft()
            done.log.use_copies(done.low, done.old, done.new)
        if self._new_start is not None and self._new_start[0] <= durable:
            assert not rewrites
            self._remove(self._segments.drop_before(self._new_start[1]))
            self._new_start = None

    def step(self, bytes_max: int, *, disk_full: bool) -> bool:
        """Continue the collection, or start one if needed.  Returns whether anything was written.

        Adds about `bytes_max` to the batch at most.  Raises CorruptionError or StorageFailedError if live
        records cannot be read.
        """
        if self._new_start is not None or (self._collection is None and not self._start(disk_full)):
            return False
        collection = self._collection
        assert collection is not None
        address = self._batch.address
        work_left, addresses_left = bytes_max * collection.pace, ADDRESSES_MAX
        while (
            collection.groups
            and work_left > 0
            and addresses_left > 0
            and self._has_room(2 * RECORD_HEADER_BYTES)
        ):
            log = collection.groups[-1]
            if collection.low == 0:
                collection.lowest_live = min(collection.lowest_live, log.rewrite_state(collection.below))
                addresses_left -= GROUP_COST
            low = max(collection.low, log.first_index)
            high = min(low + CHUNK, log.last_index + 1)
            if low < high:
                collection.low, work = self._copy_live(collection, log, low, high, work_left)
                work_left -= work
                addresses_left -= collection.low - low
                if collection.low < high and work_left > 0:
                    break  # The log is out of space, or the entries are still being prefetched.
            else:
                collection.groups.pop()
                collection.low = 0
        if not collection.groups and self._has_room(RECORD_HEADER_BYTES):
            self._finish(collection)
        return self._batch.address != address

    # ---- when to collect ----

    @property
    def live_bytes(self) -> int:
        """The size of the live records in the log, including their headers."""
        return sum(log.live_bytes for log in self._groups.values())

    def _start(self, disk_full: bool) -> bool:
        """Start a collection if there is enough garbage.  On a full disk it covers one segment."""
        self._steps_to_check -= 1
        if self._steps_to_check > 0:
            return False
        self._steps_to_check = CHECK_STEPS
        closed = self._segments.closed
        size = sum(segment.size for segment in closed)
        pace = self._pace(closed, size, disk_full)
        if not pace:
            return False
        covered = 0
        for last in closed:
            covered += last.size
            if disk_full or covered * COLLECTION_DIVISOR >= size:
                break
        groups = [self._groups[group] for group in sorted(self._groups, reverse=True)]
        self._collection = _Collection(self._segments.end_of(last), self._segments.newest, groups, pace)
        return True

    def _pace(self, closed: Sequence[Segment], size: int, disk_full: bool) -> int:
        """Return the factor by which to scale a collection's steps, or 0 if no collection is needed."""
        segment_bytes = self._segment_bytes
        if not closed or (size <= segment_bytes // 4 and len(closed) <= CLOSED_SEGMENTS_MAX):
            return 0
        live = self.live_bytes
        if len(closed) > CLOSED_SEGMENTS_MAX + LIVE_FACTOR * live // segment_bytes:
            return 1
        if disk_full:
            return int(size > live + live // 4 + segment_bytes // 4)
        limit = LIVE_FACTOR * live + segment_bytes // 2
        return 0 if size <= limit else min(1 + PACE_STEPS * (size - limit) // limit, PACE_MAX)

    # ---- a collection ----

    def _copy_live(
        self, collection: _Collection, log: GroupLog, low: int, high: int, work_max: int
    ) -> tuple[int, int]:
        """Copy the entries of [low, high) before the boundary.  Returns the next index and the work done.

        Stops when the work reaches `work_max`, when there is no room, or at entries that are not in the page
        cache yet.
        """
        addresses = log.addresses(low, high)
        lowest = min(addresses)
        if lowest >= collection.below:
            collection.lowest_live = min(collection.lowest_live, lowest)
            return high, 0
        work = position = 0
        count = len(addresses)
        while position < count and work < work_max:
            begin = position
            if addresses[begin] >= collection.below:
                collection.lowest_live = min(collection.lowest_live, addresses[begin])
                position += 1
                continue
            size = cost = 0
            while position < count and addresses[position] < collection.below and work + cost < work_max:
                length = log.length(low + position)
                size += length + RECORD_HEADER_BYTES
                cost += length + ENTRY_COST
                position += 1
            if not self._has_room(size) or not collection.may_read(log, low + begin, low + position):
                return low + begin, work
            copies = log.copy(low + begin, low + position)
            # The copies are in this batch, or in an earlier one that filled up.
            sequence = self._cache.next_sequence
            self._rewrites.append(_Rewrite(sequence, log, low + begin, addresses[begin:position], copies))
            work += cost
        return low + position, work

    def _finish(self, collection: _Collection) -> None:
        """Write the OLDEST record with the log's new first segment, which may lie beyond the boundary."""
        oldest = self._segments.locate(collection.lowest_live)[0]
        self._batch.add(RECORD_HEADER.pack(0, 0, 0, 0, TYPE_OLDEST, 0, 0, 0, oldest.number, 0), b"", 0)
        self._new_start = (self._cache.next_sequence, oldest.number)
        self._collection = None
        self._steps_to_check = 0
