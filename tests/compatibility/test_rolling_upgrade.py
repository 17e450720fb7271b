"""A cluster of the previous release is upgraded node by node while it serves clients, on each engine."""

from __future__ import annotations

import random
import threading
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from redraft.commands.semantics import FLOOR_RELEASE, NEWEST
from tests.compatibility.mixed_cluster import MixedCluster
from tests.support import contents
from tests.support.cluster.digests import wait_for_equal_counts
from tests.support.cluster.harness import Cluster, Node, connect
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.slot_moves import begin_move, until_no_moves
from tests.support.cluster.untagged_writes import RETRY_S, UntaggedWrites
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import SCRIPTS_MIX, Workload

pytestmark = [pytest.mark.live, pytest.mark.campaign]


def logs_of(cluster: MixedCluster) -> str:
    return "".join(node.process.log.read_text(encoding="utf-8") for node in cluster.nodes)


def split(cluster: MixedCluster, at: Node, engine: str, group: int, child: int) -> None:
    done = cluster.admin(at, "group", "split", str(group))
    assert done.returncode == 0, done.stderr
    how = "by a migration" if engine == "btree" else "in place"
    assert f"are moving to group {child} {how}" in logs_of(cluster)


def split_after_the_switch(cluster: MixedCluster, engine: str, group: int, child: int) -> None:
    cluster.wait_for_version(NEWEST)
    split(cluster, cluster.nodes[-1], engine, group, child)


@pytest.mark.parametrize("engine", ["btree", "rocksdb"])
def test_store_goes_back_and_forth_without_a_snapshot(previous: Path, tmp_path: Path, engine: str) -> None:
    """Each release goes on with the files that the other has loaded a snapshot into, or written to."""
    cluster = MixedCluster(tmp_path, previous, engine, groups=1)
    cluster.set_for_next_start(log_tail_bytes="128kb")  # enough for a restart
    with cluster:
        _, other, node = cluster.nodes
        cluster.switch(node, today=True, outrun=True)
        for today in (False, True, False):
            cluster.outrun(other, cluster.last_indexes(node))  # the node writes checkpoints
            cluster.check_digests()
            assert not cluster.switch(node, today=today)


