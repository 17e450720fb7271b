"""`python -m benchmarks.uncached`: what commands cost on data far larger than the caches, beside Kvrocks.

Each server gets the same strings and collections and the same cache size, and is then restarted.  Every row
sends one kind of command to random keys.  redraft syncs its log, and Kvrocks doesn't.

The files stay in the page cache unless `--memory` caps it.  With a cap, another client reads one cached key
during each row, and the table also has that client's latency and the row's rate.
"""

from __future__ import annotations

import random
import shutil
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.dataset import TIMEOUT_S, Batch, send_all
from benchmarks.load import counted_load, expect
from benchmarks.options import json_option
from benchmarks.results import short_rate, write_json
from benchmarks.systems import KVROCKS, LATE_S, Kvrocks, Redraft, System
from tests.support.cluster.harness import connect

ENGINES = ("rocksdb", "btree")
MEMBERS = 300
SMALL_PER_LARGE = 100
"""The number of strings, and of small hashes, for each large collection of a type."""
STRING_BYTES = 200
MEMBER_BYTES = 70
CLIENTS = 20
PIPELINE = 4
PARTS = 4
"""A row is sent in parts that name different members, so that most deletions find theirs."""
PROBE_S = 0.005
HOT_KEY = "hot"
SCAN = "SCAN, for each key"

SMALL_ROWS = {
    "GET": "GET string:?",
    "SET": "SET string:? {value}",
    "SET with EX": "SET string:? {value} EX 86400",
    "MGET of 5": "MGET string:? string:? string:? string:? string:?",
    "HGETALL of 3 fields": "HGETALL small:?",
    "HINCRBY in 3 fields": "HINCRBY small:? count 1",
}
LARGE_ROWS = {
    "HGET": "HGET hash:? {member}",
    "HMGET of 3": "HMGET hash:? {member} {member}0 {member}1",
    "HGETALL of 300 fields": "HGETALL hash:?",
    "HSET": "HSET hash:? new:? {value}",
    "HDEL": "HDEL hash:? {member}",
    "script with HINCRBY": "EVAL return(redis.call('HINCRBY',KEYS[1],'count',1)) 1 hash:?",
    "LRANGE of 10": "LRANGE list:? 0 9",
    "LPUSH and LTRIM": f"LPUSH list:__rand_1st__ {{value}} ; LTRIM list:__rand_1st__ 0 {MEMBERS - 1}",
    "LPOP": "LPOP list:?",
    "SISMEMBER": "SISMEMBER set:? {member}",
    "SADD": "SADD set:? new:?",
    "SREM": "SREM set:? {member}",
    "SPOP": "SPOP set:?",
    "ZSCORE": "ZSCORE zset:? {member}",
    "ZRANK": "ZRANK zset:? {member}",
    "ZREVRANGE of 10": "ZREVRANGE zset:? 0 9",
    "ZRANGEBYSCORE of 10": "ZRANGEBYSCORE zset:? 500 +inf LIMIT 0 10",
    "ZADD": "ZADD zset:? 500 new:?",
    "ZINCRBY": "ZINCRBY zset:? 1 {member}",
    "ZPOPMIN": "ZPOPMIN zset:?",
    "XRANGE of 10": "XRANGE stream:? 100 + COUNT 10",
    "XREADGROUP": "XREADGROUP GROUP workers first COUNT 1 STREAMS stream:? >",
    "XADD with MAXLEN": f"XADD stream:? MAXLEN {MEMBERS} * data {{value}}",
}
"""The commands by their rows' names.  Each `?` stands for a random number."""

Figures = dict[str, float]


@dataclass(frozen=True)
class Plan:
    collections: int
    cache: int
    memory: int
    requests: int
    only: tuple[str, ...]


