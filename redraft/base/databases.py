"""How the keys of numbered databases (SELECT) are stored: with a prefix, except those of database 0.

    prefix = MARK, the number in the low six bits of two bytes, the CRC16 of all that

The CRC16 of a prefix is 0 and it has no `{`, so a key has the same slot in every database.  Engines,
migrations, locks and WATCH need not know of databases, and MOVE stays within a slot.  The client's node adds
prefixes (`redraft.server.protocol.selected_database`); a handler that replies with a key removes them.
"""

from __future__ import annotations

from binascii import crc_hqx
from functools import cache
from typing import Final

MARK: Final = b"\xffredraft"
PREFIX_BYTES: Final = len(MARK) + 4
DATABASES_MAX: Final = 1 << 12
STANDBY_KEY: Final = b"redraft:standby-position"
"""This key of database 0 says how far a standby is.  Indexes and copies of the data leave it out."""


@cache
def prefix_of(database: int) -> bytes:
    """Return what the keys of a database begin with."""
    if not database:
        return b""
    heads = (MARK + bytes((0x80 | database >> 6, top | database & 0x3F)) for top in (0x80, 0xC0, 0x00))
    prefixes = (head + crc_hqx(head, 0).to_bytes(2) for head in heads)
    return next(prefix for prefix in prefixes if b"{" not in prefix)


def has_prefix(key: bytes) -> bool:
    """Whether a stored key is of another database than 0; clients can't use such a name."""
    return key.startswith(MARK) and len(key) >= PREFIX_BYTES and not crc_hqx(key[:PREFIX_BYTES], 0)


def database_of(key: bytes) -> int:
    """Return the database of a stored key."""
    return (key[len(MARK)] & 0x3F) << 6 | key[len(MARK) + 1] & 0x3F if has_prefix(key) else 0


def name_of(key: bytes) -> bytes:
    """Return a stored key as clients know it."""
    return key[PREFIX_BYTES:] if has_prefix(key) else key


def split_database(words: list[bytes]) -> tuple[int, list[bytes]]:
    """Return the database of a command on all its keys, which has the prefix as last word, and the others."""
    return (database_of(words[-1]), words[:-1]) if has_prefix(words[-1]) else (0, words)
