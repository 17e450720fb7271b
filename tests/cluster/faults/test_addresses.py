"""Nodes come back at other addresses."""

from __future__ import annotations

import itertools
import json
import shutil
from pathlib import Path

import pytest

from tests.support.cluster.harness import Cluster, Node, redraft_command
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until


def moved(cluster: Cluster, node: Node, ports: list[int], directory: Path) -> Process:
    line = redraft_command("--previous-address", f"{HOST}:{node.port}")(node.number, ports, directory)
    return Process(f"moved node {node.number}", line, directory.with_suffix(".log"), cluster.environment)


def move_all(cluster: Cluster, ports: list[int]) -> None:
    """Restart the nodes at these ports, and wait until the topology has them."""
    cluster.kill_all()
    for node in cluster.nodes:
        node.process, node.port = moved(cluster, node, ports, node.directory), ports[node.number]
    cluster.start()
    with cluster.client(0) as client:

        def addresses() -> list[str]:
            return [
                row["address"] for row in json.loads(client.execute_command("REDRAFT", "STATUS"))["nodes"]
            ]

        expected = [f"{HOST}:{port}" for port in ports]
        wait_until(lambda: addresses() == expected, timeout_s=30, what="the topology has the new addresses")


@pytest.mark.slow
def test_all_nodes_move_and_a_copy_is_refused(directory: Path) -> None:
    """No node is where any other one knows it.  The copy is of a node that still runs."""
    with Cluster(directory, settings={"REDRAFT_LOG_SEGMENT_BYTES": "4mb"}) as cluster:
        with cluster.client(0) as client:
            client.set("key", "kept")
        first = free_client_port(3)
        ports, node = [first, first + 1, first + 2], cluster.nodes[1]
        copy = moved(cluster, node, ports, shutil.copytree(node.directory, directory / "copy"))
        copy.start()
        try:
            assert copy.wait() == 1
        finally:
            copy.discard()
        assert "is still linked at" in copy.tail()
        assert (directory / "copy" / "duplicate").exists()
        move_all(cluster, ports)
        with cluster.client(cluster.leader_of("key")) as client:
            assert client.get("key") == b"kept"


@pytest.mark.campaign
def test_nodes_swap_addresses(directory: Path) -> None:
    """In every order."""
    with Cluster(directory) as cluster:
        for ports in itertools.permutations([node.port for node in cluster.nodes]):
            move_all(cluster, list(ports))
