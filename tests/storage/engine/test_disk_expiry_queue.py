"""A disk engine removes the same expired keys as the engine in memory, and reads its store in batches."""

from __future__ import annotations

from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.preload import preload_expiry
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine import disk_expiry_queue
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Cached, Engine
from redraft.storage.engine.store_format import DEADLINES, HEADED_BYTES_MIN
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.campaign import seeds
from tests.support.storage.engines import continue_checkpoint, write_checkpoint
from tests.support.storage.python_engines import PythonDiskEngine

TAGS = [b"{%d}" % number for number in range(4)]
KEYS = [b"%b%d" % (tag, number) for tag in TAGS for number in range(12)]
TAG_SLOTS = sorted(map(key_slot, TAGS))
LONG = b"v" * HEADED_BYTES_MIN


def context_of(engine: Engine, counts: tuple[int, int, int] = (0, 0, 0)) -> Context:
    return Context(Keyspace(engine, range(SLOTS), counts))


def run(ctx: Context, now_ms: int, commands: list[list[bytes]]) -> object:
    ctx.keyspace.index = now_ms
    ctx.begin(now_ms=now_ms, write=True, seed=now_ms)
    return execute_batch(ctx, b"".join(map(encode_request, commands)), [(len(commands), 2)])


def expire(keyspace: Keyspace, now_ms: int, limit: int) -> int:
    """Apply an expiry entry as a replica does."""
    while keyspace.engine.on_disk and not preload_expiry(keyspace, now_ms, limit):
        pass
    return expire_due(keyspace, now_ms, limit)


def stored(keyspace: Keyspace) -> list[list[tuple[bytes, bytes]]]:
    return [list(keyspace.engine.items(slot)) for slot in TAG_SLOTS]


