"""`python -m benchmarks.session_store`: whether latency, CPU time and disk space grow while keys expire.

New sessions arrive at a fixed rate and are never deleted by a client.  A request's latency counts from when
it was due, whatever became of the earlier ones.
"""

from __future__ import annotations

import gc
import random
import select
import socket
import time
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import click
import hiredis

from benchmarks import machine
from benchmarks.load import HOST
from benchmarks.options import dir_option, json_option
from benchmarks.paced import GRACE_S, summary
from benchmarks.results import write_json
from benchmarks.systems import Redraft

CONNECTIONS_PER_NODE: Final = 8
LATE_S: Final = 0.001
"""A client that is this late reads replies after each request, since it may never get to wait for them."""
READ_SHARE: Final = 0.5
"""Reads choose among the sessions that have used less than this share of their time to live."""


class Sessions:
    """Writes and reads sessions in one thread.  Each session has one connection, so a read must find it."""

    def __init__(self, sockets: list[socket.socket], rate: int, reads: int, ttl_s: int, size: int) -> None:
        self._sockets, self._rate, self._ttl_s, self._size = sockets, rate, ttl_s, size
        self._requests_per_s = rate + reads
        self._owed = {sock: (hiredis.Reader(), deque[float]()) for sock in sockets}
        """Maps each socket to its parser, and to the times at which its open requests were due."""
        for sock in sockets:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sent = self._written = 0
        self.began_s = time.monotonic()
        self.errors = Counter[str]()

    def run_until(self, end_s: float) -> list[float]:
        """Send the requests that are due before a time, and return the latencies of the replies so far."""
        times_ms: list[float] = []
        while (due_s := self.began_s + self._sent / self._requests_per_s) < end_s:
            early_s = due_s - time.monotonic()
            if early_s <= 0:
                self._send(due_s)
            if -LATE_S < early_s <= 0:
                continue
            # Unlike `poll`, `select` can wait for less than a millisecond.
            for sock in select.select(self._sockets, [], [], max(early_s, 0))[0]:  # noqa: TID251 - few sockets
                self._receive(sock, times_ms)
        return times_ms

    def finish(self) -> list[float]:
        """Wait for the remaining replies, and return their latencies.  Raises TimeoutError."""
        times_ms: list[float] = []
        for sock, (_, owed) in self._owed.items():
            sock.settimeout(GRACE_S)
            while owed:
                self._receive(sock, times_ms)
        return times_ms

    def _send(self, due_s: float) -> None:
        words: tuple[bytes | int, ...]
        if self._written * self._requests_per_s <= self._sent * self._rate:
            number, self._written = self._written, self._written + 1
            words = b"SET", b"session:%028d" % number, random.randbytes(self._size), b"EX", self._ttl_s
        else:
            live = max(int(READ_SHARE * self._ttl_s * self._rate), 1)
            number = random.randrange(max(self._written - live, 0), self._written)
            words = b"GET", b"session:%028d" % number
        sock = self._sockets[number % len(self._sockets)]
        self._owed[sock][1].append(due_s)
        self._sent += 1
        sock.sendall(hiredis.pack_command(words))

    def _receive(self, sock: socket.socket, times_ms: list[float]) -> None:
        reader, owed = self._owed[sock]
        if not (data := sock.recv(1 << 16)):
            raise click.ClickException("A node has closed a connection.")
        reader.feed(data)
        now_s = time.monotonic()
        while (reply := reader.gets()) is not False:
            times_ms.append((now_s - owed.popleft()) * 1000)
            if not isinstance(reply, bytes):
                self.errors["missing session" if reply is None else str(reply)] += 1


class Report:
    """Measures the cluster at the end of each period, and prints a line."""

    def __init__(self, cluster: Redraft) -> None:
        self._cluster = cluster
        self._began_s = time.monotonic()
        self._before = self._began_s, cluster.cpu_s()

    def row(self, times_ms: list[float]) -> dict[str, float]:
        cluster, (before_s, cpu_before_s) = self._cluster, self._before
        now_s, cpu_s = self._before = time.monotonic(), cluster.cpu_s()
        with cluster.client() as client:
            stored = client.info("keyspace").get("db0", {"keys": 0})["keys"]
        row = summary(times_ms) | {
            "seconds": now_s - self._began_s,
            "cores": (cpu_s - cpu_before_s) / (now_s - before_s),
            "keys": stored,
            "disk_mb": machine.disk_bytes(cluster.directory) / len(cluster.nodes) / 1e6,
            "memory_mb": cluster.resident_bytes() / 1e6,
        }
        click.echo(
            "{seconds:5.0f} s  median {p50_ms:6.2f} ms  p99 {p99_ms:6.1f} ms  longest {longest_ms:5.0f} ms  "
            "cores {cores:4.2f}  keys {keys:8}  per node: disk {disk_mb:5.0f} MB  memory {memory_mb:4.0f} MB"
            .format(**row)
        )  # fmt: skip
        return row


@click.command(context_settings={"show_default": True})
@click.option("--rate", type=click.IntRange(1), default=2000, help="New sessions per second.")
@click.option("--reads", type=click.IntRange(0), default=1000, help="Reads of live sessions per second.")
@click.option("--ttl", type=click.IntRange(1), default=300, help="A session's time to live, in seconds.")
@click.option("--size", default=300, help="The bytes in a session.")
@click.option("--seconds", type=click.IntRange(1), default=1200)
@click.option("--period", type=click.IntRange(1), default=60, help="The seconds between two lines.")
@click.option("--engine", default="rocksdb")
@dir_option
@json_option
def main(
    *,
    rate: int,
    reads: int,
    ttl: int,
    size: int,
    seconds: int,
    period: int,
    engine: str,
    parent: Path,
    json_path: Path | None,
) -> None:
    """Run a session store on three nodes, with clients at each.  Fail on an error or a missing session."""
    facts = machine.facts(parent)
    gc.disable()  # Its pauses would count as the server's.
    with ExitStack() as stack:
        cluster = stack.enter_context(Redraft(parent, "--engine", engine))
        ports = [node.port for node in cluster.nodes] * CONNECTIONS_PER_NODE
        sockets = [stack.enter_context(socket.create_connection((HOST, port))) for port in ports]
        beside, report, pending = stack.enter_context(ThreadPoolExecutor(1)), Report(cluster), []
        sessions = Sessions(sockets, rate, reads, ttl, size)
        for begin in range(0, seconds, period):
            times_ms = sessions.run_until(sessions.began_s + min(begin + period, seconds))
            if begin + period >= seconds:
                times_ms += sessions.finish()
            pending.append(beside.submit(report.row, times_ms))
        rows = [each.result() for each in pending]
    parameters = {"rate": rate, "reads": reads, "ttl": ttl, "size": size, "engine": engine}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": rows})
    if sessions.errors:
        raise click.ClickException(f"The errors are {dict(sessions.errors)}")


if __name__ == "__main__":
    main()
