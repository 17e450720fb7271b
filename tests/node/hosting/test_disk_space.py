"""Deleted data leaves the disk of a node to which nothing else is written."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine import shrinkage
from redraft.storage.engine.disk_engine import RANGE_SLOTS_MAX, DiskEngine
from redraft.storage.engine.shrinkage import GRADUAL_BYTES_MIN, SUDDEN_BYTES_MIN, Reclaim, Shrinkage
from redraft.storage.stores import rocksdb_compaction
from redraft.storage.stores.rocksdb_compaction import Compactions
from tests.rules import checks, storage_rules
from tests.support.node.engines import Mixed

KEYS = [b"{k}%d" % number for number in range(300)]
VALUE_BYTES = 4000


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mixed]:
    monkeypatch.setattr(shrinkage, "GRADUAL_BYTES_MIN", 1 << 16)
    monkeypatch.setattr(rocksdb_compaction, "GARBAGE_BYTES_MIN", 0)
    monkeypatch.setattr(rocksdb_compaction, "SPARE_BYTES", 0)
    settings = {"engine_memory_bytes": 128 << 10}
    with closing(Mixed(size=1, path=tmp_path, engines=("rocksdb",), settings=settings)) as made:
        made.elect()
        yield made


def engine_of(cluster: Mixed) -> DiskEngine:
    engine = cluster.nodes[1].replicas[1].applier.keyspace.engine
    assert isinstance(engine, DiskEngine)
    return engine


def stored_bytes(cluster: Mixed) -> int:
    store: Any = engine_of(cluster).store
    return int(store._compactions.space.total)


@checks(storage_rules.STORE_COPY_AND_DELETION_CRASH_SAFE)
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("deleted", ["all", "collection", "keys"])
def test_idle_node_reclaims_the_space_of_deleted_data(
    cluster: Mixed, monkeypatch: pytest.MonkeyPatch, deleted: str, *, restarts: bool
) -> None:
    queued: list[Compactions] = []
    monkeypatch.setattr(rocksdb_compaction, "_THREAD", SimpleNamespace(add=queued.append))
    rng, command = random.Random(1), [b"HSET", b"h"] if deleted == "collection" else [b"SET"]
    for first in range(0, len(KEYS), 50):
        commands = [[*command, key, rng.randbytes(VALUE_BYTES)] for key in KEYS[first : first + 50]]
        cluster.call(1, *commands, write=True)
        cluster.run(100)
    assert stored_bytes(cluster) > len(KEYS) * VALUE_BYTES
    deletions = {"all": [b"FLUSHALL"], "collection": [b"DEL", b"h"], "keys": [b"DEL", *KEYS]}
    cluster.call(1, deletions[deleted], write=True)
    assert cluster.run(2000, until=lambda: engine_of(cluster)._is_reclaiming)
    if restarts:
        cluster.crash(1)
        cluster.start(1)
        cluster.elect()

    def is_done() -> bool:
        if queued and not queued[0].step():
            del queued[0]
        return not engine_of(cluster).has_garbage

    assert cluster.run(5000, until=is_done)
    assert stored_bytes(cluster) < len(KEYS) * VALUE_BYTES / 5


def test_space_is_reclaimed_only_for_a_share_of_what_is_stored() -> None:
    """A queue that is filled and emptied between two checkpoints never was on disk."""
    watch = Shrinkage()
    for data_bytes in (100 * GRADUAL_BYTES_MIN, 0):
        watch.note(data_bytes)
    assert not watch.is_due
    watch.note(100 * GRADUAL_BYTES_MIN)
    assert not watch.checkpoint_begins(1000)
    for left in range(99, 74, -1):
        assert not watch.is_due
        watch.note(left * GRADUAL_BYTES_MIN)
    assert watch.checkpoint_begins(1000)
    watch.note(75 * GRADUAL_BYTES_MIN - SUDDEN_BYTES_MIN)
    assert watch.checkpoint_begins(1000)
    watch.slots_dropped(10)
    assert not watch.checkpoint_begins(1000)
    watch.slots_dropped(100)
    assert watch.checkpoint_begins(1000)


def test_slots_that_leave_in_small_pieces_add_up() -> None:
    """They never cause the other slots to be rewritten."""
    watch, reclaims = Shrinkage(), []
    watch.note(1000 * SUDDEN_BYTES_MIN, is_stored=True)
    for left in range(990, 500, -10):
        watch.slots_dropped(1)
        watch.note(left * SUDDEN_BYTES_MIN)
        reclaims.append((watch.is_due, watch.checkpoint_begins(1_000_000)))
    assert reclaims[:4] == [(False, Reclaim.NOTHING)] * 3 + [(True, Reclaim.SLOTS)]
    assert reclaims.count((True, Reclaim.SLOTS)) > 12
    assert (True, Reclaim.ALL) not in reclaims


def test_deleted_slots_are_reclaimed_alone_and_in_short_ranges() -> None:
    store = Mock(wraps=MemoryStore(), wants_heads=False)
    engine = DiskEngine(store)
    for slot in range(8 * RANGE_SLOTS_MAX):
        engine.insert(slot, [b"key"], [b"$1\r\nv\r\n"])
    engine.checkpoint_now(b"")
    first, last = engine.state.prefix(0), engine.state.prefix(2 * RANGE_SLOTS_MAX - 1)
    engine.delete_slots(range(2 * RANGE_SLOTS_MAX))
    engine.checkpoint_now(b"")
    assert not engine.collect_garbage()
    assert len(store.delete_ranges.call_args.args[0]) == 2
    ((low, high),) = store.reclaim.call_args.kwargs["only"]
    assert low < first < last < high < engine.state.prefix(2 * RANGE_SLOTS_MAX)
