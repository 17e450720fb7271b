"""The contract of all stores on disk: order, views, atomic batches, damage, full disks."""

from __future__ import annotations

import errno
import os
import random
import resource
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

import lmdb
import pytest

from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import StorageFailedError
from redraft.storage.stores import btree, registry, rocksdb
from redraft.storage.stores.btree import DATA, PLAIN_BYTES_MAX, BTreeStore
from redraft.storage.stores.disk_store import PARTIAL_SUFFIX, DiskStore, StoreCorruptionError, damage_note
from redraft.storage.stores.rocksdb import RocksDBStore
from tests.support.campaign import seeds
from tests.support.storage.stores import END, STORES, value_of


@pytest.fixture(params=STORES)
def kind(request: pytest.FixtureRequest) -> str:
    """The name of each kind of store."""
    return str(request.param)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A directory for a store."""
    return tmp_path / "store"


def test_setting_engine_lists_all_engines() -> None:
    """The setting has exactly the engines of the registry as choices."""
    assert SETTING_BY_NAME["engine"].choices == ("hash", *registry.STORES)


def write_and_refresh(store: DiskStore, items: dict[bytes, bytes | None]) -> None:
    """Write a batch and refresh."""
    store.write(sorted(items.items()))
    store.refresh()


def key_of(rng: random.Random, long: int) -> bytes:
    """Return a key that has a common prefix with many others and is short, just at the limit, or long."""
    begin = bytes([rng.choice((0x61, 0x62, 0xFF))]) * (long + rng.choice((-3, -2, -1, 0, 0, 0, 1)))
    return begin + rng.choice((b"", b"\0", b"\xff", b"\xff" * 20, rng.randbytes(2), rng.randbytes(700)))


@pytest.mark.parametrize("long", [4, PLAIN_BYTES_MAX])
@pytest.mark.parametrize("seed", seeds(1, 5))
def test_store_sorts_keys_of_any_length(kind: str, path: Path, long: int, seed: int) -> None:
    """Reads, and ranges with bounds of any length from both ends, agree with a model."""
    print("seed", seed)
    rng = random.Random(seed)
    store = STORES[kind](path)
    model: dict[bytes, bytes] = {}
    for _ in range(60):
        batch = {key_of(rng, long): rng.choice((None, rng.randbytes(5))) for _ in range(6)}
        batch |= dict.fromkeys(rng.sample(sorted(model), min(2, len(model))))
        write_and_refresh(store, dict(batch))
        model = {key: value for key, value in (model | batch).items() if value is not None}
        low, high = key_of(rng, long), key_of(rng, long)
        for first, end in ((low, high), (b"", high), (low, END)):
            expected = sorted((key, value) for key, value in model.items() if first <= key < end)
            assert list(store.range(first, end)) == expected
            assert list(store.range(first, end, reverse=True)) == expected[::-1]
            view = store.view()
            assert list(view.range(first, end)) == expected
            assert list(view.range(first, end, reverse=True)) == expected[::-1]
            view.close()
        for key in (low, high, *batch):
            assert store.get(key) == model.get(key)
    store.close()
    store = STORES[kind](path)
    assert dict(store.range(b"", END)) == model
    store.close()


def test_store_ranges_are_independent(kind: str, path: Path) -> None:
    """Two ranges can be read alternately."""
    store = STORES[kind](path)
    write_and_refresh(
        store, {b"%c%02d" % (letter, number): b"v" for letter in b"abc" for number in range(50)}
    )
    one, other = store.range(b"b", b"c"), store.range(b"a", b"b", reverse=True)
    turns = list(zip(one, other, strict=True))
    assert [key for (key, _), _ in turns] == [b"b%02d" % number for number in range(50)]
    assert [key for _, (key, _) in turns] == [b"a%02d" % number for number in range(49, -1, -1)]
    store.close()


def test_store_view_does_not_show_later_writes(kind: str, path: Path) -> None:
    """Later writes do not appear in a view."""
    store = STORES[kind](path)
    before: dict[bytes, bytes | None] = {b"%03d" % number: b"before" for number in range(0, 100, 2)}
    write_and_refresh(store, before)
    view = store.view()
    write_and_refresh(store, {b"%03d" % number: b"after" for number in range(100)})
    write_and_refresh(store, {b"%03d" % number: None for number in range(0, 100, 4)})
    assert dict(view.range(b"", END)) == before
    assert dict(view.range(b"050", END, reverse=True)) == {
        key: value for key, value in before.items() if key >= b"050"
    }
    view.close()
    assert len(list(store.range(b"", END))) == 75
    store.close()


def test_store_with_an_unfinished_bulk_load_is_usable(kind: str, path: Path) -> None:
    """Data counts only after `finish_bulk_load`: before that a power cut may leave anything."""
    store = STORES[kind](path)
    store.bulk_load([(b"b", b"1"), (b"a", b"2")])
    assert dict(store.range(b"", END)) in ({}, {b"a": b"2", b"b": b"1"})
    store.refresh()
    assert dict(store.range(b"", END)) == {b"a": b"2", b"b": b"1"}
    if kind == "btree":
        store.close()
        (path / DATA).write_bytes(b"half of it" * 1000)
        store = STORES[kind](path)
        assert list(store.range(b"", END)) == []
        store.bulk_load([(b"b", b"1"), (b"a", b"2")])
    store.finish_bulk_load()
    store.close()
    store = STORES[kind](path)
    assert dict(store.range(b"", END)) == {b"a": b"2", b"b": b"1"}
    store.close()


def test_store_accepts_an_empty_batch(kind: str, path: Path) -> None:
    """An empty batch changes nothing."""
    store = STORES[kind](path)
    store.write([])
    assert list(store.range(b"", END)) == []
    store.close()


def test_store_deletes_ranges(kind: str, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Repeated calls delete exactly the ranges, for good; a view keeps them, and later writes count."""
    monkeypatch.setattr(btree, "DELETED_KEYS_MAX", 7)
    monkeypatch.setattr(rocksdb, "RANGES_MAX", 2)
    store = STORES[kind](path)
    items = {b"%03d" % number: b"v" for number in range(100)}
    write_and_refresh(store, dict(items))
    view = store.view()
    ranges = [(b"010", b"030"), (b"0301", b"0302"), (b"09", b"1")]
    while ranges:
        del ranges[: store.delete_ranges(ranges)]
    write_and_refresh(store, {b"020": b"later"})
    assert dict(view.range(b"", END)) == items
    view.close()
    store.close()
    store = STORES[kind](path)
    left = {b"%03d" % number: b"v" for number in (*range(10), *range(30, 90))}
    assert dict(store.range(b"", END)) == left | {b"020": b"later"}
    store.close()


