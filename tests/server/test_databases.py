"""Numbered databases: each has its own keys, and the commands between them do what Redis's do."""

from __future__ import annotations

import random
import re

import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import DATABASES_MAX
from redraft.base.databases import MARK, database_of, name_of, prefix_of
from redraft.base.resp import error
from redraft.commands.errors import exec_aborted
from redraft.commands.generic import database_commands
from redraft.server.clients.connection import FAST_PATH
from redraft.server.protocol.selected_database import RESERVED_NAME
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from tests.support.campaign import runs
from tests.support.server.harness import Site, request

KEYS = (b"a", b"b", b"c", b"{a}c", b"")
CALL = b"return redis.pcall(unpack(ARGV))"


def random_command(rng):
    key, other = rng.choice(KEYS), rng.choice(KEYS)
    first, second = (rng.choice((b"0", b"1", b"15") * 5 + (b"16", b"x")) for _ in range(2))
    return rng.choice([
        *[[b"SET", key, b"%d" % rng.randrange(99)], [b"HSET", key, other, b"v" * rng.choice((1, 99))]] * 3,
        *[[b"SELECT", first], [b"MOVE", key, first], [b"DBSIZE"]] * 2,
        [b"MSET", key, b"1", other, b"2"], [b"DEL", key], [b"EXPIRE", key, b"999"], [b"PERSIST", key],
        [b"GET", key], [b"HGET", key, other], [b"RENAME", key, other], [b"KEYS", b"a*"],
        [b"COPY", key, other, b"DB", first, b"REPLACE"], [b"SWAPDB", first, second], [b"FLUSHDB"],
    ])  # fmt: skip


def random_commands(rng):
    for _ in range(60):
        commands = [random_command(rng) for _ in range(rng.randrange(1, 5))]
        commands = [[b"EVAL", CALL, b"0", *words] if rng.random() < 0.1 else words for words in commands]
        yield from [[b"MULTI"], *commands, [b"EXEC"]] if rng.random() < 0.25 else commands


@pytest.mark.parametrize("seed", range(runs(4, 100)))
def test_random_commands_do_what_redis_does(redis_server, seed):
    """Alone, in transactions and in scripts, on one group and on three."""
    redis_server.reset(2)
    with Site(groups=3 if seed % 2 else 1) as site:
        client = site.client()
        try:
            for words in random_commands(random.Random(seed)):
                assert client.ask(*words) == redis_server.ask(words), words
            counts = re.compile(rb"db\d+:keys=\d+,expires=\d+")
            assert counts.findall(client.ask("INFO")) == counts.findall(redis_server.ask([b"INFO"]))
        finally:
            redis_server.ask([b"RESET"])


def test_a_key_has_the_same_slot_in_every_database():
    for database in range(DATABASES_MAX):
        for name in (b"", b"key", b"a{tag}", b"a}b", b"{}c"):
            key = prefix_of(database) + name
            assert (key_slot(key), database_of(key), name_of(key)) == (key_slot(name), database, name)


def test_other_databases_use_the_fast_path(site):
    client, other = site.client(), site.client()
    client.ask("SELECT", "1")
    client.ask("GET", "a")
    client.send(request("MSET", "a", "1", "{a}b", "2") + request("SET", "b", "3"))
    client.expect(b"+OK\r\n" * 2)
    assert client.connection.state is FAST_PATH
    assert (client.ask("DBSIZE"), other.ask("DBSIZE")) == (b":3\r\n", b":0\r\n")
    assert client.ask("SCAN", "0", "MATCH", "b").endswith(b"*1\r\n$1\r\nb\r\n")
    assert other.ask("SCAN", "0").endswith(b"*0\r\n")
    assert client.ask("RANDOMKEY").split()[1] in {b"a", b"b", b"{a}b"}
    assert other.ask("RANDOMKEY") == b"$-1\r\n"


def test_no_name_leads_into_another_database(site):
    client, key = site.client(), prefix_of(1) + b"a"
    client.ask("SET", "a", "secret")
    client.ask("MOVE", "a", "1")
    client.ask("RPUSH", "list", key)
    for words in (
        ["GET", key],
        ["MGET", "b", key],
        ["FLUSHDB", prefix_of(1)],
        ["EVAL", CALL, "0", "GET", key],
    ):
        assert client.ask(*words) == error(RESERVED_NAME)
    assert client.ask("SORT", "list", "ALPHA", "GET", "*") == b"*1\r\n$-1\r\n"
    assert client.ask("SET", MARK, key) == b"+OK\r\n"


def test_rules_on_keys_hold_in_every_database(site):
    client = site.client()
    client.ask("ACL", "SETUSER", "u", "on", "nopass", "~a", "+@all")
    client.ask("AUTH", "u", "")
    client.send(b"MULTI\nSELECT 2\nSET a 1\nDBSIZE\nEXEC\n")
    client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 3 + b"*3\r\n+OK\r\n+OK\r\n:1\r\n")
    assert client.ask("GET", "b").startswith(b"-NOPERM")


def test_cluster_ports_have_database_0_only(site):
    client = site.client(site.front.primary_port)
    for words in (["SELECT", "1"], ["MOVE", "a", "1"], ["SWAPDB", "0", "1"]):
        assert b"not allowed in cluster mode" in client.ask(*words)


@pytest.mark.parametrize("groups", [1, 3])
def test_a_swap_that_is_too_large_for_one_group_is_executed_by_none(monkeypatch, groups):
    monkeypatch.setattr(database_commands, "REWRITTEN_BYTES_MAX", 1000)
    with Site(groups=groups) as site:
        client = site.client()
        client.ask("MSET", "a", "v" * 1000, "b", "v")
        assert b"would rewrite more than" in client.ask("SWAPDB", "0", "1")
        assert client.ask("DBSIZE") == b":2\r\n"


def test_a_name_that_only_resembles_a_prefix_is_in_database_0(served):
    """The first release may have stored it."""
    client, key = served.client(), MARK + b"-old"
    client.send(request(b"SET", key, b"1"))
    assert (client.next(), client.call("DBSIZE"), client.call("FLUSHDB")) == ("OK", 1, "OK")
    client.send(request(b"EXISTS", key))
    assert client.next() == 0


def test_swaps_of_one_transaction_share_its_limit_of_work(monkeypatch):
    monkeypatch.setattr(database_commands, "VISITS_PER_WRITE", 60_000_000)
    with Site(groups=1) as site:
        client = site.client()
        for words in ("SET a 1", "MULTI", "SWAPDB 0 1", "SWAPDB 0 1"):
            client.ask(*words.split())
        assert client.ask("EXEC") == error(exec_aborted(TOO_MUCH_WORK))
        assert client.ask("EXISTS", "a") == b":1\r\n"


def test_a_queued_select_that_is_revoked_fails_its_transaction(served):
    admin, client = served.client(), served.client()
    admin.call("ACL", "SETUSER", "ada", "on", "nopass", "~*", "+@all")
    for words in ("AUTH ada any", "MULTI", "SELECT 2", "SET a 1"):
        client.call(*words.split())
    admin.call("ACL", "SETUSER", "ada", "-select")
    assert str(client.call("EXEC")).startswith("EXECABORT")
