"""The registers of HyperLogLogs (`native/hyperloglog.c`).

There are 16384 registers.  The low 14 bits of an element's hash select its register.  The other 50 bits give
its rank: the number of trailing zeros plus one.  A register holds the highest rank of its elements.  In this
module, *values* means the decoded registers, one byte each.  They are stored in one of two encodings:

    dense  = 12288 bytes: six bits for each register, the lowest bits first
    sparse = run*                         covering 16384 registers in total
    run    = 0b00 length:6                length + 1 zeros
           | 0b01 length:14               length + 1 zeros; big-endian
           | 0b1 value:5 length:2         length + 1 registers with value + 1

The same registers can have several sparse encodings, depending on the order of the updates and on the
algorithm.  The C code follows Redis step by step, so it produces the same bytes.
"""

from __future__ import annotations

from array import array
from base64 import b64decode
from collections.abc import Sequence
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final

from redraft.accel._native import ffi, lib
from redraft.base.apply_format import Format
from redraft.base.resp import CommandError

INDEX_BITS: Final[Format] = 14
REGISTERS: Final[Format] = 1 << INDEX_BITS
RANK_BITS: Final[Format] = 64 - INDEX_BITS
PACKED_BYTES: Final[Format] = REGISTERS * 6 // 8
RANKS: Final[Format] = 64

HASH_SEED: Final[Format] = 0xADC83B19
HASH_FACTOR: Final[Format] = 0xC6A4A7935BD1E995
"""The constants of an element's hash, MurmurHash64A."""

VALUE_MAX: Final[Format] = 32
"""The largest register value that the sparse encoding can represent."""

EMPTY: Final = b"\x7f\xff"
"""The sparse encoding of an empty HyperLogLog."""

VALUE_RUN: Final[Format] = 0x80
LONG_RUN: Final[Format] = 0x40
ZEROS_MAX: Final[Format] = 64
VALUES_MAX: Final[Format] = 4
"""The tags of sparse runs, and the longest runs of one byte."""
MERGE_STEPS: Final[Format] = 5
"""The number of runs after a changed one that may be merged, as in Redis."""

_BASE64: Final = f"{ascii_uppercase}{ascii_lowercase}{digits}+/".encode()
"""The base64 alphabet.

Base64 also packs six-bit values, but high bits first, so applying it to reversed bytes converts dense
registers.
"""


class CorruptError(CommandError):
    """A sparse HyperLogLog does not decode to exactly 16384 registers."""

    def __init__(self) -> None:
        super().__init__(b"INVALIDOBJ Corrupted HLL object detected")


def pack(registers: bytes) -> bytes:
    """Convert register values of one byte each to the dense encoding."""
    return b64decode(registers[::-1].translate(bytes.maketrans(bytes(range(RANKS)), _BASE64)))[::-1]


def add_elements(
    registers: bytearray, elements: Sequence[bytes], room: int, *, dense: bool
) -> tuple[bool, int]:
    """Add elements to encoded registers.

    Returns whether a register changed, and how many elements were added: fewer than all if the sparse
    encoding cannot hold the next one in `room` bytes.  Raises CorruptError.
    """
    length, added, changed = ffi.new("size_t *", len(registers)), ffi.new("size_t *"), ffi.new("int *")
    data, sizes = b"".join(elements), array("I", map(len, elements))
    registers.extend(bytes(max(0, room - len(registers))))
    with ffi.from_buffer("uint8_t[]", registers) as held:
        result = lib.redraft_hll_add(
            held, length, dense, room, ffi.from_buffer("uint8_t[]", data),
            ffi.from_buffer("uint32_t[]", sizes), len(elements), added, changed,
        )  # fmt: skip
    del registers[length[0] :]
    if result == lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bool(changed[0]), added[0]


def raise_registers(registers: bytearray, values: bytes, room: int) -> bool:
    """Merge `values` into sparse registers, keeping the maximum of each pair.  May raise CorruptError.

    Return False if the result does not fit in `room` bytes, in which case the merge may be partial.
    """
    length = ffi.new("size_t *", len(registers))
    registers.extend(bytes(max(0, room - len(registers))))
    with ffi.from_buffer("uint8_t[]", registers) as held:
        result = lib.redraft_hll_raise(held, length, room, ffi.from_buffer("uint8_t[]", values))
    del registers[length[0] :]
    if result == lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bool(result != lib.REDRAFT_HLL_FULL)


def merge_registers(values: bytes, registers: bytes | bytearray, *, dense: bool) -> bytes:
    """Return the element-wise maximum of `values` and the encoded registers.  May raise CorruptError."""
    merged = bytearray(values)
    with ffi.from_buffer("uint8_t[]", merged) as held:
        result = lib.redraft_hll_merge(held, ffi.from_buffer("uint8_t[]", registers), len(registers), dense)
    if result == lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bytes(merged)


def histogram(values: bytes) -> list[int]:
    """Return how many registers have each value, from 0 to 63."""
    counts = ffi.new("uint32_t[64]")
    lib.redraft_hll_histogram(ffi.from_buffer("uint8_t[]", values), counts)
    return list(counts)
