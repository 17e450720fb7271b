"""The mark reveals a log that has lost its end, and never accuses a log that has not."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from redraft.base.errors import DirectoryError, LogEndLostError
from redraft.simulation.world.log_writer import SteppedWriter
from redraft.storage.wal import WriteAheadLog
from redraft.storage.wal.durable_mark import SYNC_MS, read_mark
from redraft.storage.wal.file_system import OsFileSystem
from redraft.storage.wal.segment_format import DATA_START, segment_name
from tests.rules import checks, storage_rules
from tests.storage.wal.small_log import DIRECTORY, SMALL, THREADED, append, let_go
from tests.support.storage.faulty_file_system import FaultyFileSystem

MARK = Path("/log-end")


@checks(storage_rules.LOSS_IS_NOTICED)
@pytest.mark.parametrize("threads", [True, False])
def test_any_cut_is_noticed_at_every_start(tmp_path, threads):
    """The real writer and the simulator's leave the same mark, and a refusal destroys no evidence."""
    directory, mark, options = tmp_path / "log", tmp_path / "log-end", replace(THREADED, threads=threads)
    files = OsFileSystem()
    if not threads:
        files.start_writer = SteppedWriter
    with closing(WriteAheadLog.open(directory, options, files, mark=mark)) as log:
        for _ in range(3):
            append(log, 1)
            log.sync()
    assert read_mark(OsFileSystem(), mark).sequence == log.sequence
    segment = directory / segment_name(1)
    whole = segment.read_bytes()
    for size in reversed(range(DATA_START, len(whole.rstrip(b"\0")), 8)):
        os.truncate(segment, size)
        with pytest.raises(LogEndLostError, match=segment.name):
            WriteAheadLog.open(directory, options, mark=mark)
    segment.write_bytes(whole)
    with closing(WriteAheadLog.open(directory, options, mark=mark)) as log:
        assert log.group(1).last_index == 3


@pytest.mark.parametrize("loses_power", [False, True])
def test_mark_outlasts_a_kill_at_once_and_a_power_failure_after_its_sync(loses_power):
    files = FaultyFileSystem()
    log = WriteAheadLog.open(DIRECTORY, SMALL, files, mark=MARK)
    for turn in range(3):
        sequence = append(log, 1)
        log.sync()
        if loses_power:
            log.maintain(turn * SYNC_MS)
            log.step()
    let_go(log)
    if loses_power:
        files.cut_power("nothing")
    assert read_mark(files, MARK).sequence == sequence


def test_write_waits_for_no_sync_of_the_mark():
    files = FaultyFileSystem()
    with closing(WriteAheadLog.open(DIRECTORY, SMALL, files, mark=MARK)) as log:
        log.step()
        before = files.syncs
        for now_ms in range(50):
            append(log, 1)
            log.sync()
            log.maintain(now_ms)
        assert files.syncs - before == 50 + 1


@pytest.mark.parametrize("seed", range(5))
def test_power_failure_at_any_step_is_not_taken_for_a_loss(seed):
    files, acknowledged = FaultyFileSystem(seed), 0
    for steps in range(40):
        files.effect = iter(range(steps)).__next__
        with suppress(StopIteration):
            log = WriteAheadLog.open(DIRECTORY, SMALL, files, mark=MARK)
            try:
                assert log.group(1).last_index >= acknowledged
                for turn in range(steps):
                    append(log, 1)
                    log.maintain(turn * SYNC_MS)
                    log.sync()
                    acknowledged = log.group(1).last_index
            finally:
                let_go(log)
        files.cut_power()
    assert acknowledged > 10


def test_log_of_another_node_is_refused(tmp_path):
    for name in ("own", "other"):
        WriteAheadLog.open(tmp_path / name, THREADED, mark=tmp_path / f"{name}-end").close()
    with pytest.raises(DirectoryError, match="not the log"):
        WriteAheadLog.open(tmp_path / "other", THREADED, mark=tmp_path / "own-end")
