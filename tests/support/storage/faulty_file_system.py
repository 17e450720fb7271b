"""The simulator's disk, with the controls that scripted tests need.

A test chooses what a power cut keeps, counts the calls, and damages files, which it names without their
directory.  `redraft.simulation.world.disk` describes the model.
"""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable
from pathlib import PurePath

from redraft.simulation.world.disk import SimulatedFileSystem

WRITE_BYTES_MAX = 300 << 10
"""A system call may write only a part of its data."""


class FaultyFileSystem(SimulatedFileSystem):
    def __init__(self, seed: int = 0) -> None:
        super().__init__(random.Random(seed))
        self.writes = self.syncs = 0
        self.write_fails_in = 0
        """The nth write from now fails with EIO.  0 means that none does."""
        self.before_sync: Callable[[], None] = lambda: None

    def cut_power(self, keep: str = "some") -> None:
        """Close all files, and keep "nothing", "some" or "all" of the unsynced names and sectors."""

        def choose(count: int) -> int:
            return {"some": self._rng.randrange(count), "nothing": 0, "all": count - 1}[keep]

        for directory, changes in self._journal.items():
            self._journal[directory] = changes[: choose(len(changes) + 1)]
        for directory in list(self._journal):
            self._commit(directory)
        self._names = dict(self._durable)
        for file in self._names.values():
            file.lose(choose)
        self.kill()

    def kill(self) -> None:
        """End the process.  The page cache stays."""
        self._open.clear()
        self.writer = None

    def read_file(self, name: str) -> bytes:
        """Return the content of a file, including unsynced data."""
        return self.content(self._path_of(name))

    def damage(self, name: str, offset: int, data: bytes) -> None:
        """Overwrite bytes of a file."""
        self._names[self._path_of(name)].cache[offset : offset + len(data)] = data

    def flip(self, name: str, offset: int, bit: int) -> None:
        self.damage(name, offset, bytes([self._names[self._path_of(name)].cache[offset] ^ (1 << bit)]))

    def _path_of(self, name: str) -> str:
        (path,) = (each for each in self._names if PurePath(each).name == name)
        return path

    def sync(self, fd: int) -> None:
        self.before_sync()
        self.syncs += 1
        super().sync(fd)

    def write(self, fd: int, data: bytes | bytearray, offset: int) -> None:
        written = 0
        while written < len(data):
            written += self.pwrite(fd, memoryview(data)[written:], offset + written)

    def pwrite(self, fd: int, data: memoryview, offset: int) -> int:
        self.writes += 1
        self.write_fails_in -= 1
        if self.write_fails_in == 0:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return super().pwrite(fd, data[:WRITE_BYTES_MAX], offset)
