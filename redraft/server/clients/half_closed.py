"""Tells clients that have gone from those that have only stopped sending, as `nc` does.

TCP shows both alike until the node sends something.  The *probe* is one byte of urgent data, which an open
socket leaves out of its stream, and which a closed socket answers with a reset.  A second probe could put the
first into the stream.  A proxy that uses splice(2) can't pass urgent data, so the node probes only when such
clients pile up.
"""

from __future__ import annotations

import select
import socket
from contextlib import suppress

from redraft.base.limits import HALF_CLOSED_CLIENTS_MAX, HALF_CLOSED_MS
from redraft.node.transport.tls_socket import AnySocket


class HalfClosed:
    """The open connections whose clients have stopped sending."""

    def __init__(self) -> None:
        self.unprobed: dict[AnySocket, float] = {}
        """Maps each socket to the time at which its input ended, oldest first."""

    def has_gone(self, sock: AnySocket, now_ms: float) -> bool:
        """Return whether a socket whose input has ended is known to be closed at the other end."""
        for_ms = now_ms - next(iter(self.unprobed.values()), now_ms)
        if len(self.unprobed) > HALF_CLOSED_CLIENTS_MAX and for_ms > HALF_CLOSED_MS:
            while self.unprobed:
                _probe(self.unprobed.popitem()[0])
        errors = select.poll()
        errors.register(sock.fileno(), select.POLLHUP | select.POLLERR)
        return bool(errors.poll(0))


def _probe(sock: AnySocket) -> None:
    if sock.family != socket.AF_UNIX:
        with suppress(OSError), socket.fromfd(sock.fileno(), sock.family, socket.SOCK_STREAM) as below_tls:
            below_tls.send(b"\n", socket.MSG_OOB | socket.MSG_DONTWAIT)
