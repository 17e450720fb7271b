"""Adds a backup to a directory of backups, and then prunes the oldest chains and the archive.

Nothing is deleted until the new backup is verified, and only earlier runs' backups of the same cluster are
deleted.  An empty replacement for a lost cluster therefore can't displace the backups needed to restore it.
Children are deleted before their parents, and the archive last, so a run may be killed at any point.
Nothing is deleted after an error, because a backup that can't be read may need any parent or archive file.

Among backups of files, a checked one plays the part of a full backup, and the others that of its children.
So a backup whose keys nobody has read never displaces one that is known to be good.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from redraft.base.errors import RedraftError
from redraft.base.plurals import counted
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.layout import node_directories, prune_archive
from redraft.storage.archive.locations import Location
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.destinations import (
    CLOCK_SKEW_MAX_MS,
    BucketDestination,
    Catalog,
    DirectoryDestination,
)
from redraft.tools.backup.download import check_parent
from redraft.tools.backup.file_pool import FilePool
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
from redraft.tools.backup.unfinished import locked
from redraft.tools.transfer.reporter import SILENT, Reporter
from redraft.topology.state import TOPOLOGY_GROUP

_GROUP_OBJECT: Final = r"group-\d+\.[a-z]+_[0-9a-f]{16}"
"""Matches group objects in a bucket.  A backup that couldn't clean up has some that its manifest omits."""
_Owns = Callable[[Location, Manifest], bool]