def random_command(rng: Random, now_ms: int, *, with_fields: bool) -> list[bytes]:
    key, at = rng.choice(KEYS), b"%d" % ((now_ms + rng.randrange(200)) // 10 * 10)
    commands = [
        *[[b"SET", key, rng.choice((b"v", LONG)), b"PXAT", at]] * 5,
        [b"PEXPIREAT", key, at],
        [b"PERSIST", key],
        [b"DEL", key],
        [b"RENAME", key, rng.choice(KEYS)],
        [b"HSET", key, b"f", LONG],
        *[[b"HSETEX", key, b"PXAT", at, b"FIELDS", b"1", rng.choice(TAGS), rng.choice((b"v", LONG))]]
        * (4 * with_fields),
    ]
    return rng.choice(commands) if rng.randrange(400) else [b"FLUSHALL"]


@pytest.mark.parametrize("kind", [DiskEngine, PythonDiskEngine])
@pytest.mark.parametrize("seed", seeds(4, 200))
def test_keys_expire_in_the_same_order_whatever_is_read_ahead(
    kind: type[DiskEngine], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With equal times, paused slots, times that no record has, evictions, checkpoints and restarts."""
    print("seed", seed)
    rng, step, with_fields = Random(seed), 0, seed % 2 == 1
    for name in ("FRONT_ITEMS_MAX", "RAISED_BOUNDS_MAX", "STALE_HEADS_MAX", "WINDOW_ITEMS_MAX"):
        monkeypatch.setattr(disk_expiry_queue, name, rng.choice((2, 3, 16)))
    memory, disk = context_of(HashEngine()), context_of(kind(MemoryStore(), rng.choice((500, 1 << 20))))
    paused: list[int] = []
    for now_ms in range(1000, 1500):
        engine, what = disk.keyspace.engine, rng.random()
        queue = engine.expiry_queue
        commands = [random_command(rng, now_ms, with_fields=with_fields) for _ in range(rng.randrange(3))]
        assert run(disk, now_ms, commands) == run(memory, now_ms, commands)
        if what < 0.2:
            limit = rng.choice((1, 3, 20))
            assert expire(disk.keyspace, now_ms, limit) == expire(memory.keyspace, now_ms, limit)
        elif what < 0.3:
            queue.soonest_keys(rng.randrange(20))
        elif what < 0.36:
            paused = rng.sample(TAG_SLOTS, rng.randrange(3))
        elif what < 0.38:
            queue.add(now_ms // 10 * 10 + 31, key_slot(key := rng.choice(KEYS)), key)
        elif what < 0.43:
            engine.evict(rng.choice(list(Cached)), 0)
        elif what < 0.45 and not step % 3 and not with_fields:
            write_checkpoint(engine)
            disk = context_of(kind(engine.store, engine.memtable_bytes_max), disk.keyspace.counts)
            disk.keyspace.collections_made = memory.keyspace.collections_made
        elif what < 0.7:
            continue_checkpoint(engine, step)
            step += 1
        for each in (disk, memory):
            each.keyspace.expiry_queue.pause_slots(paused)
        assert stored(disk.keyspace) == stored(memory.keyspace)
        assert disk.keyspace.counts == memory.keyspace.counts
        if (due_ms := memory.keyspace.next_deadline_ms()) is not None:
            assert disk.keyspace.engine.may_expire(due_ms)
    disk.keyspace.expiry_queue.pause_slots(())
    expire(disk.keyspace, 2000, 1000)
    engine = disk.keyspace.engine
    assert (engine.expiry_queue.bytes, engine.expiry_queue.bounds) == (0, {})
    assert not [row for slot in TAG_SLOTS for row in engine.iterate(slot, DEADLINES)]


@pytest.mark.parametrize("value", [b"v", LONG], ids=["short", "long"])
def test_expiry_seeks_once_for_many_keys_and_reads_no_long_value(
    value: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The keys of twenty slots take turns to expire, as sessions do."""
    engine, count = DiskEngine(MemoryStore()), 600
    ctx = context_of(engine)
    run(ctx, 1, [[b"SET", b"{%d}%d" % (n % 20, n), value, b"PXAT", b"%d" % (10 + n)] for n in range(count)])
    write_checkpoint(engine)
    for each in Cached:
        engine.evict(each, 0)
    assert engine.cached_bytes() == (0, 0, 0)
    seeks, batches = [], []
    iterate, get_many = engine.iterate, type(engine.reader).get_many
    monkeypatch.setattr(engine, "iterate", lambda *at, **how: seeks.append(at) or iterate(*at, **how))
    monkeypatch.setattr(
        type(engine.reader), "get_many", lambda *at: batches.append(get_many(*at)) or batches[-1]
    )
    monkeypatch.setattr(engine, "read_key", None)
    monkeypatch.setattr(ctx.keyspace.__class__, "discard", None)  # C must remove the keys.
    assert [expire(ctx.keyspace, 1000, 100) for _ in range(7)] == [100] * 6 + [0]
    assert len(seeks) <= count // 10
    assert list(map(len, filter(None, batches))) == [100] * 6
    assert max(len(read) for batch in batches for read in batch) < HEADED_BYTES_MIN
    assert ctx.keyspace.counts == (0, 0, 0)


def test_expiry_times_are_read_past_the_block_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    """A session store reads each of them once, and would fill the whole cache with them."""
    ctx = context_of(engine := DiskEngine(MemoryStore()))
    run(ctx, 1, [[b"SET", b"{%d}%d" % (n % 2, n), b"v", b"PXAT", b"%d" % (10 + n)] for n in range(100)])
    write_checkpoint(engine)
    requests, read_pages = [], MemoryStore.read_pages
    monkeypatch.setattr(MemoryStore, "read_pages", lambda *at: requests.extend(at[1]) or read_pages(*at))
    assert expire(ctx.keyspace, 1000, 100) == 100
    assert {each.is_bulk for each in requests} == {True}
    assert not engine.reader.in_bulk


def test_expiry_times_in_memory_are_counted_and_limited() -> None:
    """Beyond the limit, each slot keeps only one."""
    engine, count = DiskEngine(MemoryStore(), 4000), 500
    commands = [[b"SET", b"{%d}%d" % (n % 50, n), b"v", b"PXAT", b"%d" % (10 + n)] for n in range(count)]
    run(context_of(engine), 1, commands)
    queue = engine.expiry_queue
    assert queue.bytes_max < engine.cached_bytes()[Cached.MEMBERS] == queue.bytes < queue.bytes_max + 50 * 70


@pytest.mark.parametrize("size", [2, 150, 1000])
def test_dropped_collection_leaves_the_size_of_its_neighbors_in_the_cache(size: int) -> None:
    """Whether it is shorter or longer than the other collections of its slot."""
    ctx = context_of(engine := DiskEngine(MemoryStore()))
    fields = [word for number in range(1000) for word in (b"%d" % number, LONG)]
    run(ctx, 1, [[b"HSET", key, *fields[:200]] for key in KEYS[:2]])
    before = engine.cached_bytes()[Cached.COLLECTIONS]
    run(ctx, 2, [[b"HSET", KEYS[2], *fields[: 2 * size]]])
    assert engine.cached_bytes()[Cached.COLLECTIONS] > before > 0
    run(ctx, 3, [[b"UNLINK", KEYS[2]]])
    assert engine.cached_bytes()[Cached.COLLECTIONS] == before
