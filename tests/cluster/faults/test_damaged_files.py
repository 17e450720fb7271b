"""Whatever happens to one kind of file on one node, clients get all the data or the node clearly refuses.

`--campaign` tries every kind of file with every damage and engine, and `-rP` prints the outcomes.  A file
that is the same with every engine is tried with one, which the seed chooses.
"""

from __future__ import annotations

import random
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress
from functools import cache

import pytest
import redis

from tests.rules import checks, storage_rules
from tests.support import campaign
from tests.support.cluster.damaged_files import (
    DAMAGES,
    FOLDERS,
    KINDS,
    METADATA,
    NEWEST_SEGMENT,
    damage,
    files_of,
)
from tests.support.cluster.harness import READY_S, Cluster, connect
from tests.support.cluster.ports import PRIMARY_DISTANCE
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.slow

SETTINGS = {
    "REDRAFT_LOG_SEGMENT_BYTES": "4mb",
    "REDRAFT_LOG_TAIL_BYTES": "1kb",
    "REDRAFT_SNAPSHOT_LOG_BYTES": "64kb",
    "REDRAFT_ENGINE_MEMORY_BYTES": "64kb",
    "REDRAFT_LEADER_WAIT_MS": "3000",
}
ENGINE_OF = {kind: list(KINDS)[(campaign.first_seed() + at) % len(KINDS)] for at, kind in enumerate(METADATA)}
ALL_CASES = [
    (size, engine, kind, how)
    for size in (3, 1)
    for engine, kinds in KINDS.items()
    for kind in kinds
    for how in (DAMAGES[2:] if kind in FOLDERS else DAMAGES)
    if (size, kind) != (1, "peers") and ENGINE_OF.get(kind, engine) == engine
]
SELECTION = [
    (3, "hash", NEWEST_SEGMENT, "cut"),
    (3, "hash", "*.snap", "older"),
    (1, "hash", "log", "older"),
    (1, "hash", "identity", "older"),
    (1, "btree", "data.mdb", "cut"),
    (1, "btree", "data.mdb", "zeroed"),
    (1, "rocksdb", "MANIFEST-*", "cut"),
    (1, "rocksdb", "CURRENT", "deleted"),
]
ADVICE = re.compile("redraft rebuild|restore a backup|restore that file")


class Scene:
    """Killed nodes, of which the first will be damaged.  The last of three has missed half of the writes."""

    def __init__(self, cluster):
        self.cluster, self.victim = cluster, cluster.nodes[0]
        self.values, self.orders, self.copies = {}, [], []
        self._random = random.Random(1)
        with cluster.client(0) as client:
            client.execute_command("FT.CREATE", "notes", "PREFIX", 1, "note:", "SCHEMA", "text", "TEXT")
        self._write()
        self.read_all(self.victim)  # The index is now complete, so the stop saves it.
        cluster.terminate(self.victim)
        self._copy()
        cluster.restart(self.victim)
        cluster.admin(self.victim, "group", "split", "1").check_returncode()
        self._write()
        cluster.pause(self.victim)
        self._copy()
        cluster.resume(self.victim)
        for behind in cluster.nodes[2:]:
            cluster.terminate(behind)
        cluster.wait_ready(cluster.nodes[:2])
        self._write()
        if not files_of("topology-changes", self.victim.directory):  # The last save was a full copy.
            with cluster.client(0) as client:
                client.execute_command("ACL", "SETUSER", "a")
        self._write()
        cluster.discard()
        for node in cluster.nodes:
            node.directory.rename(node.directory.with_suffix(".whole"))

    def _write(self):
        """Write values that reach a snapshot or a store, and then a list that is only in the log."""
        with self.cluster.client(0) as client:
            for _ in range(4):
                start = len(self.values)
                values = {f"key:{start + each}": self._random.randbytes(40 * each) for each in range(60)}
                client.mset(values)
                notes = client.pipeline(transaction=False)
                for key in values:
                    notes.hset(f"note:{key}", "text", "kept")
                notes.execute()
                self.values |= values
                with connect(self.victim.port + PRIMARY_DISTANCE, host=self.victim.host) as own:
                    own.save()
            for _ in range(100):
                self.orders.append(b"order %d" % len(self.orders))
                client.rpush("orders", self.orders[-1])

    def _copy(self):
        self.copies.insert(0, self.cluster.directory / f"copy-{len(self.copies)}")
        shutil.copytree(self.victim.directory, self.copies[0])

    def reset(self):
        for node in self.cluster.nodes:
            shutil.rmtree(node.directory, ignore_errors=True)
            shutil.copytree(node.directory.with_suffix(".whole"), node.directory)
            node.directory.with_suffix(".log").write_text("")

    def read_all(self, node):
        """Check everything that a node returns, or raise the error that it gives instead."""
        with self.cluster.client(node, protocol=2) as client:
            assert client.lrange("orders", 0, -1) == self.orders
            found = dict(zip(self.values, client.mget(list(self.values)), strict=True))
            assert [key for key, value in self.values.items() if found[key] != value] == []
            assert client.execute_command("FT.SEARCH", "notes", "kept", "NOCONTENT")[0] == len(self.values)
            assert len(client.keys()) == 2 * len(self.values) + 1
        return True

    def ends_or(self, node, action):
        wait_until(
            lambda: node.process.has_exited or action(node),
            timeout_s=READY_S,
            what=f"{node.process.name} answers or exits",
            expected=(redis.RedisError,),
        )

    def answers(self, node):
        with suppress(redis.ResponseError):  # A group that lacks a majority must refuse.
            self.read_all(node)
        return True


