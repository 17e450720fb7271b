"""Takes the changes of all groups (`redraft.node.change_feed`) to this node's subscribers and tracking table.

Every node gets every change, so a notification goes to this node's subscribers only.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from redraft.base.changes import KeyChange, KeyEvent
from redraft.base.databases import database_of, name_of
from redraft.commands.keyspace_events import CLASS_OF
from redraft.transport.node_messages import Published

if TYPE_CHECKING:
    from redraft.server.frontend import FrontEnd

LINGER_MS: Final = 10_000.0
"""How long a node goes on listening after its last tracking client: the next one need not wait."""


class KeyEvents:
    """Implements `redraft.node.change_feed.ChangeListener`."""

    def __init__(self, front: FrontEnd) -> None:
        self._front = front
        self._feed = front.node.change_feed
        self._feed.listener = self
        self._listens_until_ms = math.inf

    def changed(self, change: KeyChange, author: int) -> None:
        """See `ChangeListener.changed`."""
        self._front.tracking.changed(change.keys, author)
        channels = self._front.channels
        if change.events and any(channels.subscribers.values()):
            for channel, message in self._notifications(change.events):
                channels.publish(channel, message)

    def missed(self, keys: list[bytes]) -> None:
        """See `ChangeListener.missed`; no other node knows of these."""
        for channel, message in self._notifications([(b"keymiss", key) for key in keys]):
            self._front.publish(Published(False, channel, message))

    def lost(self) -> None:
        """See `ChangeListener.lost`."""
        self._front.tracking.invalidate_all()

    def _notifications(self, events: list[KeyEvent]) -> Iterator[tuple[bytes, bytes]]:
        config = self._front.config
        for event, key in events:
            if CLASS_OF.get(event, "?") in config.entry_settings.event_classes:
                database, name = database_of(key), name_of(key)
                if "K" in config.notify_keyspace_events:
                    yield b"__keyspace@%d__:%b" % (database, name), event
                if "E" in config.notify_keyspace_events:
                    yield b"__keyevent@%d__:%b" % (database, event), name

    def keep_listening(self) -> None:
        """A client tracks keys."""
        self._listens_until_ms = self._front.now_ms + LINGER_MS
        self._feed.set_tracking(on=True)

    def tick(self, now_ms: float) -> None:
        """Stop listening when nobody has tracked keys for a while."""
        if self._front.tracking.clients:
            self._listens_until_ms = now_ms + LINGER_MS
            self._front.tracking.tick(now_ms)
        elif now_ms > self._listens_until_ms:
            self._listens_until_ms = math.inf
            self._feed.set_tracking(on=False)
