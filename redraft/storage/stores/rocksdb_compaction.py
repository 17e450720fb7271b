"""How a RocksDB store is compacted, as far as RocksDB does not see to it.

Compaction moves large values to *blob files* once, and from then on rewrites only their keys.  Overwritten
values stay there as garbage.  RocksDB would move old blobs with every compaction, garbage or not, so that is
switched on only for a *cleaning*: a compaction of the whole store, which empties the oldest blob files.

One thread makes these compactions for all stores of a process, a step of each in turn.  It only waits for
RocksDB's threads, without the interpreter's lock.  Nothing here changes what a store contains.

All compactions write at the rate of the node's pacer, except while a store is close to delaying its writes.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import shutil
import threading
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, NamedTuple

from rocksdict import BottommostLevelCompaction, CompactOptions, DBCompressionType, Options

from redraft.accel.library_syncs import hurry_compactions, unlocked_syncs
from redraft.storage.stores.disk_store import KeyRange

BLOB_BYTES_MIN: Final = 1000
"""Smaller values stay with their keys: they compress better there, and a read costs one access less."""
BLOB_FILE_BYTES: Final = 32 << 20
COMPACTION_BYTES_MAX: Final = 256 << 20
"""What one compaction below level 0 reads, and so the space that it needs."""
LEVEL_FACTOR: Final = 4
"""Each level is so many times as large as the one above."""
LEVEL_0_FILES: Final = 8
"""Batches that are compacted together.  Half as many in a store that is mostly blobs, for faster reads."""
LEVEL_BASE_BYTES: Final = 256 << 20
"""The size of the first level below, until `RECENT_BATCHES // 4` batches were seen."""
BATCH_BYTES_MIN: Final = 1 << 20
RECENT_BATCHES: Final = 16
"""The levels are fitted to the largest of so many batches."""

DELETED_RANGES_MAX: Final = 8
"""Ranges with deletions that are compacted one by one; more are taken as one."""
GARBAGE_SHARE: Final = 4
"""Blob files are cleaned while their garbage is more than one of so many parts of the store."""
RECLAIMED_GARBAGE_SHARE: Final = 16
"""The same after much was deleted."""
GARBAGE_BYTES_MIN: Final = 4 << 20
CLEANED_SHARE: Final = 4
CLEANED_BYTES_MIN: Final = 64 << 20
"""A cleaning empties one of `CLEANED_SHARE` parts of the blob files, or at least so many bytes."""
BLOB_FILES_MIN: Final = 64
BYTES_PER_BLOB_FILE: Final = 2 << 20
"""Blob files beyond `BLOB_FILES_MIN` and one for so many bytes of the store are too many: all are cleaned."""
SPARE_BYTES: Final = 64 << 20
"""What a cleaning must leave free on the disk."""

LEVEL_0_FILES_MAX: Final = 20
PENDING_BATCHES_MAX: Final = 256
"""What RocksDB has yet to compact may exceed the size of the levels by so many batches."""
DELAY_S: Final = 4.0
"""A write waits so long if the debt is twice its limit, and in proportion to any other excess."""
DELAY_STEP_S: Final = 0.05
PAUSED_WRITES_MAX: Final = 4
"""A pause of RocksDB's own compactions ends after so many writes."""
PAUSED_DEBT_MAX: Final = 0.5
"""With more debt none begins, so pauses in a row never delay a write."""
PACED_DEBT_MAX: Final = 0.7
HURRY_S: Final = 10
"""After a write that finds more debt than `PACED_DEBT_MAX`, no compaction is paced for this long."""
STALL_FILES: Final = 64
"""Files in level 0 at which RocksDB delays a bulk load, which keeps the interpreter's lock meanwhile."""
_EVERYTHING: Final = (b"", b"\xff" * 16)

log = logging.getLogger("redraft.node")


