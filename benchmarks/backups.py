"""`python -m benchmarks.backups`: backup and restore with a folder and with buckets, and import.

One node holds values that can't be compressed, and a local SeaweedFS serves the bucket.  Each round backs the
node up to every destination, in rotating order, and restores each backup into a running node.  New clusters
then start from it, for which the CPU time and memory are those of the busiest node.  It also imports an RDB
file with the same keys, which are in no order of slots, as in a file from Redis.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import nullcontext
from pathlib import Path
from typing import NamedTuple

import click
import pyrage
from rich.table import Table

from benchmarks import machine
from benchmarks.fill import Data, key, noise
from benchmarks.load import LoadError
from benchmarks.options import dir_option, json_option, numbers
from benchmarks.results import write_json
from benchmarks.standby import measure_standby
from benchmarks.systems import LATE_S, Redraft
from redraft.accel.payload import encode_string
from redraft.commands.rdb.compact_encodings import write_listpack
from redraft.commands.rdb.payload import add_footer
from redraft.storage.archive.locations import delete_files, location_of
from redraft.tools.transfer.rdb_file import write_rdb
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.values import have_same_value
from tests.support.cluster.harness import ROOT
from tests.support.object_store import SeaweedFS

FOLDER, BUCKET, ENCRYPTED = DESTINATIONS = ("folder", "bucket", "encrypted bucket")
CHECKED_KEYS = 1000
FIELD_BYTES = 60
EXPIRY_MS = 4_000_000_000_000
WARM_UP_BYTES = 16 << 20

LAUNCHER = """
import resource, subprocess, sys, time
began = time.monotonic()
subprocess.run(sys.argv[1:], stdout=sys.stderr, check=True)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(time.monotonic() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6)
"""
"""A child's peak memory starts at its parent's, so this small process runs each command."""


class Cost(NamedTuple):
    """Holds what one command took, including its start."""

    seconds: float
    cpu_s: float
    peak_mb: float


Costs = dict[tuple[str, str], list[Cost]]
"""This maps a command and a destination to the cost in each round."""


def run_command(cluster: Redraft, *words: str) -> Cost:
    ended = subprocess.run(
        [sys.executable, "-c", LAUNCHER, *cluster.tool(*words)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if ended.returncode:
        raise LoadError(ended.stderr)
    return Cost(*map(float, ended.stdout.split()))


def new_node(parent: Path, engine: str) -> Redraft:
    return Redraft(parent, "--engine", engine, "--groups", "3", "--controller", "no", size=1)


def start_from(parent: Path, backup: str, nodes: int, flags: list[str], data: Keys) -> Cost:
    """Start a new cluster from a backup, and wait until every node serves all groups."""
    began = time.monotonic()
    flags = ["--restore-from", backup, "--controller", "no", *flags]
    with Redraft(parent, *flags, size=nodes, timeout_s=LATE_S) as cluster:
        seconds, cpu_s = (
            time.monotonic() - began,
            max(machine.cpu_s(node.process.pid) for node in cluster.nodes),
        )
        cost = Cost(seconds, cpu_s, cluster.peak_resident_bytes() / 1e6)
        check_keys(cluster, data)
        return cost


class Keys(Data):
    """Strings.  If they are mixed, every second key is a hash instead, and every third has an expiry time."""

    def __init__(self, megabytes: int, size: int, *, mixed: bool) -> None:
        super().__init__(megabytes, size)
        self._mixed = mixed

    def record(self, number: int) -> KeyRecord:
        value, type_ = noise(number, self.size), b"\0"
        if self._mixed and number % 2:
            fields = ((b"f%d" % at, value[at : at + FIELD_BYTES]) for at in range(0, self.size, FIELD_BYTES))
            value, type_ = write_listpack([word for field in fields for word in field]), b"\x10"
        expires_at_ms = EXPIRY_MS + number if self._mixed and not number % 3 else None
        return KeyRecord(0, key(number), expires_at_ms, add_footer(type_ + encode_string(value)))


def check_keys(cluster: Redraft, data: Keys) -> None:
    with cluster.client() as client:
        if client.dbsize() != data.keys:
            raise LoadError("The number of loaded keys is wrong.")
        for each in map(data.record, data.sample(CHECKED_KEYS)):
            has_time = client.pexpiretime(each.key) == (each.expires_at_ms or -1)
            if not (has_time and have_same_value(each, each._replace(payload=client.dump(each.key)))):
                raise LoadError("The loaded keys differ from the original ones.")


def measure(
    parent: Path, store: SeaweedFS | None, data: Keys, engine: str, rounds: int, sizes: list[int]
) -> Costs:
    """Measure every command.  The first import fills the node that is backed up."""
    destinations, rdb = DESTINATIONS if store else (FOLDER,), parent / "dump.rdb"
    with rdb.open("wb") as file:
        write_rdb(file, map(data.record, range(data.keys)), [])
    identity, identity_file = pyrage.x25519.Identity.generate(), parent / "key.txt"
    identity_file.write_text(str(identity))
    costs: Costs = defaultdict(list)
    with new_node(parent, engine) as source:
        for number in range(rounds):
            with new_node(parent, engine) if number else nullcontext(source) as target:
                costs["import", FOLDER].append(run_command(target, "import", str(rdb)))
                check_keys(target, data)
            source.wait_until_idle()
            first = number % len(destinations)
            for name in destinations[first:] + destinations[:first]:
                place = store.new_url() if store and name != FOLDER else str(parent / "backup")
                encrypt = [f"--recipient={identity.to_public()}"] if name == ENCRYPTED else []
                decrypt = [f"--identity={identity_file}"] if name == ENCRYPTED else []
                machine.fill_page_cache(source.nodes[0].directory)
                costs["backup", name].append(run_command(source, "backup", place, *encrypt))
                with new_node(parent, engine) as target:
                    costs["restore", name].append(run_command(target, "restore", place, *decrypt))
                    check_keys(target, data)
                flags = [f"--engine={engine}", *(each.replace("--", "--restore-", 1) for each in decrypt)]
                for size in sizes:
                    costs[f"new cluster of {size}", name].append(start_from(parent, place, size, flags, data))
                delete_files(list(location_of(place).iterdir()))
    return costs


def figures_of(costs: list[Cost], of_folder: list[Cost], data: Data) -> dict[str, float]:
    ratios = [folder.seconds / each.seconds for each, folder in zip(costs, of_folder, strict=True)]
    return {
        "MB/s": data.bytes / 1e6 / statistics.median(each.seconds for each in costs),
        "to the folder": statistics.median(ratios),
        "CPU, s": statistics.median(each.cpu_s for each in costs),
        "peak memory, MB": max(each.peak_mb for each in costs),
    }


def standby_rows(parent: Path, megabytes: list[int], size: int, engine: str) -> dict[str, dict[str, float]]:
    rows: dict[str, dict[str, float]] = defaultdict(dict)
    for each in megabytes:
        with (
            new_node(parent, engine) as source,
            new_node(parent, engine) as standby,
            tempfile.TemporaryDirectory(dir=parent) as directory,
        ):
            for name, figure in measure_standby(source, standby, Path(directory), Data(each, size)).items():
                rows[name][f"{each} MB"] = figure
    return rows


def table_of(rows: dict[str, dict[str, float]]) -> Table:
    table = Table("", *next(iter(rows.values())))
    for name, figures in rows.items():
        table.add_row(name, *(f"{figure:,.2f}" for figure in figures.values()))
    return table


@click.command()
@click.option("--standby", is_flag=True, help="Measure a standby instead; this needs valkey-benchmark 9.")
@click.option(
    "--megabytes", default="200,2000", show_default=True, callback=numbers, help="The data's sizes."
)
@click.option("--size", default=1900, show_default=True, help="Bytes of a value.")
@click.option("--mixed", is_flag=True, help="Make half the keys hashes, and give a third an expiry time.")
@click.option("--folder-only", is_flag=True, help="Leave out the buckets, which need `weed`.")
@click.option("--engine", default="rocksdb", show_default=True)
@click.option("--nodes", default="1", show_default=True, callback=numbers, help="The new clusters' sizes.")
@click.option("--rounds", type=click.IntRange(min=1), default=3, show_default=True)
@json_option
@dir_option
def main(
    *,
    standby: bool,
    megabytes: list[int],
    size: int,
    mixed: bool,
    folder_only: bool,
    engine: str,
    nodes: list[int],
    rounds: int,
    json_path: Path | None,
    parent: Path,
) -> None:
    """Measure backups, restores and imports; this needs twelve times the data in free disk space."""
    console = machine.console()
    parent = parent.resolve()
    facts = machine.facts(parent)
    machine.show(console, facts)
    for name in [each for each in os.environ if each.startswith(("AWS_", "REDRAFT_"))]:
        del os.environ[name]  # The user's own endpoint and keys must not apply.
    parameters = {"megabytes": megabytes, "size": size, "mixed": mixed, "engine": engine}
    if standby:
        rows = standby_rows(parent, megabytes, size, engine)
        write_json(json_path, {"machine": facts, "parameters": parameters, "results": rows})
        console.print(table_of(rows))
        return
    rows, all_rounds = {}, {}
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        nullcontext() if folder_only else SeaweedFS(Path(directory)) as store,
    ):
        if store:
            os.environ.update(store.environment)
            location_of(store.new_url()).write_bytes(os.urandom(WARM_UP_BYTES))
        for each in megabytes:
            with console.status(f"{each} MB"):
                data = Keys(each, size, mixed=mixed)
                costs = measure(Path(directory), store, data, engine, rounds, nodes)
            for command, destination in sorted(costs, key=lambda row: row[0]):
                name = f"{each} MB, {command}, {destination}"
                rows[name] = figures_of(costs[command, destination], costs[command, FOLDER], data)
                all_rounds[name] = [cost._asdict() for cost in costs[command, destination]]
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": rows, "rounds": all_rounds})
    console.print(table_of(rows))


if __name__ == "__main__":
    main()
