"""Parses JSON text strictly (RFC 8259), and serializes values in one canonical form.

Integers from -2^63 to 2^64-1 are exact.  Other numbers, and -0, become the nearest double.  A duplicate name
in an object keeps its first position and its last value.  The canonical form has no white space, uses the
shortest digits that round-trip a double, and escapes only quotes, backslashes and control characters.

Python's `json` module does most of the work.  This module handles everything that varies between its releases
or that it accepts too leniently: depth, long numbers, NaN, surrogates, exponents and error messages.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable
from itertools import accumulate
from typing import Final

from redraft.base.apply_format import JSON_DEPTH_MAX, JSON_INDENTED_BYTES_MAX, JSON_VALUES_MAX, Local
from redraft.base.resp import CommandError
from redraft.commands.errors import REPLY_TOO_LARGE
from redraft.commands.json.paths.values import Value
from redraft.commands.json.text_errors import describe_error

TOO_MANY_VALUES: Final = b"ERR The JSON text has more than %d values; write it in parts" % JSON_VALUES_MAX

_WHITE_SPACE: Final = b" \t\r\n"
_SHORT_BYTES: Final[Local] = 64
_NUMBER_SHAPES: Final = bytes.maketrans(b"123456789E", b"000000000e")
_LEVELS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'[]{},"'))
_LONE_SURROGATE: Final = re.compile(
    rb"\\u[dD](?:[89abAB]..(?!\\u[dD][c-fC-F])|(?<!\\u[dD][89abAB]..\\u[dD])[c-fC-F])"
)
_FIFTH_DECIMAL: Final = re.compile(rb"([0-9])(?:\.([0-9]+))?e-05")
_BRACKETS: Final = re.compile(rb"(\[\]|\{\}|[\[\]{}])")


def _double(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError
    return number


def _integer(text: str) -> int | float:
    if len(text) <= 20 and text != "-0" and -(1 << 63) <= (number := int(text)) < 1 << 64:
        return number
    return _double(text)


_decode: Final = json.JSONDecoder(parse_constant=_double).raw_decode
_decode_carefully: Final = json.JSONDecoder(
    parse_constant=_double, parse_float=_double, parse_int=_integer
).raw_decode
_encode: Final = json.JSONEncoder(
    ensure_ascii=False, check_circular=False, allow_nan=False, separators=(",", ":")
).encode


def parse(data: bytes, depth_max: int = JSON_DEPTH_MAX, *, counts_root: bool = True) -> Value:
    """Parse untrusted JSON text, nested at most `depth_max` levels deep.  Raises CommandError.

    `counts_root` says whether the root counts toward the limit on values.  In a stored document, it may not.
    """
    try:
        if len(data) > depth_max:
            _check_size(data, depth_max, counts_root=counts_root)
        if b"\\u" in data and _LONE_SURROGATE.search(_mask_escapes(data)):
            raise ValueError
        text = data.strip(_WHITE_SPACE).decode()
        is_plain = len(data) > _SHORT_BYTES and not _may_have_odd_numbers(data)
        value, end = (_decode if is_plain else _decode_carefully)(text)
        if end < len(text):
            raise ValueError
    except ValueError:
        raise CommandError(describe_error(data, depth_max)) from None
    return value


def _check_size(data: bytes, depth_max: int, *, counts_root: bool) -> None:
    """Check the depth and value count of JSON text before decoding it.

    For invalid text, the check covers at least the part that the decoder would read.
    """
    if len(data) <= JSON_VALUES_MAX and data.count(b"[") + data.count(b"{") <= depth_max:
        return
    if (marks := _marks(data)).count(b'"') > 4 * JSON_VALUES_MAX:
        raise CommandError(TOO_MANY_VALUES)
    structure = _unquoted(marks)
    if counts_root + len(structure) - structure.count(b"]") - structure.count(b"}") > JSON_VALUES_MAX:
        raise CommandError(TOO_MANY_VALUES)
    if len(structure) > 2 * JSON_VALUES_MAX or _depth(structure) > depth_max:
        raise ValueError


def _may_have_odd_numbers(data: bytes) -> bool:
    """Return whether JSON text may contain -0, an integer beyond 64 bits, or an overflowing number."""
    shapes = data.translate(_NUMBER_SHAPES, b"+")
    return b"-0" in data or b"0" * 19 in shapes or b"0e000" in shapes


def _mask_escapes(text: bytes) -> bytes:
    """Replace escaped backslashes and quotes with bytes that cannot occur in valid JSON."""
    return text.replace(b"\\\\", b"\0").replace(b'\\"', b"\1") if b"\\" in text else text


def _marks(text: bytes) -> bytes:
    """Reduce JSON text to its brackets and commas, and the quotes that show which are inside strings."""
    return _mask_escapes(text).translate(None, _NOT_STRUCTURE).replace(b'""', b"")


def _unquoted(marks: bytes) -> bytes:
    return b"".join(marks.split(b'"')[::2])


def _depth(structure: bytes) -> int:
    return max(accumulate(memoryview(structure.translate(_LEVELS, b",")).cast("b")), default=0)


def depth_of(text: bytes) -> int:
    """Return the nesting depth of valid JSON text, which is 0 for a scalar."""
    return _depth(_unquoted(_marks(text)))


def read(text: bytes) -> Value:
    """Parse trusted JSON text that `write` produced, without validating it."""
    return _decode(text.decode())[0]


def write(value: Value) -> bytes:
    """Return the canonical text of a value that has no lazy containers."""
    kind = type(value)
    if kind is int:
        return b"%d" % value
    text = repr(value).encode() if kind is float else _encode(value).encode()
    if kind is not str and (b"e+" in text or b"e-0" in text):
        return _outside_strings(text, _short_exponents)
    return text


def _short_exponents(text: bytes) -> bytes:
    """Convert Python's 1e+16, 1e-05 and 1e-06 to RedisJSON's 1e16, 0.00001 and 1e-6."""
    if b"e-05" in text:
        text = _FIFTH_DECIMAL.sub(rb"0.0000\1\2", text)
    return text.replace(b"e+", b"e").replace(b"e-0", b"e-")


def indented(
    text: bytes, indent: bytes, newline: bytes, space: bytes, bytes_left: int = JSON_INDENTED_BYTES_MAX
) -> bytes:
    """Pretty-print canonical JSON with JSON.GET's options.  Raises CommandError if it grows too long."""
    if not (indent or newline or space):
        return text
    indent, newline, space = (each.replace(b"%", b"%%") for each in (indent, newline, space))

    def lay_out(skeleton: bytes) -> bytes:
        nonlocal bytes_left
        depth, parts = 0, []
        for part in filter(None, _BRACKETS.split(skeleton)):
            opens, closes = part in {b"[", b"{"}, part in {b"]", b"}"}
            depth += opens - closes
            lines = opens + closes + part.count(b",")
            bytes_left -= lines * (len(newline) + depth * len(indent)) + part.count(b":") * len(space)
            if bytes_left < 0:
                raise CommandError(REPLY_TOO_LARGE)
            line = newline + indent * depth if lines else b""
            if opens or closes:
                parts.append(part + line if opens else line + part)
            else:
                members = [member.replace(b":", b":" + space) for member in part.split(b",")]
                parts.append((b"," + line).join(members))
        return b"".join(parts)

    return _outside_strings(text, lay_out)


def _outside_strings(text: bytes, change: Callable[[bytes], bytes]) -> bytes:
    """Transform JSON text outside its strings.  `change` sees `%b` in place of each string's contents."""
    parts = _mask_escapes(text).split(b'"')
    strings = parts[1::2]
    if b"\\" in text:
        strings = [string.replace(b"\0", b"\\\\").replace(b"\1", b'\\"') for string in strings]
    return change(b'"%b"'.join(parts[::2])) % tuple(strings)
