"""Sends pipelines, reads their replies, and counts the log entries that they cause."""

from __future__ import annotations

import time
from contextlib import suppress

from redraft.server.clients.connection import FAST_PATH
from tests.support.server.harness import PATIENCE_S, Client, Site, request

MIB = 1 << 20


def receive(site: Site, client: Client, size: int) -> bytearray:
    """Read so many bytes; faster than `Client.read` for many megabytes."""
    received = bytearray()
    give_up = time.monotonic() + PATIENCE_S
    while len(received) < size:
        with suppress(BlockingIOError):
            received += client.sock.recv(MIB)
        site.cycle()
        assert time.monotonic() < give_up, f"{len(received)} of {size} bytes"
    return received


NIL, QUEUED = b"$-1\r\n", b"+QUEUED\r\n"


def attached(site: Site, count: int) -> list[Client]:
    clients = [site.client() for _ in range(count)]
    for client in clients:
        assert client.ask("GET", "missing") == NIL
        assert client.connection.state is FAST_PATH
    return clients


def post(client, text):
    client.send(b"".join(request(*line.split()) for line in text.split("|")))


def last_reply(client, text):
    return [client.next() for _ in text.split("|")][-1]


def entries(site):
    return sum(replica.raft.last_index for replica in site.cluster.nodes[1].replicas.values())
