"""Writes of several untagged keys on spread nodes, while nodes die, slots move and memory runs out."""

from __future__ import annotations

import itertools
import random
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, suppress

import pytest
import redis

from redraft.accel.scan import key_slot
from redraft.topology.slots import slots_in
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.machines import Machine
from tests.support.cluster.operator import status
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.slot_moves import begin_move, until_no_moves
from tests.support.cluster.untagged_writes import KINDS, UntaggedWrites
from tests.support.cluster.wait import wait_until

# Each test keeps two cores busy, and overloaded nodes may refuse jobs, so they run one after another.
pytestmark = [pytest.mark.live, pytest.mark.campaign, pytest.mark.xdist_group("untagged writes")]


def without_quorum(groups, dead):
    return [each for each in groups if {node.number + 1 for node in dead} <= set(each["voters"])]


@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_lost_quorum_spares_later_writes_that_do_not_need_it(tmp_path, engine):
    """They share their nodes, and so their queues, with writes that do."""
    with Cluster(tmp_path, size=6, groups=6, settings={"REDRAFT_ENGINE": engine}) as cluster:
        groups = status(cluster, 0)["groups"]
        pairs = itertools.combinations(cluster.nodes, 2)
        dead = next(pair for pair in pairs if len(without_quorum(groups, pair)) == 1)
        lost = set(slots_in(without_quorum(groups, dead)[0]["slots"]))
        with UntaggedWrites(cluster.nodes, "any") as others:
            others.progress(20)
            for node in dead:
                cluster.kill(node)
            wait_until(lambda: others.errors, timeout_s=30, what="a write that needs the group fails")
            with UntaggedWrites(
                cluster.nodes, "spared", lambda key: key_slot(key.encode()) not in lost
            ) as spared:
                spared.progress(100)
            cluster.start()
            others.progress(20)
        assert not spared.errors
        for each in (others, spared):
            each.check(dead[0])
        cluster.admin(node, "digest").check_returncode()


def test_twelve_nodes_pass_verify_under_kills_and_moves(tmp_path):
    chance = random.Random(SEED)
    with Cluster(tmp_path, size=12, groups=12) as cluster:
        command = [sys.executable, "-m", "redraft", "verify", "--no-report", "--duration", "0"]
        with (
            UntaggedWrites(cluster.nodes, "any") as load,
            subprocess.Popen([*command, "--at", f"{HOST}:{cluster.nodes[0].port}"]) as verify,
        ):
            try:
                for node in chance.sample(cluster.nodes[1:], 4):
                    load.progress(20)
                    begin_move(cluster, node, chance)
                    cluster.kill(node)
                    load.progress(20)
                    cluster.restart(node)
                until_no_moves(cluster, node)
            finally:
                verify.send_signal(signal.SIGTERM)
        report(
            "twelve nodes",
            {"writes": Counter(each.kind for each in load.writes), "errors": list(load.errors.items())},
        )
        assert verify.returncode == 0
        load.check(node)
        cluster.admin(node, "digest").check_returncode()


def test_machines_of_two_processes_keep_writes_whole_when_one_dies(tmp_path):
    first = free_client_port(6)
    ports = range(first, first + 6, 2)
    flags = "--groups", "6", "--cluster", ",".join(f"{HOST}:{port}" for port in ports)
    with ExitStack() as stack:
        machines = [
            stack.enter_context(Machine(tmp_path, port, *flags, "--controller-layout=spread", number=number))
            for number, port in enumerate(ports)
        ]
        for each in machines:
            each.start(2)
        wait_until(
            lambda: len({group.leader for group in machines[0].report().groups if group.leader}) == 6,
            timeout_s=90,
            what="each process leads a group",
            expected=(redis.RedisError,),
        )
        nodes = [each.node for each in machines]
        with UntaggedWrites(nodes, "one") as load, UntaggedWrites(nodes, "other") as other:
            load.progress(200)
            assert not load.errors + other.errors
            machines[1].kill()
            load.progress(50)
            machines[1].start(2)
            wait_until(
                lambda: machines[1].report().ready,
                timeout_s=60,
                what="it is back",
                expected=(redis.RedisError,),
            )
            load.progress(50)
        for each in (load, other):
            each.check(nodes[1])
        assert not any("Traceback" in each.process.tail() for each in machines)


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_writes_stay_whole_at_maxmemory(tmp_path, policy):
    """Only the ballast can be evicted.  Its tag fills three of the nodes, so the groups' votes differ."""
    settings = {"REDRAFT_MAXMEMORY": "8mb", "REDRAFT_MAXMEMORY_POLICY": policy}
    with Cluster(tmp_path, size=6, groups=6, settings=settings) as cluster, cluster.client(0) as client:
        with UntaggedWrites(cluster.nodes, "any") as load:
            for tag in "abc":
                load.progress(50)
                ballast, refused = [f"{{{tag}}}{number}" for number in range(150)], load.errors
                client.mset(small := dict.fromkeys(map(str, range(20)), 1))
                for key in ballast:
                    with suppress(redis.OutOfMemoryError):
                        client.set(key, bytes(100_000), ex=3600)
                if policy == "noeviction":
                    wait_until(
                        lambda old=refused: len({kind for kind, _ in load.errors - old}) == len(KINDS),
                        timeout_s=30,
                        what="each kind of write is refused",
                    )
                else:
                    load.progress(50)
                assert client.delete(*small) == len(small)
                assert 0 < client.delete(*ballast, *small) < len(ballast)
            load.progress(50)
        report(policy, {"writes": len(load.writes), "refused": load.errors.total()})
        assert all("maxmemory" in text for _, text in load.errors)
        assert policy == "noeviction" or not load.errors
        load.check(cluster.nodes[0])
        cluster.admin(cluster.nodes[0], "digest").check_returncode()
