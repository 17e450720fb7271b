"""The format of the files in backups and in the log archive: compressed frames with checksums.

    file    = { frame }
    frame   = "RDA1", kind u8, group u32, first u64, last u64, length u32, CRC-32 of body, CRC-32 of all that,
              body
    body    = one Zstandard frame of `length` bytes; `Kind` says of what

Little-endian.  Files are only appended to, so a crash leaves whole frames, followed by a torn one at most.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

import msgspec
import zstandard

from redraft.base.errors import CorruptionError
from redraft.raft.entry import Entry

MAGIC: Final = b"RDA1"
COMPRESSION_LEVEL: Final = 1

_FIELDS: Final = struct.Struct("<4sBIQQII")
_CHECKSUM: Final = struct.Struct("<I")
HEADER_BYTES: Final = _FIELDS.size + _CHECKSUM.size


class Kind(IntEnum):
    """What a frame holds."""

    ENTRIES = 1
    """The group's entries from index `first` through `last`: msgpack of [[term, kind, data], ...]."""
    SNAPSHOT = 2
    """The bytes of the group's snapshot from offset `first` to before `last`; in backups of 0.2."""
    WATERMARKS = 3
    """msgpack of [`Watermark`, ...]."""
    POSITIONS = 4
    """msgpack of {group: index}: how far the node's earlier files go."""
    KEYS = 5
    """This and the next ones are those of `redraft.tools.backup.group_file`."""
    ADDED = 6
    REMOVED = 7
    CONTENTS = 8


class Watermark(NamedTuple):
    """All that a group had committed at a time is in its entries through this one.

    It tells a group without writes from one whose entries are missing.
    """

    group: int
    last_index: int
    unix_ms: int


class Frame(NamedTuple):
    """A frame to be written, not compressed yet."""

    kind: Kind
    body: bytes
    group: int = 0
    first: int = 0
    last: int = 0

    def encode(self) -> bytes:
        """Return its bytes in a file."""
        body = zstandard.compress(self.body, COMPRESSION_LEVEL)
        fields = _FIELDS.pack(MAGIC, self.kind, self.group, self.first, self.last, len(body), crc32(body))
        return b"".join((fields, _CHECKSUM.pack(crc32(fields)), body))


class StoredFrame(NamedTuple):
    """A frame in a file, as its header describes it."""

    path: Path
    offset: int
    kind: int
    group: int
    first: int
    last: int
    length: int
    checksum: int

    @property
    def end(self) -> int:
        """The offset of the next frame."""
        return self.offset + HEADER_BYTES + self.length

    def read(self) -> bytes:
        """Return the body; raises CorruptionError and OSError."""
        with self.path.open("rb") as file:
            file.seek(self.offset + HEADER_BYTES)
            body = file.read(self.length)
        if crc32(body) != self.checksum:
            raise _damaged(self.path, self.offset)
        return zstandard.decompress(body)


def frames_of(path: Path, offset: int = 0) -> Iterator[StoredFrame]:
    """Yield the frames of a file, except one that is cut off; raises CorruptionError and OSError."""
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        file.seek(offset)
        while len(header := file.read(HEADER_BYTES)) == HEADER_BYTES:
            magic, *fields = _FIELDS.unpack_from(header)
            if magic != MAGIC or not header.endswith(_CHECKSUM.pack(crc32(header[: _FIELDS.size]))):
                raise _damaged(path, offset)
            frame = StoredFrame(path, offset, *fields)
            if frame.end > size:
                return
            yield frame
            offset = file.seek(frame.end)


def intact_frames(path: Path) -> Iterator[StoredFrame]:
    """Yield the frames before the first damage: what an interrupted writer can go on from."""
    with suppress(CorruptionError, FileNotFoundError):
        for frame in frames_of(path):
            frame.read()
            yield frame


def open_to_append(path: Path) -> BinaryIO:
    """Open a file, or create it for its owner alone: it gets keys and hashes of passwords."""
    return open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600))


def encode_entries(entries: Iterable[Entry]) -> bytes:
    """Return the body of an ENTRIES frame."""
    return msgspec.msgpack.encode([(entry.term, entry.kind, entry.data) for entry in entries])


def decode_entries(frame: StoredFrame) -> list[Entry]:
    """Read an ENTRIES frame."""
    return entries_of(frame.read(), frame.first)


def entries_of(body: bytes, first: int) -> list[Entry]:
    """Read the body of an ENTRIES frame, given the first index."""
    rows = msgspec.msgpack.decode(body, type=list[tuple[int, int, bytes]])
    return [Entry(term, index, kind, data) for index, (term, kind, data) in enumerate(rows, first)]


def _damaged(path: Path, offset: int) -> CorruptionError:
    return CorruptionError(f"{path} is damaged at offset {offset}.")
