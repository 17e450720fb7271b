"""A relay in front of a server, which can hold back all that the server sends."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tests.support.cluster.ports import HOST


@contextmanager
def serving(handle) -> Iterator[int]:
    """Call a function with each connection to a new port, in a thread of its own."""
    with socketserver.ThreadingTCPServer((HOST, 0), lambda client, *_: handle(client)) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextmanager
def relay(port: int) -> Iterator[tuple[int, threading.Event]]:
    """Yield its port, and an event: the server's bytes pass while that is set."""
    is_open, always = threading.Event(), threading.Event()
    is_open.set()
    always.set()

    def pump(source: socket.socket, sink: socket.socket, gate: threading.Event) -> None:
        with suppress(OSError):
            while (data := source.recv(65_536)) and gate.wait():
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def handle(client: socket.socket) -> None:
        with suppress(OSError), socket.create_connection((HOST, port)) as server:
            threading.Thread(target=pump, args=(client, server, always), daemon=True).start()
            pump(server, client, is_open)

    with serving(handle) as own_port:
        try:
            yield own_port, is_open
        finally:
            is_open.set()
