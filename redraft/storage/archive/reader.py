"""Reassembles each group's log from the frames in the archive.

Committed entries are the same on all replicas.  So the files of all nodes count as one: what is missing or
damaged in one node's files is taken from another's.  The files are read twice: once to check them, and once
for the replay, which needs only one copy of each entry.  In between, only the locations of frames stay in
memory.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from operator import attrgetter
from typing import Final

import msgspec

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.raft.entry import Entry
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.frames import Kind, StoredFrame, Watermark, decode_entries, frames_of
from redraft.storage.archive.layout import files_from, first_needed, node_directories
from redraft.storage.archive.locations import Location, read_ahead

FILE_TIME_ERROR_S: Final = 1
"""S3 rounds the time of an object to whole seconds."""


@dataclass(slots=True)
class _Run:
    """Holds the file and the offset of each frame in a series with consecutive entries of a group."""

    first: int
    last: int
    paths: list[Location] = field(default_factory=list)
    offsets: array[int] = field(default_factory=lambda: array("Q"))

    def frames(self, keys: Keys) -> Iterator[StoredFrame]:
        for path, offset in zip(read_ahead(self.paths), self.offsets, strict=True):
            yield from islice(frames_of(path, offset, keys), 1)


class ArchivedLog:
    """The archived log of one group, starting after the entry at which a replay begins."""

    def __init__(self, keys: Keys, after: int = 0) -> None:
        self._keys = keys
        self._runs: list[_Run] = []
        self._watermark_indexes, self._watermark_times = array("Q", [0]), array("q", [0])
        self.after = after
        self.last_index = after
        """The index of the last entry before the first gap in the archived log."""
        self.resumes_at = 0
        """The index of the first entry after a gap, or 0 if there is no gap."""
        self.complete_ms = 0
        """The Unix time until which the group is known to have committed nothing after `last_index`."""
        self.damaged_index = 0
        """The highest index of which a damaged copy was found, or 0."""

    def add(self, frame: StoredFrame) -> None:
        """Record the location of an intact frame, unless its entries are already known."""
        if (run := self._run_through(frame.first - 1)) is None:
            self._runs.append(run := _Run(frame.first, frame.first - 1))
        if frame.last > run.last:
            run.last = frame.last
            run.paths.append(frame.path)
            run.offsets.append(frame.offset)

    def _run_through(self, index: int) -> _Run | None:
        """Return the run of consecutive entries that extends furthest beyond `index`, or None."""
        runs = (run for run in self._runs if run.first - 1 <= index <= run.last)
        return max(runs, key=attrgetter("last"), default=None)

    def add_watermark(self, index: int, unix_ms: int) -> None:
        """Keep a watermark.  It replaces the previous one if the log can't end between the two."""
        run = self._run_through(previous := self._watermark_indexes[-1])
        if previous <= index <= (run.last if run else previous):
            self._watermark_indexes.pop()
            unix_ms = max(unix_ms, self._watermark_times.pop())
        self._watermark_indexes.append(index)
        self._watermark_times.append(unix_ms)

    def find_end(self) -> None:
        """Compute the end of the gapless log, after all frames have been added."""
        self._runs.sort(key=attrgetter("first"))
        for run in self._runs:
            if run.first > self.last_index + 1:
                self.resumes_at = run.first
                break
            self.last_index = max(self.last_index, run.last)
        watermarks = zip(self._watermark_indexes, self._watermark_times, strict=True)
        self.complete_ms = max((ms for index, ms in watermarks if index <= self.last_index), default=0)

    def entries(self) -> Iterator[Entry]:
        """Yield the entries through `last_index`."""
        index = self.after
        for run in self._runs:
            for frame in run.frames(self._keys) if index < run.last <= self.last_index else ():
                if index < frame.last:
                    yield from decode_entries(frame)[index + 1 - frame.first :]
                    index = frame.last


