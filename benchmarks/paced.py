"""`python -m benchmarks.paced`: requests at a fixed rate, whatever became of the earlier ones.

A load that waits for its replies sends nothing while the server pauses, and so hardly sees it.  Here each
request has its time; its latency is counted from then.  Each key belongs to one connection, so every GET has
one right answer.  Prints one JSON object: for each request when it was due and how long it took, in
milliseconds, what errors came, when the failed requests were due, and which keys did not hold the last value
that was acknowledged.  A SET that has failed may take effect at any time, so its value is right too.

Each line of standard input lists the addresses to use from then on, and an empty line ends the load.  The
line `report` prints and forgets what it has seen so far.
"""

from __future__ import annotations

import asyncio
import gc
import json
import random
import selectors
import subprocess
import sys
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence
from itertools import count, islice
from pathlib import Path
from typing import NamedTuple

import click
import hiredis

from benchmarks.fill import key, noise
from tests.support.cluster.harness import connect

GRACE_S = 20.0
ZIPF_EXPONENT = 0.99
"""As in YCSB."""
FIRST_VERSION = 1 << 40
"""The values of this load are the `noise` of numbers that no key has."""
READ_BACK_KEYS = 200
SCRIPT = b"redis.call('exists', KEYS[1]) return redis.call('set', KEYS[1], ARGV[1])"
"""Like a lock, it looks at its key before it writes."""


class Request(NamedTuple):
    """A request that waits for its reply: when it was due, the number of its key, and a SET's version."""

    due: float
    number: int
    version: int | None = None


class Connection(asyncio.Protocol):
    """One connection: requests out, replies in, in order."""

    def __init__(self, load: Load) -> None:
        self._load = load
        self._reader = hiredis.Reader()
        self._transport: asyncio.Transport | None = None
        self.owed: deque[Request] = deque()
        self._held: list[bytes] | None = []
        self.is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def connection_lost(self, _error: Exception | None) -> None:
        """See asyncio."""
        self.is_lost = True
        while self.owed:
            self._load.failed(self.owed.popleft(), "connection lost")

    def send(self, request: Request, *words: bytes) -> None:
        """Send a command, or hold it back until `release`."""
        assert self._transport is not None
        self.owed.append(request)
        if self.is_lost:
            self.connection_lost(None)
        elif self._held is None:
            self._transport.write(hiredis.pack_command(words))
        else:
            self._held.append(hiredis.pack_command(words))

    def release(self) -> None:
        assert self._transport is not None
        self._transport.write(b"".join(self._held or ()))
        self._held = None

    def close(self) -> None:
        assert self._transport is not None
        self._transport.close()

    def data_received(self, data: bytes) -> None:
        """See asyncio."""
        self._reader.feed(data)
        now = time.monotonic()
        while (reply := self._reader.gets()) is not False:
            self._load.answered(self.owed.popleft(), now, reply)


