"""`python -m benchmarks.resize`: a cluster with more data than memory grows, loses a node, and shrinks.

Three nodes in three zones, each with a memory limit, are filled with values that can't be compressed.  Then
clients at every node read and write skewed keys at a fixed rate (`benchmarks.paced`), and check every reply.
Two nodes join; one of the first three is killed and removed; another node is drained and removed.  A node's
clients leave it just before it stops.  Each step lasts until the controller has nothing left to do.

With `--kill-leaders`, a leader that has sent a part of a snapshot gets kill -9 and is restarted, while the
cluster grows or shrinks.  Its clients move only after the kill.  The step that has already lost a node is
spared, because groups would lose their majority.  Requests that fail around a kill are counted and allowed.

Exits with 1 if another request has failed, a value is wrong, a node has died, the replicas' digests differ,
or the settled cluster is not calm.  That happens on a virtual machine whose host steals CPU time.  With
`--kill-leaders` it also does if no leader was killed, or the kills made a step send far too much.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
import redis
from rich.console import Console
from rich.table import Table

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.fill import fill_at_once
from benchmarks.paced import aim, start_writer, summary
from benchmarks.paired import Zones, open_zones, zone_options
from benchmarks.results import write_json
from redraft.storage.stores.registry import STORES
from tests.support.cluster.harness import READY_S, ROOT, Node, connect, server_environment
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until

SLOWEST_BYTES_PER_S = 1_000_000
"""A step that is slower than this, after two minutes of grace, has failed."""
REST_S = 12.0
"""A step is over when nothing has moved or been planned for this long.  That time does not count."""
POLL_S = 0.5
ZONES, NODES_MAX = 3, 5
CONNECTIONS = 16
BASELINE_TRIES = 5
STOLEN_PERCENT_MAX = 3.0
KILLED_SHARES = 0.25, 0.9
"""A leader is killed when the share of a snapshot that it has sent lies between these."""
DOWN_S = 2.0
SENT_RATIO_MAX = 1.5
"""The most bytes that a step with kills may send for each byte of its new replicas."""
IN_FLIGHT_S = 5.0
"""A request that was due this long before a kill may still fail because of it."""
INSTALLED = re.compile(r"group ([1-9]\d*): installed the snapshot of entry \d+, with (\d+) bytes")


class ZonedCluster:
    """Nodes that take the zones in turn.  They are killed when `stack` is closed."""

    def __init__(
        self, directory: Path, zones: Zones, limits: MemoryLimits, settings: dict[str, str], stack: ExitStack
    ) -> None:
        self.directory, self._zones, self._limits, self._stack = directory, zones, limits, stack
        self._settings = settings | {
            "REDRAFT_CLUSTER_SECRET": os.urandom(16).hex(),
            "REDRAFT_PROTECTED_MODE": "no",
        }
        first = free_client_port(NODES_MAX)
        self._ports = range(first, first + NODES_MAX)
        self.nodes: list[Node] = []
        self._received: dict[tuple[int, int], int] = {}
        """Maps (node, incarnation) to the bytes of snapshots that it had received when it was last asked."""
        self._created_bytes = 0
        self._counted: Counter[Path] = Counter()
        """The length of the part of each log whose new replicas have been counted."""
        self.add(ZONES, "--cluster", ",".join(map(self.address, range(ZONES))))

    def address(self, number: int) -> str:
        return f"{self._zones.of(number).host}:{self._ports[number]}"

    @property
    def living(self) -> list[Node]:
        return [node for node in self.nodes if node.living]

    def add(self, count: int, *flags: str) -> None:
        for number in range(len(self.nodes), len(self.nodes) + count):
            zone = self._zones.of(number)
            new = Machine(
                self.directory,
                self._ports[number],
                *(*flags, "--locality", f"zone={number % ZONES}"),
                number=number,
                host=zone.host,
                launcher=[*self._limits.launcher(), *zone.server],
                settings=self._settings,
            )
            self._stack.enter_context(new).start(None)
            self.nodes.append(new.node)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        wait_until(
            lambda: all(ask(node, "STATUS")["ready"] for node in self.living),
            timeout_s=READY_S,
            what="all nodes are ready",
            poll_s=POLL_S,
            expected=(redis.RedisError,),
        )
        self.check()

    def status(self, node: Node) -> Any:
        """Return a node's status, and note what it has received, which a kill would make it forget."""
        status = ask(node, "STATUS")
        self._received[node.number, status["incarnation"]] = status["snapshot_bytes_received"]
        return status

    def copies(self) -> Counter[str]:
        """Return what has been copied so far.  A replica installed twice between calls counts once."""
        for node in self.living:
            self.status(node)
        logs = {path: path.read_text() for path in self.directory.glob("*.log")}
        for path, log in logs.items():
            installed = dict(INSTALLED.findall(log, self._counted[path]))
            self._created_bytes += sum(map(int, installed.values()))
            self._counted[path] = len(log)
        return Counter(
            sent_bytes=sum(self._received.values()),
            created_bytes=self._created_bytes,
            restarts=sum(log.count(" starts over: ") for log in logs.values()),
        )

    def check(self) -> None:
        for node in self.nodes:
            node.process.check()
            if "Traceback (most recent call last)" in (tail := node.process.tail()):
                raise click.ClickException(tail)


