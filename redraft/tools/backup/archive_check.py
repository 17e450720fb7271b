"""Checks for a scheduled backup that the archive restores every time that the kept backups promise.

A *span* is the time from one backup to the next.  Its files are read once they are complete, and later runs
only list them (`archive_record`), unless they have changed.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.frames import Kind, intact_frames
from redraft.storage.archive.layout import files_from, last_number, node_directories
from redraft.storage.archive.locations import Location
from redraft.storage.archive.reader import Archive
from redraft.tools.backup.archive_record import ArchiveRecord, Receipt, read_record
from redraft.tools.backup.chain import find_parent
from redraft.tools.backup.coverage import Coverage, coverage_of
from redraft.tools.backup.manifest import BackupError, Manifest, show_time

KEY_FILES_MAX: Final = 100
"""The number of a node's last files that are searched for an entry on which to try the private key."""
SILENCE_MS_MAX: Final = 600_000
"""An archive counts as stopped if the next write to it is overdue by this much."""
CATCH_UP_MS_MAX: Final = 5000
"""How long a run waits for the archive to reach its backup."""
POLL_MS: Final = 250


@dataclass
class ArchiveCheck:
    """The check of one run."""

    archives: Sequence[Location]
    keys: Keys
    say: Callable[[str], None]
    accepted_ms: int = 0
    """The holes before a backup of this time or earlier are accepted."""
    sleep: Callable[[float], None] = time.sleep

    def run(self, backups: Mapping[Location, Manifest]) -> int | None:
        """Return the time through which all promises hold, or None if the archive is not in use.

        `backups` are ordered by time, and end with the new one.  Raises RedraftError for a hole or a wrong
        private key, and OSError.
        """
        *_, (added, new) = backups.items()
        if (written_ms := check_key(self.archives, new.cluster_id, self.keys, self.say)) is None:
            return None
        record = read_record(reversed(list(backups)), self.archives)
        record.accepted_ms = max(record.accepted_ms, min(self.accepted_ms, new.unix_ms))
        tail, interval_ms = self._await(new)
        if tail.end_ms >= new.unix_ms:
            record.note_use(new.unix_ms)
        ends_ms, holes = self._check_spans(backups, new, record)
        try:
            record.write(added)
        except OSError as error:  # In a bucket, this overwrites a marker, which a write-once store refuses.
            self.say(
                "Warning: the next run will repeat this check, and won't remember accepted holes, because "
                f"the result can't be stored in {added}: {error.strerror or error}."
            )
        if holes := holes or ({new.unix_ms: tail.hole} if tail.hole else {}):
            raise BackupError(
                f"{' '.join(holes.values())} Put the missing files back, or give up those times with "
                f"--accept-holes-until {show_time(max(holes))}."
            )
        if written_ms + interval_ms + SILENCE_MS_MAX < new.unix_ms:
            self.say(f"Warning: nothing has been archived since {show_time(written_ms)}.")
            return None
        return min([tail.end_ms, *ends_ms]) or None

    def _check_spans(
        self, backups: Mapping[Location, Manifest], new: Manifest, record: ArchiveRecord
    ) -> tuple[list[int], dict[int, str]]:
        """Return where the archive is behind, and a sentence for each span with a hole, by the span's end."""
        earlier, record.receipts = ArchiveRecord(receipts=record.receipts), {}
        ends_ms, holes = list[int](), dict[int, str]()
        checksums = {each.checksum for each in backups.values()}
        for (place, backup), (_, following) in pairwise(backups.items()):
            period = f"from {show_time(backup.unix_ms)} to {show_time(following.unix_ms)}"
            if backup.unix_ms == following.unix_ms:
                continue
            if following.unix_ms <= record.accepted_ms:
                self.say(f"The archive was not checked {period}, where holes are accepted.")
                continue
            coverage = self._coverage(backup, following, earlier, record, decrypts=following is new)
            if lost := _missing_part(place, backup, checksums):
                holes[following.unix_ms] = f"No time {period} can be restored. {lost}"
            elif coverage.begins_later and not record.promises(backup.unix_ms):
                self.say(f"The archive began later than {place.name}, so it restores no time {period}.")
            elif coverage.hole:
                holes[following.unix_ms] = coverage.hole
            elif coverage.has_forked:
                end = show_time(max(coverage.end_ms, backup.unix_ms))
                self.say(f"The history of {place.name} ends at {end}, as after a rollback of disks.")
            elif coverage.end_ms < following.unix_ms:
                ends_ms.append(coverage.end_ms)
            elif following is new:
                self.say(f"The archive has no holes {period}.")
        return ends_ms, holes

    def _await(self, new: Manifest) -> tuple[Coverage, int]:
        """Give the archive a moment to reach the new backup.  Return its coverage and its interval."""
        waited_ms = 0
        while True:
            archive = self._read(new, new, decrypts=False)
            coverage = coverage_of(archive, new, new)
            if coverage.end_ms >= new.unix_ms or max(waited_ms, archive.interval_ms) >= CATCH_UP_MS_MAX:
                return coverage, archive.interval_ms
            self.sleep(POLL_MS / 1000)
            waited_ms += POLL_MS

    def _coverage(
        self,
        backup: Manifest,
        following: Manifest,
        earlier: ArchiveRecord,
        record: ArchiveRecord,
        *,
        decrypts: bool,
    ) -> Coverage:
        """Judge a span by its `earlier` receipts or else by its files, and add the receipts to `record`."""
        nodes = {
            str(node.resolve()): node
            for each in self.archives
            for node in node_directories(each, backup.cluster_id)
        }
        receipts = earlier.receipts_between(backup.checksum, following.checksum)
        if receipts and all(each.holds(nodes) for each in receipts.values()):
            record.receipts |= receipts
            forks_ms = [each.fork_ms for each in receipts.values() if each.fork_ms is not None]
            return Coverage(min(forks_ms, default=following.unix_ms), has_forked=bool(forks_ms))
        archive = self._read(backup, following, decrypts=decrypts)
        for sentence in archive.damage.values():
            self.say(f"Warning: {sentence}")
        coverage = coverage_of(archive, backup, following)
        if not coverage.hole and (coverage.has_forked or coverage.end_ms >= following.unix_ms):
            files = {
                str(node.resolve()): (numbers.start, numbers.stop, archive.fingerprints[node])
                for node, numbers in archive.numbers.items()
            }
            record.note_use(backup.unix_ms)
            fork_ms = coverage.end_ms if coverage.has_forked else None
            record.receipts[backup.checksum] = Receipt(following.checksum, files, fork_ms)
        return coverage

    def _read(self, backup: Manifest, following: Manifest, *, decrypts: bool) -> Archive:
        known = {*backup.indexes, *following.indexes}
        dropped = dict.fromkeys(set(range(max(backup.indexes))) - known, sys.maxsize)
        return Archive(
            [each for each in self.archives if node_directories(each, backup.cluster_id)],
            backup.cluster_id,
            dropped | backup.indexes,
            from_ms=backup.unix_ms,
            to_ms=following.unix_ms,
            keys=self.keys,
            decrypts=decrypts and bool(self.keys.identities),
            is_outline=True,
        )


