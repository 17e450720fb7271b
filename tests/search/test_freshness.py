"""A query shows one instant after all acknowledged writes, whatever happens to the keys and the cluster."""

from __future__ import annotations

import json
import sys
from functools import partial
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from redraft.base.databases import IMPORT_KEY
from redraft.base.resp import CommandError, encode_request
from redraft.node.requests.batch_delay import BatchDelay
from redraft.node.requests.prefetcher import Prefetch
from redraft.node.runtime.questions import ask, send
from redraft.node.runtime.scheduler import Event, current_task, sleep, wait_until
from redraft.replica import key_watch
from redraft.search.cluster import group_query, groups, live_index, pause, replica_indexes
from redraft.search.index.evaluation import Evaluation
from redraft.search.index.index import Index
from redraft.transactions.commit.mixed_commit import MixedCommit
from redraft.transactions.requests.plan import ClientCommand
from tests.support.node.engines import Mixed
from tests.support.node.slow_stores import Site, SlowStore
from tests.support.server.served_cluster import ServedCluster

A, B, C = "d:{a}", "d:{b}", "d:{c}"
CREATE = ("FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA", "n", "NUMERIC", "t", "TEXT")
SEARCH = ("FT.SEARCH", "i", "@n:[0 99999]", "RETURN", 1, "n", "LIMIT", 0, 1000)


def numbers(reply):
    assert isinstance(reply, list), reply
    found = {key: int(fields[1]) for key, fields in zip(reply[1::2], reply[2::2], strict=True)}
    assert reply[0] == len(found)
    return found


def search(client):
    return numbers(client.call(*SEARCH))


def fill(client, size):
    client.send(b"".join(encode_request([b"HSET", b"d:%d" % n, b"n", b"%d" % n]) for n in range(size)))
    assert [client.next() for _ in range(size)] == [1] * size
    return {f"d:{n}": n for n in range(size)}


def transact(site, node, number, keys, then=lambda _outcome: None):
    requests = [encode_request([b"HSET", key.encode(), b"n", b"%d" % number]) for key in keys]
    site.cluster.nodes[node].api.transactions.execute([ClientCommand(each, 2) for each in requests], then)


def before(monkeypatch, owner, name, action):
    """Let a function call `action` with its arguments first."""
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: (action(*arguments), original(*arguments))[1])


@pytest.fixture
def site():
    with ServedCluster() as site:
        assert site.client().call(*CREATE) == "OK"
        site.run(500)
        yield site


@pytest.fixture
def indexed(monkeypatch):
    """The keys that any node has put into an index."""
    keys = []
    before(monkeypatch, Index, "update", lambda _index, batch, _pause: keys.extend(filter(batch.get, batch)))
    return keys


