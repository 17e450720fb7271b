"""Queries, their transactions, and the commands on all keys show one instant of all groups."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import LOCKED_QUERIES_MS_MAX
from redraft.base.resp import encode_request
from redraft.commands.generic import key_listing, keyspace_commands
from redraft.commands.semantics import NEWEST
from redraft.node.node_api import NodeApi
from redraft.node.requests.read_executor import ReadExecutor
from redraft.node.runtime.scheduler import Event, sleep
from redraft.replica.proposals import MISCONF
from redraft.search.catalog import IndexCatalog
from redraft.search.cluster.group_query import GroupQuery
from redraft.search.cluster.groups import Groups
from redraft.transactions import whole_reads
from redraft.transactions.commit.protocol import Commit, locks_on
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.plan import ClientCommand
from redraft.transactions.requests.transaction import Retries
from redraft.transactions.whole_reads import WholeReads
from tests.rules import checks, request_rules
from tests.support.server.served_cluster import ServedCluster, post_lines

A, B, C = "d:{a}", "d:{b}", "d:{c}"
CREATE = "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC"
COUNT = "FT.SEARCH i * LIMIT 0 0"


def call(client, line):
    reply = client.call(*line.split())
    return str(reply) if isinstance(reply, Exception) else reply


def execute(client, *lines):
    for line in ("MULTI", *lines):
        call(client, line)
    return call(client, "EXEC")


def start(site, *lines, then=lambda _outcome: None):
    """Begin a transaction at node 2."""
    commands = [ClientCommand(encode_request(line.encode().split()), 2) for line in lines]
    site.cluster.nodes[2].api.transactions.execute(commands, then)


def before_queries(monkeypatch, action):
    select = Groups.select
    monkeypatch.setattr(Groups, "select", lambda *arguments: (action(), select(*arguments))[1])


@pytest.fixture
def site():
    with ServedCluster() as site:
        assert call(site.client(), CREATE) == "OK"
        site.run(300)
        yield site


@pytest.fixture
def locking(monkeypatch):
    monkeypatch.setattr(WholeReads, "_try_without_locks", lambda *_, **__: None)


@checks(request_rules.QUERY_SHOWS_ONE_INSTANT)
def test_a_query_does_not_see_only_the_later_of_two_writes(site, monkeypatch):
    """B is written after its group has answered, and then A before its group does."""
    client, api, select, begun = site.client(), site.cluster.nodes[1].api, GroupQuery.select, []
    monkeypatch.setattr(NodeApi, "orders_pipelines", True)

    def select_late(query):
        if query._read.group.group_id == api.group_of_slot[key_slot(A.encode())] and not begun:
            begun.append(query)
            for key in (B, A):
                sleep(50)
                start(site, f"HSET {key} n 1")
            sleep(50)
        return select(query)

    monkeypatch.setattr(GroupQuery, "select", select_late)
    assert sorted(call(client, "FT.SEARCH i * NOCONTENT")[1:]) == [A, B]


@checks(request_rules.QUEUED_QUERIES_ISOLATED)
def test_a_transaction_is_isolated_from_writes_before_each_query(site, monkeypatch):
    client, added = site.client(), []

    def add_document():
        added.append(f"d:{len(added)}")
        start(site, f"HSET {added[-1]} n 1", "INCR count")
        sleep(50)

    before_queries(monkeypatch, add_document)
    count, first, second = execute(client, "GET count", COUNT, COUNT)
    assert [int(count)] == first == second
    site.run(500)
    assert int(call(client, "GET count")) == len(added) > int(count)


def test_the_queries_of_a_transaction_use_the_same_definitions(site, monkeypatch):
    client, other, calls = site.client(), site.client(), []
    for line in ("FT.CREATE j PREFIX 1 e: SCHEMA n NUMERIC", "FT.ALIASADD now i", f"HSET {A} n 1"):
        call(client, line)

    def move_alias():
        calls.append(1)
        if len(calls) == 2:
            other.post("FT.ALIASUPDATE", "now", "j")
            sleep(100)

    before_queries(monkeypatch, move_alias)
    assert execute(client, *["FT.SEARCH now * LIMIT 0 0"] * 3) == [[0]] * 3


@pytest.mark.parametrize("locks", [False, True])
def test_a_transaction_with_a_query_respects_watch(site, request, locks):
    if locks:
        request.getfixturevalue("locking")
    client = site.client()
    for between, expected in ((f"HSET {A} n 1", None), (f"HSET {B} n 1", [[2]])):
        call(client, f"WATCH {A}")
        call(client, between)
        assert execute(client, COUNT) == expected


@pytest.mark.usefixtures("locking")
def test_nothing_expires_between_the_commands_of_a_transaction(site, monkeypatch):
    client = site.client()
    execute(client, f"HSET {A} n 1", f"PEXPIRE {A} 500")
    before_queries(monkeypatch, lambda: sleep(800))
    assert execute(client, f"EXISTS {A}", COUNT) == [1, [1]]
    assert execute(client, f"EXISTS {A}", COUNT) == [0, [0]]


@pytest.mark.usefixtures("locking")
def test_a_slow_query_fails_its_transaction_and_no_writer(site, monkeypatch):
    written = Event()

    def write_and_linger():
        start(site, f"HSET {A} n 1", then=written.set)
        sleep(LOCKED_QUERIES_MS_MAX + 300)

    before_queries(monkeypatch, write_and_linger)
    assert "send them without MULTI" in execute(site.client(), f"EXISTS {A}", COUNT)
    assert written.value.replies == [b":1\r\n"]


def test_a_transaction_that_cannot_be_isolated_does_nothing(site):
    client, write, other = site.client(), f"HSET {A} n 1", "FT.CREATE j SCHEMA n NUMERIC"
    for lines in (
        (write, COUNT),
        (COUNT, write),
        (write, "FT.INFO i"),
        ("EVAL redis.call('set','k',1) 0", COUNT),
        ("PUBLISH news 1", COUNT),
        (f"SUNION {A} {B} {C}", COUNT),
        ("SELECT 0", COUNT, COUNT),
        (other, write),
        (other, COUNT),
        ("FLUSHALL", other),
        ("FT.DROPINDEX i", other),
    ):
        reply = execute(client, *lines)
        assert reply.startswith("EXECABORT"), lines
        assert reply.endswith("in a pipeline without MULTI"), lines
    assert (call(client, "DBSIZE"), call(client, "FT._LIST")) == (0, ["i"])
    assert execute(client, "PING", other) == ["PONG", "OK"]


@pytest.mark.parametrize("lines", [["FLUSHALL"], ["MULTI", "FLUSHALL", "EXEC"]])
def test_a_flush_spares_an_index_that_was_created_after_it(site, monkeypatch, lines):
    client, other, created, drop_all = site.client(), site.client(2), Event(), IndexCatalog.drop_all
    monkeypatch.setattr(IndexCatalog, "drop_all", lambda *each: (created.result(), drop_all(*each)))
    call(client, f"HSET {A} n 1")
    for line in lines:
        client.post(line)
    site.run(300)
    assert (call(other, "DBSIZE"), call(other, "FT.CREATE j SCHEMA n NUMERIC")) == (0, "OK")
    created.set(None)
    site.run(300)
    assert call(other, "FT._LIST") == ["j"]


@pytest.mark.parametrize("line", ["DBSIZE", "KEYS *", "RANDOMKEY"])
def test_a_key_is_seen_although_it_keeps_moving_ahead_of_the_reader(site, monkeypatch, line):
    """Just before a group is read, a client creates a key elsewhere, and then deletes the group's."""
    client, api, held = site.client(), site.cluster.nodes[1].api, [A]
    call(client, f"SET {A} 1")
    submit, late = api.submit, []

    def write(command):
        start(site, command, then=(done := Event()).set)
        done.result()

    def move_and_submit(question):
        held.append(B if held[-1] == A else A)
        write(f"SET {held[-1]} 1")
        write(f"DEL {held[-2]}")
        submit(question)

    def intercept(question):
        is_read = line.split()[0].encode() in question.data and not question.write
        is_held = is_read and question.group == api.group_of_slot[key_slot(held[-1].encode())]
        if is_held and (keyspace_commands.AS_OF not in question.data or not late):
            if keyspace_commands.AS_OF in question.data:
                late.append(question)
            api.scheduler.spawn(move_and_submit, question)
        else:
            submit(question)

    if line == "RANDOMKEY":
        monkeypatch.setattr("redraft.server.node_commands.keyspace.call_groups", lambda *_, **__: [b":0\r\n"])
    monkeypatch.setattr(api, "submit", intercept)
    assert call(client, line) not in (0, [], None)
    assert len(held) > 1
    assert late or line != "KEYS *", "the first pause has ended too soon"


