"""Parses command arguments as Redis does, with strict integers and case-insensitive options.

`parse_integer` returns None for invalid text.  The other parsers raise CommandError.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from redraft.base.apply_format import Format
from redraft.base.resp import CommandError
from redraft.commands import long_double, semantics
from redraft.commands.errors import (
    COUNT_NOT_POSITIVE,
    INTERNAL_ERROR,
    INVALID_CURSOR,
    NOT_BETWEEN,
    NOT_INTEGER,
    NOT_POSITIVE,
    NUMKEYS_NOT_POSITIVE,
    SYNTAX,
)
from redraft.commands.gates import LONG_CURSOR_ERROR, STRICT_CURSORS

INT64_MAX: Final[Format] = 2**63 - 1
INT64_MIN: Final[Format] = -(2**63)
UINT64_MAX: Final[Format] = 2**64 - 1
INT32_MAX: Final[Format] = 2**31 - 1
INT32_MIN: Final[Format] = -(2**31)
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_CURSOR_DIGITS_MAX: Final[Format] = 4300  # `int` rejects longer strings, counting leading zeros.


def parse_integer(text: bytes) -> int | None:
    """Parse a signed 64-bit integer in canonical form, or return None."""
    if not _INTEGER.fullmatch(text):
        return None
    number = int(text)
    return number if INT64_MIN <= number <= INT64_MAX else None


def integer(text: bytes) -> int:
    """Parse a signed 64-bit integer."""
    return in_range(text, NOT_INTEGER)


def int32(text: bytes) -> int:
    number = integer(text)
    if not INT32_MIN <= number <= INT32_MAX:
        raise CommandError(NOT_BETWEEN % (INT32_MIN, INT32_MAX))
    return number


def in_range(text: bytes, complaint: bytes, low: int = INT64_MIN, high: int = INT64_MAX) -> int:
    """Parse an integer from `low` to `high` inclusive, or raise CommandError with the message `complaint`."""
    number = parse_integer(text)
    if number is None or not low <= number <= high:
        raise CommandError(complaint)
    return number


def non_negative(text: bytes, complaint: bytes = NOT_POSITIVE) -> int:
    return in_range(text, complaint, 0)


def negatable(text: bytes) -> int:
    """Parse a 64-bit integer that can be negated without overflow."""
    number = integer(text)
    if number == INT64_MIN:
        raise CommandError(NOT_BETWEEN % (-INT64_MAX, INT64_MAX))
    return number


def choice(word: bytes, *allowed: bytes) -> bytes:
    """Return the word in lower case, or raise a syntax error if it is not in `allowed`."""
    if word.lower() not in allowed:
        raise CommandError(SYNTAX)
    return word.lower()


def options(
    words: Iterable[bytes], with_argument: bytes, flags: bytes = b"", complaint: bytes = SYNTAX
) -> Iterator[tuple[bytes, bytes]]:
    """Yield each option in lower case with its argument, which is empty for a flag.

    `with_argument` and `flags` list the known options, separated by spaces.  An invalid word raises only when
    the iteration reaches it, so that the caller's errors for earlier options come first, as in Redis.
    """
    rest = iter(words)
    for word in rest:
        option = word.lower()
        if option in flags.split():
            yield option, b""
        elif option in with_argument.split() and (argument := next(rest, None)) is not None:
            yield option, argument
        else:
            raise CommandError(complaint)


def index_range(first: int, last: int, size: int) -> tuple[int, int]:
    """Convert inclusive, possibly negative indexes to a half-open range.  An empty range is (0, 0)."""
    start = max(first if first >= 0 else size + first, 0)
    stop = min(last if last >= 0 else size + last, size - 1) + 1
    return (start, stop) if start < stop else (0, 0)


def multi_pop(words: list[bytes], *ends: bytes) -> tuple[list[bytes], bytes, int]:
    """Parse the arguments of LMPOP or ZMPOP, and return the keys, the end to pop from and the count."""
    end_at = 1 + in_range(words[0], NUMKEYS_NOT_POSITIVE, 1)
    if end_at >= len(words):
        raise CommandError(SYNTAX)
    end, count = choice(words[end_at], *ends), 0
    for _, argument in options(words[end_at + 1 :], b"count"):
        if count:
            raise CommandError(SYNTAX)
        count = in_range(argument, COUNT_NOT_POSITIVE, 1)
    return words[1:end_at], end, count or 1


def key_count(words: list[bytes], at: int) -> int:
    """Parse the `numkeys` argument at position `at`, and check that enough arguments follow."""
    number = in_range(words[at], NUMKEYS_NOT_POSITIVE, 1)
    if number > len(words) - at - 1:
        raise CommandError(b"ERR Number of keys can't be greater than number of args")
    return number


def cursor(text: bytes, version: int = semantics.NEWEST) -> int:
    """Parse a cursor of the SCAN family.  `version` is the semantics version of the log entry."""
    is_strict = version >= STRICT_CURSORS  # Redis 8 skips leading spaces, but needs a number.
    digits = (text.lstrip() if is_strict else text).removeprefix(b"+")
    if digits.isdigit() and len(digits) > _CURSOR_DIGITS_MAX:
        raise CommandError(INVALID_CURSOR if version >= LONG_CURSOR_ERROR else INTERNAL_ERROR)
    if (text or is_strict) and not (digits.isdigit() and int(digits) <= UINT64_MAX):
        raise CommandError(INVALID_CURSOR)
    return int(digits or b"0")


def allows_deadline(conditions: set[bytes], current_ms: int | None, deadline_ms: int) -> bool:
    """Return whether NX, XX, GT and LT allow a new expiry time.  A `current_ms` of None means no expiry."""
    if b"nx" in conditions and current_ms is not None:
        return False
    if b"xx" in conditions and current_ms is None:
        return False
    if b"gt" in conditions and (current_ms is None or deadline_ms <= current_ms):
        return False
    return not (b"lt" in conditions and current_ms is not None and deadline_ms >= current_ms)


# ---- timeouts of blocking commands, in milliseconds; 0 means no timeout ----


def timeout_in_seconds(text: bytes, now_ms: int) -> int:
    """Parse a timeout in seconds, which may have a fraction, and return it in milliseconds."""
    if len(text) < 10 and text.isdigit():  # Most timeouts are small integers.
        return _checked_timeout(1000 * int(text), now_ms)
    number = long_double.parse(text)
    if number is None:
        raise CommandError(b"ERR timeout is not a float or out of range")
    scaled = 1000 * number.mantissa << max(number.exponent, 0)
    timeout_ms = -(-scaled >> max(-number.exponent, 0))  # Round up.
    return _checked_timeout(timeout_ms * INT64_MAX if number.infinite else timeout_ms, now_ms)


def timeout_in_milliseconds(text: bytes, now_ms: int) -> int:
    timeout_ms = in_range(text, b"ERR timeout is not an integer or out of range")
    return _checked_timeout(timeout_ms, now_ms)


def _checked_timeout(timeout_ms: int, now_ms: int) -> int:
    if timeout_ms < 0:
        raise CommandError(b"ERR timeout is negative")
    if timeout_ms > INT64_MAX - now_ms:
        raise CommandError(b"ERR timeout is out of range")
    return timeout_ms
