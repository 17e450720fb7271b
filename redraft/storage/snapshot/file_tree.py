"""The file system interface of the engines' directories, which the simulator replaces.

It extends the log's interface with operations on whole directories, and with I/O that does not displace the
clients' data from the page cache.  All methods raise OSError.
"""

from __future__ import annotations

import errno
import mmap
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from redraft.storage.wal.file_system import FileSystem, OsFileSystem

BLOCK_BYTES: Final = 4096
"""The alignment that O_DIRECT requires of offsets and lengths."""


class FileTree(FileSystem, Protocol):
    """A file system interface that supports nested directories."""

    def children(self, directory: Path) -> list[str]:
        """Return the names of the files and directories in a directory, sorted; none if it is missing."""

    def make_tree(self, directory: Path) -> None:
        """Create a directory and its parents where they are missing, not durably."""

    def move_tree(self, old: Path, new: Path) -> None:
        """Rename a directory atomically; it is durable when the new parent is synced."""

    def remove_tree(self, directory: Path) -> None:
        """Remove a directory and its contents, if it exists.  This is not atomic."""

    def read_uncached(self, path: Path, length: int, offset: int) -> bytes:
        """Read from a file without adding to the page cache.  This is not thread-safe."""

    def uncache(self, fd: int) -> None:
        """Drop the synced pages of a file from the page cache."""


@contextmanager
def opened(files: FileSystem, path: Path) -> Iterator[int]:
    """Open a file for reading, and yield its descriptor."""
    fd = files.open(path)
    try:
        yield fd
    finally:
        files.close(fd)


def size_of(files: FileSystem, path: Path) -> int:
    with opened(files, path) as fd:
        return files.size(fd)


class OsFileTree(OsFileSystem):
    """Implements `FileTree` with real system calls."""

    _buffer: mmap.mmap | None = None
    """A reusable read buffer, page-aligned as O_DIRECT requires."""

    def children(self, directory: Path) -> list[str]:
        try:
            return self.names(directory)
        except FileNotFoundError:
            return []

    def make_tree(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)

    def move_tree(self, old: Path, new: Path) -> None:
        old.rename(new)

    def remove_tree(self, directory: Path) -> None:
        with suppress(FileNotFoundError):
            shutil.rmtree(directory)

    def read_uncached(self, path: Path, length: int, offset: int) -> bytes:
        """Read with O_DIRECT if possible, which unlike the fallback evicts no pages that clients use."""
        try:
            return self._read_direct(path, length, offset)
        except OSError as error:
            if error.errno != errno.EINVAL:  # EINVAL means that the file system lacks O_DIRECT.
                raise
        with opened(self, path) as fd:
            data = self.read(fd, length, offset)
            os.posix_fadvise(fd, offset, length, os.POSIX_FADV_DONTNEED)
        return data

    def _read_direct(self, path: Path, length: int, offset: int) -> bytes:
        skipped = offset % BLOCK_BYTES
        room = -(-(skipped + length) // BLOCK_BYTES) * BLOCK_BYTES
        if self._buffer is None or len(self._buffer) < room:
            self._buffer = mmap.mmap(-1, room, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        fd = os.open(path, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
        try:
            count = os.preadv(fd, [memoryview(self._buffer)[:room]], offset - skipped)
        finally:
            os.close(fd)
        return self._buffer[skipped : min(count, skipped + length)]

    def uncache(self, fd: int) -> None:
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
