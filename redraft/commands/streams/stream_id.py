"""IDs of stream entries: milliseconds and sequence number in 16 bytes that sort like the IDs.

Parsing is as lenient as in Redis, which uses C's `strtoull`.
"""

from __future__ import annotations

import re
import struct
from typing import Final

from redraft.base.apply_format import Format
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.reply import bulk

UINT64_MAX: Final[Format] = 2**64 - 1
ID_BYTES: Final[Format] = 16
MIN_ID: Final = bytes(ID_BYTES)
MAX_ID: Final = b"\xff" * ID_BYTES

INVALID: Final = b"ERR Invalid stream ID specified as stream command argument"

_TEXT_BYTES_MAX: Final[Format] = 127
_SAFE_DIGITS: Final[Format] = 19
_LENIENT: Final = re.compile(rb"[ \t\n\v\f\r]*([+-]?)([0-9]+)")
_ID: Final = struct.Struct(">QQ")

pack = _ID.pack
"""Encodes (milliseconds, sequence number) as a 16-byte stream ID."""

unpack = _ID.unpack
"""Decodes a 16-byte stream ID into (milliseconds, sequence number)."""


def format_id(entry_id: bytes) -> bytes:
    """Format a stream ID as `milliseconds-sequence`."""
    return b"%d-%d" % unpack(entry_id)


def id_reply(entry_id: bytes) -> bytes:
    return bulk(b"%d-%d" % unpack(entry_id))


def next_id(entry_id: bytes) -> bytes | None:
    """Return the successor of a stream ID, or None for the highest possible ID."""
    return (int.from_bytes(entry_id, "big") + 1).to_bytes(ID_BYTES, "big") if entry_id != MAX_ID else None


def previous_id(entry_id: bytes) -> bytes | None:
    """Return the predecessor of a stream ID, or None for 0-0."""
    return (int.from_bytes(entry_id, "big") - 1).to_bytes(ID_BYTES, "big") if entry_id != MIN_ID else None


def signed(number: int) -> int:
    """Return the lowest 64 bits of a number as a signed integer, as Redis stores differences of IDs."""
    return (number + (1 << 63)) % (1 << 64) - (1 << 63)


def parse_if_valid(text: bytes, sequence: int = 0) -> bytes | None:
    """Parse a stream ID, or return None if it is invalid.  `sequence` is the default sequence number."""
    milliseconds, dash, rest = _c_string(text).partition(b"-")
    number = _number(milliseconds)
    if dash:
        found = _number(rest)
        if found is None:
            return None
        sequence = found
    return pack(number, sequence) if number is not None else None


def parse(text: bytes, sequence: int = 0) -> bytes:
    """Parse a stream ID, using `sequence` if it has no sequence number.  Raises CommandError."""
    found = parse_if_valid(text, sequence)
    if found is None:
        raise CommandError(INVALID)
    return found


def parse_new(text: bytes) -> tuple[bytes, bool]:
    """Parse XADD's ID argument, and also return whether its sequence number is explicit, unlike `5-*`."""
    milliseconds, dash, rest = _c_string(text).partition(b"-")
    if dash and rest == b"*":
        return parse(milliseconds), False
    return parse(text), True


def parse_or_end(text: bytes, sequence: int = 0) -> bytes:
    """Parse a stream ID, accepting `-` and `+` for the lowest and highest.  Raises CommandError."""
    if text == b"-":
        return MIN_ID
    return MAX_ID if text == b"+" else parse(text, sequence)


def parse_start(text: bytes) -> bytes:
    """Parse the start of an ID range, which may be exclusive, into an inclusive ID.  Raises CommandError."""
    if len(text) < 2 or text[:1] != b"(":
        return parse_or_end(text)
    start = next_id(parse(text[1:]))
    if start is None:
        raise CommandError(b"ERR invalid start ID for the interval")
    return start


def parse_end(text: bytes) -> bytes:
    """Parse the end of an ID range, which may be exclusive, into an inclusive ID.  Raises CommandError."""
    if len(text) < 2 or text[:1] != b"(":
        return parse_or_end(text, UINT64_MAX)
    end = previous_id(parse(text[1:], UINT64_MAX))
    if end is None:
        raise CommandError(b"ERR invalid end ID for the interval")
    return end


def _c_string(text: bytes) -> bytes:
    """Truncate an ID at its first NUL, as Redis does, or return b"" if it is too long."""
    return text.partition(b"\0")[0] if len(text) <= _TEXT_BYTES_MAX else b""


def _number(text: bytes) -> int | None:
    if len(text) <= _SAFE_DIGITS and text.isdigit():
        return int(text)
    match = _LENIENT.fullmatch(text)
    if match is None or ((number := parse_integer(text)) is not None and number < 0):
        return None
    magnitude = int(match[2])
    if magnitude > UINT64_MAX:
        return None
    return -magnitude % (UINT64_MAX + 1) if match[1] == b"-" else magnitude
