"""`python -m benchmarks.footprint`: what a node needs while it is idle, to hold keys, and to restart.

Three redraft nodes on each engine are compared with a redis-server that has an append-only file.  A cluster
has restarted when every node answers a linearizable read of every group.
"""

from __future__ import annotations

import tempfile
import time
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Final

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.load import LoadError
from benchmarks.results import write_json
from benchmarks.systems import Redis, Redraft
from redraft.storage.stores.registry import STORES
from tests.support.cluster.harness import connect

APPEND_ONLY: Final = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")


@dataclass(frozen=True)
class Footprint:
    """CPU time and memory are those of the average node."""

    first_start_s: float
    idle_cores: float
    empty_mb: float
    full_mb: float
    restart_s: float


def idle_cores(system: Redis | Redraft, seconds: float) -> float:
    time.sleep(seconds)  # A node dozes some seconds after its last input.
    used_s = sum(system.cpu_s())
    time.sleep(seconds)
    return (sum(system.cpu_s()) - used_s) / seconds / system.nodes


def restart_s(system: Redis | Redraft, keys: int) -> float:
    """Kill all nodes, and return how long they take to serve again.  Raises LoadError if keys are lost."""
    system.kill()
    began_s = time.monotonic()
    system.again()
    taken_s = time.monotonic() - began_s
    with connect(system.port(0)) as client:
        if (found := client.dbsize()) != keys:
            raise LoadError(f"{system.name} has {found} of {keys} keys after its restart")
    return taken_s


def measure(system: Redis | Redraft, keys: int, size: int, seconds: float) -> Footprint:
    began_s = time.monotonic()
    with system:
        first_start_s = time.monotonic() - began_s
        idle, empty_mb = idle_cores(system, seconds), system.resident_bytes() / 1e6
        system.fill(keys, size)
        full_mb = system.resident_bytes() / 1e6
        return Footprint(first_start_s, idle, empty_mb, full_mb, restart_s(system, keys))


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--keys", default=1_000_000)
@click.option("--size", default=64, help="The bytes of a value.")
@click.option("--groups", default=1)
@click.option("--seconds", default=15.0, help="How long an idle system settles, and how long it is watched.")
@click.option("--json", "json_path", type=Path, help="Write everything measured there.")
@click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data.")
def main(keys: int, size: int, groups: int, seconds: float, json_path: Path | None, parent: Path) -> None:
    console, facts = machine.console(), machine.facts(parent)
    machine.show(console, facts)
    systems: dict[str, Redis | Redraft] = {"Redis": Redis(parent, flags=APPEND_ONLY)}
    for engine in ("hash", *STORES):
        systems[engine] = Redraft(parent, groups=groups, flags=("--engine", engine))
    results = {name: asdict(measure(system, keys, size, seconds)) for name, system in systems.items()}
    parameters = {"keys": keys, "size": size, "groups": groups}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": results})
    table = Table("", *results)
    for field in fields(Footprint):
        table.add_row(field.name, *(f"{each[field.name]:.3f}" for each in results.values()))
    console.print(table)


if __name__ == "__main__":
    main()
