"""New nodes of the previous release and of today's found a cluster together, or join the other's.

Until it has applied the topology group's log, a new node of release 0.9 acts like one of 0.1.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from redraft.commands.semantics import FLOOR, NEWEST
from tests.compatibility.mixed_cluster import MixedCluster, runs_today
from tests.support.cluster.operator import done, status
from tests.support.cluster.parameters import SEED
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import MIX, SCRIPTS_MIX, Workload

pytestmark = [pytest.mark.live, pytest.mark.campaign]
EITHER_RELEASE = pytest.mark.parametrize("today", [False, True], ids=["previous", "today"])


def load_on(cluster: MixedCluster) -> Workload:
    return Workload(cluster, seed=SEED, clients_per_node=1, mix=MIX | SCRIPTS_MIX, rest_s=0.01)


def serving_without_a_switch(previous: Path, directory: Path, *, today: bool) -> MixedCluster:
    """Return a cluster that the previous release has founded, and whose nodes all start with one release."""
    cluster = MixedCluster(directory, previous)
    if today:
        with cluster:
            cluster.wait_for_version(FLOOR)
            cluster.kill_all()
        for node in cluster.nodes:
            cluster.install(node, today=True)
    return cluster


@pytest.mark.parametrize("todays", [(0,), (1, 2)], ids=["one", "two"])
def test_both_releases_found_a_cluster(previous: Path, tmp_path: Path, todays: tuple[int, ...]) -> None:
    """It has the previous release's version until its last node is upgraded."""
    cluster = MixedCluster(tmp_path, previous)
    cluster.set_for_next_start(upgrade_delay_ms=1)
    for number in todays:
        cluster.install(cluster.nodes[number], today=True)
    with cluster:
        assert tuple(node.number for node in cluster.nodes if runs_today(node)) == todays
        with load_on(cluster) as load:
            load.progress(30)
            cluster.wait_for_version(FLOOR)
            for node in cluster.nodes:
                cluster.switch(node, today=True)
            cluster.wait_for_version(NEWEST)
            load.progress(30)
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        cluster.check_digests()


@EITHER_RELEASE
def test_node_joins_the_other_release(previous: Path, tmp_path: Path, today: bool) -> None:
    """It gets the replicas of a member that leaves, and serves clients, also after a restart."""
    with serving_without_a_switch(previous, tmp_path, today=not today) as cluster:
        first, _, leaving = cluster.nodes
        cluster.fill_until_snapshots()
        with load_on(cluster) as load:
            new = cluster.join_with(first, today=today)
            cluster.wait_ready([new])
            assert runs_today(new) is today
            load.progress(30)
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        cluster.kill(leaving)
        cluster.nodes.remove(leaving)
        done(cluster.admin(first, "node", "remove", str(leaving.number + 1)))
        assert all(4 in group["voters"] for group in status(cluster, new)["groups"])
        cluster.switch(new, today=today)
        assert load.judge([new]) == []
        cluster.wait_for_version(FLOOR)


@EITHER_RELEASE
def test_emptied_node_replaces_itself_among_the_other_release(
    previous: Path, tmp_path: Path, today: bool
) -> None:
    """With `auto_join`, it needs no operator."""
    with serving_without_a_switch(previous, tmp_path, today=not today) as cluster:
        node = cluster.nodes[2]
        cluster.fill_until_snapshots()
        cluster.kill(node)
        shutil.rmtree(node.directory)
        cluster.set_for_next_start(auto_join="yes")
        cluster.restart_with(node, today=today)

        def has_all_groups() -> bool:
            report = status(cluster, node)
            return all(report["node"] in each["voters"] and not each["moving"] for each in report["groups"])

        wait_until(has_all_groups, timeout_s=60, what="the node has its replicas again")
        cluster.wait_until_caught_up(node)
        cluster.check_digests()