class Drill:
    """The steps on one cluster.  Each adds a row to `rows`."""

    def __init__(
        self, cluster: ZonedCluster, keys: int, size: int, rest_s: float, console: Console, *, kill_s: float
    ) -> None:
        self._kill_s = kill_s
        self._kills: list[tuple[float, float]] = []
        """When each leader was killed, and when its clients were back."""
        self._kill_leader: Callable[[Node | None], None] = lambda _spared: None
        self._rest_s = rest_s
        self._cluster = cluster
        self._keys = keys
        self._size = size
        self._console = console
        self._timeout_s = 120 + keys * size / SLOWEST_BYTES_PER_S
        self._at = cluster.nodes[0]
        self.rows: list[dict[str, Any]] = []

    def run(self, rate: float, calm_s: float, calm_ms: float) -> None:
        """Take all steps; raises ClickException if anything is wrong."""
        at = self._at
        self._step("fill", lambda: fill_at_once([at.port] * CONNECTIONS, self._keys, self._size, at.host))
        with start_writer("0-16383", rate, self._keys, self._size, "--reads=0.5", "--skewed") as load:
            self._aim(load)
            self._step("after the fill", partial(self._settle, calm_s))
            calm = self._baseline(calm_s)
            with self._killing_leaders(load):
                self._step("grow to five", partial(self._grow, load))
            self._step("lose one", partial(self._lose, load))
            with self._killing_leaders(load):
                self._step("shrink to three", partial(self._shrink, load))
            seen = json.loads(load.communicate(b"\n")[0])
        for row in (calm, *self.rows[1:]):
            row |= summary([took_ms for due, took_ms in seen["rows"] if row["began"] <= due <= row["ended"]])
            row["failed"] = sum(row["began"] <= due <= row["ended"] for due in seen["failures"])
            row["p99_ratio"] = row["p99_ms"] / calm["p99_ms"]
        self._console.print(table_of(self.rows))  # The digests take long.
        self._step("compare digests, without load", lambda: self._admin("digest"))
        with connect(at.port, host=at.host) as client:
            missing = self._keys - client.dbsize()
        unexplained = sum(
            not any(began - IN_FLIGHT_S <= due <= ended for began, ended in self._kills)
            for due in seen["failures"]
        )
        self._console.print(
            f"Failed requests: {seen['errors']}, {unexplained} of them not around a kill.", highlight=False
        )
        if unexplained or seen["wrong"] or missing:
            raise click.ClickException(
                f"Failures: {unexplained}. Keys with wrong values: {seen['wrong'][:9]}. Missing: {missing}."
            )
        if self._kill_s and not self._kills:
            raise click.ClickException("No transfer lasted long enough for its leader to be killed.")
        for row in self.rows:
            if row["kills"] and row["sent_bytes"] > SENT_RATIO_MAX * row["created_bytes"]:
                raise click.ClickException(f"The step '{row['step']}' has copied replicas more than once.")
        if calm["p99_ms"] > calm_ms:
            raise click.ClickException(f"The settled cluster is not calm: p99 is {calm['p99_ms']:.0f} ms.")

    def _baseline(self, calm_s: float) -> dict[str, Any]:
        """Measure the settled cluster, and do so again if the host has stolen CPU time meanwhile."""
        for _ in range(BASELINE_TRIES):
            row = self._step("settled", partial(time.sleep, calm_s))
            if row["stolen_percent"] <= STOLEN_PERCENT_MAX:
                break
        return row

    def _aim(self, load: subprocess.Popen[bytes], without: Node | None = None) -> None:
        aim(
            load, (self._cluster.address(node.number) for node in self._cluster.living if node is not without)
        )

    @contextmanager
    def _killing_leaders(self, load: subprocess.Popen[bytes]) -> Iterator[None]:
        spare_all = self._kill_leader
        if self._kill_s:
            self._kill_leader = partial(self._kill_sender, load)
        yield
        self._kill_leader = spare_all

    def _kill_sender(self, load: subprocess.Popen[bytes], spared: Node | None) -> None:
        """Kill and restart a leader in the middle of a transfer, if there is one and a kill is due."""
        if self._kills and time.monotonic() < self._kills[-1][1] + self._kill_s:
            return
        cluster = self._cluster
        victim = next(
            (node for node in cluster.living if node is not spared and is_sending(cluster.status(node))), None
        )
        if victim is not None:
            began = time.monotonic()
            victim.process.kill()
            self._aim(load)
            time.sleep(DOWN_S)
            victim.process.start()
            cluster.wait_until_ready()
            self._aim(load)
            self._kills.append((began, time.monotonic()))

    def _settle(self, least_s: float) -> None:
        time.sleep(least_s)
        wait_until(
            lambda: not any(ask(node, "STATUS")["operations"] for node in self._cluster.nodes),
            timeout_s=self._timeout_s,
            what="the end of the compactions",
            poll_s=POLL_S,
        )

    def _grow(self, load: subprocess.Popen[bytes]) -> None:
        self._cluster.add(NODES_MAX - ZONES, "--join", self._cluster.address(0))
        self._aim(load)

        def all_have_replicas() -> bool:
            self._kill_leader(None)
            groups = ask(self._at, "STATUS")["groups"]
            return len({voter for group in groups for voter in group["voters"]}) == NODES_MAX

        wait_until(all_have_replicas, timeout_s=self._timeout_s, what="new nodes get replicas", poll_s=POLL_S)

    def _lose(self, load: subprocess.Popen[bytes]) -> None:
        lost = self._cluster.nodes[1]
        node_id = self._cluster.status(lost)["node"]
        self._aim(load, without=lost)
        lost.process.kill()
        self._admin("node", "remove", str(node_id))

    def _shrink(self, load: subprocess.Popen[bytes]) -> None:
        leaving = self._cluster.nodes[3]
        node_id = ask(leaving, "STATUS")["node"]
        self._admin("node", "drain", str(node_id), meanwhile=partial(self._kill_leader, self._at))
        self._aim(load, without=leaving)
        self._admin("node", "remove", str(node_id))
        leaving.process.wait()

    def _step(self, name: str, begin: Callable[[], None]) -> dict[str, Any]:
        began, stolen_s = time.monotonic(), machine.stolen_s()
        before, kills = self._cluster.copies(), len(self._kills)
        begin()
        ended = self._wait_for_rest(name)
        living = self._cluster.living
        row = {
            "step": name,
            "began": began,
            "ended": ended,
            "stolen_percent": 100 * (machine.stolen_s() - stolen_s) / (time.monotonic() - began),
            "groups": len(ask(living[0], "STATUS")["groups"]),
            "disk_bytes": [machine.disk_bytes(node.directory) for node in living],
            "peak_bytes": max(machine.peak_resident_bytes(node.process.pid) for node in living),
            "kills": len(self._kills) - kills,
            **{name: count - before[name] for name, count in self._cluster.copies().items()},
        }
        self.rows.append(row)
        self._console.print(f"{name}: {ended - began:.0f} s", highlight=False)
        return row

    def _wait_for_rest(self, name: str) -> float:
        """Return when the cluster was last busy."""
        busy_at = time.monotonic()

        def has_rested() -> bool:
            nonlocal busy_at
            if self._is_busy():
                busy_at = time.monotonic()
            return time.monotonic() - busy_at > self._rest_s

        wait_until(has_rested, timeout_s=self._timeout_s, what=f"the end of '{name}'", poll_s=POLL_S)
        return busy_at

    def _is_busy(self) -> bool:
        self._cluster.check()
        self._kill_leader(None)
        status = ask(self._at, "STATUS")
        if status["moves"] or any(group["moving"] for group in status["groups"]):
            return True
        reports = [ask(node, "CONTROLLER") for node in self._cluster.living]
        return not any(report["decides"] and not report["plan"] and not report["held"] for report in reports)

    def _admin(self, *words: str, meanwhile: Callable[[], None] = lambda: None) -> None:
        command = [sys.executable, "-m", "redraft", *words, "--at", self._cluster.address(0)]
        with (
            tempfile.TemporaryFile("w+") as output,
            subprocess.Popen(
                command, cwd=ROOT, env=server_environment(), stdout=output, stderr=output
            ) as running,
        ):

            def has_ended() -> bool:
                meanwhile()
                return running.poll() is not None

            try:
                wait_until(has_ended, timeout_s=self._timeout_s, what=" ".join(words), poll_s=POLL_S)
            finally:
                running.kill()
            if running.returncode:
                output.seek(0)
                raise click.ClickException(f"redraft {' '.join(words)}: {output.read()}")