def creations(collections: int) -> Iterator[Batch]:
    """Yield the commands that store the data, which is the same every time and can't be compressed."""
    rng = random.Random(0)
    members = [f"m{number}" for number in range(MEMBERS)]
    value = partial(rng.randbytes, MEMBER_BYTES)
    for number in range(collections):
        small = [f"{each:012}" for each in range(number * SMALL_PER_LARGE, (number + 1) * SMALL_PER_LARGE)]
        name = f"{number:012}"
        commands: list[tuple[Any, ...]] = [
            *(("SET", f"string:{each}", rng.randbytes(STRING_BYTES)) for each in small),
            *(("HSET", f"small:{each}", "count", 0, "a", value()[:32], "b", value()[:32]) for each in small),
            ("HSET", f"hash:{name}", *(word for each in members for word in (each, value()))),
            ("RPUSH", f"list:{name}", *(value() for _ in members)),
            ("SADD", f"set:{name}", *members),
            ("ZADD", f"zset:{name}", *(word for each in members for word in (rng.randrange(1000), each))),
            *(("XADD", f"stream:{name}", f"{at + 1}-0", "data", value()) for at in range(MEMBERS)),
            ("XGROUP", "CREATE", f"stream:{name}", "workers", 0),
        ]
        yield Batch(commands, None)


@contextmanager
def serving(name: str, home: Path, cache: int, limits: MemoryLimits | None = None) -> Iterator[System]:
    """Run Kvrocks or a node with an engine on the data in `home`, and yield it once it is idle."""
    if name == KVROCKS:
        kind, flags = Kvrocks, f"--workers 1 --rocksdb.block_cache_size {cache}"
    else:
        kind, flags = Redraft, f"--engine {name} --memory-budget {cache}mb"
    with kind(home, *flags.split(), size=1, limits=limits, keeps_data=True, timeout_s=LATE_S) as system:
        system.ask(system.nodes[0], "SET", HOT_KEY, 1)
        system.wait_until_idle()
        yield system


def loaded(name: str, directory: Path, plan: Plan) -> Path:
    """Return the directory with a system's data, which is loaded unless an earlier run has left it."""
    home = directory / f"{name}-{plan.collections}-{plan.cache}"
    if not (home / "node-0").exists():
        shutil.rmtree(unfinished := directory / "loading", ignore_errors=True)
        with serving(name, unfinished, plan.cache) as system:
            send_all(system.port, creations(plan.collections))
            system.wait_until_idle()
        shutil.rmtree(home, ignore_errors=True)
        unfinished.rename(home)
    return home


def send_row(port: int, command: str, keys: int, requests: int) -> tuple[int, float]:
    """Return the number of commands that were sent, and the seconds that they took."""
    options = f"-c {CLIENTS} -P {PIPELINE} -d {STRING_BYTES} -r {keys}".split()
    count, seconds = requests // PARTS, 0.0
    for part in range(PARTS):
        words = command.format(value="__data__", member=f"m{10 + part}").replace("?", "__rand_int__").split()
        seconds += count / counted_load(port, options, words, count, TIMEOUT_S).rps
    return count * PARTS, seconds


def scan(port: int, keys: int) -> tuple[int, float]:
    """List all keys, and return their number and the seconds that this took."""
    began = time.monotonic()
    with connect(port, timeout_s=TIMEOUT_S, protocol=2) as client:
        expect("The keys that SCAN returned", sum(1 for _ in client.scan_iter(count=1000)), keys)
    return keys, time.monotonic() - began


