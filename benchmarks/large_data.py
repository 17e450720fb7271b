"""`python -m benchmarks.large_data`: the engine `rocksdb` with more data than cache, beside Kvrocks.

For each size, one server is filled with values that can't be compressed, read, restarted without its page
cache, and copied to a second one.  Then redraft's two nodes split their group, migrate slots, and delete
everything.  Each function here measures one thing, and returns its rows of the table.
"""

from __future__ import annotations

import random
import socket
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import click
import hiredis
import redis
from rich.table import Table

from benchmarks import machine
from benchmarks.compare import numbers
from benchmarks.fill import fill_at_once, key, noise
from benchmarks.load import HOST, LoadError
from benchmarks.resize import ask
from benchmarks.results import write_json
from benchmarks.systems import Kvrocks, settings_of_checkout
from redraft.accel.scan import key_slot
from tests.support import resources
from tests.support.cluster.harness import Cluster, connect
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import DeadlineError, wait_until

Rows = dict[str, float]

CONNECTIONS = 4
PIPELINE = 64
GET_PIPELINES = 200
"""For each connection."""
COLD_KEYS = 3000
COLD_ROUNDS = 5
SPLIT_SLOTS = range(14336, 16384)
WRITTEN_KEYS = 40_000
LATE_S = 600.0
FREEING_S = 60.0
"""After this long, the time to free disk space counts as infinite."""
FREED = 0.1
"""Disk space is free when this part of it is left."""
IDLE_CORES = 0.1
"""A server that uses less than this has finished its compactions."""


class Data:
    """So many keys with values of one size."""

    def __init__(self, megabytes: int, size: int) -> None:
        self.size = size
        self.keys = megabytes * 1_000_000 // size
        self.bytes = self.keys * (len(key(0)) + size)

    def sample(self, count: int) -> list[int]:
        """Return the numbers of some keys."""
        return random.sample(range(self.keys), min(count, self.keys))


def cpu_s(process: Process) -> float:
    return resources.usage(process.pid).cpu_s


def wait_until_idle(process: Process) -> None:
    used = [float("-inf")]

    def is_idle() -> bool:
        used.append(cpu_s(process))
        return used[-1] - used[-2] < IDLE_CORES

    wait_until(is_idle, timeout_s=LATE_S, what=f"{process.name} is idle", poll_s=1.0)


def seconds_until(condition: Callable[[], bool], what: str, timeout_s: float = LATE_S) -> float:
    began = time.monotonic()
    wait_until(condition, timeout_s=timeout_s, what=what, poll_s=0.05, expected=(redis.RedisError,))
    return time.monotonic() - began


def fill(process: Process, port: int, data: Data) -> Rows:
    """Write all keys.  The compactions that this causes count too."""
    before = cpu_s(process)
    fill_at_once([port] * CONNECTIONS, data.keys, data.size)
    wait_until_idle(process)
    return {
        "CPU for a new key, us": (cpu_s(process) - before) / data.keys * 1e6,
        "bytes written per byte": machine.written_bytes(process.pid) / data.bytes,
    }


def read_uniformly(process: Process, port: int, directory: Path, data: Data) -> Rows:
    """GET random keys: with all files in the page cache, and beginning with none."""

    def read() -> None:
        with (
            socket.create_connection((HOST, port), LATE_S) as connection,
            connection.makefile("rb") as replies,
        ):
            for _ in range(GET_PIPELINES):
                chosen = data.sample(PIPELINE)
                connection.sendall(b"".join(hiredis.pack_command((b"GET", key(each))) for each in chosen))
                for each in chosen:
                    if replies.readline()[:1] != b"$" or replies.read(data.size + 2)[:-2] != noise(
                        each, data.size
                    ):
                        raise LoadError(f"{key(each)!r} has a wrong value.")

    def cpu_us(prepare: Callable[[Path], None]) -> float:
        prepare(directory)
        before = cpu_s(process)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            for reader in [pool.submit(read) for _ in range(CONNECTIONS)]:
                reader.result()
        return (cpu_s(process) - before) / (CONNECTIONS * GET_PIPELINES * PIPELINE) * 1e6

    return {
        "CPU for a GET from the page cache, us": cpu_us(machine.fill_page_cache),
        "CPU for a GET from the disk, us": cpu_us(machine.drop_page_cache),
        "peak memory so far, MB": machine.peak_resident_bytes(process.pid) / 1e6,
    }


