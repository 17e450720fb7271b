"""A cluster in three zones whose nodes are added, wiped, upgraded and removed, and what that costs them."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click
import redis

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.load import Route
from benchmarks.paired import Zones
from tests.support.cluster.harness import ROOT, Node, connect, server_environment
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until

ZONES, NODES_MAX = 3, 6
POLL_S = 0.5
DISK_SAMPLE_S = 1.0
INSTALLED = re.compile(r"group ([1-9]\d*): installed the snapshot of entry \d+, with (\d+) bytes")


class ZonedCluster:
    """Nodes that take the zones in turn.  The first never leaves.  They are killed when `stack` is closed."""

    def __init__(
        self,
        directory: Path,
        zones: Zones,
        limits: MemoryLimits,
        settings: dict[str, str],
        stack: ExitStack,
        *,
        timeout_s: float,
    ) -> None:
        self.directory, self._zones, self._limits, self._stack = directory, zones, limits, stack
        self.timeout_s = timeout_s
        self._access = {"REDRAFT_CLUSTER_SECRET": os.urandom(16).hex(), "REDRAFT_PROTECTED_MODE": "no"}
        self.settings = settings
        """What a node gets at its next start."""
        first = free_client_port(NODES_MAX)
        self._ports = range(first, first + NODES_MAX)
        self.nodes: list[Node] = []
        self._received: dict[tuple[int, int], int] = {}
        """Maps (node ID, incarnation) to the bytes of snapshots that it had received when last asked."""
        self._created_bytes = 0
        self._counted: Counter[Path] = Counter()
        """The length of the part of each log whose new replicas have been counted."""
        founders = ",".join(map(self.address, range(ZONES)))
        self.nodes += [self._launch(number, "--cluster", founders) for number in range(ZONES)]
        self.wait_until_ready()

    def address(self, number: int) -> str:
        return f"{self._zones.of(number).host}:{self._ports[number]}"

    def route(self, node: Node) -> Route:
        """Return how the clients in a node's zone reach it."""
        return Route(node.port, node.host, self._zones.of(node.number).client)

    @property
    def living(self) -> list[Node]:
        return [node for node in self.nodes if node.living]

    def join(self, *numbers: int) -> None:
        """Start new nodes.  One with the number of a node that has left gets its address and zone."""
        for number in numbers:
            self.nodes[number : number + 1] = [self._launch(number, "--join", self.address(0))]
        self.wait_until_ready()

    def _launch(self, number: int, *flags: str) -> Node:
        zone = self._zones.of(number)
        new = Machine(
            self.directory,
            self._ports[number],
            *(*flags, "--locality", f"zone={number % ZONES}"),
            number=number,
            host=zone.host,
            launcher=[*self._limits.launcher(), *zone.server],
            settings=self.settings | self._access,
        )
        self._stack.enter_context(new).start(None)
        return new.node

    def restart(self, node: Node) -> None:
        """Start a node again on its directory."""
        node.process.environment = server_environment(self.settings | self._access)
        node.process.start()
        self.wait_until_ready()

    def stop(self, node: Node, *, kill: bool = True) -> int:
        """End a node, by SIGTERM unless `kill` is set, and return its ID."""
        node_id: int = self.status(node)["node"]
        if kill:
            node.process.kill()
        elif node.process.stop(self.timeout_s):
            raise click.ClickException(node.process.tail())
        return node_id

    def destroy(self, node: Node) -> None:
        """Kill a node, delete its directory, and remove it as an operator would."""
        node_id = self.stop(node)
        shutil.rmtree(node.directory)
        self.administer("node", "remove", str(node_id))

    def wait_until_ready(self) -> None:
        def are_ready() -> bool:
            self.check()
            return all(ask(node, "STATUS")["ready"] for node in self.living)

        self.wait_until(are_ready, "all nodes are ready", redis.RedisError)

    def wait_until_applied(self) -> None:
        """Wait until every node has applied the first node's logs.  Each must have all groups."""
        ends = {each["id"]: each["last_index"] for each in ask(self.nodes[0], "STATUS")["groups"]}

        def have_applied() -> bool:
            groups = (each for node in self.living for each in ask(node, "STATUS")["groups"])
            return all(each["applied_index"] >= ends.get(each["id"], 0) for each in groups)

        self.wait_until(have_applied, "the logs are applied")

    def wait_until(self, condition: Callable[[], bool], what: str, *expected: type[Exception]) -> None:
        wait_until(condition, timeout_s=self.timeout_s, what=what, poll_s=POLL_S, expected=expected)

    def administer(self, *words: str, at: int = 0, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Run a subcommand of this checkout's `redraft` to its end."""
        command = [sys.executable, "-m", "redraft", *words, "--at", self.address(at)]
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
                self.wait_until(has_ended, " ".join(words))
            finally:
                running.kill()
            if running.returncode:
                output.seek(0)
                raise click.ClickException(f"redraft {' '.join(words)}: {output.read()}")

    def status(self, node: Node) -> Any:
        """Return a node's status, and note what it has received, which a kill would make it forget."""
        status = ask(node, "STATUS")
        self._received[status["node"], status["incarnation"]] = status["snapshot_bytes_received"]
        return status

    def stored_bytes(self) -> list[int]:
        """Return the size of the data in each living node's replicas."""
        return [
            sum(group.get("stored_bytes", 0) for group in self.status(node)["groups"]) for node in self.living
        ]

    def work_left(self) -> str:
        """Say what the cluster is doing or means to do, or return "" if it rests."""
        self.check()
        status = self.status(self.nodes[0])
        if status["moves"]:
            return "slots are moving"
        if moving := [group["id"] for group in status["groups"] if group["moving"]]:
            return f"the groups {moving} are moving"
        reports = (ask(node, "CONTROLLER") for node in self.living)
        report = next((each for each in reports if each["decides"]), None)
        if report is None:
            return "no controller runs"
        merges = report["remaining"].get("merges")  # Releases before 0.8 don't report these.
        return "; ".join(map(str, [*report["plan"], *report["held"], *[f"{merges} merges"] * bool(merges)]))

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

    @contextmanager
    def disk_peaks(self) -> Iterator[Counter[int]]:
        """Yield the most disk space that each node, by its number, has used since the block began."""
        peaks: Counter[int] = Counter()
        ended = threading.Event()

        def sample() -> None:
            for node in self.living:
                peaks[node.number] = max(peaks[node.number], machine.disk_bytes(node.directory))

        def keep_sampling() -> None:
            while not ended.wait(DISK_SAMPLE_S):
                sample()
            sample()

        with ThreadPoolExecutor(1) as pool:
            sampling = pool.submit(keep_sampling)
            try:
                yield peaks
            finally:
                ended.set()
            sampling.result()

    def check(self) -> None:
        for node in self.nodes:
            node.process.check()
            if "Traceback (most recent call last)" in (tail := node.process.tail()):
                raise click.ClickException(tail)


def wide_groups(status: Any) -> dict[int, Any]:
    """Return the groups that have more than one slot, by their IDs."""
    groups = status["groups"]
    return {each["id"]: each for each in groups if sum(high + 1 - low for low, high in each["slots"]) > 1}


def ask(node: Node, subcommand: str) -> Any:
    """Return the JSON with which a node answers a subcommand of REDRAFT."""
    with connect(node.port, host=node.host) as client:
        return json.loads(client.execute_command("REDRAFT", subcommand))
