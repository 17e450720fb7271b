"""Adds and deletes the backups of a rotation atomically, in a directory or in a bucket.

In a directory, a lock keeps other runs out.  A backup is written, and deleted, under the name `SCRATCH`.

A bucket has neither locks nor renaming, so a backup is named after the start of its run, and two objects give
its state.  Each is written only once, so the state only moves down this table:

    KEEP                its run is under way or was killed
    KEEP and VERIFIED   it counts
    no KEEP             it is being deleted, and any run may finish that

Overlapping runs are ordered by their names.  A run lists the others after writing each of the two objects, so
of any two runs at least one sees the other.  It builds only on the last backup that counts, and only if that
is earlier than its own.  It prunes only if it sees no later run, and first cancels the earlier ones.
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
"""A run that has written nothing to its bucket for this long is removed even if no later one succeeds."""
CLOCK_SKEW_MAX_MS: Final = 60_000
"""A backup that is further in the future was taken under a wrong clock, and does not become a parent."""

_TIME: Final = r"\d{4}-\d\d-\d\dT\d{6}\.\d{3}Z"

Write = Callable[[Location, list[Location]], Manifest]
"""Writes a backup to a place and verifies it, given the possible parents, oldest first."""


def _name_at(unix_ms: int) -> str:
    """Return ISO 8601 without colons, which some file systems refuse."""
    seconds, milliseconds = divmod(unix_ms, 1000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H%M%S}.{milliseconds:03}Z"


class DirectoryDestination:
    """Serves one run, which holds the directory's lock."""

    def __init__(self, directory: Path, now_ms: int) -> None:
        self._directory = directory
        self._scratch = directory / SCRATCH
        self._last_name = _name_at(now_ms + CLOCK_SKEW_MAX_MS)

    def add(self, write: Write) -> Location:
        """Remove what an interrupted run has left, and return a new backup."""
        if self._scratch.exists():
            shutil.rmtree(self._scratch)
        dated = sorted(each for each in self._directory.iterdir() if re.fullmatch(_TIME, each.name))
        manifest = write(self._scratch, [each for each in dated if each.name <= self._last_name])
        added = self._scratch.rename(self._directory / _name_at(manifest.unix_ms))
        fsync_path(self._directory)
        return added

    def end_other_runs(self) -> Location | None:
        """Return None, because the lock has kept them out."""

    def owns(self, backup: Location, manifest: Manifest) -> bool:
        """Return whether a backup still has the name that a run gave it."""
        return backup.name == _name_at(manifest.unix_ms) and not (self._directory / backup.name).is_symlink()

    def delete(self, backup: Location) -> None:
        """Delete a backup."""
        shutil.rmtree((self._directory / backup.name).rename(self._scratch))


class BucketDestination:
    """Serves one run.  Its backup is named TIME-CLUSTER-RANDOM, so it ignores the runs of other clusters."""

    def __init__(self, directory: ObjectPath, now_ms: int, cluster_id: str) -> None:
        cluster = hashlib.sha256(cluster_id.encode()).hexdigest()[:8]
        self._pattern = f"{_TIME}-{cluster}-[0-9a-f]{{6}}"
        self._place = directory / f"{_name_at(now_ms)}-{cluster}-{secrets.token_hex(3)}"
        self._now_ms = now_ms
        self._verified: dict[ObjectPath, bool] = {}
        """For each backup that had `KEEP` at the last listing, in order, this tells whether it counts."""

    def add(self, write: Write) -> Location:
        """Remove what interrupted runs have left, and return a new backup."""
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
        """Return a later run's backup, which forbids pruning, or else delete the unverified ones."""
        if (last := max(self._verified)) != self._place:
            return last
        for backup in (each for each, is_verified in self._verified.items() if not is_verified):
            self.delete(backup)
        return None

    def owns(self, backup: Location, _manifest: Manifest) -> bool:
        """Return whether a run had verified the backup when this one added its own."""
        return self._verified.get(self._place.parent / backup.name, False)

    def delete(self, backup: Location) -> None:
        """Delete a backup."""
        delete_files([backup / KEEP])
        delete_files(list((self._place.parent / backup.name).objects()))