def read_cold(port: int, directory: Path, data: Data) -> Rows:
    """MGET keys from the disk, while another client reads one key again and again."""
    times, waits = [], []
    for _ in range(COLD_ROUNDS):
        # New connections each time: two may happen to share one of Kvrocks's threads.
        with connect(port) as other, connect(port) as client, ThreadPoolExecutor(1) as pool:
            other.get(key(0))
            machine.drop_page_cache(directory)
            began, longest = time.monotonic(), 0.0
            values = pool.submit(client.mget, [key(each) for each in data.sample(COLD_KEYS)])
            while not values.done():
                asked = time.monotonic()
                other.get(key(0))
                longest = max(longest, time.monotonic() - asked)
                time.sleep(0.002)
            if None in values.result():
                raise LoadError("A key is missing.")
            times.append(time.monotonic() - began)
            waits.append(longest)
    return {
        "a cold MGET, ms": statistics.median(times) * 1000,
        "another client's longest GET meanwhile, ms": statistics.median(waits) * 1000,
    }


def copy(has_all: Callable[[], bool], old: Path, new: Path, data: Data) -> Rows:
    """Wait for a new replica, and watch the disk space of both servers."""
    before = machine.disk_bytes(old)
    largest = [0, 0]

    def is_done() -> bool:
        largest[:] = map(max, largest, (machine.disk_bytes(old), machine.disk_bytes(new)))
        return has_all()

    return {
        "a new replica, MB/s": data.bytes / 1e6 / seconds_until(is_done, "the new replica has all keys"),
        "more disk space at the sender, MB": (largest[0] - before) / 1e6,
        "disk space at the receiver, MB": largest[1] / 1e6,
    }


def move_slots(cluster: Cluster, data: Data) -> Rows:
    """Split an eighth of the slots off, migrate them back, and compare that with a client's writes."""
    at = cluster.nodes[0]
    slots = f"{SPLIT_SLOTS[0]}-{SPLIT_SLOTS[-1]}"
    moved = [number for number in range(data.keys) if key_slot(key(number)) in SPLIT_SLOTS]
    with connect(at.port) as client:

        def change(*words: object) -> float:
            began = time.monotonic()
            client.execute_command("REDRAFT", *words)
            seconds_until(lambda: not ask(at, "STATUS")["moves"], f"the end of {words[0]}")
            if client.get(key(moved[0])) != noise(moved[0], data.size):
                raise LoadError("A key that has moved is wrong.")
            return time.monotonic() - began

        split_s = change("SPLIT-GROUP", 1, "SLOTS", slots)
        wait_until_idle(at.process)
        migration_s = change("MOVE-SLOTS", slots, 1)
    wait_until_idle(at.process)
    began = time.monotonic()
    fill_at_once([at.port] * CONNECTIONS, WRITTEN_KEYS, data.size)
    return {
        "a split, s": split_s,
        "a migration, keys/s": len(moved) / migration_s,
        "pipelined SETs, keys/s": WRITTEN_KEYS / (time.monotonic() - began),
    }


def free_space(port: int, directory: Path, data: Data) -> Rows:
    """Delete all keys, and wait for their disk space."""
    with connect(port) as client:
        client.flushall()
    took_s = float("inf")
    with suppress(DeadlineError):
        took_s = seconds_until(lambda: machine.disk_bytes(directory) < data.bytes * FREED, "space", FREEING_S)
    return {"disk space back after FLUSHALL, s": took_s}


