"""HyperLogLog registers in Python: the specification of `native/hyperloglog.c`.

There are 16384 registers.  The low 14 bits of an element's hash select its register.  The other 50 bits give
its rank: the number of trailing zeros plus one.  A register holds the highest rank of its elements.  In this
module, *values* means the decoded registers, one byte each.  They are stored in one of two encodings:

    dense  = 12288 bytes: six bits for each register, the lowest bits first
    sparse = run*                         covering 16384 registers in total
    run    = 0b00 length:6                length + 1 zeros
           | 0b01 length:14               length + 1 zeros; big-endian
           | 0b1 value:5 length:2         length + 1 registers with value + 1

The same registers can have several sparse encodings, depending on the order of the updates and on the
algorithm.  `raise_register` follows Redis step by step, so it produces the same bytes.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Sequence
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final

from redraft.base.apply_format import Format
from redraft.base.resp import CommandError

INDEX_BITS: Final[Format] = 14
REGISTERS: Final[Format] = 1 << INDEX_BITS
RANK_BITS: Final[Format] = 64 - INDEX_BITS
PACKED_BYTES: Final[Format] = REGISTERS * 6 // 8

_RANKS: Final[Format] = 64
_SEED: Final[Format] = 0xADC83B19
_FACTOR: Final[Format] = 0xC6A4A7935BD1E995
_WORD: Final[Format] = (1 << 64) - 1

VALUE_MAX: Final[Format] = 32
"""The largest register value that the sparse encoding can represent."""

EMPTY: Final = b"\x7f\xff"
"""The sparse encoding of an empty HyperLogLog."""

_VALUE: Final[Format] = 0x80
_LONG: Final[Format] = 0x40
_ZEROS_MAX: Final[Format] = 64
_VALUES_MAX: Final[Format] = 4
_MERGE_STEPS: Final[Format] = 5

_MISSING_BYTE: Final[Format] = REGISTERS
"""A substitute for the missing second byte of a truncated run, which makes the run invalidly long."""


_BASE64: Final = f"{ascii_uppercase}{ascii_lowercase}{digits}+/".encode()
"""The base64 alphabet.

Base64 also packs six-bit values, but high bits first, so applying it to reversed bytes converts dense
registers.
"""


class CorruptError(CommandError):
    """A sparse HyperLogLog does not decode to exactly 16384 registers."""

    def __init__(self) -> None:
        super().__init__(b"INVALIDOBJ Corrupted HLL object detected")


# ---- functions in C or in Python ----


def add_elements(
    registers: bytearray, elements: Sequence[bytes], room: int, *, dense: bool
) -> tuple[bool, int]:
    """Add elements to encoded registers.

    Returns whether a register changed, and how many elements were added: fewer than all if the sparse
    encoding cannot hold the next one in `room` bytes.  Raises CorruptError.
    """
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
    """Merge `values` into sparse registers, keeping the maximum of each pair.  May raise CorruptError.

    Return False if the result does not fit in `room` bytes, in which case the merge may be partial.
    """
    return all(
        raise_register(registers, index, value, room) is not None
        for index, value in enumerate(values)
        if value
    )


def merge_registers(values: bytes, registers: bytes | bytearray, *, dense: bool) -> bytes:
    """Return the element-wise maximum of `values` and the encoded registers.  May raise CorruptError."""
    return bytes(map(max, values, _unpack(bytes(registers)) if dense else _expand(bytes(registers))))


def histogram(values: bytes) -> list[int]:
    """Return how many registers have each value, from 0 to 63."""
    return [values.count(value) for value in range(_RANKS)]


# ---- elements ----


def murmur_hash_64a(data: bytes, seed: int = _SEED) -> int:
    """Return Appleby's 64-bit MurmurHash2, as computed on little-endian machines."""
    hashed = seed ^ (len(data) * _FACTOR & _WORD)
    aligned = len(data) & ~7
    for at in range(0, aligned, 8):
        block = int.from_bytes(data[at : at + 8], "little") * _FACTOR & _WORD
        hashed = (hashed ^ ((block ^ block >> 47) * _FACTOR & _WORD)) * _FACTOR & _WORD
    if aligned < len(data):
        hashed = (hashed ^ int.from_bytes(data[aligned:], "little")) * _FACTOR & _WORD
    hashed = (hashed ^ hashed >> 47) * _FACTOR & _WORD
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
    return b64encode(packed[::-1])[::-1].translate(bytes.maketrans(_BASE64, bytes(range(_RANKS))))


def pack(registers: bytes) -> bytes:
    """Convert register values of one byte each to the dense encoding."""
    return b64decode(registers[::-1].translate(bytes.maketrans(bytes(range(_RANKS)), _BASE64)))[::-1]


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
    if byte >= _VALUE:
        return (byte >> 2 & 31) + 1, (byte & 3) + 1, at + 1
    if byte < _LONG:
        return 0, byte + 1, at + 1
    low = runs[at + 1] if at + 1 < len(runs) else _MISSING_BYTE
    return 0, ((byte & 0x3F) << 8 | low) + 1, at + 2


def _encode_run(value: int, span: int) -> bytes:
    """Encode a run of `span` equal registers.  An empty run encodes to no bytes."""
    if not span:
        return b""
    if value:
        return bytes((_VALUE | value - 1 << 2 | span - 1,))
    return bytes((span - 1,)) if span <= _ZEROS_MAX else (_LONG << 8 | span - 1).to_bytes(2, "big")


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
    for _ in range(_MERGE_STEPS):
        if at + 1 >= len(runs):
            break
        value, span, end = _read_run(runs, at)
        next_value, next_span, _ = _read_run(runs, at + 1)
        if value and value == next_value and span + next_span <= _VALUES_MAX:
            runs[at : at + 2] = _encode_run(value, span + next_span)
        else:
            at = end
