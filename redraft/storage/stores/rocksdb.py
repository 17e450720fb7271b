"""The engine `rocksdb`: RocksDB, through the rocksdict binding.

It runs without a write-ahead log: what is not in a checkpoint is still in the group's Raft log.  A batch is
written to an SST file, which RocksDB then ingests.  That is atomic whatever fails meanwhile, and ten times as
fast as writing through RocksDB's memtable.  RocksDB verifies the checksums of all it reads.

rocksdict holds the GIL while it finishes and ingests a file, so the syncs in there are made to release it
(`redraft.accel.library_syncs`).  RocksDB holds none of the mutexes that reads need during them.  Its
iterators hold the GIL too, so they read only from the page cache (`redraft.accel.library_reads`).
"""

from __future__ import annotations

import contextlib
import errno
import functools
import importlib
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import accumulate, islice
from pathlib import Path
from typing import Any, Final

from rocksdict import (
    AccessType,
    BlockBasedIndexType,
    BlockBasedOptions,
    Cache,
    Checkpoint,
    DbClosedError,
    IngestExternalFileOptions,
    Options,
    Rdict,
    ReadOptions,
    SstFileWriter,
    WriteBatch,
    WriteOptions,
)

from redraft.accel import library_reads
from redraft.accel.file_count import count_files
from redraft.accel.library_syncs import hurry_compactions, redirect_syncs, unlocked_syncs
from redraft.base.errors import RedraftError, StorageFailedError
from redraft.base.files import NO_SPACE, fsync_path
from redraft.base.read_gate import ReadGate
from redraft.storage.stores.disk_store import (
    PAGE_BYTES_MAX,
    CheckRows,
    KeyRange,
    Page,
    PageRequest,
    StoreCorruptionError,
    Usage,
    Write,
    lacks_space,
    new_directory,
    note_damage,
    os_error_of,
    read_failure,
    take_columns,
    take_pages,
)
from redraft.storage.stores.file_allowance import OPEN_FILES, STORE_FILES_MIN
from redraft.storage.stores.rocksdb_compaction import (
    COMPACTION_BYTES_MAX,
    FAILURES_MAX,
    Compactions,
    set_compaction_options,
)

SLICE: Final = 500
"""The number of keys written between two releases of the GIL, which takes about half a millisecond."""
SYNC_BYTES: Final = 4 << 20
"""The bytes of a batch between two syncs.  One large final sync would delay the log's syncs for seconds."""
FILL_BYTES: Final = 8 << 20
"""The number of bytes after which a bulk load flushes RocksDB's memtable.  Four memtables may queue up."""
BUFFER_BYTES: Final = 2 * FILL_BYTES
"""The size of RocksDB's write buffer, and thus the free space at which it resumes after a full disk."""
FILTER_BITS: Final = 10
"""The Bloom filter's bits per key.  The filter cuts the lookup of a new key from 12.2 to 5.7 us."""
BATCH_FILTER_BITS: Final = 15
"""The same for a batch's file.  Every lookup tries all of these, so their false positives add up."""
PARTITION_BYTES: Final = 4 << 10
"""The size of the blocks of indexes and filters, which grow with the data and so must be evicted in parts."""
BATCH_PARTITION_BYTES_MAX: Final = 128 << 10
BATCH_PARTITION_SHARE: Final = 1024
"""The partitions of a batch's file take up to 1/BATCH_PARTITION_SHARE of the block cache each.

They stay cached anyway, and keys that are looked up together then share them, which halves their cost.
"""
CACHE_BYTES: Final = 64 << 20
"""The size of the block cache until a node's budget sets it."""
INFO_LOG_BYTES_MAX: Final = 1 << 20
"""The size at which RocksDB rotates its diagnostic log, of which it keeps two files."""
MANIFEST_BYTES_MIN: Final = 1 << 20
LISTED_FILE_BYTES: Final = 256
"""The space of a file in the manifest.  A table takes about 80 bytes, and its first and last keys."""
MANIFEST_GROWTH: Final = 4
"""A manifest has space for this many times the files with which its store was opened."""
NAMED_FILES_MAX: Final = 500
"""The most files that `check_files` always compares by name.  RocksDB holds the GIL for 2 ms to list them."""
RANGES_MAX: Final = 16384
"""The maximum number of ranges that one `delete_ranges` call deletes."""
LAYOUT: Final = 1
"""The store's layout version.  Raise it when earlier releases could not use its options or its keys."""
READAHEAD_BYTES: Final = 256 << 10
"""The read-ahead of a view, which makes scanning uncached files three times as fast."""
CLOSING_S: Final = 3600
"""The longest time for which compactions run unthrottled while a store closes.

Closing waits for the store's own compactions, which may be queued behind those of other stores.
"""
REOPENING_BYTES: Final = 2 << 20
"""The free space that a store must find before it is reopened."""
FULL_REFUSALS: Final = 10
"""The number of batches that a store may refuse after a full disk, before the space is checked.

A node retries every 2 seconds, and RocksDB looks for space every 5.
"""
BATCH: Final = "batch.new"
"""The name of the SST file to which a batch is written before RocksDB ingests it."""
BLOCK_BYTES: Final = 4 << 10
"""The size at which RocksDB ends a block of rows.  This is its default."""
_FENCES: Final = {b"\xffc": b"\xffb\0", b"\xffs": b"\xffr\0"}
"""Maps the keys of a checkpoint's metadata (`store_format`) to unused keys that sort just before them.

A seek reads one block of every batch's file.  Beyond a file's last data, that would be the block with the
metadata, which can have megabytes.  A batch therefore deletes the unused key, and then one that fills the
block.  The short key keeps the long one out of the manifest, which has each file's first key.
"""

