"""Owns a directory or a bucket of backups: lists them, chooses one, and adds and deletes them atomically.

Each backup is complete, unfinished or unreadable.  Only a listing can show that something is no backup, so a
failed read never makes a backup seem absent.

In a directory, a lock keeps other runs out.  A backup has the name `SCRATCH` while it is written or deleted.

A bucket has neither locks nor renames, so a backup is named after the start time of its run, and two marker
objects record its state.  Each marker is created only once, so the state only moves down this table:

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

from redraft.base.errors import RedraftError
from redraft.base.files import fsync_path
from redraft.storage.archive.locations import Location, ObjectPath, delete_files
from redraft.storage.archive.shared_files import SHARED
from redraft.tools.backup.manifest import (
    KEEP,
    MANIFEST,
    UNFINISHED,
    VERIFIED,
    BackupError,
    Manifest,
    read_manifest,
    show_time,
)

SCRATCH: Final = ".redraft-incomplete"
ABANDONED_MS: Final = 24 * 3600 * 1000
"""An unverified backup in a bucket is deleted after this long with no write, even if later runs fail."""
CLOCK_SKEW_MAX_MS: Final = 60_000
"""A backup dated more than this far in the future had a wrong clock, and is not used as a parent."""

_TIME: Final = r"\d{4}-\d\d-\d\dT\d{6}\.\d{3}Z"
_IN_DIRECTORY: Final = rf"({_TIME})(-copy-{_TIME})?"
"""The backups of a standby that has stopped following have the same time, so they add that of their run."""
_IN_BUCKET: Final = rf"{_TIME}-([0-9a-f]{{8}})-[0-9a-f]{{6}}"

Write = Callable[[Location, list[Location]], Manifest]
"""A callback that writes and verifies a backup, given its location and candidate parents, oldest first."""


def _name_at(unix_ms: int) -> str:
    """Format a time as a backup name: ISO 8601 without colons, which some file systems reject."""
    seconds, milliseconds = divmod(unix_ms, 1000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H%M%S}.{milliseconds:03}Z"


def _tag_of(cluster_id: str) -> str:
    return hashlib.sha256(cluster_id.encode()).hexdigest()[:8]


def is_backup(path: Location) -> bool:
    """Return whether a location is one backup, rather than a directory of backups; raises OSError."""
    return (path / MANIFEST).exists() or (path / UNFINISHED).exists() or not path.is_dir()


class Catalog:
    """The backups that a place held when it was listed."""

    def __init__(self, place: Location, cluster_id: str = "") -> None:
        """With `cluster_id`, omit the backups that are known to be of other clusters.  Raises OSError."""
        self.place, self._cluster_id = place, cluster_id
        self.complete: dict[Location, Manifest] = {}
        self.unfinished: list[Location] = []
        self.foreign: list[Location] = []
        """The backups that are omitted because they are of other clusters."""
        self.unreadable: dict[Location, str] = {}
        """Maps whatever may be a backup, but can't be read, to a sentence that says why."""
        self.paths: list[Location] = sorted(place.iterdir(), key=str)
        is_single = not cluster_id and any(each.name in (MANIFEST, UNFINISHED) for each in self.paths)
        for path in [place] if is_single else self.paths:
            try:
                self._add(path)
            except OSError as error:
                self.unreadable[path] = f"{error.filename or path}: {error.strerror}."
            except RedraftError as error:
                self.unreadable[path] = str(error)

    def _add(self, path: Location) -> None:
        run = re.fullmatch(_IN_BUCKET, path.name) if isinstance(path, ObjectPath) else None
        if run and self._cluster_id and run[1] != _tag_of(self._cluster_id):
            self.foreign.append(path)
            return
        names = set() if path.name == SHARED and not (path / MANIFEST).exists() else _names_in(path)
        has_data = any(re.match(r"group-\d+\.(snapshot|log)", name) for name in names)
        if not has_data and names.isdisjoint((UNFINISHED, KEEP)) and not re.match(_TIME, path.name):
            return
        if run:
            is_unfinished = not names >= {KEEP, VERIFIED}
        elif MANIFEST in names or path.name == SCRATCH:
            is_unfinished = path.name == SCRATCH
        else:
            is_unfinished = UNFINISHED in names or not has_data
        if not is_unfinished:
            if self._cluster_id in ("", (manifest := read_manifest(path)).cluster_id):
                self.complete[path] = manifest
            else:
                self.foreign.append(path)
        elif names:  # Some stores go on listing a directory whose objects are deleted.
            self.unfinished.append(path)

    def newest_first(self) -> list[Location]:
        """Return the complete backups, ordered by the time of their data."""
        return sorted(self.complete, key=lambda path: (self.complete[path].unix_ms, path.name), reverse=True)

    def check_readable(self) -> None:
        """Raise BackupError if anything is unreadable."""
        if self.unreadable:
            raise BackupError(
                f"Not all backups in {self.place} can be read. {' '.join(self.unreadable.values())}"
            )

    def choose(self, to_ms: int | None, now_ms: int) -> Location:
        """Return the newest backup that is not after `to_ms`.  Raises BackupError if there is any doubt."""
        advice = f"Name one of the backups that `redraft backup list {self.place}` shows."
        paths = self.newest_first()
        if len(clusters := {self.complete[each].cluster_id: each.name for each in reversed(paths)}) > 1:
            newest = ", ".join(f"{name} of {cluster}" for cluster, name in clusters.items())
            raise BackupError(
                f"{self.place} has backups of several clusters. The newest are {newest}. {advice}"
            )
        chosen = next((each for each in paths if to_ms is None or self.complete[each].unix_ms <= to_ms), None)
        for path, why in self.unreadable.items():
            if chosen is None or not _is_earlier_run(path.name, chosen.name):
                raise BackupError(f"{path.name} may be the backup to use, but can't be read. {why} {advice}")
        if not paths:
            raise BackupError(
                f"{self.place} is not a backup: {self.place / MANIFEST} does not exist. "
                "It contains no complete backup either. Folders further down were not searched."
            )
        if chosen is None:
            oldest = show_time(self.complete[paths[-1]].unix_ms)
            raise BackupError(
                f"The oldest backup in {self.place} is from {oldest}, which is after that time."
            )
        if paths[1:] and self.complete[chosen].unix_ms > now_ms + CLOCK_SKEW_MAX_MS:
            raise BackupError(f"{chosen.name} is dated in the future, so it may not be the newest. {advice}")
        return chosen


