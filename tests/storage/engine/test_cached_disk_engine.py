"""The engine on disk with its cache in C, compared with its twin in Python and with the engine in memory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.accel.table import use_malloc
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine import member_loader
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Cached
from redraft.storage.engine.memtable import ITEM_OVERHEAD_BYTES
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.storage.stores.btree import BTreeStore
from redraft.storage.stores.disk_store import StoreCorruptionError
from redraft.topology.slots import SLOTS
from tests.support.campaign import seeds
from tests.support.commands.executors import NOTHING
from tests.support.commands.oracle import requests_of
from tests.support.storage import twins
from tests.support.storage.engines import ask, continue_checkpoint, write_checkpoint
from tests.support.storage.python_engines import PythonDiskEngine

MEMORY_BYTES = 100_000


def reopen(ctx: Context, kind: str, path: Path) -> None:
    """Write a checkpoint and restart, with an empty cache."""
    before, engine = ctx.keyspace, ctx.keyspace.engine
    write_checkpoint(engine)
    engine.close()
    ctx.keyspace = Keyspace(type(engine)(registry.opener(kind)(path), engine.memtable_bytes_max), twins.SLOTS)
    assert ctx.keyspace.counts == before.counts
    for name in ("collections_made", "modified", "recent_writes"):
        setattr(ctx.keyspace, name, getattr(before, name))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(10, 100))
def test_cached_engine_equals_the_others(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In replies, counts, deadlines and stored data, with evictions, loads, checkpoints and restarts."""
    print("seed", seed)
    rng = Random(seed)
    monkeypatch.setattr(member_loader, "MISSES_MIN", 2)
    monkeypatch.setattr(member_loader, "NAMES_PER_MISS", 1000)
    monkeypatch.setattr(member_loader, "STEP_NAMES_MAX", rng.choice((3, 50)))
    kind, memory_bytes = rng.choice(list(registry.STORES)), rng.choice((100, 4000, 30_000, 1 << 20))
    engines = [
        made(registry.opener(kind)(tmp_path / made.__name__), memory_bytes)
        for made in (DiskEngine, PythonDiskEngine)
    ]
    cached, twin, in_memory = sides = [
        Context(Keyspace(engine, twins.SLOTS)) for engine in (*engines, HashEngine())
    ]
    commands, version, step = twins.Commands(rng), rng.choice((semantics.OLDEST, semantics.NEWEST)), 0
    for index in range(1, 100):
        write = rng.randrange(5) > 0
        requests = [commands.request(write=write) for _ in range(rng.choice((1, 2, 10)))]
        if write and not rng.randrange(4):
            requests.insert(0, twins.random_write_set(rng, index, 1000 + index))
        if write and not rng.randrange(40):
            requests.append(encode_request([b"FLUSHALL"]))
        results = []
        for ctx in sides:
            ctx.keyspace.index = index
            ctx.begin(now_ms=1000 + index, write=write, seed=index, version=version)
            results.append(
                (twins.execute(ctx, b"".join(requests), [(len(requests), 2)]), ctx.keyspace.modified)
            )
        assert results[0] == results[1] == results[2], requests
        if not rng.randrange(8):
            use_malloc(rng.random() < 0.5)  # blocks of both allocators are in one tree
            for engine in (cached.keyspace.engine, twin.keyspace.engine):
                engine.limit_caches(rng.choice((100, 4000, 30_000, 1 << 20)))
                engine.evict(rng.choice(list(Cached)), rng.choice((0, 2000)))
        if not rng.randrange(6):
            continue_checkpoint(cached.keyspace.engine, step)
            continue_checkpoint(twin.keyspace.engine, step)
            step += 1
        elif not step % 3 and not rng.randrange(12):
            reopen(cached, kind, tmp_path / "DiskEngine")
    use_malloc(False)
    expected = twins.contents(in_memory.keyspace.engine)
    for ctx in (cached, twin):
        with closing(ctx.keyspace.engine) as engine:
            assert twins.contents(engine) == expected
            for rest in range(step % 3, 6):
                continue_checkpoint(engine, rest)
            assert twins.read_to_end(engine, engine.open_read_view()) == expected


class CountingStore(BTreeStore):
    """Counts the keys that are read, and finds some of them damaged."""

    reads = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        if key.endswith(b"damaged"):
            raise StoreCorruptionError("damaged")
        return super().get(key)


