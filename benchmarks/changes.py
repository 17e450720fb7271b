"""`python -m benchmarks.changes`: the rate of writes and the delay of a change stream, beside etcd's watch.

Both systems have three nodes and the same two client processes, a writer and a reader.  Each value carries
its number, and a run fails unless the reader gets every number exactly once.
"""

from __future__ import annotations

import random
import re
import selectors
import socket
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import chain, product
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import click
import hiredis

from benchmarks.etcd_grpc import RECEIVE_BYTES, EtcdWatch, EtcdWriter
from benchmarks.fill import key
from benchmarks.load import HOST, LoadError
from benchmarks.options import dir_option
from benchmarks.systems import Etcd, OneGroup, System

KEYS = 100_000
VALUE = b"<%+010d>" + b"x" * 52
"""A value of 64 bytes with its number.  The last write has the negated count of the others instead."""
NUMBER, NUMBER_BYTES = re.compile(rb"<([+-]\d{9})>"), 12
STREAM, LENGTH_MAX, READ_ENTRIES = "changes", 1_000_000, 5000
WARMUP_S = 0.5
SILENCE_S = 30.0


class Load(NamedTuple):
    connections: int
    pipeline: int = 1
    pause_s: float = 0.0


LOADS = {"sparse": Load(1, pause_s=0.01), "single": Load(1), "plain": Load(50), "pipelined": Load(50, 16)}
PREFIXES = {"nothing": b"", "other keys": b"other:", "written keys": b"key:"}
"""What the rule or the watch covers."""


class RespClient:
    def __init__(self, connection: socket.socket) -> None:
        self._connection, self._replies = connection, hiredis.Reader()

    def _receive(self) -> list:
        if not (data := self._connection.recv(RECEIVE_BYTES)):
            raise LoadError("redraft has closed the connection")
        self._replies.feed(data)
        replies = list(iter(self._replies.gets, False))
        if errors := [each for each in replies if isinstance(each, hiredis.ReplyError)]:
            raise LoadError(f"redraft has replied {errors[0]}")
        return replies


