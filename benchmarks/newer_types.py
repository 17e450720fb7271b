"""`python -m benchmarks.newer_types`: expiring fields, JSON and Bloom filters on a default cluster.

First the rates of their commands, beside HSET and beside a peer that syncs every write: Valkey, or Kvrocks
for what Valkey lacks.  Then the waits of another client while a million fields expire at the same moment.
Needs valkey-server and valkey-benchmark, 9.0 or newer, and kvrocks.
"""

from __future__ import annotations

import json
import shlex
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial
from itertools import count
from typing import Any, Final

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.load import LoadError, timed_load
from benchmarks.paired import DEFAULT, PEER, Plan, chosen, plan_options, report, run_rounds, side_by_side
from benchmarks.results import Results
from benchmarks.systems import Kvrocks, SpeaksRedis
from tests.support.cluster.harness import connect

KEYS: Final = 10_000
KVROCKS: Final = "Kvrocks"
DOCUMENT: Final = json.dumps(
    {"name": "x" * 20, "seen": "0" * 12, "orders": [{"id": n, "note": "x" * 64} for n in range(10)]}
)
SETTLE_S: Final = 10
"""Of HSET before the first row, so that the controller has acted when the rows are compared."""
FIELDS_PER_COMMAND: Final = 500
PILOT_SHARE: Final = 20
"""A twentieth of the fields is written first, to learn how long all will take."""
CALM_S: Final = 1.0
WATCH_S: Final = 10.0


@dataclass(frozen=True)
class Row:
    """A command that 50 clients send to `KEYS` keys, and the system that it is compared with."""

    name: str
    command: str
    peer: str = PEER

    def __str__(self) -> str:
        return self.name if self.peer == PEER else f"{self.name} ({self.peer})"


ROWS: Final = (
    Row("HSET", "HSET h:__rand_int__ f __data__"),
    Row("HSETEX", "HSETEX e:__rand_int__ EX 3600 FIELDS 1 f __data__"),
    Row("HGETEX", "HGETEX e:__rand_int__ EX 3600 FIELDS 1 f"),
    Row("JSON.GET of a path", "JSON.GET j:__rand_int__ $.orders[3].note", KVROCKS),
    Row("JSON.SET of a path", """JSON.SET j:__rand_int__ $.seen '"__rand_int__"'""", KVROCKS),
    Row("BF.ADD", "BF.ADD b:__rand_int__ __rand_int__", KVROCKS),
)


def prepare(system: SpeaksRedis) -> None:
    """Create the keys of the commands that a system has: hashes, documents and filters."""
    pairs = [word for field in "abcdf" for word in (field, "x" * 64)]
    with connect(system.port(0)) as client:
        for first in range(0, KEYS, 500):
            pipeline = client.pipeline(transaction=False)
            for number in range(first, first + 500):
                if system.name != PEER:
                    pipeline.execute_command("JSON.SET", f"j:{number:012}", "$", DOCUMENT)
                    pipeline.execute_command("BF.RESERVE", f"b:{number:012}", 0.01, 1000)
                if system.name != KVROCKS:
                    pipeline.execute_command("HSET", f"h:{number:012}", *pairs)
                    pipeline.execute_command("HSETEX", f"e:{number:012}", "EX", 3600, "FIELDS", 5, *pairs)
            pipeline.execute()


def beside_hset(results: Results) -> Table:
    """Return the default cluster's rates, also as ratios to its HSET."""
    table = Table("", "per second", "to HSET", title=DEFAULT, title_justify="left")
    rates = {str(row): results.median(row, DEFAULT) or 0.0 for row in results.rates}
    for name, rps in rates.items():
        table.add_row(name, f"{rps:,.0f}", f"{rps / rates['HSET']:.2f}" if "HSET" in rates else "-")
    return table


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
@plan_options
@click.option("--pipeline", default=1, show_default=True, help="Commands that each client sends together.")
@click.option("--fields", default=1_000_000, show_default=True, help="That expire at once; 0: rates only.")
@click.option("--hashes", default=1000, show_default=True, help="Among which those are divided.")
def main(pipeline: int, fields: int, hashes: int, **options: Any) -> None:
    """Expiring fields, JSON and Bloom filters beside HSET and durable peers; loads only 127.0.0.1."""
    plan, results = Plan(**options), Results(PEER, KVROCKS)
    flags = ["-d", "64", "-r", str(KEYS), "-P", str(pipeline)]
    with side_by_side(plan) as systems:
        with Kvrocks(plan.parent, ["--rocksdb.write_options.sync", "yes"]) as kvrocks:
            for system in (*systems, kvrocks):
                prepare(system)
            for system in systems[1:]:
                timed_load(system.port(0), flags, ROWS[0].command.split(), SETTLE_S)
            for row in chosen(plan, ROWS):
                loads = {
                    system.name: partial(timed_load, system.port(0), flags, shlex.split(row.command))
                    for system in (systems[0] if row.peer == PEER else kvrocks, *systems[1:])
                }
                run_rounds(plan, results, row, loads)
        expiries = {system.name: measure_expiry(system, fields, hashes) for system in systems if fields}
    more = {"pipeline": pipeline, "fields": fields, "hashes": hashes}
    report(plan, results, **more, expiry={name: asdict(each) for name, each in expiries.items()})
    console = machine.console()
    console.print(beside_hset(results))
    if expiries:
        console.print(expiry_table(f"{fields:,} fields of {hashes:,} hashes expire at once", expiries))


if __name__ == "__main__":
    main()
