"""Describes the keys that log entries change, for client tracking and keyspace notifications.

The fields are part of the peer protocol (`redraft.node.transport.keyspace_messages`).
"""

from __future__ import annotations

from typing import Final

import msgspec

KeyEvent = tuple[bytes, bytes]
"""A keyspace event's name, and its key including any database prefix."""

DROPPED: Final = b"dropped"
"""The event that replaces those of a change that is too large to keep.  Its key is their number.

It has no class, so no release publishes it.
"""

Author = tuple[int, int, int, int]
"""Identifies the request behind a change: (origin node, incarnation, batch sequence, position in batch)."""


class KeyChange(msgspec.Struct, array_like=True, gc=False):
    """Some or all of the key changes made by the log entry at `index`."""

    index: int
    keys: list[bytes] | None
    """The changed keys, or None if any key may have changed, as after FLUSHALL."""
    events: list[KeyEvent] = []
    author: Author | None = None
