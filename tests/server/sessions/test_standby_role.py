"""What a standby allows its clients and its owner.  The simulator's scenarios attack the fence."""

import json

import pytest

from redraft.base.apply_format import CLAIM_MS, KEPT_FREE_MS
from redraft.base.checks import Check
from redraft.node.runtime.questions import send
from redraft.node.transport.keyspace_messages import Hold
from redraft.server.monitoring.checks import Checks
from redraft.server.sessions.standby import update_role
from redraft.topology.role import FENCED
from tests.rules import checks, cluster_rules
from tests.support.backup.site import Site
from tests.support.node.cluster_in_memory import Link
from tests.support.server.harness import request

LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"
WRITES = [
    ("SET", "b", 2),
    ("DEL", "b"),
    ("BLPOP", "{b}list", 0.01),
    ("FLUSHALL",),
    ("EVAL", "return redis.call('SET', KEYS[1], 2)", 1, "b"),
    ("FUNCTION", "LOAD", LIBRARY),
    ("SCRIPT", "FLUSH"),
    ("FT.CREATE", "index", "SCHEMA", "text", "TEXT"),
    ("ACL", "SETUSER", "ann"),
    ("CONFIG", "SET", "requirepass", "secret"),
]


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as started:
        started.client().call("MSET", "a", 1, "b", 1)
        yield started


def standby(client, *words):
    return client.call("REDRAFT", "STANDBY", *words)


def code(reply):
    return str(reply).split()[0] if isinstance(reply, Exception) else None


def begin(site, name="me"):
    owner = site.client()
    assert isinstance(standby(owner, "BEGIN", name, "east:6379"), int)
    assert standby(owner, "ATTACH", name) == "OK"
    return owner


def test_only_the_owner_writes(site):
    clients = [site.client(2), site.client(port="primary_port")]
    owner = begin(site)
    site.restart(3)
    for client in (*clients, site.client(3)):
        assert [code(client.call(*words)) for words in WRITES] == ["READONLY"] * len(WRITES)
        assert client.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "b") == "1"
        assert (client.info("cluster_role"), client.info("standby_source")) == ("standby", "east:6379")
    assert [code(owner.call(*words)) for words in WRITES] == [None] * len(WRITES)


def test_begin_ends_queued_transactions_and_blocked_pops(site):
    queued, popping, reading = site.client(2), site.client(2), site.client(2)
    assert [queued.call("MULTI"), queued.call("SET", "a", 2)] == ["OK", "QUEUED"]
    popping.post("BLPOP", "list", 0)
    reading.post("XREAD", "BLOCK", 0, "STREAMS", "stream", 0)
    owner = begin(site)
    assert "READONLY" in str(queued.call("EXEC"))
    assert code(popping.next()) == "READONLY"
    owner.call("XADD", "stream", "1-1", "f", "v")
    assert reading.next() == [["stream", [["1-1", ["f", "v"]]]]]


def test_commands_of_a_client_that_leaves_wait_for_the_change_of_role(site, monkeypatch):
    owner = begin(site)
    with monkeypatch.context() as patch:
        patch.setattr(type(site.fronts[1].node), "drains_writes", True)
        update_role(site.fronts[1])
        owner.post("SET", "a", 2)
        owner.sock.close()
        site.run(100)
        assert owner.connection.blocked_on
    update_role(site.fronts[1])
    site.run(100)
    assert site.client(2).call("GET", "a") == "2"


def test_write_that_yields_to_a_woken_client_does_not_follow_begin(site):
    writer = site.client(2)
    writer.call("PING")
    site.fronts[2].node.reservations.on_message(3, 0, Hold(1, [b"b"]))
    writer.post("SET", "b", 2)
    owner = begin(site)
    site.run(2000)
    assert (code(writer.next()), owner.call("GET", "b")) == ("TRYAGAIN", "1")


