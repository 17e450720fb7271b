"""The reads of a store that any thread may make, and those that refuse to wait for the disk."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Semaphore

import pytest

from redraft.accel.library_reads import tells_waits
from redraft.storage.stores import registry
from redraft.storage.stores.disk_store import DiskStore, PageRequest, damage_note

ITEMS = {b"%06d" % number: random.Random(number).randbytes(300) for number in range(0, 6000, 2)}


def filled(kind: str, path: Path) -> DiskStore:
    """Return a store with ITEMS, which has not read them yet."""
    with closing(registry.opener(kind)(path)) as store:
        store.write(ITEMS.items())
    return registry.opener(kind)(path)


def drop_page_cache(path: Path) -> None:
    """Make the next reads of a store's files wait for the disk."""
    for file in path.iterdir():
        with suppress(FileNotFoundError), file.open("rb") as opened:  # RocksDB deletes old files in a thread
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@pytest.mark.parametrize("kind", registry.STORES)
@pytest.mark.parametrize("reverse", [False, True])
def test_store_reads_keys_and_pages_from_the_disk(kind: str, reverse: bool, tmp_path: Path) -> None:
    """They are what `get` and `range` return."""
    with closing(filled(kind, tmp_path)) as store:
        drop_page_cache(tmp_path)
        rows = sorted((row for row in ITEMS.items() if b"000101" <= row[0] < b"005000"), reverse=reverse)
        short, whole = (PageRequest(b"000101", b"005000", reverse, count) for count in (2000, 9000))
        assert store.read_pages([short, whole])[0] == (rows[:2000], False)
        assert store.read_pages([whole]) == [(rows, True)]
        keys = [b"005998", b"000001", b"000000", b"x" * 600, b"000000"]
        assert store.get_many(keys) == list(map(ITEMS.get, keys))


@pytest.fixture
def on_disk() -> Iterator[Path]:
    """A directory that is not in memory, as `tmp_path` may be."""
    with TemporaryDirectory(dir="/var/tmp") as directory:
        yield Path(directory)


def test_store_refuses_reads_that_would_wait(on_disk: Path) -> None:
    """The refusal is no damage, and ends when another read has waited.

    On a file system that can't refuse, every read waits.
    """

    def count_refusals(path: Path) -> int:
        path.mkdir()
        with closing(filled("rocksdb", path)) as store:
            assert store.tells_waits == tells_waits(path / "CURRENT")
            refusals = 0
            for key in list(ITEMS)[::10]:
                drop_page_cache(path)
                try:
                    assert store.get_many([key], wait=False) == [ITEMS[key]]
                except BlockingIOError:
                    refusals += 1
                    assert store.get_many([key]) == store.get_many([key], wait=False) == [ITEMS[key]]
            assert not damage_note(path)
            return refusals

    # A fast disk may answer every read before the kernel looks again, and the store then has them cached.
    has_refused = any(count_refusals(on_disk / str(number)) for number in range(10))
    assert has_refused == tells_waits(on_disk / "0" / "CURRENT")


@pytest.mark.parametrize("kind", registry.STORES)
def test_store_may_be_closed_while_threads_read(kind: str, tmp_path: Path) -> None:
    """Each read is right or raises OSError, and the store can be opened again at once."""
    store, keys, started = filled(kind, tmp_path), list(ITEMS)[:200], Semaphore(0)

    def read_until_closed() -> None:
        while True:
            started.release()
            assert store.get_many(keys) == list(map(ITEMS.get, keys))

    with ThreadPoolExecutor(4) as pool:
        readers = [pool.submit(read_until_closed) for _ in range(4)]
        for _ in range(8):
            started.acquire()
        store.close()
        registry.opener(kind)(tmp_path).close()
    assert all(isinstance(reader.exception(), OSError) for reader in readers)