def measure_redraft(parent: Path, data: Data, memory: int, checkout: Path | None) -> Rows:
    settings = {"REDRAFT_ENGINE": "rocksdb", "REDRAFT_ENGINE_MEMORY_BYTES": f"{memory}mb"}
    settings |= settings_of_checkout(checkout) if checkout else {}
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        Cluster(Path(directory), size=1, groups=1, settings=settings) as cluster,
    ):
        old = cluster.nodes[0]
        rows = fill(old.process, old.port, data) | read_uniformly(old.process, old.port, old.directory, data)
        cluster.terminate(old)
        cluster.restart(old)
        rows |= read_cold(old.port, old.directory, data)
        began = time.monotonic()
        new = cluster.join(old, wait=False)
        wait_until(lambda: ask(new, "STATUS"), timeout_s=LATE_S, what="a start", expected=(redis.RedisError,))
        rows["start of a node, s"] = time.monotonic() - began
        rows |= copy(
            lambda: ask(new, "STATUS")["groups"][0].get("keys") == data.keys,
            old.directory,
            new.directory,
            data,
        )
        seconds_until(lambda: not ask(old, "STATUS")["groups"][0]["moving"], "the new replica votes")
        return rows | move_slots(cluster, data) | free_space(old.port, old.directory / "engine", data)


def measure_kvrocks(parent: Path, data: Data, memory: int) -> Rows:
    flags = ("--rocksdb.block_cache_size", str(64 + memory))
    with Kvrocks(parent, flags) as old, Kvrocks(parent, flags) as new, connect(new.port(0)) as replica:
        (process,), port = old.processes, old.port(0)
        rows = fill(process, port, data) | read_uniformly(process, port, old.directory, data)
        process.stop()
        old.again()
        rows |= read_cold(port, old.directory, data)
        replica.execute_command("SLAVEOF", HOST, port)
        probes = [key(number) for number in (0, data.keys // 2, data.keys - 1)]
        return rows | copy(lambda: None not in replica.mget(probes), old.directory, new.directory, data)


@click.command()
@click.option(
    "--megabytes", default="200,2000", show_default=True, callback=numbers, help="The data's sizes."
)
@click.option("--size", default=1900, show_default=True, help="Bytes of a value.")
@click.option("--memory", default=22, show_default=True, help="MB for engine_memory_bytes.")
@click.option("--kvrocks/--no-kvrocks", default=True, show_default=True)
@click.option("--before", type=click.Path(path_type=Path), help="Also measure this checkout, built in place.")
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write everything measured there.")
@click.option("--dir", "parent", type=click.Path(path_type=Path), help="For the data; default: temporary.")
def main(
    megabytes: list[int],
    size: int,
    memory: int,
    kvrocks: bool,
    before: Path | None,
    json_path: Path | None,
    parent: Path | None,
) -> None:
    """What large data costs, and how fast it moves; needs six times the data in free disk space."""
    console = machine.console()
    parent = parent or Path(tempfile.gettempdir())
    facts = machine.facts(parent)
    machine.show(console, facts)
    columns: dict[str, Rows] = {}
    for each in megabytes:
        data = Data(each, size)
        with console.status(f"{each} MB"):
            columns[f"redraft, {each} MB"] = measure_redraft(parent, data, memory, None)
            if before is not None:
                columns[f"before, {each} MB"] = measure_redraft(parent, data, memory, before)
            if kvrocks:
                columns[f"Kvrocks, {each} MB"] = measure_kvrocks(parent, data, memory)
    parameters = {"megabytes": megabytes, "size": size, "memory": memory}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": columns})
    table = Table("", *columns)
    for name in next(iter(columns.values())):
        table.add_row(name, *(f"{rows[name]:,.1f}" if name in rows else "" for rows in columns.values()))
    console.print(table)


if __name__ == "__main__":
    main()
