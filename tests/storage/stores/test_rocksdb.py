"""Details of RocksDB."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from contextlib import closing
from operator import sub
from pathlib import Path
from threading import Thread

import pytest

from redraft.storage.stores import rocksdb
from redraft.storage.stores.rocksdb import CACHE_BYTES, RocksDBStore
from tests.support.storage.syscall_recorder import TREE, compiled


def test_rocksdb_range_keeps_its_bounds_while_another_thread_writes(tmp_path: Path) -> None:
    """RocksDB must not use range bounds that rocksdict has freed."""
    store = RocksDBStore(tmp_path)
    store.write([(b"%c%04d" % (letter, number), b"v") for letter in b"acez" for number in range(500)])

    def write() -> None:
        for _ in range(20):
            store.write([(b"m%05d" % number, b"w" * 100) for number in range(3000)])

    writer = Thread(target=write)
    writer.start()
    try:
        while writer.is_alive():
            for reverse in (False, True):
                keys = [key for key, _ in store.range(b"c", b"d", reverse=reverse)]
                assert keys == sorted((b"c%04d" % number for number in range(500)), reverse=reverse)
                assert list(store.range(b"\xffe\0\0\0\0", b"\xffe\0\0\0\1", reverse=reverse)) == []
    finally:
        writer.join()
        store.close()


def test_rocksdb_has_its_filter_and_its_cache_after_a_restart(tmp_path: Path) -> None:
    for _ in range(2):
        RocksDBStore(tmp_path).close()
        logged = (tmp_path / "LOG").read_text()
        assert re.findall(r"filter_policy: (\w+)", logged) == ["bloomfilter"]
        assert re.findall(r" capacity : (\d+)", logged) == [str(CACHE_BYTES)]


def test_rocksdb_syncs_a_large_batch_in_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log's syncs would wait for the whole file."""
    sizes = [0]
    monkeypatch.setattr(rocksdb, "fsync_path", lambda path: sizes.append(path.stat().st_size))
    with closing(RocksDBStore(tmp_path)) as store:
        store.write((b"%04d" % number, os.urandom(20_000)) for number in range(800))
    assert max(map(sub, sizes[1:], sizes)) < 6 << 20


READING_DURING_SYNCS = """
import ctypes, os, sys, threading
from pathlib import Path
from redraft.storage.stores.rocksdb import RocksDBStore

(told, tell), (wait, go_on) = os.pipe(), os.pipe()

def write(store, number):
    ctypes.CDLL(None).hold_syncs(tell, wait)
    for _ in range(2):
        store.write([(b"k", b"%d" % number)])
    os.write(tell, b"e")

for number in range(2):
    store, syncs = RocksDBStore(Path(sys.argv[1])), 0
    writer = threading.Thread(target=write, args=(store, number))
    writer.start()
    while os.read(told, 1) == b"s":
        store.get(b"k"), list(store.range(b"a", b"z"))
        store._db.property_value("rocksdb.levelstats")  # takes the mutex, as reads do now and then
        syncs += 1
        os.write(go_on, b"g")
    writer.join()
    print(syncs, store.get(b"k").decode())
    store.close()
"""


def test_rocksdb_is_read_during_each_sync_of_a_write(tmp_path: Path) -> None:
    """Each sync waits for another thread's reads: it holds neither the interpreter's lock nor a mutex."""
    library = compiled(tmp_path, Path(__file__).with_name("held_syncs.c"))
    done = subprocess.run(
        [sys.executable, "-c", READING_DURING_SYNCS, str(tmp_path / "store")],
        env=os.environ | {"LD_PRELOAD": str(library), "PYTHONPATH": str(TREE)},
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )
    for number, line in enumerate(done.stdout.splitlines()):
        syncs, value = map(int, line.split())
        assert syncs >= 6, "each write syncs its file, the directory and the manifest"
        assert value == number
    assert done.stdout.count("\n") == 2