def is_sending(status: Any) -> bool:
    """Return whether a node leads a group, and is in the middle of sending its snapshot."""
    least, most = KILLED_SHARES
    return any(
        least * size < sent < most * size
        for group in status["groups"]
        if group["role"] == "leader"
        for sent, size in group["snapshot_sending"].values()
    )


def ask(node: Node, subcommand: str) -> Any:
    """Return the JSON with which a node answers a subcommand of REDRAFT."""
    with connect(node.port, host=node.host) as client:
        return json.loads(client.execute_command("REDRAFT", subcommand))


def table_of(rows: list[dict[str, Any]]) -> Table:
    """Return the steps as a table; there are no latencies if the drill did not reach its end."""
    headings = (
        "s",
        "p50 ms",
        "p99 ms",
        "p99 / before",
        "longest ms",
        "CPU stolen, %",
        "groups",
        "GB on each disk",
        "peak MB",
        "kills",
        "failed requests",
        "MB sent",
        "MB of new replicas",
        "restarts",
    )
    table = Table("step", *headings)
    for row in rows:
        table.add_row(
            row["step"],
            f"{row['ended'] - row['began']:.0f}",
            *(
                f"{row[name]:.1f}" if name in row else ""
                for name in ("p50_ms", "p99_ms", "p99_ratio", "longest_ms", "stolen_percent")
            ),
            str(row["groups"]),
            " ".join(f"{size / 1e9:.1f}" for size in row["disk_bytes"]),
            f"{row['peak_bytes'] / 1e6:.0f}",
            str(row["kills"]),
            str(row.get("failed", "")),
            f"{row['sent_bytes'] / 1e6:.0f}",
            f"{row['created_bytes'] / 1e6:.0f}",
            str(row["restarts"]),
        )
    return table


