"""Finds the dialer's TLS Finished message, which binds the peer handshake to one TLS connection.

Python returns it as `tls-unique`.  TLS 1.3 doesn't define that binding (RFC 8446 §C.5), so Python may
withdraw it (https://github.com/python/cpython/issues/95341).  Python's message callback then supplies the
same bytes, and peers notice no difference.  The callback is the second choice, because it is private and runs
for every record.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

# These numbers are from RFC 8446 §5.1 and §4.
_HANDSHAKE_RECORD: Final = 22
_FINISHED: Final = 20
_HEADER_BYTES: Final = 4

_noted: Final[WeakKeyDictionary[ssl.SSLObject, bytes]] = WeakKeyDictionary()


def binding_of(tls: ssl.SSLObject) -> bytes | None:
    """Return the binding of a connection whose handshake is complete, or None if Python doesn't reveal it."""
    with suppress(ValueError):
        if binding := tls.get_channel_binding("tls-unique"):
            return binding
    return _noted.get(tls)


def note_bindings(context: ssl.SSLContext) -> None:
    """Make `binding_of` work without `tls-unique` for the context's future connections."""
    context._msg_callback = _note  # type: ignore[attr-defined]


def _note(tls: ssl.SSLObject, direction: str, _version: int, record: int, message: int, data: bytes) -> None:
    if record == _HANDSHAKE_RECORD and message == _FINISHED and (direction == "read") == tls.server_side:
        _noted[tls] = data[_HEADER_BYTES:]