@checks(cluster_rules.OLD_EPOCH_FENCED)
def test_former_owner_cannot_write(site):
    first, second, client = begin(site, "first"), begin(site, "second"), site.client(2)
    assert code(first.call("SET", "a", 2)) == "READONLY"
    for words in ("ATTACH first", "AT first 1", "LOADING first", "PROMOTE first", "BEGIN third x first"):
        assert code(standby(first, *words.split())) == "NOTOWNER"
    for words in ("BEGIN second x first", "PROMOTE second", "PROMOTE second"):
        assert code(standby(client, *words.split())) is None
    assert code(second.call("SET", "a", 2)) == "READONLY"
    assert client.call("INCR", "a") == 2
    assert json.loads(standby(client, "STATE")).items() >= {("role", "primary"), ("source", "x")}


def test_loading_hides_the_data_until_the_first_instant(site):
    owner, client = begin(site), site.client(2)
    standby(owner, "LOADING", "me")
    for words in ("GET a", "DBSIZE", "SCAN 0", "EVAL return 0", "FT._LIST", "REDRAFT BACKUP-INSTANT"):
        assert code(client.call(*words.split())) == "LOADING"
    assert (client.call("PING"), owner.call("GET", "a")) == ("PONG", "1")
    assert code(standby(client, "PROMOTE")) == "ERR"
    standby(owner, "AT", "me", site.unix_ms - 60_000)
    assert 60 <= float(client.info("standby_lag_seconds")) < 61
    site.back_up()
    site.ship()
    assert site.restored() == site.restored(None) == {"a": "1", "b": "1"}


def reasons(site):
    verdicts = []
    for check in (Check.CLUSTER, Check.NODE):
        health = Checks(site.cluster.nodes[1])
        health.note_applied_log()
        health.ask(check, verdicts.append)
    site.run(1000)
    return [each.reason for each in verdicts]


def test_a_retired_primary_serves_nothing_until_it_follows_again(site):
    admin, clients = site.client(), [site.client(2), site.client(port="replica_port")]
    reads = (
        "GET a", "DBSIZE", "SCAN 0", "EVAL return 0", "FT._LIST", "FUNCTION LIST", "SUBSCRIBE a",
        "PUBLISH a 1", "CLUSTER COUNTKEYSINSLOT 1", "SYNC", "PSYNC ? -1",
    )  # fmt: skip
    standby(admin, "BEGIN", FENCED, "west")
    assert clients[0].call("GET", "a") == "1"
    standby(admin, "RETIRE", "west")
    site.restart(3)
    for client in (*clients, site.client(3)):
        assert {code(client.call(*words.split())) for words in reads} == {"MASTERDOWN"}
        client.send(request("PING") + request("GET", "a") * 2)
        assert [code(client.next()) for _ in range(3)] == [None, "MASTERDOWN", "MASTERDOWN"]
    assert ["switched to its standby" in reason for reason in reasons(site)] == [True, True]
    site.back_up()
    assert site.restored(None) == {"a": "1", "b": "1"}
    begin(site)
    assert clients[0].call("GET", "a") == "1"
    assert reasons(site) == ["", ""]


def test_retirement_reaches_the_clients_that_only_wait(site):
    queued, blocked, subscriber, caching = (site.client(2, proto=3) for _ in range(4))
    assert [queued.call("MULTI"), queued.call("GET", "a")] == ["OK", "QUEUED"]
    blocked.post("XREAD", "BLOCK", 0, "STREAMS", "stream", 0)
    subscriber.call("SUBSCRIBE", "news")
    assert [caching.call("CLIENT", "TRACKING", "ON"), caching.call("GET", "a")] == ["OK", "1"]
    standby(site.client(), "BEGIN", FENCED, "west")
    assert not subscriber.connection.closed
    standby(site.client(), "RETIRE", "west")
    assert "MASTERDOWN" in str(queued.call("EXEC"))
    assert code(blocked.next()) == "MASTERDOWN"
    assert subscriber.connection.closed
    assert ["invalidate", None] in caching.messages()


