"""Emulates x86's 80-bit floating point with integers, for INCRBYFLOAT and related commands.

Redis uses C's `long double`, whose precision depends on the processor, but all our replicas must store the
same value.  A number is therefore represented as a mantissa of up to 64 bits times a power of two.  Results
are rounded to nearest, ties to even, as on an x87 unit, and formatted like `printf("%.17Lf")` without
trailing zeros (docs/reference/commands-differences.md).  The tests compare the results with Redis on x86.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from redraft.base.apply_format import Format

MANTISSA_BITS: Final[Format] = 64
EXPONENT_MIN: Final[Format] = -16445
"""The binary exponent of the smallest denormal number."""
EXPONENT_MAX: Final[Format] = 16384 - MANTISSA_BITS
"""The binary exponent of the largest finite number, with an integer mantissa."""

TEXT_BYTES_MAX: Final[Format] = 5 * 1024 - 1
"""Redis reads and writes numbers in a buffer of 5 KiB."""

DIGITS: Final[Format] = 17
_EXPONENT_10_MAX: Final[Format] = 4933 + TEXT_BYTES_MAX
"""The decimal exponent beyond which no number of at most TEXT_BYTES_MAX characters is in range."""
_EXPONENT_2_MAX: Final[Format] = 16445 + 4 * TEXT_BYTES_MAX


class LongDouble(NamedTuple):
    """The number `mantissa * 2**exponent`, or an infinity with the sign of `mantissa`."""

    mantissa: int
    exponent: int
    infinite: bool = False


LARGEST: Final = LongDouble((1 << MANTISSA_BITS) - 1, EXPONENT_MAX)

_DECIMAL = re.compile(rb"([+-]?)(?:([0-9]+)(?:\.([0-9]*))?|\.([0-9]+))(?:[eE]([+-]?[0-9]+))?\Z")
_HEXADECIMAL = re.compile(
    rb"([+-]?)0[xX](?:([0-9a-fA-F]+)(?:\.([0-9a-fA-F]*))?|\.([0-9a-fA-F]+))(?:[pP]([+-]?[0-9]+))?\Z"
)
_INFINITE = re.compile(rb"([+-]?)inf(?:inity)?\Z", re.IGNORECASE)


def parse(text: bytes) -> LongDouble | None:
    """Parse all of `text` as `strtold` does, or return None if Redis would reject it.

    Redis rejects white space, NaN, and numbers that overflow or round to zero.
    """
    if not text or len(text) > TEXT_BYTES_MAX:
        return None
    if match := _DECIMAL.match(text):
        base, radix, bound = 10, 10, _EXPONENT_10_MAX
    elif match := _HEXADECIMAL.match(text):
        base, radix, bound = 16, 2, _EXPONENT_2_MAX
    elif match := _INFINITE.match(text):
        return LongDouble(-1 if match[1] == b"-" else 1, 0, infinite=True)
    else:
        return None
    fraction = (match[3] or b"") + (match[4] or b"")
    digits = _natural((match[2] or b"") + fraction, base)
    if digits == 0:
        return LongDouble(0, 0)
    exponent = max(-bound, min(bound, _exponent(match[5])))
    exponent -= len(fraction) * (4 if base == 16 else 1)
    sign = -1 if match[1] == b"-" else 1
    number = _round(sign * digits * radix ** max(exponent, 0), radix ** max(-exponent, 0))
    return None if number.infinite or number.mantissa == 0 else number


def add(left: LongDouble, right: LongDouble) -> LongDouble | None:
    """Return the rounded sum, None if it is not finite."""
    if left.infinite or right.infinite:
        return None
    exponent = min(left.exponent, right.exponent)
    total = (left.mantissa << (left.exponent - exponent)) + (right.mantissa << (right.exponent - exponent))
    rounded = _round(total << max(exponent, 0), 1 << max(-exponent, 0))
    return None if rounded.infinite else rounded


def negated(number: LongDouble) -> LongDouble:
    return number._replace(mantissa=-number.mantissa)


def is_less(left: LongDouble, right: LongDouble) -> bool:
    """Return whether `left < right`.  Either may be infinite."""
    if left.infinite or right.infinite:
        return left.mantissa * left.infinite < right.mantissa * right.infinite
    exponent = min(left.exponent, right.exponent)
    return left.mantissa << (left.exponent - exponent) < right.mantissa << (right.exponent - exponent)


def format_decimal(number: LongDouble) -> bytes:
    """Return the number in decimal with 17 digits after the point, without trailing zeros."""
    mantissa, exponent = abs(number.mantissa), number.exponent
    scaled = mantissa * 10**DIGITS
    units = scaled << exponent if exponent >= 0 else _divide(scaled, 1 << -exponent)
    integral, fraction = divmod(units, 10**DIGITS)
    text = b"%b%b" % (b"-" if number.mantissa < 0 and units else b"", _decimal(integral))
    return text + (b".%017d" % fraction).rstrip(b"0") if fraction else text


def _natural(digits: bytes, base: int) -> int:
    """Convert digits to an integer, working around Python's limit on the length that `int` accepts."""
    if base == 16:
        return int(digits, 16)
    number = 0
    for at in range(0, len(digits), 4000):
        piece = digits[at : at + 4000]
        number = number * 10 ** len(piece) + int(piece)
    return number


def _decimal(number: int) -> bytes:
    """Return the decimal digits of a number of any length."""
    pieces: list[bytes] = []
    while number >= 10**4000:
        number, piece = divmod(number, 10**4000)
        pieces.append(b"%04000d" % piece)
    return b"".join([b"%d" % number, *reversed(pieces)])


def _exponent(text: bytes | None) -> int:
    """Parse a number's optional exponent, clamping its magnitude to 10**9."""
    if text is None:
        return 0
    digits = text.lstrip(b"+-").lstrip(b"0") or b"0"
    size = int(digits) if len(digits) < 10 else 10**9
    return -size if text[:1] == b"-" else size


def _divide(numerator: int, denominator: int) -> int:
    """Return the quotient of two naturals, rounded to nearest, ties to even."""
    quotient, rest = divmod(numerator, denominator)
    if 2 * rest > denominator or (2 * rest == denominator and quotient & 1):
        quotient += 1
    return quotient


def _round(numerator: int, denominator: int) -> LongDouble:
    """Return the representable number that is nearest to a fraction."""
    size, sign = abs(numerator), -1 if numerator < 0 else 1
    if size == 0:
        return LongDouble(0, 0)
    exponent = size.bit_length() - denominator.bit_length() - MANTISSA_BITS
    for guess in (exponent, exponent + 1):  # The first guess may yield one mantissa bit too many.
        exponent = max(guess, EXPONENT_MIN)
        mantissa = _divide(size << max(-exponent, 0), denominator << max(exponent, 0))
        if mantissa.bit_length() <= MANTISSA_BITS:
            break
    else:
        mantissa, exponent = mantissa >> 1, exponent + 1  # Rounding carried into the next power of two.
    if exponent > EXPONENT_MAX:
        return LongDouble(sign, 0, infinite=True)
    return LongDouble(sign * mantissa, exponent)