@pytest.mark.slow
def test_every_kind_of_change_is_seen_on_every_engine(tmp_path):
    steps = [
        (("HSET", A, "n", 1), {A: 1}),
        (("HINCRBY", A, "n", -2), {}),
        (("EVAL", "return redis.call('HSET', KEYS[1], 'n', 2)", 1, A), {A: 2}),
        (("RENAME", A, B), {B: 2}),
        (("COPY", B, C), {B: 2, C: 2}),
        (("RENAME", C, "other{c}"), {B: 2}),
        (("CONFIG", "SET", "notify-keyspace-events", "KA"), {B: 2}),
        (("MOVE", B, 1), {}),
        (("SWAPDB", 0, 1), {B: 2}),
        (("CONFIG", "SET", "notify-keyspace-events", ""), {B: 2}),
        (("HSET", C, "n", 3), {B: 2, C: 3}),
        (("DEBUG", "RELOAD"), {B: 2, C: 3}),
        (("FLUSHDB",), {}),
        (("HSET", A, "n", 4, "long", "x" * 1000), {A: 4}),
        (("HSET", A, "n", -4), {}),
        (("HSET", B, "n", 5), {B: 5}),
        (("SET", B, "text"), {}),
        (("HSET", C, "n", 6), {C: 6}),
        (("FLUSHALL",), {}),
        (("HSET", C, "n", 7), {C: 7}),
    ]
    with ServedCluster(kind=partial(Mixed, path=tmp_path), enable_debug_command="yes") as site:
        clients = [site.client(node) for node in (1, 2, 3)]
        clients[0].call(*CREATE)
        for words, expected in steps:
            # Only the flush of an import or a standby keeps the index.
            as_import = ["MULTI"], words, ["DEL", IMPORT_KEY], ["EXEC"]
            for each in as_import if "FLUSH" in words[0] else (words,):
                assert not isinstance(clients[1].call(*each), Exception)
            assert [search(client) for client in clients] == [expected] * 3, words
        site.restart(3)
        assert search(site.client(3)) == {C: 7}
        clients[0].call("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
        site.run(500)
        assert search(clients[0]) == {}
        for node in (1, 2, 3):
            site.cluster.crash(node)


def test_edits_of_large_json_documents_are_seen():
    with ServedCluster(size=1) as site:
        client = site.client()
        client.call("FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.a.n", "AS", "n", "NUMERIC")
        client.call("JSON.SET", A, "$", json.dumps({"a": {"n": 1, "rest": ["x" * 50] * 1500}}))
        assert search(client) == {A: 1}
        client.call("JSON.NUMINCRBY", A, "$.a.n", 1)
        assert client.call("FT.SEARCH", "i", "@n:[2 2]", "NOCONTENT") == [1, A]
        client.call("EVAL", "return redis.call('JSON.DEL', KEYS[1], '$.a.n')", 1, A)
        assert search(client) == {}


@pytest.mark.parametrize("active_expire", [False, True])
def test_expired_keys_and_fields_are_left_out(active_expire):
    """The query does not wait for the removal of other keys."""
    with ServedCluster(active_expire=active_expire) as site:
        client = site.client()
        client.call(*CREATE)
        for key in (A, B, C):
            client.call("HSET", key, "n", 1, "long", "x" * 1000)
        client.call("SET", "a", "", "PX", 400)
        client.call("PEXPIRE", A, 500)
        client.call("HPEXPIRE", B, 500, "FIELDS", 1, "n")
        assert len(search(client)) == 3
        site.run(600)
        assert search(client) == {C: 1}
        assert client.call("DBSIZE") == 3 - active_expire


def test_failover_and_flush_of_another_database_rebuild_nothing(site, indexed):
    client = site.client()
    expected = fill(client, 30)
    site.run(500)
    assert len(indexed) == 3 * 30
    for words in (("SELECT", 1), ("HSET", "d:1", "n", 9), ("HSET", A, "n", 9), ("FLUSHDB",)):
        client.call(*words)
    site.cluster.crash(leader := site.cluster.leader(1))
    assert search(site.client(leader % 3 + 1)) == expected
    assert len(indexed) == 3 * 30


@pytest.mark.slow
@pytest.mark.parametrize("change", [("SPLIT-GROUP", 1), ("MOVE-SLOTS", "0-2000", 3), ("MOVE-GROUP", 1, 2, 3)])
def test_documents_count_once_while_slots_and_replicas_move(site, indexed, change):
    client = site.client()
    expected = fill(client, 40)
    assert not isinstance(client.call("REDRAFT", *change), Exception)
    for _ in range(30):
        assert search(client) == expected
        site.run(60)
    api = site.cluster.nodes[1].api
    assert not api.migrations
    assert (1 in api.replicas) == (change[0] != "MOVE-GROUP")
    assert len(indexed) < 3 * 55


def test_too_many_stale_keys_are_found_by_their_slots(site, monkeypatch):
    monkeypatch.setattr(key_watch, "STALE_KEYS_MAX", 0)
    client = site.client()
    expected = fill(client, 10)
    assert search(client) == expected
    client.call("DEL", expected.popitem()[0])
    assert search(client) == expected


def test_query_waits_only_for_locks_on_its_prefixes(site, monkeypatch):
    released, client = [], site.client()
    before(monkeypatch, MixedCommit, "_send_steps", lambda *_: wait_until(lambda: released))
    transact(site, 2, 1, ["a", "b"])
    site.run(40)
    assert search(client) == {}
    transact(site, 3, 1, [A, B])
    site.run(40)
    assert "TRYAGAIN A transaction has locked" in str(client.call(*SEARCH, "TIMEOUT", 100))
    released.append(True)
    assert search(client) == {A: 1, B: 1}


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "late_ms"), [([A, B], 40), ([A, B], 300), (["a", "b"], 40)])
def test_queries_succeed_beside_steady_transactions(site, monkeypatch, keys, late_ms):
    """One group answers late, so every round meets a transaction.  Those on other keys cost no round."""
    rounds, written, client = [], [], site.client()

    def write():
        for number in count():
            transact(site, 2, number, keys, (done := Event()).set)
            done.result()
            written.append(number)
            sleep()

    before(
        monkeypatch,
        group_query.GroupQuery,
        "select",
        lambda query: query._read.group.group_id == 1 and sleep(late_ms),
    )
    before(monkeypatch, groups.Groups, "_send", lambda *_: rounds.append(1))
    site.cluster.nodes[2].api.scheduler.spawn(write)
    for _ in range(2):
        site.run(100)
        last, found = written[-1], search(client)
        assert found[A] == found[B] >= last if A in keys else not found
    assert len(rounds) > 2 * groups.OPTIMISTIC_TRIES if A in keys else len(rounds) == 2
    assert len(rounds) <= 2 * (groups.OPTIMISTIC_TRIES + 3)


