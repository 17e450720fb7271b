"""A key on its way between a cluster and a file or another server."""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.commands.rdb.payload import FOOTER_BYTES

SHOWN_BYTES_MAX: Final = 100


class KeyRecord(NamedTuple):
    """A key with all that is needed to create it again."""

    database: int
    key: bytes
    expires_at_ms: int | None
    """Unix time."""
    payload: bytes
    """The value as DUMP returns it."""

    @property
    def contents(self) -> bytes:
        """The payload without its version and checksum."""
        return self.payload[:-FOOTER_BYTES]


def quoted(name: bytes) -> str:
    """Return a key or another word of a user for a message: shortened, with escapes for all but ASCII."""
    return repr(name[:SHOWN_BYTES_MAX])[1:] + ("..." if len(name) > SHOWN_BYTES_MAX else "")
