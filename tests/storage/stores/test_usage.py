"""Stores tell what they need in order to free space, and what new keys can reuse."""

from __future__ import annotations

import ctypes
import random
from contextlib import closing
from pathlib import Path

import pytest

from redraft.storage.stores.btree import BTreeStore

ROWS, BATCHES = 6000, 20


def add(store: BTreeStore, rng: random.Random, count: int) -> list[bytes]:
    keys = [rng.randbytes(12) for _ in range(count)]
    for nth in range(BATCHES):
        store.write((key, bytes(100)) for key in sorted(keys[nth::BATCHES]))
        store.refresh()
    return keys


def room_in(usage) -> int:
    return usage.reusable_bytes + usage.gap_bytes


def test_gaps_in_a_tree_outlast_a_restart_and_end_when_they_are_filled(tmp_path: Path) -> None:
    """Deleting a third of the short rows frees almost no page, so only the gaps show that there is room."""
    rng = random.Random(1)
    with closing(BTreeStore(tmp_path)) as store:
        keys = add(store, rng, ROWS)
        full = store.usage(0)
        assert room_in(full) == 0
        store.write((key, None) for key in sorted(keys[::3]))
    with closing(BTreeStore(tmp_path)) as store:
        assert full.live_bytes / 4 < room_in(store.usage(0)) < full.live_bytes / 2
        add(store, rng, ROWS // 2)
        assert room_in(store.usage(0)) == 0


def heap_bytes() -> int:
    """Return the bytes that malloc has handed out."""

    class Statistics(ctypes.Structure):
        _fields_ = [("numbers", ctypes.c_size_t * 10)]

    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = Statistics
    return mallinfo().numbers[7]


def test_tree_tells_the_memory_that_a_write_takes_and_keeps(tmp_path: Path) -> None:
    keys = [b"%08d" % number for number in range(20 * ROWS)]
    with closing(BTreeStore(tmp_path)) as store:
        store.bulk_load((key, bytes(100)) for key in keys)
        store.finish_bulk_load()
        rows = [(key, bytes(100)) for key in keys[::100]]
        before, expected = heap_bytes(), store.usage(len(rows) * 108).copied_bytes
        store.write(rows)
        kept = heap_bytes() - before
        assert expected == pytest.approx(kept, rel=0.2)
        assert store.usage(0).pooled_bytes == pytest.approx(kept, rel=0.2)
        store.recover(frees_pool=True)
        assert heap_bytes() - before < kept / 5
        assert (store.usage(0).pooled_bytes, store.get(keys[0])) == (0, bytes(100))
