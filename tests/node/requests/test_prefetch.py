"""No client waits for another's disk read: a node whose stores answer only when a test lets them."""

from __future__ import annotations

import os
import select
import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from unittest.mock import patch

import pytest

from redraft.base.apply_format import FLAT_BYTES_MAX
from redraft.base.limits import EXPIRE_KEYS_ON_DISK, LONG_READ_KEYS, SLICE_KEYS
from redraft.node.requests.prefetcher import KEPT_MS, Prefetcher
from redraft.node.requests.replica_prefetch import ReplicaPrefetch
from redraft.node.runtime.read_threads import ReadThreads
from redraft.node.runtime.scheduler import Scheduler
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine.interface import Cached
from redraft.storage.engine.store_reader import CHUNK_KEYS_MAX, COLD_FACTOR, NotCachedError, StoreReader
from redraft.storage.snapshot.worker import Worker
from tests.rules import checks, raft_rules
from tests.support.node.slow_stores import Site, SlowStore, fill
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site() -> Iterator[Site]:
    """One node."""
    with Site() as made:
        yield made


@checks(raft_rules.DISK_WAIT_BLOCKS_NO_OTHERS)
def test_cached_keys_are_served_while_others_wait_for_the_disk(site: Site) -> None:
    """Also in the same group and the same bundle; each connection keeps its order."""
    cold, pipelined, warm = site.client(), site.client(), site.client()
    keys = fill(cold, 600)
    site.checkpoint()
    assert warm.call("GET", keys[0]) == "0"
    site.cluster.stalled = True
    cold.post("MGET", *keys[100:])
    pipelined.sock.sendall(request("GET", keys[1]) + request("GET", keys[0]))
    warm.sock.sendall(request("GET", keys[0]))
    assert warm.next() == "0"
    assert [warm.call("PING"), warm.call("INCR", keys[0]), warm.call("GET", keys[0])] == ["PONG", 1, "1"]
    site.run(6000)  # longer than a read waits for a leader
    assert not cold.read()
    assert not pipelined.read()
    site.cluster.stalled = False
    assert cold.next() == list(map(str, range(100, 600)))
    assert [pipelined.next(), pipelined.next()] == ["1", "1"]
    assert (SlowStore.waits, site.node.prefetcher.bytes) == (0, 0)


