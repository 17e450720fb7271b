"""DEBUG, MIGRATE, save points, and the settings for the nodes of lists and streams."""

from __future__ import annotations

import socket
from functools import partial

import pytest

from redraft.accel.scan import key_slot
from redraft.node.transport.keyspace_messages import Hold
from redraft.storage.engine.value_record import PACKED_LIST
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until
from tests.support.node.engines import Mixed
from tests.support.redis_server import REDIS_8, program
from tests.support.server.served_cluster import ServedCluster
from tests.support.transfer.real_redis import running

DATA = """SET a 1 EX 999|RPUSH b 1 x|SADD c 1 x|HSET h f 1 g 2|ZADD z 1.5 m 2 n|XADD x 1-2 f v|SELECT 3
    |SET a 2|SELECT 0"""


def fill(client, oracle=None):
    for line in DATA.split("|"):
        client.call(*line.split())
        if oracle:
            oracle.ask(line.encode().split())


@pytest.fixture
def served():
    with ServedCluster(enable_debug_command="yes") as served:
        yield served


@pytest.mark.slow
def test_reload_reads_every_engine_from_disk(tmp_path):
    """A change behind the log's back is gone afterwards."""
    with ServedCluster(kind=partial(Mixed, path=tmp_path), enable_debug_command="yes") as served:
        fill(served.client())
        for number, node in served.cluster.nodes.items():
            client = served.client(number)
            for subcommand in ("LOADAOF", "RELOAD", "LOADAOF"):
                client.call("INCR", "a")
                digests = client.call("DEBUG", "DIGEST-VALUE", *"abchzx")
                if subcommand == "LOADAOF":
                    node.api.replicas[1].applier.keyspace.engine.delete(key_slot(b"b"), b"b")
                    assert client.call("EXISTS", "b") == 0
                assert client.call("DEBUG", subcommand) == "OK"
                assert client.call("DEBUG", "DIGEST-VALUE", *"abchzx") == digests
            assert client.info("rdb_saves") == "1"
        for storage in served.cluster.kept.values():
            storage.close()


def test_reload_keeps_the_state_if_its_snapshot_is_damaged(served, monkeypatch):
    client = served.client()
    client.call("SET", "a", 1)
    client.call("SAVE")
    monkeypatch.setattr(served.cluster.snapshot_files[1], "read", lambda _fd, size, _offset: bytes(size))
    assert "is damaged" in str(client.call("DEBUG", "LOADAOF"))
    assert client.call("INCR", "a") == 2


def test_digests_and_descriptions_are_those_of_redis(served, redis_server):
    client = served.client()
    redis_server.reset(2)
    assert client.call("DEBUG", "DIGEST") == "0" * 40
    fill(client, redis_server)
    assert client.call("DEBUG", "DIGEST") == redis_server.ask([b"DEBUG", b"DIGEST"])[1:-2].decode()
    theirs = redis_server.ask([b"DEBUG", b"DIGEST-VALUE", b"z", b"none"]).decode()
    assert client.call("DEBUG", "DIGEST-VALUE", "z", "none") == theirs.replace("+", "").split()[1:]
    assert " encoding:int serializedlength:2 " in client.call("DEBUG", "OBJECT", "a")
    assert "no such key" in str(client.call("DEBUG", "OBJECT", "none"))


@pytest.mark.slow
def test_a_digest_covers_which_fields_expire(served, tmp_path):
    client = served.client()
    with running(tmp_path / "redis", program=program(REDIS_8)) as oracle:
        for line in ("HSET h f 1 g 2", "ZADD z 1 f", "HEXPIRE h 999 FIELDS 1 f", "HPERSIST h FIELDS 1 f"):
            client.call(*line.split())
            oracle.call(*line.split())
            assert client.call("DEBUG", "DIGEST") == oracle.call("DEBUG", "DIGEST").decode(), line


def test_without_active_expiry_a_key_stays_until_it_is_read(served):
    client = served.client(served.cluster.leader(3) % 3 + 1)
    assert client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0) == "OK"
    client.call("SET", "a", 1, "PX", 1)
    served.run(400)
    assert served.front.node.replicas[3].applier.keyspace.key_count == 1
    assert client.call("GET", "a") is None
    assert served.front.node.replicas[3].applier.keyspace.key_count == 0


def test_a_save_point_needs_its_time_and_its_writes(served):
    client = served.client()
    assert "pairs of" in str(client.call("CONFIG", "SET", "save", "1"))
    client.call("SAVE")
    client.call("CONFIG", "SET", "save", "1 2 900 1")
    for saves in "122":
        client.call("INCR", "a")
        served.run(1600)
        assert client.info("rdb_saves") == saves


