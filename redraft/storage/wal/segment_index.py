"""The segments of a log in order, and the mapping of addresses to them.

An *address* is an offset in the sequence of all batches since the log was opened, including their headers,
whatever file they are in.  So the address of a record is known when it is appended, before its segment is.

Invariants: `start` of a segment is the address of its first batch; segments are in order of number and
address.

Reads use a small number of separate descriptors.  The least recently used one is closed first.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from redraft.base.errors import StorageFailedError
from redraft.storage.wal.file_system import EXHAUSTED, FileSystem
from redraft.storage.wal.segment_format import DATA_START, segment_name

OPEN_READERS_MAX = 16


class Segment(NamedTuple):
    """A segment file, whose first batch is at log address `start`.

    `size` is the size of the file, which is preallocated and may be truncated once it is full.
    """

    number: int
    seed: int
    start: int
    size: int
    first_sequence: int


class SegmentIndex:
    """All segments that contain batches."""

    def __init__(self, files: FileSystem, directory: Path) -> None:
        self.directory = directory
        self._files = files
        self._segments: list[Segment] = []
        self._starts: list[int] = []
        self._readers: OrderedDict[int, int] = OrderedDict()  # This maps segment numbers to descriptors.

    def add(self, segment: Segment) -> None:
        assert not self._starts or (
            segment.start >= self._starts[-1] and segment.number > self._segments[-1].number
        )
        self._segments.append(segment)
        self._starts.append(segment.start)

    def replace_newest(self, segment: Segment) -> None:
        """Update the newest segment, which keeps its number and start."""
        assert (segment.number, segment.start) == (self.newest.number, self.newest.start)
        self._segments[-1] = segment

    def resize(self, number: int, size: int) -> None:
        """Update the size of a segment, if it still exists."""
        for position, segment in enumerate(self._segments):
            if segment.number == number:
                self._segments[position] = segment._replace(size=size)

    def drop_before(self, number: int) -> list[int]:
        """Remove the segments before `number` from the index, and return their numbers."""
        assert number <= self.newest.number, "the newest segment must stay"
        dropped = []
        while self._segments[0].number < number:
            dropped.append(self._segments.pop(0).number)
            del self._starts[0]
            fd = self._readers.pop(dropped[-1], None)
            if fd is not None:
                self._files.close(fd)
        return dropped

    def drop_after(self, number: int) -> None:
        """Remove the segments after `number` from the index."""
        while self._segments[-1].number > number:
            self._segments.pop()
            self._starts.pop()

    @property
    def oldest(self) -> Segment:
        return self._segments[0]

    @property
    def newest(self) -> Segment:
        """The segment to which batches are written."""
        return self._segments[-1]

    @property
    def total_bytes(self) -> int:
        """The total size of the segment files, not counting the spare."""
        return sum(segment.size for segment in self._segments)

    @property
    def closed(self) -> Sequence[Segment]:
        """All segments except the newest, oldest first."""
        return self._segments[:-1]

    def path(self, segment: Segment) -> Path:
        return self.directory / segment_name(segment.number)

    def locate(self, address: int) -> tuple[Segment, int]:
        """Return the segment that contains an address, and the offset in its file."""
        segment = self._segments[bisect_right(self._starts, address) - 1]
        return segment, DATA_START + address - segment.start

    def end_of(self, segment: Segment) -> int:
        """Return the address after a segment's last batch, or a huge value for the newest segment."""
        position = bisect_right(self._starts, segment.start)
        return self._starts[position] if position < len(self._starts) else 1 << 62

    def read(self, segment: Segment, offset: int, length: int) -> bytes:
        """Read bytes of a segment.  Raises StorageFailedError."""
        try:
            return self._files.read(self._reader(segment), length, offset)
        except OSError as error:
            raise StorageFailedError(f"reading {self.path(segment)} failed: {error.strerror}") from error

    def prefetch(self, segment: Segment, offset: int, length: int) -> bool:
        """Return whether a range of a segment is in the page cache, and start reading it if not."""
        try:
            return self._files.prefetch(self._reader(segment), length, offset)
        except OSError:  # Not every file system can tell, and `read` reports real failures.
            return True

    def close(self) -> None:
        for fd in self._readers.values():
            self._files.close(fd)
        self._readers.clear()

    def _reader(self, segment: Segment) -> int:
        fd = self._readers.get(segment.number)
        if fd is not None:
            self._readers.move_to_end(segment.number)
            return fd
        if len(self._readers) == OPEN_READERS_MAX:
            self._files.close(self._readers.popitem(last=False)[1])
        try:
            fd = self._files.open(self.path(segment))
        except OSError as error:
            if error.errno not in EXHAUSTED or not self._readers:
                raise
            self._files.close(self._readers.popitem(last=False)[1])  # Free a descriptor and retry.
            fd = self._files.open(self.path(segment))
        self._readers[segment.number] = fd
        return fd
