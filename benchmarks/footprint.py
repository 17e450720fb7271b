"""`python -m benchmarks.footprint`: what a node needs while it is idle, to hold keys, and to restart.

Three redraft nodes on each engine are compared with a redis-server that has an append-only file.  A cluster
has restarted when every node answers a linearizable read of every group.
"""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass, fields
from pathlib import Path

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.fill import fill_redis
from benchmarks.load import LoadError
from benchmarks.options import dir_option, json_option
from benchmarks.results import write_json
from benchmarks.systems import APPEND_ONLY, OneGroup, Redis, System
from redraft.storage.stores.registry import STORES


@dataclass(frozen=True)
class Footprint:
    """CPU time and memory are those of the average node."""

    first_start_s: float
    idle_cores: float
    empty_mb: float
    full_mb: float
    restart_s: float


def idle_cores(system: System, seconds: float) -> float:
    time.sleep(seconds)  # A node dozes some seconds after its last input.
    used_s = system.cpu_s()
    time.sleep(seconds)
    return (system.cpu_s() - used_s) / seconds / len(system.nodes)


def restart_s(system: System, keys: int) -> float:
    """Kill all nodes, and return how long they take to serve again.  Raises LoadError if keys are lost."""
    system.kill()
    began_s = time.monotonic()
    system.start()
    taken_s = time.monotonic() - began_s
    with system.client() as client:
        if (found := client.dbsize()) != keys:
            raise LoadError(f"{system.name} has {found} of {keys} keys after its restart")
    return taken_s


def measure(system: System, keys: int, size: int, seconds: float) -> Footprint:
    began_s = time.monotonic()
    with system:
        first_start_s = time.monotonic() - began_s
        idle, empty_mb = idle_cores(system, seconds), system.resident_bytes() / 1e6
        fill_redis(system.port, keys, size)
        full_mb = system.resident_bytes() / 1e6
        return Footprint(first_start_s, idle, empty_mb, full_mb, restart_s(system, keys))


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--keys", default=1_000_000)
@click.option("--size", default=64, help="The bytes of a value.")
@click.option("--seconds", default=15.0, help="How long an idle system settles, and how long it is watched.")
@json_option
@dir_option
def main(keys: int, size: int, seconds: float, json_path: Path | None, parent: Path) -> None:
    console, facts = machine.console(), machine.facts(parent)
    machine.show(console, facts)
    systems: dict[str, System] = {"Redis": Redis(parent, *APPEND_ONLY)}
    for engine in ("hash", *STORES):
        systems[engine] = OneGroup(parent, "--engine", engine)
    results = {name: asdict(measure(system, keys, size, seconds)) for name, system in systems.items()}
    parameters = {"keys": keys, "size": size}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": results})
    table = Table("", *results)
    for field in fields(Footprint):
        table.add_row(field.name, *(f"{each[field.name]:.3f}" for each in results.values()))
    console.print(table)


if __name__ == "__main__":
    main()
