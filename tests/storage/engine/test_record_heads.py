"""Commands that replace a long record read only its head, and count as if they had read all of it."""

from __future__ import annotations

import errno
from random import Random
from unittest.mock import patch

import msgspec
import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.preload import preload
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.store_format import HEADED_BYTES_MIN, HEADS, EngineState, head_of
from redraft.storage.engine.value_record import string_body, with_deadline
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores.disk_store import prefix_end
from redraft.topology.slots import SLOTS
from tests.rules import checks, storage_rules
from tests.support.campaign import seeds
from tests.support.storage.engines import write_checkpoint
from tests.support.storage.python_engines import PythonDiskEngine

KEYS = [b"{%d}%d" % (tag, number) for tag in range(3) for number in range(5)]
LONG = b"v" * 2000


class CountingStore(MemoryStore):
    """Counts the long values that were read."""

    long_reads = 0

    def get(self, key: bytes) -> bytes | None:
        value = super().get(key)
        self.long_reads += not key.startswith(b"\xff") and len(value or b"") >= HEADED_BYTES_MIN
        return value

    def get_many(self, keys: list[bytes], *, wait: bool = True) -> list[bytes | None]:
        return list(map(self.get, keys))


class HeadlessEngine(PythonDiskEngine):
    """Like release 0.2, it neither reads nor writes heads, and its checkpoints lack the kinds."""

    def __init__(self, store: MemoryStore, memtable_bytes_max: int) -> None:
        super().__init__(store, memtable_bytes_max)
        self.table.use_heads(self._kinds, 0)

    def _names_prefix(self, slot: int) -> bytes:
        return self.state.prefix(slot)

    def _stored_kinds(self) -> bytes:
        return b""


def context_of(engine: DiskEngine | HashEngine, counts: tuple[int, int, int] = (0, 0, 0)) -> Context:
    return Context(Keyspace(engine, range(SLOTS), counts))


def reopened(ctx: Context, kind: type[DiskEngine]) -> Context:
    engine = ctx.keyspace.engine
    write_checkpoint(engine)
    new = context_of(kind(engine.store, 3000), ctx.keyspace.counts)
    new.keyspace.collections_made = ctx.keyspace.collections_made
    return new


def run(ctx: Context, now_ms: int, *commands: list[bytes]) -> object:
    data = b"".join(map(encode_request, commands))
    ctx.begin(now_ms=now_ms, write=True, seed=1)
    if ctx.keyspace.engine.on_disk:
        preload(ctx.keyspace, data, 1)
    replies = execute_batch(ctx, data, [(len(commands), 2)])
    if ctx.keyspace.engine.on_disk:
        ctx.keyspace.engine.trim_cache()
    return replies


def random_command(rng: Random) -> list[bytes]:
    key = rng.choice(KEYS)
    other = key[:3] + b"%d" % rng.randrange(5)
    value = rng.randbytes(rng.choice((5, rng.randrange(980, 1000), 1500, 1500, 3000)))
    options = rng.choice(([], [], [b"NX"], [b"XX"], [b"GET"], [b"KEEPTTL"], [b"PX", b"9"], [b"PX", b"0"]))
    commands = [
        *[[b"SET", key, value, *options]] * 6,
        [b"SET", key, LONG, *rng.choice(([], [b"IFEQ", LONG], [b"IFNE", LONG], [b"IFDNE", b"0" * 16]))],
        [b"PSETEX", key, b"20", value],
        [b"SETNX", key, value],
        [b"MSET", key, value, other, value[:7]],
        [b"DEL", key, other],
        [b"GET", key],
        [b"MGET", key, other],
        [b"APPEND", key, value],
        [b"PERSIST", key],
        [b"RENAME", key, other],
        [b"HSET", key, b"f", value],
        [b"RPUSH", key, *[value[:200]] * 6],
    ]
    return rng.choice(commands) if rng.randrange(200) else [b"FLUSHALL"]


def check_heads(store: MemoryStore) -> None:
    for key, head in store.range(HEADS, prefix_end(HEADS)):
        record = store.get(key[len(HEADS) :])
        assert record is not None
        assert head == head_of(record)


@pytest.mark.slow
@checks(storage_rules.HEAD_WRITTEN_WITH_RECORD)
@pytest.mark.parametrize("seed", seeds(4, 200))
def test_heads_change_no_reply_and_no_count(seed: int) -> None:
    """With checkpoints under way, and with restarts of an engine that knows no heads, like release 0.2."""
    print("seed", seed)
    rng = Random(seed)
    store = MemoryStore()
    disk, memory = context_of(DiskEngine(store, 3000)), context_of(HashEngine())
    step = 0
    for now_ms in range(1000, 1400):
        commands = [random_command(rng) for _ in range(rng.choice((1, 4)))]
        assert run(disk, now_ms, *commands) == run(memory, now_ms, *commands)
        if not rng.randrange(20):
            assert expire_due(disk.keyspace, now_ms, 100) == expire_due(memory.keyspace, now_ms, 100)
        assert disk.keyspace.counts == memory.keyspace.counts
        engine, slot = disk.keyspace.engine, key_slot(rng.choice(KEYS))
        assert engine.scan(slot, 0, 3) == memory.keyspace.engine.scan(slot, 0, 3)
        if rng.randrange(3):
            (lambda: engine.begin_checkpoint(b""), engine.write_checkpoint, engine.finish_checkpoint)[step]()  # noqa: B023
            step = (step + 1) % 3
        elif not step and not rng.randrange(4):
            disk = reopened(disk, rng.choice((DiskEngine, DiskEngine, PythonDiskEngine, HeadlessEngine)))
        elif not step and not isinstance(engine, HeadlessEngine):
            engine.collect_garbage()
            check_heads(store)
    reads = [[b"DUMP", key] for key in KEYS]
    assert run(disk, 1400, *reads) == run(memory, 1400, *reads)