@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_all_nodes_up_and_back_and_up_for_good(
    previous: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    """No client gets an error and no key changes.  The last round switches to the new semantics.

    Until then groups split and slots move in the mixed cluster, each release loads the other's snapshots, and
    the previous one restores today's backups.
    """
    chance = random.Random(SEED)
    with MixedCluster(tmp_path, previous, engine) as cluster:
        first, _, last = cluster.nodes
        with cluster.client(first, protocol=2) as client:
            contents.write(client, FLOOR_RELEASE)
            written = contents.read(contents.raw(client))
        with Workload(cluster, seed=SEED, clients_per_node=2) as load:
            for today, delay_ms in ((True, 600_000), (False, 600_000), (True, 1)):
                cluster.set_for_next_start(upgrade_delay_ms=delay_ms)
                for node in cluster.nodes:
                    load.progress(50)
                    cluster.switch(node, today=today, outrun=node is first or not today)
                    if today and delay_ms > 1 and node is not last:
                        split(cluster, node, engine, node.number + 1, node.number + 4)
                    begin_move(cluster, node, chance)
                    until_no_moves(cluster, node)
                if today:
                    cluster.admin(node, "backup", str(tmp_path / f"backup-{delay_ms}")).check_returncode()
            split_after_the_switch(cluster, engine, 4, 6)
            load.progress(50)
        report("up, back and up", load.summary())
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        wait_for_equal_counts(cluster)
        cluster.check_digests()
        with cluster.client(last, protocol=2) as client:
            assert contents.read(contents.raw(client), written) == written
            contents.check_index(client, FLOOR_RELEASE)
    monkeypatch.chdir(previous)
    with MixedCluster(tmp_path / "restored", previous, engine) as old:
        restored = old.admin(old.nodes[0], "restore", str(tmp_path / "backup-600000"))
        assert restored.returncode == 0, restored.stderr
        with old.client(0, protocol=2) as client:
            assert client.dbsize() > len(written)
            found = contents.read(contents.raw(client), written)
    assert contents.as_dumped(found) == contents.as_dumped(written)


@pytest.mark.parametrize("groups", [1, 3])
def test_scripts_count_once_through_an_upgrade(previous: Path, tmp_path: Path, groups: int) -> None:
    """Nodes delegate scripts to leaders of either release.  After the switch, each node is killed once."""
    with MixedCluster(tmp_path, previous, groups=groups) as cluster:
        with Workload(cluster, seed=SEED, mix=SCRIPTS_MIX, rest_s=0) as load:
            for node in cluster.nodes:
                load.progress(30)
                node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "1"
                cluster.switch(node, today=True)
            split_after_the_switch(cluster, "hash", 1, groups + 1)
            for node in cluster.nodes:
                load.progress(30)
                cluster.kill(node)
                load.progress(30)
                cluster.restart(node)
        report("scripts through an upgrade", load.summary())
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        cluster.check_digests()


def test_upgrade_is_held_rolled_back_and_finished(previous: Path, tmp_path: Path) -> None:
    """The commands work at a node of either release, and the hold outlasts the rollback."""
    with MixedCluster(tmp_path, previous) as cluster:
        first, _, last = cluster.nodes

        def said(*words: str) -> str:
            done = cluster.admin(last, *words)
            return done.stdout + done.stderr

        assert "nothing to hold" in said("upgrade", "hold")
        cluster.switch(first, today=True)
        assert "waits for nodes 2 and 3" in said("status")
        assert "can't finish yet" in said("upgrade", "finish")
        assert "on hold" in said("upgrade", "hold")
        for today, nodes in ((True, cluster.nodes[1:]), (False, cluster.nodes), (True, cluster.nodes)):
            for node in nodes:
                node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "0"
                cluster.switch(node, today=today)
        assert "on hold" in said("status")
        assert "has switched" in said("upgrade", "finish")
        split_after_the_switch(cluster, "hash", 1, 4)


def test_way_back_after_the_switch_is_a_restore(previous: Path, tmp_path: Path) -> None:
    """Today's `restore` writes a backup and an archive of today's semantics into the previous release."""
    archive, backup = str(tmp_path / "archive"), str(tmp_path / "backup")
    with Cluster(tmp_path / "new", settings={"REDRAFT_ARCHIVE_DIR": archive}) as new:
        new.admin(new.nodes[0], "backup", backup + "-empty").check_returncode()
        with new.client(0, protocol=2) as client:
            contents.write(client, FLOOR_RELEASE)
            written = contents.read(contents.raw(client))
        new.admin(new.nodes[0], "backup", backup).check_returncode()
        for node in new.nodes:
            new.terminate(node)
    for name, words in (
        ("one", [backup]),
        ("two", [backup + "-empty", "--archive", archive, "--to", "latest"]),
    ):
        with MixedCluster(tmp_path / name, previous) as old:
            restored = old.admin(old.nodes[0], "restore", *words)
            assert restored.returncode == 0, restored.stderr
            with old.client(0, protocol=2) as client:
                found = contents.read(contents.raw(client), written)
                contents.check_index(client, FLOOR_RELEASE)
        assert contents.as_dumped(found) == contents.as_dumped(written)


def test_scan_misses_nothing_through_an_upgrade(previous: Path, tmp_path: Path) -> None:
    """One cursor passes between nodes of both releases, and outlasts the switch and a split."""
    keys, found, cursor = [f"key:{number}".encode() for number in range(3000)], [], 0
    with MixedCluster(tmp_path, previous) as cluster:

        def scan_at_each_node() -> None:
            nonlocal cursor
            for node in cluster.nodes:
                with cluster.client(node, protocol=2) as client:
                    cursor, page = client.scan(cursor, count=100)
                    found.extend(page)
                assert cursor

        with cluster.client(0, protocol=2) as client:
            client.mset(dict.fromkeys(keys, 1))
        for node in cluster.nodes:
            scan_at_each_node()
            node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "1"
            cluster.switch(node, today=True)
        split_after_the_switch(cluster, "hash", 1, 4)
        scan_at_each_node()
        with cluster.client(0, protocol=2) as client:
            while cursor:
                assert cursor < 2**53
                cursor, page = client.scan(cursor, count=100)
                found += page
    assert sorted(found) == sorted(keys)


def test_untagged_writes_on_six_nodes_go_on_through_the_upgrade(previous: Path, tmp_path: Path) -> None:
    """No node has all groups, so each forwards to nodes of the other release."""
    with MixedCluster(tmp_path, previous, groups=6, size=6) as cluster:
        with UntaggedWrites(cluster.nodes, "any") as load:
            for node in cluster.nodes:
                load.progress(10)
                node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "1"
                cluster.terminate(node)
                cluster.restart_with(node, today=True)
            split_after_the_switch(cluster, "hash", 1, 7)
            load.progress(100)
        report("untagged writes", {"writes": len(load.writes)})
        assert not load.errors
        load.check(node)
        cluster.admin(node, "digest").check_returncode()


def test_pipelines_over_several_groups_keep_their_order_through_the_upgrade(
    previous: Path, tmp_path: Path
) -> None:
    """The clients of all nodes raise the same two counters in turn, and read them in between."""
    keys, stop, rounds = ("started:{a}", "done:{b}"), threading.Event(), Counter[int]()

    def run(node: Node) -> tuple[list[int], int]:
        """Return the values that the second counter was raised to, and the number of unanswered tries."""
        values, unknown = [], 0
        with connect(node.port, timeout_s=30) as client:
            while not stop.is_set():
                pipeline = client.pipeline(transaction=False)
                for _ in range(5):
                    pipeline.incr(keys[0]).incr(keys[1]).mget(keys)
                try:
                    replies = pipeline.execute()
                except redis.ConnectionError:
                    unknown += 5
                    stop.wait(RETRY_S)
                    continue
                assert all(int(started) >= int(done) for started, done in replies[2::3]), replies
                values += replies[1::3]
                rounds[node.number] += 1
        assert values == sorted(values)
        return values, unknown

    def progress() -> None:
        wanted = Counter({node.number: rounds[node.number] + 10 for node in cluster.nodes})
        wait_until(lambda: rounds >= wanted or any(map(Future.done, clients)), timeout_s=90, what="progress")

    with MixedCluster(tmp_path, previous, groups=5, size=5, REDRAFT_ORDERED_PIPELINES="yes") as cluster:
        with ThreadPoolExecutor(len(cluster.nodes)) as pool:
            clients = [pool.submit(run, node) for node in cluster.nodes]
            try:
                for node in cluster.nodes:
                    progress()
                    node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "1"
                    cluster.terminate(node)
                    cluster.restart_with(node, today=True)
                split_after_the_switch(cluster, "hash", 1, 6)
                progress()
            finally:
                stop.set()
        values, unknown = zip(*(each.result() for each in clients), strict=True)
        raised = [value for own in values for value in own]
        with cluster.client(0) as client:
            assert len(set(raised)) == len(raised) <= int(client.get(keys[1])) <= len(raised) + sum(unknown)
        cluster.admin(node, "digest").check_returncode()
