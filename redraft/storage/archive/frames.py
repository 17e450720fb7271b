"""The format of the files in backups and in the log archive: compressed frames with checksums.

    file    = { frame }
    frame   = "RDA1", kind u8, group u32, first u64, last u64, length u32, CRC-32 of body, CRC-32 of all that,
              body
    body    = one Zstandard frame of `length` bytes; `Kind` describes its contents

An encrypted frame begins with "RDAE".  Its body is an age file (`storage.archive.encryption`) that holds the
Zstandard frame, with the header's kind, group, first and last as its context.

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
from redraft.raft.history import History
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.locations import Location, with_version

MAGIC: Final = b"RDA1"
ENCRYPTED_MAGIC: Final = b"RDAE"
COMPRESSION_LEVEL: Final = 1
FILE_COMPRESSION_LEVEL: Final = -50
"""A store's files are compressed already.  Level 1 would save a few percent, at several times the cost."""

_FIELDS: Final = struct.Struct("<4sBIQQII")
_CONTEXT: Final = struct.Struct("<BIQQ")
_CHECKSUM: Final = struct.Struct("<I")
HEADER_BYTES: Final = _FIELDS.size + _CHECKSUM.size


class Kind(IntEnum):
    """The type of a frame's body."""

    ENTRIES = 1
    """A group's entries from index `first` through `last`, as msgpack [[term, kind, data], ...]."""
    SNAPSHOT = 2
    """The byte range [first, last) of a group's snapshot.  Only backups of release 0.2 have this kind."""
    WATERMARKS = 3
    """A msgpack array of `Watermark` records."""
    POSITIONS = 4
    """A msgpack map from each group to the last index in the node's earlier files."""
    KEYS = 5
    """This kind and the next three are defined by `redraft.tools.backup.group_file`."""
    ADDED = 6
    REMOVED = 7
    CONTENTS = 8
    PROVENANCE = 9
    """A `Provenance` in msgpack.  Releases before 0.5 skip this kind and the next."""
    STOP = 10
    """A msgpack array of `Stop` records, which is the last frame of a node that has stopped cleanly."""
    FILE = 11
    """The byte range [first, last) of a store's file (`redraft.storage.archive.shared_files`)."""


READABLE_KINDS: Final = (Kind.WATERMARKS, Kind.POSITIONS, Kind.PROVENANCE, Kind.STOP)
"""The frame kinds that are never encrypted, because nodes and pruning have no private key.

They contain only log indexes, IDs and times.
"""


class Watermark(NamedTuple):
    """States that a group had committed nothing but stamps beyond `last_index` at the time `unix_ms`.

    This distinguishes an idle group from a group whose entries are missing from the archive.
    """

    group: int
    last_index: int
    unix_ms: int


class Provenance(msgspec.Struct, frozen=True, array_like=True):
    """Names the history to which the following frames belong.  Each map is keyed by group."""

    applied: dict[int, History] = {}
    """The histories of the node's replicas, from their last archived entries on."""
    answered: dict[int, History] = {}
    """The histories in which the watermarks were read."""
    interval_ms: int = 0
    """The node's `archive_interval_ms`."""
    archived: dict[int, int] = {}
    """The timeline of the last entry in the node's earlier frames.  The writer fills this in."""


class Stop(NamedTuple):
    """The final state of a replica, which takes the place of a watermark when no quorum is left to ask."""

    group: int
    node: int
    voters: tuple[int, ...]
    """The group's voters, or none during a change of them."""
    applied_index: int
    last_index: int
    entry_ms: int
    """The Unix time of the last applied entry."""
    stopped_ms: int