@pytest.mark.parametrize(
    "command",
    [
        [b"SET", b"k", b"new"],
        [b"SET", b"k", b"new", b"XX", b"KEEPTTL"],
        [b"SETEX", b"k", b"5", b"new"],
        [b"MSET", b"k", b"new"],
        [b"DEL", b"k"],
    ],
)
def test_replacing_a_long_record_does_not_read_it(command: list[bytes]) -> None:
    store = CountingStore()
    disk, memory = context_of(DiskEngine(store)), context_of(HashEngine())
    for ctx in (disk, memory):
        run(ctx, 1000, [b"SET", b"k", LONG, b"EX", b"100"])
    disk = reopened(disk, DiskEngine)
    commands = [command, [b"PTTL", b"other"]]
    assert run(disk, 1001, *commands) == run(memory, 1001, *commands)
    assert disk.keyspace.counts == memory.keyspace.counts
    assert not store.long_reads
    write_checkpoint(disk.keyspace.engine)
    assert not list(store.range(HEADS, prefix_end(HEADS)))


@pytest.mark.parametrize("condition", [[b"IFEQ", LONG], [b"XX", b"GET"], [b"ifdne", b"0" * 16]])
def test_set_that_looks_at_the_value_has_it_preloaded(condition: list[bytes]) -> None:
    """Otherwise the node would wait for the disk while it applies the entry."""
    store = CountingStore()
    ctx = context_of(DiskEngine(store))
    run(ctx, 1000, [b"SET", b"k", LONG])
    ctx = reopened(ctx, DiskEngine)
    preload(ctx.keyspace, encode_request([b"SET", b"k", b"new", *condition]), 1)
    assert store.long_reads == 1
    assert run(ctx, 1001, [b"SET", b"k", b"new", *condition], [b"GET", b"k"])[1] == b"$3\r\nnew\r\n"
    assert store.long_reads == 1


def test_scan_lists_heads_while_a_slot_has_only_long_records() -> None:
    store = MemoryStore()
    disk, memory = context_of(DiskEngine(store)), context_of(HashEngine())
    slot = key_slot(KEYS[0])
    steps = [[b"SET", key, LONG] for key in KEYS[:4]], [[b"DEL", KEYS[0]]], [[b"SET", KEYS[4], b"short"]]
    for commands in steps:
        for ctx in (disk, memory):
            run(ctx, 1000, *commands)
        for _ in range(2):
            engine = disk.keyspace.engine
            assert engine.scan(slot, 0, 9) == memory.keyspace.engine.scan(slot, 0, 9)
            assert engine._names_prefix(slot).startswith(HEADS) == (commands is not steps[-1])
            disk = reopened(disk, DiskEngine)


def test_heads_outlast_an_engine_that_only_deletes_slots() -> None:
    """So the child of a split has them."""
    store = CountingStore()
    ctx = context_of(DiskEngine(store))
    run(ctx, 1000, [b"SET", KEYS[0], LONG], [b"SET", KEYS[-1], LONG])
    ctx = reopened(ctx, DiskEngine)
    ctx.keyspace.engine.delete_slots([key_slot(KEYS[-1])])
    ctx = reopened(ctx, DiskEngine)
    ctx.keyspace.engine.collect_garbage()
    assert len(list(store.range(HEADS, prefix_end(HEADS)))) == 1
    store.long_reads = 0
    assert run(ctx, 1000, [b"DEL", KEYS[0]], [b"DEL", KEYS[-1]]) == [b":1\r\n", b":0\r\n"]
    assert not store.long_reads


def test_engine_that_cannot_delete_stale_heads_goes_without_heads() -> None:
    """The disk is full when it is opened; the next start deletes them."""
    store = MemoryStore()
    disk, memory = context_of(DiskEngine(store)), context_of(HashEngine())
    full = OSError(errno.ENOSPC, "No space left on device")
    for number, kind in enumerate((HeadlessEngine, DiskEngine, DiskEngine, DiskEngine)):
        commands = [[b"SET", key, LONG * (number + 1)] for key in KEYS[number:]]
        assert run(disk, 1000, *commands) == run(memory, 1000, *commands)
        assert disk.keyspace.counts == memory.keyspace.counts
        with patch.object(MemoryStore, "delete_ranges", side_effect=full):
            disk = reopened(disk, kind)
        assert bool(disk.keyspace.engine.state.kinds) == (kind is HeadlessEngine)
    reopened(disk, DiskEngine)
    assert not list(store.range(HEADS, prefix_end(HEADS)))


def test_records_of_a_snapshot_get_heads() -> None:
    store = CountingStore()
    engine = DiskEngine(store)
    engine.load(key_slot(b"k"), [b"k", b"{k}2"], [with_deadline(string_body(LONG), 5000), string_body(b"x")])
    engine.finish_load()
    check_heads(store)
    store.long_reads = 0
    ctx = context_of(engine, (2, 1, 3000))
    run(ctx, 1000, [b"MSET", b"k", b"new", b"{k}2", b"new"])
    assert (ctx.keyspace.counts[:2], store.long_reads) == ((2, 0), 0)


def test_earlier_releases_read_the_state_and_drop_the_kinds() -> None:
    fields = EngineState.__struct_fields__[: EngineState.__struct_fields__.index("kinds")]
    earlier = msgspec.defstruct("Earlier", fields, array_like=True)
    state = msgspec.msgpack.decode(msgspec.msgpack.encode(EngineState(7, kinds=b"\1")), type=earlier)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(state), type=EngineState) == EngineState(7)
