"""`python -m benchmarks.scripts`: scripts, compared with a plain SET on the same cluster.

Three nodes and three groups; each node gets a third of the connections, so a hot key is contended.
Then all connections go to one node, to compare its CPU time with that of the nodes that only apply entries.
"""

from __future__ import annotations

import random
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Final

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.load import Rate
from benchmarks.many_keys import KEYS, SINGLE, VALUE, Load, measure, rate_of
from benchmarks.systems import Redraft
from redraft.base.resp import encode_request

MEMBERS_AT_ONCE: Final = 10_000


def _script(source: bytes, keys: Callable[[random.Random], list[bytes]]) -> Load:
    def request(rng: random.Random) -> bytes:
        chosen = keys(rng)
        return encode_request([b"EVAL", source + b"\nreturn 1", b"%d" % len(chosen), *chosen, VALUE])

    return Load(request, len(b":1\r\n"))


def _random_key(rng: random.Random) -> bytes:
    return b"key:%012d" % rng.randrange(KEYS)


_REQUEUE: Final = b"local j = redis.call('zpopmin', KEYS[1]) redis.call('zadd', KEYS[1], j[2] + 1e7, j[1])"
LOADS: Final = {
    "plain SET": SINGLE,
    "SET of a random key": _script(b"redis.call('set', KEYS[1], ARGV[1])", lambda rng: [_random_key(rng)]),
    "the same after 100,000 loops": _script(
        b"for i = 1, 1e5 do end redis.call('set', KEYS[1], ARGV[1])", lambda rng: [_random_key(rng)]
    ),
    "SETs of two random keys": _script(
        b"redis.call('set', KEYS[1], ARGV[1]) redis.call('set', KEYS[2], ARGV[1])",
        lambda rng: [_random_key(rng), _random_key(rng)],
    ),
    "rate limiter on one key": _script(
        b"if redis.call('incr', KEYS[1]) == 1 then redis.call('expire', KEYS[1], 1) end", lambda _: [b"hot"]
    ),
    "queue in one small sorted set": _script(_REQUEUE, lambda _: [b"{queue}small"]),
    "queue in one large sorted set": _script(_REQUEUE, lambda _: [b"{queue}large"]),
}


def _cpu_us(system: Redraft, port: int, load: Load, connections: int, seconds: float) -> tuple[float, float]:
    """Send the load to the first node; return its CPU time per request, and the mean of the others'."""
    before = system.cpu_s()
    [rate] = measure([port], [(load, connections)], seconds)
    own, *others = (
        (now - then) / rate.requests * 1e6 for now, then in zip(system.cpu_s(), before, strict=True)
    )
    return own, statistics.mean(others)


@click.command()
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=2.0, show_default=True, help="How long each measurement takes.")
@click.option("--connections", default=50, show_default=True)
@click.option("--members", default=1_000_000, show_default=True, help="Of the large set; the small has 1000.")
def main(rounds: int, seconds: float, connections: int, members: int) -> None:
    """Rates of scripts; loads only 127.0.0.1."""
    console, parent = machine.console(), Path(tempfile.gettempdir())
    facts = machine.facts(parent)
    console.print(f"[dim]{facts['cpu']}; load {facts['load average']}[/]", highlight=False)
    rates: defaultdict[str, list[Rate]] = defaultdict(list)
    with Redraft(parent, groups=3) as system:
        assert system.cluster is not None
        ports = [node.port for node in system.cluster.nodes]
        with system.cluster.client(0) as client:
            for key, size in (("{queue}small", 1000), ("{queue}large", members)):
                for first in range(0, size, MEMBERS_AT_ONCE):
                    client.zadd(key, {str(n): n for n in range(first, min(size, first + MEMBERS_AT_ONCE))})
        for _ in range(rounds):
            for name, load in LOADS.items():
                rates[name] += measure(ports, [(load, connections)], seconds)
        cpu = {name: _cpu_us(system, ports[0], load, connections, seconds) for name, load in LOADS.items()}
    table = Table(
        "", "per second", "of SET", "p50 ms", "p99 ms", "own node us", "other node us", header_style="bold"
    )
    plain = statistics.median(rate.rps for rate in rates["plain SET"])
    for name, own in rates.items():
        rps, p50, p99 = map(statistics.median, zip(*map(rate_of, own), strict=True))
        times = (f"{us:.0f}" for us in cpu[name])
        table.add_row(name, f"{rps:,.0f}", f"{rps / plain:.2f}", f"{p50:.1f}", f"{p99:.1f}", *times)
    console.print(table)


if __name__ == "__main__":
    main()
