"""A queue of bytes between two threads, in temporary files that are freed as they are read."""

from __future__ import annotations

import os
import tempfile
import threading
from collections import deque
from typing import IO, Final

from redraft.base.limits import MIB

SEGMENT_BYTES: Final = 64 * MIB


class Spool:
    """A thread-safe byte queue on disk.  `size` counts the unread bytes, and methods raise OSError."""

    def __init__(self) -> None:
        self.size = 0
        self._segments: deque[IO[bytes]] = deque()
        self._read_at = 0
        self._changed = threading.Condition()

    def write(self, data: bytes) -> None:
        with self._changed:
            if not self._segments or self._segments[-1].tell() >= SEGMENT_BYTES:
                self._segments.append(tempfile.TemporaryFile())  # noqa: SIM115 - closed when it is read
            self._segments[-1].write(data)
            self._segments[-1].flush()
            self.size += len(data)
            self._changed.notify()

    def read(self, size: int, wait_s: float) -> bytes:
        """Remove and return up to `size` bytes, or return b"" if none arrive within `wait_s`."""
        with self._changed:
            if not self._changed.wait_for(lambda: self.size, wait_s):
                return b""
            if self._read_at == self._segments[0].tell():
                self._segments.popleft().close()
                self._read_at = 0
            data = os.pread(self._segments[0].fileno(), min(size, self.size), self._read_at)
            self._read_at += len(data)
            self.size -= len(data)
            return data

    def close(self) -> None:
        with self._changed:
            while self._segments:
                self._segments.pop().close()
