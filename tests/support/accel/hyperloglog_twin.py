"""The twin of `native/hyperloglog.c`, with the functions of `redraft.accel.hyperloglog`."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from typing import Final

from redraft.accel.hyperloglog import (
    _BASE64,
    HASH_FACTOR,
    HASH_SEED,
    INDEX_BITS,
    LONG_RUN,
    MERGE_STEPS,
    RANK_BITS,
    RANKS,
    REGISTERS,
    VALUE_MAX,
    VALUE_RUN,
    VALUES_MAX,
    ZEROS_MAX,
    CorruptError,
)

_WORD: Final = (1 << 64) - 1


_MISSING_BYTE: Final = REGISTERS
"""A substitute for the missing second byte of a truncated run, which makes the run invalidly long."""


def add_elements(
    registers: bytearray, elements: Sequence[bytes], room: int, *, dense: bool
) -> tuple[bool, int]:
    changed = False
    for number, element in enumerate(elements):
        index, value = register_of(element)
        if dense:
            changed |= _raise_dense(registers, index, value)
            continue
        raised = raise_register(registers, index, value, room)
        if raised is None:
            return changed, number
        changed |= raised
    return changed, len(elements)


def raise_registers(registers: bytearray, values: bytes, room: int) -> bool:
    return all(
        raise_register(registers, index, value, room) is not None
        for index, value in enumerate(values)
        if value
    )


def merge_registers(values: bytes, registers: bytes | bytearray, *, dense: bool) -> bytes:
    return bytes(map(max, values, _unpack(bytes(registers)) if dense else _expand(bytes(registers))))


def histogram(values: bytes) -> list[int]:
    return [values.count(value) for value in range(RANKS)]


# ---- elements ----


def murmur_hash_64a(data: bytes, seed: int = HASH_SEED) -> int:
    """Return Appleby's 64-bit MurmurHash2, as computed on little-endian machines."""
    hashed = seed ^ (len(data) * HASH_FACTOR & _WORD)
    aligned = len(data) & ~7
    for at in range(0, aligned, 8):
        block = int.from_bytes(data[at : at + 8], "little") * HASH_FACTOR & _WORD
        hashed = (hashed ^ ((block ^ block >> 47) * HASH_FACTOR & _WORD)) * HASH_FACTOR & _WORD
    if aligned < len(data):
        hashed = (hashed ^ int.from_bytes(data[aligned:], "little")) * HASH_FACTOR & _WORD
    hashed = (hashed ^ hashed >> 47) * HASH_FACTOR & _WORD
    return hashed ^ hashed >> 47


def register_of(element: bytes) -> tuple[int, int]:
    """Return the index of an element's HyperLogLog register, and the value that the element contributes."""
    hashed = murmur_hash_64a(element)
    rest = hashed >> INDEX_BITS | 1 << RANK_BITS
    return hashed & (REGISTERS - 1), (rest & -rest).bit_length()


# ---- dense registers ----


def _raise_dense(registers: bytearray, index: int, value: int) -> bool:
    at, shift = index * 6 >> 3, index * 6 & 7
    pair = int.from_bytes(registers[at : at + 2], "little")
    if pair >> shift & 0x3F >= value:
        return False
    pair = pair & ~(0x3F << shift) | value << shift
    size = len(registers[at : at + 2])
    registers[at : at + size] = pair.to_bytes(size, "little")
    return True


def _unpack(packed: bytes) -> bytes:
    """Decode dense registers into one byte each."""
    return b64encode(packed[::-1])[::-1].translate(bytes.maketrans(_BASE64, bytes(range(RANKS))))


# ---- sparse registers ----


def _expand(runs: bytes) -> bytes:
    """Decode sparse registers into one byte each.  May raise CorruptError."""
    at, values = 0, bytearray()
    while at < len(runs) and len(values) <= REGISTERS:
        value, span, at = _read_run(runs, at)
        values += value.to_bytes() * span
    if len(values) != REGISTERS:
        raise CorruptError
    return bytes(values)


def _read_run(runs: bytes | bytearray, at: int) -> tuple[int, int, int]:
    """Decode the sparse run at `at` into (register value, register count, offset of the next run)."""
    if at >= len(runs):
        raise CorruptError
    byte = runs[at]
    if byte >= VALUE_RUN:
        return (byte >> 2 & 31) + 1, (byte & 3) + 1, at + 1
    if byte < LONG_RUN:
        return 0, byte + 1, at + 1
    low = runs[at + 1] if at + 1 < len(runs) else _MISSING_BYTE
    return 0, ((byte & 0x3F) << 8 | low) + 1, at + 2


def _encode_run(value: int, span: int) -> bytes:
    """Encode a run of `span` equal registers.  An empty run encodes to no bytes."""
    if not span:
        return b""
    if value:
        return bytes((VALUE_RUN | value - 1 << 2 | span - 1,))
    return bytes((span - 1,)) if span <= ZEROS_MAX else (LONG_RUN << 8 | span - 1).to_bytes(2, "big")


def raise_register(runs: bytearray, index: int, value: int, room: int) -> bool | None:
    """Increase a sparse register to at least `value`, and return whether it changed.

    Return None and change nothing if the result exceeds `room` bytes or the value needs the dense encoding.
    """
    if value > VALUE_MAX:
        return None
    previous = at = first = 0
    old, span, end = _read_run(runs, at)
    while first + span <= index:
        previous, at = at, end
        first += span
        old, span, end = _read_run(runs, at)
    if first + span > REGISTERS:
        raise CorruptError
    if old >= value:
        return False
    left, right = index - first, first + span - 1 - index
    pieces = _encode_run(old, left) + _encode_run(value, 1) + _encode_run(old, right)
    growth = len(pieces) - (end - at)
    if growth > 0 and len(runs) + growth > room:
        return None
    runs[at:end] = pieces
    _merge(runs, previous)
    return True


def _merge(runs: bytearray, at: int) -> None:
    """Coalesce adjacent runs of equal value, looking only a few runs past `at`, as Redis does."""
    for _ in range(MERGE_STEPS):
        if at + 1 >= len(runs):
            break
        value, span, end = _read_run(runs, at)
        next_value, next_span, _ = _read_run(runs, at + 1)
        if value and value == next_value and span + next_span <= VALUES_MAX:
            runs[at : at + 2] = _encode_run(value, span + next_span)
        else:
            at = end
