"""Keepalive connections: a second connection to each peer, on which a busy node signals that it is alive.

The keepalive thread (`redraft.accel.keepalive`) writes to these connections, and the reactor reads them.
They carry nothing else, so the thread can never interleave with a half-sent frame of the main thread.  Each
message is a u64, the version of the sender's last LeaderClaims.

The thread can't use Python's `ssl`.  If the link uses TLS, its keepalive connection therefore leaves TLS
after the handshake, and each message is followed by a 16-byte MAC.  That is the BLAKE2s hash of the number of
earlier messages (u64) and the message, keyed with the handshake's `SessionKeys`.  A forged, replayed or
reflected message closes the connection.

`redraft.raft.liveness` decides what a keepalive means.
"""

from __future__ import annotations

import hmac
import socket
from collections.abc import Callable
from select import EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLRDHUP
from typing import Final

from redraft.accel.keepalive import MESSAGE, KeepaliveThread, encode_message
from redraft.node.transport.handshake import NO_KEYS, SessionKeys
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.tls_socket import AnySocket, TlsSocket

RECEIVE_BYTES: Final = 4096


class _Receiver:
    """Parses and authenticates the keepalives that arrive on one connection."""

    def __init__(self, key: bytes, received: bytes) -> None:
        self._key = key
        self._size = len(encode_message(0, key, 0))
        self._sequence = 0
        self._received = received

    def receive(self, data: bytes) -> list[int] | None:
        """Return the keepalives that `data` completes, or None if any fails authentication."""
        self._received += data
        messages = []
        while len(self._received) >= self._size:
            encoded, self._received = self._received[: self._size], self._received[self._size :]
            (message,) = MESSAGE.unpack_from(encoded)
            if not hmac.compare_digest(encoded, encode_message(message, self._key, self._sequence)):
                return None
            self._sequence += 1
            messages.append(message)
        return messages


class KeepaliveConnections:
    """A node's keepalive connections.  Create this object on the thread whose activity is monitored."""

    def __init__(
        self,
        reactor: Reactor,
        on_busy: Callable[[int, int], None],
        on_lost: Callable[[int], None] = lambda _peer: None,
    ) -> None:
        """`on_busy` receives a peer and its keepalive, and `on_lost` a peer whose connection broke."""
        self._on_lost = on_lost
        self._reactor = reactor
        self._on_busy = on_busy
        self._thread = KeepaliveThread()
        self._connections: dict[int, socket.socket] = {}

    def check_in(self, message: int) -> None:
        """Report that the main thread is responsive, and set the keepalive to send if it becomes busy."""
        self._thread.check_in(message)

    def add(self, peer: int, connection: AnySocket, keys: SessionKeys = NO_KEYS) -> None:
        """Adopt a keepalive connection to a peer, replacing any previous connection."""
        self.remove(peer)
        received = b""
        if isinstance(connection, TlsSocket):
            connection, received = connection.leave_tls()
        receiver = _Receiver(keys.receiving, received)
        connection.setblocking(False)
        events = EPOLLIN | EPOLLRDHUP
        try:
            self._reactor.register(
                connection.fileno(), lambda mask: self._receive(peer, receiver, mask), events
            )
        except OSError:
            connection.close()
            return
        try:
            self._thread.add(connection, keys.sending)
        except OSError:
            self._reactor.unregister(connection.fileno())
            connection.close()
            return
        self._connections[peer] = connection

    def has(self, peer: int) -> bool:
        return peer in self._connections

    def remove(self, peer: int) -> None:
        """Close the connection to `peer`, if there is one."""
        connection = self._connections.pop(peer, None)
        if connection is not None:
            self._thread.remove(connection)
            self._reactor.unregister(connection.fileno())
            connection.close()

    def close(self) -> None:
        """Close all connections and end the thread."""
        for peer in list(self._connections):
            self.remove(peer)
        self._thread.stop()

    def _receive(self, peer: int, receiver: _Receiver, mask: int) -> None:
        try:
            data = self._connections[peer].recv(RECEIVE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        messages = receiver.receive(data)
        if messages:
            self._on_busy(peer, messages[-1])
        if messages is None or not data or mask & (EPOLLERR | EPOLLHUP | EPOLLRDHUP):
            self.remove(peer)
            self._on_lost(peer)
