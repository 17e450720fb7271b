"""The snapshot files of a node: the newest snapshot of each group.

    DIR/snapshots/GROUP-INDEX.snap      complete and durable (write, fdatasync, rename, fsync of the
    directory) DIR/snapshots/GROUP-INDEX.new       being written; removed at the next start
    DIR/snapshots/GROUP-INDEX.damaged   found to be damaged; kept for inspection and never read

The node's thread reads the files, the worker writes them.  Invariants: a .snap file never changes; it is
removed only after a newer one of its group is durable.  `redraft.storage.snapshot.format` defines the
contents, which are verified whenever a file is read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.base.progress import BYTES, ProgressLog
from redraft.storage.snapshot.format import Decoder, Header, Item, SnapshotCorruptionError
from redraft.storage.snapshot.worker import Worker
from redraft.storage.wal.file_system import EXHAUSTED, FileSystem

SUFFIX, SUFFIX_NEW, SUFFIX_DAMAGED = ".snap", ".new", ".damaged"
READ_BYTES: Final = 1 << 20
SYNC_BYTES: Final = 4 << 20
"""Bytes written between two syncs.  One large sync at the end would delay the log's syncs."""

log = logging.getLogger("redraft.snapshot")

Then = Callable[[OSError | None], None]


class Snapshot(Struct, frozen=True):
    """A complete snapshot on disk."""

    header: Header
    path: Path
    size: int

    @property
    def index(self) -> int:
        """The last log entry in the snapshot."""
        return self.header.index


class SnapshotStore:
    """Created at the start of a node, before its replicas.  `newest` is by group."""

    def __init__(self, directory: Path, files: FileSystem, worker: Worker) -> None:
        """Find the newest snapshots and remove unfinished and outdated files; raises OSError."""
        self.directory = directory
        self.newest: dict[int, Snapshot] = {}
        self.damaged: dict[int, str] = {}
        """Groups whose newest snapshot can't be read, with an error message that names the file."""
        self._files = files
        self.worker = worker
        """Writes the files; also used for other work on the disk that must not block the node."""
        files.make_directory(directory)
        for name in sorted(files.names(directory)):
            if name.endswith(SUFFIX_NEW):
                files.remove(directory / name)
            elif name.endswith(SUFFIX):
                self._find(name)

    def create(self, group: int, index: int) -> SnapshotWriter:
        """Begin to write a snapshot of a group; once it is finished, `add` makes it known to the store."""
        return SnapshotWriter(self._files, self.worker, self.directory, f"{group:05d}-{index:020d}")

    def add(self, header: Header, path: Path, size: int) -> bool:
        """Make a finished file its group's snapshot and remove the old one; False if the old one is newer."""
        before = self.newest.get(header.group)
        if before is not None and before.index >= header.index:
            if before.path != path:
                self._remove(path)
            return False
        self.newest[header.group] = Snapshot(header, path, size)
        self.damaged.pop(header.group, None)
        if before is not None:
            self._remove(before.path)
        return True

    def set_aside(self, group: int) -> None:
        """Rename a group's damaged snapshots, before the replica is rebuilt."""
        self.newest.pop(group, None)
        self.damaged.pop(group, None)
        for name in self._files.names(self.directory):
            if name.endswith(SUFFIX) and int(name.partition("-")[0]) == group:
                kept = name.removesuffix(SUFFIX) + SUFFIX_DAMAGED
                self._files.rename(self.directory / name, self.directory / kept)
        self._files.sync_directory(self.directory)

    def discard(self, group: int, path: Path) -> None:
        """Remove a finished file that is not needed, unless it is the group's newest."""
        newest = self.newest.get(group)
        if newest is None or newest.path != path:
            self._remove(path)

    def drop(self, group: int) -> None:
        """Remove the snapshot of a group whose replica was removed."""
        snapshot = self.newest.pop(group, None)
        if snapshot is not None:
            self._remove(snapshot.path)

    def items(self, snapshot: Snapshot) -> Iterator[Item]:
        """Yield the items of a snapshot; raises CorruptionError, which names the file, if it is not whole.

        Raises StorageFailedError if it can't be read for lack of open files or memory: it may be whole.
        """
        decoder, progress = Decoder(), ProgressLog(f"loading {snapshot.path.name}", snapshot.size, BYTES)
        try:
            fd = self._files.open(snapshot.path)
            try:
                for offset in range(0, snapshot.size, READ_BYTES):
                    progress.update(offset)
                    yield from decoder.feed(self._files.read(fd, READ_BYTES, offset))
            finally:
                self._files.close(fd)
            if not decoder.ended:
                raise SnapshotCorruptionError(f"it ends at offset {snapshot.size}")
        except (SnapshotCorruptionError, OSError) as error:
            if isinstance(error, OSError) and error.errno in EXHAUSTED:
                raise StorageFailedError(f"Reading {snapshot.path} failed: {error.strerror}.") from error
            raise CorruptionError(f"{snapshot.path} is damaged: {error}.") from error

    def _find(self, name: str) -> None:
        """Read the header of a file at the start; the rest is verified when it is loaded.

        Files come in the order of their indexes, so a later, valid one overrides the damage of an earlier
        one.
        """
        path = self.directory / name
        group = int(name.partition("-")[0])
        fd = self._files.open(path)
        try:
            size = self._files.size(fd)
            first = next(iter(Decoder().feed(self._files.read(fd, READ_BYTES, 0))), None)
        except SnapshotCorruptionError as error:
            self.damaged[group] = f"{path} is damaged: {error}"
            return
        finally:
            self._files.close(fd)
        if not isinstance(first, Header) or first.group != group:
            self.damaged[group] = f"{path} is damaged: it has no header"
            return
        before = self.newest.get(group)
        if before is None or before.index < first.index:
            self.newest[group] = Snapshot(first, path, size)
            self.damaged.pop(group, None)
            before, path = None, before.path if before is not None else path
        if path != self.newest[group].path:
            self._files.remove(path)

    def _remove(self, path: Path) -> None:
        self.worker.submit(lambda: self._files.remove(path), lambda _error: None)


