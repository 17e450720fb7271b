"""`redraft upgrade` finds an upgraded node behind a load balancer."""

import socket
import socketserver
import threading
from contextlib import contextmanager
from itertools import cycle

import hiredis
import msgspec
import pytest

from redraft.cli.main import run
from redraft.commands.reply import bulk
from redraft.tools.status import NodeRow, Report
from tests.support.cluster.ports import HOST


@contextmanager
def balancer(turns):
    """Answer each connection as the next node in `turns`.  Only node 1 is upgraded, and none is reachable.

    Yields the address, and the nodes that have received an order.
    """
    numbers, ordered = cycle(turns), []

    class Node(socketserver.BaseRequestHandler):
        def handle(self):
            number, reader = next(numbers), hiredis.Reader()
            releases = ["0.10.0", "0.9.0", "0.9.0"]
            rows = [NodeRow(at, address=closed, release=each) for at, each in enumerate(releases, 1)]
            while data := self.request.recv(1000):
                reader.feed(data)
                while words := reader.gets():
                    if words[1] == b"UPGRADE":
                        ordered.append(number)
                        self.request.sendall(b"+OK\r\n")
                    else:
                        self.request.sendall(bulk(msgspec.json.encode(Report(node=number, nodes=rows))))

    with socket.socket() as unused, socketserver.TCPServer((HOST, 0), Node) as server:
        unused.bind((HOST, 0))
        closed = f"{HOST}:{unused.getsockname()[1]}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"{HOST}:{server.server_address[1]}", ordered
        finally:
            server.shutdown()


@pytest.mark.parametrize("turns", [(1, 2, 3), (2, 3, 1), (2, 3)])
def test_only_an_upgraded_node_gets_the_order(turns):
    with balancer(turns) as (address, ordered):
        code = run(["upgrade", "hold", "--at", address])
    assert (code, ordered) == ((0, [1]) if 1 in turns else (1, []))
