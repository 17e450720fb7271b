"""`python -m benchmarks.paced`: requests at a fixed rate, whatever became of the earlier ones.

A load that waits for its replies sends nothing while the server pauses, and so hardly sees it.  Here each
request has its time; its latency is counted from then.  Each key belongs to one connection, so every GET has
one right answer.  Prints one JSON object: for each request when it was due and how long it took, in
milliseconds, what errors came, and which keys did not hold the last value that was written.
"""

from __future__ import annotations

import asyncio
import gc
import json
import random
import subprocess
import sys
import time
from collections import Counter, deque
from collections.abc import Sequence
from itertools import count, islice
from pathlib import Path
from typing import NamedTuple

import click
import hiredis

from benchmarks.fill import key, noise
from benchmarks.load import HOST
from redraft.accel.scan import key_slot
from redraft.topology.slots import SLOTS, parse_ranges, slots_in
from tests.support.cluster.harness import connect

GRACE_S = 20.0
ZIPF_EXPONENT = 0.99
"""As in YCSB."""
FIRST_VERSION = 1 << 40
"""The values of this load are the `noise` of numbers that no key has."""
READ_BACK_KEYS = 200


class Request(NamedTuple):
    """A request that waits for its reply: when it was due, the number of its key, and the right reply."""

    due: float
    number: int
    reply: bytes


class Connection(asyncio.Protocol):
    """One connection: requests out, replies in, in order."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self._reader = hiredis.Reader()
        self._transport: asyncio.Transport | None = None
        self.owed: deque[Request] = deque()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def send(self, request: Request, *words: bytes) -> None:
        """Send a command."""
        assert self._transport is not None
        self.owed.append(request)
        self._transport.write(hiredis.pack_command(words))

    def data_received(self, data: bytes) -> None:
        """See asyncio."""
        self._reader.feed(data)
        now = time.monotonic()
        while (reply := self._reader.gets()) is not False:
            self._load.answered(self.owed.popleft(), now, reply)


class Load:
    """All connections of one process.  To be read, keys must have been filled with random values."""

    def __init__(self, numbers: Sequence[int], size: int, reads: float, *, is_skewed: bool) -> None:
        self._numbers = numbers
        self._size = size
        self._reads = reads
        self._is_skewed = is_skewed
        self._versions: dict[int, int] = {}
        self.rows: list[tuple[float, float]] = []
        self.errors: Counter[str] = Counter()
        self.wrong: list[str] = []

    def answered(self, request: Request, now: float, reply: object) -> None:
        """A reply came."""
        self.rows.append((request.due, (now - request.due) * 1000))
        if isinstance(reply, hiredis.ReplyError):
            self.errors[str(reply)] += 1
        elif reply != request.reply:
            self.wrong.append(key(request.number).decode())

    async def run(self, ports: list[int], connection_count: int, rate: float) -> None:
        """Send requests until a line comes on standard input."""
        loop = asyncio.get_running_loop()
        connections: list[Connection] = []
        for number in range(connection_count):
            port = ports[number % len(ports)]
            _, connection = await loop.create_connection(lambda: Connection(self), HOST, port)
            connections.append(connection)
        ended = loop.run_in_executor(None, sys.stdin.readline)
        click.echo("ready")
        begun, sent = time.monotonic(), 0
        while not ended.done():
            passed = time.monotonic() - begun
            while sent < passed * rate:
                at = self._choose()
                self._send(connections[at % connection_count], begun + sent / rate, self._numbers[at], sent)
                sent += 1
            await asyncio.sleep(0.001)
        end = time.monotonic() + GRACE_S
        while any(each.owed for each in connections) and time.monotonic() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        self.errors += Counter({"no reply": sum(len(each.owed) for each in connections)})

    def _choose(self) -> int:
        """Return the index of a key.  Zipf's law is approximated by the inverse of its integral."""
        if not self._is_skewed:
            return random.randrange(len(self._numbers))
        power = 1 - ZIPF_EXPONENT
        rank = (1 + random.random() * (len(self._numbers) ** power - 1)) ** (1 / power)
        return int(rank) - 1

    def _send(self, connection: Connection, due: float, number: int, sent: int) -> None:
        if random.random() < self._reads:
            connection.send(Request(due, number, self._value(number)), b"GET", key(number))
        else:
            self._versions[number] = FIRST_VERSION + sent
            connection.send(Request(due, number, b"OK"), b"SET", key(number), self._value(number))

    def _value(self, number: int) -> bytes:
        return noise(self._versions.get(number, number), self._size)

    def read_back(self, port: int) -> None:
        """Note the keys that do not hold what was written last."""
        written = iter(self._versions)
        with connect(port) as client:
            while numbers := list(islice(written, READ_BACK_KEYS)):
                for number, value in zip(numbers, client.mget(map(key, numbers)), strict=True):
                    if value != self._value(number):
                        self.wrong.append(key(number).decode())


def numbers_of(slots: set[int], keys: int) -> Sequence[int]:
    """Return the numbers of the first so many keys of these slots."""
    if len(slots) == SLOTS:
        return range(keys)
    return list(islice((number for number in count() if key_slot(key(number)) in slots), keys))


def start_writer(
    ports: list[int], slots: str, rate: float, keys: int, size: int, *more: str
) -> subprocess.Popen[bytes]:
    """Run this module; it says "ready", writes until it gets a line, and prints its results."""
    flags = {"ports": ",".join(map(str, ports)), "slots": slots, "rate": rate, "keys": keys, "size": size}
    words = [word for name, value in flags.items() for word in (f"--{name}", str(value))]
    command = [sys.executable, "-m", "benchmarks.paced", *words, *more]
    return subprocess.Popen(
        command, cwd=Path(__file__).parents[1], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )


def summary(times: list[float]) -> dict[str, float]:
    """Return the number of these latencies, and their percentiles."""
    times.sort()
    last = len(times) - 1
    return {
        "requests": len(times),
        "p50_ms": times[last // 2],
        "p99_ms": times[last * 99 // 100],
        "longest_ms": times[last],
    }


@click.command()
@click.option("--ports", required=True, help="Client ports, in turn for the connections.")
@click.option("--slots", required=True, help="Slots of the keys.")
@click.option("--keys", default=20_000)
@click.option("--size", default=64)
@click.option("--rate", default=5_000.0, help="Requests in a second.")
@click.option("--reads", default=0.0, help="The part of them that are GETs.")
@click.option("--skewed", is_flag=True, help="Choose keys by Zipf's law, not uniformly.")
@click.option("--connections", default=25)
def main(
    ports: str, slots: str, keys: int, size: int, rate: float, reads: float, skewed: bool, connections: int
) -> None:
    """Send requests, and say how it went."""
    gc.disable()  # its pauses are not the server's
    load = Load(numbers_of(slots_in(parse_ranges(slots)), keys), size, reads, is_skewed=skewed)
    port_numbers = [int(port) for port in ports.split(",")]
    asyncio.run(load.run(port_numbers, connections, rate))
    load.read_back(port_numbers[0])
    click.echo(json.dumps({"rows": load.rows, "errors": load.errors, "wrong": load.wrong}))


if __name__ == "__main__":
    main()
