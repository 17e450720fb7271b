"""Keeps the subscriptions of this node's clients, and delivers messages to them.

There are three kinds of subscriptions: channels, patterns, and shard channels (SSUBSCRIBE), which have their
own namespace.  A message goes to all current subscribers: first to those of the channel, and then to those of
patterns, each in order of subscription.  Publishing never waits and stores nothing.

Invariant: a name is in the table exactly as long as it has subscribers.

This module knows nothing about connections, slots or other nodes.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Protocol

from redraft.accel.glob import Patterns, matching_texts
from redraft.base.resp import encode_request
from redraft.commands.reply import bulk
from redraft.node.transport.node_messages import Topic

BATCHED_SUBSCRIPTIONS_MAX = 16
"""The most subscriptions for which `publish_many` encodes a batch separately for each subscriber.

With more subscriptions, it is cheaper to encode each message once.
"""
KEY_EVENTS_PREFIX = b"__key"
"""The common prefix of the channels for keyspace notifications."""
_OWN_PREFIXES = (KEY_EVENTS_PREFIX, b"__redis__:")
"""The prefixes of the channels on which the server itself publishes."""


class ChannelKind(IntEnum):
    """The kind of a subscription.  The numeric values are part of the peer protocol."""

    CHANNEL = 1
    PATTERN = 2
    SHARD = 3


_HEADS = b"|".join(KEY_EVENTS_PREFIX[:length] for length in range(len(KEY_EVENTS_PREFIX)))
_FOR_KEY_EVENTS = {
    ChannelKind.CHANNEL: re.compile(KEY_EVENTS_PREFIX),
    ChannelKind.PATTERN: re.compile(rb"%b|(?:%b)[*?[\\]" % (KEY_EVENTS_PREFIX, _HEADS)),
}
"""Regular expressions for the subscriptions that keyspace notifications might reach.

These are names that start with `__key`, and patterns that have a wildcard within that prefix.
"""
_DATABASE = re.compile(rb"__key(?:space|event)@(\d{1,9})__:")


class Subscriber(Protocol):
    """A receiver of pub/sub messages.  `proto` is its RESP version."""

    proto: int
    visible_databases: frozenset[int] | None
    """The databases whose keyspace notifications the subscriber may receive, or None for all."""

    @property
    def port(self) -> object: ...

    def push(self, data: bytes) -> None:
        """Deliver an encoded message.  The implementation must not subscribe or unsubscribe."""
        ...

    def close_after_reply(self) -> None:
        """Discard all further messages."""
        ...

    def close(self) -> None:
        """Close the subscriber's connection, which ends its subscriptions."""
        ...


Subscribers = dict[Subscriber, None]
"""The subscribers of one name, in order of subscription."""
Counts = defaultdict[ChannelKind, dict[bytes, int]]
"""Maps a subscription's kind and name to its number of subscribers.  A kind without names is absent."""


