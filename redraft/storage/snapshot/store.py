"""The snapshot files of a node: the newest snapshot of each group.

    DIR/snapshots/GROUP-INDEX.snap      complete and durable (write, fdatasync, rename, directory sync)
    DIR/snapshots/GROUP-INDEX.new       being written; removed at the next start
    DIR/snapshots/GROUP-INDEX.damaged   found to be damaged; kept for inspection and never read

The node's thread reads the files, the worker writes them.  Invariants: a .snap file never changes; it is
removed only after a newer one of its group is durable.  `redraft.storage.snapshot.format` defines the
contents, which are verified whenever a file is read.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.base.progress import BYTES, ProgressLog
from redraft.base.rare_states import reached
from redraft.storage.snapshot.file_tree import opened
from redraft.storage.snapshot.file_writer import SUFFIX_NEW, FileWriter
from redraft.storage.snapshot.format import Decoder, Header, Item, SnapshotCorruptionError
from redraft.storage.snapshot.worker import Worker, ignore
from redraft.storage.wal.file_system import EXHAUSTED, FileSystem

SUFFIX, SUFFIX_DAMAGED = ".snap", ".damaged"
READ_BYTES: Final = 1 << 20
SYNC_BYTES: Final = 4 << 20
"""The number of snapshot bytes between two syncs.  One large final sync would delay the log's syncs."""

log = logging.getLogger("redraft.snapshot")


class Snapshot(Struct, frozen=True):
    """A complete snapshot on disk."""

    header: Header
    path: Path
    size: int

    @property
    def index(self) -> int:
        """The index of the last log entry that the snapshot includes."""
        return self.header.index


class SnapshotStore:
    """Tracks the newest snapshot file of each group.  A node creates it at startup, before its replicas."""

    def __init__(self, directory: Path, files: FileSystem, worker: Worker) -> None:
        """Find the newest snapshots and remove unfinished and outdated files; raises OSError."""
        self.directory = directory
        self.newest: dict[int, Snapshot] = {}
        self.damaged: dict[int, str] = {}
        """Maps each group whose newest snapshot is unreadable to an error message that names the file."""
        self.other_names: list[str] = []
        """The other files that the directory had at the start, such as saved search indexes."""
        self.files = files
        self.worker = worker
        """The worker that writes snapshot files, and does other disk I/O that must not block the node."""
        files.make_directory(directory)
        names = sorted(files.names(directory))
        if names:  # A killed process may have renamed a snapshot without making that name durable.
            files.sync_directory(directory)
        for name in names:
            if name.endswith(SUFFIX_NEW):
                reached("a start finds an unfinished snapshot")
                files.remove(directory / name)
            elif name.endswith(SUFFIX):
                self._find(name)
            else:
                self.other_names.append(name)

    def restore_directory(self) -> None:
        """Have the directory created again before the next file is written, in case it was deleted."""
        self.worker.submit(lambda: self.files.make_directory(self.directory), ignore)

    def create(self, group: int, index: int) -> FileWriter:
        """Begin to write a snapshot of a group; once it is finished, `add` makes it known to the store."""
        writer = FileWriter(self.files, self.worker.submit, SYNC_BYTES)
        writer.begin(self.directory / f"{group:05d}-{index:020d}{SUFFIX}")
        return writer

    def add(self, header: Header, path: Path, size: int) -> bool:
        """Replace a group's snapshot with a finished file, or return False if the file is no newer."""
        before = self.newest.get(header.group)
        if before is not None and before.index >= header.index:
            self.discard(header.group, path)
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
        for name in self.files.names(self.directory):
            if name.endswith(SUFFIX) and int(name.partition("-")[0]) == group:
                kept = name.removesuffix(SUFFIX) + SUFFIX_DAMAGED
                self.files.rename(self.directory / name, self.directory / kept)
                self.files.sync_directory(self.directory)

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
        """Yield the items of a snapshot, or raise a CorruptionError that names the damaged file.

        A lack of file descriptors or memory raises StorageFailedError instead, since the file may be intact.
        """
        decoder, progress = Decoder(), ProgressLog(f"loading {snapshot.path.name}", snapshot.size, BYTES)
        try:
            with opened(self.files, snapshot.path) as fd:
                for offset in range(0, snapshot.size, READ_BYTES):
                    progress.update(offset)
                    yield from decoder.feed(self.files.read(fd, READ_BYTES, offset))
            if not decoder.ended:
                raise SnapshotCorruptionError(f"it ends at offset {snapshot.size}")
        except (SnapshotCorruptionError, OSError) as error:
            if isinstance(error, OSError) and error.errno in EXHAUSTED:
                raise StorageFailedError(f"Reading {snapshot.path} failed: {error.strerror}.") from error
            raise CorruptionError(f"{snapshot.path} is damaged: {error}.") from error

    def _find(self, name: str) -> None:
        """Register a snapshot file at startup, checking only its header until it is loaded.

        Files are visited in index order, so a valid snapshot supersedes an older damaged one.
        """
        path = self.directory / name
        group = int(name.partition("-")[0])
        try:
            with opened(self.files, path) as fd:
                size = self.files.size(fd)
                first = next(Decoder().feed(self.files.read(fd, READ_BYTES, 0)), None)
        except SnapshotCorruptionError as error:
            self.damaged[group] = f"{path} is damaged: {error}"
            return
        if not isinstance(first, Header) or first.group != group:
            self.damaged[group] = f"{path} is damaged: it has no header"
            return
        before = self.newest.get(group)
        if before is None or before.index < first.index:
            self.newest[group] = Snapshot(first, path, size)
            self.damaged.pop(group, None)
        if before is not None:
            self.files.remove(path if self.newest[group] is before else before.path)

    def _remove(self, path: Path) -> None:
        self.worker.submit(lambda: self.files.remove(path), ignore)
