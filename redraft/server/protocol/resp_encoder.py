"""Encodes Python values as RESP2 or RESP3, for the replies to local commands.

    None -> nil · int -> integer · bytes, str -> bulk · Status -> simple string · Text -> verbatim text
    list, tuple -> array · Members -> set · Push -> push · dict -> map · bool -> boolean
    Encoded -> its bytes as they are

In RESP2, sets, pushes and maps become flat arrays, verbatim text becomes a bulk string, and booleans become 0
or 1.  Error replies are in `redraft.commands.errors`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias, Union

from msgspec import Struct


class Status(str):
    """A string that is encoded as a RESP simple string.  It must be a single line."""

    __slots__ = ()


class Text(str):
    """Human-readable text, which RESP3 encodes as a verbatim string."""

    __slots__ = ()


class Members(list["Value"]):
    """A list that RESP3 encodes as a set, in the order given."""


class Push(tuple["Value", ...]):
    """A tuple that RESP3 encodes as an out-of-band push message."""

    __slots__ = ()


class Encoded(Struct, frozen=True):
    """A reply that is already encoded in the receiving client's RESP version."""

    data: bytes


Value: TypeAlias = Union[
    bool,
    int,
    bytes,
    str,
    Encoded,
    "Sequence[Value]",
    "Mapping[Any, Value]",
    None,
]

OK = Status("OK")


def encode(value: Value, proto: int) -> bytes:
    """Return the reply's bytes in RESP `proto` (2 or 3)."""
    if type(value) is int:
        return b":%d\r\n" % value
    if type(value) is Encoded:
        return value.data
    out: list[bytes] = []
    _encode(value, proto, out)
    return b"".join(out)


def _encode(value: Value, proto: int, out: list[bytes]) -> None:
    if value is None:
        out.append(b"_\r\n" if proto == 3 else b"$-1\r\n")
    elif isinstance(value, Status):
        out.append(b"+%b\r\n" % value.encode())
    elif isinstance(value, str | bytes):
        data = value.encode("utf-8", "surrogateescape") if isinstance(value, str) else value
        if proto == 3 and isinstance(value, Text):
            out.append(b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data))
        else:
            out.append(b"$%d\r\n%b\r\n" % (len(data), data))
    elif isinstance(value, bool):
        out.append((b"#t\r\n" if value else b"#f\r\n") if proto == 3 else b":%d\r\n" % value)
    elif isinstance(value, int):
        out.append(b":%d\r\n" % value)
    elif isinstance(value, Encoded):
        out.append(value.data)
    elif isinstance(value, Mapping):
        out.append(b"%%%d\r\n" % len(value) if proto == 3 else b"*%d\r\n" % (2 * len(value)))
        for key, item in value.items():
            _encode(key, proto, out)
            _encode(item, proto, out)
    else:
        sign = b"*"
        if proto == 3:
            sign = b"~" if isinstance(value, Members) else b">" if isinstance(value, Push) else b"*"
        out.append(b"%b%d\r\n" % (sign, len(value)))
        for item in value:
            _encode(item, proto, out)