REFUSALS_MAX: Final = 256
"""The number of non-blocking attempts to read a page of rows, before a read that blocks with the GIL."""
AHEAD_BYTES_PER_ROW: Final = 128
"""The bytes to read ahead per requested row, after a range read has missed the page cache."""
ALL_KEYS: Final = (b"", b"\xff" * 16)
VERIFIED_ROWS: Final = 4000
"""The maximum number of rows that one step of `verify_copy` reads."""
VERIFIED_CACHE_BYTES: Final = 1 << 20
"""The size of `verify_copy`'s private cache.  The shared cache would serve the original's blocks instead."""
_IO_ERRORS: Final = ("IO error", "No space", "Shutdown in progress", "(os error ")
"""The substrings that identify an I/O error in a message from RocksDB or rocksdict."""

_LIBRARY: Final = importlib.import_module("rocksdict.rocksdict")
redirect_syncs(_LIBRARY)
_READS_ARE_REDIRECTED: Final = library_reads.redirect_reads(_LIBRARY)


class BlockCache:
    """The cache of data, index and filter blocks that all RocksDB stores of a process share."""

    def __init__(self) -> None:
        self.cache = Cache(CACHE_BYTES)
        self.bytes_max = CACHE_BYTES

    @property
    def bytes(self) -> int:
        return self.cache.get_usage()

    def limit(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.cache.set_capacity(bytes_max)


BLOCK_CACHE: Final = BlockCache()


@functools.cache
def _library_version() -> str:
    from importlib.metadata import version  # noqa: PLC0415 - a node starts sooner without it

    return version("rocksdict")


def file_format() -> str:
    """Return the format's name, with the library's version because others may not support these files."""
    return f"rocksdict {_library_version()}, layout {LAYOUT}"


def has_newer_layout(name: str) -> bool:
    """Return whether the `file_format` of another release has keys or options that this one can't use."""
    layout = name.rpartition(" ")[2]
    return not layout.isdecimal() or int(layout) > LAYOUT


def manifest_bytes_max(files: int, files_max: int) -> int:
    """Return the size at which RocksDB begins a new manifest, for a store that opens with that many `files`.

    A new manifest lists all files, so every change would rewrite one that is too large from the start.  The
    limit is fixed while the store is open, and thus goes by `files_max`, which says how far it may grow.
    It is no higher than that, because the manifest is the one file that `copy_to` does not link.
    """
    return max(MANIFEST_BYTES_MIN, LISTED_FILE_BYTES * max(MANIFEST_GROWTH * files, files_max))


def _options(files_max: int = STORE_FILES_MIN, cache: Cache = BLOCK_CACHE.cache, files: int = 0) -> Options:
    options = Options(raw_mode=True)
    options.set_max_open_files(files_max)
    # Use one shard, because each further shard would keep a file open beyond the limit.
    options.set_table_cache_num_shard_bits(0)
    options.set_write_buffer_size(BUFFER_BYTES)
    options.set_max_write_buffer_number(4)
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_max_file_opening_threads(1)  # Extra threads would be awaited while holding the GIL.
    options.set_paranoid_checks(True)
    options.set_max_manifest_file_size(manifest_bytes_max(files, files_max))
    options.set_manifest_preallocation_size(0)  # The default takes 4 MiB of disk per store.
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    set_compaction_options(options)
    options.set_block_based_table_factory(_table_options(cache, FILTER_BITS, PARTITION_BYTES))
    return options


def _batch_options() -> Options:
    options = _options()
    share = max(BLOCK_CACHE.bytes_max // BATCH_PARTITION_SHARE, PARTITION_BYTES)
    tables = _table_options(BLOCK_CACHE.cache, BATCH_FILTER_BITS, min(share, BATCH_PARTITION_BYTES_MAX))
    options.set_block_based_table_factory(tables)
    return options


def _table_options(cache: Cache, filter_bits: int, partition_bytes: int) -> BlockBasedOptions:
    tables = BlockBasedOptions()
    tables.set_bloom_filter(filter_bits, False)
    tables.set_block_cache(cache)
    tables.set_metadata_block_size(partition_bytes)
    tables.set_cache_index_and_filter_blocks(True)
    tables.set_index_type(BlockBasedIndexType.two_level_index_search())
    tables.set_partition_filters(True)
    tables.set_pin_top_level_index_and_filter(True)
    return tables


class RocksDBStore:
    """Implements `redraft.storage.stores.disk_store.DiskStore`."""

    __slots__ = (
        "_checked_ns",
        "_compactions",
        "_db",
        "_filled",
        "_gate",
        "_path",
        "_pause",
        "_refusals",
        "_write_options",
        "tells_waits",
    )

    needs_refresh = False
    copies_by_links = True
    wants_heads = True

    def __init__(
        self, path: Path, pause: Callable[[], None] = lambda: None, *, is_foreign: bool = False
    ) -> None:
        """Open the database in a directory, or create it; raises StoreCorruptionError and OSError.

        `pause` is called between slices to release the GIL.  With `is_foreign`, the files may be of another
        version of RocksDB, so any error in opening them counts as damage.
        """
        self._pause, self._path = pause, path
        path.mkdir(parents=True, exist_ok=True)
        (path / BATCH).unlink(missing_ok=True)
        if not (path / "CURRENT").exists() and any(path.glob("*.sst")):
            # RocksDB would begin a new database here, and delete the tables.
            raise StoreCorruptionError(f"{path} is damaged: its file CURRENT is missing.")
        self._filled = 0
        self._checked_ns = 0
        """The directory's modification time when it last had all its files."""
        self._refusals = 0
        """The number of batches in a row that RocksDB has refused because of an earlier error."""
        self._write_options = WriteOptions()
        vars_of: Any = self._write_options  # The type stub wrongly declares `disable_wal` as a method.
        vars_of.disable_wal = True
        self._open(is_foreign=is_foreign)

    def _open(self, *, is_foreign: bool = False) -> None:
        path = self._path
        is_new_copy = (path / "CURRENT").exists() and not (path / "LOG").exists()
        with _errors(path, of_copy=is_foreign), unlocked_syncs(reads_too=True):
            # Without options for the column family rocksdict reads them from the store, but loses some.
            try:
                generations = path.parent.iterdir()  # These are the stores of the same group.
                files = sum(1 for _ in path.iterdir())
                options, family = _options(OPEN_FILES.take(path, files, generations), files=files), _options()
                family.set_disable_auto_compactions(is_new_copy)
                self._db = Rdict(str(path), options, column_families={"default": family})
            except BaseException:
                OPEN_FILES.release(path)
                raise
            self.tells_waits = _READS_ARE_REDIRECTED and library_reads.tells_waits(path / "CURRENT")
        self._gate = ReadGate()
        self._compactions = Compactions(self._db, path, is_paused=is_new_copy)

    @property
    def file_format(self) -> str:
        return file_format()

    def get(self, key: bytes) -> bytes | None:
        try:
            with _errors(self._path):
                value: bytes | None = self._db.get(key)
        except OSError as error:
            raise read_failure(self._path, error) from error
        return value

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        try:
            with _errors(self._path):
                yield from _rows(self._db.iter(), low, high, reverse=reverse)
        except OSError as error:
            raise read_failure(self._path, error) from error

    def get_many(self, keys: list[bytes], *, wait: bool = True) -> list[bytes | None]:
        """Read keys from any thread.  rocksdict releases the GIL when it is given a list of keys."""
        values: list[bytes | None]
        with self._gate, _errors(self._path):
            get: Callable[[Any], Any] = self._db.get
            if wait or not self.tells_waits:
                values = get(keys)
            elif len(keys) == 1:  # A single lookup costs half as much as a list of one.
                values = [library_reads.without_waiting(get, keys[0])]
            else:
                values = library_reads.without_waiting(get, keys)
        return values

    def read_pages(self, requests: Sequence[PageRequest], *, wait: bool = True) -> list[Page]:
        with self._gate, _errors(self._path):
            if not self.tells_waits:
                return _take_pages(self._db, requests)
            if not wait:
                return library_reads.without_waiting(_take_pages, self._db, requests)
            with contextlib.suppress(BlockingIOError):
                if len(requests) > 1:
                    return library_reads.without_waiting(_take_pages, self._db, requests, may_open=True)
            return [_wait_for_page(self._db, requests[0])]

    def write(self, batch: Iterable[Write]) -> None:
        # Cache the version now, or the event loop would spend 30 ms on it during the first transfer.
        _library_version()
        path = self._path / BATCH
        with _errors(self._path), unlocked_syncs():
            self._compactions.delay_write()
            try:
                if self._write_sst(path, batch):
                    size = path.stat().st_size
                    self._ingest(path)
                    self._compactions.written(size)
            finally:
                path.unlink(missing_ok=True)

    def _ingest(self, path: Path) -> None:
        """Add a batch's file to the store, or raise StorageFailedError if only a restart would help.

        RocksDB resumes by itself only after ENOSPC.  A restart needs space too, so a full store waits for it.
        """
        options = IngestExternalFileOptions()
        options.set_move_files(True)
        try:
            with _errors(self._path), self._compactions.changing:
                self._db.ingest_external_file([str(path)], options)
        except OSError as error:
            if not self._compactions.is_stopped():
                raise
            self._refusals += 1
            if error.errno in NO_SPACE and (
                self._refusals % FULL_REFUSALS or lacks_space(self._path, COMPACTION_BYTES_MAX)
            ):
                raise
            raise StorageFailedError(
                f"RocksDB accepts no writes to {self._path} until a restart, because of an earlier error: "
                f"{error.strerror}; this node stops."
            ) from error
        self._refusals = 0

    def _write_sst(self, path: Path, batch: Iterable[Write]) -> bool:
        """Write a batch to an SST file; return False if the batch is empty."""
        writer = SstFileWriter(_batch_options())
        writer.open(str(path))
        count, unsynced, deleted, first_deleted, last_deleted = 0, 0, 0, b"", b""
        for count, (key, value) in enumerate(batch, start=1):
            if value is None:
                del writer[key]
                deleted, first_deleted, last_deleted = deleted + 1, first_deleted or key, key
            else:
                if len(value) > BLOCK_BYTES and key in _FENCES:
                    del writer[_FENCES[key]]
                    del writer[_FENCES[key] + bytes(BLOCK_BYTES)]
                writer[key] = value
                if (unsynced := unsynced + len(key) + len(value)) >= SYNC_BYTES:
                    fsync_path(path)
                    unsynced = 0
            if not count % SLICE:
                self._pause()
        if not count:
            return False
        if last_deleted:
            self._compactions.note_deleted(first_deleted, last_deleted, deleted)
        writer.finish()
        fsync_path(path)  # RocksDB only syncs its manifest.
        return True

    def delete_ranges(self, ranges: Sequence[KeyRange]) -> int:
        """Delete ranges through RocksDB's memtable, since rocksdict cannot put them in an SST file."""
        taken = ranges[:RANGES_MAX]
        with _errors(self._path):
            self._compactions.delay_write()
            for start in range(0, len(taken), SLICE):
                batch = WriteBatch(raw_mode=True)
                for low, high in taken[start : start + SLICE]:
                    batch.delete_range(low, high)
                with self._compactions.changing:
                    self._db.write(batch, self._write_options)
                self._pause()
            self._db.flush(True)
        if taken:
            self._compactions.note_deleted(min(taken)[0], max(high for _, high in taken))
        return len(taken)

    def check_files(self) -> None:
        """Compare the directory with the files in use, unless a compaction replaces some meanwhile.

        A large store's files are counted first.  A loss shows once no compaction or view adds files.
        """
        changed_ns = self._path.stat().st_mtime_ns
        if changed_ns == self._checked_ns:
            return
        if self._is_large_and_complete():
            self._checked_ns = changed_ns
            return
        needed, blobs = live = self._live_files()
        names = [each.name for each in self._path.iterdir()]
        lost = needed.difference(names)
        if sum(name.endswith(".blob") for name in names) < blobs:
            lost.add("*.blob")
        if not lost:
            self._checked_ns = changed_ns
        elif live == self._live_files():
            raise FileNotFoundError(errno.ENOENT, "No such file", str(self._path / min(lost)))

    def _is_large_and_complete(self) -> bool:
        with self._gate, _errors(self._path):
            tables, blobs = self._compactions.tables, self._compactions.space.blob_files
        return (
            tables + blobs > NAMED_FILES_MAX
            and (self._path / self._manifest()).exists()
            and count_files(self._path, ".sst") >= tables
            and count_files(self._path, ".blob") >= blobs
        )

    def _manifest(self) -> str:
        return (self._path / "CURRENT").read_text(errors="replace").strip()

    def _live_files(self) -> tuple[set[str], int]:
        """Return the names of the manifest and the tables, and the number of blob files."""
        manifest = self._manifest()
        with self._gate, _errors(self._path):
            tables = (each["name"].lstrip("/") for each in self._db.live_files())
            return {manifest, *tables}, self._db.property_int_value("rocksdb.num-blob-files") or 0

    def reclaim(self, *, anew: bool, only: Sequence[KeyRange] = ()) -> bool:
        return self._compactions.reclaim(anew=anew, only=only)

    def usage(self, dirty_bytes: int) -> Usage:  # noqa: ARG002
        usage = self._compactions.usage
        return usage._replace(working_bytes=usage.working_bytes + min(usage.live_bytes, BUFFER_BYTES))

    def copy_to(self, path: Path) -> None:
        with (
            new_directory(path) as partial,
            _errors(self._path),
            self._compactions.changing,
            unlocked_syncs(),
        ):
            Checkpoint(self._db).create_checkpoint(str(partial))

    def pause_compactions(self) -> None:
        with _errors(self._path):
            self._compactions.pause()

    def resume_compactions(self) -> None:
        self._compactions.resume()

    def verify_copy(self, path: Path, *, is_own: bool, check: CheckRows) -> Generator[int, None, None]:
        return verify_files(path, check, self._path if is_own else None)

    def recover(self, room_bytes: int = 0, *, frees_pool: bool = False) -> None:  # noqa: ARG002
        """Reopen the store if it keeps refusing batches, or failing to reclaim space.

        Once a compaction has found no space, an open store refuses any whose input would not fit again,
        however little it would write.  It may also refuse batches until far more space is free.
        """
        compactions = self._compactions
        is_stuck = compactions.is_stuck or self._refusals >= FAILURES_MAX
        if not is_stuck or lacks_space(self._path, REOPENING_BYTES) or not compactions.retire():
            return
        self.close()
        try:
            self._open()
        except OSError as error:
            raise StorageFailedError(f"{self._path} can't be reopened: {error}; this node stops") from error
        self._refusals = 0
        self.reclaim(anew=True)

    def bulk_load(self, batch: Iterable[Write]) -> None:
        with _errors(self._path):
            self._filled += self._put(batch)
            if self._filled > FILL_BYTES:
                self._db.flush(False)
                self._compactions.hurry_if_behind()
                self._filled = 0

    def finish_bulk_load(self) -> None:
        with _errors(self._path):
            self._db.flush(True)
        self._filled = 0

    def refresh(self) -> None:
        """Do nothing, since RocksDB's reads always see all writes."""

    def damaged(self, why: str) -> StoreCorruptionError:
        return note_damage(self._path, why)

    def view(self) -> RocksDBView:
        options: Any = ReadOptions()  # The type stub lacks the argument of `fill_cache`.
        options.fill_cache(False)  # A view is read once, and would evict blocks that clients use.
        options.set_readahead_size(READAHEAD_BYTES)
        with _errors(self._path):
            return RocksDBView(self._db.iter(options), self._path)

    def close(self) -> None:
        """Close the store.  An unfinished bulk load may be lost."""
        self._gate.close()
        hurry_compactions(CLOSING_S)
        self._compactions.close()
        with contextlib.suppress(OSError, StoreCorruptionError), _errors(self._path):
            self._db.close()
        hurry_compactions(0)
        OPEN_FILES.release(self._path)

    def _put(self, writes: Iterable[Write]) -> int:
        rest = iter(writes)
        size = 0
        while taken := list(islice(rest, SLICE)):
            batch = WriteBatch(raw_mode=True)
            for key, value in taken:
                if value is None:
                    batch.delete(key)
                else:
                    batch.put(key, value)
            size += batch.size_in_bytes()
            self._db.write(batch, self._write_options)
            if len(taken) == SLICE:
                self._pause()
        return size


class RocksDBView:
    """Implements `StoreView` with a RocksDB iterator, which shows the state at its creation.

    rocksdict's snapshots do not help: iterators made from them show the newest state.
    """

    __slots__ = ("_iterator", "_path")

    def __init__(self, iterator: Any, path: Path) -> None:
        self._iterator = iterator
        self._path = path

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        with _errors(self._path):
            yield from _rows(self._iterator, low, high, reverse=reverse)

    def damaged(self, why: str) -> StoreCorruptionError:
        return note_damage(self._path, why)

    def close(self) -> None:
        self._iterator = None


def _open_copy(path: Path) -> Rdict:
    cache = Cache(VERIFIED_CACHE_BYTES)
    with _errors(path, of_copy=True), unlocked_syncs(reads_too=True):
        return Rdict(
            str(path), _options(cache=cache), {"default": _options(cache=cache)}, AccessType.read_only()
        )


def _close_copy(db: Rdict) -> None:
    with contextlib.suppress(Exception):  # Closing tries to flush the read-only store.
        db.close()


def divide_files(path: Path, count: int) -> list[bytes]:
    """Return the keys that divide a closed store into `count` ranges with similar shares of its tables."""
    db = _open_copy(path)
    try:
        tables = sorted((each["start_key"], each["size"]) for each in db.live_files())
    finally:
        _close_copy(db)
    middles = [
        end - size // 2 for (_, size), end in zip(tables, accumulate(size for _, size in tables), strict=True)
    ]
    total = sum(size for _, size in tables)
    firsts = (bisect_left(middles, total * part // count) for part in range(1, count))
    return [tables[at][0] for at in firsts if 0 < at < len(tables)]


def verify_files(
    path: Path, check: CheckRows, original: Path | None = None, bounds: KeyRange = ALL_KEYS
) -> Generator[int, None, None]:
    """Verify a copy's checksums by iterating over it, since rocksdict has no verification call.

    Damage in the files that the copy shares with an `original` store is blamed on that.
    """
    blamed, is_own = original or path, original is not None
    try:
        db = _open_copy(path)
    except StoreCorruptionError as error:
        if not is_own:
            raise
        if ".sst" in str(error) or ".blob" in str(error):
            raise note_damage(blamed, str(error.__cause__)) from error
        return
    steps = _read_all(db, blamed, check, bounds)
    try:
        while True:
            with _errors(blamed, of_copy=not is_own), unlocked_syncs(reads_too=True):
                count = next(steps, None)
            if count is None:
                return
            yield count
    finally:
        steps.close()
        _close_copy(db)


def _read_all(db: Rdict, blamed: Path, check: CheckRows, bounds: KeyRange) -> Generator[int, None, None]:
    """Pass the keys and values of a range to a check, and yield the bytes of each step."""
    options: Any = ReadOptions()
    options.fill_cache(False)
    options.set_readahead_size(READAHEAD_BYTES)
    iterator: Any = db.iter(options)
    take = check(RocksDBView(iterator, blamed))
    low, high = bounds
    iterator.seek(low)
    while iterator.valid() and iterator.key() < high:
        # `items` is faster than an iterator's methods, but ends silently at an error, which the seek finds.
        key = iterator.key()
        items: Any = db.items(from_key=key, read_opt=options)
        next(items, None)
        keys, values = [key], [iterator.value()]
        size = len(key) + len(values[0])
        while count := bisect_left(keys, high):
            del keys[count:], values[count:]
            take(keys, values)
            key = keys[-1]
            yield size
            keys, values, size = take_columns(items, VERIFIED_ROWS, PAGE_BYTES_MAX)
        iterator.seek(key + b"\0")
    iterator.status()
    take([], [])


def _iterator(db: Rdict, *, is_bulk: bool) -> Any:
    options: Any = ReadOptions()
    options.fill_cache(not is_bulk)
    return db.iter(options)


def _take_pages(db: Rdict, requests: Sequence[PageRequest]) -> list[Page]:
    """Read pages with one iterator, whose next seek reuses the blocks that it holds."""
    iterator = _iterator(db, is_bulk=any(each.is_bulk for each in requests))
    return take_pages(functools.partial(_rows, iterator), requests)


def _wait_for_page(db: Rdict, request: PageRequest) -> Page:
    """Read a page from the page cache, and fetch each miss without the GIL."""
    taken: list[tuple[bytes, bytes]] = []

    def resume(low: bytes, high: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        """Continue after the last row with a new iterator, since a failed one can't."""
        yield from taken
        if taken:
            low, high = (low, taken[-1][0]) if reverse else (taken[-1][0] + b"\0", high)
        for row in _rows(_iterator(db, is_bulk=request.is_bulk), low, high, reverse=reverse):
            taken.append(row)
            yield row

    for _ in range(REFUSALS_MAX):
        with contextlib.suppress(BlockingIOError):
            return library_reads.without_waiting(take_pages, resume, [request], may_open=True)[0]
        library_reads.wait_for_refused(request.rows_max * AHEAD_BYTES_PER_ROW)
    return take_pages(resume, [request])[0]


def _rows(iterator: Any, low: bytes, high: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows in [low, high), checking the bounds here because rocksdict frees them too early."""
    key_of, value_of, step = iterator.key, iterator.value, iterator.prev if reverse else iterator.next
    if reverse:
        iterator.seek_for_prev(high)
        if key_of() == high:
            step()
    else:
        iterator.seek(low)
    while (key := key_of()) is not None:  # An iterator has no key at its end, or after an error.
        if not low <= key < high:
            return
        yield key, value_of()
        step()
    iterator.status()


class _errors:  # noqa: N801 - reads like a keyword
    """Translates RocksDB's exceptions to those of the store interface."""

    def __init__(self, path: Path, *, of_copy: bool = False) -> None:
        """With `of_copy`, unknown errors count as damage too, since a bad copy must not stop the node."""
        self._path = path
        self._of_copy = of_copy

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None or isinstance(error, OSError | RedraftError | GeneratorExit):
            return
        text = str(error)
        if "Corruption" in text or "No such file" in text:
            raise note_damage(self._path, text) from error
        if "while link file" in text:
            text = f"a hard link can't be created: {text}"
        if any(each in text for each in _IO_ERRORS) or isinstance(error, DbClosedError):
            raise os_error_of(text, self._path) from error
        if self._of_copy and isinstance(error, Exception):
            raise note_damage(self._path, text) from error