class Load:
    """All connections of one process.  To be read, keys must have been filled with random values."""

    def __init__(
        self, numbers: Sequence[int], size: int, reads: float, *, is_skewed: bool, uses_script: bool = False
    ) -> None:
        self._write = (b"EVAL", SCRIPT, b"1") if uses_script else (b"SET",)
        self._numbers = numbers
        self._size = size
        self._reads = reads
        self._is_skewed = is_skewed
        self._versions: dict[int, int] = {}
        """Maps each key that was written to the version of its last acknowledged SET."""
        self._unsure: defaultdict[int, list[int]] = defaultdict(list)
        """Maps keys to the versions of their failed SETs."""
        self._addresses: list[tuple[str, int]] = []
        self._connections: dict[int, Connection] = {}
        self._next_versions = count(FIRST_VERSION)
        self.rows: list[tuple[float, float]] = []
        self.errors: Counter[str] = Counter()
        self.failures: list[float] = []
        self.wrong: list[str] = []

    def answered(self, request: Request, now: float, reply: object) -> None:
        """A reply came."""
        self.rows.append((request.due, (now - request.due) * 1000))
        if isinstance(reply, hiredis.ReplyError):
            self.failed(request, str(reply))
        elif request.version is None:
            self._check(request.number, reply)
        elif reply == b"OK":
            self._versions[request.number] = request.version
        else:
            self.wrong.append(key(request.number).decode())

    def failed(self, request: Request, why: str) -> None:
        """A request got an error, or will get no reply."""
        self.errors[why] += 1
        self.failures.append(request.due)
        if request.version is not None:
            self._unsure[request.number].append(request.version)

    def _check(self, number: int, value: object) -> None:
        versions = self._versions.get(number, number), *self._unsure.get(number, ())
        if not any(value == noise(version, self._size) for version in versions):
            self.wrong.append(key(number).decode())

    async def run(self, connection_count: int, rate: float) -> None:
        """Send requests to the addresses that standard input names, until it names none."""
        sending: asyncio.Task[None] | None = None
        while words := (await asyncio.to_thread(sys.stdin.readline)).split():
            if words == ["report"]:
                await self._wait_for_replies()
                click.echo(self.take_report())
            else:
                await self._move(words, connection_count)
                sending = sending or asyncio.create_task(self._send_forever(rate))
                click.echo("ready")
        if sending is not None and not sending.cancel():
            sending.result()
        for each in self._connections.values():
            await self._close_when_answered(each)

    def take_report(self) -> str:
        """Return what has happened since the last call, as JSON."""
        seen = {"rows": self.rows, "errors": self.errors, "failures": self.failures, "wrong": self.wrong}
        report = json.dumps(seen)
        for each in seen.values():
            each.clear()
        return report

    async def _wait_for_replies(self) -> None:
        """Wait for the requests that are due by now, so that a report lacks none of the slowest."""
        now = time.monotonic()
        for each in self._connections.values():
            while each.owed and each.owed[0].due < now and time.monotonic() < now + GRACE_S:  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    async def _move(self, addresses: Sequence[str], connection_count: int) -> None:
        self._addresses = [(host, int(port)) for host, port in (each.split(":") for each in addresses)]
        lost = [number for number, each in self._connections.items() if each.is_lost]
        for number in dict.fromkeys((*lost, *range(connection_count))):
            await self._reconnect(number)

    async def _reconnect(self, number: int) -> None:
        """Replace a connection.  New requests wait until the old ones are answered, to keep their order."""
        address = self._addresses[number % len(self._addresses)]
        _, new = await asyncio.get_running_loop().create_connection(lambda: Connection(self), *address)
        old, self._connections[number] = self._connections.get(number), new
        if old is not None:
            await self._close_when_answered(old)
        new.release()

    async def _close_when_answered(self, connection: Connection) -> None:
        end = time.monotonic() + GRACE_S
        while connection.owed and time.monotonic() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        while connection.owed:
            self.failed(connection.owed.popleft(), "no reply")
        connection.close()

    async def _send_forever(self, rate: float) -> None:
        begun, connections = time.monotonic(), self._connections
        for sent in count():
            due, at = begun + sent / rate, self._choose()
            if (early_s := due - time.monotonic()) > 0:
                await asyncio.sleep(early_s)
            self._send(connections[at % len(connections)], due, self._numbers[at])

    def _choose(self) -> int:
        """Return the index of a key.  Zipf's law is approximated by the inverse of its integral."""
        if not self._is_skewed:
            return random.randrange(len(self._numbers))
        power = 1 - ZIPF_EXPONENT
        rank = (1 + random.random() * (len(self._numbers) ** power - 1)) ** (1 / power)
        return int(rank) - 1

    def _send(self, connection: Connection, due: float, number: int) -> None:
        if random.random() < self._reads:
            connection.send(Request(due, number), b"GET", key(number))
        else:
            version = next(self._next_versions)
            connection.send(
                Request(due, number, version), *self._write, key(number), noise(version, self._size)
            )

    def read_back(self) -> None:
        """Note the keys that do not hold what was written last."""
        written = iter(self._versions)
        host, port = self._addresses[0]
        with connect(port, host=host) as client:
            while numbers := list(islice(written, READ_BACK_KEYS)):
                for number, value in zip(numbers, client.mget(map(key, numbers)), strict=True):
                    self._check(number, value)


def start_writer(rate: float, keys: int, size: int, *more: str) -> subprocess.Popen[bytes]:
    """Run this module, which waits for `aim`."""
    flags = {"rate": rate, "keys": keys, "size": size}
    words = [word for name, value in flags.items() for word in (f"--{name}", str(value))]
    command = [sys.executable, "-m", "benchmarks.paced", *words, *more]
    return subprocess.Popen(
        command, cwd=Path(__file__).parents[1], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )


def tell(writer: subprocess.Popen[bytes], line: str) -> bytes:
    """Send a line to a writer, and return its answer."""
    assert writer.stdin is not None
    assert writer.stdout is not None
    writer.stdin.write(line.encode() + b"\n")
    writer.stdin.flush()
    if not (answer := writer.stdout.readline()):
        raise click.ClickException("The load has ended early.")
    return answer


def aim(writer: subprocess.Popen[bytes], addresses: Iterable[str]) -> None:
    """Move a writer's connections to these addresses."""
    tell(writer, " ".join(addresses))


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
@click.option("--keys", default=20_000)
@click.option("--first", default=0, help="The lowest number of a key.")
@click.option("--size", default=64)
@click.option("--rate", default=5_000.0, help="Requests in a second.")
@click.option("--reads", default=0.0, help="The part of them that are GETs.")
@click.option("--skewed", is_flag=True, help="Choose keys by Zipf's law, not uniformly.")
@click.option("--script", is_flag=True, help="Write with a script instead of SET.")
@click.option("--connections", default=25)
def main(
    keys: int, first: int, size: int, rate: float, reads: float, skewed: bool, script: bool, connections: int
) -> None:
    """Send requests, and say how it went."""
    gc.disable()  # its pauses are not the server's
    load = Load(range(first, first + keys), size, reads, is_skewed=skewed, uses_script=script)
    # With epoll, timers are rounded up to milliseconds, and that delay would count as latency.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        runner.run(load.run(connections, rate))
    load.read_back()
    click.echo(load.take_report())


if __name__ == "__main__":
    main()