@dataclass
class Rotation:
    """One run of a scheduled backup, including the pruning of old backups."""

    directory: Location
    keep: int
    """The number of full backups to keep, each with its incremental backups."""
    cluster_id: str
    now_ms: int
    take: Callable[[Location, Chain | None], None]
    """A callback that writes and verifies a backup, given its location and its parent."""
    record: Callable[[int], None]
    """A callback that receives the time through which the new backup and the archive are verified."""
    full_every_ms: int = 0
    archives: Sequence[Location] = ()
    keys: Keys = NO_KEYS
    reporter: Reporter = SILENT
    check_archives: Callable[[Mapping[Location, Manifest]], int | None] | None = None
    """`ArchiveCheck.run`, which is given the backups that stay, the previous one and the new one."""
    take_files: Callable[[Location, bool], None] | None = None
    """A callback that replaces `take` for backups of files.  It is told whether to check the backup."""
    _has_read_error: bool = field(default=False, init=False)

    def run(self) -> Location:
        """Take a backup, prune old ones, and return the new location.  Raises RedraftError or OSError."""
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
            # Earlier runs must end before the listing, or they could add a child that it misses.
            later = destination.end_other_runs()
            try:
                backups = self._check_and_record(added, manifest, destination.owns)
            except RedraftError as error:
                raise BackupError(f"{error} The new backup was kept, and nothing was pruned.") from None
            if self._has_read_error:
                self.reporter.say("Nothing was pruned, because an earlier backup could not be read.")
                return added
            if later:
                self.reporter.say(f"Nothing was pruned, because a later run has started {later}.")
                return added
            for backup in self._to_delete(backups, added, destination.owns):
                destination.delete(backup)
                del backups[backup]
                self.reporter.say(f"Deleted {backup}.")
            self._collect_files(None)
            self._prune_archives(list(backups.values()))
        return added

    def _check_and_record(self, added: Location, manifest: Manifest, owns: _Owns) -> dict[Location, Manifest]:
        """Check what surrounds the new backup, and return all backups of the cluster."""
        catalog = Catalog(self.directory, self.cluster_id)
        backups = catalog.complete | {added: manifest}
        earlier = [each for each in catalog.newest_first() if backups[each].unix_ms < manifest.unix_ms]
        if earlier and backups[earlier[0]].recipients and not manifest.recipients:
            self.reporter.say("Warning: the previous backup is encrypted, but this one is not.")
        if catalog.foreign:
            self.reporter.say(
                f"Warning: {catalog.foreign[-1]} is a backup of another cluster than {self.cluster_id[:12]}, "
                "which has answered now. Check --at, unless the cluster was replaced on purpose."
            )
        verified_ms: int | None = manifest.unix_ms
        if self.check_archives is not None:
            # A hole between backups that are about to be deleted breaks no promise.
            going = set(self._to_delete(backups, added, owns)).difference(earlier[:1])
            checked = [each for each in (*reversed(earlier), added) if each not in going]
            verified_ms = self.check_archives({each: backups[each] for each in checked})
        if verified_ms is None:
            self.reporter.say("The backup was not recorded as verified, because the archive is not in use.")
        elif manifest.checked is False:
            self.reporter.say("The backup was not recorded as verified, because it is unchecked.")
        else:
            if verified_ms < manifest.unix_ms:
                self.reporter.say(
                    f"The archive ends at {show_time(verified_ms)} so far. Only that time is verified."
                )
            self.record(verified_ms)
        catalog.check_readable()
        return backups

    def _write(self, place: Location, earlier: list[Location]) -> Manifest:
        if self.take_files is None:
            self.take(place, self._parent(earlier) if self.full_every_ms else None)
        else:
            self._collect_files(place)  # Failing runs would otherwise fill the disk.
            self.take_files(place, self._is_check_due())
        if (manifest := read_manifest(place)).cluster_id != self.cluster_id:
            raise BackupError("A node of another cluster has answered, so no backup was added.")
        return manifest

    def _collect_files(self, own: Location | None) -> None:
        if sentence := FilePool(self.directory, self.cluster_id).collect(own):
            self.reporter.say(sentence)

    def _is_check_due(self) -> bool:
        return not self.full_every_ms or not any(
            each.checked
            and (each.recipients or ()) == self.keys.labels
            and -CLOCK_SKEW_MAX_MS < self.now_ms - each.unix_ms < self.full_every_ms
            for each in Catalog(self.directory, self.cluster_id).complete.values()
        )

    def _parent(self, earlier: list[Location]) -> Chain | None:
        """Return the latest backup to use as a parent, or None if it is unusable or a full backup is due."""
        try:
            own = (each for each in reversed(earlier) if read_manifest(each).cluster_id == self.cluster_id)
            if (last := next(own, None)) is None:
                return None
            chain = Chain(last, (), self.reporter, self.keys)
            check_parent(chain, self.cluster_id, self.keys)
        except (RedraftError, OSError) as error:
            self._has_read_error = isinstance(error.__cause__ or error, OSError)
            self.reporter.say(f"Taking a full backup, because the last one can't be a parent: {error}")
            return None
        return chain if abs(self.now_ms - chain.links[-1].manifest.unix_ms) < self.full_every_ms else None

    def _to_delete(self, backups: dict[Location, Manifest], added: Location, owns: _Owns) -> list[Location]:
        """Return the expired backups that no remaining one builds on, children first."""
        left, deleted = backups.copy(), []
        for backup in self._expired(backups, added, owns):
            if all(
                not each.parent or each.parent.checksum != left[backup].checksum for each in left.values()
            ):
                deleted.append(backup)
                del left[backup]
        return deleted

    def _expired(self, backups: dict[Location, Manifest], added: Location, owns: _Owns) -> Iterator[Location]:
        """Yield the backups older than the retained chains, newest first.  `added` is always kept."""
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
            elif not backups[path].parent and backups[path].checked is not False:
                chains += 1

    def _prune_archives(self, kept: list[Manifest]) -> None:
        """Delete the archive files that no retained backup needs.

        The oldest backup is found by log index, because the clock may have been set back between backups.
        After a rollback of disks, each group may have its lowest index in a different backup.
        """
        oldest = min(kept, key=lambda each: (each.indexes[TOPOLOGY_GROUP], sum(each.indexes.values())))
        indexes = {
            group: min(each.indexes.get(group, index) for each in kept)
            for group, index in oldest.indexes.items()
        }
        unix_ms = min(each.unix_ms for each in kept)
        for archive in self.archives:
            if count := prune_archive(archive, self.cluster_id, indexes, unix_ms):
                self.reporter.say(
                    f"Deleted {counted(count, 'file')} from before {show_time(unix_ms)} in {archive}, all of "
                    "this cluster."
                )
            elif not node_directories(archive, self.cluster_id):
                self.reporter.say(f"Warning: {archive} has no files of this cluster. Check archive_dir.")
