"""Commands on groups with different voters share batches, and one group's failure spares the others' clients.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.  The node leads group 1, and does not host group 3.
"""

from __future__ import annotations

import pytest

from redraft.base.resp import error
from redraft.commands.errors import OVER_MEMORY
from redraft.replica.state import group_reads
from redraft.transactions import coordinator
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.lost_quorum import fail_group, locks

OK, NULLS = b"+OK\r\n", b"*2\r\n$-1\r\n$-1\r\n"


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(coordinator, "SHARED_QUEUE_GROUPS_MAX", 0)
    with Site() as site:
        site.node.led_by = {1: 1, 2: 2, 3: 3}
        del site.node.replicas[3]
        site.node.submitted = []
        yield site


def send_together(site, *lines):
    clients = [site.client() for _ in lines]
    site.node.submitted.clear()
    for client, line in zip(clients, lines, strict=True):
        client.sock.sendall(request(*line.split()))
    site.cycle()
    return clients


def asked(site, word):
    """Return the groups that were sent a request with this word, in order."""
    return [group for group, data, _count, _write in site.node.submitted if word in data]


# ---- reads ----


def test_reads_of_different_groups_need_one_request_per_group(site):
    clients = send_together(site, "MGET a b", "MGET b c", "MGET c a")
    assert [each.reply() for each in clients] == [NULLS] * 3
    assert sorted(asked(site, b"LOOKUP")) == [1, 2, 3]


def test_group_without_a_replica_is_asked_twice_only_after_its_keys_have_changed(site):
    assert site.client().ask("SET", "a", "1") == OK
    for requests in (2, 1):
        (client,) = send_together(site, "MGET a b")
        assert client.reply() == b"*2\r\n$1\r\n1\r\n$-1\r\n"
        assert asked(site, b"LOOKUP").count(3) == requests


def test_only_the_readers_of_a_changed_key_try_again(site):
    site.client().ask("SET", "a", "1")
    clients = send_together(site, "MGET b c", "EXISTS a b", "MGET {a}x c", "EXISTS a a c")
    assert [each.reply() for each in clients] == [NULLS, b":1\r\n", NULLS, b":2\r\n"]
    retries = [data for _group, data, _count, _write in site.node.submitted[3:]]
    assert len(retries) == 3
    assert not any(b"MGET" in data for data in retries)


def test_transaction_gets_all_its_replies_when_an_answer_is_cut_short(site, monkeypatch):
    """A group stops at a large value.  Tracking keeps the client off the fast path."""
    execute, client = group_reads._execute, site.client()
    monkeypatch.setattr(group_reads, "_execute", lambda ctx, each, *rest: execute(ctx, each[:1], *rest))
    for line in ("CLIENT TRACKING ON", "MULTI", "GET b", "GET c", "GET {c}x"):
        assert client.ask(*line.split()).startswith(b"+")
    assert client.ask("EXEC") == b"*3\r\n" + b"$-1\r\n" * 3


def test_index_from_before_a_shortened_log_is_not_trusted(site):
    """With it, the group would consider all keys unchanged."""
    keyspace = site.node.contexts[3].keyspace
    keyspace.index += 100
    send_together(site, "MGET a b")[0].reply()
    keyspace.index -= 100
    assert send_together(site, "MGET a b")[0].reply() == NULLS
    assert asked(site, b"LOOKUP").count(3) == 2


@checks(transaction_rules.MIXED_BATCH_SPARES_OTHERS)
def test_readers_wait_for_a_silent_group_only_once(site):
    fail_group(site, 0)
    stuck, spared = send_together(site, "MGET a b", "MGET b c")
    site.tick(site.node.overload.late_ms)
    assert spared.reply() == NULLS
    assert send_together(site, "MGET a b", "MGET b c")[1].reply() == NULLS
    assert stuck.read() == b""


@checks(transaction_rules.MIXED_BATCH_SPARES_OTHERS)
def test_readers_do_not_wait_for_a_group_without_a_leader(site):
    fail_group(site, 0)
    site.node.led_by[3] = 0
    assert send_together(site, "MGET a b", "MGET b c")[1].reply() == NULLS


# ---- writes ----

WRITES = ("MSET a 1 b 1", "MSET {b}2 2 c 2", "MSET {c}3 3 {a}3 3")


def test_node_that_keeps_up_does_not_mix_writes(site):
    assert [each.reply() for each in send_together(site, *WRITES)] == [OK] * 3
    assert len(asked(site, b"PREPARE")) == 6


def test_overloaded_node_mixes_writes_and_asks_its_own_group_last(site):
    site.node.overload.wave_ms = 1
    assert [each.reply() for each in send_together(site, *WRITES)] == [OK] * 3
    assert (len(asked(site, b"PREPARE")), asked(site, b"PREPARE")[-1]) == (3, 1)
    assert site.client().ask("EXISTS", "a", "b", "{b}2", "c", "{c}3", "{a}3") == b":6\r\n"


@checks(transaction_rules.MIXED_BATCH_SPARES_OTHERS)
def test_writes_on_other_groups_go_on_when_a_group_does_not_vote(site):
    site.node.overload.wave_ms = 1
    fail_group(site, 0)
    stuck, spared = send_together(site, *WRITES[:2])
    assert 1 not in asked(site, b"PREPARE")
    site.tick(site.node.overload.late_ms)
    assert spared.reply() == OK
    site.tick()
    assert (locks(site, 1), locks(site, 2), stuck.read()) == ([[b"b"]], [], b"")


@checks(transaction_rules.MIXED_BATCH_SPARES_OTHERS)
def test_writers_wait_for_a_silent_group_only_once(site):
    site.node.overload.wave_ms = 1
    fail_group(site, 0)
    send_together(site, *WRITES[:2])
    site.tick(site.node.overload.late_ms)
    assert send_together(site, "MSET {a}4 4 {b}4 4", "MSET {b}5 5 {c}5 5")[1].reply() == OK


@checks(transaction_rules.MIXED_BATCH_SPARES_OTHERS)
def test_error_of_one_group_reaches_only_its_clients(site):
    site.node.overload.wave_ms, execute = 1, site.node.execute
    site.node.execute = lambda each: each.fail(error(OVER_MEMORY)) if each.group == 3 else execute(each)
    assert [each.reply() for each in send_together(site, *WRITES[:2])] == [error(OVER_MEMORY), OK]
    assert site.client().ask("GET", "b") == b"$-1\r\n"
