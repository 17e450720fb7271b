"""The files of a backup.

    group-N.snapshot    a snapshot of the group (`tools.backup.group_file`); format 1: its bytes in frames
    group-N.log         its entries from there to the instant of the backup
    group-N.headers     only in a bucket: a copy of the headers of the snapshot's frames
    manifest.json       written last: a backup without it is not complete
    unfinished.json     until then: what an interrupted backup needs to go on
    rotation.*          in a bucket: the state of a scheduled backup (`tools.backup.destinations`)

In a bucket, the name of each group file ends with `_` and random digits, so that two runs never write the
same object.  A log is any number of such objects, in the order of the manifest.

Group 0 is the topology group.  The names of fields are a format.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from redraft.base.errors import CorruptionError, OutdatedError, RedraftError
from redraft.base.files import replace_file
from redraft.base.limits import MIB
from redraft.storage.archive.encryption import AGE_MAGIC, Keys
from redraft.storage.archive.locations import Location, read_ahead

FORMAT: Final = 2
NEWEST_FORMAT: Final = 3
"""Only encrypted backups and those in a bucket have this format, so release 0.3 still reads the others."""
MANIFEST: Final = "manifest.json"
UNFINISHED: Final = "unfinished.json"
KEEP: Final = "rotation.keep"
VERIFIED: Final = "rotation.verified"


class BackupError(RedraftError):
    """A backup can't be taken or restored."""


class Parent(msgspec.Struct, frozen=True):
    """The earlier backup that has what a later one lacks."""

    checksum: str
    """Of its manifest."""
    unix_ms: int
    path: str
    """Where it was, relative to the later one; its whole path or URL if they were in different stores."""


class Manifest(msgspec.Struct, frozen=True):
    """What a complete backup has."""

    format: int
    cluster_id: str
    unix_ms: int
    initial_topology: bytes
    """The state of the topology group before its first entry; an age file if there are `recipients`."""
    indexes: dict[int, int]
    """By group, its last entry."""
    files: dict[str, str]
    """By name, the SHA-256."""
    checksum: str = ""
    """The SHA-256 of all this."""
    salt: bytes | UnsetType = UNSET
    """Of the fingerprints; format 1 has none."""
    parent: Parent | UnsetType = UNSET
    recipients: tuple[str, ...] | UnsetType = UNSET
    """An encrypted backup has the `Keys.labels` of its recipients here."""

    def encrypted(self, keys: Keys) -> Manifest:
        """Encrypt the topology, and bind all other fields to it, the files' checksums among them."""
        labeled = msgspec.structs.replace(self, format=NEWEST_FORMAT, recipients=keys.labels)
        ciphertext = keys.encrypt(self.initial_topology, labeled._context())
        return msgspec.structs.replace(labeled, initial_topology=ciphertext)

    def read_topology(self, keys: Keys, place: str) -> bytes:
        """Return the plain `initial_topology` of the backup in `place`; raises DecryptionError."""
        if not self.recipients and not self.initial_topology.startswith(AGE_MAGIC):
            return self.initial_topology
        subject = f"The backup in {place} (for {', '.join(self.recipients or ())})"
        return keys.decrypt(self.initial_topology, self._context(), subject)

    def _context(self) -> bytes:
        return msgspec.structs.replace(self, initial_topology=b"").sealed().checksum.encode()

    def sealed(self) -> Manifest:
        """Return it with the right checksum."""
        encoded = msgspec.json.encode(msgspec.structs.replace(self, checksum=""))
        return msgspec.structs.replace(self, checksum=hashlib.sha256(encoded).hexdigest())


def snapshot_path(directory: Path, group: int) -> Path:
    """Return the file with a group's snapshot."""
    return directory / f"group-{group}.snapshot"


def log_path(directory: Path, group: int) -> Path:
    """Return the file with a group's entries."""
    return directory / f"group-{group}.log"


def sha256_of(path: Path) -> str:
    """Return what `sha256sum` prints."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def write_json(path: Location, content: msgspec.Struct, *, exclusive: bool = False) -> None:
    """Replace a file atomically and durably.  `exclusive` applies to a bucket, which has no locks."""
    text = msgspec.json.format(msgspec.json.encode(content)) + b"\n"
    if isinstance(path, Path):
        replace_file(path, text, draft=path.with_suffix(".new"))
    else:
        path.write_bytes(text, exclusive=exclusive)


def read_manifest(directory: Location) -> Manifest:
    """Return the manifest of a backup; see `check_files` too."""
    path = directory / MANIFEST
    if not path.exists():
        if (directory / UNFINISHED).exists():
            raise BackupError(
                f"The backup in {directory} is not complete: run `redraft backup` again to resume it."
            )
        raise BackupError(f"{directory} is not a backup: {path} does not exist.")
    try:
        fields = json.loads(path.read_bytes())  # also as an editor may have saved it
        if fields["format"] > NEWEST_FORMAT:
            raise OutdatedError(
                f"The backup in {directory} was written by a newer release: use that release."
            )
        manifest = msgspec.convert(fields, Manifest, str_keys=True)
    except (ValueError, KeyError, TypeError, msgspec.MsgspecError) as error:
        raise CorruptionError(f"{path} is damaged: {error}.") from None
    if manifest != manifest.sealed():
        raise CorruptionError(f"{path} is damaged: its checksum is wrong.")
    return manifest


def files_of(directory: Location, manifest: Manifest) -> dict[Location, str]:
    """Return the SHA-256 of each file of a backup.  One listing saves a bucket a request for each size."""
    listed = {path.name: path for path in directory.iterdir()}
    return {listed.get(name, directory / name): checksum for name, checksum in manifest.files.items()}


def check_files(checksums: Mapping[Location, str], on_progress: Callable[[int, int], None]) -> None:
    """Raise CorruptionError unless each file has its SHA-256; `on_progress` gets bytes done and in all."""
    if missing := [path for path in checksums if not path.exists()]:
        raise CorruptionError(f"The backup in {missing[0].parent} is damaged: {missing[0]} is missing.")
    done, total = 0, sum(path.stat().st_size for path in checksums)
    for path in read_ahead(list(checksums)):
        digest = hashlib.sha256()
        with path.open("rb") as file:
            while data := file.read(MIB):
                digest.update(data)
                on_progress(done := done + len(data), total)
        if digest.hexdigest() != checksums[path]:
            raise CorruptionError(f"{path} is damaged: its checksum is wrong.")


def show_time(unix_ms: int) -> str:
    """Return a time as `redraft restore --to` takes it."""
    time = datetime.fromtimestamp(unix_ms / 1000, UTC)
    return time.isoformat(timespec="milliseconds" if unix_ms % 1000 else "seconds").replace("+00:00", "Z")
