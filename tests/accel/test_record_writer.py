"""The log's writer and the simulator's: order, durability, group commit, failures."""

from __future__ import annotations

import errno
import os
import select
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.accel.record import ScanCursor, ScanStatus
from redraft.accel.writer import FileWriter
from redraft.base.histogram import Histogram
from redraft.simulation.world.log_writer import SteppedWriter
from redraft.storage.wal.file_system import Writer
from redraft.storage.wal.pending_batch import encode_batch
from tests.accel import record_twin as pyrecord
from tests.support.accel.records import unsealed

SEED = 99
VARIANTS = [FileWriter, SteppedWriter]


@pytest.fixture
def event_fd() -> Iterator[int]:
    fd = os.eventfd(0, os.EFD_NONBLOCK)
    yield fd
    os.close(fd)


def wait_for(writer: Writer, event_fd: int, sequence: int) -> None:
    """Wait until a sequence is durable or the writer has failed."""
    writer.step()
    ready = select.poll()
    ready.register(event_fd, select.POLLIN)
    while writer.durable() < sequence and not writer.error():
        assert ready.poll(30_000), "the writer does not signal"
        os.eventfd_read(event_fd)


@pytest.mark.parametrize("variant", VARIANTS)
def test_writer_writes_batches_as_one_chain(variant: type[FileWriter], event_fd: int, tmp_path: Path) -> None:
    """The file scans as one chain, and each batch states a durable sequence before it."""
    path = tmp_path / "segment"
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    writer = variant(event_fd, -1, 4, 0)
    offset = 0
    for sequence in range(5, 300):
        batch = unsealed(sequence, [(1, 1, 0, 1, sequence, b"x" * (sequence * 7 % 500))])
        writer.submit(fd, offset, batch, SEED, sequence == 5)
        offset += len(batch)
        if sequence % 50 == 0:
            wait_for(writer, event_fd, sequence)
    wait_for(writer, event_fd, 299)
    assert (writer.durable(), writer.error(), writer.stop()) == (299, 0, 0)
    assert writer.durable() == 299
    os.close(fd)
    found = pyrecord.batch_scan(path.read_bytes() + bytes(40), ScanCursor(SEED, SEED, 5))
    assert found.status is ScanStatus.END
    assert found.indexes == list(range(5, 300))
    claims = found.batch_durables
    assert claims == sorted(claims)
    assert all(claimed < sequence for sequence, claimed in enumerate(claims, 5))
    assert claims[251 - 5] >= 250


@pytest.mark.parametrize("variant", VARIANTS)
def test_writer_continues_a_chain_in_the_next_file(
    variant: type[FileWriter], event_fd: int, tmp_path: Path
) -> None:
    """The first batch continues the given chain.

    A batch in the next file states that the first file is durable.
    """
    fds = [os.open(tmp_path / name, os.O_RDWR | os.O_CREAT) for name in "ab"]
    writer = variant(event_fd, -1, 7, 0xABC)
    writer.submit(fds[0], 0, encode_batch(8, b"", 0), SEED, False)
    writer.submit(fds[1], 0, encode_batch(9, b"", 0), SEED + 1, True)
    assert writer.stop() == 0
    assert writer.durable() == 9
    for fd in fds:
        os.close(fd)
    first = pyrecord.batch_scan((tmp_path / "a").read_bytes(), ScanCursor(SEED, 0xABC, 8))
    second = pyrecord.batch_scan((tmp_path / "b").read_bytes(), ScanCursor(SEED + 1, SEED + 1, 9))
    assert (first.batch_durables, second.batch_durables) == ([7], [8])


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize(
    ("mode", "asks", "signals"),
    [(os.O_RDWR, False, False), (os.O_RDWR, True, True), (os.O_RDONLY, False, True)],
)
def test_muted_writer_signals_only_failures_until_it_is_asked(
    variant: type[FileWriter], mode: int, asks: bool, signals: bool, event_fd: int, tmp_path: Path
) -> None:
    fd = os.open(tmp_path / "segment", mode | os.O_CREAT)
    writer = variant(event_fd, -1, 0, 0)
    writer.mute()
    if asks:
        assert writer.durable() == 0
    writer.submit(fd, 0, encode_batch(1, b"", 0), SEED, True)
    writer.stop()
    ready = select.poll()
    ready.register(event_fd, select.POLLIN)
    assert bool(ready.poll(0)) == signals
    os.close(fd)


@pytest.mark.parametrize("variant", VARIANTS)
def test_writer_stops_at_the_first_failure(variant: type[FileWriter], event_fd: int, tmp_path: Path) -> None:
    """The errno is kept, the durable sequence does not change, and later batches are dropped."""
    fd = os.open(tmp_path / "segment", os.O_RDWR | os.O_CREAT)
    only_read = os.open(tmp_path / "segment", os.O_RDONLY)
    writer = variant(event_fd, -1, 0, 0)
    writer.submit(only_read, 0, encode_batch(1, b"", 0), SEED, True)
    wait_for(writer, event_fd, 1)
    assert (writer.durable(), writer.error()) == (0, errno.EBADF)
    writer.submit(fd, 0, encode_batch(2, b"", 0), SEED, True)
    assert writer.stop() == errno.EBADF
    assert (writer.durable(), os.fstat(fd).st_size) == (0, 0)
    os.close(fd)
    os.close(only_read)


@pytest.mark.parametrize("variant", VARIANTS)
def test_writer_reports_a_failed_sync(variant: type[FileWriter], event_fd: int) -> None:
    """On a descriptor that accepts writes but no fdatasync the error is that of the sync."""
    full = os.open("/dev/full", os.O_WRONLY)
    writer = variant(event_fd, -1, 0, 0)
    writer.submit(full, 0, encode_batch(1, b"", 0), SEED, True)
    assert writer.stop() == errno.ENOSPC
    os.close(full)
    null = os.open("/dev/null", os.O_WRONLY)
    writer = variant(event_fd, -1, 0, 0)
    writer.submit(null, 0, encode_batch(1, b"", 0), SEED, True)
    assert writer.stop() == errno.EINVAL
    os.close(null)


@pytest.mark.parametrize("variant", VARIANTS)
def test_writer_times_its_syncs(variant: type[FileWriter], event_fd: int, tmp_path: Path) -> None:
    """A sync is counted in the bucket of its time."""
    with open(tmp_path / "segment", "wb") as file:
        writer = variant(event_fd, -1, 0, 0)
        writer.submit(file.fileno(), 0, unsealed(1, [(1, 1, 0, 1, 1, b"x")]), SEED, True)
        wait_for(writer, event_fd, 1)
        times, expected = writer.sync_times(), Histogram()
        writer.stop()
    expected.add(times.usec)
    assert times == expected