def test_document_that_changes_during_every_selection_takes_two_passes(site, monkeypatch):
    client, passes = site.client(), []
    client.call("HSET", B, "n", 0)

    def change(*_):
        passes.append(1)
        ask(
            site.cluster.nodes[1].api.submit,
            1,
            encode_request([b"HINCRBY", B.encode(), b"n", b"1"]),
            write=True,
        )
        sleep(60)

    before(monkeypatch, Evaluation, "_select", change)
    assert numbers(client.call("FT.SEARCH", "i", "@n:[0 1]")) == {B: 1}
    assert len(passes) == 2


def test_many_documents_that_keep_changing_take_two_passes(monkeypatch):
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", 1)
    monkeypatch.setattr(BatchDelay, "is_over", lambda *_, **__: True)  # The clock stands still.
    passes, reloads = [], []

    def change_all(*_):
        passes.append(1)
        for n in range(40 if len(passes) < 10 else 0):
            send(api.submit, 1, encode_request([b"HSET", b"d:%d" % n, b"n", b"%d" % len(passes)]), write=True)

    before(monkeypatch, Evaluation, "run", change_all)
    before(monkeypatch, group_query.GroupQuery, "_reload", lambda *_: reloads.append(change_all()))
    with ServedCluster(size=1, groups=1) as site:
        client, api = site.client(), site.cluster.nodes[1].api
        client.call(*CREATE)
        keys = fill(client, 40)
        site.run(500)
        assert search(client) == dict.fromkeys(keys, 1)
    assert len(reloads) == 1


def test_query_overtakes_writes_that_are_faster_than_indexing(monkeypatch):
    """The client's pipelines follow each other until the query has found its instant."""
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", 1)
    monkeypatch.setattr(BatchDelay, "is_over", lambda *_, **__: True)  # The clock stands still.
    selected, pipelines = [], []

    def write():
        while not selected and len(pipelines) < 20:
            pipelines.append(
                [encode_request([b"HSET", b"d:%d.%d" % (len(pipelines), n), b"n", b"1"]) for n in range(40)]
            )
            answers = [send(api.submit, 1, data, write=True) for data in pipelines[-1]]
            answers[-1].result()

    def start(query):
        if not pipelines:
            api.scheduler.spawn(write)
            wait_until(lambda: len(pipelines) > 2, changed=query._read.expiry.applied)

    before(monkeypatch, Evaluation, "run", lambda *_: selected.append(True))
    before(monkeypatch, group_query.GroupQuery, "select", start)
    with ServedCluster(size=1, groups=1) as site:
        client, api = site.client(), site.cluster.nodes[1].api
        client.call(*CREATE)
        site.run(500)
        assert len(search(client)) >= 80
    assert len(pipelines) < 10


def test_slow_queries_hold_up_neither_writes_nor_other_queries(monkeypatch):
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", 1)
    monkeypatch.setattr(group_query, "SELECTIONS_MAX", 1)
    released = []

    def dawdle(evaluation, *_):
        while not (evaluation._selection.limit or released):
            for _ in range(9):
                evaluation._pause()
            sleep()

    before(monkeypatch, Evaluation, "_match", dawdle)
    with ServedCluster(size=1, groups=1) as site:
        client, *slow = (site.client() for _ in range(3))
        client.call(*CREATE)
        client.call("HSET", A, "n", 1)
        for each in slow:
            each.send(encode_request([b"FT.SEARCH", b"i", b"@n:[1 1]", b"LIMIT", b"0", b"0"]))
        site.run(1000)
        client.call("HSET", A, "n", 2)
        assert search(client) == {A: 2}
        (live,) = site.fronts[1].search.groups.indexes.live.values()
        assert live.index.retired
        released.append(True)
        assert [each.next() for each in slow] == [[1], [1]]
        site.run(1000)
        assert not live.index.retired


