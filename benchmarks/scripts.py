"""`python -m benchmarks.scripts`: scripts, compared with a plain SET on the same cluster.

Three nodes and three groups.  First redis-benchmark loads one node, in rounds that alternate between SET and
the scripts.  Then each node gets a third of some clients in Python, so a hot key is contended.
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
from benchmarks.load import Rate, command_load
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
_KEY: Final = "key:__rand_int__"
_LIMITER: Final = """local count = redis.call('incr', KEYS[1])
if count == 1 then redis.call('expire', KEYS[1], 60) end
return count"""
_LOCK: Final = """if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', 30000)"""
COMMANDS: Final = {
    "plain SET": ("SET", _KEY, "xxx"),
    "script of two lines with that SET": (
        "EVAL",
        "redis.call('set', KEYS[1], ARGV[1])\nreturn 1",
        "1",
        _KEY,
        "xxx",
    ),
    "rate limiter on a random key": ("EVAL", _LIMITER, "1", "limit:__rand_int__"),
    "lock or unlock of a random key": ("EVAL", _LOCK, "1", "lock:__rand_int__", "token"),
    "queue of 1,000 members": ("EVAL", _REQUEUE.decode(), "1", "{queue}small"),
}
"""For redis-benchmark."""
PILOT_REQUESTS: Final = 1000


def _add_queue(system: Redraft, key: str, size: int) -> None:
    assert system.cluster is not None
    with system.cluster.client(0) as client:
        for first in range(0, size, MEMBERS_AT_ONCE):
            client.zadd(key, {str(n): n for n in range(first, min(size, first + MEMBERS_AT_ONCE))})


def _at_one_node(system: Redraft, rounds: int, seconds: float, connections: int) -> Table:
    """Each script is compared with the mean of the SETs just before and after it."""
    rates: defaultdict[str, list[float]] = defaultdict(list)
    ratios: defaultdict[str, list[float]] = defaultdict(list)
    cpu_us: defaultdict[str, list[list[float]]] = defaultdict(list)
    port, (plain, *scripts) = system.port(0), COMMANDS
    pilots = {
        name: command_load(port, words, connections, PILOT_REQUESTS, KEYS) for name, words in COMMANDS.items()
    }

    def run(name: str) -> float:
        requests = max(PILOT_REQUESTS, int(seconds * (rates[name] or [pilots[name].rps])[-1]))
        before = system.cpu_s()
        rates[name].append(command_load(port, COMMANDS[name], connections, requests, KEYS).rps)
        own, *others = (
            (now - then) / requests * 1e6 for now, then in zip(system.cpu_s(), before, strict=True)
        )
        cpu_us[name].append([own, statistics.mean(others)])
        return rates[name][-1]

    run(plain)
    for name in scripts * rounds:
        ratios[name].append(run(name) / statistics.mean((rates[plain][-1], run(plain))))
    columns = "per second", "of SET", "least", "most", "own node us", "other node us"
    table = Table("redis-benchmark at one node", *columns, header_style="bold")
    for name, own in rates.items():
        shares = (f"{of(ratios[name] or [1]):.2f}" for of in (statistics.median, min, max))
        times = (f"{statistics.median(us):.0f}" for us in zip(*cpu_us[name], strict=True))
        table.add_row(name, f"{statistics.median(own):,.0f}", *shares, *times)
    return table


def _at_all_nodes(system: Redraft, rounds: int, seconds: float, connections: int) -> Table:
    ports = [system.port(turn) for turn in range(system.nodes)]
    rates: defaultdict[str, list[Rate]] = defaultdict(list)
    for _ in range(rounds):
        for name, load in LOADS.items():
            rates[name] += measure(ports, [(load, connections)], seconds)
    table = Table("clients at all nodes", "per second", "of SET", "p50 ms", "p99 ms", header_style="bold")
    plain = statistics.median(rate.rps for rate in rates["plain SET"])
    for name, own in rates.items():
        rps, p50, p99 = map(statistics.median, zip(*map(rate_of, own), strict=True))
        table.add_row(name, f"{rps:,.0f}", f"{rps / plain:.2f}", f"{p50:.1f}", f"{p99:.1f}")
    return table


@click.command()
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=2.0, show_default=True, help="How long each measurement takes.")
@click.option("--connections", default=50, show_default=True)
@click.option("--members", default=1_000_000, show_default=True, help="Of the large set; the small has 1000.")
@click.option("--only", type=click.Choice(["one-node", "all-nodes"]), help="Measure only one of the tables.")
def main(rounds: int, seconds: float, connections: int, members: int, only: str | None) -> None:
    """Rates of scripts; loads only 127.0.0.1."""
    console, parent = machine.console(), Path(tempfile.gettempdir())
    facts = machine.facts(parent)
    console.print(f"[dim]{facts['cpu']}; load {facts['load average']}[/]", highlight=False)
    with Redraft(parent, groups=3) as system:
        _add_queue(system, "{queue}small", 1000)
        if only != "all-nodes":
            console.print(_at_one_node(system, rounds, seconds, connections))
        if only != "one-node":
            _add_queue(system, "{queue}large", members)
            console.print(_at_all_nodes(system, rounds, seconds, connections))


if __name__ == "__main__":
    main()
