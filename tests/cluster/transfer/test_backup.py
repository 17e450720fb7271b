"""`redraft backup` and `redraft restore` with real processes."""

from __future__ import annotations

import time

import click
import pytest
import redis

from redraft.base.limits import ACL_RULES_MAX
from redraft.cli.data.backup import parse_time
from redraft.cli.main import run
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer.imports import at
from tests.support.transfer.real_redis import client_of

LIBRARY = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)"


@pytest.mark.slow
def test_restore_to_the_moment_before_a_flush(tmp_path, capsys):
    def redraft(*words, at=None):
        code = run([*map(str, words), *(("--at", f"{HOST}:{at.nodes[0].port}") if at else ())])
        return code, "".join(capsys.readouterr())

    backup, archive = tmp_path / "backup", tmp_path / "mounted" / "archive"
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with (
        Cluster(tmp_path / "old", size=1, settings={"REDRAFT_ARCHIVE_DIR": str(archive)}) as old,
        old.client(0, db=2) as client,
        old.client(0, db=3) as newer,
    ):
        client.mset({"a": 1, "b": 2})
        client.function_load(LIBRARY)
        for key, value in (("packed", "v"), ("large", "v" * 100)):
            newer.execute_command("HSETEX", key, "EX", 1000, "FIELDS", 3, "a", value, "b", 1, "c", 1)
        for _ in range(2):
            code, text = redraft("backup", "rotate", tmp_path / "rotated", "--keep", 1, at=old)
        (kept,) = (tmp_path / "rotated").iterdir()
        assert (code, "intact: 4 keys" in text, f"to {kept}." in text) == (0, True, True), text
        assert redraft("backup", backup, at=old)[0] == 0
        wait_until(
            lambda: client.info()["archive_last_status"] == "err", timeout_s=30, what="the archive fails"
        )
        archive.parent.mkdir()
        sha = client.script_load("return 8")
        client.execute_command("ACL SETUSER", "ada", "on", ">secret", "(~a +get +select)")
        client.config_set("maxmemory-policy", "volatile-ttl")
        client.set("c", 3, ex=1000)
        with client_of(old.nodes[0].port) as node:
            node.call("FT.CREATE", "index", "FILTER", "@n>1", "SCHEMA", "t", "TEXT", "at", "GEO")
            node.call("FT.ALIASADD", "alias", "index")
        for key in ("packed", "large"):
            newer.execute_command("HPERSIST", key, "FIELDS", 1, "b")
            newer.execute_command("HEXPIRE", key, 2000, "FIELDS", 1, "c")
        newer.execute_command("JSON.SET", "json", "$", '{"a":[1]}')
        newer.execute_command("BF.ADD", "bloom", "a")
        dumps = {key: newer.dump(key) for key in ("packed", "large", "json", "bloom")}
        users, deadline, moment = client.acl_list(), client.pexpiretime("c"), time.time() + 0.05
        wait_until(lambda: time.time() > moment + 0.05, timeout_s=30, what="the moment has passed")
        client.flushall()
        old.kill(old.nodes[0])
        old.restart(old.nodes[0])

        def is_archived():
            code, text = redraft("backup", "verify", backup, "--archive", archive)
            if code or "Warning:" in text:  # A group may have had no leader at the restart.
                return False
            return parse_time(text.split()[-1].rstrip(".")) > (moment + 0.1) * 1000

        wait_until(is_archived, timeout_s=30, what="the archive has that moment")

    with (
        Cluster(tmp_path / "new", size=1, groups=2, settings={"REDRAFT_ENGINE": "btree"}) as new,
        new.client(0, db=2) as client,
    ):
        code, text = redraft("restore", backup, "--archive", archive, "--to", moment + 3600, at=new)
        assert (code, "The archive ends" in text, client.dbsize()) == (1, True, 0)
        code, text = redraft("restore", backup, "--archive", archive, "--to", moment, at=new)
        assert (code, "Restored 7 keys" in text) == (0, True), text
        with client_of(new.nodes[0].port) as node:
            assert node.call("FT.INFO", "alias")[1] == b"index"
            node.call_all([("HSET", n, "n", n, "at", "10,60") for n in "12"])
            assert node.call("FT.SEARCH", "alias", "@at:[10 60 1 km]", "NOCONTENT") == [1, b"2"]
            node.call("DEL", "1", "2")
        with new.client(0, db=3) as newer:
            assert {key: newer.dump(key) for key in dumps} == dumps
        assert (client.mget("a", "b", "c"), client.pexpiretime("c")) == ([b"1", b"2", b"3"], deadline)
        assert (client.fcall("seven", 0), client.evalsha(sha, 0), client.acl_list()) == (7, 8, users)
        assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "volatile-ttl"}
        with (
            new.client(0, username="ada", password="secret") as ada,
            pytest.raises(redis.ResponseError, match="permission"),
        ):
            ada.execute_command("REDRAFT", "BACKUP-LOG", "name", 1, 0, 9)
        assert "database 2 has 3 keys" in redraft("restore", backup, at=new)[1]
        assert redraft("restore", backup, "--flush", at=new)[0] == 0
        assert sorted(client.keys()) == [b"a", b"b"]
        client.config_set("maxmemory", 1, "maxmemory-policy", "allkeys-lru")
        assert "OOM" in redraft("restore", backup, "--flush", at=new)[1]
        assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "allkeys-lru"}


