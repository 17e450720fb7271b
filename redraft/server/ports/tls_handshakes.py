"""Runs the TLS handshakes of new connections, and hands them to the front end once they complete.

At most `maxclients` handshakes are in progress, and no more than the node has memory for.  A new connection
beyond that closes the oldest, so stalled connections can't lock others out.  A signature takes about a
millisecond, so only a few handshakes advance in each cycle, and a burst of connections delays neither clients
nor heartbeats.
"""

from __future__ import annotations

import itertools
import logging
import math
import socket
import ssl
from collections.abc import Callable
from typing import NamedTuple

from redraft.base.greetings import Greeting, GreetingLog, greeting_of
from redraft.base.limits import (
    TLS_HANDSHAKE_BYTES,
    TLS_HANDSHAKE_TIMEOUT_MS,
    TLS_HANDSHAKES_MIN,
    TLS_HANDSHAKES_PER_TURN,
    TLS_WARNING_MS,
)
from redraft.node.node_api import NodeApi
from redraft.node.transport.certificates import explain
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.node.transport.tls_socket import TlsBuffers, TlsSocket
from redraft.server.diagnostics import audit_log
from redraft.server.diagnostics.client_counters import ClientCounters
from redraft.server.ports.client_ports import Port
from redraft.server.ports.client_sockets import EVENTS
from redraft.server.ports.connection_room import ConnectionRoom, Shortage

log = logging.getLogger("redraft.server")


class _Client(NamedTuple):
    address: str
    port: Port
    connected_ms: float


class TlsHandshakes:
    def __init__(
        self,
        node: NodeApi,
        reactor: Reactor,
        security: Security,
        counters: ClientCounters,
        serve: Callable[[TlsSocket, str, Port], object],
        room: ConnectionRoom,
    ) -> None:
        self._node, self._reactor, self._security = node, reactor, security
        self._counters, self._serve, self._room = counters, serve, room
        self._buffers, self._greetings = TlsBuffers.new(), GreetingLog()
        self._clients: dict[TlsSocket, _Client] = {}  # The oldest handshake comes first.
        self._ready: dict[TlsSocket, None] = {}  # The sockets that are ready and wait for their turn.
        self._scheduled = False
        self._warned_ms = -math.inf

    def __len__(self) -> int:
        return len(self._clients)

    def begin(self, sock: socket.socket, address: str, port: Port) -> None:
        """Start the TLS handshake on an accepted socket."""
        room, count = self._room, len(self._clients)
        out_of_files = not room.has_descriptor(sock)
        if self._clients and (out_of_files or count >= self._node.share.maxclients):
            self._refuse(next(iter(self._clients)), "Too many handshakes are in progress.")
        elif count >= TLS_HANDSHAKES_MIN and not room.has_memory(TLS_HANDSHAKE_BYTES):
            room.refused(Shortage.MEMORY)
            self._close(next(iter(self._clients)))
        if out_of_files:
            room.refused(Shortage.FILES)
            sock.close()
            return
        context = self._security.contexts.clients
        assert context is not None, "a node with TLS ports has a certificate"
        try:
            tls = TlsSocket(sock, context, server_side=True, buffers=self._buffers)
            self._reactor.register(tls.fileno(), lambda _mask: self._on_event(tls), EVENTS)
        except OSError as failure:
            log.info("can't serve the client at %s: %s", address, failure.strerror)
            sock.close()
            return
        self._clients[tls] = _Client(address, port, self._node.now_ms())
        room.used_bytes += TLS_HANDSHAKE_BYTES

    def close_stalled(self) -> None:
        """Close the connections whose handshake has taken longer than TLS_HANDSHAKE_TIMEOUT_MS."""
        for tls, client in list(self._clients.items()):
            if self._node.now_ms() - client.connected_ms > TLS_HANDSHAKE_TIMEOUT_MS:
                self._refuse(tls, "The handshake was not completed in time.")

    def close(self) -> None:
        """Abort all handshakes in progress."""
        for tls in list(self._clients):
            self._close(tls)

    def _on_event(self, tls: TlsSocket) -> None:
        self._ready[tls] = None
        self._schedule()

    def _schedule(self) -> None:
        if self._ready and not self._scheduled:
            self._scheduled = True
            self._reactor.call_soon(self._take_turn)

    def _take_turn(self) -> None:
        self._scheduled = False
        for tls in list(itertools.islice(self._ready, TLS_HANDSHAKES_PER_TURN)):
            del self._ready[tls]
            self._advance(tls)
        self._schedule()

    def _advance(self, tls: TlsSocket) -> None:
        try:
            tls.handshake()
        except BlockingIOError:
            return
        except ssl.SSLError as failure:
            audit_log.record_handshake(self._clients[tls].address, failure)
            if (greeting := greeting_of(tls.greeting)) and greeting is not Greeting.TLS:
                self._counters.failed_handshakes += 1
                self._greetings.warn(self._close(tls).address, "TLS", greeting, self._node.now_ms())
            else:
                self._refuse(tls, explain(failure, own="this node", other="the client"))
        except OSError:  # Don't warn, because health checks connect and disconnect all the time.
            self._close(tls)
        else:
            client = self._forget(tls)
            self._serve(tls, client.address, client.port)

    def _refuse(self, tls: TlsSocket, reason: str) -> None:
        now_ms, client = self._node.now_ms(), self._close(tls)
        self._counters.failed_handshakes += 1
        level = logging.DEBUG
        if now_ms - self._warned_ms >= TLS_WARNING_MS:
            self._warned_ms, level = now_ms, logging.WARNING
        log.log(level, "no TLS connection with the client at %s: %s", client.address, reason)

    def _close(self, tls: TlsSocket) -> _Client:
        client = self._forget(tls)
        tls.close()
        return client

    def _forget(self, tls: TlsSocket) -> _Client:
        self._room.used_bytes -= TLS_HANDSHAKE_BYTES
        self._reactor.unregister(tls.fileno())
        self._ready.pop(tls, None)
        return self._clients.pop(tls)
