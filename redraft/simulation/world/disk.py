"""A simulated disk, which loses unsynced data, tears writes, corrupts bits, fills up and fails.

It models Linux file systems:

- Writes go to the page cache.  After a power cut each sector of 512 bytes has any version since its last
  sync, and the file has its old or new length.  If only the process is killed nothing is lost.
- Names are journaled.  After a power cut a directory has the creates, renames and removals since its last
  sync up to some point, in order.
- A failed sync marks pages as clean: their data can be read as long as the cache lives, but was never
  written.
- The disk has `capacity` bytes; when it is full, writes fail with ENOSPC.
- Any call may fail with any error, for a while (`FailingCalls`).

Every call that changes something calls `effect` first, so that a crash can happen there.
"""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple, Self

from redraft.simulation.world.log_writer import SteppedWriter
from redraft.storage.wal.file_system import Writer

SECTOR = 512
BOUNDLESS = 1 << 40
DESCRIPTOR_FIRST = 1000
CALLS = (
    "make_directory", "names", "create", "open", "reserve", "size", "read", "write", "sync", "sync_directory",
    "rename", "remove", "truncate", "free_bytes", "start_writer", "pwrite", "save_metadata",
)  # fmt: skip
"""The file system calls that can fail.  `close` can't, since the data is by then durable or unneeded."""


class FailingCalls(NamedTuple):
    """A fault that makes the named system calls fail with errno `error`, with some probability."""

    names: frozenset[str]
    """The names of the file system methods that fail, from `CALLS`."""
    error: int
    probability: float


