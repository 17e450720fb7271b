"""The keepalive thread in C or in Python; `PythonKeepalive` specifies `native/keepalive.c`.

It tells the peers that this node is alive while its main thread is busy with one long command.  Once the main
thread has not checked in for BUSY_AFTER_S, but uses the processor, each connection gets a message every
INTERVAL_S (`is_busy`).  A thread that hangs in a system call gets no messages, and one that is busy for
BUSY_MAX_S none any more: others take over its groups.  Inside Lua the limit is SCRIPT_BUSY_MAX_S: a long log
entry would keep the next leader just as busy, but a script runs on one node only.

In Python the thread needs the interpreter, which a single long operation, such as sorting, may keep for
seconds.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import socket
import struct
import threading
import time
from collections.abc import MutableSequence
from typing import TYPE_CHECKING, Any, Final

from redraft.accel.native import NATIVE

if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._native import ffi, lib


MESSAGE: Final = struct.Struct("<Q")
KEY_BYTES: Final = 32
MAC_BYTES: Final = 16
CONNECTIONS_MAX: Final = 1024
INTERVAL_S: Final = 0.1
BUSY_AFTER_S: Final = 0.15
BUSY_MAX_S: Final = 300.0
SCRIPT_BUSY_MAX_S: Final = 1.0


def encode_message(message: int, key: bytes, sequence: int) -> bytes:
    """Return a message as it is sent after `sequence` others: with a MAC if there is a key."""
    data = MESSAGE.pack(message)
    if not key:
        return data
    return data + hashlib.blake2s(MESSAGE.pack(sequence) + data, key=key, digest_size=MAC_BYTES).digest()


def is_busy(silent_s: float, used_s: float, busy_max_s: float = BUSY_MAX_S) -> bool:
    """Whether to tell the peers that the watched thread is busy.

    It has not checked in for `silent_s`, and used the processor for `used_s` in the last interval.
    """
    return BUSY_AFTER_S < silent_s < busy_max_s and used_s > 0.0


class PythonKeepalive:
    """Watches the thread that creates it."""

    in_script: MutableSequence[int] = bytearray(1)
    """The process sets this flag while its main thread is inside Lua.  A call would cost too much."""

    def __init__(self) -> None:
        self._cpu_clock = time.pthread_getcpuclockid(threading.get_ident())
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._connections: dict[socket.socket, tuple[bytes, int]] = {}  # key, sequence
        self._message = 0
        self._checked_in_s = time.monotonic()
        self._thread = threading.Thread(target=self._run, name="redraft-keepalive", daemon=True)
        self._thread.start()

    def check_in(self, message: int) -> None:
        """The watched thread is not busy now; `message` is what to send when it is."""
        self._checked_in_s, self._message = time.monotonic(), message

    def add(self, connection: socket.socket, key: bytes = b"") -> None:
        """Send on this non-blocking socket, signed if `key` is set; raises OSError if there are too many."""
        with self._lock:
            if len(self._connections) >= CONNECTIONS_MAX:
                raise OSError(errno.ENOSPC, "too many keepalive connections")
            self._connections[connection] = key, 0

    def remove(self, connection: socket.socket) -> None:
        """Send nothing more on this socket: it may be closed."""
        with self._lock:
            self._connections.pop(connection, None)

    def stop(self) -> None:
        """End the thread."""
        self._stopped.set()
        self._thread.join()

    def _run(self) -> None:
        used_s = time.clock_gettime(self._cpu_clock)
        while not self._stopped.wait(INTERVAL_S):
            silent_s, before_s = time.monotonic() - self._checked_in_s, used_s
            used_s = time.clock_gettime(self._cpu_clock)
            if is_busy(silent_s, used_s - before_s, SCRIPT_BUSY_MAX_S if self.in_script[0] else BUSY_MAX_S):
                with self._lock:
                    for connection in self._connections:
                        self._send(connection)

    def _send(self, connection: socket.socket) -> None:
        key, sequence = self._connections[connection]
        data = encode_message(self._message, key, sequence)
        with contextlib.suppress(OSError):
            if connection.send(data) < len(data):
                connection.shutdown(socket.SHUT_RDWR)  # a part of a message would shift all later ones
            self._connections[connection] = key, sequence + 1


class NativeKeepalive:
    """Does the same with a thread that needs no interpreter lock."""

    in_script: MutableSequence[int] = lib.redraft_keepalive_in_script if NATIVE else bytearray(1)

    def __init__(self) -> None:
        self._keepalive: Any = lib.redraft_keepalive_start()
        if self._keepalive == ffi.NULL:
            raise OSError(errno.EAGAIN, "the keepalive thread can't be started")

    def check_in(self, message: int) -> None:
        """The watched thread is not busy now; `message` is what to send when it is."""
        lib.redraft_keepalive_check_in(self._keepalive, message)

    def add(self, connection: socket.socket, key: bytes = b"") -> None:
        """Send on this non-blocking socket, signed if `key` is set; raises OSError if there are too many."""
        assert len(key) in (0, KEY_BYTES)
        if lib.redraft_keepalive_add(self._keepalive, connection.fileno(), key or ffi.NULL):
            raise OSError(errno.ENOSPC, "too many keepalive connections")

    def remove(self, connection: socket.socket) -> None:
        """Send nothing more on this socket: it may be closed."""
        lib.redraft_keepalive_remove(self._keepalive, connection.fileno())

    def stop(self) -> None:
        """End the thread."""
        if self._keepalive is not None:
            lib.redraft_keepalive_stop(self._keepalive)
            self._keepalive = None


KeepaliveThread: Final = PythonKeepalive if NATIVE is None else NativeKeepalive
