"""The keepalive thread, in C or in Python; `PythonKeepalive` specifies `native/keepalive.c`.

The thread tells peers that this node is alive while its main thread is busy with one long command.  If the
main thread has not checked in for BUSY_AFTER_S but is still using the CPU, a message is sent on each
connection every INTERVAL_S.  Nothing is sent if the main thread is stuck in a system call or has been busy
for BUSY_MAX_S, so that other nodes take over its groups.  Inside Lua the limit is SCRIPT_BUSY_MAX_S: a slow
log entry would keep the next leader just as busy, whereas a script runs on only one node.

The Python version needs the GIL, which a single long operation such as a sort can hold for seconds.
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
    """Encode a keepalive.  With a key, append a MAC that also covers the message's sequence number."""
    data = MESSAGE.pack(message)
    if not key:
        return data
    return data + hashlib.blake2s(MESSAGE.pack(sequence) + data, key=key, digest_size=MAC_BYTES).digest()


def is_busy(silent_s: float, used_s: float, busy_max_s: float = BUSY_MAX_S) -> bool:
    """Return whether to tell the peers that the watched thread is busy.

    `silent_s` is the time since its last check-in, and `used_s` is its CPU time in the last interval.
    """
    return BUSY_AFTER_S < silent_s < busy_max_s and used_s > 0.0


class PythonKeepalive:
    """Sends keepalives to peers while the thread that created this object is busy."""

    in_script: MutableSequence[int] = bytearray(1)
    """Element 0 is set while the main thread runs Lua.  A method call would be too slow for this."""

    def __init__(self) -> None:
        self._cpu_clock = time.pthread_getcpuclockid(threading.get_ident())
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        # Maps each socket to its signing key and the number of messages sent.
        self._connections: dict[socket.socket, tuple[bytes, int]] = {}
        self._message = 0
        self._checked_in_s = time.monotonic()
        self._thread = threading.Thread(target=self._run, name="redraft-keepalive", daemon=True)
        self._thread.start()

    def check_in(self, message: int) -> None:
        """Report that the watched thread is responsive, and set the message to send once it is busy."""
        self._checked_in_s, self._message = time.monotonic(), message

    def add(self, connection: socket.socket, key: bytes = b"") -> None:
        """Register a non-blocking socket and an optional signing key.

        Raise OSError if there are too many.
        """
        with self._lock:
            if len(self._connections) >= CONNECTIONS_MAX:
                raise OSError(errno.ENOSPC, "too many keepalive connections")
            self._connections[connection] = key, 0

    def remove(self, connection: socket.socket) -> None:
        """Stop sending on a socket, so that the caller may close it."""
        with self._lock:
            self._connections.pop(connection, None)

    def stop(self) -> None:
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
                connection.shutdown(socket.SHUT_RDWR)  # A partial send would misalign all later messages.
            self._connections[connection] = key, sequence + 1


class NativeKeepalive:
    """The C version of `PythonKeepalive`, whose thread does not need the GIL."""

    in_script: MutableSequence[int] = lib.redraft_keepalive_in_script if NATIVE else bytearray(1)

    def __init__(self) -> None:
        self._keepalive: Any = lib.redraft_keepalive_start()
        if self._keepalive == ffi.NULL:
            raise OSError(errno.EAGAIN, "the keepalive thread can't be started")

    def check_in(self, message: int) -> None:
        lib.redraft_keepalive_check_in(self._keepalive, message)

    def add(self, connection: socket.socket, key: bytes = b"") -> None:
        assert len(key) in (0, KEY_BYTES)
        if lib.redraft_keepalive_add(self._keepalive, connection.fileno(), key or ffi.NULL):
            raise OSError(errno.ENOSPC, "too many keepalive connections")

    def remove(self, connection: socket.socket) -> None:
        lib.redraft_keepalive_remove(self._keepalive, connection.fileno())

    def stop(self) -> None:
        if self._keepalive is not None:
            lib.redraft_keepalive_stop(self._keepalive)
            self._keepalive = None


KeepaliveThread: Final = PythonKeepalive if NATIVE is None else NativeKeepalive
