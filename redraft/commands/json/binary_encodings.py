"""Decodes RedisJSON's two binary RDB encodings of a document.

Encoding 0, from ReJSON 1, is a tree of module fields (`redraft.commands.rdb.module_value`):

    node = 1 | 2 string | 4 double | 8 integer | 16 string("1" or "0")       null and the other scalars
         | 32 count (128 string(name) node)* | 64 count node*                an object, an array

Encoding 4, from RedisJSON 8.8, is CBOR (RFC 8949) with definite lengths.  An array of numbers of one type is
a tag and a byte string (RFC 8746).  Its 16-bit and 32-bit floats are converted to the decimals that
RedisJSON's JSON.GET shows, so 0.1 stays 0.1.

Both decoders raise FormatError.  They check a container's size against the limits before building it.
"""

from __future__ import annotations

import math
import struct
from array import array
from functools import cache
from typing import Final

from redraft.base.apply_format import JSON_BYTES_MAX, JSON_DEPTH_MAX, JSON_VALUES_MAX, LOADED_MEMBER_BYTES
from redraft.commands.json.paths.values import Value
from redraft.commands.rdb.module_value import ModuleReader
from redraft.commands.rdb.payload import FormatError, LimitError, PayloadReader

BEYOND_BYTES: Final = f"A JSON document is limited to {JSON_BYTES_MAX} bytes"
BEYOND_VALUES: Final = f"A JSON document is limited to {JSON_VALUES_MAX} values"
BEYOND_DEPTH: Final = f"A JSON document is limited to {JSON_DEPTH_MAX} levels of nesting"

# Format
_NULL, _STRING, _DOUBLE, _INTEGER, _BOOLEAN, _OBJECT, _ARRAY, _MEMBER = (1 << bit for bit in range(8))

_UNSIGNED, _NEGATIVE, _BYTES, _TEXT, _LIST, _MAP, _TAG = range(7)  # Format
"""These are the major types of CBOR."""
_ARGUMENT_BYTES: Final = {24: 1, 25: 2, 26: 4, 27: 8}
_CONSTANTS: Final = {0xF4: False, 0xF5: True, 0xF6: None}
_FLOATS: Final = {0xF9: struct.Struct(">e"), 0xFA: struct.Struct(">f"), 0xFB: struct.Struct(">d")}
_FLOAT16, _FLOAT32, _BFLOAT16 = 84, 85, 0x10000  # Format
_FORMAT_OF_TAG: Final = {
    64: "B", 69: "H", 70: "I", 71: "Q", 72: "b", 77: "h", 78: "i", 79: "q", 86: "d",
    _FLOAT32: "f", _FLOAT16: "H", _BFLOAT16: "H",
}  # fmt: skip


