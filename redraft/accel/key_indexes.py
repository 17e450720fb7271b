"""A log index for each hash of a key: the tables of `redraft.storage.keyspace.recent_writes`.

`PythonKeyIndexes` is the specification of `native/engine/key_indexes.c`.

    dump = { hash u64, index i64 }    big-endian, in the order of the hashes
"""

from __future__ import annotations

import struct
from binascii import crc32
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.hyperloglog import murmur_hash_64a

DUMPED: Final = struct.Struct(">Qq")
BUCKETS: Final = 1 << 14
BUCKET_SHIFT: Final = 50
"""The hash of a table `by_bucket` is the bucket, shifted left by this."""


class PythonKeyIndexes:
    """The hash is MurmurHash64A, or `by_bucket` the last 14 bits of CRC-32.  The index 0 stands for none."""

    __slots__ = ("_hash", "_indexes")

    def __init__(self, dumped: bytes = b"", *, by_bucket: bool = False, expected: int = 0) -> None:  # noqa: ARG002
        """Begin with a `dump`; C makes room for the `expected` number of keys at once."""
        if len(dumped) % DUMPED.size:
            raise ValueError("not a dump of KeyIndexes")
        self._hash = _hash_by_bucket if by_bucket else murmur_hash_64a
        self._indexes: dict[int, int] = {each: index for each, index in DUMPED.iter_unpack(dumped) if index}

    def __len__(self) -> int:
        return len(self._indexes)

    def put(self, key: bytes, index: int, /) -> None:
        """Set the index of a key's hash, unless it is 0."""
        if index:
            self._indexes[self._hash(key)] = index

    def get(self, key: bytes, /) -> int:
        """Return the index of a key's hash."""
        return self._indexes.get(self._hash(key), 0)

    def dump(self) -> bytes:
        """Return the contents; the order in which they were put does not matter."""
        return b"".join([DUMPED.pack(*each) for each in sorted(self._indexes.items())])


def _hash_by_bucket(key: bytes) -> int:
    return crc32(key) % BUCKETS << BUCKET_SHIFT


if TYPE_CHECKING or NATIVE is None:
    KeyIndexes = PythonKeyIndexes
else:
    from redraft.accel._engine import KeyIndexes

__all__ = ["BUCKETS", "BUCKET_SHIFT", "DUMPED", "KeyIndexes", "PythonKeyIndexes"]
