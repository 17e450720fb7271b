"""The forms in which keys are transferred between a cluster and a file or another server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from redraft.commands.rdb.payload import FOOTER_BYTES, FormatError, PayloadReader
from redraft.tools.client import Command

SHOWN_BYTES_MAX: Final = 100
_COMPRESSED_STRING: Final = b"\0\xc3"
"""A payload that begins like this continues with a string's compressed and full lengths."""


class KeyRecord(NamedTuple):
    """A key with everything needed to recreate it."""

    database: int
    key: bytes
    expires_at_ms: int | None
    """The key's expiry time in Unix milliseconds, or None if it has no TTL."""
    payload: bytes
    """The value as DUMP returns it."""

    @property
    def contents(self) -> bytes:
        """The DUMP payload without its trailing version and checksum."""
        return self.payload[:-FOOTER_BYTES]

    @property
    def size(self) -> int:
        """The bytes that loading the key holds.  Unlike a collection, a string is decompressed whole."""
        size = len(self.key) + len(self.payload)
        if self.payload.startswith(_COMPRESSED_STRING):
            reader = PayloadReader(self.payload)
            reader.offset = len(_COMPRESSED_STRING)
            with suppress(FormatError):  # The load reports the damage, with the key's name.
                reader.length()
                size += reader.length()
        return size


class EncodedKeys(NamedTuple):
    """Small keys of one database, as the encoded requests that create each (`redraft.accel.loading`)."""

    database: int
    requests: list[bytes]

    @property
    def size(self) -> int:
        return sum(map(len, self.requests))


class KeyCommands(NamedTuple):
    """A collection, as a function that yields the commands that create it."""

    database: int
    key: bytes
    size: int
    commands: Callable[[], Iterator[Command]]
    is_lazy: bool
    """Whether `commands` reads the key's source.  It is then valid only until that yields another key."""


Loadable = KeyRecord | EncodedKeys | KeyCommands


def key_count(keys: Loadable) -> int:
    return len(keys.requests) if isinstance(keys, EncodedKeys) else 1


def quoted(name: bytes) -> str:
    """Quote a key or other user data for a message, truncating it and escaping non-ASCII bytes."""
    return repr(name[:SHOWN_BYTES_MAX])[1:] + ("..." if len(name) > SHOWN_BYTES_MAX else "")
