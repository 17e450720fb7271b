"""RocksDB's stores give back the space of deleted and overwritten values, and slow down writers in debt."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from rocksdict import Options, Rdict

from redraft.accel.library_syncs import hurry_compactions, pace_compactions
from redraft.storage.stores import rocksdb_compaction
from redraft.storage.stores.rocksdb import RocksDBStore
from redraft.storage.stores.rocksdb_compaction import LEVEL_0_FILES_MAX, PAUSED_WRITES_MAX, Compactions, Space
from tests.support.cluster.wait import wait_until
from tests.support.storage.stores import is_paused

END = b"\xff"
KEYS = 400


@pytest.fixture
def queued(monkeypatch: pytest.MonkeyPatch) -> list[Compactions]:
    """What waits for the thread that compacts; the test takes its place."""
    waiting: list[Compactions] = []
    monkeypatch.setattr(rocksdb_compaction, "_THREAD", SimpleNamespace(add=waiting.append))
    monkeypatch.setattr(rocksdb_compaction, "GARBAGE_BYTES_MIN", 0)
    monkeypatch.setattr(rocksdb_compaction, "CLEANED_BYTES_MIN", 1)
    monkeypatch.setattr(rocksdb_compaction, "SPARE_BYTES", 0)
    return waiting


@pytest.fixture
def store(tmp_path: Path) -> Iterator[RocksDBStore]:
    with closing(RocksDBStore(tmp_path / "store")) as opened:
        yield opened


def compact(queued: list[Compactions]) -> None:
    while queued:
        compactions = queued.pop()
        while compactions.step():
            pass


def fill(store: RocksDBStore, value_bytes: int, rng: random.Random) -> dict[bytes, bytes]:
    """Write every key once, in ten batches of random keys."""
    items = {b"%04d" % number: rng.randbytes(value_bytes) for number in rng.sample(range(KEYS), KEYS)}
    for first in range(10):
        store.write(sorted(list(items.items())[first::10]))
    return items


@pytest.mark.parametrize("lasting", [0, 30])
def test_store_whose_rows_turn_over_stays_near_their_size(
    store: RocksDBStore, queued: list[Compactions], monkeypatch: pytest.MonkeyPatch, lasting: int
) -> None:
    """Each batch replaces half of the short-lived rows.  Among many lasting rows, that is not worth it."""
    monkeypatch.setattr(rocksdb_compaction, "TURNOVER_BYTES_MIN", 0)
    rng, sizes, compactions = random.Random(1), [], 0
    store.write([(b"%05d lasting" % number, rng.randbytes(300)) for number in range(lasting * KEYS)])
    for batch in range(12):
        new = [(b"%05d %d" % (number, batch), rng.randbytes(300)) for number in range(KEYS)]
        old = [(b"%05d %d" % (number, batch - 2), None) for number in range(KEYS * (batch > 1))]
        store.write(sorted(new + old))
        compactions += len(queued)
        compact(queued)
        sizes.append(store._compactions.space.total)
    assert not compactions if lasting else max(sizes) < 2.3 * sizes[1]


@pytest.mark.parametrize("value_bytes", [500, 2000])
def test_halves_of_a_copied_store_shed_each_other(
    store: RocksDBStore, tmp_path: Path, queued: list[Compactions], value_bytes: int
) -> None:
    """With values beside their keys, and in blob files that have keys of both halves."""
    items = fill(store, value_bytes, random.Random(1))
    store.copy_to(tmp_path / "copy")
    with closing(RocksDBStore(tmp_path / "copy")) as copy:
        for half, (low, high) in ((store, (b"", b"0200")), (copy, (b"0200", END))):
            half.delete_ranges([(low, high)])
            assert not half.reclaim(anew=True)
            compact(queued)
            assert half.reclaim(anew=False)
            assert half._compactions.space.total < 0.62 * KEYS * value_bytes
            assert dict(half.range(b"", END)) == {key: items[key] for key in items if not low <= key < high}


def test_garbage_of_overwritten_blobs_is_bounded(store: RocksDBStore, queued: list[Compactions]) -> None:
    """Some values are never overwritten, so no blob file would go by itself."""
    rng = random.Random(2)
    items = fill(store, 2000, rng)
    for number in range(60):
        batch = {key: rng.randbytes(2000) for key in (b"kept%d" % number, *rng.sample(sorted(items), 40))}
        store.write(sorted(batch.items()))
        store._db.compact_range(None, None)
        compact(queued)
        items |= batch
    assert store._compactions.space.total < 1.7 * len(items) * 2000
    assert dict(store.range(b"", END)) == items


def test_compaction_does_not_rewrite_blobs_without_garbage(
    store: RocksDBStore, tmp_path: Path, queued: list[Compactions]
) -> None:
    fill(store, 2000, random.Random(3))
    store._db.compact_range(None, None)
    before = set((tmp_path / "store").glob("*.blob"))
    store.write([(b"0000+", b"v"), (b"9999", b"v")])
    store._db.compact_range(None, None)
    assert not queued
    assert before
    assert store._compactions.space.blob_files == len(before)
    assert set((tmp_path / "store").glob("*.blob")) == before


@pytest.mark.parametrize("has_room", [False, True])
def test_cleaning_after_a_deletion_needs_room_for_one_file(
    store: RocksDBStore, queued: list[Compactions], monkeypatch: pytest.MonkeyPatch, has_room: bool
) -> None:
    monkeypatch.setattr(rocksdb_compaction, "SPARE_BYTES", 1 << 60)
    monkeypatch.setattr(rocksdb_compaction, "_free_bytes", lambda _path: 1 << 30 if has_room else 10_000)
    fill(store, 2000, random.Random(4))
    store._db.compact_range(None, None)
    store.delete_ranges([(b"", b"0200")])
    store.reclaim(anew=True)
    compact(queued)
    assert store.reclaim(anew=False)
    assert (store._compactions.space.garbage > KEYS * 900) != has_room


def disk_bytes(path: Path) -> int:
    """Return the size of the blob files below a directory, counting shared ones once."""
    return sum({each.stat().st_ino: each.stat().st_size for each in path.rglob("*.blob")}.values())


def fill_blob_files(store: RocksDBStore) -> dict[bytes, bytes]:
    """Write a hundred blob files that have keys from all over the store."""
    rng, items = random.Random(9), {}
    for first in range(100):
        batch = {b"%04d" % number: rng.randbytes(4000) for number in range(first, 1000, 100)}
        store.write(batch.items())
        store._db.compact_range(None, None)
        items |= batch
    return items


@pytest.mark.slow
@pytest.mark.parametrize("halves", [1, 2])
def test_halves_are_cleaned_in_turns_within_a_tenth_of_free_space(
    store: RocksDBStore,
    tmp_path: Path,
    queued: list[Compactions],
    monkeypatch: pytest.MonkeyPatch,
    halves: int,
) -> None:
    """While the other half does nothing, no file goes away, and the first must not fill the disk."""
    monkeypatch.setattr(rocksdb_compaction, "BLOB_FILES_MIN", 1000)
    items = fill_blob_files(store)
    size = disk_bytes(tmp_path)
    monkeypatch.setattr(rocksdb_compaction, "_free_bytes", lambda _path: 1.1 * size - disk_bytes(tmp_path))
    store.copy_to(tmp_path / "copy")
    with closing(RocksDBStore(tmp_path / "copy")) as copy:
        dropped = [(store, (b"", b"0500")), (copy, (b"0500", END))][:halves]
        for half, deleted in dropped:
            half.delete_ranges([deleted])
            half.reclaim(anew=True)
        while queued:
            if (compactions := queued.pop(0)).step():
                queued.append(compactions)
            assert disk_bytes(tmp_path) < 1.07 * size
        for half, (low, high) in dropped:
            assert halves == 1 or half._compactions.space.blobs < 0.55 * size
            assert dict(half.range(b"", END)) == {key: items[key] for key in items if not low <= key < high}


@pytest.mark.parametrize("is_tight", [False, True])
def test_little_garbage_is_cleaned_only_on_a_tight_disk(
    store: RocksDBStore, queued: list[Compactions], monkeypatch: pytest.MonkeyPatch, *, is_tight: bool
) -> None:
    fill(store, 2000, random.Random(10))
    store._db.compact_range(None, None)
    store.delete_ranges([(b"", b"0050")])
    store._db.compact_range(None, None)
    monkeypatch.setattr(rocksdb_compaction, "_free_bytes", lambda _path: 150_000 if is_tight else 1 << 30)
    store.write([(b"k", b"v")])
    assert bool(queued) == is_tight


def test_step_covers_a_bounded_range_of_keys(
    store: RocksDBStore, queued: list[Compactions], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other stores get their turns in between."""
    monkeypatch.setattr(rocksdb_compaction, "STEP_BYTES", 1)
    rng = random.Random(11)
    for first in range(0, KEYS, 100):
        store.write((b"%04d" % number, rng.randbytes(500)) for number in range(first, first + 100))
    store.write((b"%04d" % number, None) for number in range(KEYS))
    store.reclaim(anew=True)
    steps = 0
    while queued[0].step():
        steps += 1
    assert steps >= 3
    assert store.reclaim(anew=False)
    assert store._compactions.space.total < KEYS * 50


