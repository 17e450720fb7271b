"""The snapshot files: complete or missing, wherever the disk fails."""

from __future__ import annotations

import errno
import os
import select
from pathlib import Path

import pytest

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.storage.engine.interface import Chunk
from redraft.storage.snapshot.format import Encoder, Header, Item
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.wal.file_system import EXHAUSTED, OsFileSystem
from tests.rules import checks, storage_rules
from tests.support.storage.faulty_file_system import FaultyFileSystem

DIRECTORY = Path("/snapshots")


class Disk(FaultyFileSystem):
    """Fails at the n-th call that changes something."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__(seed)
        self.calls = 0
        self.fails_at = 0
        self.error = errno.EIO

    def _step(self) -> None:
        self.calls += 1
        if self.calls == self.fails_at:
            raise OSError(self.error, "broken")

    def create(self, path: Path) -> int:
        self._step()
        return super().create(path)

    def pwrite(self, fd: int, data: memoryview, offset: int) -> int:
        self._step()
        return super().pwrite(fd, data, offset)

    def sync(self, fd: int) -> None:
        self._step()
        super().sync(fd)

    def rename(self, old: Path, new: Path) -> None:
        self._step()
        super().rename(old, new)

    def sync_directory(self, directory: Path) -> None:
        self._step()
        super().sync_directory(directory)


def run_jobs(worker: Worker) -> None:
    """Run all jobs and their callbacks."""
    while worker.step():
        worker.take_done()


def blocks(index: int, keys: int) -> tuple[Header, list[bytes]]:
    """Return the header and the blocks of a snapshot of group 1."""
    header, encoder = Header(1, index, 1, b"", 0, 0), Encoder()
    run = Chunk(7, [b"%d" % number for number in range(keys)], [b"v%d" % index] * keys)
    return header, [encoder.header(header), *encoder.chunk(run), encoder.footer()]


def write(store: SnapshotStore, worker: Worker, index: int, keys: int = 5) -> list[OSError | None]:
    """Write a snapshot and return its errors, if it ended."""
    ended: list[OSError | None] = []
    header, parts = blocks(index, keys)
    writing = store.create(1, index)
    for piece in parts:
        writing.write(piece)

    def finished(error: OSError | None) -> None:
        ended.append(error)
        if error is None:
            store.add(header, writing.path, writing.size)

    writing.submit(writing.finish, finished)
    run_jobs(worker)
    return ended


def keys_of(items: list[Item]) -> int:
    return sum(len(item.keys) for item in items if isinstance(item, Chunk))


def test_store_keeps_the_newest_of_each_group() -> None:
    """A finished snapshot replaces the old one, which is removed."""
    files, worker = FaultyFileSystem(), Worker(threaded=False)
    store = SnapshotStore(DIRECTORY, files, worker)
    assert write(store, worker, 10) == write(store, worker, 20) == [None]
    again = SnapshotStore(DIRECTORY, files, worker)
    assert again.newest[1].index == 20
    assert keys_of(list(again.items(again.newest[1]))) == 5
    assert files.names(DIRECTORY) == [again.newest[1].path.name]
    again.drop(1)
    run_jobs(worker)
    assert files.names(DIRECTORY) == []
    worker.close()


@checks(storage_rules.SNAPSHOT_BEFORE_COMPACTION)
@pytest.mark.parametrize("keep", ["nothing", "some", "all"])
def test_store_has_a_complete_snapshot_after_a_power_cut(keep: str) -> None:
    """Wherever the power is cut while a second snapshot is written, one of the two is complete."""
    step, done = 0, False
    while not done:
        step += 1
        files, worker = Disk(step), Worker(threaded=False)
        store = SnapshotStore(DIRECTORY, files, worker)
        write(store, worker, 10)
        files.calls, files.fails_at = 0, step
        done = write(store, worker, 20) == [None]
        files.cut_power(keep)
        files.fails_at = 0
        after = SnapshotStore(DIRECTORY, files, worker)
        assert after.newest[1].index in ((20,) if done else (10, 20))
        assert keys_of(list(after.items(after.newest[1]))) == 5
        assert not after.damaged
        assert len(files.names(DIRECTORY)) == 1
        worker.close()
    assert step > 5


def test_store_reports_a_full_disk_and_removes_the_file() -> None:
    """The snapshot fails, and the next one can succeed."""
    files, worker = Disk(), Worker(threaded=False)
    store = SnapshotStore(DIRECTORY, files, worker)
    files.fails_at, files.error = 3, errno.ENOSPC
    (error,) = write(store, worker, 10)
    assert error is not None
    assert error.errno == errno.ENOSPC
    assert files.names(DIRECTORY) == []
    assert not store.newest
    assert write(store, worker, 11) == [None]
    worker.close()


def test_store_names_a_damaged_file() -> None:
    """A flipped bit in a header is found at the start, elsewhere when the file is read."""
    files, worker = FaultyFileSystem(), Worker(threaded=False)
    store = SnapshotStore(DIRECTORY, files, worker)
    write(store, worker, 10, keys=100)
    name = store.newest[1].path.name
    files.flip(name, store.newest[1].size // 2, 3)
    with pytest.raises(CorruptionError, match=r"00001-0+10\.snap is damaged: a checksum is wrong at offset"):
        list(store.items(store.newest[1]))
    files.flip(name, 25, 3)
    assert name in SnapshotStore(DIRECTORY, files, worker).damaged[1]
    worker.close()


@pytest.mark.parametrize("call", ["open", "read"])
@pytest.mark.parametrize("number", sorted(EXHAUSTED), ids=errno.errorcode.__getitem__)
def test_snapshot_that_cannot_be_read_for_a_moment_is_not_damaged(
    monkeypatch: pytest.MonkeyPatch, call: str, number: int
) -> None:
    """With too few open files or too little memory a node must not give up its state."""
    files, worker = Disk(), Worker(threaded=False)
    store = SnapshotStore(DIRECTORY, files, worker)
    write(store, worker, 10)

    def refuse(*_arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as exhausted:
        exhausted.setattr(files, call, refuse)
        with pytest.raises(StorageFailedError, match=r"Reading .*00001-0+10\.snap failed"):
            list(store.items(store.newest[1]))
    assert keys_of(list(store.items(store.newest[1]))) == 5


def test_store_writes_in_a_thread(tmp_path: Path) -> None:
    """The worker thread writes real files."""
    worker = Worker()
    store = SnapshotStore(tmp_path / "snapshots", OsFileSystem(), worker)
    header, parts = blocks(10, 1000)
    writing = store.create(1, 10)
    for piece in parts:
        writing.write(piece)
    ended: list[OSError | None] = []
    writing.submit(writing.finish, ended.append)

    ready = select.poll()
    ready.register(worker.fileno(), select.POLLIN)
    while not ended:
        assert ready.poll(10_000)
        worker.take_done()
    assert ended == [None]
    assert writing.unwritten_bytes == 0
    store.add(header, writing.path, writing.size)
    assert writing.path.read_bytes().startswith(b"rdrsnap1")
    store.drop(1)
    while writing.path.exists():
        assert ready.poll(10_000)
        worker.take_done()
    worker.close()


def test_store_rejects_an_older_snapshot() -> None:
    """A snapshot that took longer than a newer one from the leader is removed."""
    files, worker = FaultyFileSystem(), Worker(threaded=False)
    store = SnapshotStore(DIRECTORY, files, worker)
    write(store, worker, 20)
    write(store, worker, 10)
    run_jobs(worker)
    assert store.newest[1].index == 20
    assert files.names(DIRECTORY) == [store.newest[1].path.name]
    worker.close()


def test_store_ignores_damage_of_an_older_snapshot() -> None:
    """A damaged snapshot does not matter once there is a newer one."""
    files, worker = FaultyFileSystem(), Worker(threaded=False)
    store = SnapshotStore(DIRECTORY, files, worker)
    write(store, worker, 10)
    files.flip(store.newest[1].path.name, 25, 3)
    store = SnapshotStore(DIRECTORY, files, worker)
    assert store.damaged
    write(store, worker, 20)
    again = SnapshotStore(DIRECTORY, files, worker)
    assert again.newest[1].index == 20
    assert not again.damaged
    worker.close()


def test_store_removes_unfinished_files_when_a_step_fails() -> None:
    """This includes a failure of the last step, when only the name is missing."""
    step, done = 0, False
    while not done:
        step += 1
        files, worker = Disk(), Worker(threaded=False)
        store = SnapshotStore(DIRECTORY, files, worker)
        files.fails_at = files.calls + step
        done = write(store, worker, 10) == [None]
        assert not [name for name in files.names(DIRECTORY) if name.endswith(".new")]
        worker.close()
    assert step > 5
