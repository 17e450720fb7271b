"""`python -m benchmarks.resize`: a cluster with more data than memory grows, loses a node, and shrinks.

Three nodes, each with a memory limit, are filled with values that can't be compressed.  Then clients at two
of them read and write skewed keys at a fixed rate (`benchmarks.paced`), and check every reply.  Two nodes
join; one of the first three is killed and removed; another node is drained and removed.  Each step lasts
until the controller has nothing left to do.  Exits with 1 if a request has failed, a value is wrong, a node
has died, or the replicas' digests differ.

Latencies mean little on a virtual machine whose host steals more than a few percent of the CPU time.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.fill import fill_at_once
from benchmarks.paced import start_writer, summary
from benchmarks.results import write_json
from redraft.storage.stores.registry import STORES
from tests.support.cluster.harness import HOST, ROOT, Cluster, Node, connect, redraft_command
from tests.support.cluster.wait import wait_until

SLOWEST_BYTES_PER_S = 1_000_000
"""A step that is slower than this, after two minutes of grace, has failed."""
REST_S = 12.0
"""A step is over when nothing has moved or been planned for this long.  That time does not count."""
POLL_S = 0.5


class Drill:
    """The steps on one cluster.  Each adds a row to `rows`."""

    def __init__(self, cluster: Cluster, keys: int, size: int, rest_s: float, console: Console) -> None:
        self._rest_s = rest_s
        self._cluster = cluster
        self._keys = keys
        self._size = size
        self._console = console
        self._timeout_s = 120 + keys * size / SLOWEST_BYTES_PER_S
        self._clients_at = cluster.nodes[:2]
        self.rows: list[dict[str, Any]] = []

    def run(self, rate: float, calm_s: float) -> None:
        """Take all steps; raises ClickException if anything is wrong."""
        ports = [node.port for node in self._clients_at]
        self._step("fill", lambda: fill_at_once(ports * 2, self._keys, self._size))
        wait_until(  # The compactions after the fill's splits would raise the latency before the changes.
            lambda: not any(ask(node, "STATUS")["operations"] for node in self._cluster.nodes),
            timeout_s=self._timeout_s,
            what="the end of the compactions",
            poll_s=POLL_S,
        )
        with start_writer(ports, "0-16383", rate, self._keys, self._size, "--reads=0.5", "--skewed") as load:
            assert load.stdout is not None
            assert load.stdout.readline() == b"ready\n"
            self._step("nothing changes", lambda: time.sleep(calm_s))
            self._step("grow to five", self._grow)
            self._step("lose one", self._lose)
            self._step("shrink to three", self._shrink)
            seen = json.loads(load.communicate(b"\n")[0])
        for row in self.rows[1:]:
            row |= summary([took_ms for due, took_ms in seen["rows"] if row["began"] <= due <= row["ended"]])
            row["p99_ratio"] = row["p99_ms"] / self.rows[1]["p99_ms"]
        self._console.print(table_of(self.rows))  # The digests take long.
        self._step("compare digests, without load", lambda: self._admin("digest"))
        with connect(ports[0]) as client:
            missing = self._keys - client.dbsize()
        if seen["errors"] or seen["wrong"] or missing:
            raise click.ClickException(
                f"Errors: {seen['errors']}. Keys with wrong values: {seen['wrong'][:9]}. Missing: {missing}."
            )

    def _grow(self) -> None:
        for _ in range(2):
            self._cluster.join(self._clients_at[0])

        def all_have_replicas() -> bool:
            groups = ask(self._clients_at[0], "STATUS")["groups"]
            return len({voter for group in groups for voter in group["voters"]}) == len(self._cluster.nodes)

        wait_until(all_have_replicas, timeout_s=self._timeout_s, what="new nodes get replicas", poll_s=POLL_S)

    def _lose(self) -> None:
        lost = self._cluster.nodes[2]
        node_id = ask(lost, "STATUS")["node"]
        self._cluster.kill(lost)
        self._admin("node", "remove", str(node_id))

    def _shrink(self) -> None:
        leaving = self._cluster.nodes[3]
        node_id = ask(leaving, "STATUS")["node"]
        self._admin("node", "drain", str(node_id))
        self._admin("node", "remove", str(node_id))
        leaving.process.wait()

    def _step(self, name: str, begin: Callable[[], None]) -> None:
        began, stolen_s = time.monotonic(), machine.stolen_s()
        begin()
        ended = self._wait_for_rest(name)
        living = [node for node in self._cluster.nodes if node.living]
        logs = self._cluster.directory.glob("node-*.log")
        row = {
            "step": name,
            "began": began,
            "ended": ended,
            "stolen_percent": 100 * (machine.stolen_s() - stolen_s) / (time.monotonic() - began),
            "groups": len(ask(living[0], "STATUS")["groups"]),
            "disk_bytes": [machine.disk_bytes(node.directory) for node in living],
            "peak_bytes": max(machine.peak_resident_bytes(node.process.pid) for node in living),
            "restarts_so_far": sum(log.read_text().count(" starts over: ") for log in logs),
        }
        self.rows.append(row)
        self._console.print(f"{name}: {ended - began:.0f} s", highlight=False)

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
        status = ask(self._clients_at[0], "STATUS")
        if status["moves"] or any(group["moving"] for group in status["groups"]):
            return True
        reports = [ask(node, "CONTROLLER") for node in self._cluster.nodes if node.living]
        return not any(report["decides"] and not report["plan"] and not report["held"] for report in reports)

    def _admin(self, *words: str) -> None:
        command = [sys.executable, "-m", "redraft", *words, "--at", f"{HOST}:{self._clients_at[0].port}"]
        done = subprocess.run(
            command,
            cwd=ROOT,
            env=self._cluster.environment,
            capture_output=True,
            text=True,
            timeout=self._timeout_s,
            check=False,
        )
        if done.returncode:
            raise click.ClickException(f"redraft {' '.join(words)}: {done.stdout}{done.stderr}")


def ask(node: Node, subcommand: str) -> Any:
    """Return the JSON with which a node answers a subcommand of REDRAFT."""
    with connect(node.port) as client:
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
        "restarts so far",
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
            str(row["restarts_so_far"]),
        )
    return table


@click.command()
@click.option("--engine", type=click.Choice(list(STORES)), default="rocksdb", show_default=True)
@click.option("--megabytes", default=5000, show_default=True, help="Of values on each of the first nodes.")
@click.option("--size", default=1900, show_default=True, help="Bytes of a value.")
@click.option(
    "--memory", default=512, show_default=True, help="MB for each node, page cache included; 0: any."
)
@click.option("--cgroup", type=click.Path(path_type=Path), help="The parent of the nodes' cgroups.")
@click.option("--rate", default=500.0, show_default=True, help="Requests in a second; half of them are SETs.")
@click.option("--calm", default=30.0, show_default=True, help="Seconds of load before the first change.")
@click.option("--rest", default=REST_S, show_default=True, help="Idle seconds that end a step.")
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
    rest: float,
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
    pairs = (change.partition("=") for change in (f"engine={engine}", "controller=yes", *changes))
    settings = {f"REDRAFT_{name.upper().replace('-', '_')}": value for name, _, value in pairs}
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        MemoryLimits(memory * 1_000_000, cgroup) as limits,
        Cluster(
            Path(directory), command=redraft_command(), settings=settings, launcher=limits.launcher
        ) as cluster,
    ):
        drill = Drill(cluster, megabytes * 1_000_000 // size, size, rest, console)
        try:
            drill.run(rate, calm)
        finally:
            console.print(table_of(drill.rows))
            if logs is not None:
                logs.mkdir(parents=True, exist_ok=True)
                for log in cluster.directory.glob("node-*.log"):
                    (logs / log.name).write_bytes(log.read_bytes())
    parameters = {"megabytes": megabytes, "size": size, "memory": memory, "rate": rate, "settings": settings}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": drill.rows})


if __name__ == "__main__":
    main()
