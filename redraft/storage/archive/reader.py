"""Reads the logs of groups from frames.

Committed entries are the same on all replicas.  So the files of all nodes count as one: what is missing or
damaged in one node's is taken from another's.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from pathlib import Path

import msgspec

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.raft.entry import Entry
from redraft.storage.archive.frames import Kind, StoredFrame, Watermark, decode_entries, frames_of
from redraft.storage.archive.writer import FILE_PATTERN


@dataclass(slots=True)
class _Run:
    """Frames of one file with consecutive entries of a group.  A day has millions: only offsets are kept."""

    path: Path
    first: int
    last: int
    offsets: array[int]

    def frames(self) -> Iterator[StoredFrame]:
        for offset in self.offsets:
            yield from islice(frames_of(self.path, offset), 1)


class ArchivedLog:
    """What an archive has of one group, after the entry that a replay begins with."""

    def __init__(self, after: int = 0) -> None:
        self._runs: list[_Run] = []
        self.after = after
        self.last_index = after
        """The end of the entries that follow without a hole."""
        self.resumes_at = 0
        """The first entry after a hole; 0 if there is none."""
        self.complete_ms = 0
        """Until this Unix time, nothing after `last_index` was committed."""

    def add(self, frame: StoredFrame) -> None:
        """Take the next frame of a file."""
        if not self._runs or (self._runs[-1].path, self._runs[-1].last + 1) != (frame.path, frame.first):
            self._runs.append(_Run(frame.path, frame.first, frame.last, array("Q")))
        self._runs[-1].last = frame.last
        self._runs[-1].offsets.append(frame.offset)

    def find_end(self) -> None:
        """All frames were added."""
        self._runs.sort(key=attrgetter("first"))
        for run in self._runs:
            if run.first > self.last_index + 1:
                self.resumes_at = run.first
                break
            self.last_index = max(self.last_index, run.last)

    def entries(self) -> Iterator[Entry]:
        """Yield the entries through `last_index`."""
        index = self.after
        for run in self._runs:
            for frame in run.frames() if index < run.last <= self.last_index else ():
                if index < frame.last:
                    yield from decode_entries(frame)[index + 1 - frame.first :]
                    index = frame.last


class Archive:
    """The logs of one cluster; all of their checksums are verified at once."""

    def __init__(self, directories: Sequence[Path], cluster_id: str, after: Mapping[int, int]) -> None:
        """`after` has the last entry of each group that is not needed.  Raises OSError."""
        self.damage: dict[Path, str] = {}
        """A sentence for each damaged file."""
        self.logs = defaultdict(ArchivedLog, {group: ArchivedLog(index) for group, index in after.items()})
        self._watermarks = [self._scan(path) for path in _files(directories, cluster_id)]
        for log in self.logs.values():
            log.find_end()
        self._find_complete()

    def log_after(self, group: int, index: int) -> ArchivedLog:
        """Return the log of a group that a split has made: it begins after an entry of its parent."""
        log = self.logs[group]
        log.after, log.last_index, log.resumes_at = index, index, 0
        log.find_end()
        self._find_complete()
        return log

    def _find_complete(self) -> None:
        for frame in (frame for run in self._watermarks for frame in run.frames()):
            for group, index, unix_ms in msgspec.msgpack.decode(frame.read(), type=list[Watermark]):
                if index <= (log := self.logs[group]).last_index:
                    log.complete_ms = max(log.complete_ms, unix_ms)

    def _scan(self, path: Path) -> _Run:
        """Add the entries of a file to the logs; return its watermarks."""
        watermarks = _Run(path, 0, 0, array("Q"))
        with self._noting_damage(path):
            for frame in frames_of(path):
                with self._noting_damage(path):
                    if frame.kind == Kind.WATERMARKS:
                        frame.read()
                        watermarks.offsets.append(frame.offset)
                    elif frame.kind == Kind.ENTRIES and frame.last > self.logs[frame.group].after:
                        frame.read()
                        self.logs[frame.group].add(frame)
        return watermarks

    @contextmanager
    def _noting_damage(self, path: Path) -> Iterator[None]:
        try:
            yield
        except CorruptionError as error:
            self.damage.setdefault(path, str(error))


def _files(directories: Sequence[Path], cluster_id: str) -> Iterator[Path]:
    for directory in directories:
        if not (directory / cluster_id).is_dir():
            raise DirectoryError(
                f"{directory} is not an archive of this backup's cluster: it has no directory {cluster_id}."
            )
        for of_node in sorted((directory / cluster_id).glob("node-*")):
            yield from sorted(path for path in of_node.iterdir() if path.match(FILE_PATTERN))
