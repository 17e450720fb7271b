"""Writes one node's frames to the log archive, whose files `storage.archive.layout` names.

In a directory, the writer appends to a file, and begins a new one after a restart or a failure.  In a bucket,
each write is a whole file.  An upload that failed may still arrive later, and then only repeats entries.
All methods block, and raise OSError.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from redraft.base.files import fsync_path
from redraft.base.limits import MIB
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.frames import Frame, Kind, Provenance, StoredFrame, intact_frames, open_to_append
from redraft.storage.archive.layout import file_name, files_from, last_number, new_writer_id
from redraft.storage.archive.locations import Location, ObjectPath

FILE_BYTES: Final = 64 * MIB
FILE_SECONDS: Final = 600
"""The age at which a local archive file is rotated, unless it reaches `FILE_BYTES` first."""
REQUEST_RETRY_S: Final = 2.0
"""How long a request to a bucket is retried.  It is short so that the node reports failures quickly."""
DAMAGED_FILES_MAX: Final = 100
"""The number of archive files that a restarted node searches backward to find where it left off."""
_UNKNOWN: Final = Provenance()


class ArchiveWriter:
    """Appends a node's frames to the archive.  It is not thread-safe."""

    def __init__(self, archive: Location, cluster_id: str, node_id: int, keys: Keys = NO_KEYS) -> None:
        self.is_in_bucket = isinstance(archive, ObjectPath)
        root = replace(archive, retry_s=REQUEST_RETRY_S) if isinstance(archive, ObjectPath) else archive
        self._directory = root / cluster_id / f"node-{node_id}"
        self._keys = keys
        self._positions: dict[int, int] = {}
        self.timelines: dict[int, int] = {}
        """Maps each group to the timeline of its last archived entry, if that is known."""
        self._provenance = _UNKNOWN
        self._id = new_writer_id()
        self._number = 0
        self._path: Location | None = None
        self._size = 0
        self._began = 0.0

    def recover(self) -> dict[int, int]:
        """Return the last archived index of each group.  Call this before appending, and after a failure."""
        if self.is_in_bucket and self._path:  # A failed upload doesn't affect earlier objects.
            return self._positions.copy()
        for directory in (self._directory.parent.parent, self._directory.parent, self._directory):
            if isinstance(directory, Path) and not directory.is_dir():
                directory.mkdir(0o700, exist_ok=True)
                fsync_path(directory.parent)
        self._path, self._positions, self.timelines = None, {}, {}
        self._number = last_number(self._directory)
        paths = list(files_from(self._directory, self._number - DAMAGED_FILES_MAX))
        while paths and not self._positions:
            if isinstance(path := paths.pop(), Path):
                fsync_path(path)
            self._recover_from(path)
        return self._positions.copy()

    def _recover_from(self, path: Location) -> None:
        provenance = _UNKNOWN
        for frame in intact_frames(path):
            if frame.kind == Kind.POSITIONS:
                self._positions = msgspec.msgpack.decode(frame.read(), type=dict[int, int])
            elif frame.kind == Kind.PROVENANCE:
                provenance = msgspec.msgpack.decode(frame.read(), type=Provenance)
                self.timelines = provenance.archived
            elif frame.kind == Kind.ENTRIES:
                self._advance(frame, provenance)

    def _advance(self, frame: Frame | StoredFrame, provenance: Provenance) -> None:
        history = provenance.applied.get(frame.group)
        self._positions[frame.group] = frame.last
        self.timelines[frame.group] = (history.timeline_at(frame.last) or 0) if history else 0

    def append(self, frames: Sequence[Frame], provenance: Provenance = _UNKNOWN) -> None:
        """Durably append frames.  Their provenance is written too, unless the file already has it."""
        head = []
        is_full = self._size >= FILE_BYTES or time.monotonic() - self._began >= FILE_SECONDS
        if self._path is None or self.is_in_bucket or is_full:
            self._number += 1
            self._path, self._size, self._began = (
                self._directory / file_name(self._number, self._id),
                0,
                time.monotonic(),
            )
            head.append(Frame(Kind.POSITIONS, msgspec.msgpack.encode(self._positions)))
        if head or provenance != self._provenance:
            completed = msgspec.structs.replace(provenance, archived=self.timelines)
            head.append(Frame(Kind.PROVENANCE, msgspec.msgpack.encode(completed)))
        data = b"".join(frame.encode(self._keys) for frame in (*head, *frames))
        if isinstance(self._path, Path):
            self._append_to(self._path, data)
        else:
            self._path.write_bytes(data)
        self._size += len(data)
        self._provenance = provenance
        for frame in frames:
            if frame.kind == Kind.ENTRIES:
                self._advance(frame, provenance)

    def _append_to(self, path: Path, data: bytes) -> None:
        try:
            with open_to_append(path) as file:
                if file.tell() != self._size:
                    raise OSError(f"{path} was deleted or changed while it was written")
                file.write(data)
                file.flush()
                os.fdatasync(file.fileno())
            if not self._size:
                fsync_path(path.parent)
        except OSError:
            self._truncate_failed_write(path)
            raise

    def _truncate_failed_write(self, path: Path) -> None:
        """Truncate the remains of a failed write, which may be readable although they are not on disk."""
        with suppress(OSError):
            if size := min(self._size, path.stat().st_size):
                os.truncate(path, size)
            else:
                path.unlink()
