"""What scheduled runs have found out about the archive, so that later runs need not read it all again.

Each run stores the record in its backup's `VERIFIED` file.  A lost record makes the next run read everything.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import reduce
from itertools import takewhile

import msgspec

from redraft.storage.archive.layout import add_to_fingerprint, files_from, number_of
from redraft.storage.archive.locations import Location
from redraft.tools.backup.manifest import VERIFIED


class Receipt(msgspec.Struct, frozen=True):
    """States that certain files have no hole between a backup and a later one."""

    following: str
    """The checksum of the later backup."""
    files: dict[str, tuple[int, int, str]]
    """Maps each node's directory to the range of its files' numbers, and the fingerprint of those files."""
    fork_ms: int | None = None
    """Where the backup's history ends, if the later backup is of another one."""

    def holds(self, nodes: Mapping[str, Location]) -> bool:
        """Return whether a listing still shows the same files.  `nodes` has the directories by name."""
        return all(
            name in nodes and _fingerprint(nodes[name], range(start, stop)) == known
            for name, (start, stop, known) in self.files.items()
        )


class ArchiveRecord(msgspec.Struct):
    """The findings of all runs with the same archive."""

    archives: list[str] = []
    since_ms: int | None = None
    """The time of the first backup at which the archive was seen in use."""
    accepted_ms: int = 0
    """The operator has accepted the holes before the last backup that is not after this time."""
    receipts: dict[str, Receipt] = {}
    """Maps the checksum of a backup to the receipt for the times after it."""

    def note_use(self, unix_ms: int) -> None:
        """Remember that the archive has continued a backup of this time."""
        if not self.promises(unix_ms):
            self.since_ms = unix_ms

    def promises(self, unix_ms: int) -> bool:
        """Return whether the archive is known to have been in use when a backup was taken."""
        return self.since_ms is not None and self.since_ms <= unix_ms

    def receipts_between(self, checksum: str, following: str) -> dict[str, Receipt]:
        """Return the receipts that lead from one backup to another through deleted ones, or {}."""
        found: dict[str, Receipt] = {}
        while checksum != following:
            if checksum in found or checksum not in self.receipts:
                return {}
            found[checksum] = self.receipts[checksum]
            checksum = found[checksum].following
        return found

    def write(self, backup: Location) -> None:
        """Store the record.  A torn file is harmless, because the previous backup has a record too."""
        (backup / VERIFIED).write_bytes(msgspec.json.encode(self))


def read_record(newest_first: Iterable[Location], archives: Iterable[Location]) -> ArchiveRecord:
    """Return the latest record about one of these archives, or else an empty one.  Raises OSError."""
    names = [str(each.resolve()) for each in archives]
    for backup in newest_first:
        with suppress(FileNotFoundError, msgspec.MsgspecError):
            record = msgspec.json.decode((backup / VERIFIED).read_bytes(), type=ArchiveRecord)
            if not set(names).isdisjoint(record.archives):
                return msgspec.structs.replace(record, archives=names)
    return ArchiveRecord(names)


def _fingerprint(node: Location, numbers: range) -> str:
    paths = takewhile(lambda each: number_of(each) in numbers, files_from(node, numbers.start))
    return reduce(add_to_fingerprint, paths, "")
