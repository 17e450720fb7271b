"""Tunes RocksDB's compactions, and runs the manual compactions that reclaim space.

Compaction moves large values to *blob files* once, and from then on rewrites only their keys.  Overwritten
values stay there as garbage.  RocksDB would move old blobs with every compaction, garbage or not, so that is
switched on only for a *cleaning*: a compaction of the whole store, which empties the oldest blob files.

One thread runs these compactions for all stores of a process, a step of each in turn.  It only waits for
RocksDB's threads, without the GIL.  A step covers a bounded range of keys, and takes at most half of the free
space.  Nothing here changes what a store contains.

All compactions write at the rate of the node's pacer, except while a store is close to delaying its writes.

Shorter values stay in levels that are sized to fit the recent checkpoints.  Stores of releases 0.1 and 0.2
open without conversion and gain blob files as they are compacted, and those releases can still read them.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import shutil
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, NamedTuple

from rocksdict import BottommostLevelCompaction, CompactOptions, DBCompressionType, Options

from redraft.accel.library_syncs import hurry_compactions, unlocked_syncs
from redraft.storage.stores.disk_store import KeyRange, Usage

BLOB_BYTES_MIN: Final = 1000
"""The size from which values go to blob files.

Smaller values compress better with their keys, and need one disk access less.
"""
BLOB_FILE_BYTES: Final = 32 << 20
COMPACTION_BYTES_MAX: Final = 256 << 20
"""The input limit of a compaction below level 0, and thus the extra disk space that it needs."""
LEVEL_FACTOR: Final = 4
"""The size ratio between adjacent levels of the LSM tree."""
LEVELS: Final = 7
"""The number of levels, including level 0.  This is RocksDB's default."""
LEVEL_0_FILES: Final = 8
"""The number of level 0 files that trigger a compaction.

It is halved in a store that is mostly blobs, for faster reads.
"""
TIGHT_LEVEL_0_FILES: Final = 2
"""The same number on a nearly full disk, where overwritten values would take the compaction's own space."""
LEVEL_BASE_BYTES: Final = 256 << 20
"""The initial size of the level below level 0, until enough batches have been written to tune it."""
BATCH_BYTES_MIN: Final = 1 << 20
RECENT_BATCHES: Final = 16
"""The number of recent write batches whose maximum size determines the sizes of the levels."""

DELETED_RANGES_MAX: Final = 8
"""The number of deleted key ranges that are compacted separately.  Any more are merged into one."""
TURNOVER_BYTES_MIN: Final = 64 << 20
"""Tables of this size are compacted once as many rows have been deleted as remain, as in a session store.

Such a store never shrinks, and its dead rows would otherwise outnumber the live ones several times.
"""
GARBAGE_SHARE: Final = 4
"""Blob files are cleaned while their garbage exceeds 1/GARBAGE_SHARE of the store."""
RECLAIMED_GARBAGE_SHARE: Final = 16
"""The same limit while garbage exceeds half of the free space, and the goal after a large deletion."""
GARBAGE_BYTES_MIN: Final = 4 << 20
CLEANED_SHARE: Final = 4
CLEANED_BYTES_MIN: Final = 64 << 20
"""A cleaning rewrites 1/CLEANED_SHARE of the blob files and at least this many bytes, if there is room."""
CLEANED_BYTES_MAX: Final = 1 << 30
"""The most blobs that a cleaning rewrites per `COMPACTION_BYTES_MAX` of tables.  Level 0 may have to wait."""
STEP_BYTES: Final = 2 << 30
"""The bytes of tables in the key range of one step."""
BLOB_FILES_MIN: Final = 64
BYTES_PER_BLOB_FILE: Final = 2 << 20
"""A store may have `BLOB_FILES_MIN` blob files plus one per this many bytes, before all are rewritten."""
SPARE_BYTES: Final = 64 << 20
"""The disk space that must remain free while blob files are rewritten."""
HELD_SPARE_SHARE: Final = 32
"""1/HELD_SPARE_SHARE of the store must remain free too, while a copy or a view keeps the old blob files."""

