"""Replies in RESP2 and RESP3, Redis's protocol, as the handlers of commands write them.

Functions that take `proto` (2 or 3) differ between the two.  Errors are in `redraft.commands.errors`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import cycle
from typing import Final

from redraft.accel.doubles import double_text
from redraft.accel.words import encode_bulks
from redraft.base.limits import UNCOPIED_BYTES

OK: Final = b"+OK\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
EMPTY_BULK: Final = b"$0\r\n\r\n"
NIL: Final = (b"", b"", b"$-1\r\n", b"_\r\n")
"""A missing value, by protocol."""
NULL_ARRAY: Final = (b"", b"", b"*-1\r\n", b"_\r\n")
"""A missing array, by protocol."""
REFUSED: Final = b"!moved\r\n"
"""In place of a reply: the group has refused the command, as it does not serve its slots now.

Clients never get it; the node that submitted the command redirects it (`redraft.server.execution.redirects`).
"""
POSTPONED: Final = b"!later\r\n"
"""In place of a reply: not executed yet, as the replies before it are large (`Context.reply_bytes_left`).

The node that submitted the command submits it again when its client has read those.
"""
PLACEHOLDER: Final = REFUSED[0]
"""The first byte of both."""


def integer(number: int) -> bytes:
    """Return an integer."""
    return b":%d\r\n" % number


def bulk(payload: bytes) -> bytes:
    """Return a bulk string."""
    return b"$%d\r\n%b\r\n" % (len(payload), payload)


def simple(text: bytes) -> bytes:
    """Return a simple string, which is one line."""
    return b"+%b\r\n" % text


def double(proto: int, number: float, *, shortest: bool = True) -> bytes:
    """Return a double; handlers use `Context.double`, which knows the semantics version."""
    text = double_text(number, shortest)
    return b"$%d\r\n%b\r\n" % (len(text), text) if proto == 2 else b",%b\r\n" % text


def array_head(count: int) -> bytes:
    """Return what precedes the items of an array."""
    return b"*%d\r\n" % count


def set_head(proto: int, count: int) -> bytes:
    """Return what precedes the items of a set."""
    return b"%b%d\r\n" % (b"*" if proto == 2 else b"~", count)


def mapping_head(proto: int, count: int) -> bytes:
    """Return what precedes the names and values of a map."""
    return b"*%d\r\n" % (2 * count) if proto == 2 else b"%%%d\r\n" % count


def array(items: Sequence[bytes]) -> bytes:
    """Return an array of replies."""
    return b"".join((b"*%d\r\n" % len(items), *items))


def encode_pieces(values: Sequence[bytes], skips: tuple[int, ...] = (0,)) -> list[bytes]:
    """Return what `encode_bulks` does, without copying long values: they are pieces of their own."""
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


def encode_scored(
    members: Sequence[bytes], scores: Sequence[float], skip: int, proto: int, shortest: bool, /
) -> bytes:
    """Return the members without their first `skip` bytes, each followed by its score.

    These are bulk strings in RESP2, and arrays of a bulk string and a double in RESP3.
    """
    parts = []
    for member, score in zip(members, scores, strict=True):
        name, text = member[skip:], double_text(score, shortest)
        if proto == 3:
            parts.append(b"*2\r\n$%d\r\n%b\r\n,%b\r\n" % (len(name), name, text))
        else:
            parts.append(b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(text), text))
    return b"".join(parts)


def bulk_array(values: Sequence[bytes], skip: int = 0) -> bytes:
    """Return an array of bulk strings, faster than `array` of `bulk`; the first `skip` bytes are left out."""
    return b"*%d\r\n" % len(values) + encode_bulks(values, (skip,))


def bulk_members(proto: int, values: Sequence[bytes], skip: int = 0) -> bytes:
    """Return a set of bulk strings in RESP3, an array in RESP2; the first `skip` bytes are left out."""
    return set_head(proto, len(values)) + encode_bulks(values, (skip,))


def bulk_mapping(proto: int, names: Sequence[bytes], values: Sequence[bytes], skip: int = 0) -> bytes:
    """Return a map of bulk strings in RESP3, a flat array in RESP2; `skip` bytes of names are left out."""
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
    """Return the reply to `<command> HELP`; `lines` describe all subcommands but HELP itself.

    Groups execute some of these commands, possibly in entries, where all replicas must give the same reply.
    So a changed text needs a new version in `redraft.commands.semantics`.
    """
    return array([
        simple(b"%b <subcommand> [<arg> [value] [opt] ...]. Subcommands are:" % command),
        *(simple(line) for line in lines),
        simple(b"HELP"),
        simple(b"    Print this help."),
    ])  # fmt: skip
