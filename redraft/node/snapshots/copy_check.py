"""Verifies the checksums and counts in a copy of a store by reading all of its data in the worker thread.

Store files are sent verbatim, so only this check finds a block that the sender's or receiver's disk has
corrupted.  It reads from the disk instead of the page cache, and leaves little in that cache.

Blocks that a full read doesn't need are not verified: Bloom filters, overwritten values in blob files, and
blocks within a deleted range.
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
from redraft.replica.snapshot_conversion import checked_view
from redraft.storage.snapshot.file_tree import FileTree, opened
from redraft.storage.snapshot.worker import ignore
from redraft.storage.stores.disk_store import SentStore

CACHED_BYTES: Final = 64 * MIB
"""The bytes to verify before the files are dropped from the page cache again.

A store with many files reads 1 MiB per file instead.
"""


def check_copy(
    store: SentStore, path: Path, directories: TransferDirectories, *, is_own: bool
) -> Iterator[int]:
    """Verify a copy of a store in steps, and yield the number of bytes that each step read.

    Must be called from a task.  Raises StoreCorruptionError or OSError.
    """
    steps = store.verify_copy(path, is_own=is_own, check=lambda view: checked_view(view).take)
    defer(partial(directories.submit, steps.close, ignore))
    room = 0
    while True:
        count, room = run_job(directories.submit, partial(_read, steps, path, directories.files, room))
        if count is None:
            return
        yield count


def _read(steps: Iterator[int], path: Path, files: FileTree, room: int) -> tuple[int | None, int]:
    """Run one verification step.

    Returns the bytes read (None at the end), and the bytes that may still be read before the files are
    dropped from the page cache.
    """
    if room <= 0:
        room = _uncache(path, files)
    count = next(steps, None)
    return count, _uncache(path, files) if count is None else room - count


def _uncache(path: Path, files: FileTree) -> int:
    """Drop a store's files from the page cache, and return the bytes to read before doing so again."""
    names = files.children(path)
    for name in names:
        with opened(files, path / name) as fd:
            files.uncache(fd)
    return max(CACHED_BYTES, len(names) * MIB)