class _File:
    """A file: its current data, and the older versions of its sectors that a power cut may bring back."""

    __slots__ = ("cache", "size", "unsynced", "versions")

    def __init__(self) -> None:
        self.cache = bytearray()
        self.size = 0
        """The file's durable length, as of its last sync."""
        self.versions: dict[int, list[bytes]] = {}
        """Maps each dirty sector to its contents before each unsynced write.  The first is on disk."""
        self.unsynced: dict[int, bytes] = {}
        """Maps each sector that a failed sync wrongly marked as clean to its real contents on disk."""

    def copy(self) -> _File:
        copy = _File()
        copy.cache, copy.size, copy.unsynced = self.cache.copy(), self.size, self.unsynced.copy()
        copy.versions = {sector: old.copy() for sector, old in self.versions.items()}
        return copy

    def write(self, data: bytes, offset: int) -> None:
        cache, versions = self.cache, self.versions
        end = offset + len(data)
        if end > len(cache):
            cache.extend(bytes(end - len(cache)))
        for sector in range(offset // SECTOR, -(-end // SECTOR)):
            before = bytes(cache[sector * SECTOR : (sector + 1) * SECTOR])
            known = versions.get(sector)
            if known is not None:
                known.append(before)
            elif sector in self.unsynced:
                versions[sector] = [self.unsynced[sector], before]
            else:
                versions[sector] = [before]
        cache[offset:end] = data

    def sync(self) -> None:
        for sector in self.versions:
            self.unsynced.pop(sector, None)
        self.versions.clear()
        self.size = len(self.cache)

    def fail_sync(self) -> None:
        for sector, versions in self.versions.items():
            self.unsynced.setdefault(sector, versions[0])
        self.versions.clear()

    def lose(self, choose: Callable[[int], int]) -> int:
        """Cut the power; return the number of sectors that reverted to an older version."""
        cache, reverted = self.cache, 0
        for sector, versions in sorted(self.versions.items()):
            kept = choose(len(versions) + 1)
            if kept < len(versions):
                cache[sector * SECTOR : (sector + 1) * SECTOR] = versions[kept].ljust(SECTOR, b"\0")
                reverted += 1
        for sector, version in self.unsynced.items():
            if sector not in self.versions:
                cache[sector * SECTOR : (sector + 1) * SECTOR] = version.ljust(SECTOR, b"\0")
                reverted += 1
        if len(cache) != self.size and choose(2) == 0:
            del cache[self.size :]
            cache.extend(bytes(self.size - len(cache)))
        self.versions.clear()
        self.unsynced.clear()
        self.size = len(cache)
        return reverted


_Names = dict[str, _File]
_Change = Callable[[_Names], object]


class SimulatedFileSystem:
    """One machine's simulated `redraft.storage.wal.file_system.FileSystem`."""

    def __init__(self, rng: random.Random) -> None:
        self.capacity = BOUNDLESS
        self.sync_fails_in = 0
        """A countdown of syncs.  The sync that brings it to 0 fails with EIO, so 0 or less disables it."""
        self.failing: FailingCalls | None = None
        """The system calls that currently fail, if any."""
        self.on_call: Callable[[str], None] = lambda _call: None
        self.effect: Callable[[], None] = lambda: None
        self.on_name_change: Callable[[str, str], None] = lambda _call, _directory: None
        """The callback that follows each rename, removal and sync of a directory."""
        self.on_work: Callable[[], None] = lambda: None
        """The callback that schedules a disk step when a simulated I/O thread gets work."""
        self.hand_over: Callable[[Callable[[], None]], None] = lambda job: job()
        """The hook that passes a job to a simulated I/O thread, at the right time within a long turn."""
        self.writer: Writer | None = None
        self.event_fds: list[int] = []
        """The real eventfd descriptors of the process, which must be closed after a simulated crash."""
        self._rng = rng
        self._names: _Names = {}
        self._durable: _Names = {}
        self._journal: dict[str, list[_Change]] = {}
        self._open: dict[int, _File] = {}
        self._next_fd = DESCRIPTOR_FIRST

    def close_event_fds(self) -> None:
        """Close the real descriptors of a process that has ended."""
        while self.event_fds:
            os.close(self.event_fds.pop())

    # ---- faults ----

    @property
    def works(self) -> bool:
        """Whether no fault will make a call fail."""
        return self.capacity == BOUNDLESS and self.failing is None and self.sync_fails_in <= 0

    def copy(self, rng: random.Random, *, power: bool = False) -> Self:
        """Return a disk without faults, as kill -9 or, with `power`, a power cut would leave this one."""
        copy = type(self)(rng)
        names = self._surviving_names(rng) if power else self._names
        copy._names = {name: file.copy() for name, file in names.items()}
        copy._durable = dict(copy._names)
        copy.crash(power=power)
        return copy

    def crash(self, *, power: bool) -> int:
        """Simulate kill -9 or, with `power`, a power cut; return the number of sectors that reverted."""
        self._open.clear()
        self.writer, self.effect, self.on_name_change = None, lambda: None, lambda _call, _directory: None
        self.close_event_fds()
        if not power:
            return 0
        self._durable = self._surviving_names(self._rng)
        self._journal.clear()
        self._names = dict(self._durable)
        choose = self._rng.choice((lambda _count: 0, self._rng.randrange))
        return sum(file.lose(choose) for _name, file in sorted(self._names.items()))

    def _surviving_names(self, rng: random.Random) -> _Names:
        names = dict(self._durable)
        for _directory, changes in sorted(self._journal.items()):
            for change in changes[: rng.choice((0, 0, len(changes), rng.randint(0, len(changes))))]:
                change(names)
        return names

    def begin(self, call: str) -> None:
        """Raise OSError if a fault applies to `call`.  Every fallible system call begins with this."""
        self.on_call(call)
        failing = self.failing
        if (
            failing is not None
            and call in failing.names
            and (failing.probability >= 1.0 or self._rng.random() < failing.probability)
        ):
            raise OSError(failing.error, os.strerror(failing.error))

    def paths(self) -> list[str]:
        """Return the paths of all files, sorted."""
        return sorted(self._names)

    def size_of(self, path: str) -> int:
        return len(self._names[path].cache)

    def content(self, path: str) -> bytes | None:
        return bytes(self._names[path].cache) if path in self._names else None

    def overwrite(self, path: str, content: bytes | None) -> None:
        """Durably replace a file from outside the node, or delete it if `content` is None."""
        self._commit(path.rpartition("/")[0])
        file = self._names[path] = self._durable[path] = _File()
        if content is None:
            del self._names[path], self._durable[path]
        else:
            file.cache += content
            file.sync()

    def flip_bit(self, path: str, offset: int, bit: int) -> None:
        """Flip one bit of a file's synced data."""
        file = self._names[path]
        file.cache[offset] ^= 1 << bit
        for old in (file.versions.get(offset // SECTOR), file.unsynced.get(offset // SECTOR)):
            assert not old, "only synced data can be corrupted on disk"

    def is_synced(self, path: str, offset: int) -> bool:
        """Return whether the byte at `offset` is durable, so that cache and disk agree."""
        file = self._names[path]
        sector = offset // SECTOR
        return offset < file.size and sector not in file.versions and sector not in file.unsynced

    @property
    def used(self) -> int:
        """The total length of files that have a name or are open."""
        files = {id(file): file for file in (*self._names.values(), *self._open.values())}
        return sum(len(file.cache) for file in files.values())

    @property
    def _free_bytes(self) -> int:
        return self.capacity - self.used if self.capacity < BOUNDLESS else BOUNDLESS

    # ---- the FileSystem interface ----

    def make_directory(self, directory: Path) -> None:  # noqa: ARG002 - directories need not be made
        self.begin("make_directory")

    def names(self, directory: Path) -> list[str]:
        self.begin("names")
        prefix = f"{directory}/"
        return sorted(name[len(prefix) :] for name in self._names if name.startswith(prefix))

    def create(self, path: Path) -> int:
        self.begin("create")
        self.effect()
        file, name = _File(), str(path)
        self._change(path.parent, lambda names: names.__setitem__(name, file))
        return self._descriptor(file)

    def open(self, path: Path) -> int:
        self.begin("open")
        file = self._names.get(str(path))
        if file is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        return self._descriptor(file)

    def close(self, fd: int) -> None:
        self._open.pop(fd, None)

    def reserve(self, fd: int, size: int) -> None:
        self.begin("reserve")
        self.effect()
        file = self._open[fd]
        self._take(size - len(file.cache))
        file.cache.extend(bytes(size - len(file.cache)))

    def size(self, fd: int) -> int:
        self.begin("size")
        return len(self._open[fd].cache)

    def read(self, fd: int, length: int, offset: int) -> bytes:
        self.begin("read")
        return bytes(self._open[fd].cache[offset : offset + length])

    def prefetch(self, fd: int, length: int, offset: int) -> bool:  # noqa: ARG002
        """Report the data as cached, because simulated reads take no time."""
        return True

    def write(self, fd: int, data: bytes | bytearray, offset: int) -> None:
        self.begin("write")
        self._write(fd, bytes(data), offset)

    def sync(self, fd: int) -> None:
        self.begin("sync")
        self.effect()
        self.sync_fails_in -= 1
        if self.sync_fails_in == 0:
            self._open[fd].fail_sync()
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._open[fd].sync()

    def sync_directory(self, directory: Path) -> None:
        self.begin("sync_directory")
        self.effect()
        if str(directory) in self._journal:
            self._commit(str(directory))
            self.on_name_change("sync of a directory", str(directory))

    def commit_names(self) -> None:
        """Make all creations, renames and removals durable."""
        for directory in sorted(self._journal):
            self._commit(directory)

    def _commit(self, directory: str) -> None:
        for change in self._journal.pop(directory, []):
            change(self._durable)

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file within its directory, replacing any file with the new name."""
        self.begin("rename")
        self.effect()
        assert old.parent == new.parent
        before, after = str(old), str(new)

        def change(names: _Names) -> None:
            file = names.pop(before, None)
            if file is not None:
                names[after] = file

        self._change(new.parent, change)
        self.on_name_change("rename", str(new.parent))

    def remove(self, path: Path) -> None:
        self.begin("remove")
        self.effect()
        name = str(path)
        self._change(path.parent, lambda names: names.pop(name, None))
        self.on_name_change("removal", str(path.parent))

    def truncate(self, path: Path, size: int) -> None:
        """Truncate a file to `size`, and sync it."""
        self.begin("truncate")
        self.effect()
        file = self._names[str(path)]
        del file.cache[size:]
        file.versions = {sector: old for sector, old in file.versions.items() if sector * SECTOR < size}
        file.unsynced = {sector: old for sector, old in file.unsynced.items() if sector * SECTOR < size}
        file.sync()

    def allocate(self, path: Path, size: int) -> None:
        if size < self.allocated_bytes(path):
            self.truncate(path, size)
            return
        fd = self.open(path) if str(path) in self._names else self.create(path)
        try:
            self.reserve(fd, size)
        finally:
            self.close(fd)

    def allocated_bytes(self, path: Path) -> int:
        file = self._names.get(str(path))
        return 0 if file is None else len(file.cache)

    def free_bytes(self, directory: Path) -> int:  # noqa: ARG002 - a machine has one disk
        self.begin("free_bytes")
        return self._free_bytes

    def random_bytes(self, count: int) -> bytes:
        return self._rng.randbytes(count)

    def start_writer(self, event_fd: int, mark_fd: int, durable: int, chain: int) -> Writer:
        """Return a log writer that the simulator steps, instead of one with a thread."""
        self.event_fds.append(event_fd)
        self.begin("start_writer")
        self.writer = _Writer(self, event_fd, mark_fd, durable, chain)
        return self.writer

    def pwrite(self, fd: int, data: memoryview, offset: int) -> int:
        self.begin("pwrite")
        self._write(fd, bytes(data), offset)
        return len(data)

    def _write(self, fd: int, data: bytes, offset: int) -> None:
        self.effect()
        file = self._open[fd]
        self._take(offset + len(data) - len(file.cache))
        file.write(data, offset)

    def _take(self, size: int) -> None:
        if size > 0 and size > self._free_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _change(self, directory: Path, change: _Change) -> None:
        change(self._names)
        self._journal.setdefault(str(directory), []).append(change)

    def _descriptor(self, file: _File) -> int:
        self._next_fd += 1
        self._open[self._next_fd] = file
        return self._next_fd


class _Writer(SteppedWriter):
    """A log writer that notifies the simulator of new work instead of waking a thread."""

    def __init__(
        self, files: SimulatedFileSystem, event_fd: int, mark_fd: int, durable: int, chain: int
    ) -> None:
        super().__init__(event_fd, mark_fd, durable, chain, pwrite=files.pwrite, fdatasync=files.sync)
        self._files = files

    def submit(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        self._files.hand_over(partial(self._take, fd, offset, batch, seed, restart))

    def _take(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        super().submit(fd, offset, batch, seed, restart)
        self._files.on_work()
