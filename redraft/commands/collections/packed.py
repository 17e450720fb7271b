"""Reads and builds the bodies of packed collections, whose format is in `storage.engine.value_record`.

A command on one member searches the body (`redraft.accel.packed_search`) and copies it with one entry
changed.  It decodes no other entry, so its cost hardly depends on their number.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.accel.packed_search import entry_offset
from redraft.storage.engine.value_record import (
    HASH,
    LIST,
    PACKED_HASH,
    PACKED_INTEGERS,
    PACKED_LIST,
    PACKED_ZSET,
    SET,
    ZSET,
    packed_header,
)

EMPTY_BODIES: Final = {
    HASH: packed_header(PACKED_HASH, 0),
    LIST: packed_header(PACKED_LIST, 0),
    SET: packed_header(PACKED_INTEGERS, 0),
    ZSET: packed_header(PACKED_ZSET, 0),
}
"""What a new collection begins as, by type."""

PACKED_MEMBERS_MAX: Final = 4096
PACKED_STRING_BYTES_MAX: Final = 255
"""Beyond these a collection is not packed, whatever encoding the settings give it."""

LENGTHS: Final = tuple(bytes((length,)) for length in range(256))
"""The byte that precedes a string, by its length."""


def may_pack(members: int, longest: int) -> bool:
    """Whether a collection of this size, and with this longest string, fits into one record."""
    return members <= PACKED_MEMBERS_MAX and longest <= PACKED_STRING_BYTES_MAX


def pack_strings(strings: Iterable[bytes]) -> bytes:
    """Return strings, each after its length."""
    return b"".join([LENGTHS[len(string)] + string for string in strings])


def string_at(body: bytes, at: int) -> bytes:
    """Return the string whose length is at an offset."""
    return body[at + 1 : at + 1 + body[at]]


def unpack_strings(body: bytes, index: int, count: int) -> list[bytes]:
    """Return `count` strings, from the entry with an index on."""
    at = entry_offset(body, index)
    strings = []
    for _ in range(count):
        begin = at + 1
        at = begin + body[at]
        strings.append(body[begin:at])
    return strings
