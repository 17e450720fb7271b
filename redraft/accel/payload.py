"""Encodes and decodes the strings of DUMP payloads, using C for large batches.

The formats are in `redraft.commands.rdb.payload` and `compact_encodings`.  `encode_strings_python` and
`encode_elements_python` encode short lists, and specify `native/payload.c`.  `decode_strings` is in
`native/words/members.c`.
"""

from __future__ import annotations

import re
import struct
from array import array
from collections.abc import Sequence
from itertools import cycle
from typing import Any, Final

from redraft.accel._native import ffi, lib
from redraft.accel._words import decode_strings as decode_strings  # noqa: PLC0414 - exported
from redraft.base.apply_format import Format, Local

RAW: Final[Local] = -1
"""A special value in `skips` that copies the string to the output without encoding it."""

NATIVE_MIN: Final[Local] = 16
"""The smallest number of strings for which calling C is faster than encoding them in Python."""

_INTEGER: Final = re.compile(rb"(?:0|-?[1-9][0-9]{0,18})\Z")
_INT8, _INT16, _INT32 = 0xC0, 0xC1, 0xC2  # Format
_LENGTH_32, _LENGTH_64 = 0x80, 0x81  # Format
_INTEGER_TEXT_BYTES_MAX: Final[Format] = 11
_LISTPACK_WIDTHS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_BACK_SIZES: Final = (127, 16382, 2097150, 268435454)
"""The largest listpack element sizes whose backlen takes one, two, three and four bytes."""

_new: Any = ffi.new_allocator(should_clear_after_alloc=False)


def encode_length(size: int) -> bytes:
    """Encode a length in RDB's variable-width format."""
    if size < 1 << 6:
        return bytes((size,))
    if size < 1 << 14:
        return struct.pack(">H", 0x4000 | size)
    return struct.pack(">BI", _LENGTH_32, size) if size < 1 << 32 else struct.pack(">BQ", _LENGTH_64, size)


def _fits(number: int, width: int) -> bool:
    return -(1 << (8 * width - 1)) <= number < 1 << (8 * width - 1)


def encode_string(value: bytes) -> bytes:
    """Encode an RDB string, using the integer encoding for numbers that fit in 32 bits."""
    if len(value) <= _INTEGER_TEXT_BYTES_MAX and _INTEGER.match(value):
        number = int(value)
        if _fits(number, 1):
            return struct.pack("<Bb", _INT8, number)
        if _fits(number, 2):
            return struct.pack("<Bh", _INT16, number)
        if _fits(number, 4):
            return struct.pack("<Bi", _INT32, number)
    return encode_length(len(value)) + value


def encode_strings_python(values: Sequence[bytes], skips: Sequence[int] = (0,)) -> bytes:
    """Encode the values as RDB strings and concatenate them.

    The first `skips[i % len(skips)]` bytes of value i are dropped.
    """
    return b"".join([
        value if skip == RAW else encode_string(value[skip:])
        for value, skip in zip(values, cycle(skips), strict=False)
    ])  # fmt: skip


def encode_back_size(size: int) -> bytes:
    """Return the backlen that follows a listpack element of `size` bytes."""
    length = next((steps for steps, most in enumerate(_BACK_SIZES, 1) if size <= most), 5)
    digits = [size >> shift & 0x7F | 0x80 for shift in range(7 * (length - 1), -1, -7)]
    digits[0] &= 0x7F
    return bytes(digits)


def _encode_element(element: bytes) -> bytes:
    if _INTEGER.match(element) and _fits(number := int(element), 8):
        if 0 <= number < 1 << 7:
            return bytes((number,))
        kind, width = next(pair for pair in _LISTPACK_WIDTHS.items() if _fits(number, pair[1]))
        return bytes((kind,)) + number.to_bytes(width, "little", signed=True)
    length = len(element)
    if length < 1 << 6:
        return bytes((0x80 | length,)) + element
    if length < 1 << 12:
        return bytes((0xE0 | length >> 8, length & 0xFF)) + element
    return b"\xf0" + length.to_bytes(4, "little") + element


def encode_elements_python(elements: Sequence[bytes]) -> bytes:
    """Encode strings as listpack elements and concatenate them."""
    written = map(_encode_element, elements)
    return b"".join([each + encode_back_size(len(each)) for each in written])


def encode_strings_native(values: Sequence[bytes], skips: Sequence[int] = (0,)) -> bytes:
    data, sizes = b"".join(values), array("I", map(len, values))
    out = _new("char[]", len(data) + lib.REDRAFT_STRING_OVERHEAD * len(values))
    size = lib.redraft_encode_strings(
        data, ffi.from_buffer("uint32_t[]", sizes), len(values), ffi.new("int32_t[]", skips), len(skips), out
    )
    encoded: bytes = ffi.unpack(out, size)
    return encoded


def encode_elements_native(elements: Sequence[bytes]) -> bytes:
    data, sizes = b"".join(elements), array("I", map(len, elements))
    out = _new("char[]", len(data) + lib.REDRAFT_ELEMENT_OVERHEAD * len(elements))
    size = lib.redraft_encode_elements(data, ffi.from_buffer("uint32_t[]", sizes), len(elements), out)
    encoded: bytes = ffi.unpack(out, size)
    return encoded


def encode_strings(values: Sequence[bytes], skips: Sequence[int] = (0,)) -> bytes:
    """Encode RDB strings like `encode_strings_python`, in C if there are enough of them."""
    native = len(values) >= NATIVE_MIN
    return encode_strings_native(values, skips) if native else encode_strings_python(values, skips)


def encode_elements(elements: Sequence[bytes]) -> bytes:
    """Encode listpack elements like `encode_elements_python`, in C if there are enough of them."""
    native = len(elements) >= NATIVE_MIN
    return encode_elements_native(elements) if native else encode_elements_python(elements)
