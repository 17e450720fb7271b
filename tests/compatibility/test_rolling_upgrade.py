"""A cluster of an earlier release is upgraded node by node while it serves clients, on each engine."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from redraft.commands.semantics import NEWEST
from tests.compatibility import release
from tests.compatibility.mixed_cluster import INSTALLED, SENT, MixedCluster
from tests.support import contents
from tests.support.cluster.digests import wait_for_equal_counts
from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.slot_moves import begin_move, until_no_moves
from tests.support.cluster.untagged_writes import UntaggedWrites
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import SCRIPTS_MIX, Workload

pytestmark = [pytest.mark.live, pytest.mark.campaign]
EACH_ENGINE = pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])


def logs_of(cluster: MixedCluster) -> str:
    return "".join(node.process.log.read_text(encoding="utf-8") for node in cluster.nodes)


def split(cluster: MixedCluster, at: Node, group: int) -> None:
    done = cluster.admin(at, "group", "split", str(group))
    assert done.returncode == 0, done.stderr


def split_beside_the_release(cluster: MixedCluster, at: Node, group: int, *, in_place: bool = False) -> None:
    split(cluster, at, group)
    assert ("in place" in logs_of(cluster)) is in_place


def wait_for_the_switch(cluster: MixedCluster) -> None:
    def has_switched() -> bool:
        return all(int((node.directory / "semantics").read_text()) == NEWEST for node in cluster.nodes)

    wait_until(has_switched, timeout_s=30, what="the cluster switches", expected=(FileNotFoundError,))


def split_after_the_switch(cluster: MixedCluster, engine: str, group: int, child: int) -> None:
    wait_for_the_switch(cluster)
    split(cluster, cluster.nodes[-1], group)
    assert f"are moving to group {child} {'by a migration' if engine == 'btree' else 'in place'}" in logs_of(
        cluster
    )


@EACH_ENGINE
def test_rolling_upgrade_loses_nothing(release_code: Path, tmp_path: Path, engine: str) -> None:
    """No client error, no lost write and equal replicas, with snapshots sent in both directions."""
    release.build(release_code)
    chance = random.Random(SEED)
    cluster = MixedCluster(tmp_path, release_code, engine)
    cluster.compares_digests = engine == "hash"  # on disk that release's digests are wrong under writes
    first, second, third = cluster.nodes
    with cluster:
        with Workload(cluster, seed=SEED, clients_per_node=1) as load:
            load.progress(20)
            for node, today in ((first, True), (second, True), (third, False), (third, True), (first, False)):
                cluster.switch(node, today=today, outrun=True)
                load.progress(20)
                if node is second:
                    split_beside_the_release(cluster, node, 1)
                begin_move(cluster, node, chance)
                until_no_moves(cluster, node)
                cluster.check_digests()
            cluster.switch(first, today=True)
            for node in cluster.nodes:
                with cluster.client(node) as client:
                    client.config_set("upgrade-delay-ms", 1)
            split_after_the_switch(cluster, engine, cluster.largest_group(), 5)
            load.progress(20)
        report("rolling upgrade", load.summary())
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        wait_for_equal_counts(cluster)
        cluster.compares_digests = True
        cluster.check_digests()
        logged = third.process.log.read_text(encoding="utf-8")
        assert SENT in logged
        assert INSTALLED in logged


@pytest.mark.parametrize("engine", ["btree", "rocksdb"])
@pytest.mark.parametrize("number", release.COMMITS)
def test_store_goes_back_and_forth_without_a_snapshot(
    code_of: Callable[[str], Path], tmp_path: Path, number: str, engine: str
) -> None:
    """Each release goes on with the files that the other has loaded a snapshot into, or written to.

    The node leads nothing: those releases send a snapshot to any follower that has missed their election.
    """
    release.build(code_of(number))
    cluster = MixedCluster(tmp_path, code_of(number), engine, groups=1)
    for node in cluster.nodes:
        node.process.environment["REDRAFT_LOG_TAIL_BYTES"] = "128kb"  # enough for a restart
    with cluster:
        _, other, node = cluster.nodes
        cluster.switch(node, today=True, outrun=True)
        for today in (False, True, False):
            cluster.outrun(other, cluster.last_indexes(node))  # the node writes checkpoints
            cluster.check_digests()
            assert not cluster.switch(node, today=today)


@EACH_ENGINE
@pytest.mark.parametrize("number", ["0.2", "0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9"])
def test_all_nodes_up_and_back_and_up_for_good(
    code_of: Callable[[str], Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: str, engine: str
) -> None:
    """No client gets an error and no key changes.  The last round switches to the new semantics.

    Until then each release loads the other's snapshots, and the earlier one restores today's backups.
    """
    code = code_of(number)
    in_place = number != "0.2" and engine != "btree"
    release.build(code)
    with MixedCluster(tmp_path, code, engine) as cluster:
        first, _, last = cluster.nodes
        with cluster.client(first, protocol=2) as client:
            contents.write(client, number)
            written = contents.read(contents.raw(client))
        with Workload(cluster, seed=SEED, clients_per_node=2) as load:
            for today, delay_ms in ((True, 600_000), (False, 600_000), (True, 1)):
                for node in cluster.nodes:
                    load.progress(50)
                    node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = str(delay_ms)
                    cluster.switch(node, today=today, outrun=node is first or not today)
                    if today and delay_ms > 1 and node is not last:
                        split_beside_the_release(cluster, node, node.number + 1, in_place=in_place)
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
            contents.check_index(client, number)
    monkeypatch.chdir(code)
    with MixedCluster(tmp_path / "restored", code, engine) as old:
        restored = old.admin(old.nodes[0], "restore", str(tmp_path / "backup-600000"))
        assert restored.returncode == 0, restored.stderr
        with old.client(0, protocol=2) as client:
            assert client.dbsize() > len(written)
            found = contents.read(contents.raw(client), written)
    assert contents.as_dumped(found) == contents.as_dumped(written)


@pytest.mark.parametrize("groups", [1, 3])
def test_scripts_count_once_through_an_upgrade(
    code_of: Callable[[str], Path], tmp_path: Path, groups: int
) -> None:
    """Nodes begin to delegate under load, when the cluster switches.  Each of them is then killed once."""
    release.build(code_of("0.4"))
    with MixedCluster(tmp_path, code_of("0.4"), groups=groups) as cluster:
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


def test_upgrade_is_held_rolled_back_and_finished(code_of: Callable[[str], Path], tmp_path: Path) -> None:
    """The commands work at a node of either release, and the hold outlasts the rollback."""
    release.build(code_of("0.9"))
    with MixedCluster(tmp_path, code_of("0.9")) as cluster:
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


def test_way_back_after_the_switch_is_a_restore(code_of: Callable[[str], Path], tmp_path: Path) -> None:
    """Today's `restore` writes a backup and an archive of today's semantics into the last release."""
    release.build(code_of("0.9"))
    archive, backup = str(tmp_path / "archive"), str(tmp_path / "backup")
    with Cluster(tmp_path / "new", settings={"REDRAFT_ARCHIVE_DIR": archive}) as new:
        new.admin(new.nodes[0], "backup", backup + "-empty").check_returncode()
        with new.client(0, protocol=2) as client:
            contents.write(client, "0.9")
            written = contents.read(contents.raw(client))
        new.admin(new.nodes[0], "backup", backup).check_returncode()
        for node in new.nodes:
            new.terminate(node)
    for name, words in (
        ("one", [backup]),
        ("two", [backup + "-empty", "--archive", archive, "--to", "latest"]),
    ):
        with MixedCluster(tmp_path / name, code_of("0.9")) as old:
            restored = old.admin(old.nodes[0], "restore", *words)
            assert restored.returncode == 0, restored.stderr
            with old.client(0, protocol=2) as client:
                found = contents.read(contents.raw(client), written)
                contents.check_index(client, "0.9")
        assert contents.as_dumped(found) == contents.as_dumped(written)


def test_scan_misses_nothing_through_an_upgrade(code_of: Callable[[str], Path], tmp_path: Path) -> None:
    """One cursor passes between nodes of both releases, and is small enough for a double after the switch."""
    release.build(code_of("0.5"))
    keys, found, cursor = [f"key:{number}".encode() for number in range(3000)], [], 0
    with MixedCluster(tmp_path, code_of("0.5")) as cluster:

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


def test_untagged_writes_on_six_nodes_go_on_through_the_upgrade(code_of, tmp_path):
    """Their batches become mixed transactions at the switch.

    Release 0.6 refuses some of these jobs with no upgrade too, so refusals may go on until then.
    """
    release.build(code := code_of("0.6"))
    with MixedCluster(tmp_path, code, groups=6, size=6) as cluster:
        with UntaggedWrites(cluster.nodes, "any") as load:
            for node in cluster.nodes:
                load.progress(10)
                node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "1"
                cluster.terminate(node)
                cluster.restart_with(node, today=True)
            wait_for_the_switch(cluster)
            load.progress(20)
            refused = load.errors
            split_after_the_switch(cluster, "hash", 1, 7)
            load.progress(100)
        report("untagged writes", {"writes": len(load.writes), "refused": refused.total()})
        assert all(kind.startswith("job") and text.endswith("not executed") for kind, text in refused)
        assert load.errors == refused
        load.check(node)
        cluster.admin(node, "digest").check_returncode()