@checks(cluster_rules.STANDBY_CLOCK_FOLLOWS_DATA)
def test_keys_and_fields_expire_by_the_instant(site):
    """They keep their times in a new group, and an instant in the future counts as the present."""
    owner, due_ms = begin(site), site.unix_ms + 100
    owner.call("PEXPIREAT", "a", due_ms)
    owner.call("PEXPIREAT", "b", due_ms + 60_000)
    owner.call("HSETEX", "{a}hash", "PXAT", due_ms, "FIELDS", 1, "f", "v")
    site.run(200)
    slot, group = owner.call("CLUSTER", "KEYSLOT", "a"), owner.call("REDRAFT", "CREATE-GROUP")
    owner.call("REDRAFT", "MOVE-SLOTS", slot, group)
    owner = begin(site, "next")
    site.run(3000)
    assert site.fronts[1].node.group_of_slot[slot] == group
    for instant_ms, count in ((due_ms - 1, 3), (due_ms + 1, 1), (2**62, 1)):
        standby(owner, "AT", "next", instant_ms)
        site.run(200)
        assert owner.call("EXISTS", "a", "b", "{a}hash") == count


def test_claims_end_although_the_clock_stands_still(site):
    owner = begin(site)
    slots = str(owner.call("CLUSTER", "KEYSLOT", "b"))
    send(site.fronts[1].node.submit, 1, request("REDRAFT", "TRANSACTION", "KEEPFREE", slots), write=True)
    assert owner.call("MSET", "a", 2, "b", 2) == "OK"


def test_claims_last_as_long_as_on_a_primary(site):
    begin(site)
    coordinator, votes = site.fronts[1].coordinator, site.fronts[1].node.replicas[1].transactions
    for _ in range(4):
        coordinator.steps.send(1, [b"CLAIM", b"1.1.99", b"0"])
        coordinator.lock_waits.keep_free(1, [7, 5])
        for duration_ms in (2 * KEPT_FREE_MS, CLAIM_MS // 3):
            site.run(duration_ms)
            assert list(votes.claims) == [(1, 1, 99)]
    site.run(2 * CLAIM_MS)
    assert not votes.claims


@pytest.mark.slow
def test_a_group_without_a_quorum_does_not_block_the_others(site, monkeypatch):
    """The recoveries of its transactions overlap for as long as it is down, so no drain waits for them."""
    deliver = Link.send
    monkeypatch.setattr(
        Link, "send", lambda link, group, message: group == 3 or deliver(link, group, message)
    )
    for n in range(9):
        site.client(1 + n % 3).post("MSET", f"{{a}}{n}", 1, f"{{b}}{n}", 1)
        site.run(300)
    site.run(12_000)
    site.client().post("REDRAFT", "STANDBY", "BEGIN", "me", "x")
    site.run(6000)
    assert any(front.coordinator.recovery.active for front in site.fronts.values())
    assert all(front.node.role.is_standby and not front.node.drains_writes for front in site.fronts.values())
    assert site.client().call("GET", "b") == "1"


def test_standby_evicts_only_after_promotion(site):
    owner = begin(site)
    assert owner.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1) == "OK"
    site.run(500)
    assert owner.call("DBSIZE") == 2
    assert code(standby(owner, "PROMOTE")) is None
    site.run(500)
    assert owner.call("DBSIZE") == 0


def test_bad_arguments_change_nothing(site):
    client = site.client()
    for words in (
        ["", "x"],
        ["me"],
        ["me", "a\r\nb"],
        ["me", "ann:secret@x"],
        ["me", b"\xff"],
        ["m" * 257, "x"],
    ):
        reply = standby(client, "BEGIN", *words)
        assert code(reply) == "ERR"
        assert "secret" not in str(reply)
    assert client.info("cluster_role") == "primary"
