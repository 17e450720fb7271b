"""Counts commands, and key accesses for LRU and LFU; the `_python` functions specify `native/usage/`.

    use   = slot << 32 | CRC-32 of the key                       u64, little-endian
    cell  = the 24 highest bits of a use, counter u8, clock u32  u64

A *use* records one access to a key.  The table of accesses has a power-of-two number of buckets with 8 cells
each.  A key without a cell is scored like its bucket's coldest cell, and replaces that cell when accessed.
The counter is Redis's LFU counter, which is logarithmic and decays over time.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from redraft.accel.native import NATIVE
from redraft.accel.twins.scan import key_slot, words_and_keys
from redraft.base.long_reply import Reply, head_of

CELL_BYTES: Final = 8
COUNTER_MAX: Final = 255
COUNTER_NEW: Final = 5
_BUCKET_CELLS: Final = 8
_QUEUED_AT: Final = 4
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


def count_commands_python(
    data: bytes, ranges: KeyRanges, is_folded: bool = False, /
) -> tuple[dict[bytes, int], bytes]:
    """Return the call count of each known command in valid requests, and their packed key accesses.

    With `is_folded`, `EXEC 1 count protocol requests ...` counts as MULTI, those requests, and EXEC.
    """
    counts: dict[bytes, int] = {}
    uses = []
    for words in _requests(bytes(data), is_folded=is_folded):
        name = words[0].lower()
        if name in ranges and ranges[name] is None and len(words) > 1:
            name += b"|" + words[1].lower()
        if (found := ranges.get(name)) is not None:
            first, last, step = found
            counts[name] = counts.get(name, 0) + 1
            uses += words[first : last + 1 or None : step] if first else []
    return counts, uses_of_python(uses)


def _requests(data: bytes, *, is_folded: bool) -> Iterator[list[bytes]]:
    for _command, words, _keys in words_and_keys(data):
        if is_folded and words[0] == b"EXEC" and len(words) > _QUEUED_AT:
            yield from ([b"MULTI"], *_requests(words[_QUEUED_AT], is_folded=False), [b"EXEC"])
        else:
            yield words


def uses_of_python(keys: list[bytes]) -> bytes:
    """Return one packed access record (CRC-32 and slot) for each key."""
    return b"".join([struct.pack("<II", crc32(key), key_slot(key)) for key in keys])


def uses_by_group_python(uses: bytes, group_of_slot: list[int]) -> dict[int, bytearray]:
    """Partition packed key accesses by group, keeping their order."""
    found: dict[int, bytearray] = {}
    for crc, slot in struct.iter_unpack("<II", uses):
        found.setdefault(group_of_slot[slot], bytearray()).extend(struct.pack("<II", crc, slot))
    return found


def notable_replies_python(replies: Sequence[Reply], size_min: int, /) -> list[int]:
    """Return the indexes of error replies, and of replies with at least `size_min` bytes if that is >= 0."""
    return [
        at
        for at, reply in enumerate(replies)
        if head_of(reply).startswith(b"-") or 0 <= size_min <= len(reply)
    ]


def record_uses_python(table: bytearray, uses: bytes, slots: bytes, rules: Rules, seed: int) -> int:
    """Record key accesses in the table, skipping those where `slots[slot]` is 0.  Return the next seed."""
    with memoryview(table).cast("Q") as cells:
        for crc, slot in struct.iter_unpack("<II", uses):
            if slot >= len(slots) or not slots[slot]:
                continue
            at, mark = _find(cells, crc, slot, rules)
            counter = COUNTER_NEW
            if rules.by_frequency and cells[at] >> 40 == mark:
                counter, seed = count_use(_counter(cells[at], rules), rules.log_factor, seed)
            cells[at] = mark << 40 | counter << 32 | rules.clock
    return seed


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


def scores_of_python(table: bytearray, keys: list[bytes], rules: Rules) -> list[int]:
    """Return each key's eviction score, which is higher for colder keys.

    The low 32 bits are the idle time.  Under LFU, the high bits are COUNTER_MAX minus the key's counter.
    """
    with memoryview(table).cast("Q") as cells:
        return [_score(cells[_find(cells, crc32(key), key_slot(key), rules)[0]], rules) for key in keys]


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


if TYPE_CHECKING or NATIVE is None:
    count_commands, uses_of, notable_replies = count_commands_python, uses_of_python, notable_replies_python
    record_uses, scores_of, uses_by_group = record_uses_python, scores_of_python, uses_by_group_python
else:
    from redraft.accel._usage import (
        count_commands,
        notable_replies,
        record_uses,
        scores_of,
        uses_by_group,
        uses_of,
    )

__all__ = ["count_commands", "notable_replies", "record_uses", "scores_of", "uses_by_group", "uses_of"]
