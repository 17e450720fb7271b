"""Where the replies of Redis 7.0, Redis 8 and Valkey 9 differ from those of Redis 7.2, which ours are."""

from __future__ import annotations

import re
from collections.abc import Sequence

from redraft.accel.doubles import double_text
from redraft.commands.rdb.payload import add_footer
from tests.support.redis_server import is_newer

_NUMBER = re.compile(rb"(?:\$\d+\r\n|,)(-?\d+(?:\.\d+)?(?:e[+-]?\d+)?)\r\n")
_STRICTER = frozenset((
    b"scan", b"sort", b"sort_ro", b"zcount", b"zrangebyscore", b"zremrangebyscore", b"zrevrangebyscore",
    b"zrange", b"zrangestore", b"getex",
))  # fmt: skip
"""Commands that refuse arguments which 7.0 took or did not look at: numbers like 0x10, options of no key."""
_OTHERWISE = frozenset((b"dump", b"object"))
"""DUMP names a newer format, OBJECT other encodings."""
_OUT_OF_RANGE = re.compile(rb"[+-]?[\d.]+e[+-]?3\d\d+|[+-]?[\d.]+e[+-]?[4-9]\d\d+")
"""Scores that overflow or underflow, which Redis 8 takes as infinite or zero."""
REORDERED = frozenset((b"spop", b"sunion", b"sdiff"))
"""Newer servers do not return these members in the order of a compact set."""


def differs_in_digits(ours: bytes, theirs: bytes) -> bool:
    """Whether the replies are the same but for doubles, which we write with the fewest digits.

    Redis 7.0 writes 17 digits, and later ones sometimes a digit more than is needed.
    """
    our_parts, their_parts = _NUMBER.split(ours), _NUMBER.split(theirs)
    return (
        our_parts[::2] == their_parts[::2]
        and _NUMBER.sub(_type_of, ours) == _NUMBER.sub(_type_of, theirs)
        and all(
            our in (their, double_text(float(their)))
            for our, their in zip(our_parts[1::2], their_parts[1::2], strict=True)
        )
    )


def _type_of(number: re.Match[bytes]) -> bytes:
    return number[0][:1]


def with_fewest_digits(reply: bytes) -> bytes:
    """Return a key by which replies sort alike, however their doubles are written."""
    return _NUMBER.sub(lambda found: b"%r\r\n" % float(found[1]), reply)


def _as_coordinates(reply: bytes) -> bytes:
    """Redis 7 writes them with 17 decimals, later ones like any double."""
    return _NUMBER.sub(lambda found: b"%r\r\n" % round(float(found[1]), 17), reply)


def differs_in_storage(ours: bytes, theirs: bytes) -> bool:
    """Whether replies of OBJECT differ only because Redis 7.0 shares integers and has no listpack lists."""
    return (ours, theirs) in {
        (b":1\r\n", b":2147483647\r\n"),
        (b"$8\r\nlistpack\r\n", b"$9\r\nquicklist\r\n"),
    }


def differs_in_cursor(request: Sequence[bytes], ours: bytes) -> bool:
    """Whether we take a cursor of SCAN as later releases do, where Redis 7.0 does the opposite."""
    is_refused = ours == b"-ERR invalid cursor\r\n"
    return not is_newer() and [*request, is_refused] in ([b"SCAN", b" 0", False], [b"SCAN", b"", True])


def as_in_7_0(payload: bytes) -> bytes:
    """Return the payload of a DUMP with the version that Redis 7.0 gives it."""
    return add_footer(payload[:-10]) if is_newer() else payload


def is_known_change(request: Sequence[bytes], ours: bytes, theirs: bytes) -> bool:
    """Whether Redis 8 or Valkey 9 is known to answer `theirs` where Redis 7 answers `ours`."""
    name = request[0].lower()
    if name in _OTHERWISE:
        return ours[:1] == theirs[:1]
    if name in _STRICTER and b"-" in (ours[:1], theirs[:1]):
        return True
    if name.startswith(b"z") and ours[:1] == b"-" and any(map(_OUT_OF_RANGE.fullmatch, request)):
        return True
    if name.startswith(b"z") and theirs[:1] == b"-" and any(b"0x" in word.lower() for word in request):
        return True  # Valkey takes no hexadecimal scores
    if theirs.startswith(b"-ERR member "):
        return ours == b"-ERR could not decode requested zset member\r\n"
    if theirs.startswith(b"-ERR unknown command"):  # without arguments it does not speak of them
        return ours == theirs[:-2] + b", with args beginning with: \r\n"
    return name.startswith(b"geo") and _as_coordinates(ours) == _as_coordinates(theirs)
