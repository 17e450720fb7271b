"""`python -m benchmarks.large_data`: one `rocksdb` node with far more data than memory, beside Kvrocks.

The node is loaded with `benchmarks.dataset`, overwritten, killed, read, scanned, backed up and copied to a
new replica.  A new node starts from the backup, is compared with the dataset, and has half of its keys
deleted.  Meanwhile another client reads one key again and again.  Exits with 1 on any error or wrong reply.

The full size takes hours.  With `--dir`, a run that failed or was interrupted continues after its last
complete step, or in the middle of its load or its deletions.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
import threading
import time
from collections import UserDict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import click
import redis
from rich.table import Table

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.dataset import SORTED_SET, STREAM, TIMEOUT_S, Dataset, send_all
from benchmarks.load import HOST, expect
from benchmarks.options import json_option, numbers
from benchmarks.results import write_json
from benchmarks.systems import LATE_S, Kvrocks, Redraft, System
from tests.support.cluster.harness import ROOT
from tests.support.cluster.wait import wait_until

SAMPLED_KEYS = 300_000
"""The number of random keys that are read, and of those that are overwritten."""
RELOADED_KEYS = 100_000
"""An interrupted load goes back by this many keys, which is far more than are in flight at a time."""
PIPELINE = 32
PAGE = 1000
PROBE_S = 0.05


class Rows(UserDict[str, dict[str, float]]):
    """The figures of the steps that are complete, kept in a file from which a later run continues."""

    def __init__(self, path: Path) -> None:
        self._path = path
        super().__init__(json.loads(path.read_text()) if path.exists() else {})

    def __setitem__(self, name: str, row: dict[str, float]) -> None:
        super().__setitem__(name, row)
        self._path.write_text(json.dumps(self.data))


class Server:
    """The steps that are the same for both systems.  Each adds a row to `rows`."""

    def __init__(self, system: System, data: Dataset, rows: Rows) -> None:
        self._system, self._port, self._directory = system, system.port, system.nodes[0].directory
        self._process = system.nodes[0].process
        self._data, self._rows = data, rows
        self.client = partial(system.client, timeout_s=TIMEOUT_S, protocol=2)

    @contextmanager
    def step(self, name: str, keys: int, *, is_probed: bool = True) -> Iterator[None]:
        """Measure a block.  Its CPU time includes the compactions that follow, but its duration doesn't."""
        process, ended = self._process, threading.Event()
        began, used_s = time.monotonic(), machine.cpu_s(process.pid) if process.running else 0
        with ThreadPoolExecutor(1) as pool:
            probe = pool.submit(self._longest_wait_s, ended) if is_probed else None
            try:
                yield
            finally:
                ended.set()
        took_s = time.monotonic() - began
        self._system.wait_until_idle()
        row = {
            "s": took_s,
            "keys/s": keys / took_s,
            "CPU us/key": (machine.cpu_s(process.pid) - used_s) / keys * 1e6,
            "peak MB": machine.peak_resident_bytes(process.pid) / 1e6,
            "disk GB": machine.disk_bytes(self._directory) / 1e9,
        }
        if probe is not None:
            row["longest wait, s"] = probe.result()
        self._rows[name] = row
        click.echo(f"{name}: " + "; ".join(f"{figure:,.2f} {unit}" for unit, figure in row.items()), err=True)

    def _longest_wait_s(self, ended: threading.Event) -> float:
        longest_s = 0.0
        with self.client() as client:
            while not ended.wait(PROBE_S):
                asked = time.monotonic()
                client.get("probe")
                longest_s = max(longest_s, time.monotonic() - asked)
        return longest_s

    def load(self) -> None:
        """Load the keys that are missing, as the stream shows.  The row measures only those."""
        data = self._data
        with self.client() as client:
            first = max(0, client.xlen(STREAM) * data.members.step - RELOADED_KEYS)
            latest = client.xrevrange(STREAM, count=2 * RELOADED_KEYS // data.members.step)
        creations = partial(data.creations, streamed={int(fields[b"user"]) for _, fields in latest})
        with self.step("load", data.keys - first):
            send_all(self._port, map(creations, data.batches(first)))

    def use(self, restart: Callable[[], None]) -> None:
        data, count = self._data, min(SAMPLED_KEYS, self._data.keys)
        with self.step("overwrite", count):
            send_all(self._port, map(data.writes, data.samples(count, PIPELINE)))
        self._process.kill()
        machine.drop_page_cache(self._directory)
        with self.step("restart after kill -9", data.keys, is_probed=False):
            restart()
        machine.drop_page_cache(self._directory)
        with self.step("cold reads", count):
            send_all(self._port, map(data.reads, data.samples(count, PIPELINE)))

    def scan(self) -> None:
        with self.step("scan", self._data.keys):
            for _ in self._scan():
                pass

    def _scan(self, deleted: int = 0, *, is_counted: bool = True) -> Iterator[list[int]]:
        """Yield the numbers of the keys in each page of a SCAN, and check how many are missing."""
        seen, cursor = bytearray(self._data.keys), None
        with self.client() as client:
            while cursor != 0:
                cursor, names = client.scan(cursor or 0, count=PAGE)
                found = [int(name[-10:]) for name in names if name not in (SORTED_SET, STREAM)]
                for number in found:
                    seen[number] += 1
                yield found
        if is_counted:
            expect("The keys that SCAN returned once", seen.count(1), len(seen) - deleted)

    def compare(self) -> None:
        data = self._data
        with self.step("compare every item", data.keys), self.client() as client:
            send_all(self._port, map(data.comparisons, self._scan()))
            expect(
                "The expiring keys", client.info("keyspace")["db0"]["expires"], len(range(0, data.keys, 3))
            )
            members = ((score, name) for name, score in client.zscan_iter(SORTED_SET, count=PAGE))
            scored = map(data.scored, data.members)
            expect("The sorted set's digest", sum(map(hash, members)), sum(map(hash, scored)))
            start, users = b"-", 0
            while entries := client.xrange(STREAM, start, count=PAGE):
                start = b"(" + entries[-1][0]
                users += sum(hash(fields[b"user"] + fields[b"page"]) for _, fields in entries)
            expect("The stream's digest", users, sum(hash(b"%d/home" % each) for each in data.members))

    def delete_half(self, *, is_counted: bool, is_resumed: bool = False) -> None:
        """Delete the older half of the keys as SCAN finds them.  Only redraft scans and counts exactly."""
        count = self._data.keys // 2
        with self.client() as client:
            deleted = self._data.all_keys - client.dbsize() if is_resumed else 0
        pages = self._scan(deleted, is_counted=is_counted)
        older = ([number for number in page if number < count] for page in pages)
        with self.step("delete half", count - deleted), self.client() as client:
            send_all(self._port, map(self._data.deletions, older))
            if is_counted:
                expect("The keys that are left", client.dbsize(), self._data.all_keys - count)

    def copy(self, has_all: Callable[[], bool]) -> None:
        with self.step("new replica", self._data.keys, is_probed=False):
            wait_until(has_all, timeout_s=LATE_S, what="a copy", poll_s=0.2, expected=(redis.RedisError,))

    def back_up(self, command: list[str]) -> None:
        """Take a backup.  There is no other client, for whom it would slow down."""
        with self.step("backup", self._data.keys, is_probed=False):
            subprocess.run(command, cwd=ROOT, check=True)


def kept_node(directory: Path, *flags: str, **options: Any) -> Redraft:
    """Return a `rocksdb` node that keeps its data for a later run."""
    flags += ("--engine", "rocksdb")
    return Redraft(directory, *flags, size=1, keeps_data=True, timeout_s=LATE_S, **options)


def start(node: Redraft, keys: int) -> None:
    """Start a node, which must have so many keys."""
    node.start()
    expect("The keys after the start", node.ask(node.nodes[0], "DBSIZE"), keys)


def measure_loaded(directory: Path, data: Dataset, limits: MemoryLimits, rows: Rows, *, copies: bool) -> None:
    with kept_node(directory / "loaded", limits=limits, spare=1) as node:
        server = Server(node, data, rows)
        if "load" not in rows:
            server.load()
        if "cold reads" not in rows:
            server.use(partial(start, node, data.all_keys))
        if "scan" not in rows:
            server.scan()
        server.back_up([*limits.launcher(), *node.tool("backup", str(directory / "backup"))])
        if copies:
            new = node.join(1)
            node.wait_until_all_serve()
            server.copy(lambda: sum(each.keys for each in node.report(new).groups) >= data.all_keys)


def measure_redraft(
    directory: Path, data: Dataset, limits: MemoryLimits, rows: Rows, *, copies: bool
) -> None:
    """Take the steps that `rows` lacks."""
    if "backup" not in rows:
        measure_loaded(directory, data, limits, rows, copies=copies)
    shutil.rmtree(directory / "loaded", ignore_errors=True)
    backup, restored = directory / "backup", directory / "restored"
    if "restore" not in rows:
        shutil.rmtree(restored, ignore_errors=True)
    with kept_node(restored, "--restore-from", str(backup), limits=limits).stopped() as node:
        server = Server(node, data, rows)
        if "restore" in rows:
            node.start()
        else:
            machine.drop_page_cache(backup)
            with server.step("restore", data.keys, is_probed=False):
                start(node, data.all_keys)
        is_resumed = "compare every item" in rows
        if not is_resumed:
            server.compare()
        server.delete_half(is_counted=True, is_resumed=is_resumed)
    shutil.rmtree(restored)
    shutil.rmtree(backup)


def measure_kvrocks(directory: Path, data: Dataset, limits: MemoryLimits, rows: Rows) -> None:
    flags = ("--rocksdb.block_cache_size", str(limits.limit_bytes // 5_000_000 or 4096))
    with Kvrocks(directory, *flags, limits=limits) as old:
        server = Server(old, data, rows)
        server.load()
        server.use(old.start)
        server.scan()
        with Kvrocks(directory, *flags, limits=limits) as new, new.client() as replica:
            replica.execute_command("SLAVEOF", HOST, old.port)
            server.copy(lambda: replica.xlen(STREAM) == len(data.members))
        server.delete_half(is_counted=False)


def table_of(title: str, rows: Rows) -> Table:
    units = list(dict.fromkeys(unit for row in rows.values() for unit in row))
    table = Table("", *units, title=title)
    for name, row in rows.items():
        table.add_row(name, *(f"{row[unit]:,.2f}" if unit in row else "" for unit in units))
    return table


@click.command()
@click.option("--keys", default="10000000,100000000", show_default=True, callback=numbers)
@click.option("--size", type=click.IntRange(16), default=285, show_default=True, help="Bytes of a value.")
@click.option(
    "--memory", default=2000, show_default=True, help="MB for a process and its page cache; 0: any."
)
@click.option("--cgroup", type=click.Path(path_type=Path), help="The parent of the processes' cgroups.")
@click.option(
    "--small", default=10_000_000, show_default=True, help="More keys get no replica and no Kvrocks."
)
@click.option("--kvrocks/--no-kvrocks", default=True, show_default=True)
@json_option
@click.option(
    "--dir", "parent", type=click.Path(path_type=Path), help="For the data, of a run that can resume."
)
def main(
    *,
    keys: list[int],
    size: int,
    memory: int,
    cgroup: Path | None,
    small: int,
    kvrocks: bool,
    json_path: Path | None,
    parent: Path | None,
) -> None:
    """Measure what large data costs; this needs 2.3 times the data in free disk space."""
    console = machine.console()
    with (
        nullcontext(parent) if parent else tempfile.TemporaryDirectory() as home,
        MemoryLimits(memory * 1_000_000, cgroup) as limits,
    ):
        (directory := Path(home, "large-data").resolve()).mkdir(parents=True, exist_ok=True)
        facts = machine.facts(directory)
        machine.show(console, facts)
        results = {}
        for count in keys:
            data, is_small = Dataset(count, size), count <= small
            systems = {"redraft": partial(measure_redraft, copies=is_small)}
            if kvrocks and is_small:
                systems["Kvrocks"] = partial(measure_kvrocks)
            for name, measure in systems.items():
                title = f"{name}, {count:,} keys, {data.bytes / 1e9:.1f} GB"
                rows = Rows(directory / f"{name}-{count}.json")
                try:
                    if "delete half" not in rows:
                        measure(directory, data, limits, rows)
                finally:
                    results[title] = rows.data
                    console.print(table_of(title, rows))
        shutil.rmtree(directory)
    parameters = {"keys": keys, "size": size, "memory": memory}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": results})


if __name__ == "__main__":
    main()