@pytest.mark.usefixtures("locking")
def test_the_readers_of_a_standby_can_lock_all_keys(site):
    client, owner = site.client(2), site.client()
    call(client, f"HSET {A} n 1")
    assert isinstance(call(owner, "REDRAFT STANDBY BEGIN me east:6379"), int)
    assert call(owner, "REDRAFT STANDBY ATTACH me") == "OK"
    assert (call(client, "KEYS d:*"), execute(client, f"EXISTS {A}", COUNT)) == ([A], [1, [1]])
    assert call(client, "DBSIZE") == len(call(client, "KEYS *"))
    assert call(owner, f"DEL {A}") == 1


@pytest.mark.usefixtures("locking")
def test_keys_are_counted_on_a_disk_that_has_no_room_for_a_lock(site, monkeypatch):
    client = site.client()
    call(client, f"MSET {A} 1 {B} 1")
    monkeypatch.setattr(Commit, "lock", Mock(side_effect=AbortError(MISCONF)))
    assert (call(client, "DBSIZE"), sorted(call(client, "KEYS *"))) == (2, [A, B])


@pytest.mark.usefixtures("locking")
def test_a_count_that_waits_for_a_lasting_lock_lets_others_write(site):
    client, writer, api, released = site.client(), site.client(3), site.cluster.nodes[2].api, Event()

    def hold():
        commit = Commit(api.transactions.steps, Retries(api))
        commit.lock(locks_on([A.encode()], api.group_of_slot))
        released.result()
        commit.release()

    call(writer, f"SET {B} 0")
    api.scheduler.spawn(hold)
    site.run(100)
    client.post("DBSIZE")
    site.run(1000)
    for _ in range(10):
        began_ms = api.now_ms()
        assert call(writer, f"SET {B} 1") == "OK"
        assert api.now_ms() - began_ms < 100
        site.run(100)
    released.set(None)
    assert client.next() == 1


