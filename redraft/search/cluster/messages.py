"""The request that carries a query to one group, and the group's reply.

The request is `REDRAFT SEARCH` with a `GroupRequest`.  The reply is a `GroupReply`, an error line, or REFUSED
if the group's slots differ from the request's.  The order of the fields is part of the wire format.
"""

from __future__ import annotations

import json

from msgspec import Raw, Struct, convert, msgpack, to_builtins

from redraft.search.model.selection import Figures, Found, Selection
from redraft.storage.engine.value_record import NEVER


class GroupRequest(Struct, array_like=True, gc=False):
    """A query for one group.  It includes the index definition, because the receiver's copy may be stale."""

    index_id: int
    definition: Raw
    selection: bytes
    """An encoded `Selection`, or b"" to request the statistics for FT.INFO."""
    slots: list[tuple[int, int]]
    known_index: int
    """A log index that the group had already applied before the query was sent to any group."""
    timeout_ms: float = 0.0
    is_locked: bool = False
    """Whether all keys were locked for the query, which removed the expired ones and stopped expiry."""


class GroupReply(Struct, array_like=True, gc=False):
    """A group's answer to a query.

    If both `found` and `figures` are None, the query conflicted with a cross-group transaction.
    """

    applied_index: int
    found: Found | None = None
    hits: list[Raw] = []
    """The hits of `found`, encoded in batches so that sender and receiver can yield between batches."""
    figures: Figures | None = None
    loaded_bytes: int = 0
    """The estimated memory that the hits occupy once decoded."""
    has_changed: bool = False
    """Whether a document may have changed between the request's `known_index` and the query's instant."""
    time_ms: int = 0
    """The steady time of that instant.  No document that expires later has been removed."""
    expiry_ms: int = NEVER
    """No document of that instant expires before this steady time."""


def encode_selection(selection: Selection) -> bytes:
    """Encode a selection as MessagePack.

    Fall back to the slower JSON, which can escape surrogates, if a word isn't valid UTF-8.
    """
    try:
        return msgpack.encode(selection)
    except UnicodeEncodeError:
        return json.dumps(to_builtins(selection)).encode()


def decode_selection(data: bytes) -> Selection:
    return convert(json.loads(data), Selection) if data[:1] == b"{" else msgpack.decode(data, type=Selection)