@pytest.fixture(scope="module")
def scenes(tmp_path_factory):
    with ExitStack() as stack:

        @cache
        def make(size, engine):
            settings = SETTINGS | {"REDRAFT_ENGINE": engine}
            cluster = Cluster(tmp_path_factory.mktemp(engine), size=size, groups=1, settings=settings)
            stack.callback(cluster.forget)
            stack.callback(cluster.discard)
            cluster.start()
            return Scene(cluster)

        yield make


@pytest.fixture
def scene(scenes, size, engine):
    made = scenes(size, engine)
    made.reset()
    yield made
    made.cluster.discard()


def cases(*rows):
    return [pytest.param(*row, marks=pytest.mark.xdist_group(f"damage-{row[0]}-{row[1]}")) for row in rows]


def refusal_of(node):
    said = node.process.tail()
    assert node.process.wait() == 1, said
    assert "Traceback" not in said
    assert str(node.directory) in said.splitlines()[-1], said
    return said.splitlines()[-1]


@checks(storage_rules.LOSS_IS_NOTICED)
@pytest.mark.parametrize(
    ("size", "engine", "kind", "how"), cases(*(ALL_CASES if campaign.times() else SELECTION))
)
def test_damage_leaves_all_data_or_a_clear_refusal(scene, size, engine, kind, how):
    """The damaged node first meets only the peer that is behind, with which it has a majority."""
    victim, nodes = scene.victim, scene.cluster.nodes
    damage(kind, how, victim.directory, scene.copies)
    for node in nodes[::2]:
        node.process.start()
    scene.ends_or(victim, scene.answers)
    for intact in nodes[1:2]:
        intact.process.start()
    for node in nodes:
        scene.ends_or(node, scene.read_all)
    assert not any(node.process.has_exited for node in nodes[1:])
    outcome = "all data"
    for _store in range(2):  # Damage that a read finds in a group's store is dealt with at the next start.
        if not victim.process.has_exited:
            break
        refusal_of(victim)
        victim.process.start()
        scene.ends_or(victim, scene.read_all)
        outcome = "exits, then all data"
    if victim.process.has_exited:
        assert ADVICE.search(refusal_of(victim))
        outcome = "refuses"
    print("outcome", size, engine, kind, how, outcome, sep=" | ")


@pytest.mark.parametrize(("size", "engine"), cases((3, "hash"), (1, "btree"), (1, "rocksdb")))
def test_every_file_is_of_a_kind_that_is_damaged(scene, engine):
    directory = scene.victim.directory
    known = {path for kind in (*KINDS[engine], "log/*") for path in files_of(kind, directory)}
    files = {each for each in directory.rglob("*") if each.is_file() and each.suffix != ".new"}
    assert files - known == set()


@pytest.mark.parametrize(("size", "engine"), cases((3, "hash")))
def test_node_with_auto_join_is_rebuilt_from_its_peers(scene, monkeypatch):
    victim = scene.victim
    damage(NEWEST_SEGMENT, "zeroed", victim.directory, [])
    monkeypatch.setitem(victim.process.environment, "REDRAFT_AUTO_JOIN", "yes")
    scene.cluster.start()
    assert "The log has lost its end" in victim.directory.with_suffix(".log").read_text()
    intact = scene.cluster.nodes[1]
    scene.cluster.admin(intact, "ping", "--check", "safe-to-stop", "--wait", "50").check_returncode()
    scene.cluster.terminate(intact)
    scene.ends_or(victim, scene.read_all)
    assert not victim.process.has_exited


