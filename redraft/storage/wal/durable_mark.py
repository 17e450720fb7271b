"""The file that says how far the log was durable, so that a log that has lost its end is noticed.

    file (32 bytes; little endian)
         0 u64 sequence  of a batch that was synced
         8 u64 its complement
        16 u64 log id    as in the segments' headers
        24 u64 its complement

The file is outside the log's directory, so it also reveals an older copy of that whole directory.  The log's
writer overwrites the sequence after it has reported each sync, and no write waits for that.

Invariant: the mark is never ahead of the log, whenever a crash happens.  It may be behind, because it is
synced only every SYNC_MS, and releases before 0.7 leave it alone.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final, NamedTuple

from redraft.accel.writer import MARK_FIELD, encode_mark_field
from redraft.storage.wal.file_system import FileSystem
from redraft.storage.wal.segment_format import SUFFIX_NEW

SYNC_MS: Final = 1000.0
"""How often the mark is synced while it changes."""

log = logging.getLogger("redraft.wal")


class Mark(NamedTuple):
    sequence: int
    log_id: int

    def encode(self) -> bytes:
        return b"".join(map(encode_mark_field, self))


def read_mark(files: FileSystem, path: Path) -> Mark | None:
    """Return the mark in a file, or None if it is missing or damaged.  Raises OSError."""
    size = 2 * MARK_FIELD.size
    try:
        fd = files.open(path)
    except FileNotFoundError:
        return None
    try:
        content = files.read(fd, size, 0)
    finally:
        files.close(fd)
    mark = Mark(*(value for value, _complement in MARK_FIELD.iter_unpack(content.ljust(size, b"\0"))))
    if mark.encode() == content:
        return mark
    log.warning("%s is damaged, so this start can't check that the log has its end", path)
    return None


def create_mark(files: FileSystem, path: Path, mark: Mark) -> int:
    """Replace the file atomically and durably, and return it open for writing.  Raises OSError."""
    fresh, content = path.with_suffix(SUFFIX_NEW), mark.encode()
    fd = files.create(fresh)
    try:
        files.reserve(fd, len(content))
        files.write(fd, content, 0)
        files.sync(fd)
        files.rename(fresh, path)
        files.sync_directory(path.parent)
    except OSError:
        files.close(fd)
        raise
    return fd
