"""Overloads a cluster with clients that time out and retry: `python -m tests.cluster.retry_storm [LOAD...]`.

For each load, it measures the capacity of three nodes.  Requests then arrive at all nodes at a third of that
rate, at five times that rate, and at a third again.  A request that takes a second loses its connection, and
is sent again up to twice.  The run fails if memory keeps growing, or if requests are still slow ten seconds
after the storm.
"""

from __future__ import annotations

import math
import sys
import tempfile
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from statistics import median

import click
import trio

from redraft.base.limits import GIB, MIB
from redraft.base.resp import encode_request
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.resources import raise_open_files, usage

CALM, STORM = 1 / 3, 5
TIMEOUT_S, TRIES = 1.0, 3
SAMPLE_S, RECOVERY_S = 4.0, 10.0
SLOWDOWN_MAX, GROWTH_MAX = 3.0, 1.25
END = b"end-of-replies"
SCRIPT = "local\tn=0;for\ti=1,2000\tdo\tn=n+i\tend;return(redis.call('INCR',KEYS[1]))"

# The pipelines are long, so that one Python process can send five times what the nodes can serve.
LOADS = {
    "writes": [f"ZINCRBY board:{n % 50} 1 m{n}" for n in range(1000)],
    "reads": ["SORT_RO numbers LIMIT 0 1"] * 10,
    "scripts": [f"EVAL {SCRIPT} 1 counter:{n % 5}" for n in range(100)],
    "transactions": [line for n in range(5) for line in ("MULTI", f"INCR a:{n}", f"INCR b:{n}", "EXEC")],
}


class Clients:
    """Sends one pipeline again and again, to each node in turn."""

    def __init__(self, cluster: Cluster, lines: list[str]) -> None:
        self._cluster, self._nodes = cluster, cycle(cluster.nodes)
        requests = [*(line.encode().split(b" ") for line in lines), [b"PING", END]]
        self._pipeline = b"".join(map(encode_request, requests))
        self.memory_mb = 0
        """The most that a node has had during the last `offer`."""

    async def is_served(self, timeout_s: float = TIMEOUT_S) -> bool:
        node, replies = next(self._nodes), b"\n"
        with trio.move_on_after(timeout_s), suppress(OSError, trio.BrokenResourceError):
            with trio.socket.socket() as connection:
                await connection.connect((node.host, node.port))
                await trio.SocketStream(connection).send_all(self._pipeline)
                while data := await connection.recv(1 << 16):
                    if (replies := replies + data).endswith(END + b"\r\n"):
                        return b"\n-" not in replies
        return False

    async def capacity(self) -> float:
        served = []

        async def repeat() -> None:
            while True:
                served.append(await self.is_served(SAMPLE_S))

        with trio.move_on_after(SAMPLE_S):
            async with trio.open_nursery() as nursery:
                for _ in range(12):
                    nursery.start_soon(repeat)
        return sum(served) / SAMPLE_S

    async def offer(self, nursery: trio.Nursery, per_s: float, seconds: float) -> list[float]:
        """Start requests at a fixed rate.  The list gets each one's wait, which is infinite if it fails."""
        waits_s, start_s, self.memory_mb = [], trio.current_time(), 0
        for number in range(math.ceil(per_s * seconds)):
            if (due_s := start_s + number / per_s) > trio.current_time():
                await trio.sleep_until(due_s)
            nursery.start_soon(self._request, due_s, waits_s)
            if number % math.ceil(per_s / 4) == 0:
                sizes = [usage(node.process.pid).resident_bytes // MIB for node in self._cluster.nodes]
                self.memory_mb = max(self.memory_mb, *sizes)
        return waits_s

    async def _request(self, due_s: float, waits_s: list[float]) -> None:
        for _ in range(TRIES):
            if await self.is_served():
                waits_s.append(trio.current_time() - due_s)
                return
        waits_s.append(math.inf)


async def weather(cluster: Cluster, name: str, seconds: float) -> bool:
    """Run one load, print its row, and return whether the cluster has coped."""
    clients, storm, memory_mb = Clients(cluster, LOADS[name]), [], []
    capacity = await clients.capacity()
    async with trio.open_nursery() as nursery:
        before = await clients.offer(nursery, CALM * capacity, SAMPLE_S)
        for _half in range(2):
            storm.append(await clients.offer(nursery, STORM * capacity, seconds / 2))
            memory_mb.append(clients.memory_mb)
        await clients.offer(nursery, CALM * capacity, RECOVERY_S)
        after = await clients.offer(nursery, CALM * capacity, SAMPLE_S)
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
            if not trio.run(weather, cluster, name, seconds):
                failed.append(name)
    sys.exit(f"These loads have failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