@pytest.mark.slow
def test_verify_and_restore_agree_before_anything_is_deleted(tmp_path, capsys, monkeypatch):
    """The user has more rules than one command takes, and a pattern that ends like its selector."""
    backup = str(tmp_path / "backup")
    with Cluster(tmp_path, size=1) as cluster, client_of(cluster.nodes[0].port) as node:
        for part in "abc":
            node.call("ACL", "SETUSER", "ada", *(f"~{part}{each}" for each in range(ACL_RULES_MAX // 3)))
        node.call("ACL", "SETUSER", "ada", "&news", "+@read", "-get", "(~f(x) +get)")
        node.call("JSON.SET", "document", "$", "[1,2,3]")
        users = node.call("ACL", "LIST")
        assert at(node, "backup", backup) == 0
        node.call_all([("SET", "later", 1), ("ACL", "DELUSER", "ada")])
        with monkeypatch.context() as patched:
            patched.setattr("redraft.commands.json.payload.JSON_BYTES_MAX", 5)
            assert run(["backup", "verify", backup]) == at(node, "restore", backup, "--flush") == 1
        said = "".join(capsys.readouterr())
        assert (said.count("'document' is beyond a limit"), "intact" in said) == (2, False)
        node.call("ACL", "SETUSER", "default", "-restore")
        assert (at(node, "restore", backup, "--flush"), node.call("DBSIZE")) == (1, 2)
        node.call("ACL", "SETUSER", "default", "+@all", "-redraft")
        assert at(node, "restore", backup, "--flush") == 0
        assert (node.call("KEYS", "*"), node.call("ACL", "LIST")) == ([b"document"], users)


@pytest.mark.slow
def test_a_document_beyond_request_memory_is_refused_before_the_flush(tmp_path, capsys):
    backup = str(tmp_path / "backup")
    with Cluster(tmp_path, size=1) as cluster, client_of(cluster.nodes[0].port) as node:
        node.call("JSON.SET", "saved", "$", "[" + "{}," * 300_000 + "{}]")
        assert at(node, "backup", backup) == 0
        node.call("RENAME", "saved", "later")
        node.call("CONFIG", "SET", "request-memory", "16mb")
        assert (at(node, "restore", backup, "--flush"), node.call("KEYS", "*")) == (1, [b"later"])
        assert "request budget" in capsys.readouterr().err


def test_times():
    same = ("2026-03-01T14:30:00Z", "2026-03-01 15:30+01:00", "2026-03-01 14:30:00 utc", "@1772375400")
    assert set(map(parse_time, same)) == {1772375400_000}
    with pytest.raises(click.BadParameter, match="is not a time"):
        parse_time("yesterday")
