"""`python -m benchmarks.idle_workers`: what waiting workers cost, and how soon one gets a job."""

from __future__ import annotations

import random
import re
import selectors
import socket
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final

import click

from benchmarks.load import HOST
from benchmarks.systems import Redraft
from redraft.base.resp import encode_request

TIMEOUT_S: Final = 2
QUEUES: Final = [f"queue:{number}" for number in range(5)]
COMMANDS: Final = {
    "brpop": ("BRPOP {all} 2", "LPUSH {one} job{time}"),
    "blmove": ("BLMOVE {one} active:{own} RIGHT LEFT 2", "LPUSH {one} job{time}"),
    "xreadgroup": (
        "XREADGROUP GROUP g {own} COUNT 1 BLOCK 2000 STREAMS {all} > > > > >",
        "XADD {one} * f job{time}",
    ),
}
"""The commands of a worker and of the producer."""


def _send(sock: socket.socket, template: str) -> None:
    queues = random.sample(QUEUES, len(QUEUES))
    text = template.format(all=" ".join(queues), one=queues[0], own=sock.fileno(), time=time.monotonic())
    sock.sendall(encode_request(text.encode().split()))


class Workers:
    """Connections that repeat a blocking command, and what they have received."""

    def __init__(self, template: str) -> None:
        self._template, self._selector = template, selectors.DefaultSelector()
        self.nulls = 0
        self.errors = Counter[bytes]()
        self.delays_s: list[float] = []

    def add(self, sock: socket.socket) -> None:
        self._selector.register(sock, selectors.EVENT_READ, sock)
        _send(sock, self._template)

    def run_until(self, end_s: float) -> None:
        while (left_s := end_s - time.monotonic()) > 0:
            for key, _events in self._selector.select(left_s):
                reply = key.data.recv(4096)
                if jobs := re.findall(rb"job([\d.]+)", reply):
                    self.delays_s += [time.monotonic() - float(each) for each in jobs]
                elif reply == b"*-1\r\n":
                    self.nulls += 1
                else:
                    self.errors[reply] += 1
                _send(key.data, self._template)


@click.command(context_settings={"show_default": True})
@click.option("--nodes", default=6)
@click.option("--workers", "count", default=5000)
@click.option("--command", type=click.Choice(list(COMMANDS)), default="brpop")
@click.option("--jobs", "rate", type=click.IntRange(1), default=2, help="Per second.")
@click.option("--seconds", default=10)
def main(*, nodes: int, count: int, command: str, rate: int, seconds: int) -> None:
    """Run workers that wait two seconds on five untagged queues.  Fail on an error or a missing job."""
    wait, push = COMMANDS[command]
    with ExitStack() as stack:
        cluster = stack.enter_context(Redraft(Path(tempfile.gettempdir()), size=nodes))
        cluster.administer("slots", "spread")
        ports, workers = [each.port for each in cluster.nodes], Workers(wait)
        with cluster.client() as client:
            for queue in QUEUES if command == "xreadgroup" else ():
                client.xgroup_create(queue, "g", mkstream=True)
        producer, began_s = stack.enter_context(socket.create_connection((HOST, ports[0]))), time.monotonic()
        for number in range(count):
            workers.add(stack.enter_context(socket.create_connection((HOST, ports[number % nodes]))))
            workers.run_until(began_s + TIMEOUT_S * number / count)
        workers.run_until(time.monotonic() + TIMEOUT_S)
        workers.nulls, cpu_s, began_s = 0, cluster.cpu_s(), time.monotonic()
        for number in range(1, rate * seconds + 1):
            _send(producer, push)
            workers.run_until(began_s + number / rate)
        workers.run_until(time.monotonic() + TIMEOUT_S)
        cpu_s = cluster.cpu_s() - cpu_s
    click.echo(f"{workers.nulls} timeouts, at {1000 * cpu_s / max(workers.nulls, 1):.2f} ms of CPU time each")
    if delays_ms := [1000 * each for each in workers.delays_s]:
        click.echo(f"{len(delays_ms)} jobs, after {median(delays_ms):.0f} ms (at most {max(delays_ms):.0f})")
    if workers.errors or len(delays_ms) != rate * seconds:
        raise click.ClickException(
            f"{rate * seconds} jobs were sent, and the errors are {dict(workers.errors)}"
        )


if __name__ == "__main__":
    main()
