"""`python -m benchmarks.field_expiry`: how long a client waits while a million hash fields expire at once.

It compares a default cluster with a Valkey that syncs every write.  Needs valkey-server 9.0 or newer.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from itertools import count
from pathlib import Path
from typing import Final

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.load import LoadError
from benchmarks.paired import (
    LOOPBACK,
    PEER,
    DefaultCluster,
    Valkey,
)
from benchmarks.results import write_json
from benchmarks.systems import SpeaksRedis
from tests.support.cluster.harness import connect

FIELDS_PER_COMMAND: Final = 500
PILOT_SHARE: Final = 20
"""A twentieth of the fields is written first, to learn how long all will take."""
CALM_S: Final = 1.0
WATCH_S: Final = 10.0


@dataclass(frozen=True)
class Expiry:
    """What a client saw that sent SET and GET in turn, to other keys."""

    longest_before_ms: float
    longest_ms: float
    p99_ms: float
    removed: int
    seconds: float


def write_fields(system: SpeaksRedis, prefix: str, fields: int, hashes: int, unix_s: float) -> None:
    """Write fields that expire at a time, divided among hashes."""
    size = min(FIELDS_PER_COMMAND, -(-fields // hashes))
    with connect(system.port(0)) as client:
        pipeline = client.pipeline(transaction=False)
        for number, first in enumerate(range(0, fields, size)):
            pairs = [word for at in range(first, min(first + size, fields)) for word in (b"%d" % at, b"v")]
            expiry = "PXAT", int(unix_s * 1000), "FIELDS", len(pairs) // 2
            pipeline.execute_command("HSETEX", f"{prefix}:{number % hashes}", *expiry, *pairs)
            if len(pipeline) * size >= 10 * FIELDS_PER_COMMAND:
                pipeline.execute()
        pipeline.execute()


def watch_removal(system: SpeaksRedis, fields: int, due_s: float) -> tuple[int, float]:
    """Return how many fields were removed within `WATCH_S`, and in how many seconds.

    It asks INFO, as a read of the hashes might make them expire.
    """
    counter = "expired_fields" if system.name == PEER else "expired_subkeys"
    with connect(system.port(0)) as client:
        time.sleep(max(0.0, due_s - time.time()))
        while (removed := client.info("stats")[counter]) < fields and time.time() < due_s + WATCH_S:
            time.sleep(0.1)
    return removed, time.time() - due_s


def measure_expiry(system: SpeaksRedis, fields: int, hashes: int) -> Expiry:
    """Write the fields, and ask from `CALM_S` before they expire until they are removed.

    Each hash keeps a field: deleting whole keys would be less work.
    """
    with connect(system.port(0)) as client:
        pipeline = client.pipeline(transaction=False)
        for number in range(hashes):
            pipeline.hset(f"expiring:{number}", "kept", "v")
        pipeline.execute()
    began_s = time.time()
    write_fields(system, "pilot", fields // PILOT_SHARE, -(-hashes // PILOT_SHARE), began_s + 3600)
    due_s = time.time() + 2 * PILOT_SHARE * (time.time() - began_s) + 3 * CALM_S
    others = [f"other:{number}" for number in range(64)]
    with connect(system.port(0)) as client, ThreadPoolExecutor(1) as pool:
        client.mset(dict.fromkeys(others, "v"))
        write_fields(system, "expiring", fields, hashes, due_s)
        if (left_s := due_s - CALM_S - time.time()) < 0:
            raise LoadError(f"{system.name} has taken the fields more slowly than their first part")
        time.sleep(left_s)
        removal = pool.submit(watch_removal, system, fields, due_s)
        before: list[float] = []
        during: list[float] = []
        for number in count():
            key, asked_s = others[number // 2 % len(others)], time.perf_counter()
            client.execute_command(*(("GET", key) if number % 2 else ("SET", key, "v")))
            (before if time.time() < due_s else during).append((time.perf_counter() - asked_s) * 1000)
            if removal.done() and len(during) > 1:
                break
    p99_ms = statistics.quantiles(during, n=100, method="inclusive")[98]
    return Expiry(max(before, default=0.0), max(during), p99_ms, *removal.result())


def expiry_table(title: str, found: dict[str, Expiry]) -> Table:
    """Return a row for each system."""
    headings = "longest wait before", "longest wait", "p99", "removed"
    table = Table("", *headings, title=title, title_justify="left")
    for name, each in found.items():
        waits = (f"{wait:.1f} ms" for wait in (each.longest_before_ms, each.longest_ms, each.p99_ms))
        table.add_row(name, *waits, f"{each.removed:,} in {each.seconds:.1f} s")
    return table


@click.command()
@click.option("--fields", default=1_000_000, show_default=True, help="That expire at once.")
@click.option("--hashes", default=1000, show_default=True, help="Among which those are divided.")
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write everything measured there.")
@click.option("--dir", "parent", type=click.Path(path_type=Path), help="For the data; default: temporary.")
def main(fields: int, hashes: int, json_path: Path | None, parent: Path | None) -> None:
    """Measure a client's waits while many hash fields expire; loads only 127.0.0.1."""
    console, parent = machine.console(), parent or Path(tempfile.gettempdir())
    facts = machine.facts(parent)
    machine.show(console, facts)
    expiries = {}
    for system in (Valkey(parent, LOOPBACK), DefaultCluster(parent, LOOPBACK)):
        with system:
            expiries[system.name] = measure_expiry(system, fields, hashes)
    results = {name: asdict(each) for name, each in expiries.items()}
    write_json(
        json_path, {"machine": facts, "parameters": {"fields": fields, "hashes": hashes}, "results": results}
    )
    console.print(expiry_table(f"{fields:,} fields of {hashes:,} hashes expire at once", expiries))


if __name__ == "__main__":
    main()
