"""Adds and deletes scheduled backups atomically, in a directory or in a bucket.

In a directory, a lock keeps other runs out.  A backup has the name `SCRATCH` while it is written or deleted.

A bucket has neither locks nor renames, so a backup is named after the start time of its run, and two marker
objects record its state.  Each marker is written only once, so the state only moves down this table:

    KEEP                the run is in progress or was killed
    KEEP and VERIFIED   the backup is valid
    no KEEP             the backup is being deleted, and any run may finish the deletion

Overlapping runs are ordered by name.  A run lists the other runs after writing each marker, so of any two
runs at least one sees the other.  A run builds only on the latest valid backup, and only if that backup is
earlier than its own.  It prunes only if it sees no later run, and first cancels the earlier runs.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import shutil
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from redraft.base.files import fsync_path
from redraft.storage.archive.locations import Location, ObjectPath, delete_files
from redraft.tools.backup.manifest import KEEP, VERIFIED, BackupError, Manifest

SCRATCH: Final = ".redraft-incomplete"
ABANDONED_MS: Final = 24 * 3600 * 1000
"""An unverified backup in a bucket is deleted after this long with no write, even if later runs fail."""
CLOCK_SKEW_MAX_MS: Final = 60_000
"""A backup dated more than this far in the future had a wrong clock, and is not used as a parent."""

_TIME: Final = r"\d{4}-\d\d-\d\dT\d{6}\.\d{3}Z"

Write = Callable[[Location, list[Location]], Manifest]
"""A callback that writes and verifies a backup, given its location and candidate parents, oldest first."""


def _name_at(unix_ms: int) -> str:
    """Format a time as a backup name: ISO 8601 without colons, which some file systems reject."""
    seconds, milliseconds = divmod(unix_ms, 1000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H%M%S}.{milliseconds:03}Z"


class DirectoryDestination:
    """A local directory of scheduled backups, used by one run while it holds the directory's lock."""

    def __init__(self, directory: Path, now_ms: int) -> None:
        self._directory = directory
        self._scratch = directory / SCRATCH
        self._last_name = _name_at(now_ms + CLOCK_SKEW_MAX_MS)

    def add(self, write: Write) -> Location:
        """Clean up after any interrupted run, write a new backup and return its location."""
        if self._scratch.exists():
            shutil.rmtree(self._scratch)
        dated = sorted(each for each in self._directory.iterdir() if re.fullmatch(_TIME, each.name))
        manifest = write(self._scratch, [each for each in dated if each.name <= self._last_name])
        added = self._scratch.rename(self._directory / _name_at(manifest.unix_ms))
        fsync_path(self._directory)
        return added

    def end_other_runs(self) -> Location | None:
        """Return None, because the directory's lock rules out concurrent runs."""

    def owns(self, backup: Location, manifest: Manifest) -> bool:
        """Return whether the rotation may delete a backup: it has its original name and is not a symlink."""
        return backup.name == _name_at(manifest.unix_ms) and not (self._directory / backup.name).is_symlink()

    def delete(self, backup: Location) -> None:
        shutil.rmtree((self._directory / backup.name).rename(self._scratch))


class BucketDestination:
    """A bucket of scheduled backups, used by one run.

    Backups are named TIME-CLUSTER-RANDOM, so that a run can ignore the backups of other clusters.
    """

    def __init__(self, directory: ObjectPath, now_ms: int, cluster_id: str) -> None:
        cluster = hashlib.sha256(cluster_id.encode()).hexdigest()[:8]
        self._pattern = f"{_TIME}-{cluster}-[0-9a-f]{{6}}"
        self._place = directory / f"{_name_at(now_ms)}-{cluster}-{secrets.token_hex(3)}"
        self._now_ms = now_ms
        self._verified: dict[ObjectPath, bool] = {}
        """Maps each backup with a `KEEP` marker at the last listing to whether it is verified, in order."""

    def add(self, write: Write) -> Location:
        """Clean up after any interrupted runs, write a new backup and return its location."""
        (self._place / KEEP).write_bytes(b"Without this file, the next rotation deletes this backup.\n")
        try:
            self._list_and_clean()
            counted = [each for each, is_verified in self._verified.items() if is_verified]
            write(self._place, [*counted] if counted and counted[-1] < self._place else [])
        except Exception:
            with suppress(OSError):
                self.delete(self._place)
            raise
        (self._place / VERIFIED).write_bytes(b"This backup was read back and verified.\n")
        self._list_and_clean()
        if self._place not in self._verified:
            raise BackupError(f"A later run has finished first, and has deleted {self._place}.")
        return self._place

    def _list_and_clean(self) -> None:
        self._verified = {}
        for backup in sorted(self._place.parent.iterdir()):
            if not re.fullmatch(self._pattern, backup.name):
                continue
            written_ms = {each.name: 1000 * each.stat().st_mtime for each in backup.objects()}
            is_silent = max(written_ms.values(), default=0) < self._now_ms - ABANDONED_MS
            is_abandoned = is_silent and VERIFIED not in written_ms and backup < self._place
            if KEEP in written_ms and not is_abandoned:
                self._verified[backup] = VERIFIED in written_ms
            elif written_ms:
                self.delete(backup)

    def end_other_runs(self) -> Location | None:
        """If a later run exists, return its backup's location: the caller must not prune.

        Otherwise cancel earlier runs by deleting their unverified backups, and return None.
        """
        if (last := max(self._verified)) != self._place:
            return last
        for backup in (each for each, is_verified in self._verified.items() if not is_verified):
            self.delete(backup)
        return None

    def owns(self, backup: Location, _manifest: Manifest) -> bool:
        """Return whether the rotation may delete a backup: it was marked as verified at the last listing."""
        return self._verified.get(self._place.parent / backup.name, False)

    def delete(self, backup: Location) -> None:
        delete_files([backup / KEEP])
        delete_files(list((self._place.parent / backup.name).objects()))