class Decoder:
    """A decoder for one binary JSON document, which enforces the size and depth limits."""

    def __init__(self, payload: PayloadReader) -> None:
        self._hold = payload.hold
        self._values_left, self._bytes_left = JSON_VALUES_MAX, JSON_BYTES_MAX
        self._shown_half = cache(_shown_half)

    def _children(self, count: int, depth: int) -> range:
        # Count an empty container as one value, as the limit on DUMP's text does.
        self._values_left -= max(1, count)
        if self._values_left < 0:
            raise LimitError(BEYOND_VALUES)
        if depth >= JSON_DEPTH_MAX:
            raise LimitError(BEYOND_DEPTH)
        self._hold(count * 2 * LOADED_MEMBER_BYTES)
        return range(count)

    def _text(self, data: bytes) -> str:
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            raise LimitError(BEYOND_BYTES)
        try:
            return data.decode()
        except UnicodeDecodeError:
            raise FormatError from None

    def tree(self, fields: ModuleReader, depth: int = 0) -> Value:
        """Decode the next value in ReJSON 1's tree encoding."""
        kind = fields.unsigned()
        if kind not in {_ARRAY, _OBJECT}:
            return self._text(fields.string()) if kind == _STRING else _tree_scalar(kind, fields)
        children = self._children(fields.unsigned(), depth)
        if kind == _ARRAY:
            return [self.tree(fields, depth + 1) for _ in children]
        return {self._text(_tree_name(fields)): self.tree(fields, depth + 1) for _ in children}

    def cbor(self, reader: PayloadReader, depth: int = 0) -> Value:
        """Decode the next value in RedisJSON's CBOR encoding."""
        first = reader.byte()
        if first >> 5 == _TEXT:
            return self._text(reader.take(_argument(first, reader)))
        if first >> 5 == _TAG:
            return self._typed_array(_argument(first, reader), _cbor_string(_BYTES, reader), depth)
        if first >> 5 not in {_LIST, _MAP}:
            return _cbor_scalar(first, reader)
        children = self._children(_argument(first, reader), depth)
        if first >> 5 == _LIST:
            return [self.cbor(reader, depth + 1) for _ in children]
        return {self._text(_cbor_string(_TEXT, reader)): self.cbor(reader, depth + 1) for _ in children}

    def _typed_array(self, tag: int, data: bytes, depth: int) -> list[Value]:
        letter = _FORMAT_OF_TAG.get(tag)
        if letter is None or len(data) % struct.calcsize(letter):
            raise FormatError
        children = self._children(len(data) // struct.calcsize(letter), depth)
        numbers = struct.unpack(f"<{len(children)}{letter}", data)
        if tag in {_FLOAT16, _BFLOAT16}:
            return [_finite(self._shown_half(tag, bits)) for bits in numbers]
        return list(map(_finite, map(_shown_single, numbers) if tag == _FLOAT32 else numbers))


def _tree_name(fields: ModuleReader) -> bytes:
    if fields.unsigned() != _MEMBER:
        raise FormatError
    return fields.string()


def _tree_scalar(kind: int, fields: ModuleReader) -> Value:
    if kind == _NULL:
        return None
    if kind == _INTEGER:  # Redis saves a signed integer as the unsigned one with the same bits.
        return int.from_bytes(fields.unsigned().to_bytes(8), signed=True)
    if kind == _DOUBLE and math.isfinite(number := fields.double()):
        return number
    if kind == _BOOLEAN and (digit := fields.string()) in {b"0", b"1"}:
        return digit == b"1"
    raise FormatError


def _argument(first: int, reader: PayloadReader) -> int:
    """Read the argument (a number or length) of the CBOR item whose initial byte is `first`."""
    short = first & 0x1F
    if short in _ARGUMENT_BYTES:
        return int.from_bytes(reader.take(_ARGUMENT_BYTES[short]))
    if short > 27:
        raise FormatError
    return short


def _cbor_string(major_type: int, reader: PayloadReader) -> bytes:
    if (first := reader.byte()) >> 5 != major_type:
        raise FormatError
    return reader.take(_argument(first, reader))


def _cbor_scalar(first: int, reader: PayloadReader) -> Value:
    if first in _CONSTANTS:
        return _CONSTANTS[first]
    if first in _FLOATS:
        return _finite(reader.fields(_FLOATS[first])[0])
    major_type, number = first >> 5, _argument(first, reader)
    if major_type == _UNSIGNED:
        return number
    if major_type == _NEGATIVE and number < 1 << 63:
        return -1 - number
    raise FormatError


def rounded(number: float, float_type: bytes) -> float:
    """Return a number as RedisJSON shows it in an array of one of FPHA's types, or infinity if too large."""
    single = _single(number)
    if float_type == b"fp64" or not math.isfinite(single):
        return float(number) if float_type == b"fp64" else single
    if float_type == b"fp32":
        return _shown_single(single)
    if float_type == b"bf16":
        bits = int.from_bytes(struct.pack(">f", single))
        return _shown_half(_BFLOAT16, (bits + 0x7FFF + (bits >> 16 & 1)) >> 16)  # A tie goes to even.
    try:
        return _shown_half(_FLOAT16, int.from_bytes(struct.pack(">e", number)))
    except OverflowError:
        return math.inf


def _finite(number: float) -> float | None:
    """Convert infinity and NaN to null, as RedisJSON does."""
    return number if math.isfinite(number) else None


def _shown_single(number: float) -> float:
    """Return the shortest decimal that rounds to a 32-bit float.  Six digits always survive a round trip."""
    seven = float(f"{number:.7g}")
    if _single(seven) == number:
        return six if _single(six := float(f"{number:.6g}")) == number else seven
    return eight if _single(eight := float(f"{number:.8g}")) == number else float(f"{number:.9g}")


def _single(number: float) -> float:
    return array("f", (number,))[0]


def _shown_half(tag: int, bits: int) -> float:
    """Return the shortest decimal that rounds to a 16-bit float.  An integer keeps all its digits."""
    number = _half(tag, bits)
    if not math.isfinite(number) or number.is_integer():
        return number
    low, high = sorted((number + _half(tag, neighbor)) / 2 for neighbor in (bits - 1, bits + 1))
    outward = math.nextafter(number, 2 * number)  # RedisJSON rounds a tie away from zero.
    decimals = (float(f"{outward:.{digits}g}") for digits in range(1, 6))
    return next((shown for shown in decimals if low < shown < high), number)


def _half(tag: int, bits: int) -> float:
    """Decode a float16, or a bfloat16, which is the upper half of a 32-bit float."""
    return float(struct.unpack_from(">e" if tag == _FLOAT16 else ">f", (bits << 16).to_bytes(4))[0])
