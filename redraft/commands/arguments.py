"""Parses command arguments as Redis does: integers strictly, option names in any case.

`parse_integer` returns None for invalid text.  All others raise CommandError.
"""

from __future__ import annotations

import re
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands import long_double, semantics
from redraft.commands.errors import (
    INTERNAL_ERROR,
    INVALID_CURSOR,
    NOT_BETWEEN,
    NOT_INTEGER,
    NOT_POSITIVE,
    NUMKEYS_NOT_POSITIVE,
)

INT64_MAX: Final = 2**63 - 1
INT64_MIN: Final = -(2**63)
UINT64_MAX: Final = 2**64 - 1
INT32_MAX: Final = 2**31 - 1
INT32_MIN: Final = -(2**31)
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_CURSOR_DIGITS_MAX: Final = 4300  # with leading zeros; `int` refuses more


def parse_integer(text: bytes) -> int | None:
    """Return a 64-bit integer; None unless `text` is its canonical form."""
    if not _INTEGER.fullmatch(text):
        return None
    number = int(text)
    return number if INT64_MIN <= number <= INT64_MAX else None


def integer(text: bytes) -> int:
    """Return a 64-bit integer."""
    number = parse_integer(text)
    if number is None:
        raise CommandError(NOT_INTEGER)
    return number


def int32(text: bytes) -> int:
    """Return a 32-bit integer."""
    number = integer(text)
    if not INT32_MIN <= number <= INT32_MAX:
        raise CommandError(NOT_BETWEEN % (INT32_MIN, INT32_MAX))
    return number


def non_negative(text: bytes, complaint: bytes = NOT_POSITIVE) -> int:
    """Return a 64-bit integer that is not negative; `complaint` is the command's own error text."""
    number = parse_integer(text)
    if number is None or number < 0:
        raise CommandError(complaint)
    return number


def key_count(words: list[bytes], at: int) -> int:
    """Return the number of keys given at a position; as many arguments must follow."""
    number = parse_integer(words[at])
    if number is None or number <= 0:
        raise CommandError(NUMKEYS_NOT_POSITIVE)
    if number > len(words) - at - 1:
        raise CommandError(b"ERR Number of keys can't be greater than number of args")
    return number


def cursor(text: bytes, version: int = semantics.NEWEST) -> int:
    """Return the number of a cursor of SCAN or its like; `version` is that of the entry."""
    digits = text.removeprefix(b"+")
    if digits.isdigit() and len(digits) > _CURSOR_DIGITS_MAX:
        raise CommandError(INVALID_CURSOR if version >= semantics.RELEASE_0_3 else INTERNAL_ERROR)
    if text and not (digits.isdigit() and int(digits) <= UINT64_MAX):
        raise CommandError(INVALID_CURSOR)
    return int(digits or b"0")


def allows_deadline(conditions: set[bytes], current_ms: int | None, deadline_ms: int) -> bool:
    """Whether NX, XX, GT or LT let a new deadline replace the current one; None counts as never expiring."""
    if b"nx" in conditions and current_ms is not None:
        return False
    if b"xx" in conditions and current_ms is None:
        return False
    if b"gt" in conditions and (current_ms is None or deadline_ms <= current_ms):
        return False
    return not (b"lt" in conditions and current_ms is not None and deadline_ms >= current_ms)


# ---- timeouts of blocking commands, in milliseconds; 0 means no timeout ----


def timeout_in_seconds(text: bytes, now_ms: int) -> int:
    """Return a timeout that is given in seconds, possibly with a fraction."""
    if len(text) < 10 and text.isdigit():  # as most are
        return _checked_timeout(1000 * int(text), now_ms)
    number = long_double.parse(text)
    if number is None:
        raise CommandError(b"ERR timeout is not a float or out of range")
    scaled = 1000 * number.mantissa << max(number.exponent, 0)
    timeout_ms = -(-scaled >> max(-number.exponent, 0))  # round up
    return _checked_timeout(timeout_ms * INT64_MAX if number.infinite else timeout_ms, now_ms)


def timeout_in_milliseconds(text: bytes, now_ms: int) -> int:
    """Return a timeout that is given in milliseconds."""
    timeout_ms = parse_integer(text)
    if timeout_ms is None:
        raise CommandError(b"ERR timeout is not an integer or out of range")
    return _checked_timeout(timeout_ms, now_ms)


def _checked_timeout(timeout_ms: int, now_ms: int) -> int:
    if timeout_ms < 0:
        raise CommandError(b"ERR timeout is negative")
    if timeout_ms > INT64_MAX - now_ms:
        raise CommandError(b"ERR timeout is out of range")
    return timeout_ms
