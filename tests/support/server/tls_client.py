"""A client of the TLS ports."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from typing import Any

from redraft.node.transport.tls_socket import TlsSocket
from redraft.server.ports.client_ports import Port
from tests.support.server.harness import PATIENCE_S, Client, Site


def connect(site: Site, port: Port | None = None) -> socket.socket:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sock = socket.create_connection(listener.getsockname(), PATIENCE_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        site.front.listeners.handshakes.begin(
            listener.accept()[0], "127.0.0.1:1", port or site.front.client_port
        )
    return sock


class TlsClient(Client):
    """Its first command reaches the node together with the end of its handshake."""

    def __init__(self, site: Site, context: ssl.SSLContext, port: Port | None = None) -> None:
        self._site, self.received = site, b""
        self.sock: Any = TlsSocket(connect(site, port), context, server_side=False)
        site.clients.append(self)
        while True:
            with suppress(BlockingIOError):
                self.sock.handshake()
                return
            site.cycle()
