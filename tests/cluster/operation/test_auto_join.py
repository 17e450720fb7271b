"""One command line for all nodes (`--auto-join`), with real processes."""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.support.cluster.harness import READY_S, Cluster, Node, connect, redraft_command
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

KEYS = {f"key:{number}": str(number) for number in range(50)}


class Fleet(Cluster):
    """Up to five machines with the same command line, of which the first few are wanted."""

    def __init__(self, directory: Path, processes: int = 0) -> None:
        super().__init__(directory, size=0, settings={"REDRAFT_CONTROLLER": "yes"})
        step = processes or 1
        first = free_client_port(5 * step)
        self._command = redraft_command(
            "--auto-join", "yes", "--groups", "3", *(("--processes", str(processes)) if processes else ())
        )
        for number in range(5):
            process = Process(f"node {number}", (), directory / f"node-{number}.log", self.environment)
            self.nodes.append(Node(number, first + number * step, directory / f"node-{number}", process))

    def start(self) -> None:
        """No node starts before a test gives it a list."""

    def run(self, *numbers: int, wanted: int, wait: bool = True) -> None:
        """Start some nodes with the list of the first `wanted`."""
        ports = [node.port for node in self.nodes[:wanted]]
        nodes = [self.nodes[number] for number in numbers]
        for node in nodes:
            node.process.command = self._command(node.number, ports, node.directory)
            node.process.start()
        if wait:
            self.wait_ready(nodes)

    def empty(self, number: int) -> None:
        self.kill(self.nodes[number])
        shutil.rmtree(self.nodes[number].directory)

    def ask(self, *words: Any, at: int = 0) -> Any:
        with connect(self.nodes[at].port) as client:
            return client.execute_command(*words)

    def status(self, at: int = 0) -> dict[str, Any]:
        return dict(json.loads(self.ask("REDRAFT", "STATUS", at=at)))

    def id_of(self, number: int) -> int:
        address = f"{HOST}:{self.nodes[number].port}"
        return next(int(row["id"]) for row in self.status()["nodes"] if row["address"] == address)

    def settles(self, ids: Sequence[int], at: int = 0) -> None:
        """Wait until these are the members, and each group has as many replicas as it can have."""

        def is_settled() -> bool:
            status = self.status(at)
            return [row["id"] for row in status["nodes"]] == list(ids) and all(
                len(group["voters"]) >= min(3, len(ids)) and not group["moving"] for group in status["groups"]
            )

        wait_until(is_settled, timeout_s=READY_S, what=f"the members are {ids}", expected=(redis.RedisError,))

    def says(self, number: int, text: str) -> None:
        log = self.nodes[number].process.log
        wait_until(lambda: text in log.read_text(), timeout_s=READY_S, what=f"node {number} says {text!r}")

    def fill(self) -> None:
        with connect(self.nodes[0].port) as client:
            client.mset(KEYS)

    def has_keys(self, at: int) -> bool:
        return bool(self.ask("MGET", *KEYS, at=at) == [value.encode() for value in KEYS.values()])

    def former_nodes(self, number: int) -> list[Path]:
        return list(self.nodes[number].directory.rglob("former-*"))


@pytest.mark.slow
def test_emptied_and_removed_directories_come_back_as_new_nodes(directory: Path) -> None:
    """The second one was down when it was removed, so it does not know."""
    with Fleet(directory) as fleet:
        fleet.run(0, 1, 2, wanted=3)
        fleet.fill()
        fleet.empty(0)
        fleet.run(0, wanted=3)
        fleet.settles([2, 3, 4])
        fleet.kill(fleet.nodes[2])
        wait_until(
            lambda: fleet.ask("REDRAFT", "REMOVE-NODE", 3),
            timeout_s=READY_S,
            what="the removal is accepted",
            expected=(redis.RedisError,),
        )
        fleet.settles([2, 4])
        fleet.run(2, wanted=3)
        fleet.settles([2, 4, 5], at=2)
        assert fleet.has_keys(at=2)
        assert not fleet.former_nodes(2)


