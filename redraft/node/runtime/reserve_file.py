"""The file that holds a node's reserve of disk space.  `disk_account` decides how large it should be."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from redraft.storage.wal.file_system import FileSystem


class ReserveFile:
    """All changes of the file's size.  They block, and a running node makes them in its metadata lane."""

    def __init__(self, files: FileSystem, path: Path) -> None:
        self._files, self._path = files, path

    def held_bytes(self) -> int:
        return self._files.allocated_bytes(self._path)

    def free_bytes(self) -> int:
        """Return the space that is free beside the file."""
        return self._files.free_bytes(self._path.parent)

    def resize(self, size: int) -> None:
        self._files.allocate(self._path, size)

    def release(self, size: int) -> None:
        """Free `size` bytes.  If the file has no more than that, it is removed, which also frees an inode."""
        if (left := self.held_bytes() - size) > 0:
            self.resize(left)
        else:
            with suppress(FileNotFoundError):
                self._files.remove(self._path)

    def hold_at_least(self, size: int) -> None:
        """Try to grow to `size`, unless the file has more than half of that."""
        try:
            if 2 * self.held_bytes() <= size:
                self.resize(size)
        except OSError:
            if not self.held_bytes():
                self.release(0)
