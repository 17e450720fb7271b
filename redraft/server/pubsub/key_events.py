"""Turns the key changes of all groups (`node.keys.change_feed`) into notifications and invalidations.

Every node with a subscriber to notifications receives every change, so each node notifies only its own
subscribers.  After a gap it disconnects them, since that is the only way in which Redis loses their events.

A cluster port publishes only the events of the groups that it serves, so that a client which subscribes at
every master gets each once.  Nodes learn of a new master at different times, so a port disconnects its
subscribers when it stops serving a group, or begins to serve one whose events it has just skipped.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from redraft.accel.glob import matching_texts
from redraft.accel.scan import key_slot
from redraft.base.changes import KeyChange, KeyEvent
from redraft.base.databases import MARK, database_of, name_of
from redraft.commands.generic.data_types import CLASS_OF
from redraft.node.keys.change_feed import KEPT_MS
from redraft.node.node_api import NodeApi
from redraft.node.transport.node_messages import Published
from redraft.replica.request import Authorship
from redraft.server.ports.client_ports import Port
from redraft.server.pubsub.channels import KEY_EVENTS_PREFIX, ChannelKind, Channels, Subscriber
from redraft.server.pubsub.tracking import TrackingTable

LINGER_MS: Final = 10_000.0
"""How long a node follows key changes after its last tracking client leaves, so the next needn't wait."""
EXAMINED_BYTES_MAX: Final = 256
"""A longer pattern that starts like a channel of notifications is assumed to match one."""


class KeyEvents:
    """The front end's `redraft.node.keys.change_feed.ChangeListener`."""

    def __init__(
        self,
        node: NodeApi,
        channels: Channels,
        tracking: TrackingTable,
        ports: Sequence[Port],
        *,
        refresh_ports: Callable[[], None],
        publish: Callable[[Published], object],
        disconnect: Callable[[Iterable[Subscriber], str], None],
        when_peers_know: Callable[[Callable[[], None]], None],
    ) -> None:
        self._refresh_ports, self._disconnect = refresh_ports, disconnect
        self._served = {port: frozenset(port.scope()) for port in ports if port.cluster_enabled}
        self._event_ms: dict[int, float] = {}
        """Maps each group to the time of its last event that found any subscribers."""
        self._node, self._channels, self._tracking, self._publish = node, channels, tracking, publish
        self._feed = node.change_feed
        self._feed.listener = self
        self._feed.on_gap = self._on_gap
        channels.wants_key_events = self._set_subscribed
        self._when_peers_know = when_peers_know
        self._listens_until_ms = math.inf
        self._unconfirmed = 0

    def _set_subscribed(self, is_subscribed: bool) -> None:
        """Ask for all events or stop asking.  Until the peers answer, gaps are from before the request."""
        self._feed.set_subscribed(is_subscribed)
        if is_subscribed:
            self._unconfirmed += 1
            self._when_peers_know(self._confirm)

    def _confirm(self) -> None:
        self._unconfirmed -= 1

    def _on_gap(self) -> None:
        if not self._unconfirmed:
            self._disconnect(self._subscribers(), "this node has missed keyspace events")

    def follow_masters(self) -> None:
        """Disconnect the subscribers of the cluster ports that may get an event twice, or not at all."""
        since_ms = self._node.now_ms() - KEPT_MS
        for port, before in self._served.items():
            served = self._served[port] = frozenset(port.scope())
            has_skipped = any(self._event_ms.get(group, -math.inf) > since_ms for group in served - before)
            if has_skipped or not port.leaders.groups.keys().isdisjoint(before - served):
                own = [each for each in self._subscribers() if each.port is port]
                self._disconnect(own, f"the {port.name} port serves the keyspace events of other slots now")

    def _subscribers(self) -> list[Subscriber]:
        config = self._node.config
        if not config.entry_settings.event_classes:
            return []
        starts = [
            start
            for letter, start in (("K", b"__keyspace@"), ("E", b"__keyevent@"))
            if letter in config.notify_keyspace_events
        ]
        return [
            subscriber
            for kind in (ChannelKind.CHANNEL, ChannelKind.PATTERN)
            for name in self._channels.for_key_events(kind)
            if name.startswith(tuple(starts))
            or (kind is ChannelKind.PATTERN and _may_start_with(name, starts))
            for subscriber in self._channels.subscribers[kind][name]
        ]

    def changed(self, group: int, change: KeyChange, author: Authorship) -> None:
        """Invalidate the keys of a change, and publish its events."""
        self._tracking.changed(change.keys, author)
        channels = self._channels
        if change.events and any(channels.subscribers.values()):
            self._refresh_ports()
            self._event_ms[group] = self._node.now_ms()
            channels.publish_many(self._notifications(change.events), self._ports_without(group))

    def _ports_without(self, group: int) -> list[Port]:
        return [port for port, served in self._served.items() if group not in served]

    def ports_skipping(self, message: Published) -> list[Port]:
        """Return the ports that must not deliver a message, if it is an event from `missed`."""
        kind, _, rest = message.channel.partition(b"__:")
        event, key = (message.message, rest) if kind.startswith(b"__keyspace@") else (rest, message.message)
        if event != b"keymiss" or not kind.startswith(KEY_EVENTS_PREFIX):
            return []
        return self._ports_without(self._node.group_of_slot[key_slot(key)])

    def missed(self, keys: list[bytes]) -> None:
        """Publish keymiss events to all nodes, because only this node knows about the reads."""
        for channel, message in self._notifications([(b"keymiss", key) for key in keys]):
            self._publish(Published(False, channel, message))

    def lost(self) -> None:
        """Invalidate all tracked keys, because the node may have missed some changes."""
        self._tracking.doubt_all()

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


def _may_start_with(pattern: bytes, starts: list[bytes]) -> bool:
    """Return whether a pattern can match a channel that has one of these prefixes."""
    return len(pattern) > EXAMINED_BYTES_MAX or any(
        matching_texts(pattern[: end + 1], starts) for end in range(len(pattern))
    )
