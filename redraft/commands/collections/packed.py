"""Reads and builds packed collections, which keep all their members in the key's record.

The format is defined in `storage.engine.value_record`.  A command on one member searches the record's body
(`redraft.accel.packed_search`) and copies it with one entry changed.  No other entry is decoded, so the cost
hardly depends on the number of members.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.accel.packed_search import ENTRIES_AT, entry_offset
from redraft.accel.words import split_packed
from redraft.base.apply_format import PACKED_MEMBERS_MAX, PACKED_STRING_BYTES_MAX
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
"""Maps each data type to the record body of an empty packed collection."""


LENGTHS: Final = tuple(bytes((length,)) for length in range(256))
"""The one-byte length prefixes of packed strings, indexed by length."""


def may_pack(members: int, longest: int) -> bool:
    """Return whether a collection with this member count and longest string fits in one record."""
    return members <= PACKED_MEMBERS_MAX and longest <= PACKED_STRING_BYTES_MAX


def pack_strings(strings: Iterable[bytes]) -> bytes:
    """Concatenate strings, each prefixed with a length byte."""
    return b"".join([LENGTHS[len(string)] + string for string in strings])


def string_at(body: bytes, at: int) -> bytes:
    """Return the length-prefixed string at an offset."""
    return body[at + 1 : at + 1 + body[at]]


def unpack_strings(body: bytes, index: int, count: int) -> list[bytes]:
    """Decode `count` strings of a packed body, starting at entry `index`."""
    return split_packed(body, entry_offset(body, index) if index else ENTRIES_AT, count, 0, b"")
