"""The files of a backup, and the manifest that lists them.

    group-N.snapshot    the group's snapshot (`tools.backup.group_file`); format 1: its raw bytes in frames
    group-N.log         the group's entries from the snapshot to the backup's consistent cut
    group-N.headers     only in a bucket: the snapshot's frame headers, to find a frame without a download
    manifest.json       written last, so a backup without it is incomplete
    unfinished.json     until the manifest exists: what an interrupted backup needs in order to resume
    rotation.*          a scheduled backup's state (`tools.backup.destinations`) and its `archive_record`

In a bucket, each group file's name ends with `_` and random digits, so that two runs never write the same
object.  A log consists of any number of such objects, in the order of the manifest.

In a backup of files, only group 0 has a snapshot.  The others have `Manifest.stores`, whose files lie outside
the backup (`storage.archive.shared_files`).

Group 0 is the topology group.  The field names of the structs below are part of the file format.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Generator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from redraft.base.errors import CorruptionError, OutdatedError, RedraftError
from redraft.base.files import replace_file
from redraft.base.limits import MIB
from redraft.storage.archive.encryption import AGE_MAGIC, Keys
from redraft.storage.archive.locations import Location, read_ahead
from redraft.storage.archive.shared_files import FileName, SharedFile

FORMAT: Final = 2
BUCKET_FORMAT: Final = 3
"""The format version of encrypted backups and backups in a bucket."""
FILES_FORMAT: Final = 4
"""The newest format version, that of backups of files."""
HASHED_FILES_MAX: Final = 4
"""The number of local files whose checksums are computed at the same time, each on a core."""
MANIFEST: Final = "manifest.json"
UNFINISHED: Final = "unfinished.json"
KEEP: Final = "rotation.keep"
VERIFIED: Final = "rotation.verified"


class BackupError(RedraftError):
    """A backup can't be taken or restored."""


class Parent(msgspec.Struct, frozen=True):
    """An incremental backup's reference to the backup that it builds on."""

    checksum: str
    """The checksum of the parent backup's manifest."""
    unix_ms: int
    path: str
    """The parent backup's path relative to its child, or its full path or URL if it is in another store."""


class SavedStore(msgspec.Struct, frozen=True):
    """The files of a group's store, which take the place of its snapshot."""

    node: int
    index: int
    """The index of the last log entry that the files include."""
    keys: int
    """The approximate number of keys."""
    file_format: str
    files: dict[FileName, SharedFile]
    """Maps each name in the store to the shared file with its contents."""
    new_bytes: int
    """The size of the shared files that this backup has added."""


class Manifest(msgspec.Struct, frozen=True):
    """The contents of `manifest.json`, which describes a complete backup."""

    format: int
    cluster_id: str
    unix_ms: int
    initial_topology: bytes
    """The topology group's state before its first entry.  Encrypted with age if there are `recipients`."""
    indexes: dict[int, int]
    """Maps each group to the index of its last log entry in the backup."""
    files: dict[str, str]
    """Maps the name of each file in the backup to its SHA-256."""
    checksum: str = ""
    """The SHA-256 of the manifest, computed with this field empty."""
    salt: bytes | UnsetType = UNSET
    """The salt of the key fingerprints used for incremental backups.  Absent in format 1."""
    parent: Parent | UnsetType = UNSET
    recipients: tuple[str, ...] | UnsetType = UNSET
    """The labels of the public keys for which the backup is encrypted.  Absent if it is unencrypted."""
    stores: dict[int, SavedStore] | UnsetType = UNSET
    """The store of each data group.  This field and the next are present only in a backup of files."""
    checked: bool | UnsetType = UNSET
    """Whether the nodes read all keys in these files, and the stored copies were compared with them."""

    @property
    def shared_files(self) -> list[SharedFile]:
        return [file for store in (self.stores or {}).values() for file in store.files.values()]

    def encrypted(self, keys: Keys) -> Manifest:
        """Return a copy whose topology is encrypted together with a hash of all other fields.

        This binds the checksums of all files and of the parent, and reveals a wrong key before any other file
        is read.
        """
        labeled = msgspec.structs.replace(
            self, format=max(self.format, BUCKET_FORMAT), recipients=keys.labels
        )
        ciphertext = keys.encrypt(self.initial_topology, labeled._context())
        return msgspec.structs.replace(labeled, initial_topology=ciphertext)

    def read_topology(self, keys: Keys, place: str) -> bytes:
        """Return the backup's initial topology, decrypted if necessary.  Raises DecryptionError."""
        if not self.recipients and not self.initial_topology.startswith(AGE_MAGIC):
            return self.initial_topology
        subject = f"The backup in {place} (for {', '.join(self.recipients or ())})"
        return keys.decrypt(self.initial_topology, self._context(), subject)

    def _context(self) -> bytes:
        return msgspec.structs.replace(self, initial_topology=b"").sealed().checksum.encode()

    def sealed(self) -> Manifest:
        """Return a copy of the manifest with its checksum filled in."""
        encoded = msgspec.json.encode(msgspec.structs.replace(self, checksum=""))
        return msgspec.structs.replace(self, checksum=hashlib.sha256(encoded).hexdigest())


