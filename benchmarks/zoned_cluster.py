"""A cluster in three zones whose nodes are added, wiped, upgraded and removed, and what that costs them."""

from __future__ import annotations

import json
import re
import shutil
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from benchmarks import machine
from benchmarks.systems import Redraft
from benchmarks.zones import ZONES
from tests.support.cluster.harness import Node

NODES_MAX = 6
DISK_SAMPLE_S = 1.0
INSTALLED = re.compile(r"group ([1-9]\d*): installed the snapshot of entry \d+, with (\d+) bytes")


class ZonedCluster(Redraft):
    """Nodes that know their zones.  The first never leaves."""

    poll_s = 0.5

    def __init__(self, parent: Path, **options: Any) -> None:
        super().__init__(parent, spare=NODES_MAX - ZONES, **options)
        self._received: dict[tuple[int, int], int] = {}
        """Maps (node ID, incarnation) to the bytes of snapshots that it had received when last asked."""
        self._created_bytes = 0
        self._counted: Counter[Path] = Counter()
        """The length of the part of each log whose new replicas have been counted."""

    def _command(self, node: Node) -> list[object]:
        return [*super()._command(node), "--locality", f"zone={node.number % ZONES}"]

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
        merges = report["remaining"].get("merges")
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


def wide_groups(status: Any) -> dict[int, Any]:
    """Return the groups that have more than one slot, by their IDs."""
    groups = status["groups"]
    return {each["id"]: each for each in groups if sum(high + 1 - low for low, high in each["slots"]) > 1}


def ask(node: Node, subcommand: str) -> Any:
    """Return the JSON with which a node answers a subcommand of REDRAFT."""
    return json.loads(Redraft.ask(node, "REDRAFT", subcommand))