class SnapshotWriter:
    """A snapshot file that is being written; call `finish` or `abort` at the end."""

    __slots__ = (
        "_directory",
        "_exists",
        "_fd",
        "_files",
        "_name",
        "_unsynced",
        "_worker",
        "error",
        "size",
        "unwritten_bytes",
    )

    def __init__(self, files: FileSystem, worker: Worker, directory: Path, name: str) -> None:
        self._files = files
        self._worker = worker
        self._directory = directory
        self._name = name
        self._fd = -1
        self._unsynced = 0
        self._exists = False
        self.error: OSError | None = None
        """The error that ended the writing."""
        self.size = 0
        self.unwritten_bytes = 0
        """Bytes that the worker has not written yet.  The caller should pause while there are many."""

    @property
    def path(self) -> Path:
        """The path of the finished file."""
        return self._directory / (self._name + SUFFIX)

    def write(self, data: bytes) -> None:
        """Append bytes."""
        offset = self.size
        self.size += len(data)
        self.unwritten_bytes += len(data)
        self._worker.submit(lambda: self._write(data, offset), lambda error: self._written(len(data), error))

    def finish(self, then: Then) -> None:
        """Make the file durable and rename it; `then` is called with the error, or None."""
        self._worker.submit(self._publish, lambda error: then(self.error or error))

    def abort(self) -> None:
        """Remove the unfinished file."""
        self._worker.submit(self._discard, lambda _error: None)

    # ---- in the worker ----

    def _write(self, data: bytes, offset: int) -> None:
        if self.error is not None:
            return
        try:
            if self._fd < 0:
                self._fd = self._files.create(self._directory / (self._name + SUFFIX_NEW))
                self._exists = True
            self._files.write(self._fd, data, offset)
            self._unsynced += len(data)
            if self._unsynced >= SYNC_BYTES:
                self._files.sync(self._fd)
                self._unsynced = 0
        except OSError as error:
            self.error = error
            self._discard()
            raise

    def _publish(self) -> None:
        if self.error is not None:
            raise self.error
        try:
            self._files.sync(self._fd)
            self._close()
            self._files.rename(self._directory / (self._name + SUFFIX_NEW), self.path)
            self._exists = False
            self._files.sync_directory(self._directory)
        except OSError as error:
            self.error = error
            self._discard()
            raise

    def _discard(self) -> None:
        if self._fd >= 0:
            self._close()
        if self._exists:
            self._exists = False
            self._files.remove(self._directory / (self._name + SUFFIX_NEW))

    def _close(self) -> None:
        fd, self._fd = self._fd, -1
        self._files.close(fd)

    def _written(self, count: int, _error: OSError | None) -> None:
        self.unwritten_bytes -= count
