"""The interface of a key-value store on disk: ordered keys, from which `DiskEngine` makes an engine.

One thread at a time writes to a store, in whole batches.  Another thread may read meanwhile, and sees the
state as of the last `refresh` or a newer one.  After a crash the store has every batch whose `write`
returned, and all or nothing of the next.  The directory exists durably before the store is opened; its files
are the store's own.  A store reports damage as `StoreCorruptionError` and never returns damaged data.  `get`
and `range` raise StorageFailedError if they can't read; everything else raises OSError.

Any number of other threads may call `get_many` and `read_pages` at any time, also while the store is closed.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import tempfile
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from redraft.base.apply_format import Local
from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.base.files import NO_SPACE, fsync_path

Write = tuple[bytes, bytes | None]
"""A key and its new value; None deletes it."""
KeyRange = tuple[bytes, bytes]
"""A half-open range [low, high) of keys."""


class PageRequest(NamedTuple):
    """A request for the first rows of [low, high), limited by `rows_max` and `PAGE_BYTES_MAX`."""

    low: bytes
    high: bytes
    reverse: bool
    rows_max: int
    is_bulk: bool = False
    """Whether the rows are read only once, and so must not displace the store's cached data."""


Page = tuple[list[tuple[bytes, bytes]], bool]
"""The (key, value) rows of a range read, and whether they reach the end of the range.

A page that doesn't reach the end has at least one row.
"""
PAGE_BYTES_MAX: Final[Local] = 1 << 20


def take_pages(
    read: Callable[..., Iterable[tuple[bytes, bytes]]], requests: Iterable[PageRequest]
) -> list[Page]:
    """Implement `DiskStore.read_pages` with a function like `StoreView.range`."""
    pages: list[Page] = []
    size = 0
    for low, high, reverse, rows_max, _is_bulk in requests:
        rows = []
        for row in islice(read(low, high, reverse=reverse), rows_max):
            rows.append(row)
            if (size := size + len(row[0]) + len(row[1])) >= PAGE_BYTES_MAX:
                return [*pages, (rows, False)]
        pages.append((rows, len(rows) < rows_max))
    return pages


def take_columns(
    rows: Iterable[tuple[bytes, bytes]], rows_max: int, bytes_max: int
) -> tuple[list[bytes], list[bytes], int]:
    """Return the next keys, their values and the size of both.  The last row may exceed `bytes_max`."""
    keys, values, size = [], [], 0
    for key, value in islice(rows, rows_max):
        keys.append(key)
        values.append(value)
        size += len(key) + len(value)
        if size > bytes_max:
            break
    return keys, values, size


class Usage(NamedTuple):
    """How a store uses its disk, and the memory for writing to it, in bytes."""

    live_bytes: int
    """The size of the files, without `reusable_bytes`, `gap_bytes` and other known garbage."""
    working_bytes: int = 0
    """The free space that the store needs to write a batch of deletions, and to reclaim their space."""
    reusable_bytes: int = 0
    """The space within the files that any new keys can fill."""
    is_compacting: bool = False
    """Whether the store is using or awaiting its `working_bytes` in the background."""
    gap_bytes: int = 0
    """The space that only new keys can fill which sort near the deleted ones."""
    copied_bytes: int = 0
    """The most memory that the write takes for copies of the store's pages."""
    pooled_bytes: int = 0
    """The most memory that the store has kept from earlier writes, and that `recover` can free."""
    keeps_working_bytes: bool = False
    """Whether writes take the `working_bytes` for good.  Otherwise they are only for temporary files."""


class StoreCorruptionError(CorruptionError):
    """The data on disk differs from what was written.  The message names the place."""


_SHORTAGES: Final = (*NO_SPACE, errno.EMFILE, errno.ENFILE, errno.ENOMEM)
PARTIAL_SUFFIX: Final = ".partial"
"""The suffix of the directory in which a copy of a store is made."""
IMMUTABLE_SUFFIXES: Final = (".sst", ".blob")
"""The suffixes of store files that never change, and whose names an open store never reuses."""
DAMAGE_NOTE: Final = "damaged"
"""A file in a store's directory that describes its damage; such a store must not be opened again."""


