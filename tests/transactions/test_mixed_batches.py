"""Reads of groups with different voters share batches, and one group's failure spares the others' clients.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.  The node leads group 1, and does not host group 3.
"""

from __future__ import annotations

import pytest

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


def test_index_is_not_trusted_after_a_shortened_log_has_grown_back(site):
    """The key has changed below the remembered index, under another leader."""
    keyspace = site.node.contexts[3].keyspace
    keyspace.index += 100
    send_together(site, "MGET a b")[0].reply()
    keyspace.index -= 100
    site.node.led_by[3] = 2
    site.client().ask("SET", "a", "1")
    keyspace.index += 200
    send_together(site, "MGET a b")[0].reply()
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


def test_writes_on_different_groups_never_mix(site):
    """If a group lost its quorum during the vote, the keys of the whole batch would stay locked."""
    site.node.overload.wave_ms = 1
    fail_group(site, 0)
    stuck, spared = send_together(site, "MSET a 1 b 1", "MSET {b}2 2 c 2")
    assert spared.reply() == OK
    site.tick()
    assert (locks(site, 1), locks(site, 2), stuck.read()) == ([[b"b"]], [], b"")
