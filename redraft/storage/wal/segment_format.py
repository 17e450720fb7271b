"""The format of segment files, and their creation.

    name    = %016d.log; %016d.new while it is being created
    header (56 bytes, in a block of 4096 of its own; little endian)
         0 8s  magic     "redraft\\n"
         8 u32 crc       crc32c(header[12:56])
        12 u32 version   1
        16 u64 number    of the segment, as in its name
        24 u64 oldest    number of the oldest segment of the log when this one was created
        32 u64 oldest_sequence  sequence number of that segment's first batch
        40 u64 base      earlier segments are valid, and were durable, below this sequence only; 0: fully
        48 u32 log id    the same in all segments of one log
        52 u32 seed      of the checksums in this segment; random

Invariant: a file named .log has a durable header, and durable zeros after its data.  It is created under
another name, allocated and synced before it is renamed.  So an invalid header is damage and never a torn
write.  If the zeros are *filled* in, and not only allocated, the fdatasync of a batch writes no metadata.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import NamedTuple

from redraft.accel.record import crc32c
from redraft.base.errors import CorruptionError, DirectoryError
from redraft.storage.wal.file_system import FileSystem

HEADER = struct.Struct("<8sIIQQQQII")
HEADER_BYTES = 56
DATA_START = 4096
MAGIC = b"redraft\n"
VERSION = 1
SUFFIX, SUFFIX_NEW = ".log", ".new"
FILL_BYTES = 1 << 20
"""The bytes of zeros written to a new segment between syncs.  A large sync would delay the log's own."""
FILL_WRITE_BYTES = 64 << 10
"""The size of each write that zero-fills a segment.

The kernel caches a write as one unit, and every later write or sync of that unit visits all of it.
"""

assert HEADER.size == HEADER_BYTES


class SegmentHeader(NamedTuple):
    number: int
    oldest: int
    oldest_sequence: int
    base: int
    log_id: int
    seed: int

    def encode(self) -> bytes:
        """Return the header with its checksum, padded to fill the segment's first block."""
        fields = HEADER.pack(MAGIC, 0, VERSION, *self)
        checksum = struct.pack("<I", crc32c(fields[12:]))
        return (fields[:8] + checksum + fields[12:]).ljust(DATA_START, b"\0")

    @classmethod
    def decode(cls, block: bytes, path: Path) -> SegmentHeader:
        """Decode a segment header.  Raises CorruptionError, or DirectoryError for an unknown version."""
        if len(block) < HEADER_BYTES:
            raise CorruptionError(f"{path} is damaged: it ends at offset {len(block)}, in its header")
        magic, crc, version, *fields = HEADER.unpack_from(block)
        if magic != MAGIC or crc != crc32c(block[12:HEADER_BYTES]):
            raise CorruptionError(f"{path} is damaged at offset 0: its header's checksum is wrong")
        if version != VERSION:
            raise DirectoryError(
                f"{path} is in log format {version}; this version reads format {VERSION} only"
            )
        header = cls(*fields)
        if path.name != segment_name(header.number):
            raise CorruptionError(
                f"{path} contains {segment_name(header.number)}: files were renamed or copied"
            )
        return header


def segment_name(number: int, suffix: str = SUFFIX) -> str:
    return f"{number:016d}{suffix}"


def create_segment(
    files: FileSystem,
    directory: Path,
    header: SegmentHeader,
    size: int,
    content: bytes = b"",
    *,
    fill: bool = True,
) -> int:
    """Create a segment of `size` bytes, with `content` followed by zeros, all durable.

    Returns the open file.  It keeps its .new name until `publish_segment`.  If an OSError is raised, such as
    ENOSPC, no file is left.
    """
    assert DATA_START + len(content) < size, "the last sync covers the zeros"
    path = directory / segment_name(header.number, SUFFIX_NEW)
    fd = files.create(path)
    try:
        files.reserve(fd, size)
        files.write(fd, header.encode() + content, 0)
        if fill:
            fill_segment(files, fd, DATA_START + len(content), size)
        else:
            files.sync(fd)
    except OSError:
        files.close(fd)
        files.remove(path)
        raise
    return fd


def fill_segment(files: FileSystem, fd: int, begin: int, size: int) -> None:
    """Write zeros from `begin` to the end of a segment, and sync it."""
    zeros = bytes(FILL_WRITE_BYTES)
    for start in range(begin, size, FILL_BYTES):
        end = min(start + FILL_BYTES, size)
        for offset in range(start, end, FILL_WRITE_BYTES):
            files.write(fd, zeros[: end - offset], offset)
        files.sync(fd)


def publish_segment(files: FileSystem, directory: Path, number: int) -> None:
    """Give a created segment its final name, durably."""
    files.rename(directory / segment_name(number, SUFFIX_NEW), directory / segment_name(number))
    files.sync_directory(directory)
