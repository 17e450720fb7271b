"""Overloads a cluster with clients that time out and retry: `python -m tests.cluster.retry_storm [LOAD...]`.

For each load, it measures the capacity of three nodes.  Requests then arrive at all nodes at a third of that
rate, at five times that rate, and at a third again.  A request that takes a second loses its connection, and
is sent again up to twice.  The run fails if memory keeps growing, or if requests are still slow ten seconds
after the storm.
"""

from __future__ import annotations

import math
import select
import socket
import sys
import tempfile
import time
from dataclasses import dataclass
from itertools import cycle, takewhile
from pathlib import Path
from statistics import median

import click

from redraft.base.limits import GIB, MIB
from redraft.base.resp import encode_request
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.resources import raise_open_files, usage

CALM, STORM = 1 / 3, 5
BUSY_CLIENTS = 12
TIMEOUT_S, TRIES = 1.0, 3
SAMPLE_S, RECOVERY_S = 4.0, 10.0
SLOWDOWN_MAX, GROWTH_MAX = 3.0, 1.25
END = b"end-of-replies"
SCRIPT = "local\tn=0;for\ti=1,2000\tdo\tn=n+i\tend;return(redis.call('INCR',KEYS[1]))"

# The pipelines are costly, so that one Python process can send five times what the nodes can serve.
LOADS = {
    "writes": [f"ZINCRBY board:{n % 50} 1 m{n}" for n in range(500)] + ["SORT numbers STORE {numbers}sorted"],
    "reads": ["SORT_RO numbers LIMIT 0 1"] * 10,
    "scripts": [f"EVAL {SCRIPT} 1 counter:{n % 5}" for n in range(100)],
    "transactions": [line for n in range(50) for line in ("MULTI", f"INCR a:{n}", f"INCR b:{n}", "EXEC")],
}


@dataclass
class Attempt:
    sock: socket.socket
    due_s: float
    deadline_s: float
    tries_left: int
    waits_s: list[float]
    unsent: bytes
    replies: bytes = b"\n"


class Clients:
    """Sends one pipeline again and again, to each node in turn.  Trio would be the first to be overloaded."""

    def __init__(self, cluster: Cluster, lines: list[str]) -> None:
        self._cluster, self._nodes = cluster, cycle(cluster.nodes)
        requests = [*(line.encode().split(b" ") for line in lines), [b"PING", END]]
        self._pipeline = b"".join(map(encode_request, requests))
        self._events = select.epoll()
        self._open: dict[int, Attempt] = {}  # These are in the order of their deadlines.
        self.memory_mb = 0
        """The most that a node has had during the last `offer`."""

    def capacity(self) -> float:
        waits_s, start_s = [], time.monotonic()
        while (now_s := time.monotonic()) < start_s + SAMPLE_S:
            while len(self._open) < BUSY_CLIENTS:
                self._start(now_s, 1, waits_s, math.inf)
            self._poll()
        self.finish()
        assert max(waits_s) < math.inf, "a request has failed"
        return len(waits_s) / (time.monotonic() - start_s)

    def offer(self, per_s: float, seconds: float) -> list[float]:
        """Start requests at a fixed rate.  The list gets each one's wait, which is infinite if it fails."""
        waits_s, start_s, self.memory_mb = [], time.monotonic(), 0
        for number in range(math.ceil(per_s * seconds)):
            due_s = start_s + number / per_s
            while self._poll() < due_s:
                pass
            self._start(due_s, TRIES, waits_s)
            if number % math.ceil(per_s / 2) == 0:
                sizes = [usage(node.process.pid).resident_bytes // MIB for node in self._cluster.nodes]
                self.memory_mb = max(self.memory_mb, *sizes)
        assert time.monotonic() < start_s + 1.25 * seconds, "this machine can't generate the load"
        return waits_s

    def finish(self) -> None:
        while self._open:
            self._poll()

    def _start(self, due_s: float, tries: int, waits_s: list[float], timeout_s: float = TIMEOUT_S) -> None:
        node, sock = next(self._nodes), socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        sock.connect_ex((node.host, node.port))
        self._events.register(sock, select.EPOLLOUT)
        deadline_s = time.monotonic() + timeout_s
        self._open[sock.fileno()] = Attempt(sock, due_s, deadline_s, tries - 1, waits_s, self._pipeline)

    def _poll(self) -> float:
        for attempt in [self._open[fd] for fd, _mask in self._events.poll(0.002)]:
            try:
                self._advance(attempt)
            except OSError:
                self._end(attempt, is_served=False)
        now_s = time.monotonic()
        for attempt in list(takewhile(lambda each: each.deadline_s < now_s, self._open.values())):
            self._end(attempt, is_served=False)
        return now_s

    def _advance(self, attempt: Attempt) -> None:
        if attempt.unsent:
            attempt.unsent = attempt.unsent[attempt.sock.send(attempt.unsent) :]
            if not attempt.unsent:
                self._events.modify(attempt.sock, select.EPOLLIN)
            return
        attempt.replies += (data := attempt.sock.recv(1 << 16))
        if not data or attempt.replies.endswith(END + b"\r\n"):
            self._end(attempt, is_served=bool(data) and b"\n-" not in attempt.replies)

    def _end(self, attempt: Attempt, *, is_served: bool) -> None:
        self._open.pop(attempt.sock.fileno()).sock.close()
        if is_served or not attempt.tries_left:
            attempt.waits_s.append(time.monotonic() - attempt.due_s if is_served else math.inf)
        else:
            self._start(attempt.due_s, attempt.tries_left, attempt.waits_s)


def weather(cluster: Cluster, name: str, seconds: float) -> bool:
    """Run one load, print its row, and return whether the cluster has coped."""
    clients, storm, memory_mb = Clients(cluster, LOADS[name]), [], []
    capacity = clients.capacity()
    before = clients.offer(CALM * capacity, SAMPLE_S)
    for _half in range(2):
        storm.append(clients.offer(STORM * capacity, seconds / 2))
        memory_mb.append(clients.memory_mb)
    clients.offer(CALM * capacity, RECOVERY_S)
    after = clients.offer(CALM * capacity, SAMPLE_S)
    clients.finish()
    cluster.check()
    served = sum(wait_s < math.inf for half in storm for wait_s in half) / seconds
    click.echo(
        f"| {name} | {capacity:.0f}/s | {served:.0f}/s | {memory_mb[0]} and {memory_mb[1]} MB "
        f"| {median(before) * 1000:.0f} ms | {median(after) * 1000:.0f} ms |"
    )
    has_recovered = max(after) < TIMEOUT_S and median(after) <= SLOWDOWN_MAX * median(before)
    return has_recovered and memory_mb[1] <= GROWTH_MAX * memory_mb[0]


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(LOADS)))
@click.option("--seconds", default=40.0, show_default=True, help="The duration of each storm.")
def main(names: tuple[str, ...], seconds: float) -> None:
    raise_open_files()
    click.echo("| Load | Capacity | Served in the storm | Memory in its halves | Median before | After |")
    click.echo("| --- " * 6 + "|")
    failed, command, capped = [], redraft_command("--groups", "3"), ["prlimit", f"--data={2 * GIB}"]
    for name in names or LOADS:
        with (
            tempfile.TemporaryDirectory(prefix="redraft-storm-") as folder,
            Cluster(Path(folder), command=command, launcher=lambda _number: capped) as cluster,
        ):
            cluster.wait_until_leaders_stay()
            with cluster.client(0) as client:
                client.rpush("numbers", *range(2000))
            if not weather(cluster, name, seconds):
                failed.append(name)
    sys.exit(f"These loads have failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
