"""The workloads of the power cut tests, which run in a recorded process.

    python -m tests.storage.engine.power_cut_workload WORKLOAD KIND PATH SEED FIRST

Batches are numbered from 1 on and follow from the seed and their number, so the test knows their contents.
The marks "begun N" and "written N" surround the call that makes batch N durable.
"""

from __future__ import annotations

import os
import random
import sys
from pathlib import Path

from redraft.base.files import fsync_path
from redraft.storage.stores import registry, rocksdb, rocksdb_compaction
from tests.support.storage.syscall_recorder import mark

NUMBER = b"batch"
"""The key with the number of the last batch."""
BATCHES = 20
KEYS = 1500
FILLED = 12
"""The number of parts of a bulk load."""
HALVED_BATCHES = 10
DELETED = (b"k", b"k00750")
Items = dict[bytes, bytes]


def batch_of(seed: int, number: int) -> dict[bytes, bytes | None]:
    """Return a batch with keys of all lengths, incompressible values, and deletions."""
    rng = random.Random(f"{seed} {number}")
    keys = [_key(rng.randrange(KEYS)) for _ in range(rng.choice((1, 10, 100, 400)))]
    long = rng.choice((10, 100, 100, 3000 if len(keys) < 200 else 300))
    batch: dict[bytes, bytes | None] = {
        key: None if rng.random() < 0.3 else rng.randbytes(rng.randrange(long)) for key in keys
    }
    return batch | {NUMBER: b"%d" % number}


def _key(number: int) -> bytes:
    return b"k%05d" % number + b"x" * (600 if number % 50 == 0 else 0)


def applied(items: Items, batch: dict[bytes, bytes | None]) -> Items:
    """Return the data after a batch."""
    return {key: value for key, value in (items | batch).items() if value is not None}


def filled_of(seed: int, piece: int) -> Items:
    """Load a new store, and then write batches."""
    rng = random.Random(f"{seed} filled {piece}")
    return {_key(rng.randrange(KEYS)): rng.randbytes(rng.randrange(500)) for _ in range(200)}


def write(kind: str, path: Path, seed: int, first: int) -> None:
    """Write batches one after the other, and reopen the store now and then."""
    rng = random.Random(seed)
    store = registry.opener(kind)(path)
    fsync_path(path)
    for number in range(first, first + BATCHES):
        mark(f"begun {number}")
        store.write(sorted(batch_of(seed, number).items()))
        mark(f"written {number}")
        store.refresh()
        if rng.random() < 0.15:
            store.close()
            store = registry.opener(kind)(path)
    store.close()


def fill(kind: str, path: Path, seed: int, first: int) -> None:
    """A new store is filled, settled, and then written to."""
    rocksdb.FILL_BYTES = 100_000  # type: ignore[misc]
    store = registry.opener(kind)(path)
    fsync_path(path)
    for piece in range(FILLED):
        store.bulk_load(filled_of(seed, piece).items())
        store.refresh()
    store.finish_bulk_load()
    mark("settled")
    for number in range(first, first + 3):
        mark(f"begun {number}")
        store.write(sorted(batch_of(seed, number).items()))
        mark(f"written {number}")
    store.close()


def halve(kind: str, path: Path, seed: int, _first: int) -> None:
    """Write batches, copy the store, delete the lower keys in the original, and reclaim their space."""
    rocksdb_compaction.BLOB_BYTES_MIN = 50  # type: ignore[misc]
    rocksdb_compaction.GARBAGE_BYTES_MIN = rocksdb_compaction.SPARE_BYTES = 0  # type: ignore[misc]
    (path / "store").mkdir()
    fsync_path(path)
    store = registry.opener(kind)(path / "store")
    for number in range(1, HALVED_BATCHES + 1):
        store.write(sorted(batch_of(seed, number).items()))
    mark("filled")
    store.copy_to(path / "copy")
    mark("copied")
    while not store.delete_ranges([DELETED]):
        pass
    mark("deleted")
    store.reclaim(anew=True)
    while not store.reclaim(anew=False):
        os.sched_yield()
    store.close()


WORKLOADS = {"write": write, "fill": fill, "halve": halve}

if __name__ == "__main__":
    WORKLOADS[sys.argv[1]](sys.argv[2], Path(sys.argv[3]), int(sys.argv[4]), int(sys.argv[5]))
