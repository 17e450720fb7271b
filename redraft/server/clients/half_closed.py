"""Tells clients that have gone from those that have only stopped sending, as `nc` does.

TCP shows both alike until the node sends something.  The *probe* is one byte of urgent data, which an open
socket leaves out of its stream, and which a closed socket answers with a reset.  A second probe could put the
first into the stream.  A proxy that uses splice(2) can't pass urgent data, so the node probes only when such
clients pile up.
"""

from __future__ import annotations

import select
import socket
import struct
from contextlib import suppress
from typing import Final

from redraft.base.limits import HALF_CLOSED_CLIENTS_MAX, HALF_CLOSED_MS
from redraft.node.transport.tls_socket import AnySocket

_LAST_RECEIVED: Final = struct.Struct("52xII")
"""The fields `tcpi_last_data_recv` and `tcpi_last_ack_recv` of Linux's `tcp_info`."""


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


def silence_ms(sock: AnySocket) -> int:
    """Return the time between a TCP peer's last data and its last packet, or 0 for other sockets."""
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_RECEIVED.size)
    except OSError:
        return 0
    data_age_ms, packet_age_ms = _LAST_RECEIVED.unpack(info)
    return int(data_age_ms - packet_age_ms)


def _probe(sock: AnySocket) -> None:
    if sock.family != socket.AF_UNIX:
        with suppress(OSError), socket.fromfd(sock.fileno(), sock.family, socket.SOCK_STREAM) as below_tls:
            below_tls.send(b"\n", socket.MSG_OOB | socket.MSG_DONTWAIT)
