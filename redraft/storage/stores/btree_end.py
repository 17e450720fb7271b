"""Notices that LMDB's file was cut short or had its end zeroed, which would crash a read or hide keys.

The file itself can't tell, because LMDB may leave free pages at its end unwritten.  So each write leaves a
record beside it:

    record = transaction's hash u64, file size u64, size without trailing zeros u64, crc u32 (big endian)

Invariant: a record of the newest transaction describes the file.  It is removed durably before a write, which
may change free pages and then fail.  Older releases leave it alone, so it then names an earlier transaction.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

from redraft.storage.stores.disk_store import note_damage

END: Final = "data-end"
_FIELDS: Final = struct.Struct(">QQQ")
_READ_BYTES: Final = 64 << 10


def record_end(data: Path, transaction: int) -> None:
    """Record the end of a synced file.  A failure or a power cut only costs the next check."""
    with suppress(OSError):
        data.with_name(END).write_bytes(_with_crc(_FIELDS.pack(transaction, *_sizes(data))))


def forget_end(data: Path) -> None:
    """Remove the record.  The caller must sync the directory before it changes the file."""
    data.with_name(END).unlink(missing_ok=True)


def check_end(data: Path, transaction: int) -> None:
    """Raise StoreCorruptionError if a file ends earlier than was recorded, or OSError."""
    try:
        record = data.with_name(END).read_bytes()
    except FileNotFoundError:
        return
    if record != _with_crc(record[: _FIELDS.size].ljust(_FIELDS.size)):
        return
    recorded, old_size, old_used = _FIELDS.unpack_from(record)
    size, used = _sizes(data)
    if recorded == transaction and (size < old_size or used < old_used):
        raise note_damage(
            data.parent, f"{data.name} had {old_size} bytes, but its data ends at offset {used}"
        )


def _with_crc(fields: bytes) -> bytes:
    return fields + crc32(fields).to_bytes(4)


def _sizes(data: Path) -> tuple[int, int]:
    """Return a file's size with and without its trailing zeros."""
    size = data.stat().st_size
    with data.open("rb") as file:
        for start in reversed(range(0, size, _READ_BYTES)):
            file.seek(start)
            if rest := file.read(_READ_BYTES).rstrip(b"\0"):
                return size, start + len(rest)
    return size, 0
