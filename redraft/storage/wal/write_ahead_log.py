"""The write-ahead log of a node: entries, terms and votes of all groups, in one sequence of segments.

Use it from one thread.  `GroupLog.append` and `GroupLog.save` add records to the pending batch.  `flush`
passes the batch to the writer and returns its sequence number.  When `fileno` is signalled,
`take_durable` returns the last durable sequence number.  Only `open`, `sync` and `close` wait for the disk.

Invariants:
- Sequence numbers have no gaps.  A batch is written once, right after the batch before it.
- Batches are written to preallocated space, which is all zeros, unless one is larger than a segment of
  full size, or than the first segment after a start.  A small spare segment is enlarged for a large batch.
- Everything that is not durable is in memory, and is never reported as durable.
- After a failed write or fdatasync nothing more is written: StorageFailedError stops the node.
"""

from __future__ import annotations

import errno
import os
from collections import deque
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

from redraft.accel.record import BATCH_HEADER_BYTES
from redraft.base.errors import DirectoryError, StorageFailedError
from redraft.base.files import NO_SPACE
from redraft.base.histogram import Histogram
from redraft.base.rare_states import reached
from redraft.storage.wal.durable_mark import SYNC_MS, Mark, create_mark
from redraft.storage.wal.entry_cache import EntryCache
from redraft.storage.wal.file_system import FileSystem, OsFileSystem
from redraft.storage.wal.garbage_collector import GarbageCollector
from redraft.storage.wal.group_log import GroupLog
from redraft.storage.wal.options import WalOptions
from redraft.storage.wal.pending_batch import PendingBatch, encode_batch
from redraft.storage.wal.recovery import Recovery
from redraft.storage.wal.segment_allocator import SegmentAllocator
from redraft.storage.wal.segment_format import DATA_START, SUFFIX, SegmentHeader, segment_name
from redraft.storage.wal.segment_index import Segment, SegmentIndex

RECORD_ROOM_BYTES = 256
"""The log space assumed for an entry beyond its data: a record header, a batch header and padding."""
COLLECT_BYTES = 1 << 20
"""The bytes that one garbage collection step copies at its normal pace, unless an entry is larger."""
FREED_ENTRIES_MAX = 2_000
"""The number of compacted entries that one maintenance step frees from memory."""
SEAL_IDLE_MS = 200.0
"""The idle time after which an empty batch is written to record that the whole log is durable."""
UNUSED_DIVISOR = 64
"""A full segment is truncated if its unused tail exceeds 1/UNUSED_DIVISOR of the full segment size."""


class _FullSegment(NamedTuple):
    """A full segment that stays open until its last batch, `sequence`, is durable.

    `used` is the file offset after that batch.
    """

    sequence: int
    fd: int
    segment: Segment
    used: int


