"""The replicator's files, which only one process uses at a time.

backup/          A backup of the source, until it is unpacked.
keys/            The stores of the working copy.  They are discarded at every start.
checkpoint-ID/   A saved working copy.  Its stores share their large files with `keys/` by hard links.
checkpoint       A SHA-256, and then the `Checkpoint` that names that folder.  It is replaced atomically.
load             The writes of the latest load (`staged_writes`).
"""

from __future__ import annotations

import hashlib
import os
import secrets
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from redraft import __version__
from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.files import default_work_directory, fsync_path, replace_file
from redraft.tools.backup.manifest import BackupError
from redraft.tools.backup.merged_logs import SavedMerge
from redraft.tools.backup.state import BackupState, SavedGroups
from redraft.tools.backup.unfinished import locked
from redraft.tools.client import Endpoint

DEFAULT_DIRECTORIES_MAX: Final = 16
"""The number of names that are tried for a default directory, which another user or replicator may have."""
_DIGEST_BYTES: Final = 32


class Checkpoint(msgspec.Struct):
    """A saved working copy, which is never ahead of the standby."""

    release: str
    """The release that wrote the checkpoint.  Another one may divide the logs into other units."""
    copy: str
    folder: str
    groups: SavedGroups
    merge: SavedMerge
    holders: dict[int, int]
    """Maps each group to the node that retains its log."""


class WorkDirectory:
    """Names the replicator's files, and saves its checkpoints.  The methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.backup, self.keys, self.load = path / "backup", path / "keys", path / "load"
        self._checkpoint = path / "checkpoint"

    def save(self, copy: str, state: BackupState, merge: SavedMerge, holders: dict[int, int]) -> None:
        (folder := self.path / f"checkpoint-{secrets.token_hex(8)}").mkdir()
        checkpoint = Checkpoint(__version__, copy, folder.name, state.save(folder), merge, holders)
        fsync_path(folder)
        data = msgspec.msgpack.encode(checkpoint)
        replace_file(self._checkpoint, hashlib.sha256(data).digest() + data, draft=folder / "draft")
        self._remove_folders(keep=folder)

    def checkpoint(self, copy: str) -> Checkpoint | None:
        """Return the checkpoint of a working copy, or None if there is none.  Raises CorruptionError."""
        if not self._checkpoint.exists():
            return None
        data = self._checkpoint.read_bytes()
        if hashlib.sha256(data[_DIGEST_BYTES:]).digest() != data[:_DIGEST_BYTES]:
            raise CorruptionError(f"{self._checkpoint} is damaged.")
        with suppress(msgspec.ValidationError):
            found = msgspec.msgpack.decode(data[_DIGEST_BYTES:], type=Checkpoint)
            if (found.release, found.copy) == (__version__, copy):
                return found
        return None

    def discard_checkpoint(self) -> None:
        self._checkpoint.unlink(missing_ok=True)
        self._remove_folders(keep=None)

    def _remove_folders(self, keep: Path | None) -> None:
        for folder in set(self.path.glob("checkpoint-*")):
            if folder != keep:
                shutil.rmtree(folder)

    def remove(self) -> None:
        """Delete all of the replicator's files."""
        self.discard_checkpoint()
        self.load.unlink(missing_ok=True)
        for folder in (self.backup, self.keys):
            shutil.rmtree(folder, ignore_errors=True)
        with suppress(OSError):
            self.path.rmdir()


@contextmanager
def work_directory(path: Path | None, standby: Endpoint) -> Iterator[WorkDirectory]:
    """Lock the given directory, or else a private one that is the same at each start for this standby."""
    with ExitStack() as stack:
        if path is not None:
            stack.enter_context(locked(path))
        directory = WorkDirectory(path or _lock_default(stack, standby))
        shutil.rmtree(directory.keys, ignore_errors=True)
        directory.keys.mkdir(0o700)
        yield directory


def _lock_default(stack: ExitStack, standby: Endpoint) -> Path:
    parent = Path(default_work_directory() or tempfile.gettempdir())
    name = hashlib.sha256(f"{os.geteuid()} {standby.address.client}".encode()).hexdigest()[:16]
    for number in range(DEFAULT_DIRECTORIES_MAX):
        with suppress(FileExistsError):
            (path := parent / f"redraft-standby-{name}-{number}").mkdir(0o700)
        found = path.lstat()
        if stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077:
            with suppress(BackupError):
                stack.enter_context(locked(path))
                return path
    raise DirectoryError(f"No private directory can be made in {parent}. See --work-dir.")
