"""Reads all keys of a store from a backup, and compares them with its counts.

RocksDB's iterators hold the GIL, so a large store is divided into ranges of whole slots, and all but the
first are read by child processes.  A child only saves time: unless it succeeds, this process reads its range
again, and so raises any error itself.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from redraft.base.limits import MIB
from redraft.base.system_cores import usable_cores
from redraft.base.system_memory import system_memory
from redraft.replica.snapshot_conversion import checked_view
from redraft.storage.engine.store_format import SLOT_BYTES, EngineState
from redraft.storage.stores.disk_store import KeyRange, StoreView
from redraft.storage.stores.rocksdb import ALL_KEYS, divide_files, verify_files
from redraft.tools.transfer.reporter import PROGRESS_INTERVAL_S
from redraft.topology.slots import SLOTS

PART_BYTES_MIN: Final = 256 * MIB
"""The least data that is worth the start of a process."""
PARTS_MAX: Final = 8
MEMORY_BYTES_PER_PART: Final = 512 * MIB
"""The memory that the machine must have for each process, which takes a small share of that."""
INTACT: Final = b"intact"


def check_store(path: Path, on_step: Callable[[], None]) -> None:
    """Raise CorruptionError or OSError unless a store is intact.  `on_step` runs often, and may raise."""
    size = sum(each.stat().st_size for each in path.iterdir())
    count = min(
        size // PART_BYTES_MIN, usable_cores(), min(system_memory()) // MEMORY_BYTES_PER_PART, PARTS_MAX
    )
    cuts = sorted({key[:SLOT_BYTES] for key in divide_files(path, count)}) if count > 1 else []
    first, *others = pairwise([ALL_KEYS[0], *cuts, ALL_KEYS[1]])
    with ExitStack() as stack:
        children = [_start_child(path, each, stack) for each in others]
        _check_range(path, first, on_step)
        for bounds, child in zip(others, children, strict=True):
            if child is None or not _succeeds(child, on_step):
                _check_range(path, bounds, on_step)


def _succeeds(child: subprocess.Popen[bytes], on_step: Callable[[], None]) -> bool:
    """Wait for a child's answer.  Its exit code is lost if this process ignores SIGCHLD."""
    while True:
        with suppress(subprocess.TimeoutExpired):
            return child.communicate(timeout=PROGRESS_INTERVAL_S)[0] == INTACT
        on_step()


def _start_child(path: Path, bounds: KeyRange, stack: ExitStack) -> subprocess.Popen[bytes] | None:
    command = [sys.executable, "-P", "-m", __name__, str(os.getpid()), str(path), *map(bytes.hex, bounds)]
    try:
        child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)  # noqa: S603 - it is ours
    except OSError:
        return None
    stack.enter_context(child)
    stack.callback(child.kill)
    return child


def _check_range(path: Path, bounds: KeyRange, on_step: Callable[[], None]) -> None:
    def check(view: StoreView) -> Callable[[list[bytes], list[bytes]], object]:
        prefix_of, (low, high) = EngineState.of(view).prefix, bounds
        slots = (
            None if bounds == ALL_KEYS else [slot for slot in range(SLOTS) if low <= prefix_of(slot) < high]
        )
        return checked_view(view, slots).take

    with closing(verify_files(path, check, bounds=bounds)) as steps:
        for _ in steps:
            on_step()


def _run_child(parent: str, path: str, low: str, high: str) -> None:
    def end_with_parent() -> None:
        if os.getppid() != int(parent):
            sys.exit(1)

    _check_range(Path(path), (bytes.fromhex(low), bytes.fromhex(high)), end_with_parent)
    sys.stdout.buffer.write(INTACT)


if __name__ == "__main__":
    _run_child(*sys.argv[1:])