def test_store_and_its_copy_are_independent(kind: str, path: Path) -> None:
    """The copy has what was written, replaces what a crash left, and shares files if the store says so."""
    store, target = STORES[kind](path), path.with_name("copy")
    write_and_refresh(store, {b"a": b"1", b"b": b"2"})
    (path.with_name("copy" + PARTIAL_SUFFIX) / "copy").mkdir(parents=True)
    store.copy_to(target)
    assert sorted(each.name for each in path.parent.iterdir()) == ["copy", "store"]
    assert any(file.stat().st_nlink > 1 for file in target.iterdir()) == store.copies_by_links
    copy = STORES[kind](target)
    write_and_refresh(store, {b"a": None})
    write_and_refresh(copy, {b"b": b"3"})
    assert dict(store.range(b"", END)) == {b"b": b"2"}
    store.close()
    shutil.rmtree(path)
    assert dict(copy.range(b"", END)) == {b"a": b"1", b"b": b"3"}
    copy.close()


# ---- damage ----


def flip(path: Path, pattern: bytes) -> None:
    """Flip a bit in the files of a store wherever a pattern is found."""
    flipped = 0
    for file in path.iterdir():
        data = bytearray(file.read_bytes())
        at = data.find(pattern)
        while at >= 0:
            data[at] ^= 1
            flipped += 1
            at = data.find(pattern)
        file.write_bytes(data)
    assert flipped, "the pattern is in no file"


