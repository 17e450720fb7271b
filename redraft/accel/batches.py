"""Parses the request batches in a log entry (`native/batches/`).

The grammar is in `redraft.replica.request_batch`.
"""

from __future__ import annotations

import struct
from typing import Final

from redraft.accel._batches import read_batches
from redraft.base.apply_format import Format

BATCH_HEADER: Final = struct.Struct("<IQQQBI")
LENGTH: Final = struct.Struct("<I")
FLAG_REGISTERS: Final[Format] = 1
"""The batch may open a session for the sending node.  Set until the group answers the node's first batch."""
FLAG_USES_RESERVE: Final[Format] = 2
"""The batch only ends transactions, so a leader accepts it even on a full disk.  Ignored when applying."""
FLAG_HAS_AUTHORS: Final[Format] = 4
"""The sending node wants to know which of its connections changed each key."""


__all__ = [
    "BATCH_HEADER",
    "FLAG_HAS_AUTHORS",
    "FLAG_REGISTERS",
    "FLAG_USES_RESERVE",
    "LENGTH",
    "read_batches",
]
