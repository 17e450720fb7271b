"""Writes a file of frames to a folder or a bucket, and computes its SHA-256."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final

from redraft.base.limits import MIB
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.frames import HEADER_BYTES, Frame, open_to_append
from redraft.storage.archive.locations import Location
from redraft.storage.archive.upload import Upload

SYNC_BYTES: Final = 4 * MIB
"""The bytes written between syncs of a backup file.  One large sync would stall a node on the same disk."""


class FrameFile:
    """Appends frames to a new file, syncing periodically.  Methods raise OSError."""

    hashes_bodies = True
    """Whether the file's SHA-256 covers all bytes, or only the headers with their bodies' CRC-32."""

    def __init__(self, path: Location, group: int, keys: Keys, bytes_max: int = 0) -> None:
        """`bytes_max` is a generous estimate of the file's size, without which an upload ends at 78 GiB."""
        self.path, self._group, self._encryption = path, group, keys
        self.headers = bytearray()
        self.size = 0
        self._file = open_to_append(path) if isinstance(path, Path) else Upload(path, bytes_max)
        self._sha256 = hashlib.sha256()
        self._unsynced_bytes = 0

    def append(self, frame: Frame) -> None:
        data = frame.encode(self._encryption)
        self.headers += data[:HEADER_BYTES]
        self._file.write(data)
        self._sha256.update(data if self.hashes_bodies else data[:HEADER_BYTES])
        self.size += len(data)
        self._unsynced_bytes += len(data)
        if self._unsynced_bytes >= SYNC_BYTES and not isinstance(self._file, Upload):
            self.sync()

    def sync(self) -> str:
        """Sync the file or finish the upload, and return the SHA-256."""
        if isinstance(self._file, Upload):
            self._file.finish()
        else:
            self._file.flush()
            os.fdatasync(self._file.fileno())
            # Free the page cache, which a node may be sharing.
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        self._unsynced_bytes = 0
        return self._sha256.hexdigest()

    finish = sync

    def close(self) -> None:
        self._file.close()
