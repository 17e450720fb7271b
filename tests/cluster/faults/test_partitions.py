"""Nodes that live and can't hear each other: what they tell their own clients meanwhile, and after."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.support.cluster.harness import READY_S, Cluster
from tests.support.cluster.network import Network, Pair
from tests.support.cluster.parameters import CLIENTS, SEED, STALL_S, report
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import Workload

REGISTERS = [f"{{parted}}:{number}" for number in range(4)]
MIX = {"fresh": 1, "counter": 2, "write": 4, "read": 6}


def directions(network: Network, leader: int, which: str) -> list[Pair]:
    """The pairs to cut: both directions between a leader and the others, or one of them."""
    pairs = network.isolating(leader)
    if which == "deaf":
        return [pair for pair in pairs if pair[1] == leader]
    if which == "mute":
        return [pair for pair in pairs if pair[0] == leader]
    return pairs


@pytest.mark.parametrize(
    ("which", "read_mode"),
    [
        ("isolated", "index"),
        pytest.param("isolated", "lease", marks=pytest.mark.campaign),
        ("isolated", "local"),
        pytest.param("deaf", "index", marks=pytest.mark.campaign),
        pytest.param("mute", "lease", marks=pytest.mark.campaign),
    ],
)
@pytest.mark.slow
def test_partition_of_a_leader_shows_nobody_anything_stale(
    directory: Path, which: str, read_mode: str
) -> None:
    """A leader cut off from the others: they go on without errors, and its own clients read nothing old."""
    print("seed", SEED)
    network = Network(3)
    command = network.command("--groups", "3", "--read-mode", read_mode)
    with network.running(), Cluster(directory, command=command) as cluster:
        cluster.wait_until_leaders_stay()
        leader = cluster.leader_of(REGISTERS[0])
        others = cluster.others(leader)
        with Workload(cluster, seed=SEED, clients_per_node=CLIENTS, mix=MIX, registers=REGISTERS) as load:
            load.progress(50)
            leader.outage_begins()
            network.cut(*directions(network, leader.number, which))
            began = time.monotonic()
            load.progress(50, others)
            served_again = time.monotonic() - began
            while time.monotonic() < began + STALL_S / 2:
                load.progress(10, others)
            wait_until(
                lambda: cluster.leader_of(REGISTERS[0], at=others[0]) is not leader,
                timeout_s=READY_S,
                what="the cut costs the leader its group",
            )
            network.heal()
            cluster.wait_ready([leader])
            load.progress(50)
        figures = {"which": which, "read_mode": read_mode, "served_again_s": served_again}
        report("partition", {**load.summary(), **figures})
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
