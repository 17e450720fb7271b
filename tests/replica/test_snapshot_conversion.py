"""A replica's state through a snapshot and back, while entries go on being applied."""

from __future__ import annotations

import random

import pytest

from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import SnapshotBuilder, SnapshotLoader
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Chunk
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.format import Decoder
from redraft.topology.slots import SLOTS
from tests.rules import checks, storage_rules
from tests.support.campaign import seeds
from tests.support.commands.executors import check_counts

COMMANDS = (
    b"SET %s %d",
    b"SET %s %d PX 5000",
    b"INCR %s",
    b"DEL %s",
    b"APPEND %s %d",
    b"GET %s",
    b"GETSET %s %d",
)


def empty(log: MemoryLog) -> Applier:
    """A new replica's applier over the same log."""
    return Applier(Keyspace(HashEngine(), range(SLOTS)), log)


def entry_of(rng: random.Random, index: int) -> Entry:
    """One entry of a few batches: most keys in one slot, so that it is a large one."""
    batches = []
    for origin in (1, 2):
        requests = []
        for _ in range(rng.choice((1, 5, 60))):
            tag = rng.choice((b"{a}", b"{a}", b"{a}", b"{b}", b""))
            key = tag + b"%d" % rng.randrange(1024)
            template = rng.choice(COMMANDS)
            requests.append(
                encode_request((template % ((key, index) if template.count(b"%") > 1 else key)).split())
            )
        if rng.random() < 0.01:
            requests.append(encode_request([b"FLUSHALL"]))
        below = max(1, index - rng.randrange(4))
        marks = [mark(len(requests), rng.choice((2, 3)))]
        batches.append(encode_batch(origin, 7, index, below, index == 1, marks, [b"".join(requests)]))
    version = semantics.OLDEST if index <= 20 else semantics.NEWEST
    payload = encode_payload(1_700_000_000_000 + 100 * index, rng.getrandbits(64), False, batches, version)
    return Entry(1, index, EntryKind.BATCHES, payload)


def state_of(applier: Applier) -> dict[str, object]:
    """Everything that apply depends on."""
    engine, keyspace = applier.keyspace.engine, applier.keyspace
    assert isinstance(engine, HashEngine)
    return {
        "applied": (applier.applied_index, applier.clock_ms, applier.keyspace.expired_keys),
        "tables": {slot: dict(engine.items(slot)) for slot in engine.table.used_slots()},
        "counts": (
            keyspace.key_count,
            keyspace.data_bytes,
            keyspace.expiring_count,
            keyspace.next_deadline_ms(),
        ),
        "modified": (keyspace.index, keyspace.modified and keyspace.modified_slots()),
        "changes by key": keyspace.recent_writes.dump(),
        "sessions": sorted(
            (each.origin, each.incarnation, each.acknowledged_below, sorted(each.replies.items()))
            for each in applier.sessions.copy_states()
        ),
    }


@checks(storage_rules.ENTRIES_APPLIED_ONCE)
@pytest.mark.parametrize("seed", seeds(3, 25))
def test_snapshot_is_the_state_at_its_index(seed: int) -> None:
    """Made in slices between entries, by the hot loop and the handlers; loaded, then both apply the rest."""
    print("seed", seed)
    rng = random.Random(seed)
    log = MemoryLog([entry_of(rng, index) for index in range(1, 121)])
    source = empty(log)
    before = rng.choice((0, 1, 30, 60))
    while source.applied_index < before:
        source.apply_slice(before, 1)
    expected = state_of(source)
    builder = SnapshotBuilder(source, 1, 1, b"configuration")
    decoder, loader = Decoder(), SnapshotLoader(empty(log))
    last = False
    while not builder.finished:
        blocks = builder.step(rng.choice((1, 100, 1000)), rng.choice((1, 5000, 1 << 20)))
        for item in decoder.feed(b"".join(blocks)):
            last = loader.take(item)
        for _ in range(rng.randrange(3)):
            if source.applied_index < 100:
                source.apply_slice(100, 1)
    assert last
    assert loader.header is not None
    assert loader.header.configuration == b"configuration"
    copy = loader.applier
    assert state_of(copy) == expected
    check_counts(copy.keyspace)
    for applier in (copy, source):
        while applier.applied_index < 120:
            applier.apply_slice(120, 1)
    assert state_of(copy) == state_of(source)


def test_aborted_snapshot_lets_another_begin() -> None:
    """One that is closed half way keeps no read view open."""
    rng = random.Random(1)
    source = empty(MemoryLog([entry_of(rng, index) for index in range(1, 20)]))
    source.apply_slice(10, 1 << 30)
    builder = SnapshotBuilder(source, 1, 1, b"")
    builder.step(1, 1)
    builder.close()
    assert builder.step(1, 1) == []
    assert builder.finished
    source.apply_slice(19, 1 << 30)
    again = SnapshotBuilder(source, 1, 1, b"")
    assert again.header.index == source.applied_index


@checks(storage_rules.ENTRIES_APPLIED_ONCE)
@pytest.mark.parametrize("count", [999, 1000, 1001, 2000])
def test_snapshot_ends_after_a_slice_with_only_newer_keys(count: int) -> None:
    """A large slot, emptied and filled again since: its last slice is empty, and the footer still due."""
    source = empty(MemoryLog([]))
    engine = source.keyspace.engine
    for number in range(count):
        engine.put(5, b"%d" % number, b"old")
    builder = SnapshotBuilder(source, 1, 1, b"")
    for number in range(count):
        engine.delete(5, b"%d" % number)
    engine.put(5, b"new", b"new")
    decoder = Decoder()
    found: list[bytes] = []
    while not builder.finished:
        for item in decoder.feed(b"".join(builder.step(1000, 1 << 30))):
            if isinstance(item, Chunk):
                found += item.keys
    assert decoder.ended
    assert sorted(found) == sorted(b"%d" % number for number in range(count))


def test_snapshot_of_large_keys_is_made_in_small_slices() -> None:
    """However many keys a slice may have, its bytes are limited too."""
    source = empty(MemoryLog([]))
    for slot in range(100):
        for number in range(2):
            source.keyspace.engine.put(slot, b"%d" % number, b"x" * 40_000)
    builder = SnapshotBuilder(source, 1, 1, b"")
    sizes = []
    while not builder.finished:
        sizes.append(sum(map(len, builder.step(1000, 300_000))))
    assert sum(sizes) > 200 * 40_000
    assert max(sizes) < 300_000 + 2 * 50_000