def probe(port: int, ended: threading.Event) -> Figures:
    """Read a cached key until a row has ended, and return the latencies."""
    waits_ms: list[float] = []
    with connect(port, timeout_s=TIMEOUT_S, protocol=2) as client:
        client.get(HOT_KEY)
        while not ended.wait(PROBE_S) or not waits_ms:
            began = time.perf_counter()
            client.get(HOT_KEY)
            waits_ms.append((time.perf_counter() - began) * 1000)
    return {"p50_ms": statistics.median(waits_ms), "p99_ms": sorted(waits_ms)[len(waits_ms) * 99 // 100]}


def measure_row(system: System, work: Callable[[], tuple[int, float]], *, probes: bool) -> Figures:
    ended, used_s = threading.Event(), system.cpu_s()
    with ThreadPoolExecutor(1) as pool:
        latencies = pool.submit(probe, system.port, ended) if probes else None
        try:
            count, seconds = work()
        finally:
            ended.set()
    figures = {"cpu_us": (system.cpu_s() - used_s) / count * 1e6, "rps": count / seconds}
    return figures | (latencies.result() if latencies else {})


def measure(server: str, directory: Path, plan: Plan, limits: MemoryLimits) -> dict[str, Figures]:
    """Measure the rows on a copy of a system's data."""
    shutil.rmtree(home := directory / "running", ignore_errors=True)
    shutil.copytree(loaded(server, directory, plan), home)
    # A cap counts only the pages that its own processes have brought into the page cache.
    machine.sync_files(home, evicts=bool(plan.memory))
    small, rows = plan.collections * SMALL_PER_LARGE, {}
    with serving(server, home, plan.cache, limits) as system:
        works = {
            name: partial(send_row, system.port, command, keys, plan.requests)
            for commands, keys in ((SMALL_ROWS, small), (LARGE_ROWS, plan.collections))
            for name, command in commands.items()
        }
        works[SCAN] = partial(scan, system.port, 2 * small + 5 * plan.collections + 1)
        for name, work in works.items():
            if not plan.only or any(each in name for each in plan.only):
                if not plan.memory:
                    machine.fill_page_cache(home)
                rows[name] = measure_row(system, work, probes=bool(plan.memory))
                click.echo(f"{server}, {name}: {rows[name]['cpu_us']:.1f} µs", err=True)
    shutil.rmtree(home)
    return rows


def table_of(results: dict[str, dict[str, Figures]], *, is_capped: bool) -> Table:
    """Return a column for each system, and below it the ratios of its CPU times to those of Kvrocks."""

    def cell(row: Figures) -> str:
        cpu = f"{row['cpu_us']:,.1f} µs"
        return (
            f"{cpu}, {short_rate(row['rps'])}, {row['p50_ms']:.1f} and {row['p99_ms']:.1f} ms"
            if is_capped
            else cpu
        )

    title = "CPU time per command" + ", rate, and the median and p99 of a cached key" * is_capped
    table = Table("", *results, title=title)
    for name in next(iter(results.values())):
        table.add_row(name, *(cell(rows[name]) for rows in results.values()))
    if base := results.get(KVROCKS):
        ratios = [[rows[name]["cpu_us"] / base[name]["cpu_us"] for name in base] for rows in results.values()]
        table.add_section()
        for name, summary in (("mean ratio", statistics.geometric_mean), ("worst ratio", max)):
            table.add_row(name, *(f"{summary(each):.1f}" for each in ratios))
    return table


@click.command(context_settings={"show_default": True})
@click.option("--collections", type=click.IntRange(1), default=5000, help="Of each type; 5,000 make 600 MB.")
@click.option("--cache", default=64, help="MB of redraft's memory budget and of Kvrocks's block cache.")
@click.option("--memory", default=0, help="MB for a server and its page cache; 0: any.")
@click.option("--cgroup", type=click.Path(path_type=Path), help="The parent of the servers' cgroups.")
@click.option("--requests", type=click.IntRange(400), default=20_000, help="For each row.")
@click.option("--only", multiple=True, help="Only rows with this text in their names; repeatable.")
@click.option("--engine", "engines", type=click.Choice(ENGINES), multiple=True, default=ENGINES)
@click.option("--kvrocks/--no-kvrocks", default=True)
@json_option
@click.option("--dir", "parent", type=click.Path(path_type=Path), help="Keep the data there for later runs.")
def main(
    *,
    cgroup: Path | None,
    engines: tuple[str, ...],
    kvrocks: bool,
    json_path: Path | None,
    parent: Path | None,
    **options: Any,
) -> None:
    """Measure commands on uncached data; this needs valkey-benchmark, and root for a memory cap."""
    plan, console = Plan(**options), machine.console()
    with (
        nullcontext(parent) if parent else tempfile.TemporaryDirectory() as home,
        MemoryLimits(plan.memory * 1_000_000, cgroup) as limits,
    ):
        (directory := Path(home, "uncached").resolve()).mkdir(parents=True, exist_ok=True)
        facts = machine.facts(directory)
        machine.show(console, facts)
        results = {name: measure(name, directory, plan, limits) for name in (*engines, *[KVROCKS] * kvrocks)}
    console.print(table_of(results, is_capped=bool(plan.memory)))
    write_json(json_path, {"machine": facts, "parameters": asdict(plan), "results": results})


if __name__ == "__main__":
    main()
