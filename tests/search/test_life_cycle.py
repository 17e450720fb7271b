"""An index lives as long as its data, and queries go on while the cluster changes."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path

import pytest

from redraft.base.checks import Check
from redraft.node.control import index_health, migration_driver
from redraft.node.memory.memory_budget import MemoryBudget
from redraft.node.runtime.scheduler import wait_until
from redraft.raft.history import History
from redraft.search.cluster import group_query, live_index, replica_indexes, replica_keys, saved_index
from redraft.search.cluster.live_index import LiveIndex
from redraft.search.cluster.replica_keys import ReplicaKeys
from redraft.search.model import words as text_words
from redraft.server.monitoring.checks import Checks
from redraft.storage.keyspace.keyspace import Keyspace
from tests.support.node.engines import Mixed
from tests.support.server.served_cluster import ServedCluster

CREATE = ["FT.CREATE", "i", "PREFIX", "1", "d:", "SCHEMA", "n", "NUMERIC", "t", "TEXT"]
SEARCH = ["FT.SEARCH", "i", "red", "WITHSCORES", "RETURN", "1", "n", "LIMIT", "0", "99", "TIMEOUT", "1000"]
SNAPSHOTS = Path("/snapshots")


@pytest.fixture(autouse=True)
def _every_index_is_large(monkeypatch):
    monkeypatch.setattr(live_index, "FEW_KEYS", 1)
    monkeypatch.setattr(live_index, "IMPORTED_KEYS_MAX", 1)
    monkeypatch.setattr(replica_indexes, "UNSAVED_KEYS_MIN", 1)


@pytest.fixture
def reread(monkeypatch):
    """The keys that any node has read in order to index them."""
    keys, original = [], live_index.read_document
    monkeypatch.setattr(live_index, "read_document", lambda *args: keys.append(args[2]) or original(*args))
    return keys


@pytest.fixture
def held(monkeypatch):
    """The nodes that neither build an index nor read deferred keys."""
    nodes = set()
    monkeypatch.setattr(LiveIndex, "_may_build", lambda live: live._node.node_id not in nodes)
    return nodes


def fill(site):
    client = site.client()
    client.call(*CREATE)
    for n in range(20):
        client.post("HSET", f"d:{n}", "n", n, "t", "red " + "fox " * n, "c", n % 2, "u", "red hen")
    assert [client.next() for _ in range(20)] == [4] * 20
    site.run(500)
    expected = client.call(*SEARCH)
    assert expected[0] == 20
    return client, expected


def save(site):
    is_over = site.fronts[1].save_indexes()
    site.run(100)
    assert is_over()
    site.cluster.snapshot_files[1].sync_directory(SNAPSHOTS)


def saved(site):
    return [name for name in site.cluster.snapshot_files[1].names(SNAPSHOTS) if ".index" in name]


def test_split_rereads_nothing_and_keeps_expiry_times(reread):
    with ServedCluster(groups=1, active_expire=False) as site:
        client, expected = fill(site)
        for key in "d:{a}", "d:{b}":
            client.call("HSET", key, "t", "red")
            client.call("PEXPIRE", key, 1000)
        site.run(200)
        reread.clear()
        client.call("REDRAFT", "SPLIT-GROUP", 1)
        site.run(1000)
        assert len(site.fronts[1].node.groups) == 2
        assert [site.client(node).call(*SEARCH) for node in (1, 2, 3)] == [expected] * 3
        site.run(500)
        assert not any(each.index.retired for each in site.fronts[1].search.groups.indexes.live.values())
        assert not reread


@pytest.mark.slow
@pytest.mark.parametrize("gives_up", [False, True])
def test_migration_waits_a_limited_time_for_the_targets_indexes(monkeypatch, held, gives_up):
    monkeypatch.setattr(index_health, "WAIT_MS_MAX", 1200 if gives_up else 1e9)
    with ServedCluster(groups=2) as site:
        client, expected = fill(site)
        held.add(3)
        client.call("REDRAFT", "MOVE-SLOTS", "0-7000", 2)
        site.run(1000)
        assert site.fronts[1].node.migrations
        assert [site.client(node).call(*SEARCH) for node in (1, 3)] == [expected] * 2
        if not gives_up:
            held.clear()
        site.run(1000)
        assert not site.fronts[1].node.migrations
        assert [site.client(node).call(*SEARCH) for node in (1, 3)] == [expected] * 2
        assert not any(each.index.hidden for each in site.fronts[1].search.groups.indexes.live.values())


@pytest.mark.slow
def test_documents_that_arrive_in_pieces_are_indexed_whole_on_every_engine(monkeypatch, tmp_path):
    monkeypatch.setattr(migration_driver, "IMPORT_KEYS", 2)
    send = migration_driver.SlotMigration._send
    monkeypatch.setattr(
        migration_driver.SlotMigration,
        "_send",
        lambda *args, **options: wait_until(bool, 40) or send(*args, **options),
    )
    with ServedCluster(groups=2, kind=partial(Mixed, path=tmp_path)) as site:
        client = site.client()
        client.call(*CREATE)
        client.call("FT.CREATE", "j", "ON", "JSON", "SCHEMA", "$.a[*]", "AS", "t", "TEXT")
        client.call("HSET", "d:{b}", "n", 1, "t", "red " * 99, *range(20))
        client.call("JSON.SET", "j{b}", "$", json.dumps({"a": ["x" * 500] * 150 + ["red"]}))
        site.run(400)
        client.call("REDRAFT", "MOVE-SLOTS", "0-7000", 2)
        site.run(2500)
        assert not site.fronts[1].node.migrations
        for client in map(site.client, (1, 2, 3)):
            assert client.call("FT.SEARCH", "i", "red @n:[1 1]", "NOCONTENT") == [1, "d:{b}"]
            assert client.call("FT.SEARCH", "j", "red", "NOCONTENT") == [1, "j{b}"]
        for node in (1, 2, 3):
            site.cluster.crash(node)


def test_learner_votes_once_it_has_built_its_index(held):
    with ServedCluster(groups=1) as site:
        client, expected = fill(site)
        client.call("REDRAFT", "MOVE-GROUP", 1, 1, 2)
        site.run(1000)
        held.add(3)
        client.call("REDRAFT", "MOVE-GROUP", 1, 1, 2, 3)
        site.run(1500)
        assert not site.fronts[3].node.replicas[1].is_voter
        assert site.client(3).call(*SEARCH) == expected
        held.clear()
        site.run(700)
        assert site.fronts[3].node.replicas[1].is_voter


@pytest.mark.parametrize("builder", [1, 3])
def test_building_node_forwards_queries_and_keeps_others_from_stopping(held, builder):
    def verdict(node, check):
        Checks(site.cluster.nodes[node]).ask(check, (verdicts := []).append)
        while not verdicts:
            site.run(20)
        return verdicts[0].reason

    with ServedCluster(groups=1) as site:
        held.add(builder)
        _, expected = fill(site)
        assert site.cluster.leader(1) == 1
        assert site.client(builder).call(*SEARCH) == expected
        assert not verdict(builder, Check.NODE)
        assert f"node {builder}: building search indexes" in verdict(2, Check.SAFE_TO_STOP)
        held.clear()
        assert not verdict(2, Check.SAFE_TO_STOP)


def test_only_queries_that_need_an_added_field_wait(held):
    with ServedCluster(size=1, groups=1) as site:
        client, expected = fill(site)
        held.add(1)
        client.call("FT.ALTER", "i", "SCHEMA", "ADD", "c", "TAG")
        assert client.call(*SEARCH) == expected
        client.call("FT.ALTER", "i", "SCHEMA", "ADD", "u", "TEXT")
        client.call("REDRAFT", "SPLIT-GROUP", 1)
        site.run(600)
        assert client.call("FT.SEARCH", "i", "@n:[0 4]")[0] == 5
        info = client.call("FT.INFO", "i")
        assert int(info[info.index("indexing") + 1]) == 1
        for query in ["-@c:{1}"], ["*", "SORTBY", "c"], ["hen", "LIMIT", 0, 0], ["@t:red"]:
            assert "TRYAGAIN" in str(client.call("FT.SEARCH", "i", *query, "TIMEOUT", 40))
        held.clear()
        assert client.call("FT.SEARCH", "i", "hen @c:{1}")[0] == 10


@pytest.mark.slow
@pytest.mark.parametrize("fault", [None, "flipped", "cut", "release", "history"])
def test_restart_rereads_only_changes_unless_the_file_is_unusable(monkeypatch, reread, fault):
    with ServedCluster(size=1, groups=1) as site:
        client, _ = fill(site)
        save(site)
        for words in ("DEL", "d:1"), ("HSET", "d:2", "t", "blue"), ("HSET", "d:new", "t", "red"):
            client.call(*words)
        expected, files, (name,) = client.call(*SEARCH), site.cluster.snapshot_files[1], saved(site)
        data = files.read(fd := files.open(SNAPSHOTS / name), files.size(fd), 0)
        if fault == "flipped":
            files.write(fd, b"X", data.index(b"d:7"))
        elif fault == "cut":
            files.truncate(SNAPSHOTS / name, len(data) - 1)
        elif fault == "release":
            monkeypatch.setattr(saved_index, "FORMAT", "other")
        elif fault == "history":
            monkeypatch.setattr(History, "contains", lambda *_: False)
        files.sync(fd)
        reread.clear()
        site.restart(1)
        assert site.client().call(*SEARCH) == expected
        assert (len(set(reread)), saved(site)) == ((20, []) if fault else (2, [name]))


def test_saved_index_is_rebuilt_for_another_stemmer(monkeypatch):
    with ServedCluster(size=1, groups=1) as site:
        with monkeypatch.context() as patch:
            patch.setattr(text_words, "_stemmer", lambda _language: lambda word: word.removesuffix("s"))
            client, _ = fill(site)
            client.call("HSET", "d:1", "t", "boxes")
            assert client.call("FT.SEARCH", "i", "box")[0] == 0
            save(site)
        assert saved(site)
        site.restart(1)
        assert site.client().call("FT.SEARCH", "i", "box")[0] == 1


@pytest.mark.parametrize("words", [["FT.DROPINDEX", "i"], ["FLUSHALL"]])
def test_files_are_written_periodically_and_go_with_their_index(monkeypatch, words):
    monkeypatch.setattr(replica_indexes, "SAVE_MS", 100)
    with ServedCluster(size=1, groups=1) as site:
        client, _ = fill(site)
        site.run(200)
        assert saved(site)
        client.call(*words)
        site.run(500)
        assert not saved(site)


def test_indexes_share_one_scan(monkeypatch, reread):
    with ServedCluster(size=1, groups=1) as site:
        client, listed, original = site.client(), [], ReplicaKeys._list_keys
        for tenant in range(12):
            client.call("FT.CREATE", tenant, "PREFIX", 1, f"{tenant}:", "SCHEMA", "n", "NUMERIC")
            client.call("HSET", f"{tenant}:a", "n", 1)
        monkeypatch.setattr(
            ReplicaKeys, "_list_keys", lambda *args: listed.extend(args[1]) or original(*args)
        )
        reread.clear()
        site.restart(1)
        assert len(listed) == len(reread) == 12


def test_slow_build_keeps_few_names_and_holds_up_no_other(monkeypatch):
    with ServedCluster(size=1, groups=1) as site:
        client, expected = fill(site)
        client.call("FT.CREATE", "small", "PREFIX", 1, "d:7", "SCHEMA", "n", "NUMERIC")
        monkeypatch.setattr(replica_keys, "LISTED_KEYS_MAX", 2)
        monkeypatch.setattr(replica_keys, "SLOTS_PER_SCAN", 1)
        with monkeypatch.context() as patch:
            patch.setattr(LiveIndex, "_may_build", lambda live: live.definition.name == b"small")
            site.restart(1)
            assert site.client().call("FT.SEARCH", "small", "*", "NOCONTENT") == [1, "d:7"]
            assert len(site.fronts[1].search.groups.indexes.live[1, 1]._backlog.listed) == 3
        assert site.client().call(*SEARCH) == expected


@pytest.mark.parametrize("keys", [[0], [1, "d:1"]])
@pytest.mark.parametrize("head", ["", "#!lua\n"])
def test_full_index_refuses_a_script_as_a_whole_and_only_if_it_adds_data(monkeypatch, head, keys):
    delete = head + "redis.call('DEL', 'd:1') "
    with ServedCluster(size=1, groups=1) as site:
        client, expected = fill(site)
        monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", 1)
        site.run(400)
        assert str(client.call("EVAL", delete + "redis.call('HSET', 'd:1', 'n', 1)", *keys)).startswith("OOM")
        assert client.call(*SEARCH) == expected
        assert client.call("EVAL", delete, *keys) is None
        assert client.call(*SEARCH)[0] == 19


@pytest.mark.slow
@pytest.mark.parametrize("groups", [1, 3])
def test_full_index_of_all_keys_refuses_only_what_could_enter_it(monkeypatch, groups):
    served = """SET s 1|INCR n|LPUSH l 1|XADD x * a b|SADD t 1|ZADD z 1 a|MSET a 1 b 2|JSON.SET j $ 1
        BF.ADD f a|SORT l STORE sorted|LMOVE l l2 LEFT LEFT|RESTORE r 0 <string> REPLACE"""
    refused = "HSET h a 1|HINCRBY d:1 n 1|COPY d:1 h|RESTORE h 0 <hash>"
    with ServedCluster(size=1, groups=groups) as site:
        client = site.client()
        client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
        client.call("HSET", "d:1", "n", 1)
        client.call("SET", "s", 1)
        payloads = {
            name: client.ask("DUMP", key).split(b"\r\n", 1)[1][:-2]
            for name, key in (("<string>", "s"), ("<hash>", "d:1"))
        }
        client.call("FT.SEARCH", "i", "*")
        monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", 1)
        site.run(400)
        for line in re.split(r"\||\n", f"{served}|{refused}"):
            words = [payloads.get(word, word) for word in line.split()]
            replies = [client.call(*words), client.call("EVAL", "return redis.call(unpack(ARGV))", 0, *words)]
            for queued in ["MULTI"], ["HGET", "d:1", "n"], ["DBSIZE"], words:
                client.call(*queued)
            replies.append(client.call("EXEC"))
            assert ["OOM" in str(each) for each in replies] == [line in refused] * 3, line
        monkeypatch.setattr(Keyspace, "put", lambda *_: pytest.fail("INCR ran in Python"))
        assert client.call("INCR", "n") == 4


def test_full_index_refuses_a_write_of_several_documents_for_any_of_them(monkeypatch):
    with ServedCluster(size=1, groups=1) as site:
        client = site.client()
        client.call("FT.CREATE", "i", "ON", "JSON", "PREFIX", 1, "d:", "SCHEMA", "$.n", "AS", "n", "NUMERIC")
        client.call("JSON.SET", "d:1", "$", '{"n":1}')
        client.call("FT.SEARCH", "i", "*")
        monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", 1)
        site.run(400)
        assert client.ask("JSON.MSET", "a", "$", "{}", "d:2", "$", "{}").startswith(b"-OOM")
        assert client.ask("JSON.MSET", "a", "$", "{}", "b", "$", "{}") == b"+OK\r\n"


def test_full_index_is_dropped_before_the_kernel_would_end_the_node(monkeypatch):
    with ServedCluster(size=1, groups=1) as site:
        client, expected = fill(site)
        monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", 1)
        site.run(400)
        assert client.call(*SEARCH) == expected
        monkeypatch.setattr(MemoryBudget, "has_room", lambda *_: False)
        site.run(400)
        assert client.info("memory_budget_indexes") == "0"


def test_full_index_of_a_follower_refuses_only_writes_that_add_documents(monkeypatch):
    script = "redis.call('INCR', 'count{b}'); return redis.call('HSET', KEYS[1], 'n', 1)"
    with ServedCluster(groups=2) as site:
        client, expected = fill(site)
        limit = property(lambda memory: 1 if memory is site.fronts[3].node.memory else 1 << 30)
        monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", limit)
        site.run(600)
        for key, is_refused in ("d:{b}", True), ("other{b}", False):
            replies = [client.call("HSET", key, "n", 1), client.call("EVAL", script, 1, key)]
            assert (client.call("GET", "count{b}") is None) == is_refused
            for second in "a", "b":
                for words in ["MULTI"], ["SET", second, 1], ["HSET", key, "n", 1]:
                    client.call(*words)
                replies.append(client.call("EXEC"))
            assert ["OOM command not allowed while the search" in str(each) for each in replies] == [
                is_refused
            ] * 4
            assert client.call("EXISTS", "a", "b") == (0 if is_refused else 2)
        assert site.client(3).call(*SEARCH) == expected
        assert not site.cluster.nodes[3].health.search_peers
        assert site.client(3).call("FT.DROPINDEX", "i", "DD") == "OK"
        site.run(500)
        assert client.call("HSET", "d:1", "n", 1) == 1


@pytest.mark.parametrize("gets_room", [False, True])
def test_build_that_cannot_fit_is_given_up_but_can_be_inspected_and_dropped(monkeypatch, gets_room):
    with ServedCluster(size=1, groups=1) as site:
        client, expected = fill(site)
        size = int(client.info("memory_budget_indexes"))
        monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", size // 2)
        site.restart(1)
        client = site.client()
        assert str(client.call(*SEARCH)).startswith("OOM The index does not fit")
        assert client.info("memory_budget_indexes") == "0"
        assert client.call("HSET", "d:1", "n", 1) == 0
        info = client.call("FT.INFO", "i")
        assert isinstance(info, list)
        assert "does not fit" in str(info)
        if gets_room:
            monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", 2 * size)
            site.run(500)
            assert client.call(*SEARCH) == expected
        assert client.call("FT.DROPINDEX", "i", "DD") == "OK"
        assert client.call("DBSIZE") == 0


def test_dropping_an_index_that_cannot_fit_deletes_only_its_documents(monkeypatch):
    monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", 5000)
    with ServedCluster(size=1, groups=1) as site:
        client = site.client()
        for key, n in ("kept", 1), ("covered", 9):
            client.call("HSET", key, "n", n, "size", 10 - n, "t", " ".join(map(str, range(500))))
        client.call("HSET", "misfit", "n", 9, "year", "unknown")
        schema = "n", "AS", "size", "NUMERIC", "t", "TEXT", "year", "NUMERIC"
        client.call("FT.CREATE", "i", "FILTER", "@size>5", "SCHEMA", *schema)
        assert "does not fit" in str(client.call(*SEARCH))
        assert client.call("FT.DROPINDEX", "i", "DD") == "OK"
        assert sorted(client.call("KEYS", "*")) == ["kept", "misfit"]


def test_no_replica_returns_or_deletes_a_document_that_does_not_fit_an_added_field(held):
    with ServedCluster(groups=1) as site:
        client, _ = fill(site)
        for key in "d:1", "d:9":
            client.call("HSET", key, "c", "word")
        site.run(100)
        held.update((1, 2, 3))
        client.call("FT.ALTER", "i", "SCHEMA", "ADD", "c", "NUMERIC")
        for node in 1, 2, 3:
            assert site.client(node).call("FT.SEARCH", "i", "@n:[1 2]", "NOCONTENT") == [1, "d:2"]
        assert client.call("FT.DROPINDEX", "i", "DD") == "OK"
        assert sorted(client.call("KEYS", "*")) == ["d:1", "d:9"]


@pytest.mark.parametrize(
    "query",
    [
        "FT.SEARCH i * LIMIT 0 0",
        "FT.SEARCH i red NOCONTENT SORTBY n LIMIT 0 1",
        "FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0",
        "FT.TAGVALS i k",
    ],
)
def test_totals_leave_out_documents_that_do_not_fit_an_added_field(held, monkeypatch, query):
    with ServedCluster(size=1, groups=2) as site:
        client, _ = fill(site)
        client.call("FT.ALTER", "i", "SCHEMA", "ADD", "k", "TAG")
        client.call("HSET", "d:5", "c", "word", "k", "gone")
        client.call("HSET", "d:6", "k", "kept")
        site.run(500)
        before = client.call(*query.split())
        held.add(1)
        client.call("FT.ALTER", "i", "SCHEMA", "ADD", "c", "NUMERIC")
        during = client.call(*query.split())
        with monkeypatch.context() as patch:
            patch.setattr(group_query, "read_document", lambda *_: pytest.fail("a row was checked again"))
            assert client.call(*query.split()) == during
        held.clear()
        site.run(500)
        assert before != during == client.call(*query.split())


def test_text_index_fits_into_the_memory_that_release_0_4_needed(monkeypatch):
    needed_by_0_4 = 45266
    monkeypatch.setattr(MemoryBudget, "indexes_bytes_max", needed_by_0_4)
    with ServedCluster(size=1, groups=1) as site:
        client = site.client()
        client.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "SORTABLE")
        client.call("HSET", "a", "t", " ".join(map(str, range(500))))
        site.run(600)
        assert int(client.info("memory_budget_indexes")) > 1.1 * needed_by_0_4
        assert client.call("HSET", "b", "t", "more words") == 1
        site.run(600)
        assert str(client.call("HSET", "c", "t", "word")).startswith("OOM")


def test_child_of_a_split_builds_its_index_if_the_parent_loses_its_own(monkeypatch):
    def fail(*_):
        raise MemoryError

    with ServedCluster(size=1, groups=1) as site:
        client, expected = fill(site)
        monkeypatch.setattr(live_index.Index, "split_off", fail)
        monkeypatch.setattr(replica_indexes, "RETRY_MS", 100)
        client.call("REDRAFT", "SPLIT-GROUP", 1)
        site.run(1000)
        assert client.call(*SEARCH) == expected
