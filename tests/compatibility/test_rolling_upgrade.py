"""A cluster of the first release is upgraded node by node while it serves clients."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from redraft.commands.semantics import NEWEST
from tests.cluster.parameters import SEED, report
from tests.cluster.test_slot_migration import begin_move, until_no_moves
from tests.cluster.wait import wait_until
from tests.cluster.workload import Workload
from tests.compatibility import release
from tests.compatibility.mixed_cluster import MixedCluster

pytestmark = [pytest.mark.live, pytest.mark.campaign]
SENT, INSTALLED = "has the snapshot of entry", "installed the snapshot of entry"
"""The release's log messages about snapshots."""


def test_rolling_upgrade_loses_nothing(release_code: Path, tmp_path: Path) -> None:
    """No client error, no lost write and equal replicas, with snapshots sent in both directions."""
    release.build(release_code)
    chance = random.Random(SEED)
    cluster = MixedCluster(tmp_path, release_code)
    first, second, third = cluster.nodes
    with cluster:
        with Workload(cluster, seed=SEED, clients_per_node=1) as load:
            load.progress(20)
            for node, today in ((first, True), (second, True), (third, False), (third, True), (first, False)):
                held = cluster.last_indexes(node)
                cluster.terminate(node)
                cluster.outrun(node, held)
                cluster.restart_with(node, today=today)
                load.progress(20)
                begin_move(cluster, node, chance)
                until_no_moves(cluster, node)
                cluster.check_digests()
            load.progress(20)
        report("rolling upgrade", load.summary())
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        logged = third.process.log.read_text(encoding="utf-8")
        assert SENT in logged
        assert INSTALLED in logged


def logs_of(cluster: MixedCluster) -> str:
    return "".join(node.process.log.read_text(encoding="utf-8") for node in cluster.nodes)


def test_all_nodes_up_and_back_and_up_for_good(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """From the previous release, without a client error; the last round switches to the new semantics.

    Until then that release loads today's snapshots, and restores today's backups.
    """
    code = release.unpack(tmp_path / "release", release.PREVIOUS)
    release.build(code)
    with MixedCluster(tmp_path, code) as cluster:
        with Workload(cluster, seed=SEED, clients_per_node=2) as load:
            for today, delay_ms in ((True, 600_000), (False, 600_000), (True, 1)):
                for node in cluster.nodes:
                    load.progress(50)
                    held = cluster.last_indexes(node)
                    cluster.terminate(node)
                    if not today:
                        cluster.outrun(node, held)
                    node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = str(delay_ms)
                    cluster.restart_with(node, today=today)
                    cluster.check_digests()
                    if today and delay_ms > 1 and node is cluster.nodes[0]:  # beside the older release
                        cluster.admin(node, "group", "split", "1").check_returncode()
                        assert "in place" not in logs_of(cluster)
                if today:
                    cluster.admin(node, "backup", str(tmp_path / f"backup-{delay_ms}")).check_returncode()
            switched = node.directory / "semantics"
            wait_until(lambda: int(switched.read_text()) == NEWEST, timeout_s=30, what="the cluster switches")
            cluster.admin(node, "group", "split", "4").check_returncode()
            assert "go to group 5 in place" in logs_of(cluster)
            load.progress(50)
        report("up, back and up", load.summary())
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        cluster.check_digests()
        assert INSTALLED in cluster.nodes[0].process.log.read_text(encoding="utf-8")
    monkeypatch.chdir(code)
    with MixedCluster(tmp_path / "restored", code) as old:
        restored = old.admin(old.nodes[0], "restore", str(tmp_path / "backup-600000"))
        assert restored.returncode == 0, restored.stderr
        with old.client(0) as client:
            assert client.dbsize()