LEVEL_0_FILES_MAX: Final = 20
PENDING_BATCHES_MAX: Final = 256
"""Writes are delayed once pending compactions exceed the size of the levels by this many batches."""
DELAY_S: Final = 4.0
"""The delay of a write when compaction debt is twice its limit.  It is proportional to the excess."""
DELAY_STEP_S: Final = 0.05
PAUSED_WRITES_MAX: Final = 4
"""The number of writes after which paused automatic compactions resume."""
PAUSED_DEBT_MAX: Final = 0.5
"""The compaction debt above which compactions are not paused, so repeated pauses never delay a write."""
PACED_DEBT_MAX: Final = 0.7
HURRY_S: Final = 10
"""How long compactions run unthrottled after a write finds their debt above `PACED_DEBT_MAX`."""
STALL_FILES: Final = 64
"""The number of level 0 files at which RocksDB slows down a bulk load, which holds the GIL as it waits."""
FAILURES_MAX: Final = 2
"""A store is reopened after this many attempts in a row to reclaim space or to add a batch have failed."""
_UNLIMITED: Final = 1 << 62
_EVERYTHING: Final = (b"", b"\xff" * 16)

log = logging.getLogger("redraft.node")


def set_compaction_options(options: Options) -> None:
    options.set_compression_type(DBCompressionType.lz4())
    options.set_enable_blob_files(True)
    options.set_min_blob_size(BLOB_BYTES_MIN)
    options.set_blob_file_size(BLOB_FILE_BYTES)
    options.set_blob_compression_type(DBCompressionType.lz4())
    options.set_advise_random_on_open(False)  # Blob files get read-ahead only from the kernel.
    options.set_level_zero_file_num_compaction_trigger(LEVEL_0_FILES)
    options.set_level_zero_slowdown_writes_trigger(STALL_FILES)
    options.set_level_zero_stop_writes_trigger(2 * STALL_FILES)
    # A large store could reach RocksDB's own limits, at which a write would wait while holding the GIL.
    options.set_soft_pending_compaction_bytes_limit(_UNLIMITED)
    options.set_hard_pending_compaction_bytes_limit(_UNLIMITED)
    options.set_max_bytes_for_level_base(LEVEL_BASE_BYTES)
    options.set_max_bytes_for_level_multiplier(LEVEL_FACTOR)
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX)
    # Allow two compactions per process, so that cleaning blob files does not block the others.
    options.set_max_background_jobs(3)


