"""Maps key hashes to log indexes, for `redraft.storage.keyspace.recent_writes`.

The hash is MurmurHash64A, or with `by_bucket` the low 14 bits of the CRC-32 (`native/engine/key_indexes.c`).

    dump = { hash u64, index i64 }    big-endian, sorted by hash
"""

from __future__ import annotations

import struct
from typing import Final

from redraft.accel._engine import KeyIndexes
from redraft.base.apply_format import Format

DUMPED: Final = struct.Struct(">Qq")
BUCKETS: Final[Format] = 1 << 14
BUCKET_SHIFT: Final[Format] = 50
"""With `by_bucket`, a key's 64-bit hash is its bucket number shifted left by this many bits."""


__all__ = ["BUCKETS", "BUCKET_SHIFT", "DUMPED", "KeyIndexes"]
