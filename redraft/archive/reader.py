"""Reads the logs of groups from frames.

Committed entries are the same on all replicas.  So the files of all nodes count as one: what is missing or
damaged in one node's is taken from another's.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from pathlib import Path

import msgspec

from redraft.archive.frames import Kind, StoredFrame, Watermark, decode_entries, frames_of
from redraft.archive.writer import FILE_PATTERN
from redraft.base.errors import CorruptionError, DirectoryError
from redraft.raft.entry import Entry


class ArchivedLog:
    """What an archive has of one group, after the entry that a replay begins with."""

    def __init__(self, frames: Iterable[StoredFrame] = (), after: int = 0) -> None:
        self._frames = sorted(frames, key=attrgetter("first"))
        self._after = after
        self.last_index = after
        """The end of the entries that follow without a hole."""
        self.resumes_at = 0
        """The first entry after a hole; 0 if there is none."""
        self.complete_ms = 0
        """Until this Unix time, nothing after `last_index` was committed."""
        for frame in self._frames:
            if frame.first > self.last_index + 1:
                self.resumes_at = frame.first
                break
            self.last_index = max(self.last_index, frame.last)

    def entries(self) -> Iterator[Entry]:
        """Yield the entries through `last_index`."""
        index = self._after
        for frame in self._frames:
            if index < frame.last <= self.last_index:
                yield from decode_entries(frame)[index + 1 - frame.first :]
                index = frame.last


class Archive:
    """The logs of one cluster; all of their checksums are verified at once."""

    def __init__(self, directories: Sequence[Path], cluster_id: str, after: Mapping[int, int]) -> None:
        """`after` has the entry of each group that need not be read through.  Raises OSError."""
        self.damage: list[str] = []
        """A sentence for each damaged file."""
        self._after = after
        entries: defaultdict[int, list[StoredFrame]] = defaultdict(list, {group: [] for group in after})
        watermarks: list[StoredFrame] = []
        for path in _files(directories, cluster_id):
            for frame in self._needed_frames(path):
                (entries[frame.group] if frame.kind == Kind.ENTRIES else watermarks).append(frame)
        self.logs: defaultdict[int, ArchivedLog] = defaultdict(ArchivedLog)
        for group, frames in entries.items():
            self.logs[group] = ArchivedLog(frames, after.get(group, 0))
        for frame in watermarks:
            for group, index, unix_ms in msgspec.msgpack.decode(frame.read(), type=list[Watermark]):
                if index <= (log := self.logs[group]).last_index:
                    log.complete_ms = max(log.complete_ms, unix_ms)

    def _needed_frames(self, path: Path) -> Iterator[StoredFrame]:
        try:
            for frame in frames_of(path):
                is_new = frame.kind == Kind.ENTRIES and frame.last > self._after.get(frame.group, 0)
                if is_new or frame.kind == Kind.WATERMARKS:
                    frame.read()
                    yield frame
        except CorruptionError as error:
            self.damage.append(str(error))


def _files(directories: Sequence[Path], cluster_id: str) -> Iterator[Path]:
    for directory in directories:
        if not (directory / cluster_id).is_dir():
            raise DirectoryError(
                f"{directory} is no archive of the cluster of this backup: it has no directory {cluster_id}."
            )
        for of_node in sorted((directory / cluster_id).glob("node-*")):
            yield from sorted(path for path in of_node.iterdir() if path.match(FILE_PATTERN))