class Frame(NamedTuple):
    """A frame to be written, not compressed yet."""

    kind: Kind
    body: bytes
    group: int = 0
    first: int = 0
    last: int = 0

    def encode(self, keys: Keys = NO_KEYS) -> bytes:
        """Return the compressed frame with its header, encrypted if `keys` has recipients."""
        level = FILE_COMPRESSION_LEVEL if self.kind == Kind.FILE else COMPRESSION_LEVEL
        magic, body = MAGIC, zstandard.compress(self.body, level)
        if keys.recipients and self.kind not in READABLE_KINDS:
            magic, body = ENCRYPTED_MAGIC, keys.encrypt(body, _context_of(self))
        fields = _FIELDS.pack(magic, self.kind, self.group, self.first, self.last, len(body), crc32(body))
        return b"".join((fields, _CHECKSUM.pack(crc32(fields)), body))


class StoredFrame(NamedTuple):
    """A frame in a file, as its header describes it."""

    path: Location
    offset: int
    kind: int
    group: int
    first: int
    last: int
    length: int
    checksum: int
    keys: Keys | None
    """The keys that decrypt the body, or None if it is not encrypted."""

    @property
    def end(self) -> int:
        """The offset of the next frame."""
        return self.offset + HEADER_BYTES + self.length

    def read(self) -> bytes:
        """Return the body; raises CorruptionError, DecryptionError and OSError."""
        body = self.stored_body()
        if self.keys is not None:
            body = self.keys.decrypt(body, _context_of(self), f"{self.path} at offset {self.offset}")
        try:
            return zstandard.decompress(body)
        except zstandard.ZstdError:
            raise _damaged(self.path, self.offset) from None

    def stored_body(self) -> bytes:
        """Return the body as it is stored, which needs no key; raises CorruptionError and OSError."""
        with self.path.open("rb") as file:
            file.seek(self.offset + HEADER_BYTES)
            body = file.read(self.length)
        if crc32(body) != self.checksum:
            raise _damaged(self.path, self.offset)
        return body


def _context_of(frame: Frame | StoredFrame) -> bytes:
    return _CONTEXT.pack(frame.kind, frame.group, frame.first, frame.last)


def frames_of(
    path: Location, offset: int = 0, keys: Keys = NO_KEYS, headers: Location | None = None
) -> Iterator[StoredFrame]:
    """Yield the frames of a file, except one that is cut off; raises CorruptionError and OSError.

    `headers` is a file with a copy of all headers, which saves downloading the bodies between them.
    """
    path = with_version(path)
    with (headers or path).open("rb") as file:
        size = path.stat().st_size
        file.seek(offset)
        while len(header := file.read(HEADER_BYTES)) == HEADER_BYTES:
            magic, *fields = _FIELDS.unpack_from(header)
            checksum = _CHECKSUM.pack(crc32(header[: _FIELDS.size]))
            if magic not in (MAGIC, ENCRYPTED_MAGIC) or not header.endswith(checksum):
                raise _damaged(path, offset)
            frame = StoredFrame._make((path, offset, *fields, keys if magic == ENCRYPTED_MAGIC else None))
            if frame.end > size:
                return
            yield frame
            offset = frame.end if headers else file.seek(frame.end)


def intact_frames(path: Location) -> Iterator[StoredFrame]:
    """Yield a file's frames up to the first damaged one, which is where an interrupted writer resumes."""
    with suppress(CorruptionError, FileNotFoundError):
        for frame in frames_of(path):
            frame.stored_body()
            yield frame


def open_to_append(path: Path) -> BinaryIO:
    """Open a file for appending.  A new file is private, since it will hold data and password hashes."""
    return open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600))


def encode_entries(entries: Iterable[Entry]) -> bytes:
    """Return the body of an ENTRIES frame."""
    return msgspec.msgpack.encode([(entry.term, entry.kind, entry.data) for entry in entries])


def decode_entries(frame: StoredFrame) -> list[Entry]:
    return entries_of(frame.read(), frame.first)


def entries_of(body: bytes, first: int) -> list[Entry]:
    """Decode the body of an ENTRIES frame, numbering its entries from `first`."""
    rows = msgspec.msgpack.decode(body, type=list[tuple[int, int, bytes]])
    return [Entry(term, index, kind, data) for index, (term, kind, data) in enumerate(rows, first)]


def _damaged(path: Location, offset: int) -> CorruptionError:
    return CorruptionError(f"{path} is damaged at offset {offset}.")
