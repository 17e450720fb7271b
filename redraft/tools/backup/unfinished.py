"""The directory of a backup that is being written: how a run begins in it, resumes and completes it.

A bucket has no locks, so several runs may write to the same directory.  No run overwrites a group's object,
or deletes one before the manifest exists.  The manifest is created with a conditional write, so only one run
succeeds, and the others can't damage its backup.
"""

from __future__ import annotations

import fcntl
import logging
import os
import secrets
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Final

import msgspec

from redraft.storage.archive.encryption import Keys, show_encryption
from redraft.storage.archive.frames import intact_frames, open_to_append
from redraft.storage.archive.locations import (
    Location,
    ObjectPath,
    delete_files,
)
from redraft.storage.archive.shared_files import SharedFile
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.manifest import (
    KEEP,
    MANIFEST,
    UNFINISHED,
    BackupError,
    Manifest,
    SavedStore,
    log_path,
    read_manifest,
    snapshot_path,
    write_json,
)
from redraft.tools.backup.sources import Sources

OF_FILES: Final = "files"
_TEMPORARY: Final = ("group-", UNFINISHED)
"""The beginnings of the names that a backup writes before its manifest."""

log = logging.getLogger("redraft.backup")


class CopiedGroup(msgspec.Struct):
    """The record of a group's fully copied snapshot, saved so that a backup can resume."""

    node: int
    index: int
    """The snapshot's last log index, or in a bucket the last log index uploaded."""
    keys: int
    sha256: str
    objects: dict[str, str] = {}
    """Maps the name of each of the group's objects in a bucket to its SHA-256."""
    timeline: int = 0
    """The timeline of the last entry read.  It is saved before the entries, which a crash may lose."""
    timeline_index: int = 0
    """An index in that timeline, or 0 if the snapshot ends in it."""
    store: SavedStore | None = None
    """The files that take the snapshot's place."""


class Unfinished(msgspec.Struct):
    cluster_id: str
    name: str
    """The random ID by which nodes identify this backup."""
    salt: Annotated[bytes, msgspec.Meta(min_length=1)]
    """The salt of the backup's key fingerprints.  A partial backup in format 1 has none, and is refused."""
    parent: str | None
    """The checksum of the parent backup's manifest.

    A full backup has "", or None if it is encrypted.  A backup of files has OF_FILES.
    """
    snapshots: dict[int, CopiedGroup] = {}
    recipients: tuple[str, ...] = ()
    sent: dict[str, SharedFile] = {}
    """The files that this backup has stored for unfinished groups, by the identity of their originals."""
    nodes: dict[int, int] = {}
    """The node that last supplied each group's files, to this backup or an earlier one."""


@contextmanager
def locked(directory: Location) -> Iterator[None]:
    """Create a local directory if needed, and lock it against other backups.  Raises BackupError."""
    if isinstance(directory, ObjectPath):
        yield
        return
    directory.mkdir(0o700, parents=True, exist_ok=True)
    fd = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BackupError(f"Another backup is being written to {directory}.") from None
        except OSError:
            pass  # NFS can't lock directories.
        yield
    finally:
        os.close(fd)


def begin_or_resume(
    directory: Location, sources: Sources, since: Chain | None, keys: Keys, *, as_files: bool
) -> Unfinished:
    """Return the saved state of a backup, which is new unless one was interrupted.  Raises BackupError."""
    cluster_id = sources.cluster_id
    no_parent = OF_FILES if as_files else None if keys.recipients else ""
    path, parent = directory / UNFINISHED, since.manifest.checksum if since else no_parent
    if (directory / MANIFEST).exists():
        raise BackupError(f"{directory} already contains a complete backup: choose a new directory.")
    if not path.exists():
        if {each.name for each in directory.iterdir()} - {"lost+found", KEEP, "unfinished.new"}:
            raise BackupError(f"{directory} is not empty: choose a new directory.")
        salt = (since.manifest.salt if since else None) or secrets.token_bytes(16)
        write_json(path, Unfinished(cluster_id, secrets.token_hex(16), salt, parent, recipients=keys.labels))
    try:
        unfinished = msgspec.json.decode(path.read_bytes(), type=Unfinished)
    except msgspec.MsgspecError:
        raise BackupError(
            f"{path} is damaged, or was written by another release: choose a new directory."
        ) from None
    if unfinished.cluster_id != cluster_id:
        raise BackupError(
            f"{directory} contains a partial backup of another cluster: choose a new directory."
        )
    if unfinished.recipients != keys.labels:
        raise BackupError(
            f"The partial backup in {directory} is {show_encryption(unfinished.recipients)}, but the rest "
            f"would be {show_encryption(keys.labels)}: use the same recipients, or a new directory."
        )
    if unfinished.parent != parent:
        option = "format" if OF_FILES in (parent, unfinished.parent) else "--since"
        raise BackupError(
            f"The backup in {directory} was started with a different {option}: choose a new directory."
        )
    return unfinished


def _cut_after_intact(path: Path) -> int:
    """Truncate a log file after its last intact frame.  Return its last log index, or 0 if it is empty."""
    last = deque(intact_frames(path), maxlen=1)
    with open_to_append(path) as file:
        file.truncate(last[0].end if last else 0)
    return last[0].last if last else 0


def resumed_indexes(directory: Location, snapshots: dict[int, CopiedGroup]) -> Iterator[tuple[int, int]]:
    """Yield (group, last log index) for each group that an interrupted backup has already copied."""
    names = {path.name for path in directory.iterdir()}
    for group, snapshot in snapshots.items():
        if isinstance(directory, Path) and (snapshot.store or snapshot_path(directory, group).name in names):
            yield group, _cut_after_intact(log_path(directory, group)) or snapshot.index
        elif (
            isinstance(directory, ObjectPath)
            and (snapshot.store or snapshot.objects)
            and snapshot.objects.keys() <= names
        ):
            yield group, snapshot.index


def new_file(directory: Location, name: str) -> Location:
    return directory / (name if isinstance(directory, Path) else f"{name}_{secrets.token_hex(8)}")


def commit(directory: Location, manifest: Manifest) -> None:
    """Write the manifest unless another run has, and delete the files that the backup doesn't need."""
    listed = {path.name: path for path in directory.iterdir()}
    if MANIFEST not in listed and manifest.files.keys() <= listed.keys():
        with suppress(FileExistsError):
            write_json(directory / MANIFEST, manifest, exclusive=True)
    stored = read_manifest(directory)
    unused = [name for name in listed.keys() - stored.files if name.startswith(_TEMPORARY)]
    try:
        delete_files([listed[name] for name in unused])
    except OSError as error:  # The bucket's credentials may allow creating objects but not deleting them.
        log.warning("The backup is complete, but its temporary files remain: %s.", error.strerror)
    if stored != manifest:
        raise BackupError(f"Another run has completed its backup in {directory} first, which is kept.")


def abandon(directory: Location) -> None:
    """Empty a folder for another attempt.  In a bucket, the files may be another run's, so they stay."""
    if isinstance(directory, Path):
        delete_files([each for each in directory.iterdir() if each.name.startswith(_TEMPORARY)])
