"""Opens the data directories for a command that works on a stopped node, or on all processes of a machine."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from redraft.base.errors import DirectoryError
from redraft.node.startup.data_directory import IDENTITY, DataDirectory, check_owner, check_readable
from redraft.node.startup.machine_directory import MachineDirectory, process_directories


@contextmanager
def open_processes(path: Path, advice: str) -> Iterator[list[DataDirectory]]:
    """Lock and yield the data directories of the nodes under a path, in process order.

    Raises DirectoryError.
    """
    check_readable(path, path)
    paths = [each for each in process_directories(path).values() if (each / IDENTITY).exists()]
    if not paths:
        raise DirectoryError(f"There is no node in {path}: {advice}.")
    check_owner(paths[0])
    with ExitStack() as stack:
        # Lock the whole machine too, because a supervisor may be about to restart a process.
        stack.enter_context(closing(MachineDirectory(path)))
        yield [stack.enter_context(closing(DataDirectory.open(each))) for each in paths]
