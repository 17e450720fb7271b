"""The simulated network: links that are slow, stall and break, and messages that get lost or reordered.

A link behaves like TCP: it is first in, first out until it breaks.  Messages in flight are then lost from
some point on, and each end notices the break at a different time.  While two machines are partitioned, their
link buffers messages and delivers them late.

Raft tolerates weaker delivery, so its messages may also be lost, duplicated or reordered, even across
reconnections (`NetworkConditions`).  Liveness messages and request batches rely on a link's order
(docs/internals/peer-protocol.md), so only breaks affect them.  Urgent messages overtake the others in the
same flush.

A real link loses nothing while it is up, but a node doesn't send to a leader that it has lost track of.  To
model that, messages about soft state, such as blocked clients, may be lost even on a healthy link.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from redraft.accel.keepalive import BUSY_MAX_S
from redraft.base.timing import Timing
from redraft.node.transport import link as transport_link
from redraft.node.transport.frames import URGENT
from redraft.node.transport.keyspace_messages import Hold, Reserved, WaitedSlots, Waiting
from redraft.node.transport.node_messages import CancelWait, Wait, Wake
from redraft.raft.messages import (
    AppendEntries,
    AppendReply,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaseGrant,
    LeaseRequest,
    OfferEntries,
    Received,
    ReleaseLease,
    RequestEntries,
    RequestVote,
    RevokeLease,
    TimeoutNow,
    VoteReply,
)
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.violations import Checker

UNORDERED_MESSAGES = frozenset(
    (
        AppendEntries,
        AppendReply,
        InstallSnapshot,
        InstallSnapshotReply,
        OfferEntries,
        RequestEntries,
        RequestVote,
        TimeoutNow,
        VoteReply,
    )
)
"""The Raft messages, which the network may lose, duplicate and reorder."""
LEASE_MESSAGES = (LeaseRequest, LeaseGrant, Received, RevokeLease, ReleaseLease)
SOFT_STATE_MESSAGES = frozenset(
    (Wait, Wake, Reserved, CancelWait, Waiting, Hold, WaitedSlots, *LEASE_MESSAGES)
)
"""The messages that may be lost even on a healthy link, because their state is resent or expires."""
Message = tuple[int, Any]
"""A peer message with its group, as (group id, message)."""


@dataclass
class NetworkConditions:
    """The network's background latency and loss, apart from partitions and broken links."""

    latency_us: tuple[int, int] = (100, 1000)
    slow_probability: float = 0.02
    """The probability that a batch of messages has ten times the normal latency."""
    loss_probability: float = 0.0
    duplicate_probability: float = 0.0
    reorder_probability: float = 0.0
    """The probability that a Raft message is reordered.  Loss and duplication also affect only Raft."""
    soft_loss_probability: float = 0.0
    """The probability that a message about soft state, such as a blocked client, is lost."""

    @property
    def is_lossy(self) -> bool:
        """Whether Raft messages can get lost on a link, unlike with TCP."""
        return self.loss_probability > 0.0 or self.reorder_probability > 0.0


class Receiver(Protocol):
    """Takes what the network delivers to a process."""

    def receive(self, link: Link, messages: list[Message]) -> None: ...
    def receive_outside_link(self, sender: int, message: Message) -> None: ...
    def receive_keepalive(self, link: Link, claims_version: int) -> None: ...
    def link_up(self, link: Link) -> None: ...
    def link_down(self, link: Link) -> None: ...


class Endpoint(Protocol):
    """The process at one end of a link."""

    number: int
    alive: bool
    semantics: int

    @property
    def incarnation(self) -> int: ...
    @property
    def timing(self) -> Timing: ...
    @property
    def peers(self) -> Receiver: ...
    def effect(self) -> None: ...
    def at_own_time(self, effect: Callable[[], None]) -> None: ...