class Channels:
    """All subscriptions of a node's clients, indexed by kind and name."""

    def __init__(self) -> None:
        self.changed: Counts = defaultdict(dict)
        """The subscriber counts that have changed since the owner last cleared this mapping."""
        self.subscribers: dict[ChannelKind, dict[bytes, Subscribers]] = {kind: {} for kind in ChannelKind}
        self.wants_key_events: Callable[[bool], None] | None = None
        """The callback for when the node gains its first or loses its last subscriber to keyspace events."""
        self.version = 0
        """A counter that changes with the subscriptions."""
        self._subscriptions = self._for_key_events = 0
        self._patterns: Patterns | None = None
        """A matcher for all subscribed patterns, or None if the next message must rebuild it."""

    def add(self, kind: ChannelKind, names: Collection[bytes], subscriber: Subscriber) -> None:
        """Subscribe to `names`, which must be distinct and new to this subscriber."""
        by_name, changed = self.subscribers[kind], {}
        for name in names:
            subscribers = by_name.setdefault(name, {})
            subscribers[subscriber] = None
            changed[name] = len(subscribers)
        self._note_change(kind, changed, 1)

    def remove(self, kind: ChannelKind, names: Collection[bytes], subscriber: Subscriber) -> None:
        """Unsubscribe from `names`, which must be distinct and currently subscribed to."""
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
        self.version += 1
        self._subscriptions += change * len(names)
        self.changed[kind].update(names)
        if kind is ChannelKind.PATTERN:
            self._patterns = None
        if kind in _FOR_KEY_EVENTS:
            wanted = self._for_key_events > 0
            self._for_key_events += change * len(list(filter(_FOR_KEY_EVENTS[kind].match, names)))
            if wanted != (self._for_key_events > 0) and self.wants_key_events is not None:
                self.wants_key_events(not wanted)

    def count(self, kind: ChannelKind, name: bytes) -> int:
        """Return the number of local subscribers of a channel or pattern."""
        return len(self.subscribers[kind].get(name, ()))

    def for_key_events(self, kind: ChannelKind) -> Iterable[bytes]:
        """Return the subscribed channels or patterns that might match those of keyspace notifications."""
        return filter(_FOR_KEY_EVENTS[kind].match, self.subscribers[kind])

    def publish(self, channel: bytes, message: bytes, skipped: Container[object] = ()) -> int:
        """Send a message to a channel's subscribers, except at the `skipped` ports.  Return their number."""
        subscribers = self.subscribers[ChannelKind.CHANNEL].get(channel)
        count = _send(subscribers, (b"message", channel, message), skipped)
        by_pattern = self.subscribers[ChannelKind.PATTERN]
        if by_pattern:
            for pattern in self._matching(channel):
                count += _send(by_pattern[pattern], (b"pmessage", pattern, channel, message), skipped)
        return count

    def publish_many(self, messages: Sequence[tuple[bytes, bytes]], skipped: Container[object] = ()) -> None:
        """Publish (channel, message) pairs in order, faster than one by one."""
        by_name, by_pattern = self.subscribers[ChannelKind.CHANNEL], self.subscribers[ChannelKind.PATTERN]
        if len(by_pattern) >= len(messages) or self._subscriptions > BATCHED_SUBSCRIPTIONS_MAX:
            for channel, message in messages:
                self.publish(channel, message, skipped)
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
            visible = () if subscriber.port in skipped else messages
            if subscriber.visible_databases is not None:
                visible = [each for each in visible if may_see(subscriber, each[0])]
            if data := _encode_many(visible, own, subscriber.proto):
                subscriber.push(data)

    def count_receivers(self, channel: bytes, *, shard: bool) -> int:
        """Return how many local subscriptions would receive a message on this channel."""
        return sum(self.count(*name) for name in self.names_for(channel, shard=shard))

    def names_for(self, channel: bytes, *, shard: bool) -> list[tuple[ChannelKind, bytes]]:
        """Return the channel and all subscribed patterns that match it, as (kind, name) pairs."""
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
        """Send a message to the subscribers of a shard channel, and return their number."""
        subscribers = self.subscribers[ChannelKind.SHARD].get(channel)
        return _send(subscribers, (b"smessage", channel, message))


class Receivers:
    """Finds those who get the messages of certain topics.  `replicas` returns those who get all."""

    def __init__(self, channels: Channels, replicas: Callable[[], Collection[Subscriber]]) -> None:
        self._channels, self._replicas = channels, replicas

    @property
    def version(self) -> object:
        """A value that changes whenever the results of `of` may."""
        return self._channels.version, *self._replicas()

    @property
    def exist(self) -> bool:
        return any(self._channels.subscribers.values()) or bool(self._replicas())

    def of(self, topics: Iterable[Topic] | None) -> Iterator[Subscriber]:
        """Yield the receivers, some of them repeatedly.  None stands for all topics of clients."""
        channels = self._channels
        if topics is None:
            yield from self._replicas()
            for by_name in channels.subscribers.values():
                for name, subscribers in by_name.items():
                    yield from () if name.startswith(_OWN_PREFIXES) else subscribers
        for shard, channel in topics or ():
            yield from self._replicas()
            for kind, name in channels.names_for(channel, shard=shard):
                yield from channels.subscribers[kind].get(name, ())


def may_see(subscriber: Subscriber, channel: bytes) -> bool:
    """Return False for a channel with the notifications of a database that the subscriber may not use."""
    databases = subscriber.visible_databases
    return databases is None or not (found := _DATABASE.match(channel)) or int(found[1]) in databases


def _send(subscribers: Subscribers | None, words: tuple[bytes, ...], skipped: Container[object] = ()) -> int:
    if not subscribers:
        return 0
    encoded: dict[int, bytes] = {}
    for subscriber in subscribers:
        if subscriber.visible_databases is not None and not may_see(subscriber, words[-2]):
            continue
        if skipped and subscriber.port in skipped:
            continue
        proto = subscriber.proto
        if proto not in encoded:
            encoded[proto] = (b">" if proto == 3 else b"*") + encode_request(words)[1:]
        subscriber.push(encoded[proto])
    return len(subscribers)


def _encode_many(
    messages: Sequence[tuple[bytes, bytes]], heads: list[tuple[bytes, list[bytes]]], proto: int
) -> bytes:
    """Encode a batch of messages for one subscriber.

    For each subscription, `heads` holds the encoded start of its messages and the channels that it matches.
    """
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
