"""kill -9 of a real process with threads that writes and collects garbage."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from redraft.simulation.checkers.group_log_model import contents
from redraft.storage.wal import WriteAheadLog
from redraft.storage.wal.segment_format import segment_name
from tests.rules import checks, storage_rules
from tests.storage.wal.small_log import THREADED, entry

CHILD = """
import select, sys
from pathlib import Path
from redraft.storage.wal import WriteAheadLog
from tests.storage.wal.small_log import THREADED, append
log = WriteAheadLog.open(Path(sys.argv[1]), THREADED)
ready = select.epoll()
ready.register(log.fileno(), select.EPOLLIN | select.EPOLLET)
reached = {}
while True:
    for _ in range(3):
        for group in (1, 2):
            sequence = append(log, group, size=3000)
        reached[sequence] = (log.group(1).last_index, log.group(2).last_index)
    for group, kept in ((1, 100), (2, 5)):
        view = log.group(group)
        view.compact(max(view.last_index - kept, view.first_index - 1))
    log.collect()
    ready.poll()
    durable = log.take_durable()
    print(*max([reached.pop(each) for each in list(reached) if each <= durable], default=(0, 0)), flush=True)
"""


@pytest.mark.slow
@checks(storage_rules.DURABLE_ONLY_AFTER_SYNC)
def test_killed_process_keeps_everything_reported_durable(tmp_path: Path) -> None:
    """The process is killed repeatedly during writes.  Everything reported as durable is found."""
    root = Path(__file__).parents[3]
    for round_of in range(5):
        child = subprocess.Popen(
            [sys.executable, "-c", CHILD, str(tmp_path)],
            cwd=root,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert child.stdout is not None
        assert child.stderr is not None
        lines = [child.stdout.readline() for _ in range(100 + 37 * round_of)]
        child.send_signal(signal.SIGKILL)
        lines += child.stdout.read().splitlines(keepends=True)
        lines = [line for line in lines if line.endswith("\n")]  # the last may be torn by the kill
        complaint = child.stderr.read()
        child.wait()
        child.stdout.close()
        child.stderr.close()
        assert child.returncode == -signal.SIGKILL, complaint
        # A kill may fall between the groups' batches, so each has a last index of its own.
        reported = [
            max(int(index) for index in column) for column in zip(*map(str.split, lines), strict=True)
        ]
        log = WriteAheadLog.open(tmp_path, THREADED)
        for group in (1, 2):
            last = log.group(group).last_index
            assert last >= reported[group - 1] > 0
            first = log.group(group).first_index
            assert contents(log.group(group)) == [entry(index, size=3000) for index in range(first, last + 1)]
            assert first <= last
        log.close()
    assert not (tmp_path / segment_name(1)).exists(), "the oldest went on the way"
