"""The work that a RocksDB store repeats doesn't list or rewrite the names of all its files."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from redraft.accel.file_count import count_files
from redraft.storage.stores import rocksdb, rocksdb_compaction
from redraft.storage.stores.file_allowance import STORE_FILES_MIN, FileAllowance
from redraft.storage.stores.rocksdb import MANIFEST_BYTES_MIN, RocksDBStore, manifest_bytes_max
from redraft.storage.stores.rocksdb_compaction import Compactions, Space

TABLES = 60
TERABYTE_MANIFEST_BYTES = 2_400_000


def add_tables(store: RocksDBStore) -> None:
    """Write batches that don't overlap, each of which stays a table of its own."""
    for number in range(TABLES):
        store.write([(b"%04d" % number, b"value")])


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RocksDBStore]:
    """Yield a store that counts as large, and whose calls of RocksDB are recorded."""
    monkeypatch.setattr(rocksdb, "NAMED_FILES_MAX", TABLES // 2)
    with closing(RocksDBStore(tmp_path)) as store:
        add_tables(store)
        store._db, store._compactions._db = Mock(wraps=store._db), Mock(wraps=store._compactions._db)
        yield store


def listings(store: RocksDBStore) -> int:
    return store._db.live_files.call_count + store._compactions._db.live_files.call_count


@pytest.mark.parametrize("reopens", [False, True])
def test_writes_append_to_a_manifest_whose_list_of_files_is_large(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reopens: bool
) -> None:
    """The store has either grown within its allowance of open files, or was opened with a smaller one."""
    monkeypatch.setattr(rocksdb, "MANIFEST_BYTES_MIN", 1000)
    monkeypatch.setattr(FileAllowance, "take", lambda *_: STORE_FILES_MIN if reopens else 2 * TABLES)
    store = RocksDBStore(tmp_path)
    add_tables(store)
    if reopens:
        store.close()
        store = RocksDBStore(tmp_path)
    with closing(store):
        manifest = (tmp_path / "CURRENT").read_text()
        for number in range(5):
            store.write([(b"k%d" % number, b"value")])
        assert (tmp_path / "CURRENT").read_text() == manifest


def test_only_a_store_that_is_large_or_may_grow_keeps_a_large_manifest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _kind: (1 << 19, 1 << 19))
    allowance = FileAllowance()
    allowance.plan(clients=10_000, stores=300)
    first, *others = (manifest_bytes_max(10, allowance.take(number, 10)) for number in range(300))
    assert first > 4 * TERABYTE_MANIFEST_BYTES
    assert set(others) == {MANIFEST_BYTES_MIN}
    assert manifest_bytes_max(16_000, STORE_FILES_MIN) > 4 * TERABYTE_MANIFEST_BYTES


def test_writes_and_checks_list_no_files(store: RocksDBStore) -> None:
    for number in range(5):
        store.write([(b"k%d" % number, b"value")])
        store.usage(0)
        store.check_files()
    assert listings(store) == 0


def test_cleaning_without_room_lists_no_tables(store: RocksDBStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Compactions, "space", Space(1 << 30, 1 << 40, 1 << 39, 30_000))
    monkeypatch.setattr(rocksdb_compaction, "_free_bytes", lambda _path: 0)
    assert store._compactions._share_due()
    assert list(store._compactions._clean(reclaims=False)) == []
    assert listings(store) == 0


@pytest.mark.parametrize("pattern", ["*.sst", "MANIFEST-*", "CURRENT"])
def test_large_store_names_its_lost_file(store: RocksDBStore, tmp_path: Path, pattern: str) -> None:
    lost = max(tmp_path.glob(pattern))
    lost.unlink()
    with pytest.raises(FileNotFoundError, match=lost.name):
        store.check_files()


def test_upper_levels_are_measured_to_the_mebibyte(tmp_path: Path) -> None:
    with closing(RocksDBStore(tmp_path)) as store:
        store.pause_compactions()
        for size in 3 << 20, 2 << 20:
            store.write([(b"key", os.urandom(size))])
        assert (store._compactions.tables, store._compactions._upper_bytes) == (2, 5 << 20)


def test_c_counts_files_as_python_does(tmp_path: Path) -> None:
    rng = random.Random(1)
    for number in range(200):
        (tmp_path / f"{number or ''}{rng.choice(['.sst', '.blob', '.sst.tmp', 'sst'])}").touch()
    for suffix in ".sst", ".blob", ".longer-than-any-name":
        assert count_files(tmp_path, suffix) == sum(each.name.endswith(suffix) for each in tmp_path.iterdir())
    with pytest.raises(FileNotFoundError):
        count_files(tmp_path / "missing", ".sst")
