"""Messages of PUBLISH and SPUBLISH for the subscribers at other nodes: one frame to a peer, at most once.

A message goes to the peers with subscribers for it (`redraft.server.pubsub.peer_subscriptions`), and to those
that take all.  The others get it within a `BroadcastBudget`.  Beyond that it is kept for a while, as news of
a subscription may be on its way: a peer that names one gets what it lacks, and drops what is too old for it.

There is no answer and no retry.  A peer that is not linked, or for which too much is queued, misses the
message: publishing must not cost a link, on which the groups depend.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf
from typing import Final

from redraft.base.configuration.config import Config
from redraft.base.limits import PUBLISHED_BYTES_MAX
from redraft.node.peers.broadcast_budget import BroadcastBudget
from redraft.node.peers.kept_messages import KEPT_MS, KeptMessages
from redraft.node.peers.peer_links import Links, PeerLink
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.client_messages import CatchUp, PeerQuestion
from redraft.node.transport.node_messages import NO_GROUP, Published

ARRIVALS_MAX: Final = 4096
"""For how many pairs of a peer and a channel the last arrival is noted."""


def is_congested(link: PeerLink, config: Config) -> bool:
    """Whether the rest of a link's queue is kept for the groups."""
    queued = link.queued_bytes
    return queued > PUBLISHED_BYTES_MAX or queued > config.peer_queue_bytes_max // 2


class Publisher:
    """Sends a node's messages.  `missed` counts those that a peer did not get on a congested link."""

    def __init__(self, context: NodeContext, links: Links) -> None:
        self._context = context
        self._links = links
        self._budget = BroadcastBudget(context.now_ms)
        self.kept = KeptMessages()
        self._arrivals: dict[int, float] = {}
        self._notes_until_ms = 0.0
        self.missed = 0
        self.take_all: set[int] = set()
        """The peers that get every message: each one on a new link, until it has named its subscribers."""

    def link_up(self, peer: int) -> None:
        """Nothing is known of a peer's subscribers."""
        self.take_all.add(peer)

    def link_down(self, peer: int) -> None:
        """A peer gets nothing any more."""
        self.take_all.discard(peer)

    def publish(self, message: Published, subscribed: Collection[int]) -> None:
        """Send a message to the peers; `subscribed` are those that are known to have subscribers for it."""
        links, channel = self._links.by_peer, message.channel
        peers = self.take_all.union(subscribed) if self.take_all else subscribed
        others = len(links) - len(peers)
        if others > 0:
            kept, size = self.kept, len(channel) + len(message.message)
            if not kept.has(channel) and self._budget.take(channel, others, size):  # it overtakes none
                peers = links
            elif not kept.add(message, peers, self._context.now_ms()):
                channels = kept.channels()
                for peer in links:
                    self.catch_up(peer, channels)
                kept.clear()
                peers = links
        for peer in peers:
            if (link := links.get(peer)) is None:
                continue
            if not is_congested(link, self._context.config):
                self._links.send(peer, NO_GROUP, message)
            elif peer in subscribed or peer in self.take_all:
                self.missed += 1

    def catch_up(self, peer: int, channels: Iterable[bytes]) -> None:
        """Send a peer the kept messages of these channels that it has not got."""
        link = self._links.by_peer.get(peer)
        if link is None or peer in self.take_all or not (found := self.kept.take(peer, channels)):
            return
        if is_congested(link, self._context.config):
            self.missed += len(found)
            return
        now_ms = self._context.now_ms()
        messages = [(now_ms - time_ms, each.shard, each.channel, each.message) for time_ms, each in found]
        self._links.send(peer, NO_GROUP, PeerQuestion(0, CatchUp(messages)))

    def forget_old(self) -> None:
        """Drop the kept messages and times of arrival that are no longer needed."""
        now_ms = self._context.now_ms()
        self.kept.rotate(now_ms)
        if len(self._arrivals) >= ARRIVALS_MAX:
            self._arrivals = {}
        if self._notes_until_ms and now_ms > self._notes_until_ms:
            self._arrivals, self._notes_until_ms = {}, 0.0

    # ---- the peers' messages ----

    def on_published(self, peer: int, _group: int, message: Published) -> None:
        """Hand a message that a peer's client has published to this node's subscribers."""
        if self._notes_until_ms and len(self._arrivals) < ARRIVALS_MAX:
            self._arrivals[hash((peer, message.channel))] = self._context.now_ms()
        self._context.clients.published(message)

    def note_arrivals(self) -> float:
        """A client subscribes: note for a while when messages arrive.  Returns the time."""
        now_ms = self._context.now_ms()
        self._notes_until_ms = now_ms + KEPT_MS
        return now_ms

    def arrival_ms(self, peer: int, channel: bytes, age_ms: float) -> float:
        """Return when a kept message would have arrived, had it been sent at once: after earlier ones."""
        return max(self._context.now_ms() - age_ms, self._arrivals.get(hash((peer, channel)), -inf))
