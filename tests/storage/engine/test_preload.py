"""Loading ahead, in C and in its twin: it changes no result, and leaves no key to be read from the store."""

from __future__ import annotations

from functools import partial
from random import Random

import pytest

from redraft.base.resp import CommandError, encode_request
from redraft.commands.context import Context
from redraft.commands.reply import bulk
from redraft.node.requests.prefetcher import KEPT_MS, Prefetch, Prefetcher
from redraft.node.runtime.scheduler import Scheduler
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_reads import decode_found, encode_lookup
from redraft.replica.state.preload import _Source, preload
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.disk_expiry_queue import DiskExpiryQueue
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Cached
from redraft.storage.engine.store_format import SLOT_BYTES
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.worker import Worker
from redraft.topology.slots import SLOTS
from tests.rules import checks, raft_rules
from tests.support.campaign import seeds
from tests.support.storage import twins
from tests.support.storage.engines import continue_checkpoint
from tests.support.storage.python_engines import PythonDiskEngine


class WatchedStore(MemoryStore):
    """Remembers the keys that were read by the node's thread, without members."""

    def __init__(self) -> None:
        super().__init__()
        self.waited_for: list[bytes] = []

    def get(self, key: bytes) -> bytes | None:
        if key[SLOT_BYTES : SLOT_BYTES + 1] == b"k":
            self.waited_for.append(key)
        return super().get(key)


@pytest.fixture
def unwatched_expiry_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    """`twins.execute` asks for the next key to expire, which a refused request may name by chance."""
    first = DiskExpiryQueue.first

    def unwatched(queue: DiskExpiryQueue) -> object:
        with monkeypatch.context() as patch:
            patch.setattr(WatchedStore, "get", MemoryStore.get)
            return first(queue)

    monkeypatch.setattr(DiskExpiryQueue, "first", unwatched)


def load(keyspace: Keyspace, requests: bytes, worker: Worker, seed: int | None) -> Prefetch:
    """Fetch until the requests lack nothing, as a node does."""
    reader = keyspace.engine.reader
    prefetch = Prefetch(reader.fetcher, reader)
    reader.note_wait()
    while True:
        try:
            reader.read_now(partial(preload, keyspace, requests, seed))
        except NotCachedError as missed:
            assert not prefetch.has_given_up
            reader.fetcher.scheduler.spawn(prefetch.fetch, missed)
            while worker.step():
                worker.take_done()
        else:
            return prefetch