class Archive:
    """Holds the logs of one cluster after a backup, whose frames are all checked and decrypted at once."""

    def __init__(
        self,
        directories: Sequence[Location],
        cluster_id: str,
        after: Mapping[int, int],
        *,
        from_ms: int = 0,
        until_ms: float = inf,
        keys: Keys = NO_KEYS,
    ) -> None:
        """Read the files that are needed between two Unix times; raises OSError and DecryptionError.

        `after` maps each group to the last index that is not needed.
        """
        self.damage: dict[Location, str] = {}
        """Maps each damaged file to its error message."""
        self.has_plain_entries = False
        self.logs = defaultdict(
            lambda: ArchivedLog(keys), {group: ArchivedLog(keys, index) for group, index in after.items()}
        )
        self._keys, self._until_ms = keys, until_ms
        self._unreadable_until_ms: dict[Location, float] = {}
        """Maps each node's directory to the latest time that its unreadable frames may cover."""
        self._last_damaged: Location | None = None
        for directory in _node_directories(directories, cluster_id):
            self._scan(files_from(directory, first_needed(directory, after, from_ms)))
        for log in self.logs.values():
            log.find_end()

    def log_after(self, group: int, index: int) -> ArchivedLog:
        """Return the log of a group created by a split, which begins after its parent's entry `index`."""
        log = self.logs[group]
        log.after, log.last_index, log.resumes_at = index, index, 0
        log.find_end()
        return log

    def is_damaged_after(self, unix_ms: int) -> bool:
        """Return whether damage may be the reason why a replay has ended at this time."""
        return any(log.damaged_index > log.last_index for log in self.logs.values()) or any(
            each > unix_ms for each in self._unreadable_until_ms.values()
        )

    def _scan(self, paths: Iterable[Location]) -> None:
        """Add one node's files to the logs, until each group in them is complete through `until_ms`."""
        ends: dict[int, int] = {}
        is_complete: dict[int, bool] = {}
        self._last_damaged = None
        for path in read_ahead(paths):
            with self._noting_damage(path):
                for frame in frames_of(path, keys=self._keys):
                    if frame.kind == Kind.ENTRIES:
                        ends[frame.group] = frame.last
                        is_complete.setdefault(frame.group, False)
                        self._add_entries(frame)
                    elif frame.kind == Kind.WATERMARKS:
                        with self._noting_damage(path):
                            is_complete |= {
                                group: unix_ms > self._until_ms and index <= ends.get(group, index)
                                for group, index, unix_ms in self._add_watermarks(frame)
                            }
            if is_complete and all(is_complete.values()):
                return

    def _add_entries(self, frame: StoredFrame) -> None:
        if frame.last > (log := self.logs[frame.group]).after:
            self.has_plain_entries |= frame.keys is None
            try:
                frame.read()
                log.add(frame)
            except CorruptionError as error:
                self.damage.setdefault(frame.path, str(error))
                log.damaged_index = max(log.damaged_index, frame.last)

    def _add_watermarks(self, frame: StoredFrame) -> list[Watermark]:
        watermarks = msgspec.msgpack.decode(frame.read(), type=list[Watermark])
        for group, index, unix_ms in watermarks:
            self.logs[group].add_watermark(index, unix_ms)
        if self._last_damaged:
            self._unreadable_until_ms[self._last_damaged.parent] = min(each.unix_ms for each in watermarks)
            self._last_damaged = None
        return watermarks

    @contextmanager
    def _noting_damage(self, path: Location) -> Iterator[None]:
        """Catch and record corruption of unknown extent.

        The lost period is taken to end at the file's modification time, until the node's next watermarks give
        a better bound.
        """
        try:
            yield
        except CorruptionError as error:
            self.damage.setdefault(path, str(error))
            self._unreadable_until_ms[path.parent] = (path.stat().st_mtime + FILE_TIME_ERROR_S) * 1000
            self._last_damaged = path


def _node_directories(directories: Sequence[Location], cluster_id: str) -> Iterator[Location]:
    for directory in directories:
        if not (directory / cluster_id).is_dir():
            raise DirectoryError(
                f"{directory} is not an archive of this backup's cluster: it has no directory {cluster_id}."
            )
        yield from node_directories(directory, cluster_id)