@pytest.mark.slow
@pytest.mark.parametrize("change", [("SPLIT-GROUP", 1), ("MOVE-SLOTS", "0-2000", 3)])
def test_hits_that_leave_their_group_before_they_are_loaded_keep_their_values(site, monkeypatch, change):
    client, released = site.client(), []
    expected = fill(client, 40)
    assert search(client) == expected
    before(monkeypatch, group_query.GroupQuery, "_load_hits", lambda *_: wait_until(lambda: released))
    client.send(encode_request([str(word).encode() for word in SEARCH]))
    site.run(60)
    assert not isinstance(site.client().call("REDRAFT", *change), Exception)
    site.run(2000)
    released.append(True)
    assert numbers(client.next()) == expected


def test_new_queries_get_a_moment_after_the_slice_is_used_up(monkeypatch):
    node, task = Mock(), Mock()
    monkeypatch.setattr(pause, "current_task", lambda: task)
    slices = pause.TimeSlices(node)
    slices._end_ms = 0
    node.now_ms.side_effect = [1, 1 + 2 * pause.GRACE_MS, 5, 1 + pause.OVERTIME_MS_MAX]
    assert [slices.is_over(), slices.is_over()] == [False, True]
    task = Mock()
    assert not slices.is_over()
    task = Mock()
    assert slices.is_over()


def test_groups_need_not_be_ready_at_the_same_time(site, monkeypatch):
    client, tries, original = site.client(), [], group_query.GroupQuery.select
    expected = fill(client, 10)
    site.run(200)  # A write during the query would make it start again.

    def select(query):
        tries.append(group := query._read.group.group_id)
        if tries.count(group) != group:
            raise CommandError("TRYAGAIN")
        return original(query)

    monkeypatch.setattr(group_query.GroupQuery, "select", select)
    assert search(client) == expected


def test_node_without_a_replica_waits_for_a_long_selection(site, monkeypatch):
    client, passes = site.client(), []
    client.call("HSET", B, "n", 1)
    client.call("REDRAFT", "MOVE-GROUP", 1, 2, 3)
    site.run(2000)
    assert 1 not in site.cluster.nodes[1].api.replicas
    assert client.call("CONFIG", "SET", "leader-wait-ms", 400) == "OK"
    before(monkeypatch, Evaluation, "run", lambda *_: (passes.append(1), sleep(1000)))
    assert search(client) == {B: 1}
    assert len(passes) == 1


def test_many_indexes_are_built_in_steps_and_ignore_each_others_writes(monkeypatch):
    monkeypatch.setattr(replica_indexes, "OPENED_MAX", 2)
    with ServedCluster(size=1, groups=1) as site:
        client, told = site.client(), []
        for number in range(12):
            client.call("FT.CREATE", number, "PREFIX", 2, number, number, "SCHEMA", "n", "NUMERIC")
        opened = []
        before(
            monkeypatch,
            live_index.LiveIndex,
            "__init__",
            lambda _live, node, *_: opened.append(node.now_ms()),
        )
        site.restart(1)
        site.run(2000)
        assert max(map(opened.count, opened)) == 2
        before(monkeypatch, key_watch.KeyWatch, "on_keys", lambda watch, _keys: told.append(watch))
        site.client().call("HSET", "10:a", "n", 1)
        assert len(told) == 2
        assert [site.client().call("FT.SEARCH", name, "*")[0] for name in (1, 10, 11)] == [1, 1, 0]


def test_indexing_that_delays_writes_does_not_wait_for_queries(site):
    api, order = site.fronts[1].node, []
    slices = pause.TimeSlices(api)
    slices.pause()
    for goes_first in (False, False, True):
        api.scheduler.spawn(
            lambda first: (slices.wait_in_line(goes_first=first), order.append(first)), goes_first
        )
    site.run(40)
    assert order == [True, False, False]


def test_queries_of_clients_that_have_stopped_sending_go_last(site):
    api, order = site.fronts[1].node, []
    slices = pause.TimeSlices(api)

    def query(is_deferred):
        current_task().client = SimpleNamespace(is_deferred=is_deferred, is_abandoned=False)
        slices.wait_in_line()
        order.append(is_deferred)

    slices.pause()
    for is_deferred in (True, True, False):
        api.scheduler.spawn(query, is_deferred)
    site.run(60)
    assert order == [False, True, True]


