"""`python -m benchmarks.startup`: how long a start takes, in an empty directory and with keys on disk.

A first start is timed until its first write is acknowledged (`benchmarks.first_write`).  With keys, a
redraft cluster serves when every node answers a linearizable read of every group, so when every leader
has applied its log.  redis-server is timed with an append-only file and with a snapshot.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

import click
from rich.console import Console
from rich.table import Table

from benchmarks import machine
from benchmarks.fill import fill_redis, key
from benchmarks.first_write import COMMANDS, FirstWrite, first_write
from benchmarks.results import write_json
from benchmarks.systems import Redis, Redraft
from redraft.storage.stores.registry import STORES
from tests.support.cluster.harness import connect

AOF = ("--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0")


@click.command()
@click.option("--rounds", default=7, type=click.IntRange(1), show_default=True, help="Of the first starts.")
@click.option("--keys", default=1_000_000, show_default=True, help="With 0, only first starts are timed.")
@click.option("--size", default=64, show_default=True, help="Bytes of a value.")
@click.option("--groups", default=3, show_default=True)
@click.option("--engines", default=",".join(("hash", *STORES)), show_default=True)
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write everything measured there.")
@click.option("--dir", "parent", type=click.Path(path_type=Path), help="For the data; default: temporary.")
def main(
    rounds: int, keys: int, size: int, groups: int, engines: str, json_path: Path | None, parent: Path | None
) -> None:
    """Time to the first write of a new server, and to serving after a clean stop and after kill -9."""
    console = machine.console()
    parent = parent or Path(tempfile.gettempdir())
    facts = machine.facts(parent)
    machine.show(console, facts)
    first = first_starts(console, parent, rounds, engines.split(","))
    rows = restarts(console, parent, keys, size, groups, engines.split(",")) if keys else []
    parameters = {"keys": keys, "size": size, "rounds": rounds}
    write_json(
        json_path, {"machine": facts, "parameters": parameters, "first_starts": first, "results": rows}
    )


def first_starts(console: Console, parent: Path, rounds: int, engines: list[str]) -> list[dict[str, object]]:
    """Show and return the medians; the systems take turns, so that a slow phase hits them all."""
    systems = [(name,) for name in COMMANDS]
    cases = [*systems, *(("redraft server", "--engine", engine) for engine in engines if engine != "hash")]
    with console.status("first starts"):
        measured = [[first_write(name, parent, *flags) for name, *flags in cases] for _ in range(rounds)]
    table = Table("system", title=f"First start, median of {rounds}", title_justify="left")
    for heading in ("seconds to the first write", "CPU seconds", "MB on disk"):
        table.add_column(heading, justify="right")
    rows: list[dict[str, object]] = []
    for case, starts in zip(cases, zip(*measured, strict=True), strict=True):
        name, found = " ".join(case), FirstWrite._make(map(median, zip(*starts, strict=True)))
        rows.append({"system": name, **found._asdict()})
        table.add_row(name, f"{found.seconds:.2f}", f"{found.cpu_s:.2f}", f"{found.disk_bytes / 1e6:.1f}")
    console.print(table)
    return rows


def restarts(
    console: Console, parent: Path, keys: int, size: int, groups: int, engines: list[str]
) -> list[dict[str, object]]:
    """Show and return how long the systems take to serve their keys again."""
    table = Table(title=f"Start with {keys:,} keys of {size} bytes", title_justify="left")
    table.add_column("system")
    table.add_column("seconds", justify="right")
    table.add_column("keys/s", justify="right")
    rows: list[dict[str, object]] = []

    def enter(name: str, seconds: float, loaded: int = keys) -> None:
        rows.append({"system": name, "seconds": seconds, "keys": loaded})
        table.add_row(name, f"{seconds:.2f}", f"{loaded / seconds:,.0f}" if loaded else "-")

    with console.status("redis-server"), Redis(parent, flags=AOF) as base:
        fill_redis(base.port(0), keys, size)
        enter("redis-server, append-only file", restart_redis(base, keys))
        with connect(base.port(0), timeout_s=120) as client:
            client.config_set("appendonly", "no")
            client.save()
        base.processes[0].command.extend(("--appendonly", "no"))
        enter("redis-server, snapshot", restart_redis(base, keys))
    for engine in engines:
        flags = ("--engine", engine)
        with console.status(f"redraft, {engine}"), Redraft(parent, groups=groups, flags=flags) as ours:
            cluster = ours.cluster
            assert cluster is not None
            name = f"redraft, three nodes, {engine}"
            enter(f"{name}, empty", timed(cluster.start, cluster.stop), 0)
            fill_redis(ours.port(0), keys, size)
            enter(f"{name}, clean stop", timed(cluster.start, cluster.stop))
            check(ours.port(0), keys)
            enter(f"{name}, kill -9", timed(cluster.start, cluster.kill_all))
            check(ours.port(0), keys)
    console.print(table)
    return rows


def restart_redis(system: Redis, keys: int) -> float:
    """Kill redis-server, time its start, see that it has all keys."""
    seconds = timed(system.again, system.processes[0].kill)
    check(system.port(0), keys)
    return seconds


def timed(start: Callable[[], object], before: Callable[[], object]) -> float:
    """Do `before`, then time `start`."""
    before()
    began = time.monotonic()
    start()
    return time.monotonic() - began


def check(port: int, keys: int) -> None:
    """Raise when the system does not have all keys."""
    with connect(port) as client:
        found = client.dbsize()
        assert found == keys, f"{found} keys after the start, not {keys}"
        assert client.get(key(keys - 1)) is not None


if __name__ == "__main__":
    main()