@checks(raft_rules.DISK_WAIT_BLOCKS_NO_OTHERS)
@pytest.mark.usefixtures("unwatched_expiry_queue")
@pytest.mark.parametrize("seed", seeds(4, 200))
def test_preloaded_requests_equal_those_in_memory(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    """In replies and contents, with evictions and checkpoints between them."""
    print("seed", seed)
    rng, worker, now_ms = Random(seed), Worker(threaded=False), 1.0
    prefetcher, commands = Prefetcher(worker, Scheduler(lambda: now_ms)), twins.Commands(rng)
    engines = [kind(WatchedStore()) for kind in (DiskEngine, PythonDiskEngine)]
    in_memory, *on_disk = [Context(Keyspace(engine, twins.SLOTS)) for engine in (HashEngine(), *engines)]
    step = 0
    for index in range(1, 80):
        write = rng.randrange(4) > 0
        requests = [commands.request(write=write) for _ in range(rng.choice((1, 2, 10)))]
        data, results = b"".join(requests), []
        for ctx in (in_memory, *on_disk):
            if ctx is not in_memory:
                ctx.keyspace.engine.reader.fetcher = prefetcher
                prefetch = load(ctx.keyspace, data, worker, index)
            ctx.keyspace.index = index
            ctx.begin(now_ms=1000 + index, write=write, seed=index)
            results.append(twins.execute(ctx, data, [(len(requests), 2)]))
            if ctx is not in_memory:
                waited_for = ctx.keyspace.engine.store.waited_for
                assert not [key for key in waited_for if b"\n%b\r" % key[SLOT_BYTES + 5 :] in data]
                waited_for.clear()
                prefetch.release()
        assert results[1:] == results[:-1], requests
        if rng.randrange(2):
            for engine in engines:
                continue_checkpoint(engine, step)
                for kind in Cached:
                    engine.evict(kind, 0)
            step += 1
    while worker.step():
        worker.take_done()
    now_ms += KEPT_MS  # What a read has fetched in the background stays for so long.
    prefetcher.scheduler.tick()
    worker.close()
    assert (prefetcher.bytes, caplog.text) == (0, "")
    assert prefetcher.fetched
    for engine in engines:
        assert twins.contents(engine) == twins.contents(in_memory.keyspace.engine)


def test_members_for_a_lookup_are_fetched_together() -> None:
    """With a try for each collection, the read would give up and make the node wait for the disk."""
    engine, worker = DiskEngine(MemoryStore()), Worker(threaded=False)
    engine.reader.fetcher = Prefetcher(worker, Scheduler(lambda: 1.0))
    ctx, keys = Context(Keyspace(engine, range(SLOTS))), [b"%d" % number for number in range(20)]
    ctx.begin(now_ms=1000, write=True)
    fields = [b"%0100d" % number for number in range(400)]
    execute_batch(ctx, b"".join(encode_request([b"HSET", key, *fields]) for key in keys), [(len(keys), 2)])
    for step in range(8):
        continue_checkpoint(engine, step)
    for kind in Cached:
        engine.evict(kind, 0)
    lookup = encode_lookup(1, [encode_request([b"HGET", key, fields[0]]) for key in keys], keys)
    assert load(ctx.keyspace, lookup, worker, None).tries > 1
    ctx.begin(now_ms=1000, write=False)
    (reply,) = engine.reader.read_now(partial(execute_batch, ctx, lookup, [(1, 2)]))
    assert decode_found(reply).replies == [bulk(fields[1])] * len(keys)
    worker.close()


def uncache(engine: DiskEngine) -> None:
    engine.checkpoint_now(b"")
    for kind in Cached:
        engine.evict(kind, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("append", "read"),
    [
        ("LPUSH k a b", "LRANGE k 0 9"),
        ("RPUSH k c", "LRANGE k -9 -1"),
        ("XADD k * f v", "XREVRANGE k + - COUNT 9"),
    ],
)
def test_appends_to_an_uncached_collection_equal_those_in_memory(append: str, read: str) -> None:
    """The reads leave the collection's end in the member cache, which the appends must update."""
    engine = DiskEngine(MemoryStore())
    contexts = [Context(Keyspace(each, range(SLOTS))) for each in (HashEngine(), engine)]

    def run(command: str, count: int) -> None:
        requests, replies = encode_request(command.encode().split()) * count, []
        for ctx in contexts:
            ctx.begin(now_ms=1000, write=True)
            replies.append(execute_batch(ctx, requests, [(count, 2)]))
        assert replies[0] == replies[1]
        assert not replies[0][0].startswith(b"-")

    run(append, 5000)
    for _ in range(2):
        uncache(engine)
        run(read, 1)
        run(append, 3)
        run(read, 1)
        run(append, 2000)
        assert not engine.cached_bytes()[Cached.COLLECTIONS]
    run("DUMP k", 1)
    assert contexts[0].keyspace.counts == contexts[1].keyspace.counts


def test_a_dry_run_does_not_skip_to_a_far_offset() -> None:
    """Only the real command should make a long scan."""
    engine = DiskEngine(MemoryStore())
    ctx = Context(Keyspace(engine, range(SLOTS)))
    ctx.begin(now_ms=1000, write=True)
    execute_batch(ctx, encode_request([b"HSET", b"h", b"f", b"x" * 1000]), [(1, 2)])
    source = _Source(engine, NotCachedError())
    source.allow_scans(10)
    with pytest.raises(CommandError, match="dry run"):
        source.range(b"h", (b"", None), 10, 1, reverse=False)
