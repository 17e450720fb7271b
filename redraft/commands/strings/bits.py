"""Counts, finds and combines the bits of strings, and reads and writes bit fields.

Bit 0 is the most significant bit of the first byte.  For speed, large strings are processed in chunks, each
as one big integer, instead of byte by byte.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import reduce
from itertools import pairwise
from typing import Final

from redraft.base.apply_format import Local

CHUNK_BYTES: Final[Local] = 64 * 1024
"""The number of bytes that are processed as one big integer, chosen to fit in the CPU cache."""

Combine = Callable[[int, Iterable[int]], int]
"""A bitwise function that combines a chunk of the first string with the other strings' chunks."""


def _union(chunks: Iterable[int]) -> int:
    return reduce(operator.or_, chunks, 0)


def _in_exactly_one(first: int, others: Iterable[int]) -> int:
    some, several = first, 0
    for chunk in others:
        several |= some & chunk
        some |= chunk
    return some ^ several


COMBINATIONS: Final[dict[bytes, Combine]] = {
    b"and": lambda first, others: reduce(operator.and_, others, first),
    b"or": lambda first, others: reduce(operator.or_, others, first),
    b"xor": lambda first, others: reduce(operator.xor, others, first),
    b"diff": lambda first, others: first & ~_union(others),
    b"diff1": lambda first, others: ~first & _union(others),
    b"andor": lambda first, others: first & _union(others),
    b"one": _in_exactly_one,
}
"""Maps the name of each BITOP operation except NOT to its function."""

_INVERTED: Final = bytes(range(255, -1, -1))
_BLANK: Final = {0: bytes(CHUNK_BYTES), 1: b"\xff" * CHUNK_BYTES}


def count_ones(data: memoryview) -> int:
    """Return the number of set bits."""
    return sum(
        int.from_bytes(data[at : at + CHUNK_BYTES], "little").bit_count()
        for at in range(0, len(data), CHUNK_BYTES)
    )


def count_ones_between(data: memoryview, first: int, last: int) -> int:
    """Return the number of set bits from `first` to `last`; both must be in the string."""
    if first > last:
        return 0
    head, tail = first >> 3, last >> 3
    before = data[head] >> (8 - (first & 7))
    after = data[tail] & (0x7F >> (last & 7))
    return count_ones(data[head : tail + 1]) - before.bit_count() - after.bit_count()


def find_bit(data: memoryview, bit: int, first: int, last: int) -> int:
    """Return the position of the first `bit` from `first` to `last`, -1 if there is none."""
    if first > last:
        return -1
    flip = 0 if bit else 0xFF
    head, tail = first >> 3, last >> 3
    hits = (data[head] ^ flip) & (0xFF >> (first & 7))
    keep = 0xFF << (7 - (last & 7))
    at = head
    if head < tail and not hits:
        at = _find_byte_not(data, flip, head + 1, tail)
        hits = data[at] ^ flip
    if at == tail:
        hits &= keep
    return at * 8 + 8 - hits.bit_length() if hits else -1


def _find_byte_not(data: memoryview, blank: int, start: int, last: int) -> int:
    """Return the position of the first byte from `start` on that is not `blank`, `last` if there is none."""
    blanks = _BLANK[blank & 1]
    for at in range(start, last, CHUNK_BYTES):
        # Comparing bytes is faster than comparing memoryviews.
        chunk = bytes(data[at : min(at + CHUNK_BYTES, last)])
        if chunk != (blanks if len(chunk) == CHUNK_BYTES else blanks[: len(chunk)]):
            return at + len(chunk) - len(chunk.lstrip(blanks[:1]))
    return last


def combine(combination: Combine, strings: Sequence[memoryview]) -> Iterator[bytes]:
    """Yield the bitwise combination of strings in chunks, padding shorter strings with zeros."""
    size = max(map(len, strings))
    for start, end in pairwise((*range(0, size, CHUNK_BYTES), size)):
        # In little endian, a short chunk is extended with zeros at its end.
        chunks = (int.from_bytes(string[start:end], "little") for string in strings)
        yield combination(next(chunks), chunks).to_bytes(end - start, "little")


def invert(string: memoryview) -> Iterator[bytes]:
    """Yield the string with all bits inverted."""
    for at in range(0, len(string), CHUNK_BYTES):
        yield bytes(string[at : at + CHUNK_BYTES]).translate(_INVERTED)


def read_field(data: bytes | bytearray, offset: int, width: int) -> int:
    """Return `width` bits from `offset` on as an unsigned integer; bits past the end are zeros."""
    start, end = offset >> 3, (offset + width + 7) >> 3
    number = int.from_bytes(bytes(data[start:end]).ljust(end - start, b"\0"), "big")
    return number >> (-(offset + width) & 7) & ((1 << width) - 1)


def write_field(data: bytearray, offset: int, width: int, number: int) -> None:
    """Write an unsigned integer to `width` bits from `offset` on; the string must be long enough."""
    start, end = offset >> 3, (offset + width + 7) >> 3
    assert end <= len(data)
    shift = -(offset + width) & 7
    mask = ((1 << width) - 1) << shift
    rest = int.from_bytes(data[start:end], "big") & ~mask
    data[start:end] = (rest | number << shift).to_bytes(end - start, "big")