class Link:
    """The sending end of a simulated link, which implements `redraft.node.peers.peer_links.PeerLink`."""

    __slots__ = (
        "_network",
        "arrival_us",
        "closed",
        "cut_us",
        "held",
        "held_keepalive",
        "here",
        "is_up",
        "link_id",
        "peer_is_busy",
        "queue",
        "there",
    )
    queued_bytes = 0
    ip = release = "simulated"

    @property
    def semantics(self) -> int:
        return self.there.semantics

    @property
    def incarnation(self) -> int:
        return self.there.incarnation

    @property
    def timing(self) -> Timing:
        return self.there.timing

    def __init__(self, network: Network, here: Endpoint, there: Endpoint, session: int) -> None:
        self._network = network
        self.here = here
        self.there = there
        self.link_id = session
        self.queue: list[Message] = []
        self.held: list[list[Message]] = []
        """The batches of messages that wait until a partition ends, each with the time it was sent."""
        self.arrival_us = 0
        """The earliest time at which the next message may arrive."""
        self.is_up = False
        """Whether this end's process has started using the link.  Keepalives need both ends to be up."""
        self.held_keepalive = -1
        """The claims version of the latest keepalive that a partition is delaying, or -1 if there is none."""
        self.peer_is_busy = False
        """Whether the peer was busy when it was last heard (`node.transport.link.Link.peer_is_busy`)."""
        self.closed = False
        self.cut_us = -1
        """The time after which a closed link delivers no more of its messages in flight."""

    def send(self, group: int, message: Any) -> None:
        if not self.closed:
            self._network.on_send(self.here, self.there.number, group, message)
            self.queue.append((group, message))

    def flush(self) -> None:
        if self.queue:
            self.here.effect()
            messages, self.queue = self.queue, []
            if len(messages) > 1:  # Urgent messages go first, as in `redraft.node.transport.send_queue`.
                messages.sort(key=lambda each: type(each[1]) not in URGENT)
            self.here.at_own_time(partial(self._network.transmit, self, messages))


