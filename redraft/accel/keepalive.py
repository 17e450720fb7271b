"""The keepalive thread (`native/keepalive.c`).

The thread tells peers that this node is alive while its main thread is busy with one long command.  If the
main thread has not checked in for BUSY_AFTER_S but is still using the CPU, a message is sent on each
connection every INTERVAL_S.  Nothing is sent if the main thread is stuck in a system call or has been busy
for BUSY_MAX_S, so that other nodes take over its groups.  Inside Lua the limit is SCRIPT_BUSY_MAX_S: a slow
log entry would keep the next leader just as busy, whereas a script runs on only one node.

The thread doesn't need the GIL, which a single long operation such as a sort can hold for seconds.
"""

from __future__ import annotations

import errno
import hashlib
import socket
import struct
from collections.abc import MutableSequence
from typing import Any, Final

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


class KeepaliveThread:
    """Sends keepalives to peers while the thread that created this object is busy."""

    in_script: MutableSequence[int] = lib.redraft_keepalive_in_script
    """Element 0 is set while the main thread runs Lua.  A method call would be too slow for this."""

    def __init__(self) -> None:
        self._keepalive: Any = lib.redraft_keepalive_start()
        if self._keepalive == ffi.NULL:
            raise OSError(errno.EAGAIN, "the keepalive thread can't be started")

    def check_in(self, message: int) -> None:
        """Report that the watched thread is responsive, and set the message to send once it is busy."""
        lib.redraft_keepalive_check_in(self._keepalive, message)

    def add(self, connection: socket.socket, key: bytes = b"") -> None:
        """Register a non-blocking socket and an optional signing key.

        Raise OSError if there are too many.
        """
        assert len(key) in (0, KEY_BYTES)
        if lib.redraft_keepalive_add(self._keepalive, connection.fileno(), key or ffi.NULL):
            raise OSError(errno.ENOSPC, "too many keepalive connections")

    def remove(self, connection: socket.socket) -> None:
        """Stop sending on a socket, so that the caller may close it."""
        lib.redraft_keepalive_remove(self._keepalive, connection.fileno())

    def stop(self) -> None:
        if self._keepalive is not None:
            lib.redraft_keepalive_stop(self._keepalive)
            self._keepalive = None
