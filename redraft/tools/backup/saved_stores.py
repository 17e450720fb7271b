"""Turns the shared files of a backup back into stores."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_EXCEPTION, wait
from pathlib import Path
from typing import Final

from redraft.base.errors import CorruptionError, OutdatedError
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.locations import Location, in_background
from redraft.storage.archive.shared_files import SharedFile, unpack
from redraft.storage.stores.disk_store import DiskStore
from redraft.tools.backup.file_pool import find_files
from redraft.tools.backup.manifest import Manifest
from redraft.tools.transfer.reporter import PROGRESS_INTERVAL_S

FETCHED_FILES_MAX: Final = 4
"""The number of files that are fetched at the same time, each by a thread."""

OnBytes = Callable[[int], None]
"""A callback that often receives the number of stored bytes fetched so far.  It may raise to stop."""


class SavedStores:
    """The stores in a backup of files.  Methods raise RedraftError and OSError."""

    def __init__(
        self, directory: Location, manifest: Manifest, places: Sequence[Location], keys: Keys
    ) -> None:
        """Check that all files exist, next to the backup or in `places`.  `open` checks their contents."""
        self._directory, self._stores, self._keys = directory, manifest.stores or {}, keys
        self._pool, self._paths = find_files(directory, manifest, places)
        self._fetched = 0

    def open(self, group: int, path: Path, on_bytes: OnBytes, *, reads_keys: bool) -> DiskStore:
        """Fetch a group's files into a new directory, and open them.

        Checksums show only that the files are those that the node sent.  With `reads_keys`, RocksDB first
        reads all keys, which finds damage from the node's disk.
        """
        from redraft.storage.stores import rocksdb  # noqa: PLC0415 - other backups open sooner without it
        from redraft.tools.backup.store_check import check_store  # noqa: PLC0415 - it imports rocksdb

        saved = self._stores[group]
        subject = f"Group {group} in {self._directory}"
        outdated = OutdatedError(
            f"{subject} has files of {saved.file_format}, which this release can't read with "
            f"{rocksdb.file_format()}: use the release that took the backup."
        )
        if rocksdb.has_newer_layout(saved.file_format):
            raise outdated
        path.mkdir(0o700)
        self._fetch(saved.files, path, on_bytes)
        try:
            if reads_keys:
                check_store(path, lambda: on_bytes(self._fetched))
            return rocksdb.RocksDBStore(path, is_foreign=True)
        except CorruptionError as error:
            reason = error.__cause__ or error
            if saved.file_format != rocksdb.file_format():
                raise OutdatedError(f"{outdated} If that fails too, they are damaged: {reason}") from None
            raise CorruptionError(
                f"{subject} was already damaged on node {saved.node}, which sent it: {reason}"
            ) from None

    def _fetch(self, files: dict[str, SharedFile], path: Path, on_bytes: OnBytes) -> None:
        waiting, has_stopped, lock = iter(files.items()), threading.Event(), threading.Lock()

        def fetch_some() -> None:
            for name, file in waiting:
                try:
                    for count in unpack(self._paths[file.name], file.sha256, self._keys, path / name):
                        with lock:
                            self._fetched += count
                        if has_stopped.is_set():
                            return
                except CorruptionError as error:
                    raise self._pool.damage(file.name, str(error)) from None

        running = {in_background(fetch_some) for _ in range(FETCHED_FILES_MAX)}
        try:
            while running:
                ended, running = wait(running, PROGRESS_INTERVAL_S, FIRST_EXCEPTION)
                for each in ended:
                    each.result()
                on_bytes(self._fetched)
        finally:
            has_stopped.set()
            wait(running, PROGRESS_INTERVAL_S * 10)  # An interrupt must not wait for a store that is down.
