"""Maps key hashes to log indexes, for `redraft.storage.keyspace.recent_writes`.

`PythonKeyIndexes` is the specification of `native/engine/key_indexes.c`.

    dump = { hash u64, index i64 }    big-endian, sorted by hash
"""

from __future__ import annotations

import struct
from binascii import crc32
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.hyperloglog import murmur_hash_64a
from redraft.base.apply_format import Format

DUMPED: Final = struct.Struct(">Qq")
BUCKETS: Final[Format] = 1 << 14
BUCKET_SHIFT: Final[Format] = 50
"""With `by_bucket`, a key's 64-bit hash is its bucket number shifted left by this many bits."""


class PythonKeyIndexes:
    """Maps key hashes to log indexes.

    The hash is MurmurHash64A, or with `by_bucket` the low 14 bits of the CRC-32.
    """

    __slots__ = ("_hash", "_indexes")

    def __init__(self, dumped: bytes = b"", *, by_bucket: bool = False, expected: int = 0) -> None:  # noqa: ARG002
        """Load the output of `dump`.  The C version preallocates room for `expected` keys."""
        if len(dumped) % DUMPED.size:
            raise ValueError("not a dump of KeyIndexes")
        self._hash = _hash_by_bucket if by_bucket else murmur_hash_64a
        self._indexes: dict[int, int] = {each: index for each, index in DUMPED.iter_unpack(dumped) if index}

    def __len__(self) -> int:
        return len(self._indexes)

    def put(self, key: bytes, index: int, /) -> None:
        """Store a log index under a key's hash.  An index of 0 is ignored."""
        if index:
            self._indexes[self._hash(key)] = index

    def get(self, key: bytes, /) -> int:
        """Return the log index stored under a key's hash, or 0 if there is none."""
        return self._indexes.get(self._hash(key), 0)

    def dump(self) -> bytes:
        """Serialize the table.  The result does not depend on insertion order."""
        return b"".join([DUMPED.pack(*each) for each in sorted(self._indexes.items())])


def _hash_by_bucket(key: bytes) -> int:
    return crc32(key) % BUCKETS << BUCKET_SHIFT


if TYPE_CHECKING or NATIVE is None:
    KeyIndexes = PythonKeyIndexes
else:
    from redraft.accel._engine import KeyIndexes

__all__ = ["BUCKETS", "BUCKET_SHIFT", "DUMPED", "KeyIndexes", "PythonKeyIndexes"]
