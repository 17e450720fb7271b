"""The request that takes a query to one group, and the group's reply.

The request is `REDRAFT SEARCH` with a `GroupRequest`.  The reply is a `GroupReply`, an error line, or
REFUSED if the group has other slots.  The order of the attributes is a wire format.
"""

from __future__ import annotations

import json

from msgspec import Raw, Struct, convert, msgpack, to_builtins

from redraft.search.model.selection import Figures, Found, Selection


class GroupRequest(Struct, array_like=True, gc=False):
    """A request brings its definition along, because the receiver's replica of the topology may lag."""

    index_id: int
    definition: Raw
    selection: bytes
    """This is an encoded `Selection`, or empty to ask for the figures."""
    slots: list[tuple[int, int]]
    known_index: int
    """The group had applied this entry before any group was asked."""
    timeout_ms: float = 0.0


class GroupReply(Struct, array_like=True, gc=False):
    """A reply without `found` or `figures` reports a conflict with a transaction over several groups."""

    applied_index: int
    found: Found | None = None
    hits: list[Raw] = []
    """The hits of `found` travel in several lists, so that both nodes can pause between them."""
    figures: Figures | None = None
    loaded_bytes: int = 0
    """The hits take about this much memory when they are decoded."""


def encode_selection(selection: Selection) -> bytes:
    """Return MessagePack, or the slower JSON if a word is not UTF-8, which only JSON can escape."""
    try:
        return msgpack.encode(selection)
    except UnicodeEncodeError:
        return json.dumps(to_builtins(selection)).encode()


def decode_selection(data: bytes) -> Selection:
    """Read what `encode_selection` has returned."""
    return convert(json.loads(data), Selection) if data[:1] == b"{" else msgpack.decode(data, type=Selection)