def set_compaction_options(options: Options) -> None:
    """Set the options that a store is opened with."""
    options.set_compression_type(DBCompressionType.lz4())
    options.set_enable_blob_files(True)
    options.set_min_blob_size(BLOB_BYTES_MIN)
    options.set_blob_file_size(BLOB_FILE_BYTES)
    options.set_blob_compression_type(DBCompressionType.lz4())
    options.set_advise_random_on_open(False)  # only the kernel reads ahead in blob files
    options.set_level_zero_file_num_compaction_trigger(LEVEL_0_FILES)
    options.set_level_zero_slowdown_writes_trigger(STALL_FILES)
    options.set_level_zero_stop_writes_trigger(2 * STALL_FILES)
    options.set_max_bytes_for_level_base(LEVEL_BASE_BYTES)
    options.set_max_bytes_for_level_multiplier(LEVEL_FACTOR)
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX)
    options.set_max_background_jobs(3)  # two compactions in the process, so that a cleaning stops no other


class Space(NamedTuple):
    """The bytes in a store's files; `garbage` is a part of `blobs`."""

    tables: int
    blobs: int
    garbage: int
    blob_files: int

    @property
    def total(self) -> int:
        """The bytes of all files."""
        return self.tables + self.blobs

    def levels_for(self, batch_bytes: int) -> tuple[int, int]:
        """Return how many batches of a size should be compacted together, and the size of the first level.

        RocksDB also compacts level 0 when it is larger than the first level.  Of a batch of long values only
        the keys arrive there, so that level should be as small as this allows: they are rewritten less often.
        """
        if self.blobs <= 2 * self.tables:
            return LEVEL_0_FILES, 2 * LEVEL_0_FILES * batch_bytes
        return LEVEL_0_FILES // 2, LEVEL_0_FILES // 2 * batch_bytes

    def share_to_clean(self, garbage_share: int) -> float:
        """Return which share of the blob files, from the oldest on, should be cleaned now."""
        if self.blob_files > BLOB_FILES_MIN + self.total // BYTES_PER_BLOB_FILE:
            return 1.0
        if self.garbage <= max(self.total // garbage_share, GARBAGE_BYTES_MIN):
            return 0.0
        if not (self.blobs and self.blob_files):  # a compaction has ended while the numbers were read
            return 0.0
        return min(max(1 / CLEANED_SHARE, CLEANED_BYTES_MIN / self.blobs, 1.5 / self.blob_files), 1.0)


class Compactions:
    """Compacts one store.  The thread that writes to the store calls the methods."""

    __slots__ = (
        "_batches", "_closed", "_db", "_deleted", "_failed", "_failure", "_is_queued", "_levels", "_path",
        "_paused_writes", "_pauses", "_reclaimed", "_requested", "_running", "_state", "_steps", "changing",
    )  # fmt: skip

    def __init__(self, db: Any, path: Path, *, is_paused: bool = False) -> None:
        """A copy is opened with RocksDB's compactions paused, because a split closes it again at once."""
        self._db = db.get_column_family("default")  # rocksdict can't close a handle that a thread is using
        self._path = path
        self.changing = threading.Lock()
        """Held during every call that changes the store and keeps the interpreter's lock.  A second such call
        would wait in RocksDB for the first, which waits for the interpreter's lock after each sync."""
        self._batches: deque[int] = deque(maxlen=RECENT_BATCHES)
        self._levels = LEVEL_0_FILES, LEVEL_BASE_BYTES
        self._state = threading.Lock()
        """Guards `_is_queued` and the counts of requests."""
        self._is_queued = self._failed = False
        self._failure = ""
        """The last unexpected error, which is logged once."""
        self._requested = self._reclaimed = 0
        self._deleted: list[KeyRange] = []
        """Where keys were deleted since space was last reclaimed.  If that is not known, it is everywhere."""
        self._steps: Iterator[None] = iter(())
        self._running = threading.Lock()
        """Held during a step."""
        self._closed = threading.Event()
        self._pauses = 0
        self._paused_writes: int | None = 0 if is_paused else None
        """Those since RocksDB's own compactions were switched off; None while they are on."""
        if is_paused and self.debt > PAUSED_DEBT_MAX:
            self._end_pause()

    def _number(self, name: str) -> int:
        return int(self._db.property_value(f"rocksdb.{name}"))

    @property
    def space(self) -> Space:
        """What the current files have."""
        names = "live-sst-files-size", "live-blob-file-size", "live-blob-file-garbage-size", "num-blob-files"
        return Space(*map(self._number, names))

    # ---- around a write ----

    @property
    def _batch_bytes(self) -> int:
        return max((BATCH_BYTES_MIN, *self._batches))

    @property
    def debt(self) -> float:
        """How far compaction is behind; 1 is the limit."""
        space = self.space
        is_cleaning = self._is_queued and self._reclaimed == self._requested
        return max(
            self._number("num-files-at-level0") / LEVEL_0_FILES_MAX,
            self._number("estimate-pending-compaction-bytes")
            / (PENDING_BATCHES_MAX * self._batch_bytes + space.tables),
            space.garbage / (space.total / 2 + CLEANED_BYTES_MIN) if is_cleaning else 0,
        )

    def hurry_if_behind(self) -> None:
        """Suspend the pacing before the debt delays writes.  All stores share RocksDB's threads."""
        if self.debt > PACED_DEBT_MAX:
            hurry_compactions(HURRY_S)

    def delay_write(self) -> None:
        """Wait while compaction is behind: RocksDB ingests files at any rate.

        The wait ends in any case, for compaction may be failing on a full disk, which the write then reports.
        """
        if self._paused_writes is not None:
            self._paused_writes += 1
            if self._paused_writes > PAUSED_WRITES_MAX:
                self._end_pause()
        self.hurry_if_behind()
        waited_s = 0.0
        while waited_s < (self.debt - 1) * DELAY_S and not self._closed.wait(DELAY_STEP_S):
            waited_s += DELAY_STEP_S

    def note_deleted(self, low: bytes, high: bytes) -> None:
        """Keys between two bounds were deleted."""
        apart = []
        for other in self._deleted:
            if len(self._deleted) < DELETED_RANGES_MAX and (other[1] < low or high < other[0]):
                apart.append(other)
            else:
                low, high = min(low, other[0]), max(high, other[1])
        self._deleted = [*apart, (low, high)]

    def written(self, batch_bytes: int) -> None:
        """A batch was ingested: fit the levels to the batches, and clean if that is due."""
        self._batches.append(batch_bytes)
        space = self.space
        if len(self._batches) >= RECENT_BATCHES // 4:
            files, base_bytes = space.levels_for(self._batch_bytes)
            if files != self._levels[0] or not 2 / 3 < base_bytes / self._levels[1] < 3 / 2:
                self._levels = files, base_bytes
                self._set(level0_file_num_compaction_trigger=files, max_bytes_for_level_base=base_bytes)
        if space.share_to_clean(GARBAGE_SHARE):
            self._queue()

    def _set(self, **options: object) -> None:
        # It fails if RocksDB can't write the options to a file, which is never read.  They apply anyway.
        with self.changing, unlocked_syncs(), contextlib.suppress(Exception):
            self._db.set_options({name: str(value) for name, value in options.items()})

    # ---- while a copy is sent ----

    def pause(self) -> None:
        """See `SentStore.pause_compactions`."""
        self._pauses += 1
        if self._paused_writes is None and not self._closed.is_set() and self.debt <= PAUSED_DEBT_MAX:
            self._paused_writes = 0
            self._set(disable_auto_compactions="true")

    def resume(self) -> None:
        """See `SentStore.resume_compactions`."""
        self._pauses -= 1
        if not self._pauses and self._paused_writes is not None and not self._closed.is_set():
            self._end_pause()

    def _end_pause(self) -> None:
        self._paused_writes = None
        self._set(disable_auto_compactions="false")

    # ---- in the background ----

    def reclaim(self, *, anew: bool) -> bool:
        """See `DiskStore.reclaim`."""
        with self._state:
            self._requested += anew
            failed, self._failed = self._failed, False
            is_done = self._reclaimed == self._requested
        if failed:
            self.note_deleted(*_EVERYTHING)
            raise OSError(errno.EIO, "A compaction failed", str(self._path))
        if not is_done:
            self._queue()
        return is_done

    def _queue(self) -> None:
        with self._state:
            if self._is_queued:
                return
            self._is_queued, self._steps = True, self._plan(self._requested, self._deleted)
            if self._requested != self._reclaimed:
                self._deleted = []
        _THREAD.add(self)

    def step(self) -> bool:
        """Make one compaction; return whether another may follow.  Never raises: all stores share the thread.

        After an error the next write or `reclaim` begins again.
        """
        has_raised = False
        with self._running:
            try:
                for _ in () if self._closed.is_set() else self._steps:
                    return True
            except BaseException as error:  # a panic of rocksdict is no Exception
                has_raised = True
                if repr(error) != self._failure and not self._closed.is_set():
                    log.exception("%s: a compaction failed, will retry", self._path)
                self._failure = repr(error)
        with self._state:
            self._failed |= has_raised and self._reclaimed != self._requested
            self._is_queued = False
        return False

    def _plan(self, request: int, deleted: list[KeyRange]) -> Iterator[None]:
        reclaims, errors = request != self._reclaimed, self._number("background-errors")
        for low, high in (deleted or [_EVERYTHING]) if reclaims else ():
            self._compact(low, high, BottommostLevelCompaction.skip())
            yield
        for _ in range(CLEANED_SHARE + 1):  # by then every blob that was there has moved
            if not self._clean(RECLAIMED_GARBAGE_SHARE if reclaims else GARBAGE_SHARE):
                break
            yield
        has_failed = reclaims and (self._is_stopped() or self._number("background-errors") > errors)
        with self._state:
            self._failed = has_failed
            if not self._failed:
                self._reclaimed = request

    def _is_stopped(self) -> bool:
        """Whether RocksDB has refused to compact, after a full disk; rocksdict does not report that."""
        try:
            self._db.flush(True)
        except Exception:  # noqa: BLE001 - rocksdict has no class for its errors
            return True
        return False

    def _clean(self, garbage_share: int) -> bool:
        """Empty the oldest blob files; return False if there is no need, or no room."""
        space = self.space
        share = space.share_to_clean(garbage_share)
        needed = share * (space.blobs - space.garbage) + min(space.tables, COMPACTION_BYTES_MAX) + SPARE_BYTES
        if not share or _free_bytes(self._path) < needed:
            return False
        self._set(enable_blob_garbage_collection="true", blob_garbage_collection_age_cutoff=share)
        try:
            self._compact(None, None, BottommostLevelCompaction.force_optimized())
        finally:
            self._set(enable_blob_garbage_collection="false")
        return True

    def _compact(self, low: bytes | None, high: bytes | None, bottom: BottommostLevelCompaction) -> None:
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        options.set_bottommost_level_compaction(bottom)
        self._db.compact_range(low, high, options)

    def close(self) -> None:
        """Break off a compaction that is under way, and release the store."""
        if self._closed.is_set():
            return
        self._closed.set()
        if not self._running.acquire(blocking=False):
            with self.changing:
                self._db.cancel_all_background(False)
            self._running.acquire()
        self._steps = iter(())
        with contextlib.suppress(Exception):  # the store's own handle follows
            self._db.close()
        self._running.release()


def _free_bytes(path: Path) -> int:
    try:
        return shutil.disk_usage(path).free
    except OSError:
        return 0


class _Thread:
    """Makes the steps of all stores, in turn; it starts with the first."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Compactions] = SimpleQueue()
        self._unstarted = threading.Lock()

    def add(self, compactions: Compactions) -> None:
        """Make a store's steps, until it has none."""
        self._queue.put(compactions)
        if self._unstarted.acquire(blocking=False):
            threading.Thread(target=self._run, name="redraft-compactions", daemon=True).start()

    def _run(self) -> None:
        while True:
            compactions = self._queue.get()
            if compactions.step():
                self._queue.put(compactions)


_THREAD: Final = _Thread()
