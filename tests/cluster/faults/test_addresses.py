"""Nodes come back at other addresses."""

from __future__ import annotations

import itertools
import json
import shutil
import sys
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
import redis

from tests.support.cluster.harness import Cluster, Node, connect, redraft_command, server_environment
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


STALE_DNS = """
import re, runpy, socket
look_up = socket.getaddrinfo
def stale(host, port, family=0, type=0, proto=0, flags=0):
    found = not flags & socket.AI_NUMERICHOST and re.fullmatch(r"b?'pod(\\d)\\.test'", repr(host))
    return look_up(f"127.0.{found[1]}.1" if found else host, port, family, type, proto, flags)
socket.getaddrinfo = stale
runpy.run_module("redraft", run_name="__main__")
"""


@pytest.mark.slow
def test_rolling_restart_while_dns_has_only_the_old_addresses(directory: Path) -> None:
    """Node 2 has forgotten where node 3 is, and asks node 1.  Node 1 can't ask, and must remember."""
    port, environment = free_client_port(1), server_environment({"REDRAFT_CLUSTER_SECRET": "s" * 32})
    names, hosts, nodes = {number: f"pod{number}.test:{port}" for number in (1, 2, 3)}, {}, {}

    def start(number: int, life: int) -> None:
        hosts[number] = f"127.0.{number}.{life}"
        line = [sys.executable, "-c", STALE_DNS, "server", "--dir", str(directory / str(number))]
        line += ["--listen", f"{hosts[number]}:{port}", "--advertise", names[number]]
        line += ["--cluster", ",".join(names.values()), "--protected-mode", "no"]
        nodes[number] = Process(f"node {number}", line, directory / f"{number}.log", environment)
        nodes[number].start()
        stack.callback(nodes[number].discard)

    def passes(number: int, check: str) -> bool:
        with suppress(redis.RedisError), connect(port, host=hosts[number]) as client:
            return not json.loads(client.execute_command("REDRAFT", "STATUS", "CHECK", check))["reason"]
        return False

    with ExitStack() as stack:
        for number in names:
            start(number, 1)
        for number in (3, 2, 1):
            wait_until(partial(passes, number, "safe-to-stop"), timeout_s=60, what=f"{number} may stop")
            nodes[number].stop()
            if number == 2:
                (directory / "2" / "peers").unlink()
            start(number, 2)
            wait_until(partial(passes, number, "node"), timeout_s=60, what=f"{number} is ready")
