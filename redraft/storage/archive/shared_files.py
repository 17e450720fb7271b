"""The format of the files of stores that several backups share, and the messages that describe them.

    PLACE/shared-files/CLUSTER_ID/NAME    one file of a store, cut into FILE frames (`storage.archive.frames`)

PLACE is the directory that has the backups.  NAME is random, so no file is ever replaced, and a late upload
or deletion can't harm another.  `redraft.tools.backup.file_pool` has the rules for sharing and deleting them.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Annotated, Final
from zlib import crc32

import msgspec

from redraft.base.errors import CorruptionError
from redraft.base.limits import KIB
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.frame_file import FrameFile
from redraft.storage.archive.frames import HEADER_BYTES, Frame, Kind, StoredFrame, frames_of, open_to_append
from redraft.storage.archive.locations import Location, with_version

SHARED: Final = "shared-files"
SHARED_NAME: Final = r"[0-9a-f]{32}"
FRAME_BYTES_MIN: Final = 256 * KIB

FileName = Annotated[str, msgspec.Meta(pattern=r"\A\w[\w.-]*\Z")]
"""A name that can't lead out of its directory."""


class StoreFile(msgspec.Struct, frozen=True, array_like=True):
    """A file in a node's copy of a store."""

    name: FileName
    size: int
    identity: str
    """A hash that tells the file from any other of its name, and is found without reading the file."""
    crc32: int | None
    """The checksum of the contents, if the node was asked to read them."""


class StoreCopy(msgspec.Struct, frozen=True, array_like=True):
    """The files that hold a group's state as of one log entry."""

    index: int
    timeline: int
    keys: int
    file_format: str
    files: list[StoreFile]


class SharedFile(msgspec.Struct, frozen=True):
    """A stored copy of a `StoreFile`.  The field names are part of the manifest's format."""

    name: FileName
    size: int
    sha256: str
    """The hash of the frames' headers, which have their bodies' CRC-32.  Checking it needs no private key.

    Hashing the bodies too would take as long as all other work on them.
    """
    identity: str
    crc32: int
    """The `identity` and the checksum of the store's file."""


class SharedFileWriter(FrameFile):
    """Stores a store's file under a new name.  Methods raise OSError."""

    hashes_bodies = False

    def __init__(self, pool: Location, original: StoreFile, keys: Keys) -> None:
        super().__init__(pool / secrets.token_hex(16), 0, keys, original.size)
        self._original, self._waiting = original, list[bytes]()
        self._offset = self._end = self._crc32 = 0

    def take(self, data: bytes) -> None:
        self._waiting.append(data)
        self._end += len(data)
        if self._end - self._offset >= FRAME_BYTES_MIN:
            self._flush()

    def _flush(self) -> None:
        data = b"".join(self._waiting)
        self.append(Frame(Kind.FILE, data, 0, self._offset, self._end))
        self._offset, self._crc32 = self._end, crc32(data, self._crc32)
        self._waiting.clear()

    def complete(self) -> SharedFile:
        """Make the file durable, and describe it.  Raises CorruptionError if the original has changed."""
        if self._end > self._offset or not self.size:  # Some stores take an empty object for a folder.
            self._flush()
        original = self._original
        if self._offset != original.size or original.crc32 not in (None, self._crc32):
            raise CorruptionError(f"The store's file {original.name} has changed since it was first read.")
        sha256 = self.sync()
        return SharedFile(self.path.name, self.size, sha256, original.identity, self._crc32)


def _checked_frames(path: Location, sha256: str, keys: Keys = NO_KEYS) -> Iterator[StoredFrame]:
    """Yield a shared file's frames, and then check their headers.  Reading a frame checks its body."""
    digest = hashlib.sha256()
    with (path := with_version(path)).open("rb") as file:
        for frame in frames_of(path, keys=keys):
            file.seek(frame.offset)
            digest.update(file.read(HEADER_BYTES))
            yield frame
    if digest.hexdigest() != sha256:
        raise CorruptionError(f"{path} is damaged: its checksum is wrong.")


def read_back(path: Location, sha256: str) -> Generator[int, None, bool]:
    """Read a shared file in steps, yield the bytes of each, and return whether it is intact."""
    try:
        for frame in _checked_frames(path, sha256):
            yield len(frame.stored_body())
    except (CorruptionError, FileNotFoundError):
        return False
    return True


def unpack(source: Location, sha256: str, keys: Keys, target: Path) -> Generator[int, None, None]:
    """Durably write the original of a shared file, and yield the stored bytes of each step.

    Raises CorruptionError, DecryptionError and OSError.
    """
    with open_to_append(target) as original:
        for frame in _checked_frames(source, sha256, keys):
            original.write(frame.read())
            yield frame.end - frame.offset
        original.flush()
        os.fdatasync(original.fileno())