@pytest.mark.parametrize(("write", "locks"), [(f"SET {A} 1|SET {B} 1", False), (f"MSET {A} 1 {B} 1", True)])
def test_beside_old_nodes_only_transactions_make_a_listing_lock_all_keys(site, monkeypatch, write, locks):
    client, merged, reads = site.client(), whole_reads._merged, site.fronts[1].whole_reads

    def write_and_merge(*arguments):
        for line in write.split("|"):
            writer.post(*line.split())
        sleep(100)
        return merged(*arguments)

    call(writer := site.client(2), f"MSET {A} 1 {B} 1")
    site.run(100)
    monkeypatch.setattr(whole_reads, "WHOLE_READS", NEWEST + 1)
    monkeypatch.setattr(whole_reads, "_merged", write_and_merge)
    monkeypatch.setattr(reads, "_execute", locked := Mock(wraps=reads._execute))
    assert sorted(call(client, "KEYS *")) == [A, B]
    assert locked.called == locks


@pytest.mark.usefixtures("locking")
def test_concurrent_readers_of_all_keys_share_their_locks(site, monkeypatch):
    clients, lock, locks = [site.client() for _ in range(12)], Commit.lock, []
    for at, client in enumerate(clients):
        call(client, f"SET k{at} {at}")
    monkeypatch.setattr(Commit, "lock", lambda *each: (locks.append(1), sleep(50), lock(*each))[2])
    for at, client in enumerate(clients):
        post_lines(client, f"MULTI|MGET k{at} k0|{COUNT}|EXEC")
    for at, client in enumerate(clients):
        assert [client.next() for _ in range(4)][-1] == [[str(at), "0"], [0]]
    for client in clients:
        client.post("DBSIZE")
    assert [each.next() for each in clients] == [len(clients)] * len(clients)
    assert len(locks) <= 4


@pytest.mark.usefixtures("locking")
def test_a_long_listing_keeps_its_instant_without_holding_up_writers(site, monkeypatch):
    client, read, begun, written = site.client(), key_listing._Listing.read, [], []
    call(client, f"MSET {A} 1 {B} 1 {C} 1")

    def read_once_written(listing):
        if not begun:
            begun.append(listing)
            site.cluster.nodes[2].api.scheduler.call_later(
                lambda: start(site, f"DEL {A} {B} {C}", then=written.append)
            )
        return read(listing) if written else []

    monkeypatch.setattr(ReadExecutor, "wait_for_turn", lambda _self: sleep())
    monkeypatch.setattr(keyspace_commands, "LONG_READ_MEMBERS", 0)
    monkeypatch.setattr(key_listing._Listing, "read", read_once_written)
    assert sorted(call(client, "KEYS *")) == [A, B, C]
    assert written[0].replies == [b":3\r\n"]
