"""Counts commands, and key accesses for LRU and LFU (`native/usage/`).

    use   = slot << 32 | CRC-32 of the key                       u64, little-endian
    cell  = the 24 highest bits of a use, counter u8, clock u32  u64

A *use* records one access to a key.  The table of accesses has a power-of-two number of buckets with 8 cells
each.  A key without a cell is scored like its bucket's coldest cell, and replaces that cell when accessed.
The counter is Redis's LFU counter, which is logarithmic and decays over time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple
from zlib import crc32

from redraft.accel._usage import (
    count_commands,
    notable_replies,
    record_uses,
    scores_of,
    uses_by_group,
    uses_of,
)
from redraft.accel.scan import key_slot

CELL_BYTES: Final = 8
COUNTER_MAX: Final = 255
COUNTER_NEW: Final = 5
_BUCKET_CELLS: Final = 8
_U32: Final = (1 << 32) - 1

KeyRanges = dict[bytes, tuple[int, int, int] | None]
"""Maps a command name to the key positions (first, last, step), or to None if it has subcommands."""


class Rules(NamedTuple):
    """The current time and the LRU or LFU settings with which key accesses are recorded."""

    clock: int
    by_frequency: bool
    log_factor: int
    decay_time: int
    """The idle time, in units of `clock`, that lowers an LFU counter by one.  0 disables decay."""


def count_use(counter: int, log_factor: int, seed: int) -> tuple[int, int]:
    """Return an LFU counter after one more access, and the next random seed."""
    seed = (seed * 1664525 + 1013904223) & _U32
    odds = max(0, counter - COUNTER_NEW) * log_factor + 1
    return counter + (counter < COUNTER_MAX and seed <= _U32 // odds), seed


def set_counter(table: bytearray, key: bytes, counter: int, rules: Rules) -> None:
    """Record an access that leaves a key with this LFU counter."""
    with memoryview(table).cast("Q") as cells:
        at, mark = _find(cells, crc32(key), key_slot(key), rules)
        cells[at] = mark << 40 | counter << 32 | rules.clock


def _find(cells: Sequence[int], crc: int, slot: int, rules: Rules) -> tuple[int, int]:
    first, mark = crc * _BUCKET_CELLS % len(cells), slot << 10 | crc >> 22
    bucket = range(first, first + _BUCKET_CELLS)
    own = [at for at in bucket if cells[at] >> 40 == mark]
    return own[0] if own else max(bucket, key=lambda at: _score(cells[at], rules)), mark


def _counter(cell: int, rules: Rules) -> int:
    decay = ((rules.clock - cell) & _U32) // rules.decay_time if rules.decay_time else 0
    return max(0, (cell >> 32 & COUNTER_MAX) - decay)


def _score(cell: int, rules: Rules) -> int:
    lacking = COUNTER_MAX - _counter(cell, rules) if rules.by_frequency else 0
    return lacking << 32 | (rules.clock - cell) & _U32


__all__ = ["count_commands", "notable_replies", "record_uses", "scores_of", "uses_by_group", "uses_of"]
