"""Reads a copy of a store once in the worker, to verify the store's own checksums.

Files are sent as they are, so only this finds a block that the sender's or the receiver's disk has damaged.
Invariant: it reads what is on the disk, and leaves little of it in the page cache.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from redraft.base.limits import MIB
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.transfer_directories import TransferDirectories
from redraft.node.runtime.scheduler import defer
from redraft.storage.snapshot.file_tree import FileTree, opened
from redraft.storage.snapshot.worker import ignore
from redraft.storage.stores.disk_store import SentStore

CACHED_BYTES: Final = 64 * MIB
"""The files leave the page cache after this much was read, or after 1 MiB per file if that is more."""


def check_copy(
    store: SentStore, path: Path, directories: TransferDirectories, *, is_own: bool
) -> Iterator[int]:
    """Run the steps of `SentStore.verify_copy` from a task, and yield the bytes of each.

    Raises StoreCorruptionError and OSError.
    """
    steps = store.verify_copy(path, is_own=is_own)
    defer(partial(directories.submit, steps.close, ignore))
    room = 0
    while True:
        count, room = run_job(directories.submit, partial(_read, steps, path, directories.files, room))
        if count is None:
            return
        yield count


def _read(steps: Iterator[int], path: Path, files: FileTree, room: int) -> tuple[int | None, int]:
    """Take a step in the worker.  Return its bytes, None at the end, and the room left in the page cache."""
    if room <= 0:
        room = _uncache(path, files)
    count = next(steps, None)
    return count, _uncache(path, files) if count is None else room - count


def _uncache(path: Path, files: FileTree) -> int:
    """Drop the files from the page cache, and return how much may be read until the next time."""
    names = files.children(path)
    for name in names:
        with opened(files, path / name) as fd:
            files.uncache(fd)
    return max(CACHED_BYTES, len(names) * MIB)
