"""A log starts small, and its segments grow with it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from redraft.base.errors import StorageFailedError
from redraft.raft.entry import HardState
from redraft.simulation.checkers.group_log_model import contents
from redraft.storage.wal import WalOptions, WriteAheadLog
from redraft.storage.wal.options import MIB
from tests.storage.wal.small_log import DIRECTORY, SMALL, append, entry, let_go, opened
from tests.support.storage.faulty_file_system import FaultyFileSystem

GROWING = replace(SMALL, segment_bytes=512 << 10)
"""As with the defaults, a segment of full size is 16 times as large as the first."""
SIZE = 3000


def spare_bytes(files: FaultyFileSystem) -> int:
    """Return the size of the last file."""
    return len(files.read_file(files.names(DIRECTORY)[-1]))


def write(log: WriteAheadLog, size: int = SIZE) -> None:
    """Make one more entry durable."""
    append(log, 1, size=size)
    log.sync()


def test_new_log_takes_two_small_segments() -> None:
    """With the default options, and also after restarts."""
    files = FaultyFileSystem()
    for _ in range(3):
        log = opened(files, WalOptions(threads=False))
        write(log)
        assert 8 * MIB <= log.disk_bytes < 8.1 * MIB
        log.close()


def test_segments_double_up_to_their_full_size_and_keep_it_after_a_restart() -> None:
    """A large log does not begin again with small segments."""
    files = FaultyFileSystem()
    log = opened(files, GROWING)
    sizes = {spare_bytes(files): None}
    for _ in range(400):
        write(log)
        sizes[spare_bytes(files)] = None
    assert list(sizes) == sorted(sizes)
    assert (len(sizes), max(sizes)) == (5, GROWING.segment_bytes)
    log.close()
    opened(files, GROWING).close()
    assert spare_bytes(files) == GROWING.segment_bytes


@pytest.mark.parametrize("kept", ["nothing", "some", "all"])
@pytest.mark.parametrize("size", [SIZE, 100_000])
def test_growing_log_survives_a_power_cut_in_each_segment(kept: str, size: int) -> None:
    """Also with entries that are larger than the small segments."""
    files = FaultyFileSystem()
    count = 0
    while count * size < 2 * GROWING.segment_bytes:
        log = opened(files, GROWING)
        assert contents(log.group(1)) == [entry(index, size=size) for index in range(1, count + 1)]
        segments = len(files.names(DIRECTORY))
        while len(files.names(DIRECTORY)) < segments + 2:
            write(log, size)
            count += 1
        files.cut_power(kept)
        let_go(log)
    log = opened(files, GROWING)
    assert contents(log.group(1)) == [entry(index, size=size) for index in range(1, count + 1)]
    log.close()


@pytest.mark.parametrize("size", [SIZE, 50_000])
@pytest.mark.parametrize("capacity_kib", [70, 100, 150, 300, 600, 900])
def test_reserve_remains_when_the_disk_fills_while_the_log_grows(capacity_kib: int, size: int) -> None:
    """Whichever segment is the last that fits, entries are refused in time, and votes are still saved."""
    files = FaultyFileSystem()
    files.capacity = capacity_kib << 10
    log = opened(files, GROWING)
    for each in (size, 100):
        while log.has_room(each):
            write(log, each)
    assert log.disk_full
    for term in range(1, 50):
        log.group(1).save(HardState(term, 1))
        log.sync()
    log.close()


@pytest.mark.parametrize("capacity_kib", [200, 600])
def test_young_log_preallocates_the_room_that_it_promises_to_a_large_entry(capacity_kib: int) -> None:
    """It needs no margin of free space, and the disk may fill before the entry is written."""
    files = FaultyFileSystem()
    files.capacity = capacity_kib << 10
    log = opened(files, GROWING)
    write(log)
    assert log.has_room(100_000)
    files.capacity -= files.free_bytes(DIRECTORY)
    write(log, 100_000)
    log.group(1).save(HardState(2, 1))
    log.sync()
    files.cut_power("nothing")
    let_go(log)
    files.capacity = 2 * MIB
    log = opened(files, GROWING)
    assert contents(log.group(1)) == [entry(1, size=SIZE), entry(2, size=100_000)]
    log.close()


def test_entry_larger_than_a_segment_waits_if_its_space_is_taken_before_the_write() -> None:
    files, size = FaultyFileSystem(), 3 * GROWING.segment_bytes
    log = WriteAheadLog.open(DIRECTORY, GROWING, files)
    assert log.has_room(size)
    files.capacity = size // 2
    append(log, 1, size=size)
    for now_ms in range(3):
        log.step()
        log.maintain(now_ms)
        log.take_durable()
    assert log.awaits_segment
    with pytest.raises(StorageFailedError, match="is full"):
        log.sync()
    files.capacity = 3 * size
    log.maintain(3)
    assert not log.awaits_segment
    log.step()
    log.close()
    log = opened(files, GROWING)
    assert contents(log.group(1)) == [entry(1, size=size)]
    log.close()


def test_large_entry_that_was_accepted_without_a_spare_segment_waits_while_the_disk_is_full() -> None:
    """Extending the small segment that is created next would stop the node."""
    files = FaultyFileSystem()
    log = WriteAheadLog.open(DIRECTORY, GROWING, files)
    append(log, 1)
    assert log.has_room(100_000)
    append(log, 1, size=100_000)
    files.capacity = 100 << 10
    for _ in range(3):
        log.step()
        log.take_durable()
    assert (log.awaits_segment, log.disk_full) == (True, True)
    files.capacity = 2 * MIB
    log.step()
    log.close()
    log = opened(files, GROWING)
    assert contents(log.group(1)) == [entry(1), entry(2, size=100_000)]
    log.close()