class Network:
    """The links between all nodes.  `blocked` contains the partitioned (sender, receiver) pairs."""

    def __init__(
        self, events: EventQueue, rng: random.Random, on_send: Callable[[Endpoint, int, int, Any], None]
    ) -> None:
        self.conditions = NetworkConditions()
        self.on_send = on_send
        self.blocked: set[tuple[int, int]] = set()
        self.half_blocked: set[tuple[int, int]] = set()
        """The partitioned (sender, receiver) pairs whose keepalives still get through."""
        self.late_keepalive_us: dict[int, int] = {}
        """Maps each node to the last time that it was sent a keepalive which a partition had delayed."""
        self.links: dict[tuple[int, int], Link] = {}
        self.intercept: Callable[[Link, Message], bool] | None = None
        """A hook that returns True to take a message off its link.  `deliver_late` can still deliver it."""
        self._events = events
        self._rng = rng
        self._sessions = 0

    # ---- links ----

    def connect(self, one: Endpoint, other: Endpoint) -> None:
        """Create a link, replacing any older one.  Each end learns of it after its own random delay."""
        self._sessions += 1
        session = self._sessions
        for here, there in ((one, other), (other, one)):
            old = self.links.get((here.number, there.number))
            if old is not None and not old.closed:
                self._close(old, 0)
            self.links[here.number, there.number] = Link(self, here, there, session)
        for here, there in ((one, other), (other, one)):
            up_us = self._events.now_us + self._rng.choice((100, 500, 3000, 20_000))
            self.links[there.number, here.number].arrival_us = up_us
            self._events.at(up_us, partial(self._up, self.links[here.number, there.number]))

    def _up(self, link: Link) -> None:
        if link.here.alive and not link.closed:
            link.here.peers.link_up(link)

    def break_link(self, one: int, other: int, notice_us: tuple[int, int]) -> bool:
        """Break a link: each end may still receive messages in flight, and later notices the break."""
        found = False
        for pair in ((one, other), (other, one)):
            link = self.links.get(pair)
            if link is None or link.closed:
                continue
            found = True
            self._close(link, self._rng.randrange(2000))
        for pair in ((one, other), (other, one)):
            link = self.links.get(pair)
            if found and link is not None:
                down_us = self._rng.randrange(notice_us[0], notice_us[1] + 1) + 2000
                self._events.after(down_us, partial(self._down, link))
        return found

    def _close(self, link: Link, grace_us: int) -> None:
        link.closed = True
        link.cut_us = self._events.now_us + grace_us
        link.queue.clear()
        link.held.clear()

    def _down(self, link: Link) -> None:
        if link.here.alive:
            link.here.peers.link_down(link)

    def is_linked(self, one: int, other: int) -> bool:
        link = self.links.get((one, other))
        return link is not None and not link.closed

    def can_connect(self, one: int, other: int) -> bool:
        """Return whether traffic can flow both ways between two nodes, as a handshake requires."""
        return (one, other) not in self.blocked and (other, one) not in self.blocked

    # ---- partitions ----

    def block(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Partition the (sender, receiver) `pairs`, buffering their messages."""
        self.blocked.update(pairs)

    def unblock(self, pairs: Iterable[tuple[int, int]]) -> None:
        """End the partition of the (sender, receiver) `pairs`, and send their buffered messages."""
        for pair in pairs:
            self.blocked.discard(pair)
            link = self.links.get(pair)
            if link is None or link.closed:
                continue
            held, link.held = link.held, []
            for messages in held:
                self.transmit(link, messages)
            if link.held_keepalive >= 0:
                self.late_keepalive_us[link.there.number] = self._events.now_us
                self._send_keepalive(link, link.held_keepalive)

    # ---- messages ----

    def transmit(self, link: Link, messages: list[Message]) -> None:
        """Schedule the in-order delivery of messages, subject to partitions and the network's conditions."""
        if link.closed:
            return
        if (link.here.number, link.there.number) in self.blocked:
            link.held.append(messages)
            return
        conditions, rng, events = self.conditions, self._rng, self._events
        if self.intercept is not None:
            messages = [message for message in messages if not self.intercept(link, message)]
        if chance := conditions.soft_loss_probability:
            messages = [
                each
                for each in messages
                if type(each[1]) not in SOFT_STATE_MESSAGES or rng.random() >= chance
            ]
        if conditions.is_lossy or conditions.duplicate_probability:
            messages = [message for message in messages if not self._disturb(link, message)]
        low, high = conditions.latency_us
        latency = low + int((high - low) * rng.random())
        if conditions.slow_probability and rng.random() < conditions.slow_probability:
            latency *= 10
        link.arrival_us = max(link.arrival_us, events.now_us + latency)
        if messages:
            events.at(link.arrival_us, partial(self._arrive, link, messages))

    def send_keepalives(self, here: Endpoint, claims_version: int) -> None:
        """Send a keepalive from a busy process to every connected peer."""
        for link in self.links.values():
            if link.here is here and link.is_up and self.links[link.there.number, here.number].is_up:
                self._send_keepalive(link, claims_version)

    def _send_keepalive(self, link: Link, claims_version: int) -> None:
        pair = (link.here.number, link.there.number)
        if pair in self.blocked and pair not in self.half_blocked:
            link.held_keepalive = claims_version
        elif not link.closed:
            link.held_keepalive = -1
            delay_us = self._rng.randrange(*self.conditions.latency_us)
            self._events.after(delay_us, partial(self._keepalive_arrives, link, claims_version))

    def _keepalive_arrives(self, link: Link, claims_version: int) -> None:
        if link.there.alive and not link.closed:
            link.there.peers.receive_keepalive(link, claims_version)

    def time_out(self, process: Endpoint, timeout_ms: int) -> None:
        """Break the links whose TCP_USER_TIMEOUT expires after `process` reads nothing for `timeout_ms`."""
        for (one, other), link in sorted(self.links.items()):
            if link.there is not process or link.closed:
                continue
            limit_ms = transport_link.BUSY_TIMEOUT_MS if link.peer_is_busy else transport_link.USER_TIMEOUT_MS
            if timeout_ms >= limit_ms:
                Checker.AVAILABILITY.require(
                    not link.peer_is_busy or timeout_ms >= BUSY_MAX_S * 1000,
                    f"the kernel of node {one} breaks the link to the busy node {other}",
                )
                self.break_link(one, other, (0, 0))

    def _disturb(self, link: Link, message: Message) -> bool:
        if type(message[1]) not in UNORDERED_MESSAGES:
            return False
        conditions, rng = self.conditions, self._rng
        chance = rng.random()
        if chance < conditions.loss_probability:
            return True
        chance -= conditions.loss_probability
        if chance < conditions.duplicate_probability:
            self._send_outside_link(link, message)
            return False
        if chance - conditions.duplicate_probability < conditions.reorder_probability:
            self._send_outside_link(link, message)
            return True
        return False

    def _send_outside_link(self, link: Link, message: Message) -> None:
        delay_us = self._rng.choice((1, 5, 30, 300)) * self._rng.randrange(MS // 2, 2 * MS)
        self._events.after(delay_us, partial(self._arrive_outside_link, link, message))

    def _arrive(self, link: Link, messages: list[Message]) -> None:
        if link.there.alive and not (link.closed and self._events.now_us > link.cut_us):
            link.there.peers.receive(link, messages)

    def _arrive_outside_link(self, link: Link, message: Message) -> None:
        if (link.here.number, link.there.number) not in self.blocked:
            self.deliver_late(link, message)

    def deliver_late(self, link: Link, message: Message) -> None:
        """Deliver a message out of order, even if its receiver has restarted, which Raft must tolerate."""
        there = self.links[link.here.number, link.there.number].there
        if there.alive:
            there.peers.receive_outside_link(link.here.number, message)