@pytest.mark.campaign
def test_cluster_is_scaled_and_every_directory_is_emptied(directory: Path) -> None:
    """1, 3, 5, 3 and 5 nodes.  One that is removed while it runs stops, and joins at its next start."""
    with Fleet(directory) as fleet:
        fleet.run(0, wanted=1)
        fleet.fill()
        fleet.run(1, 2, wanted=3)
        fleet.settles([1, 2, 3])
        for number, new_id in enumerate((4, 5, 6)):
            ids = [row["id"] for row in fleet.status()["nodes"]]
            ids.remove(fleet.id_of(number))
            fleet.empty(number)
            fleet.run(number, wanted=3)
            fleet.settles([*ids, new_id])
        fleet.run(3, 4, wanted=5)
        fleet.settles([4, 5, 6, 7, 8])
        for number in (4, 3):
            fleet.ask("REDRAFT", "REMOVE-NODE", fleet.id_of(number))
            assert fleet.nodes[number].process.wait(READY_S) == 0
        fleet.settles([4, 5, 6])
        fleet.run(3, 4, wanted=5)
        fleet.settles([4, 5, 6, 9, 10], at=4)
        assert fleet.has_keys(at=4)


@pytest.mark.campaign
def test_emptied_node_waits_for_a_majority_and_never_bootstraps(directory: Path) -> None:
    """Not even with a list of one.  It takes its place once the others are back."""
    with Fleet(directory) as fleet:
        fleet.run(0, 1, 2, wanted=3)
        fleet.fill()
        fleet.kill(fleet.nodes[2])
        fleet.empty(0)
        fleet.run(0, wanted=1, wait=False)
        fleet.says(0, "Node 1 had this address, and can't be replaced yet")
        fleet.kill(fleet.nodes[0])
        fleet.kill(fleet.nodes[1])
        fleet.run(0, wanted=1, wait=False)
        fleet.says(0, "this node knows that a cluster exists")
        fleet.run(1, 2, wanted=3)
        fleet.settles([2, 3, 4])
        assert fleet.has_keys(at=0)


@pytest.mark.campaign
def test_half_removed_node_and_older_copy_join_as_new_nodes(directory: Path) -> None:
    with Fleet(directory) as fleet:
        fleet.run(0, 1, 2, wanted=3)
        fleet.fill()
        node = fleet.nodes[2]
        fleet.ask("REDRAFT", "REMOVE-NODE", 3, at=2)
        fleet.kill(node)
        fleet.run(2, wanted=3, wait=False)
        fleet.settles([1, 2, 4], at=2)
        fleet.terminate(node)
        shutil.copytree(node.directory, directory / "copy")
        fleet.run(2, wanted=3)
        fleet.empty(2)
        (directory / "copy").rename(node.directory)
        fleet.run(2, wanted=3, wait=False)
        fleet.settles([1, 2, 5], at=2)
        assert fleet.has_keys(at=2)
        assert not fleet.former_nodes(2)


@pytest.mark.campaign
def test_machines_with_processes_come_back(directory: Path) -> None:
    """After the machine was emptied, after one process was, and after it was removed while it was down."""
    with Fleet(directory, processes=2) as fleet:
        node = fleet.nodes[2]

        def ids(*, of_last: bool) -> list[int]:
            last = (f"{HOST}:{node.port}", f"{HOST}:{node.port + 1}")
            return [row["id"] for row in fleet.status()["nodes"] if (row["address"] in last) == of_last]

        fleet.run(0, 1, 2, wanted=3)
        fleet.settles(range(1, 7))
        fleet.fill()
        others = ids(of_last=False)
        fleet.empty(2)
        fleet.run(2, wanted=3)
        fleet.settles([*others, 7, 8])
        fleet.terminate(node)
        shutil.rmtree(node.directory / "processes" / "1")
        fleet.run(2, wanted=3)
        fleet.settles([*others, 7, 9])
        fleet.terminate(node)
        fleet.ask("REDRAFT", "REMOVE-NODE", *ids(of_last=True))
        wait_until(lambda: not ids(of_last=True), timeout_s=READY_S, what="the machine is removed")
        fleet.run(2, wanted=3, wait=False)
        fleet.settles([*others, 10, 11])
        assert len({row["machine"] for row in fleet.status()["nodes"]}) == 3
        assert fleet.has_keys(at=2)
        assert not fleet.former_nodes(2)