@pytest.mark.parametrize("read", ["get", "range", "view"])
def test_store_reports_a_value_that_was_changed_on_disk(kind: str, path: Path, read: str) -> None:
    """Damage raises an error, and a note of it keeps the store from being opened again."""
    store = STORES[kind](path)
    write_and_refresh(store, {b"%03d" % number: value_of(number) for number in range(100)})
    store.close()
    flip(path, value_of(50)[:20])
    with pytest.raises(StoreCorruptionError, match="is damaged"):  # noqa: PT012 - either call may raise
        store = STORES[kind](path)
        try:
            if read == "get":
                store.get(b"050")
            elif read == "range":
                list(store.range(b"", END))
            else:
                list(store.view().range(b"", END))
        finally:
            store.close()
    assert "is damaged" in damage_note(path)


READING = """
import sys
from pathlib import Path
from tests.support.storage.stores import END, STORES, value_of
from redraft.base.errors import StorageFailedError
from redraft.storage.stores.disk_store import StoreCorruptionError

try:
    store = STORES[sys.argv[1]](Path(sys.argv[2]))
    found = list(store.range(b"", END))
    got = [(b"%03d" % number, store.get(b"%03d" % number)) for number in range(100)]
except (StoreCorruptionError, StorageFailedError, OSError) as error:
    print("told", type(error).__name__)
else:
    whole = [(b"%03d" % number, value_of(number)) for number in range(100)]
    print("whole" if found == whole and got == whole else "wrong")
"""


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 4))
def test_store_never_returns_corrupt_data(kind: str, path: Path, seed: int) -> None:
    """After a flipped bit in its files a store returns the right data or an error; LMDB may also crash.

    LMDB does not verify its own pages: it may miss keys, or read outside of them.
    """
    print("seed", seed)
    rng = random.Random(seed)
    store = STORES[kind](path)
    write_and_refresh(store, {b"%03d" % number: value_of(number) for number in range(100)})
    store.close()
    names = [file for file in path.iterdir() if file.suffix in {".sst", ".mdb"} and file.name != "lock.mdb"]
    for file in names:
        whole = file.read_bytes()
        for _ in range(4):
            data = bytearray(whole)
            data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
            file.write_bytes(data)
            (path / "damaged").unlink(missing_ok=True)
            done = subprocess.run(
                [sys.executable, "-c", READING, kind, str(path)], capture_output=True, text=True, check=False
            )
            died = kind == "btree" and done.returncode < 0
            assert died or done.stdout.split()[:1] in (["whole"], ["told"]), done.stdout + done.stderr
        file.write_bytes(whole)


def test_rocksdb_reports_a_missing_file_as_damage(path: Path) -> None:
    """A missing file is permanent damage: the store must not be opened again."""
    store = RocksDBStore(path)
    write_and_refresh(store, {b"k": b"v"})
    store.close()
    next(path.glob("*.sst")).unlink()
    with pytest.raises(StoreCorruptionError):
        RocksDBStore(path)
    assert damage_note(path)


# ---- full disks ----


