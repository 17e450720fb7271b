"""Redis's glob patterns, as used by KEYS, SCAN and PSUBSCRIBE.

    `*` any bytes, `?` any byte, `[abc]` `[a-z]` `[^abc]` one byte of a class, `\\` quotes the next byte

Single matches use `compile_pattern`.  Bulk matches run in `native/glob.c`, which gives the same results.

A pattern is compiled to a regular expression that never backtracks over a `*`: each part between two stars
matches at the earliest possible position.  This loses no matches, and it bounds the time that a hostile
pattern can take.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import compress

from redraft.accel._native import ffi, lib


def _class(pattern: bytes, at: int) -> tuple[bytes, int]:
    """Translate the character class whose `[` precedes `at`.  Return its regex and the offset after it.

    As in Redis, a class may lack its `]`, an empty class matches nothing, and ranges may be reversed.
    """
    negated = pattern[at : at + 1] == b"^"
    at += negated
    chosen: set[int] = set()
    while at < len(pattern) and pattern[at : at + 1] != b"]":
        if pattern[at : at + 1] == b"\\" and at + 1 < len(pattern):
            chosen.add(pattern[at + 1])
            at += 2
        elif at + 2 < len(pattern) and pattern[at + 1 : at + 2] == b"-":
            low, high = sorted((pattern[at], pattern[at + 2]))
            chosen.update(range(low, high + 1))
            at += 3
        else:
            chosen.add(pattern[at])
            at += 1
    if not chosen:
        return (b"." if negated else b"(?!)"), at + 1
    listed = b"".join(b"\\x%02x" % byte for byte in sorted(chosen))
    return b"[%b%b]" % (b"^" if negated else b"", listed), at + 1


@lru_cache(maxsize=64)
def compile_pattern(pattern: bytes) -> re.Pattern[bytes]:
    """Return a regular expression whose `match` tells whether a key matches the pattern."""
    pieces = [b""]
    at = 0
    while at < len(pattern):
        character = pattern[at : at + 1]
        at += 1
        if character == b"*":
            pieces.append(b"")
        elif character == b"?":
            pieces[-1] += b"."
        elif character == b"[":
            expression, at = _class(pattern, at)
            pieces[-1] += expression
        else:
            if character == b"\\" and at < len(pattern):
                character = pattern[at : at + 1]
                at += 1
            pieces[-1] += re.escape(character)
    if len(pieces) == 1:
        return re.compile(pieces[0] + rb"\Z", re.DOTALL)
    if len(pieces) > 2 and not any(pieces):  # `*` matches the empty key, but `**` does not.
        return re.compile(rb".+\Z", re.DOTALL)
    between = b"".join(b"(?>.*?%b)" % piece for piece in pieces[1:-1] if piece)
    return re.compile(b"%b%b.*%b\\Z" % (pieces[0], between, pieces[-1]), re.DOTALL)


def matches(pattern: bytes, text: bytes) -> bool:
    """Return whether the whole text matches a glob pattern."""
    return compile_pattern(pattern).match(text) is not None


# ---- many at once ----


def matching_texts(pattern: bytes, texts: Sequence[bytes]) -> list[bytes]:
    found = bytearray(len(texts))
    lib.redraft_glob_texts(
        ffi.from_buffer("uint8_t[]", pattern), len(pattern), ffi.from_buffer("uint8_t[]", b"".join(texts)),
        ffi.from_buffer("uint32_t[]", array("I", map(len, texts))), len(texts),
        ffi.from_buffer("uint8_t[]", found),
    )  # fmt: skip
    return list(compress(texts, found))


class Patterns:
    """A list of glob patterns, packed so that one C call matches a text against all of them."""

    __slots__ = ("_joined", "_patterns", "_sizes")

    def __init__(self, patterns: Iterable[bytes]) -> None:
        self._patterns = list(patterns)
        self._joined, self._sizes = b"".join(self._patterns), array("I", map(len, self._patterns))

    def matching(self, text: bytes) -> list[bytes]:
        """Return the patterns that match a text, in their original order."""
        found = bytearray(len(self._patterns))
        lib.redraft_glob_patterns(
            ffi.from_buffer("uint8_t[]", self._joined), ffi.from_buffer("uint32_t[]", self._sizes),
            len(self._patterns), ffi.from_buffer("uint8_t[]", text), len(text),
            ffi.from_buffer("uint8_t[]", found),
        )  # fmt: skip
        return list(compress(self._patterns, found))