class WriteAheadLog:
    """The log that all Raft groups of a node share.  Create it with `WriteAheadLog.open`."""

    def __init__(self, directory: Path, options: WalOptions, files: FileSystem, mark: Path | None) -> None:
        self._directory = directory
        self._options = options
        self._files = files
        self._groups: dict[int, GroupLog] = {}
        self._segments = SegmentIndex(files, directory)
        self._batch = PendingBatch(0, self._submit_pending)
        self._cache = EntryCache(options.cache_bytes, 1)
        # These (address, batch) pairs wait for the next segment.
        self._waiting: deque[tuple[int, bytearray]] = deque()
        self._waiting_bytes = 0
        self._full_segments: deque[_FullSegment] = deque()
        self._durable = 0
        self._failure: StorageFailedError | None = None
        self._closed = False
        recovery = Recovery(files, directory, options, self._segments)
        recovered = recovery.run(mark)
        for group, replayed in recovered.groups.items():
            self.group(group).load(replayed)
        self._log_id = recovered.header.log_id
        self._fd = recovered.fd
        self._newest = self._segments.newest
        self._sequence = self._durable = self._submitted = recovered.sequence
        self._sealed = recovered.sequence  # No seal is needed while this is the last batch.
        self._cache.next_sequence = self._sequence + 1
        self._batch = self._move_batch(recovery.address)
        self._end = recovery.address  # The batches passed to the writer end at this address.
        self._mark_fd = create_mark(files, mark, Mark(self._durable, self._log_id)) if mark else -1
        self._marked_ms = -inf
        self._marked = self._durable  # The last sync of the mark, at `_marked_ms`, covers this sequence.
        self._event_fd = os.eventfd(0, os.EFD_CLOEXEC)
        self._writer = files.start_writer(self._event_fd, self._mark_fd, self._durable, recovered.chain)
        self._allocator = SegmentAllocator(
            files, directory, self._event_fd, retry_s=options.retry_s, threaded=options.threads
        )
        self._garbage_collector = GarbageCollector(
            self._groups,
            self._segments,
            self._batch,
            self._cache,
            options.segment_bytes,
            self._has_maintenance_room,
            self._remove,
        )
        self._written_ms = 0.0
        self._written = 0  # This was the last sequence number at `_written_ms`.
        self._is_filled = True  # This says whether the newest segment was zero-filled.
        self._leaves_segment = False  # If set, the next batch starts a new segment even if it would fit.
        self._syncs_before = 0  # This was the sync count when the newest segment began.
        self._request_segment(fill=True)

    @classmethod
    def open(
        cls,
        directory: Path,
        options: WalOptions | None = None,
        files: FileSystem | None = None,
        *,
        mark: Path | None = None,
    ) -> WriteAheadLog:
        """Recover the log in `directory`, or create one.  The caller holds the directory's lock.

        `mark` is the file that records how far the log is durable.  Without it, a lost end goes unnoticed.
        Everything recovered is durable when this returns.  Raises CorruptionError, which names file, offset
        and group; DirectoryError; or StorageFailedError if reading fails.
        """
        files = files if files is not None else OsFileSystem()
        try:
            files.make_directory(directory)
            return cls(directory, options if options is not None else WalOptions(), files, mark)
        except OSError as error:
            kind = StorageFailedError if error.errno == errno.EIO else DirectoryError
            raise kind(f"the log in {directory} can't be opened: {error.strerror}") from error

    @staticmethod
    def exists(directory: Path) -> bool:
        """Return whether `directory` has a log.  A node that was started before must have one."""
        return any(directory.glob("*" + SUFFIX))

    # ---- groups ----

    def group(self, group: int) -> GroupLog:
        """Return the log of a group, which is empty for a new group."""
        log = self._groups.get(group)
        if log is None:
            log = self._groups[group] = GroupLog(group, self._batch, self._cache, self._segments)
        return log

    def has_group(self, group: int) -> bool:
        """Return whether a group has a log, without creating one as `group` would."""
        return group in self._groups

    def groups(self) -> list[int]:
        """Return the groups that have a log, in order."""
        return sorted(self._groups)

    # ---- writing ----

    def flush(self) -> int:
        """Pass all pending records to the writer as one batch.  Returns the sequence number that covers them.

        Raises StorageFailedError after a failure.
        """
        if self._failure is not None:
            raise self._failure
        if self._batch.size:
            self._submit_pending()
        return self._sequence

    def fileno(self) -> int:
        """Return the eventfd that is signalled when `take_durable` should be called.

        Watch it with EPOLLET.  It stays readable, because clearing it would cost a system call for each sync.
        """
        return self._event_fd

    def mute(self) -> None:
        """Signal only failures, until the next call of `take_durable`."""
        self._writer.mute()

    def take_durable(self) -> int:
        """Return the last durable sequence number.

        Raises StorageFailedError once a write, an fdatasync or the creation of a segment has failed.
        """
        durable = self._writer.durable()
        # If all batches are durable and the allocator is fine, nothing can have failed.
        if durable < self._submitted or self._allocator.failure is not None:
            self._check()
        self._durable = durable
        if self._waiting:
            self._submit_waiting()
        while self._full_segments and self._full_segments[0].sequence <= durable:
            self._close_full(self._full_segments.popleft())
        self._garbage_collector.on_durable(durable)
        self._cache.evict(durable)
        return durable

    @property
    def awaits_segment(self) -> bool:
        """Whether flushed records wait until the next segment is ready."""
        return bool(self._waiting)

    def has_room(self, size: int) -> bool:
        """Return whether there is space for an entry of `size` bytes without using the reserve.

        Check it before an entry is proposed or accepted.  False means that the disk is full (MISCONF).  Terms
        and votes are saved without this check, because the reserve is kept for them.
        """
        return self._has_room(size, self._options.reserve_bytes)

    def has_reserved_room(self, size: int) -> bool:
        """Return whether an entry that releases locks fits, using a quarter of the full-disk reserve."""
        return self._has_room(size, self._options.reserve_bytes * 3 // 4)

    def shortage_errno(self) -> int:
        """Return the number of the error for which the next segment can't be created yet, or 0."""
        return self._allocator.full_errno if self._allocator.full else 0

    def leave_free(self, size: int) -> None:
        """Create no segment from now on that would leave less than `size` bytes of the disk free.

        While less is free already, garbage is collected as on a full disk.
        """
        self._allocator.leave_bytes = size

    def free_bytes(self) -> int | None:
        """Return the free space of the log's disk, or None if it cannot be determined."""
        try:
            return self._files.free_bytes(self._directory)
        except OSError:
            return None

    def _has_maintenance_room(self, size: int) -> bool:
        """Return whether garbage collection may write `size` bytes, using half of the full-disk reserve."""
        return not self._waiting and self._has_room(size, self._options.reserve_bytes // 2)

    def _has_room(self, size: int, reserve: int) -> bool:
        need = size + RECORD_ROOM_BYTES + self._batch.size + self._waiting_bytes + reserve
        newest = self._newest
        if need <= newest.size - (DATA_START + self._end - newest.start):
            return True
        full_size = self._options.segment_bytes
        is_extended = self._end == newest.start and DATA_START + need <= full_size
        if is_extended and not self._extend_newest(DATA_START + need):
            return False  # An empty segment is extended rather than skipped.
        spare = self._allocator.spare
        if spare is not None and need <= spare.size - DATA_START:
            return True
        if spare is not None and DATA_START + need <= full_size:
            return any(map(self._allocator.enlarge_spare, (full_size, DATA_START + need)))
        if self._allocator.full:
            return False
        try:  # Keep a full segment of margin, because waiting batches may fill several smaller segments.
            return self._files.free_bytes(self._directory) >= need + full_size + self._allocator.leave_bytes
        except OSError:  # If the disk is failing, the writer will report it.
            return False

    def _extend_newest(self, size: int) -> bool:
        """Allocate `size` bytes for the newest segment now, since free space may be gone by the write."""
        try:
            if (missing := size - self._files.size(self._fd)) > 0:
                if self._files.free_bytes(self._directory) < missing:  # A failure may keep what it has got.
                    return False
                self._files.reserve(self._fd, size)
        except OSError as error:  # If the disk is failing, the writer will report it.
            return error.errno not in NO_SPACE
        return True

    @property
    def disk_full(self) -> bool:
        """Whether the next segment could not be created for lack of space.  It is retried automatically."""
        return self._allocator.full

    def seal(self) -> int:
        """Write an empty batch that records the whole log as durable, unless it is recorded already.

        Returns its sequence number.  Without it, damage to the last batch would look like a torn write.
        """
        sequence = self.flush()
        if sequence == self._sealed:
            return sequence
        self._sequence += 1
        self._submit_or_queue(self._batch.start, encode_batch(self._sequence, b"", 0))
        self._move_batch(self._batch.start + BATCH_HEADER_BYTES)
        self._sealed = self._cache.next_sequence = self._sequence
        self._cache.next_sequence += 1
        return self._sequence

    # ---- maintenance ----

    @property
    def options(self) -> WalOptions:
        return self._options

    @property
    def entry_cache(self) -> EntryCache:
        return self._cache

    def uncache(self, group: int, index: int) -> None:
        """Free the memory of a group's durable entries up to `index`, which are unlikely to be read again.

        The next entries then reuse memory that is still in the processor's cache.
        """
        self._cache.bytes -= self._groups[group].evict(index)

    def maintain(self, now_ms: float) -> None:
        """Do a step of maintenance, which takes one or two milliseconds.  Call it at every tick.

        It collects garbage, and seals the log when it is idle.  Raises StorageFailedError or CorruptionError
        if live records cannot be read.
        """
        if self._waiting:  # No event tells of the space that a large entry waits for.
            self._submit_waiting()
        self.collect()
        self._end_bulk()
        if self._batch or self._sequence != self._written:
            self._written, self._written_ms = self._sequence, now_ms
        elif now_ms - self._written_ms >= SEAL_IDLE_MS and self._has_maintenance_room(0):
            self._written = self.seal()
        if self._marked < self._durable and now_ms - self._marked_ms >= SYNC_MS and self._mark_fd >= 0:
            self._marked, self._marked_ms = self._durable, now_ms
            self._allocator.sync(self._mark_fd)

    def _end_bulk(self) -> None:
        """Switch back to zero-filled segments once syncs are small, since metadata writes slow them down."""
        spare = self._allocator.spare
        if (
            spare is None
            or (self._is_filled and spare.is_filled)
            or self._is_bulk(self._options.segment_bytes)
        ):
            return
        if spare.is_filled:
            self._leaves_segment = True
        else:
            self._allocator.fill_spare()

    def _is_bulk(self, size: int) -> bool:
        """Return whether `size` bytes over the newest segment's syncs average `bulk_sync_bytes` or more."""
        syncs = sum(self.sync_times().counts) - self._syncs_before
        return max(syncs, 1) * self._options.bulk_sync_bytes <= size

    def collect(self, bytes_max: int = COLLECT_BYTES) -> bool:
        """Do one step of garbage collection.  Returns whether a collection is in progress."""
        self._cache.free_discarded(FREED_ENTRIES_MAX)
        if self._failure is None and not self._waiting:
            full, leave_bytes = self._allocator.full, self._allocator.leave_bytes
            if full:
                bytes_max = min(bytes_max, self._options.reserve_bytes // 4)
            full = full or (leave_bytes > 0 and (self.free_bytes() or 0) < leave_bytes)
            if self._garbage_collector.step(bytes_max, disk_full=full):
                self.flush()
        return self._garbage_collector.busy

    @property
    def sequence(self) -> int:
        """The sequence number of the last flushed batch."""
        return self._sequence

    def progress(self) -> tuple[int, int, int]:
        """Return the last durable and the last flushed sequence number, and the address after the latter."""
        return self._durable, self._sequence, self._batch.start

    def sync_times(self) -> Histogram:
        """Return the histogram of the log's sync durations."""
        return self._writer.sync_times()

    def paths(self) -> list[Path]:
        """Return the segment files that the next start needs."""
        segments = self._segments
        return [segments.path(each) for each in (*segments.closed, segments.newest)]

    @property
    def live_bytes(self) -> int:
        """The total size of the log records that garbage collection must keep."""
        return self._garbage_collector.live_bytes

    @property
    def disk_bytes(self) -> int:
        """The size of the log's files, including the spare segment."""
        spare = self._allocator.spare
        return self._segments.total_bytes + (spare.size if spare is not None else 0)

    # ---- for start, shutdown and tests ----

    def step(self) -> None:
        """Do the work of the threads, if the options disable them."""
        self._allocator.step()
        self._writer.step()

    def sync(self) -> int:
        """Flush, wait until everything is durable, and return the sequence number."""
        sequence = self.flush()
        while self.take_durable() < sequence:
            # A batch that begins the newest segment waits for more space in that one.
            if self._waiting and (self._allocator.full or self._waiting[0][0] == self._newest.start):
                raise StorageFailedError(
                    f"the disk of {self._directory} is full, and the log's reserve is used up: free some "
                    "space"
                )
            if self._options.threads:
                os.eventfd_read(self._event_fd)
            else:
                self.step()
        return sequence

    def close(self) -> None:
        """Sync and seal the log, then close all files.  Raises StorageFailedError if that fails."""
        if self._closed:
            return
        try:
            if self._failure is None:
                self.sync()
                self.seal()
                self.sync()
        finally:
            self._closed = True
            self._waiting.clear()
            self._writer.stop()
            self._allocator.stop()
            for full_segment in self._full_segments:
                self._files.close(full_segment.fd)
            self._files.close(self._fd)
            if self._mark_fd >= 0:
                if self._failure is None:
                    with suppress(OSError):  # A mark that is behind is still true.
                        self._files.sync(self._mark_fd)
                self._files.close(self._mark_fd)
            self._segments.close()
            os.close(self._event_fd)

    # ---- writing a batch ----

    def _submit_pending(self) -> None:
        start = self._batch.start
        self._sequence += 1
        batch = self._batch.take(self._sequence)
        self._cache.next_sequence = self._sequence + 1
        self._submit_or_queue(start, batch)

    def _submit_or_queue(self, address: int, batch: bytearray) -> None:
        if self._waiting or not self._submit(address, batch):
            self._waiting.append((address, batch))
            self._waiting_bytes += len(batch)

    def _submit_waiting(self) -> None:
        while self._waiting and self._submit(*self._waiting[0]):
            self._waiting_bytes -= len(self._waiting.popleft()[1])

    def _submit(self, address: int, batch: bytearray) -> bool:
        """Pass a batch to the writer.  Returns False if it has to wait for the next segment, or for space."""
        newest = self._newest
        offset = DATA_START + address - newest.start
        wants_next_segment = offset + len(batch) > newest.size or self._leaves_segment
        if wants_next_segment and offset > DATA_START:
            if not (self._fit_spare(len(batch)) and self._begin_segment(address)):
                return False
            newest, offset = self._newest, DATA_START
        if offset + len(batch) > newest.size and not self._extend_newest(offset + len(batch)):
            return False  # The space for which `has_room` accepted a large entry has gone since.
        self._writer.submit(self._fd, offset, batch, newest.seed, offset == DATA_START)
        self._submitted += 1
        self._end = address + len(batch)
        return True

    def _fit_spare(self, batch_bytes: int) -> bool:
        """Enlarge the spare segment if a batch needs it.  Return False if the batch must wait for that."""
        spare, options = self._allocator.spare, self._options
        if spare is None or min(DATA_START + batch_bytes, options.segment_bytes) <= spare.size:
            return True
        if self._allocator.enlarge_spare(options.segment_bytes):
            return True
        self._allocator.replace_spare(options.segment_bytes)
        return False

    def _begin_segment(self, address: int) -> bool:
        spare = self._allocator.take()
        if spare is None:
            return False
        newest = self._segments.newest
        self._full_segments.append(
            _FullSegment(self._submitted, self._fd, newest, DATA_START + self._end - newest.start)
        )
        self._fd = spare.fd
        self._segments.add(
            Segment(spare.header.number, spare.header.seed, address, spare.size, self._submitted + 1)
        )
        self._newest = self._segments.newest
        self._request_segment(fill=not self._is_bulk(self._end - newest.start))
        self._is_filled, self._leaves_segment = spare.is_filled, False
        self._syncs_before = sum(self.sync_times().counts)
        return True

    def _close_full(self, full_segment: _FullSegment) -> None:
        """Close a full segment that is durable, and free its unused space."""
        self._files.close(full_segment.fd)
        number, size = full_segment.segment.number, full_segment.segment.size
        if size - full_segment.used > self._options.segment_bytes // UNUSED_DIVISOR:
            self._allocator.truncate(self._directory / segment_name(number), full_segment.used)
            self._segments.resize(number, full_segment.used)
        else:
            # An oversized batch may have extended the file.
            self._segments.resize(number, max(size, full_segment.used))

    def _remove(self, numbers: list[int]) -> None:
        # Remove the newest first, so that after a crash recovery ignores the leftovers before the gap.
        for number in reversed(numbers):
            self._allocator.remove(self._directory / segment_name(number))

    def _request_segment(self, *, fill: bool) -> None:
        oldest, newest = self._segments.oldest, self._segments.newest
        seed = int.from_bytes(self._files.random_bytes(4), "little") or 1
        header = SegmentHeader(newest.number + 1, oldest.number, oldest.first_sequence, 0, self._log_id, seed)
        size = self._options.next_segment_bytes(self._segments.total_bytes)
        self._allocator.request(header, size, fill=fill)

    def _move_batch(self, start: int) -> PendingBatch:
        assert not self._batch
        self._batch.start = start
        self._batch.address = start + BATCH_HEADER_BYTES
        return self._batch

    def _check(self) -> None:
        if self._failure is None:
            failure, number = self._allocator.failure, self._writer.error()
            if number:
                reached("a write of the log fails")
                self._failure = StorageFailedError(
                    f"writing the log in {self._directory} failed: {os.strerror(number)};"
                    f" data that was not synced may be lost, so this node stops"
                )
            elif failure is not None:
                self._failure = StorageFailedError(
                    f"creating a log segment in {self._directory}, or syncing the log's mark, failed: "
                    f"{failure.strerror}; this node stops"
                )
        if self._failure is not None:
            raise self._failure
