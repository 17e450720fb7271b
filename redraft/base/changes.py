"""What entries have changed, as tracking clients and keyspace notifications need to know it.

The fields are part of the peer protocol (`redraft.node.transport.keyspace_messages`).
"""

from __future__ import annotations

import msgspec

KeyEvent = tuple[bytes, bytes]
"""The name of an event, and the stored key."""

Author = tuple[int, int, int, int]
"""A request: the origin, incarnation and sequence of its batch, and its position there."""


class KeyChange(msgspec.Struct, array_like=True, gc=False):
    """What the entry with an index has changed, or a part of it."""

    index: int
    keys: list[bytes] | None
    """None: any key, as by FLUSHALL."""
    events: list[KeyEvent] = []
    author: Author | None = None