def test_btree_reports_a_full_map_as_a_lack_of_memory(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The batch is not written, the old data stays, and no damage is noted; there is room after `recover`."""
    monkeypatch.setattr(btree, "MAP_BYTES_MIN", 1 << 20)
    store = BTreeStore(path)
    write_and_refresh(store, {b"k": b"v"})
    batch = [(b"%06d" % number, b"x" * 1000) for number in range(2000)]
    with pytest.raises(OSError, match="MAP_FULL") as error:
        store.write(batch)
    assert error.value.errno == errno.ENOMEM
    store.refresh()
    assert dict(store.range(b"", END)) == {b"k": b"v"}
    write_and_refresh(store, {b"k": b"w"})
    store.recover(2 << 20)
    write_and_refresh(store, dict(batch))
    assert list(store.range(b"", END)) == [*batch, (b"k", b"w")]
    store.close()
    assert not damage_note(path)


def test_btree_maps_no_sparse_file_for_writing(path: Path) -> None:
    """A write to a hole would be SIGBUS on a full disk."""
    store = BTreeStore(path)
    lock = (path / btree.LOCK).stat()
    store.close()
    assert lock.st_blocks * 512 >= lock.st_size == btree.LOCK_BYTES


def test_store_that_cannot_write_when_it_is_opened_says_so(path: Path) -> None:
    """rocksdict writes a file of its own first, and has other words for a failure than RocksDB."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with pytest.raises(OSError, match="File too large"), ExitStack() as stack:  # noqa: PT012
        stack.callback(resource.setrlimit, resource.RLIMIT_FSIZE, limits)
        resource.setrlimit(resource.RLIMIT_FSIZE, (1, limits[1]))
        RocksDBStore(path)
    assert not damage_note(path)
    RocksDBStore(path).close()


@pytest.mark.slow
def test_btree_grows_before_it_is_full(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Batches that rewrite all keys find room, whatever the store began with; a view may stay open."""
    monkeypatch.setattr(btree, "MAP_BYTES_MIN", 1 << 20)
    store = BTreeStore(path)
    expected: dict[bytes, bytes | None] = {}
    for round_ in range(1, 30):
        new = {b"%06d" % number: b"%d" % round_ * 1000 for number in range(100 * round_)}
        store.recover(sum(map(len, new.values())))
        view = store.view()
        write_and_refresh(store, new)
        assert dict(view.range(b"", END)) == expected
        view.close()
        expected = new
    store.bulk_load((b"x%06d" % number, b"x" * 1000) for number in range(20_000))
    store.finish_bulk_load()
    assert len(list(store.range(b"x", END))) == 20_000
    store.close()


MANY = """
import resource, sys
from pathlib import Path
from tests.support.storage.stores import STORES

_soft, hard = resource.getrlimit(resource.RLIMIT_AS)
resource.setrlimit(resource.RLIMIT_AS, (8 << 30, hard))
stores = [STORES["btree"](Path(sys.argv[1]) / str(number)) for number in range(80)]
for store in stores:
    store.recover(32 << 20)
    store.write([(b"k", b"v")])
    store.refresh()
    assert store.get(b"k") == b"v"
"""


def test_btree_leaves_addresses_to_other_groups(path: Path) -> None:
    """A small machine, or a node with very many groups, has too few for a large map each."""
    path.mkdir()
    with lmdb.open(str(path / "0"), map_size=1 << 38):
        pass  # as the first release made them
    done = subprocess.run(
        [sys.executable, "-c", MANY, str(path)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


FILLING = """
import os, resource, signal, sys
from pathlib import Path
from tests.support.storage.stores import END, STORES

signal.signal(signal.SIGXFSZ, signal.SIG_IGN)  # a file that would grow too large is an error
store = STORES[sys.argv[1]](Path(sys.argv[2]))
store.write([(b"%06d" % number, os.urandom(1000)) for number in range(1000)])
store.refresh()
before = list(store.range(b"", END))
_soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (2 << 20, hard))
batch = [(b"%06d" % number, os.urandom(1000)) for number in range(500, 6000)]
for _ in range(3):
    try:
        store.write(batch)
    except OSError as error:
        print("refused", error.errno)
    store.refresh()
    assert list(store.range(b"", END)) == before
resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))
store.write(batch)
store.refresh()
assert list(store.range(b"", END)) == before[:500] + batch
store.close()
store = STORES[sys.argv[1]](Path(sys.argv[2]))
assert list(store.range(b"", END)) == before[:500] + batch
"""


@pytest.mark.slow
def test_store_can_retry_a_batch_after_a_full_disk(kind: str, path: Path) -> None:
    """The error is reported each time, and the batch succeeds once there is space."""
    done = subprocess.run(
        [sys.executable, "-c", FILLING, kind, str(path)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("refused") == 3
    assert not damage_note(path)


def test_btree_continues_after_a_failed_write_of_its_root(path: Path) -> None:
    """LMDB writes the root through a descriptor of its own, and refuses all transactions once that failed."""
    store = BTreeStore(path)
    write_and_refresh(store, {b"k": b"v"})
    data = (path / DATA).stat()
    opened = [int(name) for name in os.listdir("/proc/self/fd")]
    roots = max(each for each in opened if is_same_file(each, data))
    kept, read_only = os.dup(roots), os.open(path / DATA, os.O_RDONLY)
    os.dup2(read_only, roots)
    with pytest.raises(OSError, match="Bad file descriptor"):
        store.write([(b"k", b"w")])
    os.dup2(kept, roots)
    os.close(kept)
    os.close(read_only)
    with pytest.raises(OSError, match="MDB_PANIC"):
        store.write([(b"k", b"w")])
    assert store.get(b"k") == b"v"
    store.recover()
    assert store.get(b"k") == b"v"
    write_and_refresh(store, {b"k": b"w"})
    assert store.get(b"k") == b"w"
    store.close()
    assert not damage_note(path)


def test_store_that_cannot_read_stops_the_node(
    kind: str, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a sentence that names the store: an entry can't be applied without what it reads."""
    store = STORES[kind](path)
    write_and_refresh(store, {b"k": b"v"})

    class Broken:
        def __getattr__(self, _name: str) -> NoReturn:
            raise lmdb.ReadonlyError("Too many open files") if kind == "btree" else OSError("IO error")

    name = "_read" if kind == "btree" else "_db"
    with monkeypatch.context() as broken:
        broken.setattr(store, name, Broken())
        for read in (lambda: store.get(b"k"), lambda: list(store.range(b"", END))):
            with pytest.raises(StorageFailedError, match=f"Reading {path} failed"):
                read()
    assert store.get(b"k") == b"v"
    store.close()


