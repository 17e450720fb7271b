"""Stores the log entries that a backup copies after each group's snapshot, in a directory or in a bucket.

Both classes have the same methods.  They keep the groups' records in the backup's `Unfinished` state.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from redraft.base.files import fsync_path
from redraft.base.limits import MIB
from redraft.storage.archive.frame_file import SYNC_BYTES
from redraft.storage.archive.frames import open_to_append
from redraft.storage.archive.locations import ObjectPath, delete_files, in_background
from redraft.tools.backup.manifest import BUCKET_FORMAT, FORMAT, log_path, sha256_of, snapshot_path
from redraft.tools.backup.snapshot_copy import SnapshotCopy
from redraft.tools.backup.unfinished import Unfinished, new_file

UNSENT_BYTES_MAX: Final = 16 * MIB
"""The total bytes of log to buffer before uploading to a bucket, whose objects can't be appended to."""
UPLOADS_MAX: Final = 8
"""The number of groups whose logs are uploaded concurrently."""


class DirectoryLogs:
    """Appends to one file for each group."""

    def __init__(self, directory: Path, state: Unfinished) -> None:
        self._directory, self._state = directory, state

    def follow(self, _copy: SnapshotCopy) -> None:
        """Begin the log of a group whose snapshot is complete."""

    def append(self, group: int, frame: bytes) -> None:
        with open_to_append(path := log_path(self._directory, group)) as file:
            file.write(frame)
        if path.stat().st_size % SYNC_BYTES < len(frame):
            fsync_path(path)

    def discard(self, group: int) -> None:
        """Forget what was copied of a group, which starts over or no longer exists."""
        delete_files([log_path(self._directory, group), snapshot_path(self._directory, group)])

    def finish(self, groups: list[int]) -> tuple[dict[str, str], int]:
        """Make the groups' files durable.  Return their checksums by name, and the backup's format."""
        files = {}
        for group in groups:
            open_to_append(path := log_path(self._directory, group)).close()
            fsync_path(path)
            if (snapshot := self._state.snapshots[group]).store is None:
                files[snapshot_path(self._directory, group).name] = snapshot.sha256
            files[path.name] = sha256_of(path)
        fsync_path(self._directory)
        fsync_path(self._directory.absolute().parent)
        return files, FORMAT


class BucketLogs:
    """Buffers the entries, and uploads them as a series of objects for each group."""

    def __init__(
        self, directory: ObjectPath, state: Unfinished, indexes: Mapping[int, int], save: Callable[[], None]
    ) -> None:
        """`indexes` must always have the last index appended for each group, and `save` stores `state`."""
        self._directory, self._state, self._indexes, self._save = directory, state, indexes, save
        self._unsent: dict[int, bytearray] = {}
        """Maps each group to its encoded log frames that have not been uploaded yet."""

    def follow(self, copy: SnapshotCopy) -> None:
        self._send(copy.group, "headers", bytes(copy.writer.headers), copy.index)

    def append(self, group: int, frame: bytes) -> None:
        self._unsent.setdefault(group, bytearray()).extend(frame)
        if sum(map(len, self._unsent.values())) >= UNSENT_BYTES_MAX:
            self._send_logs()

    def discard(self, group: int) -> None:
        self._unsent.pop(group, None)

    def finish(self, groups: list[int]) -> tuple[dict[str, str], int]:
        self._send_logs()
        snapshots = self._state.snapshots
        return dict(pair for group in groups for pair in snapshots[group].objects.items()), BUCKET_FORMAT

    def _send_logs(self) -> None:
        while groups := list(self._unsent)[:UPLOADS_MAX]:
            for sent in [
                in_background(
                    partial(self._send, group, "log", bytes(self._unsent.pop(group)), self._indexes[group])
                )
                for group in groups
            ]:
                sent.result()
        self._save()

    def _send(self, group: int, kind: str, data: bytes, index: int) -> None:
        """Upload one of a group's objects, and record that the bucket has the group's log through `index`."""
        (path := new_file(self._directory, f"group-{group}.{kind}")).write_bytes(data)
        self._state.snapshots[group].objects[path.name] = hashlib.sha256(data).hexdigest()
        self._state.snapshots[group].index = index
