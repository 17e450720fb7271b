"""Commands on groups with different voters share batches, and a lost group spares later clients.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.  The node leads group 1, and does not host group 3.
"""

from __future__ import annotations

import pytest

from redraft.base.apply_format import STUCK_VOTE_MS
from redraft.commands import transaction
from redraft.replica.state import admission, group_reads
from redraft.transactions.jobs.batch import JobContext
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.lost_quorum import fail_group, locks

OK, NULLS = b"+OK\r\n", b"*2\r\n$-1\r\n$-1\r\n"


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(JobContext, "review", lambda _context: None)
    with Site() as site:
        site.node.led_by = {1: 1, 2: 2, 3: 3}
        del site.node.replicas[3]
        site.node.submitted = []
        yield site


def send_together(site, *lines):
    clients = [site.client() for _ in lines]
    site.node.submitted.clear()
    for client, line in zip(clients, lines, strict=True):
        client.sock.sendall(b"".join(request(*each.split()) for each in line.split(";")))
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


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
def test_readers_wait_for_a_silent_group_only_once(site):
    fail_group(site, 0)
    stuck, spared = send_together(site, "MGET a b", "MGET b c")
    site.tick(site.node.overload.late_ms)
    assert spared.reply() == NULLS
    assert send_together(site, "MGET a b", "MGET b c")[1].reply() == NULLS
    assert stuck.read() == b""


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
def test_readers_do_not_wait_for_a_group_without_a_leader(site):
    fail_group(site, 0)
    site.node.led_by[3] = 0
    assert send_together(site, "MGET a b", "MGET b c")[1].reply() == NULLS


def last_reply(client, count):
    return [client.reply() for _ in range(count)][-1]


def test_writes_of_different_groups_need_one_vote_per_group(site):
    one, two, three = send_together(
        site, "MSET {a}1 1 {b}1 1", "DEL b {c}1", "MULTI; INCR a; GET c; LTRIM {b}2 0 1; EXEC"
    )
    assert (one.reply(), two.reply()) == (OK, b":0\r\n")
    assert last_reply(three, 5).endswith(b"$-1\r\n+OK\r\n")
    assert sorted(asked(site, b"PREPARE")) == [1, 2, 3]


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
@checks(transaction_rules.LATE_VOTE_SPARES_LATER_WRITES)
@pytest.mark.parametrize(
    ("step", "answer", "locked"),
    [(b"PREPARE", b"", ([[b"b", b"{b}2"]], [[b"c"]])), (b"COMMIT", b":0\r\n", ([], []))],
)
def test_silent_group_holds_up_only_its_own_batch(site, step, answer, locked):
    """Later writers that need the group take no locks, and are told that nothing was executed."""
    fail_group(site, step)
    stuck, companion = send_together(site, "DEL a b", "DEL {b}2 c")
    for _ in range(2):
        site.tick(site.node.overload.late_ms)
    assert companion.read() == answer
    held, spared = send_together(site, "MSET {a}3 1 {b}3 1", "MSET {b}4 2 {c}4 2")
    assert spared.reply() == OK
    site.tick()
    assert (locks(site, 1), locks(site, 2), stuck.read(), held.read()) == (*locked, b"", b"")
    site.tick(site.node.config.request_timeout_ms + 1)
    assert (stuck.reply().split()[0], held.reply().split()[0]) == (b"-TIMEOUT", b"-CLUSTERDOWN")


@pytest.mark.parametrize("step", [b"PREPARE", b"COMMIT"])
def test_freeze_that_waits_for_a_lost_group_stops_barring_other_writers(site, step):
    fail_group(site, step)
    send_together(site, "DEL a b")
    site.tick()
    context, slots = site.node.contexts[1], list(range(5000))
    for age_ms, bars in ((STUCK_VOTE_MS + 1, False), (0, True)):
        context.keyspace.transactions.drain(slots, context.now_ms + age_ms)
        assert bool(context.keyspace.transactions.claims) is bars


def test_distant_group_is_not_late(site):
    site.node.overload.round_ms = 300
    fail_group(site, 0)
    send_together(site, "DEL a b")
    site.tick(400)
    site.tick(400)
    assert not asked(site, b"COMMIT")


def test_conflicting_writers_try_again_together_and_the_others_are_answered(site):
    fail_group(site, 0)
    send_together(site, "DEL a b")
    for _ in range(2):
        site.tick(site.node.overload.late_ms)
    clients = send_together(site, "DEL b {c}1", "DEL {b}2 {c}2", "DEL b {c}3", "DEL {b}4 {c}4")
    assert [each.reply() for each in clients[1::2]] == [b":0\r\n"] * 2
    site.tick()
    retry = [data for group, data, *_ in site.node.submitted if group == 2 and b"PREPARE" in data][1]
    assert [key in retry for key in (b"{c}1", b"{c}2", b"{c}3", b"{c}4")] == [True, False, True, False]


