"""A store names the cause of a failed write, and then either resumes or stops its node."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from redraft.storage.stores import btree
from redraft.storage.stores.rocksdb import RocksDBStore
from tests.support.cluster.small_disk import BLOCKS, small_disk
from tests.support.cluster.wait import wait_until
from tests.support.storage.syscall_recorder import TREE, compiled

BEGINNING = """
import ctypes, errno, sys
from pathlib import Path
from redraft.base.errors import StorageFailedError
from redraft.storage.stores import rocksdb
from tests.support.cluster.wait import wait_until

fail, path = ctypes.CDLL(None).fail_calls, Path(sys.argv[1])
store = rocksdb.RocksDBStore(path / "store")

def write():
    try:
        store.write([(b"k", b"v")])
    except OSError as error:
        return f"{errno.errorcode[error.errno]} {error.strerror}"
    except StorageFailedError as error:
        return f"stopped {error}"
    return "written"

def fail_a_compaction(number):
    write(), write()
    fail(b".sst", number, 0)
    store._db.compact_range(None, None)
    fail(b"", 0, 0)
"""
UNPATCHED = """
from redraft.accel import library_syncs
library_syncs.redirect_syncs = lambda _module: None
"""
"""Makes rocksdict behave like a build whose system calls the C extension can't intercept."""


@pytest.fixture
def run(tmp_path):
    def run(*lines, is_patched=True):
        beginning = BEGINNING if is_patched else UNPATCHED + BEGINNING
        library = compiled(tmp_path, Path(__file__).with_name("failing_calls.c"))
        return subprocess.check_output(
            [sys.executable, "-c", "\n".join((beginning, *lines, "store.close()")), tmp_path],
            env=os.environ | {"LD_PRELOAD": str(library), "PYTHONPATH": str(TREE)},
            text=True,
            timeout=60,
        )

    return run


@pytest.mark.parametrize("number", [errno.EIO, errno.EMFILE])
def test_rocksdb_stops_after_an_error_from_which_it_does_not_resume(run, number):
    outcome = run(f"fail_a_compaction({number})", "print(write())")
    assert outcome.startswith("stopped")
    assert os.strerror(number) in outcome


def test_rocksdb_resumes_after_a_full_quota(run):
    run(
        "rocksdb.FULL_REFUSALS = 1 << 30",
        "fail_a_compaction(errno.EDQUOT)",
        "wait_until(lambda: write() == 'written', timeout_s=50, what='a write')",
    )


def test_rocksdb_that_needs_a_restart_waits_for_space(run):
    outcomes = run(
        "fail_a_compaction(errno.EDQUOT)",
        "for rocksdb.COMPACTION_BYTES_MAX in 1 << 60, 1:",
        "    print(*sorted({write().split()[0] for _ in range(rocksdb.FULL_REFUSALS)}))",
        is_patched=False,
    )
    assert outcomes.splitlines() == ["EDQUOT", "EDQUOT stopped"]


def test_rocksdb_that_refuses_batches_is_reopened(run):
    outcomes = run(
        "fail_a_compaction(errno.EDQUOT)",
        "for _ in range(3):",
        "    store.recover()",
        "    print(write().split()[0])",
        is_patched=False,
    )
    assert outcomes.split() == ["EDQUOT", "EDQUOT", "written"]


def test_rocksdb_works_without_hard_links(run):
    copy = "store.copy_to(path / 'copy'); store.close(); store = rocksdb.RocksDBStore(path / 'copy')"
    assert run("fail(b'', 0, errno.EPERM)", "write()", copy, "print(store.get(b'k'))") == "b'v'\n"


def test_rocksdb_that_cannot_be_patched_names_hard_links(run):
    assert run("fail(b'', 0, errno.EPERM)", "print(write())", is_patched=False).startswith("EIO a hard link")


@pytest.mark.parametrize(
    ("error", "spare_bytes", "number"),
    [
        (lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EDQUOT)}"), 1, errno.EDQUOT),
        (lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EIO)}"), 1, errno.EIO),
        (lmdb.Error(f"mdb_txn_commit: {os.strerror(errno.EIO)}"), 1 << 60, errno.ENOSPC),
        (lmdb.MapFullError("mdb_put: MDB_MAP_FULL"), 1, errno.ENOMEM),
    ],
)
def test_btree_tells_a_full_disk_from_other_errors(tmp_path, monkeypatch, error, spare_bytes, number):
    def batch():
        yield b"k", b"v"
        raise error

    monkeypatch.setattr(btree, "SPARE_BYTES", spare_bytes)
    with closing(btree.BTreeStore(tmp_path)) as store, pytest.raises(OSError, match=rf"Errno {number}\]"):
        store.write(batch())


@pytest.mark.parametrize("free_blocks", [0, 50])
def test_btree_on_a_full_disk_gets_to_use_the_pages_that_its_last_write_freed(tmp_path, free_blocks):
    rows = [(b"%04d" % number, bytes([number % 256]) * 4000) for number in range(900)]
    with small_disk(tmp_path / "disk") as disk:
        with closing(btree.BTreeStore(disk.path)) as store:
            for batch in rows[:300], rows[300:600], rows[600:], [(key, None) for key, _ in rows[:600]]:
                store.write(batch)
                store.refresh()
            size = store.file_bytes
            disk.fill(BLOCKS, free_blocks)
            with pytest.raises(OSError, match="No space"):
                store.write(rows[:300])
            store.recover()
            store.write(rows[:300])
            assert (disk.path / btree.DATA).stat().st_size < size + (40 << 10)
        with closing(btree.BTreeStore(disk.path)) as store:
            assert list(store.range(b"", b"\xff")) == rows[:300] + rows[600:]


@pytest.mark.slow
def test_rocksdb_drops_deleted_keys_after_a_compaction_has_found_no_space(tmp_path):
    """From then on, RocksDB refuses a compaction unless all of its input would fit once more."""

    def reclaim():
        store.recover()
        return store.reclaim(anew=False)

    with small_disk(tmp_path / "disk") as disk, closing(RocksDBStore(disk.path / "store")) as store:
        for _ in range(2):
            store.write((b"k%05d" % number, os.urandom(900)) for number in range(20_000))
        disk.fill(BLOCKS, 2000)
        store.reclaim(anew=True)
        with pytest.raises(OSError, match="A compaction failed"):
            wait_until(lambda: store.reclaim(anew=False), timeout_s=60, what="a failure")
        store.delete_ranges([(b"k", b"l")])
        store.reclaim(anew=True)
        wait_until(reclaim, timeout_s=20, what="the compaction", expected=(OSError,))
        assert store.usage(0).live_bytes < 1 << 20


@pytest.mark.parametrize("was_copying", [False, True])
def test_btree_replaces_a_lock_file_that_is_copied_on_write(tmp_path, monkeypatch, was_copying):
    """A store into its mapping would need a new block, and get SIGBUS on a full btrfs."""
    btree.BTreeStore(tmp_path).close()
    monkeypatch.setattr(btree, "overwrite_files_in_place", lambda _path: was_copying)
    with (tmp_path / btree.LOCK).open("rb") as old, closing(btree.BTreeStore(tmp_path)):
        assert os.fstat(old.fileno()).st_nlink == (not was_copying)
