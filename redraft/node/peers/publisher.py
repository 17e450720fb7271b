"""Delivers PUBLISH and SPUBLISH messages to other nodes, at most once and in one frame per peer.

A message goes to the peers with matching subscribers (`redraft.server.pubsub.peer_subscriptions`), and to the
peers that want all messages.  The remaining peers receive it only within a `BroadcastBudget`.  Beyond that
budget the message is retained for a while, because news of a subscription may be in transit.  A peer that
then reports a subscription is sent the messages that it lacks, and drops those that predate the subscription.
If there is no room to retain a message, it is sent to all peers.

A peer may confirm a subscription although this node hasn't heard of it.  A message is therefore dropped only
for the peers that have answered a later Ping, and is sent to the others.  A peer that has been silent for so
long that its confirmations time out gets all messages at once, which keeps their order across channels.

There is no retry.  A peer that is disconnected or congested misses the message, because publishing must never
overflow and close a link that Raft depends on.  `redraft.server.pubsub.confirmations` reports that to it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import groupby
from math import inf
from typing import Final

from msgspec.structs import replace

from redraft.base.configuration.config import Config
from redraft.base.limits import ANSWER_MS_MAX, CHUNK_BYTES, PUBLISHED_BYTES_MAX, TICK_MS
from redraft.node.peers.broadcast_budget import BroadcastBudget
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.kept_messages import KEPT_MS, KeptMessages
from redraft.node.peers.peer_links import Links, PeerLink
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.client_messages import CatchUp, OrderedCatchUp, PeerQuestion
from redraft.node.transport.node_messages import NO_GROUP, Ordered, Published, Stamp

ARRIVALS_MAX: Final = 4096
"""The maximum number of (peer, channel) pairs for which the last message's arrival time is recorded."""
UNHEARD_MS: Final = ANSWER_MS_MAX - 2 * TICK_MS
"""A peer that has answered no Ping of this age may soon confirm subscriptions that are unknown here."""


def is_congested(link: PeerLink, config: Config, size: int = 0) -> bool:
    """Return whether a link's send queue is so full that the remaining room is reserved for Raft.

    The last quarter is only for messages of a small `size`, so that large ones don't crowd out the others.
    """
    queued = link.queued_bytes * 4 // 3 if size > CHUNK_BYTES else link.queued_bytes
    return queued > PUBLISHED_BYTES_MAX or queued > config.peer_queue_bytes_max // 2