def snapshot_path(directory: Path, group: int) -> Path:
    return directory / f"group-{group}.snapshot"


def log_path(directory: Path, group: int) -> Path:
    return directory / f"group-{group}.log"


def sha256_of(path: Path) -> str:
    """Return a file's SHA-256 in hexadecimal."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def write_json(path: Location, content: msgspec.Struct, *, exclusive: bool = False) -> None:
    """Write a JSON file atomically and durably.  In a bucket, `exclusive` fails if the object exists."""
    text = msgspec.json.format(msgspec.json.encode(content)) + b"\n"
    if isinstance(path, Path):
        replace_file(path, text, draft=path.with_suffix(".new"))
    else:
        path.write_bytes(text, exclusive=exclusive)


def read_manifest(directory: Location) -> Manifest:
    """Read and validate a backup's manifest.  Use `check_files` to verify the files that it lists."""
    path = directory / MANIFEST
    try:
        text = path.read_bytes()
    except (FileNotFoundError, NotADirectoryError):  # Any other error leaves open whether it exists.
        if (directory / UNFINISHED).exists():
            raise BackupError(
                f"The backup in {directory} is not complete: run `redraft backup` again to resume it."
            ) from None
        raise BackupError(f"{directory} is not a backup: {path} does not exist.") from None
    try:
        # `json` also accepts other encodings in which an editor may have saved the file.
        fields = json.loads(text)
        if fields["format"] > FILES_FORMAT:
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
    """Return the expected SHA-256 of each file in a backup.

    The paths come from one directory listing, which in a bucket avoids a request for each file's size.
    """
    listed = {path.name: path for path in directory.iterdir()}
    return {listed.get(name, directory / name): checksum for name, checksum in manifest.files.items()}


def check_files(checksums: Mapping[Location, str], on_progress: Callable[[int, int], None]) -> None:
    """Verify each file's SHA-256, or raise CorruptionError.  `on_progress` receives (bytes done, total)."""
    if missing := [path for path in checksums if not path.exists()]:
        raise CorruptionError(f"The backup in {missing[0].parent} is damaged: {missing[0]} is missing.")
    done, total = 0, sum(path.stat().st_size for path in checksums)
    width = HASHED_FILES_MAX if all(isinstance(path, Path) for path in checksums) else 1
    with ExitStack() as files, ThreadPoolExecutor(width) as threads:
        waiting = (
            files.enter_context(closing(_check_file(path, checksums[path])))
            for path in read_ahead(list(checksums))
        )
        begun: list[Generator[int, None, None]] = []
        while begun := [*begun, *islice(waiting, width - len(begun))]:
            # A bucket is read in this thread, so that an interrupt need not wait for a store that is down.
            sizes = list(threads.map(next, begun) if width > 1 else map(next, begun))
            begun = [each for each, size in zip(begun, sizes, strict=True) if size]
            on_progress(done := done + sum(sizes), total)


def _check_file(path: Location, checksum: str) -> Generator[int, None, None]:
    """Hash a file in steps and yield the bytes of each, and then 0 if its checksum is right."""
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while data := file.read(MIB):
            digest.update(data)
            yield len(data)
    if digest.hexdigest() != checksum:
        raise CorruptionError(f"{path} is damaged: its checksum is wrong.")
    yield 0


def show_time(unix_ms: int) -> str:
    """Format a time in the ISO 8601 form that `redraft restore --to` accepts."""
    time = datetime.fromtimestamp(unix_ms / 1000, UTC)
    return time.isoformat(timespec="milliseconds" if unix_ms % 1000 else "seconds").replace("+00:00", "Z")
