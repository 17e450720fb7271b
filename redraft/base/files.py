"""Syncs, atomically replaces and locks small files.  Failures raise OSError."""

from __future__ import annotations

import errno
import fcntl
import os
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

DISK_TEMP: Final = "/var/tmp"  # noqa: S108 - /tmp is often in memory
NO_SPACE: Final = frozenset((errno.ENOSPC, errno.EDQUOT))
"""The only errors that may be reported as a full disk."""


def default_work_directory() -> str | None:
    """Return the directory for large temporary files, or None to use the system default."""
    return DISK_TEMP if "TMPDIR" not in os.environ and os.access(DISK_TEMP, os.W_OK) else None


def fsync_path(path: Path) -> None:
    """Make a file's data or a directory's entries durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def is_volume(path: Path) -> bool:
    """Return whether a folder is a mount point.  `os.path.ismount` misses a bind within one file system."""
    return path.is_dir() and not path.is_symlink() and _mount_of(path) != _mount_of(path.parent)


def _mount_of(path: Path) -> list[str]:
    descriptor = os.open(path, os.O_PATH)
    try:
        return re.findall(r"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{descriptor}").read_text())
    finally:
        os.close(descriptor)


def replace_file(path: Path, content: bytes, *, mode: int = 0o600, draft: Path | None = None) -> None:
    """Write a file atomically and durably.  An existing file keeps its permissions; a new one gets `mode`.

    `draft` is the temporary file, which a crash may leave behind.  Its default name is random, because
    several processes may be writing.
    """
    draft = draft or path.with_name(f"{path.name}.{os.urandom(4).hex()}")
    draft.unlink(missing_ok=True)
    try:
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            with suppress(FileNotFoundError):
                shutil.copymode(path, draft)
            file.write(content)
        fsync_path(draft)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
    fsync_path(path.parent)


def lock_descriptor(descriptor: int) -> None:
    """Lock an open file or directory.  Raises BlockingIOError if another process has the lock."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise
    except OSError as error:
        raise OSError(errno.ENOLCK, f"its file system doesn't support flock: {error.strerror}") from error


def take_lock(path: Path, mode: int) -> int:
    """Lock a file, write this process's id into it, and return its descriptor.

    Raises BlockingIOError if another process has the lock.
    """
    lock = os.open(path, os.O_RDWR | os.O_CREAT, mode)
    try:
        lock_descriptor(lock)
        os.ftruncate(lock, 0)
        os.pwrite(lock, b"%d\n" % os.getpid(), 0)
    except OSError:
        os.close(lock)
        raise
    return lock


def file_versions(paths: Iterable[Path | None]) -> dict[Path, tuple[int, int, int]]:
    """Return a value that changes when one of the files is written or replaced, even behind a symlink."""
    versions = {}
    for path in filter(None, paths):
        with suppress(OSError, ValueError):  # The path may have a null byte.
            found = path.stat()
            versions[path] = found.st_ino, found.st_size, found.st_ctime_ns
    return versions