def test_writers_keep_their_protocols_when_another_is_left_out(site):
    fail_group(site, 0)
    send_together(site, "DEL a b")
    for _ in range(2):
        site.tick(site.node.overload.late_ms)
    clients = [site.client() for _ in range(3)]
    for client, proto, key in zip(clients, "332", ("b", "{b}1", "{b}2"), strict=True):
        for line in (f"HELLO {proto}", "MULTI", f"LPOP {key}", f"LPOP {{c}}{key}"):
            client.ask(*line.split())
    for client in clients:
        client.sock.sendall(request("EXEC"))
    assert [each.reply() for each in clients[1:]] == [b"*2\r\n_\r\n_\r\n", NULLS]


def test_watchers_share_a_batch_but_see_each_others_changes(site):
    keys = ["b", "b", "{b}changed", "{b}own"]
    clients = [site.client() for _ in keys]
    for at, (client, key) in enumerate(zip(clients, keys, strict=True)):
        for line in (f"WATCH {key}", "MULTI", f"INCR {key}", f"INCR {{a}}{at}"):
            client.ask(*line.split())
    site.client().ask("SET", "{b}changed", "5")
    for client in clients:
        client.sock.sendall(request("EXEC"))
    replies = [each.reply() for each in clients]
    assert sorted(replies[:2]) == replies[2:] == [b"*-1\r\n", b"*2\r\n:1\r\n:1\r\n"]
    assert any(b"{a}0" in data and b"{a}3" in data for _group, data, *_ in site.node.submitted)


def test_large_replies_do_not_cost_other_clients_theirs(site, monkeypatch):
    monkeypatch.setattr(transaction, "TRANSACTION_REPLIES_BYTES_MAX", 5000)
    for at in range(4):
        site.client().ask("SET", f"{{b}}{at}", "x" * 3000)
    clients = send_together(site, *(f"MULTI; INCR {{a}}{at}; GET {{b}}{at}; EXEC" for at in range(4)))
    assert {last_reply(each, 4) for each in clients} == {b"*2\r\n:1\r\n$3000\r\n" + b"x" * 3000 + b"\r\n"}


@pytest.mark.parametrize(
    ("write", "form"),
    [
        ("SET {key} {value}", "GET {key}"),
        ("SET {key} {value}", "GETDEL {key}"),
        ("SET {key} {value}", "SET {key} new GET"),
        ("JSON.SET {key} . [{value}]", "JSON.ARRPOP {key}"),
    ],
)
def test_pipelines_lose_no_value_to_the_limit_on_replies(site, monkeypatch, write, form):
    monkeypatch.setattr(transaction, "TRANSACTION_REPLIES_BYTES_MAX", 5000)
    keys, value = [f"{{b}}{at}" for at in range(6)], f'"{"x" * 2998}"'
    for key in keys:
        site.client().ask(*write.format(key=key, value=value).split())
    (client,) = send_together(site, ";".join(f"INCR a; {form.format(key=key)}" for key in keys))
    client.expect(b"".join(b":%d\r\n$3000\r\n%b\r\n" % (at + 1, value.encode()) for at in range(6)))


def test_repeated_fields_do_not_cost_another_client_its_popped_value(site, monkeypatch):
    monkeypatch.setattr(transaction, "TRANSACTION_REPLIES_BYTES_MAX", 100_000)
    site.client().ask("HSET", "b", "f", "x" * 5000)
    site.client().ask("RPUSH", "{b}list", "y" * 1000)
    _reader, popper = send_together(
        site, "INCR a; HMGET b" + " f" * 18 + "; HMGET b f f f", "INCR c; LPOP {b}list; GET {b}1"
    )
    popper.expect(b":1\r\n$1000\r\n" + b"y" * 1000 + b"\r\n$-1\r\n")


def test_short_replies_from_a_large_collection_share_a_round(site, monkeypatch):
    """The size of the collection alone would rule that out."""
    monkeypatch.setattr(admission, "SHARED_REPLIES_BYTES_MAX", 5000)
    site.client().ask("RPUSH", "b", *map(str, range(2000)))
    (client,) = send_together(site, ";".join(["INCR a; LPOP b"] * 5))
    client.expect(b"".join(b":%d\r\n$1\r\n%d\r\n" % (at + 1, at) for at in range(5)))
    assert sorted(asked(site, b"PREPARE")) == [1, 3]


def test_reads_after_large_values_go_on_in_the_next_lookup(site, monkeypatch):
    execute = group_reads._execute
    monkeypatch.setattr(group_reads, "_execute", lambda ctx, each, *rest: execute(ctx, each[:2], *rest))
    site.client().ask("MSET", "b", "1", "c", "2")
    clients = send_together(site, *[";".join(["GET b; GET c"] * 4)] * 2)
    for client in clients:
        client.expect(b"$1\r\n1\r\n$1\r\n2\r\n" * 4)
    assert asked(site, b"LOOKUP").count(1) == 4
    assert site.front.stats.offsets["keyspace_hits"] == 16


def test_pipeline_of_reads_joins_a_round_if_its_keys_keep_changing(site, monkeypatch):
    monkeypatch.setattr(group_reads, "_unsettled", lambda _ctx, keys, *_: set(keys))
    site.client().ask("MSET", "b", "1", "c", "2")
    (client,) = send_together(site, "GET b; GET c; GET b")
    client.expect(b"$1\r\n1\r\n$1\r\n2\r\n$1\r\n1\r\n")
    assert sorted(asked(site, b"PREPARE")) == [1, 2]
