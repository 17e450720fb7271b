"""Writes the files of a leader's store to disk as they arrive.

Invariant: a file gets its final name only when it is complete and synced, so a later transfer can reuse it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from redraft.base.limits import MIB
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.transfer_directories import TransferDirectories
from redraft.node.runtime.scheduler import defer
from redraft.node.snapshots.incoming_snapshot import IncomingSnapshot
from redraft.node.transport.snapshot_messages import StoreFileList
from redraft.storage.snapshot.file_tree import FileTree, size_of
from redraft.storage.snapshot.file_writer import SUFFIX_NEW, FileWriter
from redraft.storage.stores.disk_store import DAMAGE_NOTE, IMMUTABLE_SUFFIXES

WRITE_BYTES: Final = 1 * MIB
"""The number of received bytes that one job of the worker thread writes."""
SYNC_BYTES: Final = 2 * MIB
"""The number of bytes after which a received file is synced and dropped from the page cache.

One large sync at the end would delay the log's syncs.
"""
UNPACED_SYNC_BYTES: Final = 32 * MIB
"""The same while neither node has clients."""
FILES_MAX: Final = 1_000_000
"""A terabyte usually takes 30,000 files, and 500,000 before RocksDB's small blob files are merged."""
_FILE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")


def check_file_list(store: StoreFileList, file_format: str) -> str:
    """Return the reason to reject the store files that a peer offers, or "" if they are acceptable."""
    if not file_format or store.file_format != file_format:
        return f"it can't open files of {store.file_format[:100]!r}"
    names = {name for name, _size in store.files}
    if not 0 < len(names) == len(store.files) <= FILES_MAX:
        return f"it takes 1 to {FILES_MAX} files with different names"
    for name in names:
        if not _FILE_NAME.fullmatch(name) or name.endswith(SUFFIX_NEW) or name == DAMAGE_NOTE:
            return f"it takes no file named {name[:100]!r}"
    return ""


def receive_files(
    incoming: IncomingSnapshot,
    listed: StoreFileList,
    directories: TransferDirectories,
    make_room: Callable[[int], None],
) -> Path:
    """Receive the listed store files and return their directory.  The list must pass `check_file_list`.

    `make_room` is called first, with the size of the missing files.  The directory is removed when the task
    ends, unless another transfer takes it over at once.  Raises OSError.
    """
    files = directories.files
    path = directories.claim(f"{incoming.group}-{incoming.peer}-{listed.store_id}")
    defer(partial(directories.release, path.name))
    writer = incoming.writer = FileWriter(files, directories.submit, SYNC_BYTES, files.uncache)
    defer(writer.abort)
    kept = run_job(writer.submit, partial(_prepare, files, path, incoming.group, dict(listed.files)))
    make_room(sum(size for name, size in listed.files if name not in kept))
    for name, size in listed.files:
        if name in kept:
            incoming.offset += size
        else:
            _receive_file(incoming, writer, path / name, size)
    incoming.answer()
    run_job(writer.submit, lambda: None)  # An empty job waits for the pending writes and raises their error.
    return path


def _receive_file(incoming: IncomingSnapshot, writer: FileWriter, path: Path, size: int) -> None:
    writer.begin(path)
    end = incoming.offset + size
    while True:
        pieces, job_end = [], min(incoming.offset + WRITE_BYTES, end)
        while incoming.offset < job_end:
            pieces.append(incoming.read()[: end - incoming.offset])
            incoming.offset += len(pieces[-1])
        writer.sync_bytes = SYNC_BYTES if incoming.is_paced else UNPACED_SYNC_BYTES
        writer.write(*pieces, is_last=incoming.offset == end, then=incoming.written)
        if incoming.offset == end:
            return


def _prepare(files: FileTree, path: Path, group: int, sizes: dict[str, int]) -> set[str]:
    """Prepare a directory for receiving, and return the files that can be reused from an earlier transfer.

    Only immutable files from the same store are reused.  Raises OSError.
    """
    for name in files.children(path.parent):
        if name != path.name and name.startswith(f"{group}-"):
            files.remove_tree(path.parent / name)
    files.make_tree(path)
    kept = set()
    for name in files.children(path):
        if name.endswith(IMMUTABLE_SUFFIXES) and sizes.get(name) == size_of(files, path / name):
            kept.add(name)
        else:
            files.remove(path / name)
    return kept