def is_same_file(descriptor: int, other: os.stat_result) -> bool:
    """Whether a descriptor is open and is of a file."""
    try:
        return os.path.samestat(os.fstat(descriptor), other)
    except OSError:
        return False


# ---- kill -9 ----

WRITING = """
import sys
from pathlib import Path
from tests.support.storage.stores import STORES

store = STORES[sys.argv[1]](Path(sys.argv[2]))
first = int(store.get(b"batch") or 0) + 1
for number in range(first, first + 1000):
    value = b"%d" % number
    batch = [(b"batch", value)]
    batch += [(b"k%05d" % key, value * 20 if (key + number) % 3 else None) for key in range(4000)]
    print(number, flush=True)
    store.write(batch)
    print("written", number, flush=True)
"""


@pytest.mark.parametrize("seed", seeds(1, 3))
@pytest.mark.slow
def test_store_writes_batches_atomically_when_killed(kind: str, path: Path, seed: int) -> None:
    """After a SIGKILL the store has all of the batch that was being written, or nothing of it."""
    print("seed", seed)
    rng = random.Random(seed)
    for _ in range(4):
        command = [sys.executable, "-c", WRITING, kind, str(path)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
            assert child.stdout is not None
            for _ in range(rng.randrange(2, 9)):
                child.stdout.readline()
            run_for(child, rng.random() * 0.02)
            os.kill(child.pid, signal.SIGKILL)
            told = child.stdout.read()
        store = STORES[kind](path)
        value = store.get(b"batch")
        assert value is not None
        number = int(value)
        for line in told.splitlines(keepends=True):
            if line.startswith("written") and line.endswith("\n"):
                assert number >= int(line.split()[1])
        expected = {b"k%05d" % key: value * 20 for key in range(4000) if (key + number) % 3}
        assert dict(store.range(b"k", b"l")) == expected
        store.close()


def run_for(child: subprocess.Popen[str], seconds: float) -> None:
    """Let the child run for a moment."""
    try:
        child.wait(seconds)
    except subprocess.TimeoutExpired:
        return
    raise AssertionError("the process ended")
