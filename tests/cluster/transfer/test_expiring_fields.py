"""Hashes with expiring fields move in from Redis 8 and Valkey 9, and out again."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest

from redraft.cli.main import run
from redraft.tools.client import Client
from redraft.tools.transfer import suspended_expiry
from tests.support import campaign, redis_server
from tests.support.cluster.harness import Cluster
from tests.support.cluster.wait import wait_until
from tests.support.redis_server import REDIS_7
from tests.support.transfer import redis_replica as replicas
from tests.support.transfer.importer import import_line
from tests.support.transfer.imports import Output, at, catch_up, following, node, send
from tests.support.transfer.newer_sources import program, source
from tests.support.transfer.real_redis import FIELD_WRITES, LATER_MS, assert_equal, random_command, running

__all__ = ["node", "program", "source"]

LATEST_MS = 2**46 - 1


def fill(client: Client) -> None:
    """hash:0 is large, and only some of its fields expire."""
    fields = [word for number in range(700) for word in (number, number)]
    for database in (1, 0):
        client.call_in(database, [("HSET", "hash:0", *fields), ("PEXPIREAT", "hash:0", LATER_MS)])
        client.call_all(
            [("HPEXPIREAT", "hash:0", LATER_MS + n % 50, "FIELDS", 1, n) for n in range(0, 700, 3)]
        )
        client.call("HSETEX", "small", "PXAT", LATEST_MS, "FIELDS", 2, "", "", b"\xff\r\n", -1)


def write(client: Client, rng: random.Random) -> None:
    commands = [random_command(form, rng) for form in 4 * FIELD_WRITES]
    rng.shuffle(commands)
    client.pipeline_in(0, commands[:40])
    client.pipeline([("MULTI",), *commands[40:], ("EXEC",)])


def expire_fields(client: Client) -> None:
    """Some of a small and of a large hash, and all of another; a later write finds none of them."""
    for key in ("small", "hash:0", "brief"):
        client.call(
            "HSETEX", key, "PX", 20, "FIELDS", 40, *(word for n in range(40) for word in (f"b{n}", 5))
        )
    wait_until(lambda: not client.call("EXISTS", "brief"), timeout_s=20, what="expiry")
    assert client.call_all([("HINCRBY", "hash:0", "b39", 1), ("HDEL", "hash:0", "b39")]) == [1, 1]


def wait_for_clock(unix_ms: int) -> None:
    wait_until(lambda: time.time() * 1000 > unix_ms, timeout_s=20, what="that time")


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 10))
def test_expiring_fields_move_in_live_and_out_again(
    cluster: Cluster,
    source: Client,
    node: Client,
    program: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Output,
    seed: int,
) -> None:
    """In by PSYNC; out by a file, to a replica, and by MIGRATE."""
    monkeypatch.setattr(suspended_expiry, "SCANNED_FIELDS", 300)
    rng = random.Random(seed)
    fill(source)
    with following(source, node) as applying:
        write(source, rng)
        expire_fields(source)
        catch_up(applying, source)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node)
    source.call("CLIENT", "UNPAUSE")

    is_valkey = "valkey_version" in source.info("server")
    assert at(node, "export", tmp_path / "out.rdb", *(("--for", "valkey") if is_valkey else ())) == 0
    assert f"so it needs {'Valkey 9' if is_valkey else 'Redis 7.4'} or later" in capsys.readouterr().out
    with running(tmp_path, "--dbfilename", "out.rdb", program=program) as back:
        assert_equal(source, back)
        replicas.follow(back, node)
        write(node, rng)
        expire_fields(node)
        replicas.assert_same(back, node)
        live = len(node.call("HKEYS", "hash:0"))
        # A replica counts expired fields until the cluster has removed them in the background.
        wait_until(lambda: back.call("HLEN", "hash:0") == live, timeout_s=20, what="the removal")
        replicas.stop_following(back, cluster.nodes[0])
        send(source, "FLUSHALL")
        for database in (0, 1):
            [keys] = node.call_in(database, [("KEYS", "*")])
            assert (
                node.call("MIGRATE", *source.endpoint.address[:2], "", database, 9000, "KEYS", *keys) == b"OK"
            )
            for server in (source, back):  # MIGRATE sends the time to live, which is not exact
                server.call_in(database, [("PERSIST", key) for key in keys])
        assert_equal(back, source)


@pytest.mark.slow
def test_a_field_outlives_an_import_that_lags(source: Client, node: Client) -> None:
    """The cluster gets its extension after its first deadline; others expire by the source's HDEL."""
    with following(source, node) as applying:
        due_ms = int(time.time() * 1000) + 200
        source.call_all([("MULTI",), ("HSETEX", "h", "PXAT", due_ms, "FIELDS", 2, "kept", 1, "gone", 1)])
        source.call_all([("HPEXPIREAT", "h", LATER_MS, "GT", "FIELDS", 1, "kept"), ("EXEC",)])
        wait_for_clock(due_ms)
        wait_until(lambda: source.call("HLEN", "h") == 1, timeout_s=20, what="expiry")
        catch_up(applying, source)
        assert node.call("HKEYS", "h") == [b"kept"]
    assert at(node, "import", "--without-source", f"redis://{source.endpoint.address}") == 0
    assert node.call("HPEXPIRETIME", "h", "FIELDS", 1, "kept") == [LATER_MS]


@pytest.mark.slow
def test_a_replica_without_expiring_fields_is_told_why_it_cannot_follow(
    cluster: Cluster, node: Client, tmp_path: Path
) -> None:
    """It keeps what it had, gets no later write, and goes on when no field expires any more."""
    with running(tmp_path, program=redis_server.program(REDIS_7)) as replica:
        node.call("HSET", "h", "f", "v" * 100)
        replicas.follow(replica, node)
        send(node, "HEXPIRE h 9000 FIELDS 1 f; HSET h later 1")
        message = "The key 'h' is a hash with expiring fields. Only Valkey 9 and Redis 8"
        wait_until(lambda: message in (tmp_path / "log").read_text(), timeout_s=60, what="the refusal")
        assert replica.info("replication")["master_link_status"] == "down"
        assert replica.call("HKEYS", "h") == [b"f"]
        send(node, "HPERSIST h FIELDS 1 f")
        replicas.assert_same(replica, node)
        replicas.stop_following(replica, cluster.nodes[0])
