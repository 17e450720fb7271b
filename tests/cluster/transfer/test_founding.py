"""New nodes found a cluster from a backup (`restore_from`), with real processes."""

from __future__ import annotations

import re
import shutil
import time

import pytest
import redis

from redraft.cli.main import run
from redraft.node.startup.data_directory import cluster_of
from tests.support import contents
from tests.support.backup.founding import founders, refusal, wait_for_line
from tests.support.backup.past_states import now_ms, time_after
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.operator import done, status
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.slow

LIBRARY = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)"
STOPS_IN_THE_MIDDLE = """
import os, signal, sys
from redraft.cli.main import main
from redraft.node.hosting import first_states

def stop(*_):
    os.kill(os.getpid(), signal.SIGKILL)

moments = {"keys": (first_states.FirstState, "save"), "logs": (first_states, "align_log")}
owner, name = moments[sys.argv.pop(1)]
original = getattr(owner, name)
setattr(owner, name, lambda *given: (original(*given), stop()))
main()
"""
READS_FOR_EVER = """
import itertools, logging
from redraft.cli.main import main
from redraft.tools.backup import chain, state

def chunks(self, group, slots):
    if group and slots:
        logging.getLogger("redraft.node").info("reading")
        return itertools.repeat(chain.Chunk(0, [], []))
    return original(self, group, slots)

original, chain.Chain.chunks, state.MEMORY_BYTES_MAX = chain.Chain.chunks, chunks, 0
main()
"""
AS_AN_OLDER_RELEASE = """
from redraft.cli.main import main
from redraft.cli.serve import founding_backup

founding_backup.NEWEST -= 1
main()
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """Two backups of a cluster with every type of value.  The second also has users and settings."""
    path = tmp_path_factory.mktemp("old")
    with Cluster(path, size=1, groups=2) as cluster, cluster.client(0, protocol=2) as client:
        contents.write(client, "0.5")
        with cluster.client(0, db=3) as other:
            other.set("elsewhere", 1, ex=100_000)
        client.function_load(LIBRARY)
        client.script_load("return 8")
        done(cluster.admin(cluster.nodes[0], "backup", str(path / "backups" / "plain")))
        client.execute_command("ACL SETUSER", "ada", "on", ">secret", "~*", "+get")
        client.config_set("maxmemory-policy", "volatile-ttl", "controller-layout", "fixed")
        done(cluster.admin(cluster.nodes[0], "backup", str(path / "backups" / "with-users")))
        return path / "backups", contents.read(contents.raw(client))


def check_data(cluster, node, old, **login):
    with cluster.client(node, db=3, **login) as other:
        assert (other.dbsize(), other.get("elsewhere"), other.ttl("elsewhere") > 90_000) == (1, b"1", True)
    with cluster.client(node, protocol=2, **login) as client:
        assert client.dbsize() == len(old[1])
        assert client.fcall("seven", 0) == 7
        assert contents.read(contents.raw(client)) == old[1]
        contents.check_index(client, "0.5")


def test_nodes_of_all_engines_load_their_own_groups_and_go_on_as_any_cluster(old, tmp_path):
    cluster = founders(tmp_path, old[0], size=4, settings={"REDRAFT_ARCHIVE_DIR": str(tmp_path / "archive")})
    for node, engine in zip(cluster.nodes, ("hash", "btree", "rocksdb", "hash"), strict=True):
        node.process.command += ["--engine", engine]
    with cluster, cluster.client(0) as client:
        first = cluster.nodes[0]
        assert [len(each["voters"]) for each in status(cluster, first)["groups"] if each["id"]] == [3] * 4
        assert all("restoring 3 groups" in node.process.log.read_text() for node in cluster.nodes)
        check_data(cluster, first, old)
        assert client.evalsha("c2db959528781f82a78b455e9842f46a02a43b61", 0) == 8
        assert client.config_get("maxmemory-policy", "controller-layout") == {
            "maxmemory-policy": "volatile-ttl",
            "controller-layout": "auto",
        }
        with cluster.client(1, username="ada", password="secret") as ada:
            assert ada.get("missing") is None
            with pytest.raises(redis.ResponseError, match="permission"):
                ada.set("missing", 1)
        done(cluster.admin(first, "digest"))

        joined = cluster.join(first)
        done(cluster.admin(first, "group", "move", "1", "--to", "5"))
        check_data(cluster, joined, old)
        assert "restor" not in joined.process.log.read_text()

        # New collections get IDs of their own, and a restart neither needs the backup nor repeats it.
        for number in range(200):
            client.xadd(f"new:{number}", {"field": number})
        client.delete(*(f"new:{number}" for number in range(200)))
        done(cluster.admin(first, "backup", str(tmp_path / "again")))
        client.set("later", 1)
        assert not client.info("persistence")["archive_holes"]
        cluster.kill_all()
        cluster.start()
        with cluster.client(2) as restarted:
            assert restarted.delete("later")
        check_data(cluster, first, old)
        done(cluster.admin(first, "digest"))
        assert not any((node.directory / "first-states").exists() for node in cluster.nodes)
    assert run(["backup", "verify", str(tmp_path / "again"), "--archive", str(tmp_path / "archive")]) == 0


def test_nodes_that_each_hold_all_keys_restore_them_into_one_group(old, tmp_path):
    """A founder that would divide the slots in another way forms no cluster with the others."""
    cluster = founders(tmp_path, old[0] / "plain", size=3, settings={"REDRAFT_CONTROLLER": "yes"})
    last = cluster.nodes[2].process
    command, last.command = last.command, [*last.command, "--controller-layout", "fixed"]
    try:
        for node in cluster.nodes:
            node.process.start()
        wait_for_line(cluster.nodes[0], "controller and restore settings")
        cluster.kill_all()
        last.command = command
        cluster.start()
        groups = [each for each in status(cluster, cluster.nodes[0])["groups"] if each["id"]]
        assert [sum(high - low + 1 for low, high in each["slots"]) for each in groups] == [16382, 1, 1]
        check_data(cluster, cluster.nodes[1], old)
    finally:
        cluster.discard()


@pytest.mark.campaign
@pytest.mark.parametrize("engine", ["hash", "rocksdb"])
def test_no_cluster_exists_until_killed_nodes_have_loaded_all_their_keys(old, tmp_path, engine):
    cluster = founders(tmp_path, old[0], "--engine", engine, size=3)
    first, late, last = cluster.nodes
    commands = [node.process.command for node in cluster.nodes]
    for node, moment in ((late, "keys"), (last, "logs")):
        node.process.command = [commands[0][0], "-c", STOPS_IN_THE_MIDDLE, moment, *node.process.command[3:]]
    try:
        for node in cluster.nodes:
            node.process.start()
        assert late.process.wait(60) == -9
        wait_for_line(first, "restored this node's")
        cluster.kill(first)
        assert not any(cluster_of(node.directory) for node in cluster.nodes)
        late.process.command, last.process.command = commands[1:]
        for node in (first, late):
            node.process.start()
        assert last.process.wait(60) == -9
        cluster.start()
        assert [node.process.log.read_text().count("restoring") for node in cluster.nodes] == [1, 2, 1]
        check_data(cluster, last, old)
        done(cluster.admin(first, "digest"))
    finally:
        cluster.discard()


def test_nodes_with_different_data_say_so_and_agree_on_the_earlier_time(old, tmp_path):
    cluster = founders(tmp_path, old[0], size=2)
    cluster.nodes[1].process.command += ["--restore-from", str(old[0] / "plain")]
    try:
        for node in cluster.nodes:
            node.process.start()
        line = wait_for_line(cluster.nodes[0], "the earlier time in --restore-to")
        assert not any(cluster_of(node.directory) for node in cluster.nodes)
        cluster.terminate(cluster.nodes[0])
        cluster.nodes[0].process.command += ["--restore-to", min(re.findall(r"of (\d\S+Z)", line))]
        cluster.start()
        with cluster.client(0) as client:
            assert client.acl_users() == ["default"]
    finally:
        cluster.discard()


@pytest.mark.parametrize("data_only", ["yes", "no"])
def test_a_configured_password_survives_a_backup_without_one(old, tmp_path, data_only):
    settings = {"REDRAFT_REQUIREPASS": "new secret"}
    cluster = founders(tmp_path, old[0], "--restore-data-only", data_only, size=1, settings=settings)
    try:
        cluster.nodes[0].process.start()
        wait_for_line(cluster.nodes[0], "serving clients")
        check_data(cluster, 0, old, password="new secret")
        with cluster.client(0, password="new secret") as client:
            assert ("ada" in client.acl_users()) == (data_only == "no")
            assert (client.config_get()["maxmemory-policy"] == "volatile-ttl") == (data_only == "no")
        with cluster.client(0) as client, pytest.raises(redis.AuthenticationError):
            client.get("key")
    finally:
        cluster.discard()


@pytest.mark.campaign
def test_a_node_that_cannot_restore_exits_and_leaves_no_keys_for_a_later_start(old, tmp_path):
    damaged = shutil.copytree(old[0] / "plain", tmp_path / "damaged")
    with (damaged / "group-2.snapshot").open("r+b") as file:
        file.seek(100)
        file.write(b"?")
    for flags, reason in [
        (("--restore-from", tmp_path / "missing"), "is not a backup"),
        (("--restore-from", damaged), "its checksum is wrong"),
        (("--restore-from", old[0] / "plain", "--restore-to", now_ms() // 1000), "and --restore-archive"),
        (("--restore-archive", tmp_path, "--restore-to", int(time.time()) + 99), "archive"),
        (("--restore-to", "yesterday"), "must be a time such as"),
        (("--restore-archive", "s3://key:hidden@bucket", "--restore-to", "latest"), "must be s3://BUCKET"),
        (("--engine=btree", "--maxmemory=10kb", "--maxmemory-policy=allkeys-lru"), "exceeds a maxmemory"),
        (("--databases", 3), "uses database 3"),
        (("--maxmemory", "10kb"), "exceeds a maxmemory of 10.2 kB"),
        (("--databases", 3, "--engine", "rocksdb"), "uses database 3"),
    ]:
        assert reason in refusal(founders(tmp_path, old[0], *flags, size=1))
    assert "hidden" not in (tmp_path / "node-0.log").read_text()
    with (
        Cluster(tmp_path, size=1, settings={"REDRAFT_ENGINE": "rocksdb"}) as empty,
        empty.client(0) as client,
    ):
        assert not client.info("keyspace")
        client.set("mine", 1)
        empty.terminate(node := empty.nodes[0])
        staged = shutil.copytree(old[0] / "plain", node.directory / "first-states")
        node.process.command += ["--restore-from", str(staged)]
        empty.restart(node)
        assert client.keys() == [b"mine"]
        assert "restore_from is ignored" in node.process.tail()
        assert (staged / "manifest.json").exists()


def test_a_node_stops_while_it_reads_the_backup(old, tmp_path):
    cluster = founders(tmp_path, old[0], size=1)
    [node] = cluster.nodes
    node.process.command[1:3] = ["-c", READS_FOR_EVER]
    try:
        node.process.start()
        wait_for_line(node, "reading")
        cluster.terminate(node)
    finally:
        cluster.discard()
    assert not cluster_of(node.directory)


def test_a_backup_of_a_later_release_is_refused(old, tmp_path):
    cluster = founders(tmp_path, old[0], size=1)
    cluster.nodes[0].process.command[1:3] = ["-c", AS_AN_OLDER_RELEASE]
    assert "newer release" in refusal(cluster)


def test_a_lost_first_state_is_not_taken_for_an_empty_one(old, tmp_path):
    with founders(tmp_path, old[0], size=1) as cluster:
        cluster.terminate(node := cluster.nodes[0])
    for path in (node.directory / "snapshots").glob("00002-*"):
        path.unlink()
    assert "the entries in between are missing" in refusal(cluster)


@pytest.mark.campaign
def test_an_emptied_node_and_further_processes_join_without_reading_the_backup(old, tmp_path):
    backups = shutil.copytree(old[0], tmp_path / "backups")
    with founders(tmp_path, backups, "--auto-join", "yes", size=3) as cluster:
        assert time_after("keys as of", cluster.nodes[0].process.log.read_text())
        shutil.rmtree(backups)
        cluster.kill(node := cluster.nodes[0])
        shutil.rmtree(node.directory)
        cluster.restart(node)
        check_data(cluster, node, old)
        assert "already exists and began with the data of" in node.process.tail()
    with founders(tmp_path / "machine", old[0], "--processes", "2", size=1) as machine:
        wait_until(lambda: len(status(machine, machine.nodes[0])["nodes"]) == 2, timeout_s=60, what="a join")
        check_data(machine, 0, old)


@pytest.mark.parametrize(("maxmemory", "is_spread"), [("5000000", True), ("3600000", False)])
def test_founders_load_by_locality_unless_a_zone_lacks_the_room(tmp_path, maxmemory, is_spread):
    (tmp_path / "old").mkdir()
    with Cluster(tmp_path / "old", size=1) as source:
        source.client(0).mset({f"key:{number}": "x" * 10_000 for number in range(400)})
        assert run(["backup", str(tmp_path / "backup"), "--at", f"{HOST}:{source.nodes[0].port}"]) == 0
    cluster = founders(tmp_path / "new", tmp_path / "backup", "--maxmemory", maxmemory, size=4)
    for node, zone in zip(cluster.nodes, "aabc", strict=True):
        node.process.command += ["--locality", f"zone={zone}"]
    with cluster:
        assert cluster.client(0).dbsize() == 400
        wait_until(
            lambda: is_spread != any(each["risks"] for each in status(cluster, cluster.nodes[0])["groups"]),
            timeout_s=60,
            what="the risks are known",
        )
        report = status(cluster, cluster.nodes[0])
        crowded = {each["id"] for each in report["nodes"] if each["locality"] == "zone=a"}
        assert is_spread != any(crowded <= set(each["voters"]) for each in report["groups"])
