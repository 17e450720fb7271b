"""Encodes replies in RESP2 and RESP3 for command handlers.

Where the two protocols differ, a function has a `proto` argument of 2 or 3.  Error messages are in
`redraft.commands.errors`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import cycle
from typing import Final

from redraft.accel.doubles import double_text
from redraft.accel.words import encode_bulks
from redraft.base.apply_format import Format
from redraft.base.limits import UNCOPIED_BYTES

OK: Final = b"+OK\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
EMPTY_BULK: Final = b"$0\r\n\r\n"
NIL: Final = (b"", b"", b"$-1\r\n", b"_\r\n")
"""The null reply, indexed by RESP version."""
NULL_ARRAY: Final = (b"", b"", b"*-1\r\n", b"_\r\n")
"""The null array reply, indexed by RESP version."""
REFUSED: Final = b"!moved\r\n"
"""The internal reply to a command whose slots the group does not currently serve.

Clients never see it, because the submitting node redirects the command (`server.execution.redirects`).
"""
POSTPONED: Final = b"!later\r\n"
"""The internal reply to a command that was skipped because earlier replies in its batch were too large.

The submitting node resends the command once its client has read those replies.
"""
PLACEHOLDER: Final[Format] = REFUSED[0]
"""The first byte of the internal replies REFUSED and POSTPONED."""


def integer(number: int) -> bytes:
    return b":%d\r\n" % number


def bulk(payload: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(payload), payload)


def simple(text: bytes) -> bytes:
    """Encode a RESP simple string, which must not contain a line break."""
    return b"+%b\r\n" % text


def double(proto: int, number: float, *, shortest: bool = True) -> bytes:
    """Encode a double.  Handlers should use `Context.double`, which respects the semantics version."""
    text = double_text(number, shortest)
    return b"$%d\r\n%b\r\n" % (len(text), text) if proto == 2 else b",%b\r\n" % text


def array_head(count: int) -> bytes:
    """Encode the header of a RESP array with `count` elements."""
    return b"*%d\r\n" % count


def set_head(proto: int, count: int) -> bytes:
    """Encode the header of a RESP3 set, or of the equivalent RESP2 array."""
    return b"%b%d\r\n" % (b"*" if proto == 2 else b"~", count)


def mapping_head(proto: int, count: int) -> bytes:
    """Encode the header of a RESP3 map with `count` pairs, or of the equivalent RESP2 array."""
    return b"*%d\r\n" % (2 * count) if proto == 2 else b"%%%d\r\n" % count


def array(items: Sequence[bytes]) -> bytes:
    """Combine already encoded replies into a RESP array."""
    return b"".join((b"*%d\r\n" % len(items), *items))


def encode_pieces(values: Sequence[bytes], skips: tuple[int, ...] = (0,)) -> list[bytes]:
    """Encode bulk strings as a list of fragments, in which long values are not copied.

    `skips` gives the number of leading bytes to drop from each value, and is applied cyclically.
    """
    if max(map(len, values), default=0) < UNCOPIED_BYTES:
        return [encode_bulks(values, skips)]
    pieces: list[bytes] = []
    short: list[bytes] = []
    for value, skip in zip(values, cycle(skips), strict=False):
        short.append(b"$%d\r\n" % (len(value) - skip))
        if skip or len(value) < UNCOPIED_BYTES:
            short.append(value[skip:])
        else:
            pieces += (b"".join(short), value)
            short.clear()
        short.append(b"\r\n")
    pieces.append(b"".join(short))
    return pieces


def bulk_array(values: Sequence[bytes], skip: int = 0) -> bytes:
    """Encode an array of bulk strings in one pass, dropping the first `skip` bytes of each."""
    return b"*%d\r\n" % len(values) + encode_bulks(values, (skip,))


def bulk_members(proto: int, values: Sequence[bytes], skip: int = 0) -> bytes:
    """Encode bulk strings as a RESP3 set or RESP2 array, dropping the first `skip` bytes of each."""
    return set_head(proto, len(values)) + encode_bulks(values, (skip,))


def bulk_mapping(proto: int, names: Sequence[bytes], values: Sequence[bytes], skip: int = 0) -> bytes:
    """Encode bulk strings as a RESP3 map or flat RESP2 array, dropping `skip` bytes from each name."""
    parts = [b""] * (2 * len(names))
    parts[::2], parts[1::2] = names, values
    return mapping_head(proto, len(names)) + encode_bulks(parts, (skip, 0))


def mapping(proto: int, pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Return a map of replies in RESP3, a flat array in RESP2."""
    parts = [part for pair in pairs for part in pair]
    if proto == 2:
        return array(parts)
    return b"%%%d\r\n%b" % (len(parts) // 2, b"".join(parts))


def help_text(command: bytes, lines: Iterable[bytes]) -> bytes:
    """Build the reply to `<command> HELP`.  `lines` describes every subcommand except HELP.

    Some HELP commands can run in log entries, where all replicas must give the same reply.  Changing their
    text therefore requires a new version in `redraft.commands.semantics`.
    """
    return array([
        simple(b"%b <subcommand> [<arg> [value] [opt] ...]. Subcommands are:" % command),
        *(simple(line) for line in lines),
        simple(b"HELP"),
        simple(b"    Print this help."),
    ])  # fmt: skip