class RespWriter(RespClient):
    def send(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        self._connection.sendall(b"".join([hiredis.pack_command((b"SET", *pair)) for pair in pairs]))

    def count_replies(self) -> int:
        return len(self._receive())


class StreamWatch(RespClient):
    """A rule on a prefix, and the reader of its stream."""

    def __init__(self, connection: socket.socket, prefix: bytes) -> None:
        super().__init__(connection)
        options = "PREFIX", prefix, "VALUES", len(VALUE % 0), "MAXLEN", LENGTH_MAX
        self._position = self._call("CHANGES", "ADD", STREAM, *options)

    def read(self) -> bytes:
        """Wait for changes, and return their fields and values as one string."""
        options = "COUNT", READ_ENTRIES, "BLOCK", 0
        [(_stream, entries)] = self._call("XREAD", *options, "STREAMS", STREAM, self._position)
        self._position = entries[-1][0]
        return b"".join(chain.from_iterable([fields for _id, fields in entries]))

    def _call(self, *words: object) -> list:
        self._connection.sendall(hiredis.pack_command(words))
        while not (replies := self._receive()):
            pass
        return replies[0]


def _connect(port: int) -> socket.socket:
    connection = socket.create_connection((HOST, port), SILENCE_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _write(kind: type[RespWriter | EtcdWriter], port: int, load: Load, seconds: float) -> list[float]:
    """Write for so long, and return the time at which each number was sent."""
    sent: list[float] = []
    keys = [key(number) for number in random.sample(range(KEYS), KEYS)]
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        unanswered = {}

        def send(writer: RespWriter | EtcdWriter) -> None:
            if load.pause_s:
                time.sleep(random.uniform(0, 2 * load.pause_s))
            numbers = range(len(sent), len(sent) + load.pipeline)
            sent.extend([time.monotonic()] * load.pipeline)
            writer.send([(keys[number % KEYS], VALUE % number) for number in numbers])
            unanswered[writer] = load.pipeline

        for _ in range(load.connections):
            connection = stack.enter_context(_connect(port))
            selector.register(connection, selectors.EVENT_READ, writer := kind(connection))
            send(writer)
        while any(unanswered.values()):
            if not (ready := selector.select(SILENCE_S)):
                raise LoadError("a write has no reply")
            for writer in (each.data for each, _events in ready):
                unanswered[writer] -= writer.count_replies()
                if not unanswered[writer] and time.monotonic() < sent[0] + seconds:
                    send(writer)
        writer.send([(keys[0], VALUE % -len(sent))])
        while not writer.count_replies():
            pass
    return sent


def _read(watch: StreamWatch | EtcdWatch, results: Connection) -> None:
    """Report the numbers that arrive and their times, when all have come or the server falls silent."""
    numbers, times, rest, last = list[int](), list[float](), b"", 0
    try:
        while not last or len(numbers) <= -last:
            data = rest + watch.read()
            found, rest = list(map(int, NUMBER.findall(data))), data[1 - NUMBER_BYTES :]
            numbers += found
            times += [time.monotonic()] * len(found)
            last = min([last, *found])
    finally:
        results.send((numbers, times))


def measure(system: System, load: Load, prefix: bytes, seconds: float) -> list[float]:
    """Return the writes per second.  With a reader, add its rate and the delay's p50 and p99 in ms."""
    writer, watcher = (EtcdWriter, EtcdWatch) if isinstance(system, Etcd) else (RespWriter, StreamWatch)
    port, processes = system.port, get_context("fork")
    with ExitStack() as stack:
        watch = watcher(stack.enter_context(_connect(port)), prefix) if prefix else None
        if has_reader := watch is not None and key(0).startswith(prefix):
            results, theirs = processes.Pipe(duplex=False)
            reader = processes.Process(target=_read, args=(watch, theirs))
            reader.start()
            theirs.close()
            stack.callback(reader.kill)
        sent = _write(writer, port, load, WARMUP_S + seconds)
        start = sent[0] + WARMUP_S
        rate = sum(each >= start for each in sent) / seconds
        if not has_reader:
            return [rate]
        numbers, times = results.recv()
    if sorted(numbers) != [-len(sent), *range(len(sent))]:
        raise LoadError(f"{len(sent) + 1} writes gave {len(numbers)} changes, {len(set(numbers))} different")
    arrivals = [(sent[number], at) for number, at in zip(numbers, times, strict=True) if number >= 0]
    delays_ms = [(at - began) * 1000 for began, at in arrivals if began >= start]
    percentiles = statistics.quantiles(delays_ms, n=100, method="inclusive")
    return [rate, len(delays_ms) / (times[-1] - start), percentiles[49], percentiles[98]]


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--load", "loads", type=click.Choice(list(LOADS)), multiple=True, default=list(LOADS))
@click.option("--only", type=click.Choice(["redraft", "etcd"]), help="Measure one system.")
@click.option("--seconds", default=3.0, help="For each row and round.")
@click.option("--rounds", default=3, help="The table has their medians.")
@dir_option
def main(*, loads: list[str], only: str | None, seconds: float, rounds: int, parent: Path) -> None:
    systems = {"redraft": OneGroup(parent), "etcd": Etcd(parent)}
    rows = list(product([only] if only else systems, PREFIXES))
    click.echo("| Load | System | Watched | Writes/s | Changes read/s | p50, ms | p99, ms |")
    click.echo("| --- " * 7 + "|")
    for load in loads:
        found = defaultdict(list)
        for name, watched in (row for _ in range(rounds) for row in random.sample(rows, len(rows))):
            with systems[name] as system:
                found[name, watched].append(measure(system, LOADS[load], PREFIXES[watched], seconds))
        for row in rows:
            medians = [statistics.median(column) for column in zip(*found[row], strict=True)]
            cells = [f"{each:,.0f}" for each in medians[:2]] + [f"{each:,.1f}" for each in medians[2:]]
            click.echo(f"| {' | '.join([load, *row, *cells, *[''] * (4 - len(cells))])} |")


if __name__ == "__main__":
    main()
