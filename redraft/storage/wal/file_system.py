"""The file system interface of the log, which tests replace by one that simulates faults.

All methods raise OSError like the system calls.  A file is durable after `sync`, its name after
`sync_directory`.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from redraft.accel.writer import FileWriter
from redraft.base.copy_on_write import overwrite_in_place
from redraft.base.histogram import Histogram

EXHAUSTED: Final = frozenset(
    (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN)
)
"""The errors of calls that ran out of a resource and changed nothing, so that a retry may succeed."""

FILL_BYTES: Final = 1 << 20


class Writer(Protocol):
    """Makes log batches durable, as `redraft.accel.writer` describes."""

    def submit(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        """Queue a log batch and take ownership of it.  `restart` marks the first batch of a segment."""

    def mute(self) -> None:
        """Signal only failures, until the next call of `durable`."""

    def durable(self) -> int:
        """Return the sequence number of the last batch that has been synced."""

    def error(self) -> int:
        """Return the errno of the failure that stopped the writer, or 0."""

    def sync_times(self) -> Histogram:
        """Return the histogram of sync durations.  Must not be called after `stop`."""

    def step(self) -> None:
        """Write all queued batches and signal the eventfd, unless a thread does that."""

    def stop(self) -> int:
        """Write all queued batches and stop the thread.  Return the errno of any failure, or 0."""


class FileSystem(Protocol):
    """The file system calls that the log uses."""

    def make_directory(self, directory: Path) -> None:
        """Create `directory` durably if it is missing."""

    def names(self, directory: Path) -> list[str]:
        """Return the names in `directory`, sorted."""

    def create(self, path: Path) -> int:
        """Create or truncate a file and open it for reading and writing."""

    def open(self, path: Path) -> int:
        """Open a file for reading."""

    def close(self, fd: int) -> None:
        """Close a descriptor."""

    def reserve(self, fd: int, size: int) -> None:
        """Allocate `size` bytes, so that a full disk is noticed now."""

    def size(self, fd: int) -> int:
        """Return the file's size."""

    def read(self, fd: int, length: int, offset: int) -> bytes:
        """Return `length` bytes, or fewer at the end of the file."""

    def prefetch(self, fd: int, length: int, offset: int) -> bool:
        """Return whether a range is in the page cache, and start reading it in the background if not."""

    def write(self, fd: int, data: bytes | bytearray, offset: int) -> None:
        """Write all of `data`."""

    def sync(self, fd: int) -> None:
        """Make the file's data durable."""

    def sync_directory(self, directory: Path) -> None:
        """Make the names in the directory durable."""

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file, replacing an existing one."""

    def remove(self, path: Path) -> None:
        """Remove a file."""

    def truncate(self, path: Path, size: int) -> None:
        """Truncate a file to `size` durably."""

    def allocate(self, path: Path, size: int) -> None:
        """Create, extend or truncate a file that only holds space, so that it holds `size` bytes."""

    def allocated_bytes(self, path: Path) -> int:
        """Return the space that a file holds, or 0 if it is missing."""

    def free_bytes(self, directory: Path) -> int:
        """Return the free space of the file system for this user."""

    def random_bytes(self, count: int) -> bytes:
        """Return cryptographically random bytes."""

    def start_writer(self, event_fd: int, mark_fd: int, durable: int, chain: int) -> Writer:
        """Start the log writer after the batch with sequence number `durable` and checksum `chain`."""


class OsFileSystem:
    """The operating system's file system."""

    def make_directory(self, directory: Path) -> None:
        if not directory.is_dir():
            directory.mkdir(0o700, parents=True)
            self.sync_directory(directory.parent)

    def names(self, directory: Path) -> list[str]:
        return sorted(os.listdir(directory))

    def create(self, path: Path) -> int:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o640)

    def open(self, path: Path) -> int:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def close(self, fd: int) -> None:
        os.close(fd)

    def reserve(self, fd: int, size: int) -> None:
        overwrite_in_place(fd)
        os.posix_fallocate(fd, 0, size)

    def size(self, fd: int) -> int:
        return os.fstat(fd).st_size

    def read(self, fd: int, length: int, offset: int) -> bytes:
        data = os.pread(fd, length, offset)
        while len(data) < length and (more := os.pread(fd, length - len(data), offset + len(data))):
            data += more
        return data

    def prefetch(self, fd: int, length: int, offset: int) -> bool:
        if not hasattr(os, "RWF_NOWAIT"):  # Python was built with an old C library.
            return True
        cached = 0
        with suppress(BlockingIOError):
            cached = os.preadv(fd, [bytearray(length)], offset, os.RWF_NOWAIT)
        if cached < length:
            os.posix_fadvise(fd, offset + cached, length - cached, os.POSIX_FADV_WILLNEED)
        return cached == length

    def write(self, fd: int, data: bytes | bytearray, offset: int) -> None:
        write_all(os.pwrite, fd, data, offset)

    def sync(self, fd: int) -> None:
        os.fdatasync(fd)

    def sync_directory(self, directory: Path) -> None:
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def rename(self, old: Path, new: Path) -> None:
        old.rename(new)

    def remove(self, path: Path) -> None:
        path.unlink()

    def truncate(self, path: Path, size: int) -> None:
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            os.ftruncate(fd, size)
            os.fsync(fd)
        finally:
            os.close(fd)

    def allocate(self, path: Path, size: int) -> None:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
        try:
            if size > (present := self.size(fd)):
                blocks = os.fstat(fd).st_blocks
                os.posix_fallocate(fd, present, size - present)
                if 2 * 512 * (os.fstat(fd).st_blocks - blocks) < size - present - FILL_BYTES // 16:
                    _fill(fd, present, size)
            elif size < present:
                os.ftruncate(fd, size)
                os.fsync(fd)  # Some file systems reuse the blocks only after that.
        finally:
            os.close(fd)

    def allocated_bytes(self, path: Path) -> int:
        try:
            state = path.stat()
        except FileNotFoundError:
            return 0
        return min(state.st_size, state.st_blocks * 512)

    def free_bytes(self, directory: Path) -> int:
        state = os.statvfs(directory)
        return state.f_bavail * state.f_frsize

    def random_bytes(self, count: int) -> bytes:
        return os.urandom(count)

    def start_writer(self, event_fd: int, mark_fd: int, durable: int, chain: int) -> Writer:
        return FileWriter(event_fd, mark_fd, durable, chain)


def write_all(
    pwrite: Callable[[int, memoryview, int], int], fd: int, data: bytes | bytearray, offset: int
) -> None:
    """Write all of `data` at `offset`, retrying after short writes."""
    view = memoryview(data)
    while view:
        wrote = pwrite(fd, view, offset)
        if wrote == 0:
            raise OSError(errno.EIO, "nothing was written")
        view, offset = view[wrote:], offset + wrote


def _fill(fd: int, start: int, end: int) -> None:
    """Take the space that `posix_fallocate` has only checked, as on ZFS, with data that can't be compressed.

    If the space runs out, the file keeps only what it holds.
    """
    at = start
    try:
        for at in range(start, end, FILL_BYTES):
            write_all(os.pwrite, fd, os.urandom(min(FILL_BYTES, end - at)), at)
    except OSError:
        os.ftruncate(fd, at)
        raise
    os.fsync(fd)