@pytest.mark.parametrize(("size", "engine"), cases((3, "hash")))
def test_leader_reports_and_refills_a_follower_that_falls_back(scene, tmp_path):
    """An older copy of the whole directory, from the node's last run, is consistent in itself."""
    cluster = scene.cluster
    cluster.start()
    cluster.wait_until_leaders_stay()
    leader = cluster.leader_of("new")
    follower, third = cluster.others(leader)
    cluster.pause(follower)
    shutil.copytree(follower.directory, tmp_path / "copy")
    cluster.resume(follower)
    with cluster.client(leader) as client:
        client.set("new", 1)
        assert client.wait(2, 0) == 2
    cluster.kill(follower)
    shutil.rmtree(follower.directory)
    shutil.move(tmp_path / "copy", follower.directory)
    cluster.restart(follower)
    cluster.kill(third)
    with cluster.client(follower) as client:
        assert client.incr("new") == 2
    assert "but has lost it" in leader.process.log.read_text()


@pytest.mark.parametrize(("size", "engine"), cases((1, "hash")))
def test_lone_node_goes_on_only_once_the_loss_is_accepted(scene, monkeypatch):
    def recover(*flags):
        line = [sys.executable, "-m", "redraft", "recover", "--dir", str(victim.directory), *flags]
        return subprocess.run(line, env=scene.cluster.environment, capture_output=True, check=False)

    victim = scene.victim
    damage(NEWEST_SEGMENT, "cut", victim.directory, [])
    monkeypatch.setitem(victim.process.environment, "REDRAFT_AUTO_JOIN", "yes")
    assert b"--accept-loss" in recover("--yes").stderr
    for flag in ("--show", "--yes"):
        victim.process.start()
        scene.ends_or(victim, scene.answers)
        assert "recover --accept-loss" in refusal_of(victim)
        recover("--accept-loss", flag).check_returncode()
    scene.cluster.restart(victim)
    with scene.cluster.client(victim) as client:
        kept = client.llen("orders")
    assert len(scene.orders) - 100 <= kept < len(scene.orders)
    monkeypatch.setattr(scene, "orders", scene.orders[:kept])
    scene.read_all(victim)


@pytest.mark.parametrize(
    ("size", "engine", "kind"),
    cases((3, "hash", "log"), (1, "hash", "identity"), (1, "btree", "data.mdb"), (1, "rocksdb", "*.blob")),
)
def test_node_whose_files_are_deleted_is_neither_ready_nor_safe_to_stop(scene, size, kind):
    cluster, victim = scene.cluster, scene.victim
    cluster.start()
    cluster.admin(victim, "ping", "--check", "node", "--wait", "50").check_returncode()
    scene.ends_or(victim, scene.read_all)
    damage(kind, "deleted", victim.directory, [])
    for check in ("safe-to-stop", "node"):
        done = cluster.admin(victim, "ping", "--check", check)
        assert done.returncode
        assert "has been deleted" in done.stdout + done.stderr
    scene.read_all(victim)
    if size == 1:
        with cluster.client(victim) as client:
            assert sum(bool(client.dump(key)) for key in client.scan_iter(count=500)) == client.dbsize()
            with pytest.raises(redis.ResponseError, match="been deleted"):
                client.set("new", 1)
    else:
        assert cluster.admin(cluster.nodes[1], "ping", "--check", "safe-to-stop").returncode
        with cluster.client(victim) as client:
            wait_until(
                lambda: client.set("new", 1),
                timeout_s=READY_S,
                what="others lead",
                expected=(redis.ResponseError,),
            )


@pytest.mark.parametrize(("size", "engine", "kind"), cases((1, "hash", "*.snap"), (1, "hash", "snapshots")))
def test_deleted_snapshots_are_written_again(scene, kind):
    cluster, victim = scene.cluster, scene.victim
    cluster.start()
    with cluster.client(victim) as client:
        client.save()
    damage(kind, "deleted", victim.directory, [])
    wait_until(lambda: "all its files again" in victim.process.tail(), timeout_s=READY_S, what="the repair")
    cluster.kill(victim)
    cluster.restart(victim)
    scene.read_all(victim)


def test_loss_can_be_accepted_if_it_includes_changes_of_the_topology(tmp_path):
    values = {f"key:{each}": b"kept" for each in range(50)}
    with Cluster(tmp_path, size=1, groups=1) as cluster:
        (node,) = cluster.nodes
        with cluster.client(node) as client:
            client.mset(values)
        shutil.copytree(node.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("*.new"))
        cluster.admin(node, "group", "split", "1").check_returncode()
        cluster.terminate(node)
        damage("log", "older", node.directory, [tmp_path / "copy"])
        line = [sys.executable, "-m", "redraft", "recover", "--dir", str(node.directory)]
        subprocess.run(
            [*line, "--accept-loss", "--lose-groups", "--yes"], env=cluster.environment, check=True
        )
        cluster.restart(node)
        with cluster.client(node) as client:
            assert client.mget(list(values)) == list(values.values())
