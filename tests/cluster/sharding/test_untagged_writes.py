"""Writes of several untagged keys on spread nodes, while nodes die and slots move."""

from __future__ import annotations

import itertools
import random
import signal
import subprocess
import sys
from collections import Counter

import pytest

from redraft.accel.scan import key_slot
from redraft.topology.slots import slots_in
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.slot_moves import begin_move, status, until_no_moves
from tests.support.cluster.untagged_writes import UntaggedWrites
from tests.support.cluster.wait import wait_until

pytestmark = [pytest.mark.live, pytest.mark.campaign]


def without_quorum(groups, dead):
    return [each for each in groups if {node.number + 1 for node in dead} <= set(each["voters"])]


@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_lost_quorum_spares_the_writes_that_do_not_need_it(tmp_path, engine):
    """They share their nodes, and so their batches, with writes that do."""
    with Cluster(tmp_path, size=6, groups=6, settings={"REDRAFT_ENGINE": engine}) as cluster:
        groups = status(cluster, 0)["groups"]
        pairs = itertools.combinations(cluster.nodes, 2)
        dead = next(pair for pair in pairs if len(without_quorum(groups, pair)) == 1)
        lost = set(slots_in(without_quorum(groups, dead)[0]["slots"]))
        with (
            UntaggedWrites(cluster.nodes, "any") as others,
            UntaggedWrites(cluster.nodes, "spared", lambda key: key_slot(key.encode()) not in lost) as spared,
        ):
            others.progress(20)
            for node in dead:
                cluster.kill(node)
            first = len(spared.writes)
            wait_until(lambda: others.errors, timeout_s=30, what="a write that needs the group fails")
            spared.progress(100)
            report(
                "spared", {"writes": Counter(each.kind for each in spared.writes[first:] if not each.error)}
            )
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
