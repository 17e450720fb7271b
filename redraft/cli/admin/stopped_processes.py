"""Opens the data directories for a command that works on a stopped node, or on all processes of a machine."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from redraft.base.errors import DirectoryError
from redraft.base.files import lock_descriptor
from redraft.node.startup.data_directory import (
    DataDirectory,
    check_owner,
    check_readable,
    explaining_errors,
    locked,
)
from redraft.node.startup.directory_layout import IDENTITY, LOG_END
from redraft.node.startup.machine_directory import MachineDirectory, process_directories
from redraft.node.startup.topology_file import TOPOLOGY


@contextmanager
def open_processes(path: Path, advice: str) -> Iterator[list[DataDirectory]]:
    """Lock and yield the data directories of the nodes under a path, in process order.

    Raises DirectoryError.
    """
    paths = _nodes_in(path, advice, IDENTITY)
    with ExitStack() as stack:
        # Lock the whole machine too, because a supervisor may be about to restart a process.
        stack.enter_context(closing(MachineDirectory(path)))
        yield [stack.enter_context(closing(DataDirectory.open(each))) for each in paths]


@contextmanager
def lock_processes(path: Path, advice: str) -> Iterator[list[Path]]:
    """Take the locks of `open_processes` without changing a file, and yield the directories' paths.

    They include those of nodes whose identity is damaged or lost.
    """
    paths = _nodes_in(path, advice, IDENTITY, LOG_END, TOPOLOGY)
    with ExitStack() as stack:
        with explaining_errors(path):
            stack.callback(os.close, machine := os.open(path, os.O_RDONLY))
            lock_descriptor(machine)
            stack.enter_context(locked(paths))
        yield paths


def _nodes_in(path: Path, advice: str, *signs: str) -> list[Path]:
    check_readable(path, path)
    paths = [each for each in process_directories(path).values() if any((each / it).exists() for it in signs)]
    if not paths:
        raise DirectoryError(f"There is no node in {path}: {advice}.")
    check_owner(paths[0])
    return paths
