"""Published messages that not all peers got, kept for subscriptions of which this node has not heard yet.

Always true: a message is kept from one tick to the next at least, so the node reads its links in between;
unless many follow, it is kept for KEPT_MS.  It is handed out once for each peer, in the order of publishing.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.node.transport.node_messages import Published

KEPT_MS: Final = 2000.0
KEPT_BYTES_MAX: Final = 2 << 20
"""The size of each of the two generations."""
MESSAGE_BYTES: Final = 300
"""What a message counts for, besides its channel and its text."""

_Generation = dict[bytes, list[tuple[int, float, Published, list[int]]]]
"""By channel: a number in the order of publishing, the time, the message, and the peers that have it."""


class KeptMessages:
    """The kept messages of a node, in an older and a newer generation."""

    def __init__(self) -> None:
        self._new: _Generation = {}
        self._old: _Generation = {}
        self._bytes = self._number = 0
        self._begun_ms = 0.0

    def has(self, channel: bytes) -> bool:
        """Whether a message of this channel is kept."""
        return channel in self._new or channel in self._old

    def channels(self) -> list[bytes]:
        """Return the channels with messages."""
        return list(self._old | self._new)

    def add(self, message: Published, peers: Iterable[int], now_ms: float) -> bool:
        """Keep a message that only these peers get; False if there is no room."""
        size = self._bytes + len(message.channel) + len(message.message) + MESSAGE_BYTES
        if size > KEPT_BYTES_MAX:
            return False
        self._bytes = size
        self._number += 1
        self._new.setdefault(message.channel, []).append((self._number, now_ms, message, list(peers)))
        return True

    def take(self, peer: int, channels: Iterable[bytes]) -> list[tuple[float, Published]]:
        """Return the messages of these channels that a peer lacks, with their times; now it has them."""
        found = []
        for channel in channels:
            for generation in (self._old, self._new):
                for number, time_ms, message, peers in generation.get(channel, ()):
                    if peer not in peers:
                        peers.append(peer)
                        found.append((number, time_ms, message))
        return [(time_ms, message) for _, time_ms, message in sorted(found)]

    def clear(self) -> None:
        """All peers have all messages."""
        self._old, self._new, self._bytes = {}, {}, 0

    def rotate(self, now_ms: float) -> None:
        """Drop the older generation when it is time, or when room gets scarce."""
        if now_ms - self._begun_ms >= KEPT_MS or self._bytes > KEPT_BYTES_MAX // 2:
            self._old, self._new, self._bytes, self._begun_ms = self._new, {}, 0, now_ms