def test_waiting_reads_have_a_limited_number_of_tasks(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The others stand in line, and cached keys are still served."""
    monkeypatch.setattr("redraft.node.requests.read_executor.TASKS_MAX", 2)
    warm, *cold = clients = [site.client() for _ in range(8)]
    keys = fill(warm, len(clients))
    site.checkpoint()
    assert warm.call("GET", keys[0]) == "0"
    site.cluster.stalled = True
    for client, key in zip(cold, keys[1:], strict=True):
        client.post("GET", key)
    site.run(60)
    assert (len(site.cluster.jobs), warm.call("GET", keys[0])) == (2, "0")
    site.cluster.stalled = False
    assert [client.next() for client in cold] == list("1234567")
    assert site.node.requests.drained


def test_reads_in_line_do_not_wait_for_the_tasks_of_others(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cached replies take turns while all tasks wait for the disk.  A free task is used without a tick."""
    monkeypatch.setattr("redraft.node.requests.read_executor.TASKS_MAX", 1)
    monkeypatch.setattr("redraft.node.requests.read_executor.BATCH_REPLIES_BYTES_MAX", 1000)
    client, cluster, value = site.client(), site.cluster, "v" * 100_000
    keys = fill(client, 3)
    site.checkpoint()
    assert client.call("SET", "{b}warm", value) == "OK"
    assert client.call("GET", "{b}warm") == value
    cluster.stalled = True
    cold = [cluster.ask(1, [b"GET", key.encode()], write=False) for key in keys]
    site.run(60)
    warm = [cluster.ask(1, [b"GET", b"{b}warm"], write=False) for _ in range(3)]
    site.run(60)
    assert [bool(read.replies) for read in cold + warm] == [False] * 3 + [True] * 3
    cluster.stalled = False
    cluster.settle()
    assert all(read.replies for read in cold)


MEMBERS = [f"{number:0100}" for number in range(12_000)]
SCRIPT = "return {redis.call('incr', KEYS[1]), redis.call('hincrby', KEYS[2], ARGV[1], 1)}"
COMMANDS = [
    ("GET", "{b}7"),
    ("EXISTS", "{b}7", "{b}missing"),
    ("GETRANGE", "{b}17", 1, 1),
    ("MGET", "{a}1", "{b}2", "{c}3"),
    ("MSET", "{a}1", 1, "{b}2", 2, "{c}3", 3),
    ("RENAME", "{a}5", "{c}6"),
    ("INCR", "{b}8"),
    ("DEL", "{b}9", "{b}10"),
    ("HGET", "hash", MEMBERS[5]),
    ("HMGET", "hash", *MEMBERS[:40]),
    ("HSET", "hash", MEMBERS[6], 1, MEMBERS[7], 1, "new", 1),
    ("HGETALL", "hash"),
    ("HSCAN", "hash", 0),
    ("SISMEMBER", "set", MEMBERS[9]),
    ("SREM", "set", *MEMBERS[:3]),
    ("SMEMBERS", "set"),
    ("ZSCORE", "zset", MEMBERS[9]),
    ("ZADD", "zset", 1000, MEMBERS[9]),
    ("ZPOPMIN", "zset", 2),
    ("ZRANGE", "zset", 5, 150, "REV"),
    ("ZRANK", "zset", MEMBERS[170]),
    ("ZREVRANK", "large", MEMBERS[17], "WITHSCORE"),
    ("ZCOUNT", "large", "(5", 5000),
    ("KEYS", "*1*"),
    ("LINDEX", "list", 150),
    ("LRANGE", "list", 0, -1),
    ("RPOP", "list", 3),
    ("SCAN", 0, "COUNT", 1000, "TYPE", "string"),
    ("SORT", "{b}numbers", "GET", "{b}*"),
    ("EVAL", SCRIPT, 2, "{b}11", "hash", MEMBERS[20]),
]


def fill_all_types(client) -> None:
    """Store what COMMANDS use."""
    for tag in "abc":
        fill(client, 30, "{" + tag + "}%d")
    few = MEMBERS[:200]
    client.call("HSET", "hash", *[word for member in few for word in (member, 1)])
    client.call("ZADD", "zset", *[word for row in enumerate(few) for word in row])
    client.call("ZADD", "large", *[word for row in enumerate(MEMBERS[:5100]) for word in row])
    client.call("SADD", "set", *MEMBERS)
    client.call("RPUSH", "list", *few)
    client.call("RPUSH", "{b}numbers", *range(20, 30))


@pytest.mark.slow
@checks(raft_rules.DISK_WAIT_BLOCKS_NO_OTHERS)
def test_no_command_makes_a_node_wait_for_its_disk() -> None:
    """Nor its followers; and the replies are those of the engine in memory."""
    with Site(3) as site, ServedCluster(1) as in_memory:
        client, expected = site.client(), in_memory.client()
        fill_all_types(client)
        fill_all_types(expected)
        transaction = [("WATCH", "{b}14"), ("MULTI",), ("INCR", "{b}12"), ("INCR", "{c}13"), ("EXEC",)]
        for commands in [*([command] for command in COMMANDS), transaction]:
            site.checkpoint()
            for node in site.cluster.nodes.values():
                for replica in node.replicas.values():
                    if replica.applier.keyspace.engine.on_disk:
                        replica.applier.keyspace.engine.reader.note_wait()
            for command in commands:
                ordered = sorted if command[0] == "KEYS" else lambda reply: reply
                assert ordered(client.call(*command)) == ordered(expected.call(*command)), command
            site.run(60)
            assert not SlowStore.waits, commands


@checks(raft_rules.STALE_FETCH_DROPPED)
@pytest.mark.parametrize("change", ["write", "checkpoint", "flush"])
def test_fetched_value_never_replaces_a_newer_one(site: Site, change: str) -> None:
    """The key changes after a thread has read it, and before the node hears of that."""
    reader, writer = site.client(), site.client()
    key, _ = fill(writer, 2)
    site.checkpoint()
    site.cluster.stalled = True
    reader.post("GET", key)
    site.run(20)
    site.cluster.read()
    late, site.cluster.results, site.cluster.stalled = site.cluster.results, [], False
    assert late
    assert writer.call(*(("FLUSHALL",) if change == "flush" else ("SET", key, "new"))) == "OK"
    if change == "checkpoint":
        site.checkpoint()
    site.cluster.results += late
    value = None if change == "flush" else "new"
    assert (reader.next(), writer.call("GET", key)) == (value, value)


def test_request_may_lack_more_than_can_be_kept() -> None:
    """Neither the cache nor what is kept for it exceeds its limit afterwards."""
    with Site(engine_memory_bytes=64 * 1024) as site:
        client = site.client()
        keys = fill(client, 3000)
        site.checkpoint()
        values = list(map(str, range(3000)))
        assert (client.call("MGET", *keys), SlowStore.waits) == (values, 0)
        site.node.prefetcher.bytes_max = 10_000
        assert client.call("MGET", *keys) == values
        assert site.node.replicas[1].applier.keyspace.engine.cached_bytes()[Cached.KEYS] <= 64 * 1024
        assert client.call("DEL", *keys) == 3000
        assert site.node.prefetcher.bytes == 0


def test_followers_fetch_before_an_entry_is_committed() -> None:
    """On a cold store the fetch runs beside the sync of the log."""
    with Site(3) as site:
        cluster = site.cluster
        leader = cluster.leader(1)
        client = site.client(leader)
        keys = fill(client, 3)
        site.checkpoint()
        for node in cluster.nodes.values():
            node.prefetcher.fetched = 0
        assert client.call("INCR", keys[0]) == 1
        site.run(60)
        followers = [node for number, node in cluster.nodes.items() if number != leader]
        cluster.stalled, committed = True, cluster.nodes[leader].replicas[1].raft.commit_index
        client.sock.sendall(request("INCR", keys[1]))
        site.reactors[leader].cycle()
        assert cluster.catch(100, lambda: any(node.prefetcher.oldest_unfinished() for node in followers))
        assert [node.replicas[1].raft.commit_index for node in followers] == [committed] * 2
        cluster.stalled = False
        assert client.next() == 2
        site.run(60)
        assert [node.prefetcher.fetched for node in followers] == [2, 2]


@pytest.mark.slow
def test_many_keys_expire_in_small_entries_without_waits() -> None:
    """Also when the first deadlines of many slots were removed before."""
    with Site(3) as site:
        client = site.client()
        keys = [f"key{number}" for number in range(900)]
        for command in (("SET", "v", "PX", 2000), ("PERSIST",)):
            client.send(b"".join(request(command[0], key, *map(str, command[1:])) for key in keys))
            assert all(client.next() for _ in keys)
            keys = keys[:300]
        site.checkpoint()
        replica = site.node.replicas[1]
        index, count = replica.applier.applied_index, replica.applier.keyspace.expiring_count
        site.run(2400)
        assert not SlowStore.waits
        assert replica.applier.applied_index - index >= count / EXPIRE_KEYS_ON_DISK > 1
        assert client.call("DBSIZE") == 300


def test_followers_load_expiring_keys_before_their_entries_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the entries after each expiry, and the reads that need them, would wait for the disk."""
    with Site(3) as site:
        client, count, delays = site.client(), 500, []
        lives_ms = [2000 + 200 * (number // 50) for number in range(count)]
        client.send(
            b"".join(request("SET", f"key{at}", "v", "PX", str(ms)) for at, ms in enumerate(lives_ms))
        )
        assert all(client.next() for _ in range(count))
        site.checkpoint()
        resume = ReplicaPrefetch._resume_apply
        monkeypatch.setattr(
            ReplicaPrefetch, "_resume_apply", lambda each: delays.append(each) or resume(each)
        )
        site.run(4500)
        assert client.call("DBSIZE") == 0
        assert 0 < len(delays) < 30  # Only the first entry waits.  All ten would take over 100 fetches.


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl"])
@pytest.mark.parametrize("expiring", [40, 400])
def test_eviction_does_not_wait_for_the_disk(policy: str, expiring: int) -> None:
    """Neither for the sample, nor for the expiry times or the sizes of its keys."""
    with Site(maxmemory_policy=policy) as site:
        client = site.client()
        options = [("EX", "9999") if number < expiring else () for number in range(2000)]
        client.send(b"".join(request("SET", f"key{at}", "v" * 500, *more) for at, more in enumerate(options)))
        assert all(client.next() == "OK" for _ in options)
        site.checkpoint()
        assert client.call("CONFIG", "SET", "maxmemory", 1) == "OK"
        site.run(1000)
        assert client.call("DBSIZE") == (2000 - expiring if policy.startswith("volatile") else 0)
        assert not SlowStore.waits


def test_pipeline_of_cold_writes_does_not_hold_up_its_group(site: Site) -> None:
    """It enters the log when its keys are cached."""
    cold, warm = site.client(), site.client()
    keys = fill(cold, 100)
    site.checkpoint()
    assert warm.call("GET", keys[0]) == "0"
    site.run(1000)  # the store is not known to be cold any more
    site.cluster.stalled = True
    cold.send(b"".join(request("INCR", key) for key in keys[1:]))
    assert [warm.call("INCR", keys[0]), warm.call("GET", keys[0]), cold.read()] == [1, "1", b""]
    site.cluster.stalled = False
    assert [cold.next() for _ in keys[1:]] == list(range(2, 101))
    assert not SlowStore.waits


def test_small_cold_reads_share_a_task_and_leave_cached_ones_out(site: Site) -> None:
    warm, *cold = clients = [site.client() for _ in range(8)]
    keys = fill(warm, len(clients))
    site.checkpoint()
    assert all(each.call("GET", keys[0]) == "0" for each in clients)
    site.cluster.stalled = True
    for client, key in zip(clients, keys, strict=True):
        client.sock.sendall(request("GET", key))
    assert warm.next() == "0"
    assert site.node.gateways[1].read_queue.slow == 1
    site.cluster.stalled = False
    assert [client.next() for client in cold] == list("1234567")
    assert (SlowStore.waits, site.node.prefetcher.bytes) == (0, 0)


def test_only_the_long_cold_pipeline_of_a_bundle_waits_outside_the_log(site: Site) -> None:
    cold, *warm = clients = [site.client() for _ in range(3)]
    keys = fill(cold, 100)
    site.checkpoint()
    assert all(each.call("GET", keys[0]) == "0" for each in clients)
    site.cluster.stalled = True
    cold.sock.sendall(b"".join(request("INCR", key) for key in keys[1:]))
    for each in warm:
        each.sock.sendall(request("INCR", keys[0]))
    assert sorted(each.next() for each in warm) == [1, 2]
    site.cluster.stalled = False
    assert [cold.next() for _ in keys[1:]] == list(range(2, 101))
    assert "cmdstat_incr:calls=101," in cold.call("INFO", "commandstats")


def test_threads_read_at_once_and_report_in_the_callers_thread() -> None:
    """An OSError goes to the job's callback."""
    meeting, errors = threading.Barrier(3, timeout=30), []
    with closing(ReadThreads()) as threads:
        for job in (meeting.wait, meeting.wait, meeting.wait, partial(os.stat, "")):
            threads.submit(job, errors.append)
        while len(errors) < 4:
            readable = select.poll()  # `select` takes no descriptor above 1023
            readable.register(threads, select.POLLIN)
            assert readable.poll(30_000)
            threads.take_done()
    assert [type(error) for error in errors if error is not None] == [FileNotFoundError]


def test_store_that_cannot_tell_is_left_to_threads_after_slow_reads() -> None:
    """For so long that the node waits for a small part of its time."""
    now_ms = 0.0

    class Sluggish(MemoryStore):
        def get(self, key):
            nonlocal now_ms
            now_ms += 2
            return super().get(key)

    reader = StoreReader(Sluggish({b"key": b"value"}))
    reader.fetcher = Prefetcher(None, Scheduler(lambda: now_ms))
    read = partial(reader.read_now, partial(reader.get, b"key"))
    assert read() == b"value"
    reader.get(b"key")
    now_ms += 2 * COLD_FACTOR - 3
    with pytest.raises(NotCachedError):
        read()
    now_ms += 3
    assert read() == b"value"


def test_writes_go_between_the_entries_of_an_expiry(site: Site) -> None:
    """One small entry is under way at a time, so those of an expiry must not follow each other at once."""
    client, gateway = site.client(), site.node.gateways[1]
    client.send(b"".join(request("SET", f"{{b}}{number}", "v", "PX", "500") for number in range(900)))
    assert all(client.next() for _ in range(900))
    keyspace = gateway.replica.applier.keyspace
    assert site.cluster.catch(1000, lambda: keyspace.key_count < 900)
    write = site.cluster.ask(1, [b"SET", b"{b}", b"v"], write=True)
    assert site.cluster.catch(100, lambda: write.replies is not None)
    assert keyspace.key_count > 500


def test_threads_get_only_what_the_page_cache_lacks() -> None:
    """The rest of the batch is kept meanwhile, and not read again."""
    keys, asked = [b"%03d" % number for number in range(200)], []

    class PartlyCached(SlowStore):
        def get_many(self, keys, *, wait=True):
            asked.extend(keys)
            return super().get_many(keys, wait=wait or b"100" not in keys)

    now_ms = 1.0
    reader = StoreReader(PartlyCached({key: key for key in keys}))
    with closing(Worker(threaded=False)) as worker:
        prefetcher = reader.fetcher = Prefetcher(worker, Scheduler(lambda: now_ms))
        read = partial(reader.read_or_fetch, partial(reader.get_many, keys))
        assert read() is None
        while worker.step():
            worker.take_done()
    assert read() == keys
    assert len(asked) - len(keys) == prefetcher.fetched == CHUNK_KEYS_MAX
    now_ms += KEPT_MS
    prefetcher.scheduler.tick()
    assert not prefetcher.bytes


def test_read_that_met_an_expired_key_does_not_wait_for_the_disk() -> None:
    """After the key's removal it is a read like any other: KEYS is made in slices."""
    with Site(active_expire=False) as site:
        client = site.client()
        keys = fill(client, 50)
        client.call("SET", "{b}short-lived", "v", "PX", 10)
        site.checkpoint()
        assert sorted(client.call("KEYS", "*")) == sorted(keys)
        assert not SlowStore.waits


@pytest.mark.parametrize("kind", ["scan", "groups", "script"])
def test_reads_alone_do_not_grow_the_cache_beyond_its_limit(monkeypatch, kind: str) -> None:
    """The page cache has all, so no request waits for threads; and no entry is applied."""
    for name in ("get_many", "read_pages"):
        read = getattr(SlowStore, name)
        monkeypatch.setattr(SlowStore, name, lambda store, wanted, read=read, **_: read(store, wanted))
    limit = 64 * 1024
    with Site(engine_memory_bytes=limit) as site:
        client = site.client()
        keys = [f"{{b}}{number}" for number in range(100)]
        client.call("MSET", *[word for key in keys for word in (key, "v" * 1000)])
        site.checkpoint()
        engine = site.node.replicas[1].applier.keyspace.engine
        cursor = 0
        for key in keys:
            if kind == "scan":
                cursor, _ = client.call("SCAN", cursor, "COUNT", 2, "TYPE", "string")
            elif kind == "groups":
                assert client.call("EXISTS", key, "{a}", "{c}") == 1
            else:
                assert client.call("EVAL_RO", "return redis.call('strlen', KEYS[1])", 1, key) == 1000
        assert engine.cached_bytes()[Cached.KEYS] <= limit


MANY = LONG_READ_KEYS + 200
LONG = "x" * (FLAT_BYTES_MAX + 1)


def begin_slices(site: Site, client, *words) -> None:
    """Send a read of many cold keys, and let its first slice wait for the threads."""
    site.checkpoint()
    site.cluster.stalled = True
    client.post(*words)
    site.run(60)
    assert site.node.replicas[1].applier.keyspace.readers
    assert site.cluster.jobs


def write_meanwhile(site: Site, client, *commands) -> None:
    """Execute commands, while the threads do not read for what waits already."""
    held, site.cluster.jobs, site.cluster.stalled = site.cluster.jobs, [], False
    for command in commands:
        assert not isinstance(client.call(*command), Exception), command
    site.cluster.jobs += held


@checks(raft_rules.LONG_READ_IS_ATOMIC)
@pytest.mark.parametrize("name", ["MGET", "EXISTS"])
def test_many_cold_keys_are_read_in_slices_as_of_one_moment(site: Site, name: str) -> None:
    """Whatever is written meanwhile, in C or by handlers."""
    reader, writer = site.client(), site.client()
    keys = fill(writer, MANY)
    writer.call("SET", keys[700], "text", "EX", 1000)
    writer.call("HSET", "{b}hash", "field", 1)
    writer.call("APPEND", "{b}long", "x")
    writer.call("APPEND", "{b}long", LONG)
    keys[900:900] = ["{b}missing", "{b}hash", "{b}long", keys[0], keys[-1]]
    expected = writer.call(name, *keys)
    keyspace = site.node.replicas[1].applier.keyspace
    hits, misses = keyspace.hits, keyspace.misses
    begin_slices(site, reader, name, *keys)
    assert sum(len(job.__self__.keys) for job, _done in site.cluster.jobs) <= SLICE_KEYS
    write_meanwhile(
        site,
        writer,
        ("MSET", keys[0], "new", keys[-1], "new", "{b}missing", "new"),
        ("DEL", keys[600], keys[601]),
        ("INCR", keys[800]),
        ("INCR", keys[800]),
        ("RENAME", keys[801], keys[700]),
        ("SET", "{b}hash", "new"),
    )
    assert reader.next() == expected
    assert (keyspace.hits - hits, keyspace.misses - misses) == (len(keys) - 1, 1)
    assert (keyspace.readers, site.node.prefetcher.bytes) == ([], 0)


@pytest.mark.parametrize("change", ["flush", "long string"])
def test_read_of_many_keys_starts_again_if_its_moment_is_gone(site: Site, change: str) -> None:
    reader, writer = site.client(), site.client()
    keys = fill(writer, MANY)
    writer.call("APPEND", keys[-1], LONG)
    begin_slices(site, reader, "MGET", *keys)
    last = ("FLUSHALL",) if change == "flush" else ("SETRANGE", keys[-1], 0, "new")
    write_meanwhile(site, writer, ("SET", keys[0], "new"), last)
    assert reader.next() == writer.call("MGET", *keys)


@pytest.mark.parametrize("is_removed", [False, True])
def test_read_of_many_keys_shows_no_expired_one(is_removed: bool) -> None:
    """Also if another command removes it meanwhile; and the node never waits for its disk."""
    with Site(active_expire=False) as site:
        reader, writer = site.client(), site.client()
        keys = fill(writer, MANY)
        writer.call("PEXPIRE", keys[300], 50)
        begin_slices(site, reader, "MGET", *keys)
        write_meanwhile(site, writer, *[("DEL", keys[300])] * is_removed)
        assert reader.next() == [None if at == 300 else str(at) for at in range(MANY)]
        assert not SlowStore.waits


def test_task_that_is_canceled_after_a_snapshot_leaves_the_old_engine_alone(site: Site) -> None:
    (key,) = fill(site.client(), 1)
    site.checkpoint()
    site.cluster.stalled = True
    node, replica = site.node, site.node.replicas[1]
    prefetch, old = node.gateways[1].prefetch, replica.applier
    read = partial(replica.preload, request("GET", key), None, 1)
    task = node.context.scheduler.spawn(prefetch.read_in_task, read)
    assert not task.has_ended
    replica.applier, _header = node.hosted._loader.storage.open(replica.group, replica.raft.log)
    with patch.object(type(old.disk), "trim_cache") as trim_cache:
        task.cancel()
    replica.applier = old
    assert not trim_cache.called