def test_sizes_of_nodes_shape_lists_and_streams(served, redis_server):
    client = served.client()
    redis_server.reset(2)
    for size, count in ((1, 230), (900, 23)):
        lines = [f"XADD s{size} {n + 1} f {'v' * size}" for n in range(count)]
        for line in lines:
            redis_server.ask(line.encode().split())
        client.send("\r\n".join([*lines, ""]).encode())
        assert [client.next() for _ in lines][-1] == f"{count}-0"
        words = f"XTRIM s{size} MAXLEN ~ 5".encode().split()
        assert b":%d\r\n" % client.call(*words) == redis_server.ask(words)
    client.call("CONFIG", "SET", "stream-node-max-bytes", 1, "list-max-ziplist-size", 2)
    assert all(client.call("XADD", "small", "*", "f", "v") for _ in range(3))
    assert client.call("XTRIM", "small", "MAXLEN", "~", 2) == 1
    for is_packed in (True, True, False):
        assert client.call("RPUSH", "a", "x") == client.call("LLEN", "a")
        assert (
            served.front.node.replicas[3].applier.keyspace.engine.get(key_slot(b"a"), b"a")[0] == PACKED_LIST
        ) == is_packed


def reply_after_transfer(served, client):
    wait_until(lambda: served.run(20) or client.read(), timeout_s=20, what="MIGRATE ends", poll_s=0.002)
    return str(client.next())


def test_migrate_deletes_what_the_other_server_has_taken(served, redis_server):
    def migrate(*words):
        client.post("MIGRATE", HOST, redis_server.port, *words)
        return reply_after_transfer(served, client)

    client = served.client()
    redis_server.reset(2)
    fill(client)
    digest = client.call("DEBUG", "DIGEST")
    assert migrate("none", 0, 9000) == "NOKEY"
    assert "syntax" in migrate("a", 0, 9000, "AUTH2", "user")
    assert "out of range" in migrate("a", 99, 9000)
    assert "AUTH" in migrate("a", 0, 9000, "AUTH", "keys")
    assert migrate("b", 0, 9000, "COPY") == "OK"
    assert "BUSYKEY" in migrate("", 0, 9000, "KEYS", *"abchzx", "none")
    assert client.call("KEYS", "*") == ["b"]
    assert migrate("b", 0, 9000, "REPLACE") == "OK"
    client.call("SELECT", 3)
    assert migrate("a", 3, 9000) == "OK"
    assert redis_server.ask([b"DEBUG", b"DIGEST"])[1:-2].decode() == digest
    assert client.call("DEBUG", "DIGEST") == "0" * 40
    client.call("ACL", "SETUSER", "default", "resetkeys", "~a")
    assert "NOPERM" in migrate("", 0, 9000, "KEYS", "a", "b")


def test_migrate_locks_only_its_keys_and_keeps_them_without_a_reply(served):
    client, writer, other = served.client(), served.client(2), served.client()
    client.call("SET", "a", 1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client.post("MIGRATE", *silent.getsockname(), "a", 0, 9000, "AUTH", "secret")
        served.run(100)
        writer.post("INCR", "a")
        served.run(100)
        assert (other.call("INCR", "b"), writer.read()) == (1, b"")
    assert reply_after_transfer(served, client).startswith("IOERR")
    assert writer.next() == 2
    assert "'AUTH', '(redacted)'" in str(client.call("SLOWLOG", "GET"))


def test_a_write_is_refused_when_it_is_queued_without_memory(served):
    client, admin = served.client(), served.client()
    client.call("SET", "a", 1)
    client.call("MULTI")
    admin.call("CONFIG", "SET", "maxmemory", 1)
    assert client.call("DEL", "a") == "QUEUED"
    assert str(client.call("SET", "a", 2)).startswith("OOM")
    admin.call("CONFIG", "SET", "maxmemory", 0)
    assert str(client.call("EXEC")).startswith("EXECABORT")


def test_exec_waits_for_a_woken_client_that_writes_a_watched_key(served):
    client = served.client()
    client.call("WATCH", "a")
    client.call("MULTI")
    served.front.node.reservations.on_message(2, 0, Hold(1, [b"a"]))
    client.post("EXEC")
    served.run(40)
    served.client(2).call("LPUSH", "a", 1)
    assert client.next() is None
