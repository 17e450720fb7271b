"""Fingerprints of keys and collection members, which an incremental backup uses to detect changes.

    fingerprint = the first 12 bytes of the SHA-256 of: salt, collection id u64, key length u32, key, record

The salt is random, so no client can choose values that collide.  All backups in a chain share it.
"""

from __future__ import annotations

import errno
import sqlite3
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from itertools import islice
from typing import Final

from redraft.storage.engine.interface import Chunk

FINGERPRINT_BYTES: Final = 12
IN_MEMORY_MAX: Final = 200_000
"""The number of fingerprints, about 20 MB, above which a set spills to a temporary file.

Comparisons then take a few microseconds per fingerprint.
"""
PIECE_MAX: Final = 20_000

_PLACE: Final = struct.Struct("<QI")
_ONE: Final = struct.Struct(f"{FINGERPRINT_BYTES}s")


def fingerprints_of(chunk: Chunk, salt: bytes) -> list[bytes]:
    """Return the fingerprint of each key or member in a snapshot chunk.

    Fingerprints survive a slot migration, because a collection keeps its ID when it moves to another group.
    """
    number, pack = chunk.id, _PLACE.pack
    return [
        sha256(b"".join((salt, pack(number, len(key)), key, record))).digest()[:FINGERPRINT_BYTES]
        for key, record in zip(chunk.keys, chunk.records, strict=True)
    ]


def split_fingerprints(joined: bytes) -> list[bytes]:
    """Split concatenated fingerprints into a list."""
    return [each for (each,) in _ONE.iter_unpack(joined)]


class FingerprintSet:
    """A set of one slot's fingerprints, which spills to disk because a slot can be of any size.

    Methods raise OSError.
    """

    def __init__(self) -> None:
        self._set: set[bytes] = set()
        self._file: sqlite3.Connection | None = None

    def __bool__(self) -> bool:
        return bool(self._set) or self._file is not None

    def add(self, fingerprints: Sequence[bytes]) -> None:
        self._set.update(fingerprints)
        if self._file is not None or len(self._set) > IN_MEMORY_MAX:
            with self._opened() as file:
                file.executemany("INSERT OR IGNORE INTO kept VALUES (?)", zip(sorted(self._set)))
            self._set.clear()

    def remove(self, fingerprints: Sequence[bytes]) -> None:
        """Remove fingerprints from the set, ignoring any that are absent."""
        if self._file is None:
            self._set.difference_update(fingerprints)
            return
        with self._opened() as file:
            file.executemany("DELETE FROM kept WHERE fingerprint = ?", zip(sorted(fingerprints)))

    def lacks(self, fingerprints: Sequence[bytes]) -> list[bool]:
        """Return, for each given fingerprint, whether it is absent from the set."""
        if self._file is None:
            kept = self._set
            return [each not in kept for each in fingerprints]
        with self._opened() as file:
            query = "SELECT 1 FROM kept WHERE fingerprint = ?"
            return [file.execute(query, (each,)).fetchone() is None for each in fingerprints]

    def pieces(self) -> Iterator[list[bytes]]:
        """Yield all fingerprints in the set, in batches."""
        if self._file is None:
            yield from _pieces(iter(self._set))
            return
        with self._opened() as file:
            yield from _pieces(each for (each,) in file.execute("SELECT fingerprint FROM kept"))

    def close(self) -> None:
        """Delete the temporary file, if the set has spilled to disk."""
        if self._file is not None:
            self._file.close()

    @contextmanager
    def _opened(self) -> Iterator[sqlite3.Connection]:
        try:
            if self._file is None:
                # SQLite creates a temporary database in TMPDIR or /var/tmp, and deletes it on close.
                self._file = sqlite3.connect("")
                self._file.executescript(
                    "PRAGMA journal_mode = OFF; PRAGMA cache_size = -20000;"
                    "CREATE TABLE kept (fingerprint BLOB PRIMARY KEY) WITHOUT ROWID"
                )
            yield self._file
        except sqlite3.OperationalError as error:
            raise OSError(errno.EIO, str(error), "A temporary file in TMPDIR") from None


def _pieces(fingerprints: Iterator[bytes]) -> Iterator[list[bytes]]:
    while piece := list(islice(fingerprints, PIECE_MAX)):
        yield piece