def note_damage(path: Path, why: str) -> StoreCorruptionError:
    """Write a note of the damage to the store's directory, and return the error to raise."""
    error = StoreCorruptionError(f"{path} is damaged: {why}.")
    with contextlib.suppress(OSError):
        (path / DAMAGE_NOTE).write_text(f"{error}\n", encoding="utf-8")
    return error


def damage_note(path: Path) -> str:
    """Return the note of the damage in a store's directory, or ""."""
    try:
        return (path / DAMAGE_NOTE).read_text(encoding="utf-8").strip()
    except FileNotFoundError:
        return ""


def read_failure(path: Path, error: OSError) -> StorageFailedError:
    """Return the fatal error for a store that cannot read the data that a log entry needs."""
    return StorageFailedError(f"Reading {path} failed: {error.strerror or error}; this node stops.")


@contextlib.contextmanager
def new_directory(path: Path) -> Iterator[Path]:
    """Yield the path at which to create a directory and sync its files; then rename it durably to `path`."""
    beside = path.with_name(path.name + PARTIAL_SUFFIX)
    shutil.rmtree(beside, ignore_errors=True)
    beside.mkdir()
    try:
        partial = beside / path.name
        yield partial
        fsync_path(partial)
        partial.rename(path)
        fsync_path(path.parent)
    finally:
        shutil.rmtree(beside, ignore_errors=True)


def allocate_file(path: Path, bytes_min: int) -> None:
    """Create a file if it is missing, and give it disk space for its size, at least `bytes_min`."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        os.posix_fallocate(fd, 0, max(bytes_min, os.fstat(fd).st_size))
    finally:
        os.close(fd)


def lacks_space(directory: Path, size: int) -> bool:
    """Return whether a file would not fit.  Only an attempt can tell, since free space ignores quotas."""
    try:
        if shutil.disk_usage(directory).free < size:
            return True
        with tempfile.TemporaryFile(dir=directory) as file:
            os.posix_fallocate(file.fileno(), 0, size)
    except OSError as error:
        return error.errno in NO_SPACE
    return False


def os_error_of(text: str, path: Path) -> OSError:
    """Return the system's error that a library's message quotes at its end, or else an I/O error."""
    cause = text.partition(" (os error ")[0]
    number = next((each for each in _SHORTAGES if cause.endswith(os.strerror(each))), errno.EIO)
    return OSError(errno.ENOSPC if "No space" in text else number, text, str(path))


class StoreView(Protocol):
    """A consistent view of a store.

    Any thread may use it, but only one at a time, for one range at a time.
    """

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys in [low, high) and their values, in order."""

    def damaged(self, why: str) -> StoreCorruptionError:
        """Mark the store as damaged, and return the error to raise."""

    def close(self) -> None:
        """Release the view."""


CheckRows = Callable[[StoreView], Callable[[list[bytes], list[bytes]], object]]
"""Begins the check of a store.  The result takes its keys and values in order, and finally empty lists."""


