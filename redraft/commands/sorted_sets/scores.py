"""Parses sorted set scores, and encodes them as bytes that sort in numeric order.

    sortable = the 8 big-endian IEEE 754 bytes, with the sign bit inverted, or all bits if negative

Scores are parsed as Redis does with C's `strtod`: decimal, hexadecimal or `inf`.  NaN is not a valid score,
and 0 and -0 sort as equal.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Final

from redraft.base.apply_format import TOGETHER_MIN, Format, Local
from redraft.base.resp import CommandError
from redraft.commands.errors import NOT_FLOAT

SCORE_BYTES: Final[Format] = 8

_double: Final = struct.Struct(">d")
_bits: Final = struct.Struct(">Q")
_SIGN: Final[Format] = 1 << 63
_ALL: Final[Format] = (1 << 64) - 1
_PLAIN_DIGITS_MAX: Final[Local] = 15
_DECIMAL: Final = re.compile(rb"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?\Z")
_HEXADECIMAL: Final = re.compile(
    rb"[+-]?0[xX](?:[0-9a-fA-F]+\.?[0-9a-fA-F]*|\.[0-9a-fA-F]+)(?:[pP][+-]?[0-9]+)?\Z"
)
_INFINITE: Final = re.compile(rb"([+-]?)inf(?:inity)?\Z", re.IGNORECASE)
_DECIMAL_BYTES: Final = b"0123456789+-.eE"
"""Of the texts that have only these bytes, `float` accepts exactly those that `_DECIMAL` matches."""
_SPACE: Final = b" \t\n\v\f\r"

pack = _double.pack
"""Encodes a score as a plain IEEE 754 double, which distinguishes -0 from 0."""


def unpack(packed: bytes) -> float:
    number: float = _double.unpack(packed)[0]
    return number


def unpack_many(packed: Sequence[bytes]) -> tuple[float, ...]:
    return struct.unpack(f">{len(packed)}d", b"".join(packed))


def sortable_bits(score_argument: float) -> int:
    """Return a score's order-preserving encoding as an integer.  Adding 1 gives the next larger score."""
    bits: int = _bits.unpack(_double.pack(score_argument))[0]
    return bits | _SIGN if score_argument >= 0 else bits ^ _ALL


def pack_bits(bits: int) -> bytes:
    """Convert the integer form of an order-preserving score to its 8 bytes."""
    return _bits.pack(bits)


def sortable(score_argument: float) -> bytes:
    """Encode a score as 8 bytes that sort in numeric order."""
    bits = _bits.unpack(_double.pack(score_argument))[0]
    return _bits.pack(bits | _SIGN if score_argument >= 0 else bits ^ _ALL)


def from_sortable(name: bytes, at: int) -> float:
    """Return the score encoded at an offset of `name`; -0 is returned as 0."""
    bits = _bits.unpack_from(name, at)[0]
    number: float = _double.unpack(_bits.pack(bits ^ _SIGN if bits & _SIGN else bits ^ _ALL))[0]
    return number


def parse_score(text: bytes) -> float | None:
    """Parse a score, or return None if the text is invalid or out of a double's range."""
    if len(text) <= _PLAIN_DIGITS_MAX and text.isdigit():
        return float(text)
    number = _parse(text)
    if number in (float("inf"), float("-inf")) and not _INFINITE.match(text):
        return None
    if number == 0 and not _is_zero(text):
        return None
    return number


def score_argument(text: bytes, complaint: bytes = NOT_FLOAT) -> float:
    """Parse a score, or raise CommandError with the message `complaint`."""
    number = parse_score(text)
    if number is None:
        raise CommandError(complaint)
    return number


def score_arguments(texts: list[bytes]) -> list[float]:
    """Parse several scores like `score_argument`, which is needed only for unusual ones."""
    if len(texts) >= TOGETHER_MIN and not b"".join(texts).translate(None, _DECIMAL_BYTES):
        with suppress(ValueError):
            numbers = zip(texts, map(float, texts), strict=True)
            return [number if 0 < abs(number) < inf else score_argument(text) for text, number in numbers]
    return list(map(score_argument, texts))


def parse_bound(text: bytes) -> float | None:
    """Parse a bound of a score range.  Unlike a score, it may be empty (0) or overflow to infinity."""
    text = text.partition(b"\0")[0]
    return _parse(text.lstrip(_SPACE)) if text else 0.0


def _parse(text: bytes) -> float | None:
    if _DECIMAL.match(text):
        return float(text)
    if _HEXADECIMAL.match(text):
        try:
            return float.fromhex(text.decode())
        except OverflowError:
            return float("-inf" if text[:1] == b"-" else "inf")
    infinite = _INFINITE.match(text)
    if infinite:
        return float("-inf" if infinite[1] == b"-" else "inf")
    return None


def _is_zero(text: bytes) -> bool:
    """Return whether the text is exactly zero, as opposed to a number that underflows to zero."""
    if _HEXADECIMAL.match(text):
        return not text.lower().partition(b"p")[0].strip(b"+-").replace(b".", b"")[2:].strip(b"0")
    return not text.lower().partition(b"e")[0].strip(b"+-").replace(b".", b"").strip(b"0")
