"""Accepts connections on the client ports, and refuses those for which the node has no room."""

from __future__ import annotations

import errno
import logging
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from redraft.base.errors import AddressError
from redraft.base.limits import (
    ACCEPTS_PER_TURN,
    CLIENTS_CRON_MS,
    OVERLOAD_ACCEPTS_PER_TURN,
    TICK_MS,
)
from redraft.node.node_api import NodeApi
from redraft.node.transport.listening import bind_all, close_listener
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.node.transport.tls_socket import AnySocket
from redraft.server.diagnostics.client_counters import ClientCounters
from redraft.server.ports.client_ports import Port
from redraft.server.ports.client_sockets import format_address
from redraft.server.ports.connection_room import ConnectionRoom, Shortage, fixed_bytes
from redraft.server.ports.tls_handshakes import TlsHandshakes

log = logging.getLogger("redraft.server")


class _Listener(NamedTuple):
    sock: socket.socket
    port: Port
    tls: bool
    inherited: bool


class Listeners:
    """The listening sockets.  `serve` receives each accepted socket, after its TLS handshake if any."""

    def __init__(
        self,
        node: NodeApi,
        reactor: Reactor,
        security: Security,
        counters: ClientCounters,
        is_overloaded: Callable[[], bool],
        serve: Callable[[AnySocket, str, Port], object],
    ) -> None:
        self._is_overloaded = is_overloaded
        self.node, self.reactor, self.counters, self.serve = node, reactor, counters, serve
        self.room = ConnectionRoom(node, counters)
        self.handshakes = TlsHandshakes(node, reactor, security, counters, serve, self.room)
        self._listeners: list[_Listener] = []
        self._accepted_ms: dict[_Listener, float] = {}

    def bind(self, port: Port, number: int, *, tls: bool) -> None:
        """Listen on a TCP port of the node's host.  Raises AddressError if the port can't be bound."""
        config = self.node.config
        try:
            sockets = bind_all(config.host, number, shared=number in config.shared_ports)
            for each in sockets:
                each.listen(config.tcp_backlog)
        except OSError as failure:
            reason = (
                "is in use" if failure.errno == errno.EADDRINUSE else f"can't be bound: {failure.strerror}"
            )
            raise AddressError(
                f"The {port.name} address {config.host}:{number} {reason}; stop the program that uses it, "
                "or choose another port."
            ) from failure
        for each in sockets:
            each.setblocking(False)
            self.add(each, port, tls=tls)

    def add(self, sock: socket.socket, port: Port, *, tls: bool = False, inherited: bool = False) -> None:
        """Start accepting connections from a listening, non-blocking socket.

        An `inherited` socket belongs to the supervisor, and the machine's processes take turns accepting from
        it.
        """
        listener = _Listener(sock, port, tls, inherited)
        self._listeners.append(listener)
        self.reactor.register(sock.fileno(), lambda _mask: self._accept(listener), select.EPOLLIN)

    def _accept(self, listener: _Listener) -> None:
        take = self.handshakes.begin if listener.tls else self.serve
        for _ in range(1 if listener.inherited else self._allowance(listener)):
            try:
                sock, address = listener.sock.accept()
            except BlockingIOError:
                return
            except ConnectionError:
                continue
            except OSError as failure:  # The process is out of descriptors or memory, so try again later.
                log.warning("can't accept client connections, will retry: %s", failure.strerror)
                self.reactor.modify(listener.sock.fileno(), 0)
                self.node.scheduler.call_later(partial(self._accept_again, listener), CLIENTS_CRON_MS)
                return
            shown = format_address(address if isinstance(address, tuple) else sock.getsockname())
            take(sock, shown, listener.port)

    def _allowance(self, listener: _Listener) -> int:
        """Return how many connections to accept in this turn.

        In an overload, a long turn earns more.  Otherwise clients would use up their patience in the kernel's
        queue, where the oldest goes first.
        """
        now_ms = self.node.now_ms()
        ticks = (now_ms - self._accepted_ms.get(listener, now_ms)) / TICK_MS
        self._accepted_ms[listener] = now_ms
        if not self._is_overloaded():
            return ACCEPTS_PER_TURN
        return min(int(OVERLOAD_ACCEPTS_PER_TURN * max(ticks, 1)), ACCEPTS_PER_TURN)

    def _accept_again(self, listener: _Listener) -> None:
        if listener in self._listeners:
            self.reactor.modify(listener.sock.fileno(), select.EPOLLIN)

    def admit(self, sock: AnySocket, connected: int) -> bool:
        """Return whether there is room for another client.  If not, send it an error and close its socket."""
        self.counters.accepted += 1
        sock.setblocking(False)
        if not self.room.has_descriptor(sock):
            shortage = Shortage.FILES
        elif connected >= self.node.share.maxclients:
            shortage = Shortage.PLACES
        elif not self.room.has_memory(fixed_bytes(sock)):
            shortage = Shortage.MEMORY
        else:
            return True
        self.room.refused(shortage)
        with suppress(OSError):  # The client may already be gone.
            sock.send(shortage.reply)
        sock.close()
        return False

    def close(self) -> None:
        """Stop listening."""
        for listener in self._listeners:
            self.reactor.unregister(listener.sock.fileno())
            if listener.inherited:
                listener.sock.close()
            else:
                close_listener(listener.sock)
        self._listeners = []
        self.handshakes.close()