class DiskStore(StoreView, Protocol):
    """A key-value store with ordered keys, in a directory of its own."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""

    @property
    def tells_waits(self) -> bool:
        """Whether reads with `wait=False` raise BlockingIOError instead of waiting for the disk."""

    def get_many(self, keys: list[bytes], *, wait: bool = True) -> list[bytes | None]:
        """Return the values of `keys` as of the last `write`, releasing the GIL during disk reads."""

    def read_pages(self, requests: Sequence[PageRequest], *, wait: bool = True) -> list[Page]:
        """Return the first rows of ranges as of the last `write`, releasing the GIL during disk reads.

        The result may have only the leading pages, but at least one.  It ends at `PAGE_BYTES_MAX` in all.
        """

    def write(self, batch: Iterable[Write]) -> None:
        """Write a batch, whose keys are in order, atomically and durably.

        This is slow, so it runs in a worker.  Raises OSError; then nothing was written, and the caller may
        retry.  Raises StorageFailedError if no retry can succeed.
        """

    def delete_ranges(self, ranges: Sequence[KeyRange]) -> int:
        """Durably delete key ranges in order, like a write, and return how many are completely gone.

        The time of a call is bounded: a store that deletes key by key stops early, and the caller repeats the
        call with the rest.  Runs in a worker.  After an OSError or a crash any of the keys may remain, or
        disappear later, so nothing may be written to the ranges before a call has succeeded.
        """

    def check_files(self) -> None:
        """Raise FileNotFoundError if a file that the store needs is gone.  Any thread may call this."""

    def reclaim(self, *, anew: bool, only: Sequence[KeyRange] = ()) -> bool:
        """Free the disk space of deleted keys in the background, and return whether that has finished.

        `anew` starts a pass that covers all deletions so far, or those in `only`; otherwise the call polls.
        Raises OSError if the pass failed, and the next call then retries.  Closing the store abandons it.
        """

    def usage(self, dirty_bytes: int) -> Usage:
        """Return the store's use of its disk before it writes a memtable of that size.  This does no I/O."""

    @property
    def file_format(self) -> str:
        """A format name that stores must share to exchange their files, or "" if files are never sent."""

    @property
    def wants_heads(self) -> bool:
        """Whether it is cheap to store a summary of each long record under a second key (`store_format`)."""

    @property
    def copies_by_links(self) -> bool:
        """Whether `copy_to` shares the files by hard links, so that it needs neither time nor space."""

    def copy_to(self, path: Path) -> None:
        """Make a durable store with every written batch in a new directory of the same file system.

        The directory must not exist, but its parent must.  The two stores are independent from then on.  Runs
        in a worker, between writes.  Raises OSError.  A crash or an error leaves all of the directory or
        none; a crash may also leave one with `PARTIAL_SUFFIX`, which the next attempt removes.
        """

    def recover(self, room_bytes: int = 0, *, frees_pool: bool = False) -> None:
        """Make the store ready for a `write` of `room_bytes`.  No views may be open.

        An earlier write may have failed, or the store may need to grow.  Raises StorageFailedError if the
        store can't be opened any more.
        """

    def bulk_load(self, batch: Iterable[Write]) -> None:
        """Write to a store that is not in use yet, in any order.

        `finish_bulk_load` makes all of it durable.
        """

    def finish_bulk_load(self) -> None:
        """Make the bulk-loaded data durable, after which the store is ready for use.

        This runs in a worker thread that has exclusive use of the store.
        """

    @property
    def needs_refresh(self) -> bool:
        """Whether `get` and `range` never show a write before `refresh`."""

    def refresh(self) -> None:
        """Make new writes visible to reads."""

    def view(self) -> StoreView:
        """Return a view of the current state."""

    def close(self) -> None:
        """Close the store."""


class SentStore(DiskStore, Protocol):
    """A store whose files can be sent to another node as a snapshot."""

    def pause_compactions(self) -> None:
        """Pause compactions while a copy is sent, since the copy would keep replaced files on disk.

        Runs in a worker, between writes.  The store ends the pause by itself before it falls behind.
        """

    def resume_compactions(self) -> None:
        """End one `pause_compactions`.  This runs in a worker between writes, possibly after `close`."""

    def verify_copy(self, path: Path, *, is_own: bool, check: CheckRows) -> Generator[int, None, None]:
        """Read all keys and values of a closed store of this format; yield the bytes of each short step.

        Runs in a worker, and changes none of its files.  Raises StoreCorruptionError and OSError.  `is_own`
        means that the copy was made from this store.  Only damage to their shared files counts then, and it
        marks this store as damaged.
        """


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after all that begin with a prefix."""
    cut = prefix.rstrip(b"\xff")
    return cut[:-1] + bytes((cut[-1] + 1,)) if cut else prefix + b"\xff" * 16