def _missing_part(place: Location, backup: Manifest, checksums: Container[str]) -> str:
    """Name a file or a parent that a backup lacks, or return "".  `checksums` are those of known backups."""
    if lost := backup.files.keys() - {each.name for each in place.iterdir()}:
        return f"{place / min(lost)} is missing."
    if backup.parent and backup.parent.checksum not in checksums:
        try:
            find_parent(place, backup.parent, ())
        except BackupError:
            return f"{place} needs the backup of {show_time(backup.parent.unix_ms)}, which was not found."
    return ""


def _last_files(node: Location) -> list[Location]:
    return list(files_from(node, last_number(node) - KEY_FILES_MAX))


def check_key(
    archives: Sequence[Location], cluster_id: str, keys: Keys, say: Callable[[str], None]
) -> int | None:
    """Try the private key on the latest entries.  Return the Unix time of the last write, if there is one."""
    tails = [_last_files(node) for place in archives for node in node_directories(place, cluster_id)]
    if not any(tails):
        return None
    files = max(filter(None, tails), key=lambda each: each[-1].stat().st_mtime)
    frames = (frame for path in reversed(files) for frame in intact_frames(path))
    if (frame := next((each for each in frames if each.kind == Kind.ENTRIES), None)) is None:
        say("The archive has no recent entries, so its current key was not checked.")
    elif frame.keys is None:
        if keys.recipients:
            say("Warning: the archive is not encrypted. Set archive_recipients on the nodes.")
    elif keys.identities:
        frame._replace(keys=keys).read()
    else:
        say("The archive is encrypted, and its key was not checked: that needs --identity.")
    return int(1000 * files[-1].stat().st_mtime)