class Space(NamedTuple):
    """The bytes in a store's files; `garbage` is a part of `blobs`."""

    tables: int
    blobs: int
    garbage: int
    blob_files: int

    @property
    def total(self) -> int:
        return self.tables + self.blobs

    def levels_for(self, batch_bytes: int) -> tuple[int, int]:
        """Return the level 0 file count that should trigger a compaction, and the first level's size.

        RocksDB also compacts level 0 when it is larger than the first level.  With long values, only the keys
        reach the first level, so it should be as small as that rule allows, to rewrite them less often.
        It can't be so small that the levels run out, or the last would be far larger than the one above it.
        """
        base_bytes_min = self.tables // LEVEL_FACTOR ** (LEVELS - 2)
        if self.blobs <= 2 * self.tables:
            return LEVEL_0_FILES, max(2 * LEVEL_0_FILES * batch_bytes, base_bytes_min)
        return LEVEL_0_FILES // 2, max(LEVEL_0_FILES // 2 * batch_bytes, base_bytes_min)

    def share_to_clean(self, garbage_share: int) -> float:
        """Return the fraction of the blob files, oldest first, to garbage-collect now."""
        if self.blob_files > BLOB_FILES_MIN + self.total // BYTES_PER_BLOB_FILE:
            return 1.0
        if self.garbage <= max(self.total // garbage_share, GARBAGE_BYTES_MIN):
            return 0.0
        if not (self.blobs and self.blob_files):  # A compaction ended while the numbers were read.
            return 0.0
        return min(max(1 / CLEANED_SHARE, CLEANED_BYTES_MIN / self.blobs, 1.5 / self.blob_files), 1.0)


class Compactions:
    """Compacts one store.  The thread that writes to the store calls the methods."""

    __slots__ = (
        "_batches", "_closed", "_db", "_deleted", "_deleted_rows", "_failed", "_failure", "_failures",
        "_is_queued", "_is_retired", "_levels", "_path", "_paused_writes", "_pauses", "_reclaimed",
        "_requested", "_running", "_state", "_steps", "_upper_bytes", "_wanted", "changing",
    )  # fmt: skip

    def __init__(self, db: Any, path: Path, *, is_paused: bool = False) -> None:
        """`is_paused` is for a new copy, opened without compactions because a split closes it at once."""
        # Use a separate handle, because rocksdict can't close a handle that another thread is using.
        self._db = db.get_column_family("default")
        self._path = path
        self.changing = threading.Lock()
        """Serializes the calls that change the store while holding the GIL.

        Two such calls would deadlock: the second waits in RocksDB for the first, which needs the GIL back
        after each sync.
        """
        self._batches: deque[int] = deque(maxlen=RECENT_BATCHES)
        self._levels = LEVEL_0_FILES, LEVEL_BASE_BYTES
        self._state = threading.Lock()
        """Guards `_is_queued` and the counts of requests."""
        self._is_queued = self._failed = self._is_retired = False
        self._failure = ""
        """The last unexpected error, which is logged once."""
        self._failures = 0
        """How many attempts in a row to reclaim space have failed."""
        self._requested = self._reclaimed = 0
        self._deleted: list[KeyRange] = []
        """The key ranges deleted since space was last reclaimed.  An empty list means the whole store."""
        self._deleted_rows = 0
        self._wanted: list[KeyRange] = []
        """The key ranges that `reclaim` has asked for, and whose compaction is not yet planned."""
        self._steps: Iterator[None] = iter(())
        self._running = threading.Lock()
        """The lock held during a manual compaction, so that `close` can wait for it."""
        self._closed = threading.Event()
        self._pauses = 0
        self._paused_writes: int | None = 0 if is_paused else None
        """The number of writes since automatic compactions were paused, or None while they are enabled."""
        self._upper_bytes = self._measure_upper_levels()
        if is_paused and self.debt > PAUSED_DEBT_MAX:
            self._end_pause()

    def _number(self, name: str) -> int:
        return int(self._db.property_value(f"rocksdb.{name}"))

    @property
    def space(self) -> Space:
        """The sizes of the store's live SST and blob files."""
        names = "live-sst-files-size", "live-blob-file-size", "live-blob-file-garbage-size", "num-blob-files"
        return Space(*map(self._number, names))

    @property
    def usage(self) -> Usage:
        """The space of the store, and that of its largest compaction together with one blob file."""
        space = self.space
        tables = min(space.tables, max(self._upper_bytes, COMPACTION_BYTES_MAX))
        is_due = self._number("compaction-pending") and self._paused_writes is None
        is_compacting = bool(self._is_queued or is_due or self._number("num-running-compactions"))
        return Usage(
            space.total - space.garbage, tables + min(space.blobs, BLOB_FILE_BYTES), 0, is_compacting
        )

    def _level_sizes(self) -> list[tuple[int, int]]:
        """Return each level's number of tables, and its size in whole MiB.  `live_files` takes far longer."""
        rows = map(str.split, self._db.property_value("rocksdb.levelstats").splitlines()[-LEVELS:])
        return [(int(tables), int(size)) for _level, tables, size in rows]

    @property
    def tables(self) -> int:
        """The number of live SST files."""
        return sum(tables for tables, _ in self._level_sizes())

    def _measure_upper_levels(self) -> int:
        """Return the size of level 0 and the first level below it, which one compaction may rewrite."""
        (_, top), *below = self._level_sizes()
        return (top + next((size for tables, size in below if tables), 0)) << 20

    # ---- around a write ----

    @property
    def _batch_bytes(self) -> int:
        return max((BATCH_BYTES_MIN, *self._batches))

    @property
    def debt(self) -> float:
        """The compaction backlog as a fraction of its limit.  Writes are delayed above 1."""
        space = self.space
        is_cleaning = self._is_queued and self._reclaimed == self._requested
        return max(
            self._number("num-files-at-level0") / LEVEL_0_FILES_MAX,
            self._number("estimate-pending-compaction-bytes")
            / (PENDING_BATCHES_MAX * self._batch_bytes + space.tables),
            space.garbage / (space.total / 2 + CLEANED_BYTES_MIN) if is_cleaning else 0,
        )

    def hurry_if_behind(self) -> None:
        """Stop throttling the compactions of all stores, which share threads, before debt delays writes."""
        if self.debt > PACED_DEBT_MAX:
            hurry_compactions(HURRY_S)

    def delay_write(self) -> None:
        """Wait while compaction is behind, because RocksDB applies no backpressure to ingested files.

        The wait is bounded, since compaction may be failing on a full disk, which the write then reports.
        """
        if self._paused_writes is not None:
            self._paused_writes += 1
            if self._paused_writes > PAUSED_WRITES_MAX:
                self._end_pause()
        self.hurry_if_behind()
        waited_s = 0.0
        while waited_s < (self.debt - 1) * DELAY_S and not self._closed.wait(DELAY_STEP_S):
            waited_s += DELAY_STEP_S

    def note_deleted(self, low: bytes, high: bytes, rows: int = 0) -> None:
        """Remember a key range that contains deletions, for the next `reclaim` to compact."""
        self._deleted_rows += rows
        apart = []
        for other in self._deleted:
            if len(self._deleted) < DELETED_RANGES_MAX and (other[1] < low or high < other[0]):
                apart.append(other)
            else:
                low, high = min(low, other[0]), max(high, other[1])
        self._deleted = [*apart, (low, high)]

    def written(self, batch_bytes: int) -> None:
        """Retune the level sizes after a batch was ingested, and collect garbage if that is due."""
        self._batches.append(batch_bytes)
        self._upper_bytes = self._measure_upper_levels()
        space = self.space
        is_known = len(self._batches) >= RECENT_BATCHES // 4
        files, base_bytes = (
            space.levels_for(self._batch_bytes) if is_known else (LEVEL_0_FILES, self._levels[1])
        )
        if _free_bytes(self._path) < self._upper_bytes:
            files = TIGHT_LEVEL_0_FILES
        if files != self._levels[0] or not 2 / 3 < base_bytes / self._levels[1] < 3 / 2:
            self._levels = files, base_bytes
            self._set(level0_file_num_compaction_trigger=files, max_bytes_for_level_base=base_bytes)
        has_turned_over = self._deleted_rows > self._number("estimate-num-keys")
        if has_turned_over and space.tables >= TURNOVER_BYTES_MIN and self._paused_writes is None:
            self._request(())
            self._queue()
        elif self._share_due():
            self._queue()

    def _share_due(self) -> float:
        space = self.space
        is_tight = 2 * space.garbage > _free_bytes(self._path)
        return space.share_to_clean(RECLAIMED_GARBAGE_SHARE if is_tight else GARBAGE_SHARE)

    def _set(self, **options: object) -> None:
        # The call fails if RocksDB can't write the options to a file, which is never read.  They apply
        # anyway.
        with self.changing, unlocked_syncs(), contextlib.suppress(Exception):
            self._db.set_options({name: str(value) for name, value in options.items()})

    # ---- while a copy is sent ----

    def pause(self) -> None:
        """Pause automatic compactions for a few writes, unless they are already behind."""
        with self._state:
            if self._is_retired:
                raise OSError(errno.EAGAIN, "The store is being reopened", str(self._path))
            self._pauses += 1
        if self._paused_writes is None and not self._closed.is_set() and self.debt <= PAUSED_DEBT_MAX:
            self._paused_writes = 0
            self._set(disable_auto_compactions="true")

    def resume(self) -> None:
        """Undo one `pause`, and restart automatic compactions after the last."""
        self._pauses = max(self._pauses - 1, 0)  # The `pause` may have failed.
        if not self._pauses and self._paused_writes is not None and not self._closed.is_set():
            self._end_pause()

    def _end_pause(self) -> None:
        self._paused_writes = None
        self._set(disable_auto_compactions="false")

    # ---- in the background ----

    @property
    def is_stuck(self) -> bool:
        """Whether reclaiming keeps failing."""
        return self._failures >= FAILURES_MAX

    def retire(self) -> bool:
        """Let no further copy begin, unless one is being sent.  Return whether the store may be closed."""
        with self._state:
            self._is_retired = not self._pauses
        return self._is_retired

    def reclaim(self, *, anew: bool, only: Sequence[KeyRange]) -> bool:
        if anew:
            self._request(only)
        with self._state:
            failed, self._failed = self._failed, False
            is_done = self._reclaimed == self._requested
        self._failures = 0 if is_done else self._failures + failed
        if failed:
            self._wanted = [_EVERYTHING]
            raise OSError(errno.EIO, "A compaction failed", str(self._path))
        if not is_done:
            self._queue()
        return is_done

    def _request(self, only: Sequence[KeyRange]) -> None:
        self._wanted += only or self._deleted or [_EVERYTHING]
        if not only:
            self._deleted, self._deleted_rows = [], 0
        with self._state:
            self._requested += 1

    def _queue(self) -> None:
        with self._state:
            if self._is_queued:
                return
            self._is_queued, self._steps = True, self._plan(self._requested, self._wanted)
            self._wanted = []
        _THREAD.add(self)

    def step(self) -> bool:
        """Run one compaction, and return whether another may follow.

        This never raises, because all stores share the thread.  After an error, the next write or `reclaim`
        starts over.
        """
        has_raised = False
        with self._running:
            try:
                for _ in () if self._closed.is_set() else self._steps:
                    return True
            except BaseException as error:  # A panic in rocksdict is not an Exception.
                has_raised = True
                if repr(error) != self._failure and not self._closed.is_set():
                    log.exception("%s: a compaction failed, will retry", self._path)
                self._failure = repr(error)
        with self._state:
            self._failed |= has_raised and self._reclaimed != self._requested
            self._is_queued = False
        return False

    def _plan(self, request: int, wanted: list[KeyRange]) -> Iterator[None]:
        reclaims, errors = request != self._reclaimed, self._number("background-errors")
        for deleted in (wanted or [_EVERYTHING]) if reclaims else ():
            for low, high in self._cut(*deleted):
                self._compact(low, high, BottommostLevelCompaction.skip())
                yield
        if self._share_due():
            yield from self._clean(reclaims=reclaims)
        has_failed = reclaims and (self.is_stopped() or self._number("background-errors") > errors)
        with self._state:
            self._failed = has_failed
            if not self._failed:
                self._reclaimed = request

    def is_stopped(self) -> bool:
        """Return whether an error has stopped RocksDB's compactions, which rocksdict does not report."""
        try:
            self._db.flush(True)
        except Exception:  # noqa: BLE001 - rocksdict has no class for its errors
            return True
        return False

    def _cut(self, low: bytes, high: bytes) -> list[KeyRange]:
        """Divide a range of keys into those of single steps."""
        bounds, size = [low], 0
        for key, table_bytes in sorted((each["start_key"], each["size"]) for each in self._db.live_files()):
            if bounds[-1] < key < high:
                if size >= STEP_BYTES:
                    bounds, size = [*bounds, key], 0
                size += table_bytes
        return list(pairwise([*bounds, high]))

    def _clean(self, *, reclaims: bool) -> Iterator[None]:
        """Move the live values out of the oldest blob files, while there is need and room."""
        left = self.space.blob_files
        left += left // CLEANED_SHARE  # This many are enough to move every existing blob.
        while left > 0 and (
            share := self.space.share_to_clean(RECLAIMED_GARBAGE_SHARE) if reclaims else self._share_due()
        ):
            # Without room, every write gets here, and `_cut` holds the GIL while RocksDB lists all tables.
            if not (files := self._files_that_fit(self.space, share, reclaims=reclaims)):
                return
            for low, high in self._cut(*_EVERYTHING):
                space = self.space
                if not (files := self._files_that_fit(space, share, reclaims=reclaims)):
                    return
                cutoff = min((files + 0.5) / space.blob_files, 1.0)  # RocksDB rounds down.
                self._set(enable_blob_garbage_collection="true", blob_garbage_collection_age_cutoff=cutoff)
                try:
                    self._compact(low, high, BottommostLevelCompaction.force_optimized())
                finally:
                    self._set(enable_blob_garbage_collection="false")
                yield
            left -= files

    def _files_that_fit(self, space: Space, share: float, *, reclaims: bool) -> int:
        """Return how many of the oldest blob files a step may rewrite, even if they have no garbage.

        Rewriting a file that the other half of a split shares frees nothing yet.  The half that is ahead
        therefore gets less room, and the other catches up.  After a deletion, one file may take all the free
        space, which is how a full disk gets more.
        """
        names = [each.name for each in self._path.glob("*.blob")]
        names.sort(key=lambda name: (len(name), name))
        room = _free_bytes(self._path) - min(space.tables, COMPACTION_BYTES_MAX)
        bytes_max = CLEANED_BYTES_MAX * max(space.tables // COMPACTION_BYTES_MAX, 1)
        is_viewed = self._number("total-blob-file-size") > space.blobs
        count = size = 0
        for name in names[: int(share * space.blob_files)]:
            with contextlib.suppress(FileNotFoundError):
                file = (self._path / name).stat()
                spare = space.total // HELD_SPARE_SHARE if is_viewed or file.st_nlink > 1 else 0
                is_least = reclaims and not (count or spare)
                needed = file.st_size if is_least else 2 * (size + file.st_size) + SPARE_BYTES + spare
                if size >= bytes_max or needed > room:
                    break
                count, size = count + 1, size + file.st_size
        return count

    def _compact(self, low: bytes, high: bytes, bottom: BottommostLevelCompaction) -> None:
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        options.set_bottommost_level_compaction(bottom)
        self._db.compact_range(low, high, options)

    def close(self) -> None:
        """Cancel any running compaction, and release the store."""
        if self._closed.is_set():
            return
        self._closed.set()
        if not self._running.acquire(blocking=False):
            with self.changing:
                self._db.cancel_all_background(False)
            self._running.acquire()
        self._steps = iter(())
        with contextlib.suppress(Exception):  # The store closes its own handle next.
            self._db.close()
        self._running.release()


def _free_bytes(path: Path) -> int:
    try:
        return shutil.disk_usage(path).free
    except OSError:
        return 0


class _Thread:
    """Runs the manual compactions of all stores round-robin, in one thread that starts on first use."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Compactions] = SimpleQueue()
        self._unstarted = threading.Lock()

    def add(self, compactions: Compactions) -> None:
        """Schedule a store's compaction steps until none remain."""
        self._queue.put(compactions)
        if self._unstarted.acquire(blocking=False):
            threading.Thread(target=self._run, name="redraft-compactions", daemon=True).start()

    def _run(self) -> None:
        while True:
            compactions = self._queue.get()
            if compactions.step():
                self._queue.put(compactions)


_THREAD: Final = _Thread()