def _names_in(path: Location) -> set[str]:
    """List a possible backup.  Files, and closed directories that file systems create, count as empty."""
    if isinstance(path, ObjectPath) and path.version:
        return set()
    try:
        return {each.name for each in path.iterdir()}
    except NotADirectoryError:
        return set()
    except FileNotFoundError:  # A link such as `latest` may outlive its backup.
        if isinstance(path, ObjectPath) or re.match(_TIME, path.name):
            raise
    except PermissionError:
        if path.name != "lost+found" and not path.name.startswith("."):
            raise
    return set()


def _is_earlier_run(name: str, other: str) -> bool:
    """Return whether the names alone show that one scheduled backup precedes another."""
    if (run := re.fullmatch(_IN_BUCKET, name)) and (other_run := re.fullmatch(_IN_BUCKET, other)):
        return run[1] == other_run[1] and name < other
    return all(re.fullmatch(_IN_DIRECTORY, each) for each in (name, other)) and name < other


class DirectoryDestination:
    """A local directory of scheduled backups, used by one run while it holds the directory's lock."""

    def __init__(self, directory: Path, now_ms: int) -> None:
        self._directory = directory
        self._scratch = directory / SCRATCH
        self._now_ms = now_ms
        self._last_name = _name_at(now_ms + CLOCK_SKEW_MAX_MS)

    def add(self, write: Write) -> Location:
        """Clean up after any interrupted run, write a new backup and return its location."""
        if self._scratch.exists():
            shutil.rmtree(self._scratch)
        dated = sorted(each for each in self._directory.iterdir() if re.fullmatch(_IN_DIRECTORY, each.name))
        manifest = write(self._scratch, [each for each in dated if each.name <= self._last_name])
        name = _name_at(manifest.unix_ms)
        if any(each.name.startswith(name) for each in dated):
            name += f"-copy-{_name_at(self._now_ms)}"
        added = self._scratch.rename(self._directory / name)
        fsync_path(self._directory)
        return added

    def end_other_runs(self) -> Location | None:
        """Return None, because the directory's lock rules out concurrent runs."""

    def owns(self, backup: Location, manifest: Manifest) -> bool:
        """Return whether the rotation may delete a backup: it has its original name and is not a symlink."""
        name = re.fullmatch(_IN_DIRECTORY, backup.name)
        is_original = name is not None and name[1] == _name_at(manifest.unix_ms)
        return is_original and not (self._directory / backup.name).is_symlink()

    def delete(self, backup: Location) -> None:
        (self._directory / backup.name).rename(self._scratch)
        fsync_path(
            self._directory
        )  # The backup must not return after its parent or its shared files are gone.
        shutil.rmtree(self._scratch)


class BucketDestination:
    """A bucket of scheduled backups, used by one run.

    Backups are named TIME-CLUSTER-RANDOM, so that a run can ignore the backups of other clusters.
    """

    def __init__(self, directory: ObjectPath, now_ms: int, cluster_id: str) -> None:
        cluster = _tag_of(cluster_id)
        self._pattern = f"{_TIME}-{cluster}-[0-9a-f]{{6}}"
        self._place = directory / f"{_name_at(now_ms)}-{cluster}-{secrets.token_hex(3)}"
        self._now_ms = now_ms
        self._verified: dict[ObjectPath, bool] = {}
        """Maps each backup with a `KEEP` marker at the last listing to whether it is verified, in order."""

    def add(self, write: Write) -> Location:
        """Clean up after any interrupted runs, write a new backup and return its location."""
        (self._place / KEEP).write_bytes(b"Without this file, the next rotation deletes this backup.\n")
        canceled = BackupError(f"A later run has finished first, and has deleted {self._place}.")
        try:
            self._list_and_clean()
            counted = [each for each, is_verified in self._verified.items() if is_verified]
            write(self._place, [*counted] if counted and counted[-1] < self._place else [])
        except Exception as error:
            with suppress(OSError):
                is_canceled = not (self._place / KEEP).exists()
                self.delete(self._place)
                if is_canceled:
                    raise canceled from error
            raise
        (self._place / VERIFIED).write_bytes(
            b"This backup is complete, and has passed the checks of its run.\n"
        )
        self._list_and_clean()
        if self._place not in self._verified:
            raise canceled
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
