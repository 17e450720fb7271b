"""Formats doubles for replies; `double_text_python` specifies `native/engine/doubles.h`."""

from __future__ import annotations

import math
from decimal import Decimal
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE

_INTEGER_MAX: Final = 1 << 62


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


if TYPE_CHECKING or NATIVE is None:
    double_text = double_text_python
else:
    from redraft.accel._words import double_text

__all__ = ["double_text"]
