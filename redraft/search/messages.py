"""The request that takes a query to one group, and the group's reply.

The request is `REDRAFT SEARCH` with a `GroupRequest`.  The reply is an error line or a `GroupReply`.  Both
are in MessagePack, and the order of their attributes is a wire format.
"""

from __future__ import annotations

from msgspec import Raw, Struct

from redraft.search.selection import Figures, Found


class GroupRequest(Struct, array_like=True, gc=False):
    """A request brings its definition along, because the receiver's replica of the topology may lag."""

    index_id: int
    definition: Raw
    selection: bytes
    """This is an encoded `Selection`, or empty to ask for the figures."""
    slots: list[tuple[int, int]]
    known_index: int
    """The group had applied this entry before any group was asked."""
    timeout_ms: float


class GroupReply(Struct, array_like=True, gc=False):
    """A reply without `found` or `figures` reports a conflict with a transaction over several groups."""

    applied_index: int
    found: Found | None = None
    hits: list[Raw] = []
    """The hits of `found` travel in several lists, so that both nodes can pause between them."""
    figures: Figures | None = None
