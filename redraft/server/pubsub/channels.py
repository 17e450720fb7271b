"""The subscriptions of one node's clients, and how messages reach them.

There are three kinds: channels, patterns of channels, and shard channels (SSUBSCRIBE), which are apart from
the others.  A message goes to everybody who is subscribed at that moment, channels before patterns, each in
the order of subscribing.  Nobody is waited for, and nothing is kept.

Always true: a name is here exactly as long as it has subscribers.

Must not know: connections, slots, other nodes.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from enum import IntEnum
from typing import Protocol

from redraft.accel.glob import Patterns, matching_texts
from redraft.base.resp import encode_request
from redraft.commands.reply import bulk

BATCHED_SUBSCRIPTIONS_MAX = 16
"""With more, it is cheaper to encode each message once than all messages for each subscriber."""
KEY_EVENTS_PREFIX = b"__key"
"""How the channels of keyspace notifications begin."""


class ChannelKind(IntEnum):
    """What a subscription's name is.  The numbers are sent to peers."""

    CHANNEL = 1
    PATTERN = 2
    SHARD = 3


_HEADS = b"|".join(KEY_EVENTS_PREFIX[:length] for length in range(len(KEY_EVENTS_PREFIX)))
_FOR_KEY_EVENTS = {
    ChannelKind.CHANNEL: re.compile(KEY_EVENTS_PREFIX),
    ChannelKind.PATTERN: re.compile(rb"%b|(?:%b)[*?[\\]" % (KEY_EVENTS_PREFIX, _HEADS)),
}
"""Notifications may reach a name with the prefix, and a pattern with a wildcard after a part of it."""


class Subscriber(Protocol):
    """A receiver of messages, in RESP `proto`."""

    proto: int

    def push(self, data: bytes) -> None:
        """Take an encoded message; must not subscribe or unsubscribe in this call."""
        ...


Subscribers = dict[Subscriber, None]
"""In the order of subscribing."""
Counts = defaultdict[ChannelKind, dict[bytes, int]]
"""Numbers of subscribers by kind and name; a kind without names is absent."""


