"""Keeps files open while other threads read them."""

from __future__ import annotations

import errno
import threading


class ReadGate:
    """A context manager that keeps a store open while threads read it.

    Entering it after `close` raises OSError.
    """

    __slots__ = ("_left", "_lock", "_readers", "is_open")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._left = threading.Condition(self._lock)
        self._readers = 0
        self.is_open = True

    def __enter__(self) -> None:
        with self._lock:
            if not self.is_open:
                raise OSError(errno.EBADF, "The store is closed")
            self._readers += 1

    def __exit__(self, _kind: object, _error: object, _trace: object) -> None:
        with self._lock:
            self._readers -= 1
            if not self.is_open:
                self._left.notify_all()

    def close(self) -> None:
        """Refuse new readers and wait for the current ones to finish."""
        with self._lock:
            self.is_open = False
            while self._readers:
                self._left.wait()