@pytest.fixture
def ctx(tmp_path: Path) -> Iterator[Context]:
    with closing(DiskEngine(CountingStore(tmp_path), MEMORY_BYTES)) as engine:
        made = Context(Keyspace(engine, range(SLOTS), NOTHING))
        made.begin(now_ms=1, write=True)
        yield made


def test_memtable_counts_a_key_once(ctx: Context) -> None:
    """Whether C or a handler writes it; a key that never existed needs no deletion."""
    ask(ctx, "SET a 1|APPEND a 2|INCR b|DEL a|DEL none|SET a 1")
    assert ctx.keyspace.engine.dirty_bytes == 2 * ITEM_OVERHEAD_BYTES + len(b"ab$1\r\n1\r\n:1\r\n")


def test_store_is_not_read_while_all_keys_are_cached(ctx: Context) -> None:
    """Not for new or missing keys either, and not after a checkpoint."""
    engine = ctx.keyspace.engine
    before = engine.store.reads
    ask(ctx, "SET {a}# v", 100)
    write_checkpoint(engine)
    ask(ctx, "GET {a}#|SET {a}# w", 200)
    assert engine.store.reads == before


def test_cache_stays_within_its_limits(ctx: Context) -> None:
    """Also within one batch of reads; what was evicted is read from the store."""
    engine, value = ctx.keyspace.engine, "v" * 1000
    ask(ctx, f"SET k# {value}|HSET h# f {value}", 500)
    write_checkpoint(engine)
    assert set(ask(ctx, "GET k#|HGET h# f", 500)) == {b"$1000\r\n%b\r\n" % value.encode()}
    assert max(engine.table.cache_bytes()) < MEMORY_BYTES + 2 * len(value)
    ask(ctx, "DEL k# h#", 500)
    assert engine.table.cache_bytes()[1:3] == (0, 0)


@pytest.mark.parametrize(("size", "is_loaded"), [(700, True), (2000, False)])
def test_evicted_collection_is_loaded_if_it_fits(ctx: Context, size: int, *, is_loaded: bool) -> None:
    """Only when it is used often; it keeps what is written during the load."""
    engine, place = ctx.keyspace.engine, (key_slot(b"list"), 1)
    ask(ctx, "RPUSH list #", size)
    write_checkpoint(engine)
    assert engine.table.evict_members(0)
    ask(ctx, "LLEN list", 20)
    assert not engine.is_cached(*place)
    ask(ctx, "LPOP list|RPUSH list new#", 300)
    assert engine.is_cached(*place) == is_loaded
    expected = [b"%d" % number for number in range(300, size)] + [b"new%d" % number for number in range(300)]
    assert engine.members(*place).columns()[1] == expected
    write_checkpoint(engine)
    assert engine.table.evict_members(0)
    assert engine.members(*place).columns()[1] == expected


@pytest.mark.parametrize("command", ["GET", "STRLEN", "MGET {a}1", "DEL {a}1", "MSET {a}1 v"])
def test_damage_is_raised_through_the_cache(ctx: Context, command: str) -> None:
    """It is no reply and no missing key, and nothing is written."""
    ask(ctx, "SET {a}# v", 2000)
    write_checkpoint(ctx.keyspace.engine)
    (words,) = requests_of(command + " {a}damaged" + " v" * command.startswith("MSET"))
    with pytest.raises(StoreCorruptionError):
        execute_batch(ctx, encode_request(words), [(1, 2)])
    assert not ctx.keyspace.engine.dirty_bytes


def test_slots_that_are_cached_whole_are_scanned_without_the_store(tmp_path: Path) -> None:
    """Their pages are those that the store gives."""
    with closing(DiskEngine(BTreeStore(tmp_path))) as engine:
        for number in range(50):
            engine.put(number % 3, b"%d" % number, b"$%d" % number)
        write_checkpoint(engine)
        scans = [(range(5), start, limit) for start in (0, 1 << 31, 1 << 32) for limit in (1, 17, 20, 99)]
        reader, engine.reader = engine.reader, None
        cached = [engine.scan_slots(*each) for each in scans]
        engine.reader = reader
        engine.evict(Cached.KEYS, 0)
        assert cached == [engine.scan_slots(*each) for each in scans]