class Channels:
    """All subscriptions of a node: `subscribers` by kind and name."""

    def __init__(self) -> None:
        self.changed: Counts = defaultdict(dict)
        """The counts that have changed; the owner empties it."""
        self.subscribers: dict[ChannelKind, dict[bytes, Subscribers]] = {kind: {} for kind in ChannelKind}
        self.wants_key_events: Callable[[bool], None] = lambda _wants: None
        """Called when the first name comes that keyspace notifications may reach, and when the last goes."""
        self._subscriptions = self._for_key_events = 0
        self._patterns: Patterns | None = None
        """All patterns; None after a change, until the next message."""

    def add(self, kind: ChannelKind, names: Collection[bytes], subscriber: Subscriber) -> None:
        """Subscribe to distinct names; there must be no such subscriptions yet."""
        by_name, changed = self.subscribers[kind], {}
        for name in names:
            subscribers = by_name.setdefault(name, {})
            subscribers[subscriber] = None
            changed[name] = len(subscribers)
        self._note_change(kind, changed, 1)

    def remove(self, kind: ChannelKind, names: Collection[bytes], subscriber: Subscriber) -> None:
        """Unsubscribe from distinct names; there must be such subscriptions."""
        by_name, changed = self.subscribers[kind], {}
        for name in names:
            subscribers = by_name[name]
            del subscribers[subscriber]
            changed[name] = len(subscribers)
            if not subscribers:
                del by_name[name]
        self._note_change(kind, changed, -1)

    def _note_change(self, kind: ChannelKind, names: dict[bytes, int], change: int) -> None:
        if not names:
            return
        self._subscriptions += change * len(names)
        self.changed[kind].update(names)
        if kind is ChannelKind.PATTERN:
            self._patterns = None
        if kind in _FOR_KEY_EVENTS:
            wanted = self._for_key_events > 0
            self._for_key_events += change * len(list(filter(_FOR_KEY_EVENTS[kind].match, names)))
            if wanted != (self._for_key_events > 0):
                self.wants_key_events(not wanted)

    def count(self, kind: ChannelKind, name: bytes) -> int:
        """Return how many subscribers a name has."""
        return len(self.subscribers[kind].get(name, ()))

    def publish(self, channel: bytes, message: bytes) -> int:
        """Send a message to the subscribers of a channel and of matching patterns; return how many."""
        subscribers = self.subscribers[ChannelKind.CHANNEL].get(channel)
        count = _send(subscribers, (b"message", channel, message))
        by_pattern = self.subscribers[ChannelKind.PATTERN]
        if by_pattern:
            for pattern in self._matching(channel):
                count += _send(by_pattern[pattern], (b"pmessage", pattern, channel, message))
        return count

    def publish_many(self, messages: Sequence[tuple[bytes, bytes]]) -> None:
        """Publish (channel, message) pairs in order, faster than one by one."""
        by_name, by_pattern = self.subscribers[ChannelKind.CHANNEL], self.subscribers[ChannelKind.PATTERN]
        if len(by_pattern) >= len(messages) or self._subscriptions > BATCHED_SUBSCRIPTIONS_MAX:
            for channel, message in messages:
                self.publish(channel, message)
            return
        channels = list(dict(messages))
        heads: defaultdict[Subscriber, list[tuple[bytes, list[bytes]]]] = defaultdict(list)
        for channel in filter(by_name.__contains__, channels):
            for subscriber in by_name[channel]:
                heads[subscriber].append((b"3\r\n" + bulk(b"message"), [channel]))
        for pattern, subscribers in by_pattern.items():
            if matching := matching_texts(pattern, channels):
                for subscriber in subscribers:
                    heads[subscriber].append((b"4\r\n" + bulk(b"pmessage") + bulk(pattern), matching))
        for subscriber, own in heads.items():
            subscriber.push(_encode_many(messages, own, subscriber.proto))

    def count_receivers(self, channel: bytes, *, shard: bool) -> int:
        """Return how many would get a message now."""
        return sum(self.count(*name) for name in self.names_for(channel, shard=shard))

    def names_for(self, channel: bytes, *, shard: bool) -> list[tuple[ChannelKind, bytes]]:
        """Return the names by which a message may be received."""
        if shard:
            return [(ChannelKind.SHARD, channel)]
        return [
            (ChannelKind.CHANNEL, channel),
            *((ChannelKind.PATTERN, each) for each in self._matching(channel)),
        ]

    def _matching(self, channel: bytes) -> Iterable[bytes]:
        if self._patterns is None:
            self._patterns = Patterns(self.subscribers[ChannelKind.PATTERN])
        return self._patterns.matching(channel)

    def publish_shard(self, channel: bytes, message: bytes) -> int:
        """Send a message to the subscribers of a shard channel; return how many."""
        subscribers = self.subscribers[ChannelKind.SHARD].get(channel)
        return _send(subscribers, (b"smessage", channel, message))


def _send(subscribers: Subscribers | None, words: tuple[bytes, ...]) -> int:
    if not subscribers:
        return 0
    encoded: dict[int, bytes] = {}
    for subscriber in subscribers:
        proto = subscriber.proto
        if proto not in encoded:
            encoded[proto] = (b">" if proto == 3 else b"*") + encode_request(words)[1:]
        subscriber.push(encoded[proto])
    return len(subscribers)


def _encode_many(
    messages: Sequence[tuple[bytes, bytes]], heads: list[tuple[bytes, list[bytes]]], proto: int
) -> bytes:
    """`heads` has, for each subscription, how its messages begin and its channels."""
    by_channel: dict[bytes, tuple[bytes, ...]] = {}
    for head, channels in heads:
        own = ((b">" if proto == 3 else b"*") + head,)
        by_channel |= {channel: by_channel.get(channel, ()) + own for channel in channels}
    return b"".join(
        [
            b"%b$%d\r\n%b\r\n$%d\r\n%b\r\n" % (head, len(channel), channel, len(message), message)
            for channel, message in messages
            for head in by_channel.get(channel, ())
        ]
    )
