"""Turns the key changes of all groups (`node.keys.change_feed`) into notifications and invalidations.

Every node with a subscriber to notifications receives every change, so each node notifies only its own
subscribers.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from redraft.base.changes import KeyChange, KeyEvent
from redraft.base.databases import MARK, database_of, name_of
from redraft.commands.generic.data_types import CLASS_OF
from redraft.node.node_api import NodeApi
from redraft.node.transport.node_messages import Published
from redraft.server.pubsub.channels import Channels
from redraft.server.pubsub.tracking import TrackingTable

LINGER_MS: Final = 10_000.0
"""How long a node follows key changes after its last tracking client leaves, so the next needn't wait."""


class KeyEvents:
    """The front end's `redraft.node.keys.change_feed.ChangeListener`."""

    def __init__(
        self,
        node: NodeApi,
        channels: Channels,
        tracking: TrackingTable,
        publish: Callable[[Published], object],
    ) -> None:
        self._node, self._channels, self._tracking, self._publish = node, channels, tracking, publish
        self._feed = node.change_feed
        self._feed.listener = self
        channels.wants_key_events = self._feed.set_subscribed
        self._listens_until_ms = math.inf

    def changed(self, change: KeyChange, author: int) -> None:
        """Invalidate the keys of a change, and publish its events."""
        self._tracking.changed(change.keys, author)
        channels = self._channels
        if change.events and any(channels.subscribers.values()):
            channels.publish_many(self._notifications(change.events))

    def missed(self, keys: list[bytes]) -> None:
        """Publish keymiss events to all nodes, because only this node knows about the reads."""
        for channel, message in self._notifications([(b"keymiss", key) for key in keys]):
            self._publish(Published(False, channel, message))

    def lost(self) -> None:
        """Invalidate all tracked keys, because the node may have missed some changes."""
        self._tracking.invalidate_all()

    def _notifications(self, events: list[KeyEvent]) -> list[tuple[bytes, bytes]]:
        config, found = self._node.config, []
        classes, letters = config.entry_settings.event_classes, config.notify_keyspace_events
        by_key, by_event = "K" in letters, "E" in letters
        for event, key in events:
            if CLASS_OF.get(event, "?") in classes:
                database, name = (database_of(key), name_of(key)) if key.startswith(MARK) else (0, key)
                if by_key:
                    found.append((b"__keyspace@%d__:%b" % (database, name), event))
                if by_event:
                    found.append((b"__keyevent@%d__:%b" % (database, event), name))
        return found

    def keep_listening(self) -> None:
        """Start following key changes for CLIENT TRACKING, and continue for at least LINGER_MS."""
        self._listens_until_ms = self._node.now_ms() + LINGER_MS
        self._feed.set_tracking(on=True)

    def review_tracking(self) -> None:
        """Enforce the tracking table's limits, and stop following changes after LINGER_MS without clients."""
        now_ms = self._node.now_ms()
        if self._tracking.clients:
            self._listens_until_ms = now_ms + LINGER_MS
            self._tracking.trim()
            self._tracking.send_overdue(now_ms)
        elif now_ms > self._listens_until_ms:
            self._listens_until_ms = math.inf
            self._feed.set_tracking(on=False)