def test_scores_do_not_depend_on_the_groups(site):
    with ServedCluster(size=1, groups=1) as single:
        single.client().call(*CREATE)
        replies = []
        for client in (site.client(), single.client()):
            for key, text in ((A, "red fox"), (B, "red red hen"), (C, "blue")):
                client.call("HSET", key, "t", text)
            replies.append(client.call("FT.SEARCH", "i", "red", "WITHSCORES"))
    assert replies[0] == replies[1]


def test_words_that_are_not_utf_8_reach_the_groups(site):
    client = site.client()
    for key, text in ((A, b"x\xff"), (B, b"x\xfe")):
        client.call("HSET", key, "t", text, "n", 1)
    assert client.call("FT.SEARCH", "i", b"@n:[-inf +inf] x\xff", "NOCONTENT") == [1, A]


def test_rebuild_waits_for_no_disk_and_reports_its_progress():
    with Site() as site:
        client = site.client()
        expected = fill(client, 50)
        client.call("HSET", "d:1", "long", "x" * 1000)
        site.checkpoint()
        site.cluster.stalled = True
        client.call(*CREATE)
        info = client.call("FT.INFO", "i")
        assert int(info[info.index("indexing") + 1]) == 1
        assert "brought up to date" in str(client.call(*SEARCH, "TIMEOUT", 100))
        site.cluster.stalled = False
        assert search(client) == expected
        assert SlowStore.waits == 0
        site.checkpoint()
        assert search(client) == expected
        assert SlowStore.waits == site.node.prefetcher.bytes == 0


def test_rebuild_fetches_many_slots_and_documents_at_once(monkeypatch):
    with Site() as site:
        client, fetches = site.client(), []
        for number in range(64):
            client.call("HSET", f"d:{number}", "n", number, "t", "x" * 1000)
        site.checkpoint()
        before(monkeypatch, Prefetch, "fetch", lambda *_: fetches.append(1))
        client.call(*CREATE)
        assert client.call("FT.SEARCH", "i", "@n:[0 99]", "LIMIT", 0, 0) == [64]
        assert SlowStore.waits == 0
        assert 0 < len(fetches) < 32


def test_bugs_fail_queries_but_not_the_node(site, monkeypatch):
    client = site.client()
    with monkeypatch.context() as patch:
        patch.setattr(live_index, "read_document", None)
        client.call("HSET", A, "n", 1)
        assert "internal error" in str(client.call(*SEARCH))
    monkeypatch.setattr(replica_indexes, "RETRY_MS", 100)
    site.run(400)
    assert search(client) == {A: 1}
    monkeypatch.setattr(Evaluation, "run", None)
    assert "internal error" in str(client.call(*SEARCH)).lower()


def test_node_that_cannot_load_search_serves_its_keys(site, monkeypatch):
    monkeypatch.setitem(sys.modules, "redraft.search.commands", None)
    site.restart(3)
    assert site.client(3).call("HSET", A, "n", 1) == 1
    assert "could not load" in str(site.client(3).call(*SEARCH))
    assert search(site.client(1)) == {A: 1}


def test_failed_allocation_is_not_reported_as_a_bug(site, monkeypatch):
    monkeypatch.setattr(live_index, "read_document", lambda *_: bytes(1 << 62))
    site.client().call("HSET", A, "n", 1)
    assert str(site.client().call(*SEARCH)).startswith("OOM")


def test_nodes_doze_with_an_index_and_free_a_dropped_one(site):
    client, nodes = site.client(), site.cluster.nodes.values()
    assert fill(client, 5) == search(client)
    site.run(7000)
    assert all(node.doze_if_possible() and node.memory.indexes_bytes for node in nodes)
    client.call("FT.DROPINDEX", "i")
    site.run(500)
    assert not any(node.memory.indexes_bytes or node.replicas[1].applier.keyspace.changes for node in nodes)


def test_key_of_another_database_does_not_make_a_watch_stale() -> None:
    with ServedCluster(size=1, groups=1) as site:
        on_stale, client = Mock(), site.client()
        watch = key_watch.KeyWatch(site.cluster.nodes[1].replicas[1].applier, (b"",), on_stale)
        assert [client.call("SELECT", 1), client.call("SET", "a", 1)] == ["OK", "OK"]
        assert (watch.keys, on_stale.called) == ({}, False)
