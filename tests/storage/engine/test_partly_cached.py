"""Commands in C on collections that are cached in part, held against their handlers."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.replica.state import execute
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.replica.state.preload import preload
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine import disk_engine, member_cache, member_loader
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.interface import Cached
from redraft.storage.engine.store_format import SLOT_BYTES
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores.disk_store import StoreCorruptionError
from redraft.topology.slots import SLOTS
from tests.support.campaign import seeds
from tests.support.commands.oracle import requests_of
from tests.support.storage import twins
from tests.support.storage.engines import ask, continue_checkpoint
from tests.support.storage.python_engines import PythonDiskEngine, PythonHashEngine

FIELD_FORMS = (
    "HSETEX K PX 900/30 FIELDS 1_M_V/2_M_V_M_V", "HPEXPIRE K 40/700 FIELDS 1_M/3_M_M_M",
    "HGETEX K PX 500 FIELDS 2 M M", "HPTTL K FIELDS 2 M M",
)  # fmt: skip


class CountingStore(MemoryStore):
    """Counts the calls that read members, and the rows that they return."""

    def __init__(self) -> None:
        super().__init__()
        self.counts = Counter()
        self.is_damaged = False

    def _count(self, keys, rows):
        if any(key[SLOT_BYTES : SLOT_BYTES + 1] == b"m" for key in keys):
            if self.is_damaged:
                raise StoreCorruptionError("damaged")
            self.counts.update(calls=1, rows=rows)

    def get(self, key):
        self._count([key], 1)
        return super().get(key)

    def get_many(self, keys, *, wait=True):
        self._count(keys, len(keys))
        return super().get_many(keys, wait=wait)

    def range(self, low, high, *, reverse=False):
        for row in super().range(low, high, reverse=reverse):
            self._count([low], 1)
            yield row


def uncache(engine):
    engine.checkpoint_now(b"")
    for kind in Cached:
        engine.evict(kind, 0)


@pytest.mark.parametrize("seed", seeds(12, 600))
def test_commands_on_parts_equal_their_handlers(seed, monkeypatch):
    """In replies, budgets, events and stored data, with evictions and checkpoints at random moments."""
    print("seed", seed)
    rng = Random(seed)
    monkeypatch.setattr(member_cache, "READ_AHEAD_MIN", rng.choice((1, 2, 8)))
    monkeypatch.setattr(member_cache, "READ_AHEAD_MAX", rng.choice((2, 5, 256)))
    monkeypatch.setattr(member_cache, "CACHED_RANGE_MAX", rng.choice((3, 40, 1000, 1000)))
    monkeypatch.setattr(member_loader, "MISSES_MIN", rng.choice((5, 1000, 1000)))
    monkeypatch.setattr(member_loader, "STEP_NAMES_MAX", rng.choice((3, 50)))
    monkeypatch.setattr(disk_engine, "LAZY_COPY_BYTES_MIN", rng.choice((100, 1 << 20)))
    if seed % 3 == 0:
        monkeypatch.setitem(twins.WRITES, "hash", twins.WRITES["hash"] + FIELD_FORMS)
    engines = [kind(MemoryStore()) for kind in (DiskEngine, PythonDiskEngine)]
    sides = [Context(Keyspace(engine, twins.SLOTS)) for engine in (*engines, PythonHashEngine())]
    kind = ("hash", "list", "set", "zset", "stream", "stream", "names")[seed % 7]
    commands, settings, step = twins.Commands(rng, [kind]), twins.random_settings(rng), 0
    version = rng.choice((semantics.OLDEST, semantics.NEWEST, semantics.NEWEST))
    if rng.randrange(2):  # Nothing is packed, so that short collections have members too.
        sizes = [
            name for name in settings._fields if name.endswith(("_entries", "_size")) and "node" not in name
        ]
        settings = settings._replace(**dict.fromkeys(sizes, 1))
    for ctx in sides if version == semantics.NEWEST and not rng.randrange(3) else ():
        settings = settings._replace(event_classes="g$lshzxetn")
        ctx.keyspace.changes = ChangeRecorder(ctx.keyspace)
    for index in range(1, 120):
        write, commands.now_ms = rng.randrange(4) > 0, 1000 + index
        requests = [
            commands.request(write=write) if rng.randrange(12) else commands.transaction(index, write=write)
            for _ in range(rng.choice((1, 2, 10)))
        ]
        if write and not rng.randrange(10):
            requests.insert(0, twins.random_write_set(rng, index, 1000 + index, sides[-1].keyspace))
        data, results, steps_left = b"".join(requests), [], rng.choice((1 << 30,) * 9 + (3,))
        for ctx in sides:
            ctx.keyspace.settings = settings
        if rng.randrange(2):
            preload(sides[0].keyspace, data, index if write else None)
        for ctx in sides:
            ctx.keyspace.index = index
            ctx.begin(now_ms=1000 + index, write=write, seed=index, version=version)
            ctx.keyspace.budget.steps_left = steps_left
            results.append(twins.execute(ctx, data, [(len(requests), 2)]))
        assert results[0] == results[1] == results[2], requests
        steps = rng.choice((0, 0, 1, 1, 3))
        for engine in engines:
            for each in range(step, step + steps):
                continue_checkpoint(engine, each)
            engine.evict(Cached.COLLECTIONS, 0)
            engine.trim_cache()
        step += steps
        if not rng.randrange(4):
            engines[0].evict(rng.choice(list(Cached)), rng.choice((0, 2000)))
            engines[0].limit_member_cache(rng.choice((0, 3000, 1 << 20, 1 << 25)))
    assert (
        twins.contents(engines[0]) == twins.contents(engines[1]) == twins.contents(sides[-1].keyspace.engine)
    )


@pytest.fixture
def ctx(monkeypatch):
    """Return a context with an uncached collection of 300 members of each type."""
    monkeypatch.setattr(member_loader, "MISSES_MIN", 1000)
    made = Context(Keyspace(DiskEngine(CountingStore()), range(SLOTS)))
    made.begin(now_ms=1, write=True)
    long = "x" * 70
    ask(made, f"HSET h f# {long}|RPUSH l {long}#|SADD s m#|ZADD z # m#|XADD x #-1 f v|HSET v f# {long}", 300)
    ask(made, "XGROUP CREATE x g 0|XREADGROUP GROUP g c COUNT 5 STREAMS x >|HPEXPIRE v 999 FIELDS 1 f1")
    uncache(made.keyspace.engine)
    made.keyspace.engine.store.counts.clear()
    return made


ROWS_OF_COMMANDS = {
    "HLEN h|LLEN l|SCARD s|ZCARD z|XLEN x|LPUSH l e|RPUSHX l e|XADD x 400-1 f v": 0,
    "HGET h f7|HSET h f8 v new v|HINCRBY h n 1|HDEL h f9 none|HMGET h f1 f2": 8,
    "HGETALL h": 300,
    "HPEXPIRE v 50 FIELDS 1 f2|HPTTL v FIELDS 1 f1": 8,
    "LRANGE l 0 9|LRANGE l -10 -1|LINDEX l 100|LSET l 200 e": 22,
    "RPOPLPUSH l l|LPOP l 3|BRPOP l 0": 16,
    "LPUSH l e|LTRIM l 0 299": 8,
    "SISMEMBER s m7|SADD s new|SREM s m8": 3,
    "ZINCRBY z 1 m7|ZADD z 5 new|ZREM z m8|ZSCORE z m9": 4,
    "ZREVRANGE z 0 9 WITHSCORES|ZPOPMIN z|ZRANGEBYSCORE z 100 +inf LIMIT 0 10": 30,
    "ZREVRANK z m295|ZCOUNT z 10 19|ZREMRANGEBYSCORE z 50 59": 26,
    "XADD x MAXLEN 300 400-1 f v|XREVRANGE x + - COUNT 10": 24,
    "XREADGROUP GROUP g c COUNT 2 STREAMS x >|XACK x g 1-1|XAUTOCLAIM x g c 999 0": 25,
}


@pytest.mark.parametrize(("script", "rows_max"), ROWS_OF_COMMANDS.items())
def test_a_command_runs_once_and_reads_only_what_it_needs(ctx, monkeypatch, script, rows_max):
    """No handler runs, and all reads of the store happen before the batch."""
    counts, requests = ctx.keyspace.engine.store.counts, requests_of(script)
    monkeypatch.setattr(execute, "_execute", None)
    assert preload(ctx.keyspace, b"".join(map(encode_request, requests)), 1)
    assert counts["rows"] <= rows_max
    counts.clear()
    assert not any(reply.startswith(b"-") for reply in ask(ctx, script))
    assert not counts


def test_pops_of_one_batch_are_fetched_together(ctx):
    store = ctx.keyspace.engine.store
    pages = []
    read_pages = store.read_pages
    store.read_pages = lambda requests, **options: pages.extend(requests) or read_pages(requests, **options)
    assert preload(ctx.keyspace, encode_request([b"LPOP", b"l"]) * 200, 1)
    assert [page.rows_max for page in pages] == [200]


def test_a_move_to_an_absent_key_is_fetched_too(ctx):
    counts = ctx.keyspace.engine.store.counts
    ask(ctx, "LLEN l|SET {new}other v")
    uncache(ctx.keyspace.engine)
    ask(ctx, "LLEN l")
    assert preload(ctx.keyspace, encode_request([b"RPOPLPUSH", b"l", b"new"]), 1)
    counts.clear()
    ask(ctx, "RPOPLPUSH l new")
    assert not counts


def test_appends_that_nobody_reads_are_not_cached(ctx):
    ask(ctx, "RPUSH l e|XADD x 999-# f v", 1000)
    assert ctx.keyspace.engine.cached_bytes()[Cached.MEMBERS] < 2000


def test_pages_grow_while_they_pass_over_deleted_members(ctx, monkeypatch):
    engine, pages = ctx.keyspace.engine, []
    ask(ctx, "ZADD z -1 d#", 5000)
    uncache(engine)
    ask(ctx, "ZREMRANGEBYSCORE z -1 -1")
    engine.evict(Cached.MEMBERS, 0)
    engine.limit_member_cache(100_000)
    fetch_pages = engine.fetch_pages
    monkeypatch.setattr(engine, "fetch_pages", lambda wanted: pages.append(wanted) or fetch_pages(wanted))
    assert ask(ctx, "ZRANGE z 0 0") == [b"*1\r\n$2\r\nm0\r\n"]
    assert 0 < len(pages) < 12


def test_eviction_takes_turns(ctx):
    """No collection is always the first to go."""
    engine, counts = ctx.keyspace.engine, ctx.keyspace.engine.store.counts
    ask(ctx, f"HSET h# f {'x' * 100}", 100)
    uncache(engine)
    engine.limit_member_cache(20_000)
    for hot in range(100):
        ask(ctx, "HGET h# f", 100)
        counts.clear()
        ask(ctx, f"HGET h{hot} f|SISMEMBER s {hot}-#", 10)
        assert counts["rows"] <= 12


def test_a_dry_run_changes_nothing(ctx):
    keyspace, dumps = ctx.keyspace, "DUMP l|DUMP h|DUMP z|DUMP x|PTTL s|EXISTS new"
    before = keyspace.counts, keyspace.collections_made, ask(ctx, dumps)
    script = "LPOP l 299|RPOPLPUSH l new|DEL h|HSET h f v|ZPOPMAX z 300|XTRIM x MAXLEN 0|EXPIRE s 1"
    preload(ctx.keyspace, b"".join(map(encode_request, requests_of(script))), 1)
    assert keyspace.engine.cached_bytes()[Cached.MEMBERS]
    assert not keyspace.engine.dirty_bytes
    assert (keyspace.counts, keyspace.collections_made, ask(ctx, dumps)) == before


@pytest.mark.parametrize("script", [each for each, rows in ROWS_OF_COMMANDS.items() if rows])
def test_damage_is_raised_from_every_load(ctx, script):
    ctx.keyspace.engine.store.is_damaged = True
    with pytest.raises(StoreCorruptionError):
        ask(ctx, script)


def test_member_cache_stays_within_its_limit(ctx):
    engine = ctx.keyspace.engine
    engine.limit_member_cache(5000)
    ask(ctx, "HGET h f#|SISMEMBER s none#|LINDEX l #", 300)
    assert 0 < engine.cached_bytes()[Cached.MEMBERS] < 6000
