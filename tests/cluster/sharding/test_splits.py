"""Splits in place with real processes: kill -9 at their steps, under load."""

from __future__ import annotations

import random
import resource
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import redis

from tests.support.cluster.digests import make_digests, wait_for_digests
from tests.support.cluster.engines import command_with
from tests.support.cluster.group_keys import KEYS, SETTINGS, see_all, write_all
from tests.support.cluster.harness import Cluster, Node, server_environment
from tests.support.cluster.operator import status
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.slot_moves import until_no_moves
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import Workload

STEPS = ("was created", "in place", "was split off", "this node leads")
"""What a node logs at the steps of a split."""


def has_divided(node: Node) -> bool:
    return "was split off" in node.process.log.read_text(encoding="utf-8")


def wait_for_step(cluster: Cluster, group: int, step: str) -> Node:
    """Return the first node that has logged a step of a new group's split."""

    def has_logged(node: Node) -> bool:
        lines = node.process.log.read_text(encoding="utf-8").splitlines()
        return any(step in line and f"group {group} " in line.replace(":", " ") for line in lines)

    return wait_until(lambda: next(filter(has_logged, cluster.nodes), None), timeout_s=30, what=step)


@pytest.mark.parametrize("engine", ["hash", "rocksdb"])
@pytest.mark.campaign
def test_splits_go_on_through_kills(directory: Path, engine: str) -> None:
    """The first node at a step is killed, or all are: nothing is lost or migrated, and replicas are equal."""
    print("seed", SEED)
    rng = random.Random(SEED)
    with Cluster(directory, command=command_with((engine,), 1), settings=SETTINGS) as cluster:
        with cluster.client(0) as client:
            write_all(client)
        with Workload(cluster, seed=SEED, clients_per_node=1) as load:
            for group, step in enumerate(STEPS, start=2):
                load.progress(10)
                with cluster.client(0) as client, suppress(redis.ConnectionError):
                    assert client.execute_command("REDRAFT", "SPLIT-GROUP", rng.randrange(1, group)) == group
                first = wait_for_step(cluster, group, step)
                victims = rng.choice(([first], cluster.nodes))
                for node in victims:
                    cluster.kill(node)
                for node in victims:
                    cluster.restart(node, wait=False)
                cluster.wait_ready()
                until_no_moves(cluster, cluster.nodes[0])
            load.progress(10)
        report("splits", load.summary())
        assert load.judge(cluster.nodes) == []
        see_all(cluster)
        assert all(each["slots"] for each in status(cluster, 0)["groups"])
        assert not any(
            "by a migration" in each.process.log.read_text(encoding="utf-8") for each in cluster.nodes
        )
        with cluster.client(0) as client:
            digests = make_digests(client)
        for node in cluster.nodes[1:]:
            with cluster.client(node) as client:
                assert (
                    wait_for_digests(client, {each: int(made[0]) for each, made in digests.items()})
                    == digests
                )


@pytest.mark.parametrize("engine", ["hash", "rocksdb"])
@pytest.mark.parametrize("step", STEPS[1:3])
@pytest.mark.campaign
def test_recovered_node_finishes_a_split(directory: Path, engine: str, step: str) -> None:
    """The other nodes are lost for good in the middle of it."""
    with Cluster(directory, command=command_with((engine,), 1), settings=SETTINGS) as cluster:
        with cluster.client(0) as client:
            write_all(client)
            client.execute_command("REDRAFT", "SPLIT-GROUP", 1)
        node = wait_for_step(cluster, 2, step)
        cluster.kill_all()
        words = ["recover", "--dir", str(node.directory), "--yes"]
        subprocess.run([sys.executable, "-m", "redraft", *words], env=server_environment(), check=True)
        cluster.restart(node)
        until_no_moves(cluster, node)
        with cluster.client(node) as client:
            assert set(client.keys()) == KEYS
        assert all(each["slots"] for each in status(cluster, node)["groups"])


@pytest.mark.campaign
def test_split_goes_on_when_the_disks_have_room_again(directory: Path) -> None:
    """No file can grow to the size of a checkpoint for a while; the parent serves its own half."""
    settings = {"REDRAFT_LOG_SEGMENT_BYTES": "4mb", "REDRAFT_SNAPSHOT_LOG_BYTES": "1gb"}
    values = {b"{a}%d" % each: random.Random(each).randbytes(100_000) for each in range(100)}
    with Cluster(directory, command=command_with(("rocksdb",), 1), settings=settings) as cluster:

        def limit_files(size: int) -> None:
            for node in cluster.nodes:
                resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))

        with cluster.client(0) as client:
            for key, value in values.items():
                client.set(key, value)
            limit_files(5 << 20)
            assert client.execute_command("REDRAFT", "SPLIT-GROUP", 1) == 2
            wait_for_step(cluster, 1, "could not be written")
            assert client.set("{b}", "served")
            assert status(cluster, 0)["moves"]
            limit_files(resource.RLIM_INFINITY)
            until_no_moves(cluster, cluster.nodes[0])
        for node in cluster.nodes:
            wait_until(partial(has_divided, node), timeout_s=30, what="the division")
            with cluster.client(node) as client:
                assert client.mget("{b}", *values) == [b"served", *values.values()]


@pytest.mark.campaign
def test_node_is_rebuilt_during_a_split(directory: Path) -> None:
    """It was the first one to divide."""
    with Cluster(directory, command=command_with(("rocksdb",), 1), settings=SETTINGS) as cluster:
        with cluster.client(0) as client:
            write_all(client)
            client.execute_command("REDRAFT", "SPLIT-GROUP", 1)
        node = wait_for_step(cluster, 2, "was split off")
        cluster.kill(node)
        cluster.nodes.remove(node)
        done = cluster.admin(cluster.nodes[0], "rebuild", "--dir", str(node.directory))
        assert done.returncode == 0, done.stderr
        cluster.join(cluster.nodes[0], node.port, directory=node.directory)
        until_no_moves(cluster, cluster.nodes[0])
        see_all(cluster)
