"""The form in which a key is transferred between a cluster and a file or another server."""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.commands.rdb.payload import FOOTER_BYTES

SHOWN_BYTES_MAX: Final = 100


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


def quoted(name: bytes) -> str:
    """Quote a key or other user data for a message, truncating it and escaping non-ASCII bytes."""
    return repr(name[:SHOWN_BYTES_MAX])[1:] + ("..." if len(name) > SHOWN_BYTES_MAX else "")