def test_small_batches_do_not_shrink_the_levels_of_a_large_store() -> None:
    _files, base_bytes = Space(tables=1 << 40, blobs=0, garbage=0, blob_files=0).levels_for(1 << 20)
    assert base_bytes == 1 << 30


def test_compaction_that_was_refused_is_reported_and_repeated(
    store: RocksDBStore, queued: list[Compactions], monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a full disk RocksDB refuses compactions silently, and flushes with an error."""
    fill(store, 500, random.Random(7))
    store.delete_ranges([(b"", END)])
    db = store._compactions._db
    stopped = Mock(wraps=db, compact_range=Mock(), flush=Mock(side_effect=Exception("No space left")))
    with monkeypatch.context() as patch:
        patch.setattr(store._compactions, "_db", stopped)
        store.reclaim(anew=True)
        compact(queued)
    with pytest.raises(OSError, match="compaction failed"):
        store.reclaim(anew=False)
    assert not store.reclaim(anew=False)
    compact(queued)
    assert store.reclaim(anew=False)
    assert store._compactions.space.total < KEYS * 50


@pytest.mark.parametrize("kind", [ValueError, BaseException])
def test_unexpected_error_of_a_compaction_is_logged_once_and_ends_no_thread(
    store: RocksDBStore,
    queued: list[Compactions],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    kind: type[BaseException],
) -> None:
    fill(store, 500, random.Random(8))
    store.delete_ranges([(b"", END)])
    with monkeypatch.context() as patch:
        patch.setattr(Compactions, "_compact", Mock(side_effect=kind("surprise")))
        for anew in (True, False):
            assert not store.reclaim(anew=anew)
            compact(queued)
            with pytest.raises(OSError, match="compaction failed"):
                store.reclaim(anew=False)
    assert caplog.text.count("a compaction failed") == 1
    assert not store.reclaim(anew=False)
    compact(queued)
    assert store.reclaim(anew=False)
    assert store._compactions.space.total < KEYS * 50


def test_many_small_blob_files_are_merged() -> None:
    assert Space(tables=1 << 20, blobs=1 << 20, garbage=0, blob_files=100).share_to_clean(4) == 1
    assert Space(tables=1 << 20, blobs=1 << 30, garbage=0, blob_files=100).share_to_clean(4) == 0


def test_blob_files_may_come_and_go_while_their_numbers_are_read() -> None:
    assert not Space(tables=1 << 20, blobs=1 << 30, garbage=1 << 30, blob_files=0).share_to_clean(4)
    assert not Space(tables=1 << 20, blobs=0, garbage=1 << 30, blob_files=1).share_to_clean(4)


def test_store_closes_while_it_is_compacted(tmp_path: Path) -> None:
    """It can be opened again at once, and has all that it had."""
    rng = random.Random(5)
    for _ in range(5):
        with closing(RocksDBStore(tmp_path)) as store:
            items = fill(store, 2000, rng)
            store.delete_ranges([(b"", b"0200")])
            store.reclaim(anew=True)
            store.write([(b"0300", items[b"0300"])])
        with closing(RocksDBStore(tmp_path)) as store:
            assert dict(store.range(b"", END)) == {key: items[key] for key in items if key >= b"0200"}


def test_writes_wait_longer_the_more_compaction_is_behind(store: RocksDBStore) -> None:
    waits: list[float] = []
    store._db.set_options({"disable_auto_compactions": "true"})
    store._compactions._closed.wait = waits.append  # type: ignore[assignment, method-assign]
    totals = []
    for _ in range(LEVEL_0_FILES_MAX + 10):
        waits.clear()
        store.write([(b"k", b"v")])
        totals.append(sum(waits))
    assert not any(totals[:LEVEL_0_FILES_MAX])
    assert 0 < totals[-5] < totals[-1]
    store._db.compact_range(None, None)
    assert store._compactions.debt < 1


def test_compactions_pause_until_the_last_copy_is_sent(store: RocksDBStore, tmp_path: Path) -> None:
    """A copy is paused only when it is first opened, and a closed store needs no end of the pause."""
    store.pause_compactions()
    store.pause_compactions()
    store.copy_to(tmp_path / "copy")
    with closing(RocksDBStore(tmp_path / "copy")):
        assert is_paused(tmp_path / "copy")
    with closing(RocksDBStore(tmp_path / "copy")) as copy:
        assert not is_paused(tmp_path / "copy")
        copy.pause_compactions()
    copy.resume_compactions()
    store.resume_compactions()
    assert is_paused(tmp_path / "store")
    store.resume_compactions()
    assert not is_paused(tmp_path / "store")


def test_first_pause_of_a_copy_ends_by_itself(store: RocksDBStore, tmp_path: Path) -> None:
    store.copy_to(tmp_path / "copy")
    with closing(RocksDBStore(tmp_path / "copy")) as copy:
        for _ in range(PAUSED_WRITES_MAX + 1):
            copy.write([(b"k", b"v")])
        assert not is_paused(tmp_path / "copy")


def test_pauses_do_not_starve_compactions(
    store: RocksDBStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One ends after a few writes, and none begins in a store that is behind."""
    store.pause_compactions()
    for _ in range(PAUSED_WRITES_MAX + 1):
        assert is_paused(tmp_path / "store")
        store.write([(b"k", b"v")])
    assert not is_paused(tmp_path / "store")
    monkeypatch.setattr(rocksdb_compaction, "LEVEL_0_FILES_MAX", PAUSED_WRITES_MAX)
    store.pause_compactions()
    assert not is_paused(tmp_path / "store")


def test_store_of_an_earlier_release_gets_blob_files(tmp_path: Path, queued: list[Compactions]) -> None:
    """Those releases can still read it."""
    rng = random.Random(6)
    items = {b"%04d" % number: rng.randbytes(2000) for number in range(KEYS)}
    with closing(Rdict(str(tmp_path), Options(raw_mode=True))) as old:
        for key, value in items.items():
            old[key] = value
    with closing(RocksDBStore(tmp_path)) as store:
        store.write([(b"0100", None)])
        del items[b"0100"]
        store.reclaim(anew=True)
        compact(queued)
        assert store._compactions.space.blob_files
    options = Options(raw_mode=True)
    with closing(Rdict(str(tmp_path), options, column_families={"default": options})) as old:
        assert dict(old.items()) == items


@pytest.mark.parametrize("way_out", ["close", "debt"])
def test_paced_compaction_holds_up_no_write_and_no_close(store: RocksDBStore, way_out: str) -> None:
    """At a rate of 0 the compaction would never end."""
    rng = random.Random(1)
    hurry_compactions(0)
    pace_compactions(0)
    try:
        for first in range(10):
            store.write((b"%04d" % number, rng.randbytes(20_000)) for number in range(first, 200, 10))
        wait_until(lambda: pace_compactions(0), timeout_s=30, what="a compaction writes")
        assert not store._compactions.space.blobs
        if way_out == "debt":
            for _ in range(LEVEL_0_FILES_MAX):
                store.write([(b"0100", b"v")])
            wait_until(lambda: store._compactions.space.blobs, timeout_s=30, what="the compaction ends")
        store.close()
    finally:
        pace_compactions(math.inf)
