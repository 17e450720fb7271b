"""`python -m benchmarks.sick_nodes`: what the clients of healthy nodes see while one node half works.

Three nodes in three zones use `rocksdb`, with more data than they can cache.  A client at each healthy node
sends writes, reads and scripts.  The run fails if one gets an error or waits for five seconds.  Needs root.

With local reads, the sick node has a reader too, so a sick follower holds a lease.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

import click
import redis

from benchmarks import machine
from benchmarks.load import Route
from benchmarks.options import json_option
from benchmarks.results import write_json
from benchmarks.systems import LOCAL_READS, NODES, Redraft
from benchmarks.zones import LOOPBACK, Zones, open_zones, zone_options
from redraft.commands.errors import LEADER_WENT_SILENT
from tests.support.cluster.harness import connect
from tests.support.cluster.namespaces import ip

FLAGS: Final = ("--engine", "rocksdb", "--memory-budget", "32mb", "--groups", "1", "--controller", "no")
KEYS, VALUE_BYTES = 6000, 10_000
WAIT_S_MAX: Final = 5.0
SLOW_S: Final = 0.1
PAUSE_S: Final = 0.02
RUNNING_S, STOPPED_S = 0.005, 0.195
"""A starved process gets 2.5% of a core, in the way that a CPU quota hands it out."""


class Patient:
    """The node in one zone.  Each method makes it sick for `seconds`."""

    def __init__(self, cluster: Redraft, zone: int, switches: Path, seconds: float) -> None:
        self._cluster, self._zone, self._switches, self._seconds = cluster, zone, switches, seconds
        self._node = cluster.nodes[zone]

    def hang(self, kind: str) -> None:
        switch = self._switches / str(self._zone) / kind
        switch.touch()
        time.sleep(self._seconds)
        switch.unlink()

    def starve(self) -> None:
        end_s = time.monotonic() + self._seconds
        while time.monotonic() < end_s:
            for number, duration_s in ((signal.SIGSTOP, STOPPED_S), (signal.SIGCONT, RUNNING_S)):
                os.kill(self._node.process.pid, number)
                time.sleep(duration_s)

    def pause(self) -> None:
        os.kill(self._node.process.pid, signal.SIGSTOP)
        time.sleep(self._seconds)
        os.kill(self._node.process.pid, signal.SIGCONT)

    def kill(self) -> None:
        self._node.process.kill()
        time.sleep(self._seconds)
        self._cluster.launch(self._node)

    def cut_off(self) -> None:
        ip(f"link set link{self._zone} down")
        time.sleep(self._seconds)
        ip(f"link set link{self._zone} up")

    def lose_packets(self) -> None:
        os.kill(self._cluster.zones.wire_pid, signal.SIGRTMIN + self._zone)
        time.sleep(self._seconds)
        os.kill(self._cluster.zones.wire_pid, signal.SIGRTMIN + self._zone)


SICKNESSES: Final[dict[str, Callable[[Patient], None]]] = {
    **{kind: partial(Patient.hang, kind=kind) for kind in ("syncs", "writes", "reads")},
    "cpu": Patient.starve,
    "link": Patient.lose_packets,
}
FAILURES: Final[dict[str, Callable[[Patient], None]]] = {
    "kill": Patient.kill,
    "pause": Patient.pause,
    "cut": Patient.cut_off,
}
"""The rows that run only if they are named."""


@contextmanager
def with_hung_disks(zones: Zones) -> Iterator[tuple[Zones, Path]]:
    """Preload `hung_disk.c` into the servers, and yield the directory that has its switches for each zone."""
    with tempfile.TemporaryDirectory() as folder:
        source, library = Path(__file__).with_name("hung_disk.c"), f"{folder}/hung_disk"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        members = []
        for number, zone in enumerate(zones.members):
            Path(folder, str(number)).mkdir()
            *launcher, preload = zone.server
            variables = preload.replace("=", f"={library}:", 1), f"HUNG_DISK={folder}/{number}"
            members.append(replace(zone, server=(*launcher, *variables)))
        yield replace(zones, members=tuple(members)), Path(folder)


def has_lease(cluster: Redraft, zone: int) -> bool:
    """Return whether the node in a zone leads the group, or holds a read lease."""
    (group,) = cluster.report(cluster.leader_of("counter")).groups
    return cluster.report(cluster.nodes[zone]).node in {group.leader, *group.lease_holders}


def use(route: Route, is_over: threading.Event, waits_s: list[float], errors: list[str]) -> None:
    """Send one request after another, and record how each has fared."""
    with connect(route.port, host=route.host) as client:
        while not is_over.wait(PAUSE_S):
            key, began_s = random.randrange(KEYS), time.monotonic()
            script = "EVAL", "return redis.call('INCR', KEYS[1])", 1, "counter"
            try:
                client.execute_command(*random.choice([("APPEND", key, "x"), ("GET", key), script]))
            except redis.RedisError as error:
                errors.append(str(error))
            waits_s.append(time.monotonic() - began_s)


def read(route: Route, has_read: threading.Event, is_over: threading.Event) -> None:
    """Keep reading at the sick node, whether it answers or not."""
    while not is_over.wait(PAUSE_S):
        with suppress(redis.RedisError), connect(route.port, host=route.host, timeout_s=1.0) as client:
            client.exists("counter")
            has_read.set()


def measure(
    cluster: Redraft, zone: int, make_sick: Callable[[], None], *, has_reader: bool
) -> tuple[list[float], list[str]]:
    """Return the waits and the errors of the clients outside a zone."""
    is_over, waits_s, errors = threading.Event(), list[float](), list[str]()
    routes = cluster.entrances(without=cluster.nodes[zone])
    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(use, route, is_over, waits_s, errors) for route in routes]
        try:
            if has_reader:
                has_read = threading.Event()
                clients.append(threads.submit(read, cluster.route(cluster.nodes[zone]), has_read, is_over))
                cluster.wait_until(has_read.is_set, "a read")
                cluster.wait_until(partial(has_lease, cluster, zone), "a lease")
            make_sick()
        finally:
            is_over.set()
        for client in clients:
            client.result()
    return waits_s, errors


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice([*SICKNESSES, *FAILURES]))
@click.option("--seconds", default=10.0, type=click.FloatRange(1), show_default=True, help="Of each row.")
@click.option("--local-reads", is_flag=True, help="Set read_mode to local.")
@json_option
@zone_options
def main(
    names: tuple[str, ...], seconds: float, local_reads: bool, json_path: Path | None, **network: Any
) -> None:
    failed, results = [], []
    with open_zones(**network) as plain:
        if plain is LOOPBACK:
            raise click.ClickException("This benchmark needs zones.")
        with (
            with_hung_disks(plain) as (zones, switches),
            Redraft(switches, *FLAGS, *LOCAL_READS * local_reads, zones=zones) as cluster,
        ):
            with cluster.client() as client:
                for first in range(0, KEYS, 50):
                    client.mset({key: os.urandom(VALUE_BYTES) for key in range(first, first + 50)})
            click.echo(f"| Sickness | At | Longest wait | Median | Requests | Over {SLOW_S} s | Errors |")
            click.echo("| --- " * 7 + "|")
            for name in names or SICKNESSES:
                for offset, role in enumerate(("the leader", "a follower")):
                    cluster.pin_leaders(spread=True)
                    zone = (cluster.leader_of("counter").number + offset) % NODES
                    patient = Patient(cluster, zone, switches, seconds)
                    make_sick = partial((SICKNESSES | FAILURES)[name], patient)
                    waits_s, errors = measure(cluster, zone, make_sick, has_reader=local_reads)
                    figures = f"{max(waits_s):.2f} s | {median(waits_s) * 1000:.0f} ms | {len(waits_s)}"
                    figures += f" | {sum(each > SLOW_S for each in waits_s)}"
                    click.echo(f"| {name} | {role} | {figures} | {len(errors)} |")
                    results.append({"case": name, "at": role, "longest_s": max(waits_s)})
                    if name in FAILURES and role == "the leader":
                        # A script may be what stopped its leader, so it is refused instead of being repeated.
                        errors = [each for each in errors if each not in LEADER_WENT_SILENT.decode()]
                    if errors or max(waits_s) >= WAIT_S_MAX:
                        failed.append(" ".join([name, "at", role, *errors[:1]]))
    facts = machine.facts(Path(tempfile.gettempdir()))
    write_json(json_path, {"machine": facts, "parameters": {"seconds": seconds}, "results": results})
    if failed:
        raise click.ClickException("These rows failed: " + "; ".join(failed))


if __name__ == "__main__":
    main()
