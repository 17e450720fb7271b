"""Parses the request batches in a log entry, in C or in Python.

`read_batches_python` specifies `native/batches/`.  The grammar is in `redraft.replica.request_batch`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from redraft.accel.native import NATIVE
from redraft.base.apply_format import Format

BATCH_HEADER: Final = struct.Struct("<IQQQBI")
LENGTH: Final = struct.Struct("<I")
FLAG_REGISTERS: Final[Format] = 1
"""The batch may open a session for the sending node.  Set until the group answers the node's first batch."""
FLAG_USES_RESERVE: Final[Format] = 2
"""The batch only ends transactions, so a leader accepts it even on a full disk.  Ignored when applying."""
FLAG_HAS_AUTHORS: Final[Format] = 4
"""The sending node wants to know which of its connections changed each key."""

_Batch = TypeVar("_Batch")


def read_batches_python(make: Callable[..., _Batch], payload: bytes, at: int, end: int, /) -> list[_Batch]:
    """Parse the length-prefixed batches in `payload[at:end]`, raising ValueError if they are malformed.

    `make` is called with the fields of each `redraft.replica.request_batch.RequestBatch`.
    """
    _check(at <= end <= len(payload))
    batches = []
    while at < end:
        _check(at + LENGTH.size + BATCH_HEADER.size <= end)
        stop = at + LENGTH.size + LENGTH.unpack_from(payload, at)[0]
        *numbers, flags, count = BATCH_HEADER.unpack_from(payload, at + LENGTH.size)
        at += LENGTH.size + BATCH_HEADER.size
        _check(at + 4 * count <= stop <= end)
        marks = [(each >> 1, 2 + (each & 1)) for each in struct.unpack_from(f"<{count}I", payload, at)]
        commands = payload[at + 4 * count : stop]
        registers, has_authors = bool(flags & FLAG_REGISTERS), bool(flags & FLAG_HAS_AUTHORS)
        batches.append(make(*numbers, registers, marks, commands, has_authors))
        at = stop
    return batches


def _check(holds: bool) -> None:
    if not holds:
        raise ValueError("a batch runs past its end")


if TYPE_CHECKING or NATIVE is None:
    read_batches = read_batches_python
else:
    from redraft.accel._batches import read_batches

__all__ = [
    "BATCH_HEADER",
    "FLAG_HAS_AUTHORS",
    "FLAG_REGISTERS",
    "FLAG_USES_RESERVE",
    "LENGTH",
    "read_batches",
]
