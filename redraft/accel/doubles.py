"""Formats doubles for replies; the `_python` functions specify their twins in `native/words/`."""

from __future__ import annotations

import math
from collections.abc import Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.base.apply_format import Format

_INTEGER_MAX: Final[Format] = 1 << 62


def double_text_python(number: float, shortest: bool = True, /) -> bytes:
    """Format a number as Redis 7.2 does, or with 17 digits like Redis 7.0 if `shortest` is false.

    Integers up to 2^62 are written in full, and other numbers with the fewest digits that round-trip.
    Exponent notation replaces more than seven trailing zeros.  It also replaces seven or more decimals,
    unless the number is between 0.001 and 10,000.
    """
    if not shortest or not math.isfinite(number) or number == 0:
        return b"%.17g" % number
    if abs(number) <= _INTEGER_MAX and number == int(number):
        return b"%d" % number
    decimal = Decimal(repr(number)).normalize()
    power = decimal.adjusted()
    decimals = len(decimal.as_tuple().digits) - 1 - power
    is_plain = decimals >= -7 if decimals <= 0 else decimals < 7 or abs(power) < 4
    return format(decimal, "f" if is_plain else "e").encode()


def encode_scored_python(
    members: Sequence[bytes],
    scores: Sequence[float],
    skip: int,
    proto: int,
    shortest: bool,
    nested: bool = False,
    /,
) -> bytes:
    """Return the members without their first `skip` bytes, each followed by its score.

    A score is a bulk string in RESP2, and a double in RESP3.  Each pair is an array in RESP3, or if `nested`.
    """
    parts = []
    for member, score in zip(members, scores, strict=True):
        name, text = member[skip:], double_text_python(score, shortest)
        if proto == 3:
            parts.append(b"*2\r\n$%d\r\n%b\r\n,%b\r\n" % (len(name), name, text))
        else:
            head = b"*2\r\n" if nested else b""
            parts.append(b"%b$%d\r\n%b\r\n$%d\r\n%b\r\n" % (head, len(name), name, len(text), text))
    return b"".join(parts)


if TYPE_CHECKING or NATIVE is None:
    double_text, encode_scored = double_text_python, encode_scored_python
else:
    from redraft.accel._words import double_text, encode_scored

__all__ = ["double_text", "encode_scored"]
