"""Segments are not filled with zeros while syncs are large, and soon are again when these get small."""

from __future__ import annotations

import errno

import pytest

from redraft.base.errors import StorageFailedError
from redraft.simulation.checkers.group_log_model import contents
from redraft.storage.wal import WriteAheadLog
from redraft.storage.wal.segment_allocator import UNFILLED_FREE_SEGMENTS_MIN
from tests.storage.wal.small_log import SMALL, append, opened
from tests.support.storage.faulty_file_system import FaultyFileSystem

LARGE = 2 * SMALL.bulk_sync_bytes
SYNCS_MAX = SMALL.segment_bytes // SMALL.bulk_sync_bytes


def write(log: WriteAheadLog, size: int, count: int) -> list[bool]:
    """Sync entries one by one; return for each whether its segment was filled."""
    filled = []
    for _ in range(count):
        append(log, 1, size=size)
        log.sync()
        filled.append(log._is_filled)
        log.maintain(0.0)
        log.step()
    return filled


def test_segments_are_filled_unless_syncs_are_large() -> None:
    files = FaultyFileSystem()
    log = opened(files)
    assert all(write(log, 500, 300))
    assert not any(write(log, LARGE, 50)[-20:])
    assert all(write(log, 100, 2 * SYNCS_MAX)[SYNCS_MAX + 2 :])
    written = contents(log.group(1))
    log.close()
    log = opened(files)
    assert contents(log.group(1)) == written
    log.close()


def test_segments_are_filled_on_a_disk_with_little_room() -> None:
    files = FaultyFileSystem()
    files.capacity = UNFILLED_FREE_SEGMENTS_MIN * SMALL.segment_bytes
    log = opened(files)
    assert all(write(log, LARGE, 50))
    log.close()


@pytest.mark.parametrize("number", [errno.ENOMEM, errno.EIO])
def test_only_a_final_error_while_filling_stops_the_log(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_arguments: object) -> None:
        raise OSError(number, "no")

    log = opened(FaultyFileSystem())
    write(log, LARGE, 50)
    monkeypatch.setattr("redraft.storage.wal.segment_allocator.fill_segment", fail)
    if number == errno.EIO:
        with pytest.raises(StorageFailedError, match="creating a log segment"):
            write(log, 100, 2 * SYNCS_MAX)
    else:
        assert write(log, 100, 2 * SYNCS_MAX)[-1]
    log.close()