@click.command()
@click.option("--engine", type=click.Choice(list(STORES)), default="rocksdb", show_default=True)
@click.option("--megabytes", default=8000, show_default=True, help="Of values on each of the first nodes.")
@click.option("--size", default=1900, show_default=True, help="Bytes of a value.")
@click.option(
    "--memory", default=2000, show_default=True, help="MB for each node, page cache included; 0: any."
)
@click.option("--cgroup", type=click.Path(path_type=Path), help="The parent of the nodes' cgroups.")
@click.option("--rate", default=500.0, show_default=True, help="Requests in a second; half of them are SETs.")
@click.option("--calm", default=30.0, show_default=True, help="Seconds of load before the first change.")
@click.option("--calm-ms", default=50.0, show_default=True, help="The highest p99 of a settled cluster.")
@zone_options
@click.option("--rest", default=REST_S, show_default=True, help="Idle seconds that end a step.")
@click.option(
    "--kill-leaders", default=0.0, metavar="SECONDS", help="Kill a sending leader at most this often."
)
@click.option("--set", "changes", multiple=True, metavar="NAME=VALUE", help="A setting of the nodes.")
@click.option("--logs", type=click.Path(path_type=Path), help="Keep the nodes' logs in this directory.")
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write everything measured there.")
@click.option("--dir", "parent", type=click.Path(path_type=Path), help="For the data; default: temporary.")
def main(
    engine: str,
    megabytes: int,
    size: int,
    memory: int,
    cgroup: Path | None,
    rate: float,
    calm: float,
    calm_ms: float,
    loopback: bool,
    rtt_ms: float,
    sync_ms: float,
    rest: float,
    kill_leaders: float,
    changes: tuple[str, ...],
    logs: Path | None,
    json_path: Path | None,
    parent: Path | None,
) -> None:
    """Time to grow, repair and shrink a cluster under load; needs six times the data in free disk space."""
    console = machine.console()
    parent = parent or Path(tempfile.gettempdir())
    facts = machine.facts(parent)
    machine.show(console, facts)
    pairs = (change.partition("=") for change in (f"engine={engine}", *changes))
    settings = {f"REDRAFT_{name.upper().replace('-', '_')}": value for name, _, value in pairs}
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        MemoryLimits(memory * 1_000_000, cgroup) as limits,
        open_zones(loopback, rtt_ms, sync_ms) as zones,
        ExitStack() as stack,
    ):
        console.print(zones.name, highlight=False)
        cluster = ZonedCluster(Path(directory), zones, limits, settings, stack)
        drill = Drill(cluster, megabytes * 1_000_000 // size, size, rest, console, kill_s=kill_leaders)
        try:
            drill.run(rate, calm, calm_ms)
        finally:
            console.print(table_of(drill.rows))
            if logs is not None:
                logs.mkdir(parents=True, exist_ok=True)
                for log in cluster.directory.glob("*.log"):
                    (logs / log.name).write_bytes(log.read_bytes())
    parameters = {
        "megabytes": megabytes,
        "size": size,
        "memory": memory,
        "rate": rate,
        "kill_leaders": kill_leaders,
        "settings": settings,
    }
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": drill.rows})


if __name__ == "__main__":
    main()
