"""Adds a backup to a directory of backups, and then prunes the oldest chains and the archive.

Nothing is deleted before a new backup is verified, and only what an earlier run made of the same cluster.  So
an empty cluster that has replaced a lost one never pushes out the backups from which it is to be restored.
Children are deleted before their parents, and the archive after both, so a run may be killed at any point.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from redraft.base.errors import RedraftError
from redraft.base.plurals import counted
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.layout import node_directories, prune_archive
from redraft.storage.archive.locations import Location
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.destinations import BucketDestination, DirectoryDestination
from redraft.tools.backup.download import check_parent, locked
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
from redraft.tools.transfer.reporter import SILENT, Reporter
from redraft.topology.state import TOPOLOGY_GROUP

_GROUP_OBJECT: Final = r"group-\d+\.[a-z]+_[0-9a-f]{16}"
"""A backup that could not clean up has such objects besides those in its manifest."""


@dataclass(frozen=True)
class Rotation:
    """Describes one run of a schedule."""

    directory: Location
    keep: int
    """This many full backups stay, with all that follow them."""
    cluster_id: str
    now_ms: int
    take: Callable[[Location, Chain | None], None]
    """Writes a backup with the given parent to the given place, and verifies it."""
    record: Callable[[int], None]
    """Receives the time of the new backup as soon as it counts."""
    full_every_ms: int = 0
    archives: Sequence[Location] = ()
    keys: Keys = NO_KEYS
    reporter: Reporter = SILENT

    def run(self) -> Location:
        """Return the new backup; raises a RedraftError or OSError."""
        assert self.keep >= 1
        destination = (
            DirectoryDestination(self.directory, self.now_ms)
            if isinstance(self.directory, Path)
            else BucketDestination(self.directory, self.now_ms, self.cluster_id)
        )
        with locked(self.directory):
            added = destination.add(self._write)
            manifest = read_manifest(added)
            self.reporter.say(f"Backed up the cluster to {added}.")
            self.record(manifest.unix_ms)
            if later := destination.end_other_runs():
                self.reporter.say(f"Nothing was pruned, because a later run has started {later}.")
                return added
            backups = self._backups() | {added: manifest}
            for backup in self._expired(backups, added, destination.owns):
                parents = {each.parent.checksum for each in backups.values() if each.parent}
                if backups[backup].checksum not in parents:
                    destination.delete(backup)
                    del backups[backup]
                    self.reporter.say(f"Deleted {backup}.")
            self._prune_archives(list(backups.values()))
        return added

    def _write(self, place: Location, earlier: list[Location]) -> Manifest:
        self.take(place, self._parent(earlier) if self.full_every_ms else None)
        if (manifest := read_manifest(place)).cluster_id != self.cluster_id:
            raise BackupError("A node of another cluster has answered, so no backup was added.")
        return manifest

    def _parent(self, earlier: list[Location]) -> Chain | None:
        """Return the cluster's last backup, unless it is unusable or a full backup is due."""
        try:
            own = (each for each in reversed(earlier) if read_manifest(each).cluster_id == self.cluster_id)
            if (last := next(own, None)) is None:
                return None
            chain = Chain(last, (), self.reporter, self.keys)
            check_parent(chain, self.cluster_id, self.keys)
        except (RedraftError, OSError) as error:
            self.reporter.say(f"Taking a full backup, because the last one can't be a parent: {error}")
            return None
        return chain if abs(self.now_ms - chain.links[-1].manifest.unix_ms) < self.full_every_ms else None

    def _backups(self) -> dict[Location, Manifest]:
        """Return the cluster's backups.  A passing I/O error is raised, because it could hide a child."""
        backups: dict[Location, Manifest] = {}
        for each in self.directory.iterdir():
            with suppress(RedraftError, PermissionError, FileNotFoundError, IsADirectoryError):
                if (manifest := read_manifest(each)).cluster_id == self.cluster_id:
                    backups[each] = manifest
        return backups

    def _expired(
        self, backups: dict[Location, Manifest], added: Location, owns: Callable[[Location, Manifest], bool]
    ) -> Iterator[Location]:
        """Yield what precedes the kept chains, newest first.  `added` stays whatever its time is."""
        earlier = [
            path
            for path, manifest in backups.items()
            if path != added
            and owns(path, manifest)
            and {each.name for each in path.iterdir() if not re.fullmatch(_GROUP_OBJECT, each.name)}
            <= {MANIFEST, KEEP, VERIFIED, UNFINISHED, *manifest.files}
        ]
        chains = 0
        for path in (added, *sorted(earlier, key=str, reverse=True)):
            if chains >= self.keep:
                yield path
            elif not backups[path].parent:
                chains += 1

    def _prune_archives(self, kept: list[Manifest]) -> None:
        """Keep what any backup needs.  After a clock was set back, the oldest lacks the earliest time."""
        oldest = min(kept, key=lambda each: (each.indexes[TOPOLOGY_GROUP], sum(each.indexes.values())))
        unix_ms = min(each.unix_ms for each in kept)
        for archive in self.archives:
            if count := prune_archive(archive, self.cluster_id, oldest.indexes, unix_ms):
                self.reporter.say(
                    f"Deleted {counted(count, 'file')} from before {show_time(unix_ms)} in {archive}."
                )
            elif not node_directories(archive, self.cluster_id):
                self.reporter.say(f"Warning: {archive} has no files of this cluster. Check archive_dir.")
