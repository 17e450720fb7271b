"""Appends one node's frames to the log archive.

    ARCHIVE/CLUSTER-ID/node-N/NUMBER-TIME.log

Each node has its own files, so nodes may share a directory without locks.  A file begins with the node's
positions, so any older one may be deleted.  After a restart or a failure a new file is begun.  All methods
wait for the disk, and raise OSError.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from redraft.base.files import fsync_path
from redraft.base.limits import MIB
from redraft.storage.archive.frames import Frame, Kind, intact_frames, open_to_append

FILE_BYTES: Final = 64 * MIB
FILE_SECONDS: Final = 600
"""A new file is begun after so many bytes, or seconds."""
FILE_PATTERN: Final = "[0-9]" * 8 + "-*.log"


class ArchiveWriter:
    """One thread at a time may use it."""

    def __init__(self, archive: Path, cluster_id: str, node_id: int) -> None:
        self._directory = archive / cluster_id / f"node-{node_id}"
        self._positions: dict[int, int] = {}
        self._number = 0
        self._path: Path | None = None
        self._size = 0
        self._began = 0.0

    def recover(self) -> dict[int, int]:
        """Return the last archived entry of each group; call it first, and after a failure."""
        for directory in (self._directory.parents[1], self._directory.parent, self._directory):
            if not directory.is_dir():
                directory.mkdir(0o700, exist_ok=True)
                fsync_path(directory.parent)
        self._path, self._positions = None, {}
        paths = sorted(self._directory.glob(FILE_PATTERN))
        self._number = int(paths[-1].name[:8]) if paths else 0
        while paths and not self._positions:
            path = paths.pop()
            fsync_path(path)
            for frame in intact_frames(path):
                if frame.kind == Kind.POSITIONS:
                    self._positions = msgspec.msgpack.decode(frame.read(), type=dict[int, int])
                elif frame.kind == Kind.ENTRIES:
                    self._positions[frame.group] = frame.last
        return self._positions.copy()

    def append(self, frames: Sequence[Frame]) -> dict[int, int]:
        """Make frames durable; return the last archived entry of each group."""
        if self._path is None or self._size >= FILE_BYTES or time.monotonic() - self._began >= FILE_SECONDS:
            self._number += 1
            name = time.strftime(f"{self._number:08d}-%Y%m%dT%H%M%SZ.log", time.gmtime())
            self._path, self._size, self._began = self._directory / name, 0, time.monotonic()
            frames = (Frame(Kind.POSITIONS, msgspec.msgpack.encode(self._positions)), *frames)
        data = b"".join(map(Frame.encode, frames))
        try:
            with open_to_append(self._path) as file:
                if file.tell() != self._size:
                    raise OSError(f"{self._path} was deleted or changed while it was written")
                file.write(data)
                file.flush()
                os.fdatasync(file.fileno())
            if not self._size:
                fsync_path(self._directory)
        except OSError:
            self._cut_back(self._path)
            raise
        self._size += len(data)
        self._positions |= {frame.group: frame.last for frame in frames if frame.kind == Kind.ENTRIES}
        return self._positions.copy()

    def _cut_back(self, path: Path) -> None:
        """Remove what a failed write has left: after a failed sync it can be read, and is not on the disk."""
        with suppress(OSError):
            if size := min(self._size, path.stat().st_size):
                os.truncate(path, size)
            else:
                path.unlink()