class Publisher:
    """Exchanges pub/sub messages with peers.  `missed` counts those that a subscribed peer didn't get."""

    def __init__(self, context: NodeContext, links: Links, heartbeat: Heartbeat) -> None:
        self._context = context
        self._links = links
        self._heartbeat = heartbeat
        self._unheard: set[int] = set()
        self._reviewed_ms = -inf
        self._budget = BroadcastBudget(context.now_ms)
        self.kept = KeptMessages()
        self._arrivals: dict[int, float] = {}
        self._notes_until_ms = 0.0
        self.missed = 0
        self.on_missed: Callable[[int, Published], None] = lambda _peer, _message: None
        """Called for each retained message that a congested link can't take."""
        self.take_all: set[int] = set()
        """The peers that receive every message, as a new peer does until it has listed its subscriptions."""
        self._sent_stamps: dict[int, Stamp] = {}
        self._received_stamps: dict[int, Stamp] = {}
        """The last stamp on each peer's link.  Many messages may share a stamp that has many keys."""

    def link_up(self, peer: int) -> None:
        """Send all messages to a newly connected peer, since its subscriptions are not known yet."""
        self.take_all.add(peer)
        self.kept.take(peer, self.kept.channels())  # The peer gets these in another way, or hears of a loss.
        self._sent_stamps.pop(peer, None)

    def link_down(self, peer: int) -> None:
        self.take_all.discard(peer)
        self._unheard.discard(peer)
        self._sent_stamps.pop(peer, None)
        self._received_stamps.pop(peer, None)

    def publish(self, message: Published, subscribed: Collection[int]) -> tuple[Sequence[int], Sequence[int]]:
        """Send a published message to peers.  `subscribed` lists the peers with matching subscribers.

        Of the linked peers that may have subscribers, return those that were sent it, and the others.
        """
        links, channel, now_ms = self._links.by_peer, message.channel, self._context.now_ms()
        if now_ms >= self._reviewed_ms + TICK_MS:
            self._review_peers(now_ms)
        is_plain = not (self.take_all or self._unheard)
        peers = wanted = subscribed if is_plain else self.take_all.union(subscribed, self._unheard)
        others, size = len(links) - len(peers), len(channel) + len(message.message)
        if others > 0:
            kept = self.kept
            # A broadcast must not overtake retained messages of its channel.
            if not kept.has(channel) and self._budget.take(channel, others, size):
                peers = links
            elif not kept.add(message, peers, now_ms):
                self._send_kept(links)
                kept.clear()
                peers = links
            assert peers is not links or not kept.has(channel), "a channel's messages keep their order"
        reached, missed = [], []
        for peer in peers:
            if (link := links.get(peer)) is None:
                continue
            if not is_congested(link, self._context.config, size):
                sent = self._shortened(peer, message) if type(message) is Ordered else message
                self._links.send(peer, NO_GROUP, sent)
                if peer in wanted:
                    reached.append(peer)
            elif peer in wanted:
                self.missed += peer in subscribed or peer in self.take_all
                missed.append(peer)
        return reached, missed

    def _review_peers(self, now_ms: float) -> None:
        """Find the peers that must get all messages for now, and keep the others pinged."""
        heartbeat, before = self._heartbeat, self._unheard
        self._unheard, self._reviewed_ms = set(), now_ms
        for peer in self._links.by_peer:
            heartbeat.watch(peer)
            is_unheard = not heartbeat.has_answered_since(peer, now_ms - UNHEARD_MS)
            if is_unheard and (peer in before or not heartbeat.is_busy(peer)):  # A busy one confirms nothing.
                self._unheard.add(peer)
        self._send_kept(sorted(self._unheard - before))

    def _send_kept(self, peers: Collection[int]) -> None:
        channels = self.kept.channels() if peers else ()
        for peer in peers:
            self.catch_up(peer, channels)

    def _shortened(self, peer: int, message: Ordered) -> Ordered:
        if (stamp := message.stamp) is None:
            return message
        if self._sent_stamps.get(peer) is stamp:
            return replace(message, stamp=Stamp(stamp.name, []))
        self._sent_stamps[peer] = stamp
        return message

    def catch_up(self, peer: int, channels: Iterable[bytes]) -> None:
        """Send a peer the retained messages of these channels that it hasn't received."""
        link = self._links.by_peer.get(peer)
        if link is None or peer in self.take_all or not (found := self.kept.take(peer, channels)):
            return
        if is_congested(link, self._context.config):
            self.missed += len(found)
            for _, message in found:
                self.on_missed(peer, message)
            return
        now_ms = self._context.now_ms()
        for is_ordered, run in groupby(found, lambda each: isinstance(each[1], Ordered)):
            messages = [(now_ms - time_ms, each) for time_ms, each in run]
            plain = [(age_ms, each.shard, each.channel, each.message) for age_ms, each in messages]
            ordered = [(age_ms, each) for age_ms, each in messages if isinstance(each, Ordered)]
            subject = OrderedCatchUp(ordered) if is_ordered else CatchUp(plain)
            self._links.send(peer, NO_GROUP, PeerQuestion(0, subject))

    def forget_old(self) -> None:
        """Drop the retained messages and arrival times that are no longer needed."""
        now_ms, kept, heartbeat = self._context.now_ms(), self.kept, self._heartbeat
        if kept.must_rotate(now_ms):
            peers = self._links.by_peer if kept.has_old else ()
            self._send_kept(
                [peer for peer in peers if not heartbeat.has_answered_since(peer, kept.rotated_ms)]
            )
            kept.rotate(now_ms)
            if kept.has_old:
                heartbeat.open_read_round(list(self._links.by_peer))
        if len(self._arrivals) >= ARRIVALS_MAX:
            self._arrivals = {}
        if self._notes_until_ms and now_ms > self._notes_until_ms:
            self._arrivals, self._notes_until_ms = {}, 0.0

    # ---- the peers' messages ----

    def on_published(self, peer: int, _group: int, message: Published) -> None:
        """Deliver a message that was published on another node to this node's subscribers."""
        if self._notes_until_ms and len(self._arrivals) < ARRIVALS_MAX:
            self._arrivals[hash((peer, message.channel))] = self._context.now_ms()
        self._context.clients.published(message)

    def on_ordered(self, peer: int, group: int, message: Ordered) -> None:
        if message.stamp is not None and message.stamp.places:
            self._received_stamps[peer] = message.stamp
        elif message.stamp is not None:
            message = replace(message, stamp=self._received_stamps.get(peer))
        self.on_published(peer, group, message)

    def note_arrivals(self) -> float:
        """Record the arrival times of messages for a while after a subscription.  Return the current time."""
        now_ms = self._context.now_ms()
        self._notes_until_ms = now_ms + KEPT_MS
        return now_ms

    def arrival_ms(self, peer: int, channel: bytes, age_ms: float) -> float:
        """Estimate when a belatedly sent message would have arrived if it had been sent immediately.

        The estimate is never before the channel's previous arrival, so a new subscriber sees no gap.
        """
        return max(self._context.now_ms() - age_ms, self._arrivals.get(hash((peer, channel)), -inf))
