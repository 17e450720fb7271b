"""Clients whose scripts and transactions publish, and a subscriber at every node.

Each transaction increments or reads some counters, so its reply shows its place in each key's history.  A
subscriber must hear each message at most once, those of a connection in order, and those of transactions with
a common key in the order of that key.  Only the last is excused, and only across a documented *lapse*.

It must also hear every message that was sent after its confirmation and acknowledged, before any that was
sent after that acknowledgment.  Only if its node hasn't confirmed the message may it get later ones first,
and then it must lose its connection.

*Guests* subscribe to one channel for a moment.  A guest must also hear each message that a client of its own
node has published between the confirmation and its UNSUBSCRIBE, and none after that is confirmed.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate
from typing import Any

from redraft.accel.scan import key_slot
from redraft.commands.errors import NOT_EXECUTED
from redraft.commands.reply import NULL_ARRAY
from redraft.node.transport.node_messages import Published
from redraft.server.pubsub.confirmations import Confirmations
from redraft.server.pubsub.message_order import MessageOrder
from redraft.server.pubsub.peer_subscriptions import PeerSubscriptions
from redraft.server.sessions.session import Services
from redraft.simulation.workloads.single_commands import names_in_each_group, tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.server import Session, items_of, words_in
from redraft.simulation.world.violations import Checker

SCRIPT = b"""
local found = {}
for at = 4, #ARGV, 2 do found[#found + 1] = redis.call(ARGV[at], ARGV[at + 1]) end
redis.call(ARGV[1], ARGV[2], ARGV[3])
return found
"""
CHANNELS = ((b"PUBLISH", b"ordered1"), (b"PUBLISH", b"ordered2"), (b"SPUBLISH", b"ordered3"))
SUBSCRIPTIONS = ([b"SUBSCRIBE", b"ordered1"], [b"PSUBSCRIBE", b"ordered[2]"], [b"SSUBSCRIBE", b"ordered3"])
GUEST_CHANNEL = (b"PUBLISH", b"ordered4")
"""Only guests subscribe to this, so nodes keep its messages for subscriptions that become known late."""
GUEST_SHARE, GUEST_MS = 0.15, 40
SUBSCRIBING_SHARE = 0.05
"""The chance that new nodes get subscribers before a client acts.  Late ones have messages to catch up on."""
ARRIVAL_MS = 500
"""By the end of a run, a subscriber must have the messages that were acknowledged this long ago."""
Method = Callable[..., Any]


@dataclass
class Sent:
    """A message, and what its transaction did."""

    process: Process
    connection: Session
    channel: bytes
    sent_us: int
    uses: list[list[bytes]]
    """The INCR or GET of each key."""
    places: dict[bytes, int] = field(default_factory=dict)
    """For each key, twice the counter's value, plus 1 for a read."""
    has_failed: bool = False
    has_succeeded: bool = False
    answered_us: int = 0
    is_promised: bool = False
    """Whether all nodes had the version that confirms messages."""
    unconfirmed: set[int] = field(default_factory=set)
    """The nodes for whose confirmation the reply may not have waited."""
    is_late: bool = False
    """Whether a node got it by catching up, which keeps the order only within a channel."""


@dataclass
class Listener:
    process: Process
    session: Session
    channels: list[bytes]
    is_guest: bool = False
    heard: dict[int, int] = field(default_factory=dict)
    """The messages in the order of their delivery, and its time."""
    first: int | None = None
    """The number of the first message that was sent after the confirmation."""
    owed: set[int] = field(default_factory=set)
    has_left: bool = False


class Messages:
    """A message's text is its index in `sent`."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self.unanswered = 0
        self.sent: list[Sent] = []
        self.listeners: dict[Process, Listener] = {}
        """The latest subscriber to all CHANNELS at each process."""
        self.excuses_lapses = True
        self._cluster, self._rng = cluster, rng
        self._keys: list[bytes] = []
        self._owners: list[int] = []
        self._lapses_us: list[int] = []
        self._think_us = 0
        self._everyone: list[Listener] = []
        self._has_guests = False

    def start(self, clients: int, *, think_ms: int, has_guests: bool = False) -> None:
        self._has_guests = has_guests
        self._keys, self._think_us = names_in_each_group(self._cluster, b"published", 2), think_ms * MS
        for _ in range(clients):
            self._act()

    def call(self, process: Process, name: bytes = b"INCR", *, as_script: bool = False) -> Sent:
        """Send one transaction on a key that began in group 1."""
        key, session = b"published" + tags_of_group(self._cluster, 1)[0], process.server.session()
        publish = [*CHANNELS[0], b"%d" % len(self.sent)]
        sent = self._add(process, session, publish[1], [[name, key]])
        script = [[b"EVAL", SCRIPT, b"1", key, *publish, name, key]]
        commands = script if as_script else [[b"MULTI"], [name, key], publish, [b"EXEC"]]
        session.send(commands, lambda replies: self._note(sent, replies[-1]) if replies else None)
        return sent

    def publish(self, process: Process) -> Sent:
        """Send one plain PUBLISH."""
        session, publish = process.server.session(), [*CHANNELS[0], b"%d" % len(self.sent)]
        sent = self._add(process, session, publish[1], [])
        session.send([publish], lambda replies: self._note(sent, replies[-1]) if replies else None)
        return sent

    def _add(self, process: Process, session: Session, channel: bytes, uses: list[list[bytes]]) -> Sent:
        self.sent.append(sent := Sent(process, session, channel, self._cluster.events.now_us, uses))
        sent.is_promised = all(each.server.front.confirmations.is_on for each in self._cluster.processes)
        return sent

    def stop(self) -> None:
        self._think_us = 0

    # ---- clients ----

    def subscribe(self) -> None:
        """Give every process a subscriber that has none, or whose subscriber has lost its connection."""
        for process in self._cluster.processes:
            if process not in self.listeners or not self.listeners[process].session.is_open:
                self.counts["subscribe_again"] += process in self.listeners
                listener = Listener(process, process.server.session(), [each for _, each in CHANNELS])
                self.listeners[process] = listener
                self._everyone.append(listener)
                listener.session.listen(SUBSCRIPTIONS, partial(self._listen, listener))

    def _listen(self, listener: Listener, pushed: bytes) -> None:
        if words_in(pushed)[0].upper() == SUBSCRIPTIONS[-1][0]:
            listener.first = len(self.sent)
        self._hear(listener.heard, pushed)

    def _hear(self, heard: dict[int, int], pushed: bytes) -> None:
        if (words := words_in(pushed))[0].endswith(b"message"):
            Checker.MESSAGES.require(int(words[-1]) not in heard, f"{words} was delivered twice")
            heard[int(words[-1])] = self._cluster.events.now_us
            self.counts["hear_message"] += 1

    def _visit(self, process: Process) -> None:
        rng, session = self._rng, process.server.session()
        publish, channel = rng.choice((GUEST_CHANNEL, GUEST_CHANNEL, rng.choice(CHANNELS)))
        kind = b"S" if publish == b"SPUBLISH" else rng.choice((b"", b"P"))
        self._everyone.append(guest := Listener(process, session, [channel], is_guest=True))

        def hear(pushed: bytes) -> None:
            Checker.MESSAGES.require(not guest.has_left, f"a former subscriber has got {pushed!r}")
            verb = words_in(pushed)[0].upper()
            if verb == kind + b"SUBSCRIBE":
                guest.first = len(self.sent)
            elif verb == kind + b"UNSUBSCRIBE":
                missed = guest.owed - guest.heard.keys()
                Checker.MESSAGES.require(not missed, f"a guest of node {process.number} has missed {missed}")
                guest.has_left = True
                self.counts["unsubscribe"] += 1
                self._cluster.events.after(GUEST_MS * MS, session.close)
            self._hear(guest.heard, pushed)

        def leave() -> None:
            later = () if guest.first is None else enumerate(self.sent[guest.first :], guest.first)
            guest.owed = {
                number
                for number, sent in later
                if sent.has_succeeded and sent.process is process and sent.channel == channel
            }
            session.listen([[kind + b"UNSUBSCRIBE"]], hear)

        session.listen([[kind + b"SUBSCRIBE", channel]], hear)
        self._cluster.events.after(rng.randrange(GUEST_MS * MS), leave)

    def _act(self, process: Process | None = None, session: Session | None = None) -> None:
        if not self._think_us:
            return
        if self._rng.random() < SUBSCRIBING_SHARE:
            self.subscribe()
        if not (process and session and session.is_open):
            if not self._cluster.processes:
                self._cluster.events.after(self._think_us, self._act)
                return
            process = self._rng.choice(self._cluster.processes)
            session = process.server.session()
        if self._has_guests and self._rng.random() < GUEST_SHARE:
            self._visit(self._rng.choice(self._cluster.processes))
        first = len(self.sent)
        operations = [self._draw(process, session) for _ in range(self._rng.choice((1, 1, 1, 2, 4)))]

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            for number, end in enumerate(accumulate(map(len, operations)), first) if replies else ():
                assert replies is not None
                self._note(self.sent[number], replies[end - 1])
            self._cluster.events.after(
                self._rng.randint(0, 2 * self._think_us), partial(self._act, process, session)
            )

        self.unanswered += 1
        session.send([command for each in operations for command in each], answered)

    def _draw(self, process: Process, session: Session) -> list[list[bytes]]:
        """Return the commands of a script, a transaction or a plain PUBLISH."""
        rng = self._rng
        keys = rng.sample(self._keys, min(len(self._keys), rng.choice((0, 1, 1, 1, 2, 2, 3))))
        uses = [[rng.choice((b"INCR", b"INCR", b"GET")), key] for key in keys]
        publish = [*rng.choice(CHANNELS + (GUEST_CHANNEL,) * self._has_guests), b"%d" % len(self.sent)]
        self._add(process, session, publish[1], uses)
        if not keys:
            return [publish]
        if rng.random() < 0.5:
            declared = keys if rng.random() < 0.8 else []
            arguments = [word for each in (publish, *uses) for word in each]
            return [[b"EVAL", SCRIPT, b"%d" % len(declared), *declared, *arguments]]
        watch, local = [[b"WATCH", keys[0]]] * (rng.random() < 0.15), [[b"PING"]] * (rng.random() < 0.2)
        return [*watch, [b"MULTI"], *uses, publish, *local, [b"EXEC"]]

    def _note(self, sent: Sent, reply: bytes) -> None:
        sent.has_failed = reply in NULL_ARRAY or reply.startswith(NOT_EXECUTED)
        sent.has_succeeded = not (sent.has_failed or reply.startswith(b"-"))
        sent.answered_us = self._cluster.events.now_us
        if sent.uses and sent.has_succeeded:
            for (name, key), item in zip(sent.uses, items_of(reply), strict=False):
                sent.places[key] = 2 * int(words_in(item)[0] or 0) + (name == b"GET")

    # ---- the check ----

    def check(self) -> None:
        require = Checker.MESSAGES.require
        for listener in self._everyone:
            self._check_acknowledged(listener)
            process, heard = listener.process, listener.heard
            latest: dict[Session, int] = {}
            in_channel: dict[tuple[Session, bytes], int] = {}
            highest: dict[bytes, tuple[int, int]] = {}
            for number, heard_us in heard.items():
                sent, what = self.sent[number], f"node {process.number} has delivered message {number}"
                require(not sent.has_failed, f"{what}, whose transaction has failed")
                source = sent.connection, sent.channel
                require(in_channel.get(source, -1) < number, f"{what} after a later one of its channel")
                in_channel[source] = number
                if sent.is_late:
                    continue
                require(latest.get(sent.connection, -1) < number, f"{what} after a later one of its client")
                latest[sent.connection] = number
                for key, place in sent.places.items():
                    if place >= highest.get(key, (0, 0))[0]:
                        highest[key] = place, number
                        continue
                    other = highest[key][1]
                    since_us = min(sent.sent_us, self.sent[other].sent_us)
                    is_excused = any(since_us <= each <= heard_us for each in self._lapses_us)
                    require(
                        is_excused and self.excuses_lapses, f"{what} after {other}, which used {key!r} later"
                    )
                    self.counts["excuse_message"] += 1

    def _check_acknowledged(self, listener: Listener) -> None:
        """Check that a subscriber has got each acknowledged message before those that were sent later."""
        if listener.first is None or not (listener.heard or listener.session.is_open):
            return
        process, heard = listener.process, list(listener.heard)
        places = {number: at for at, number in enumerate(heard)}
        latest_us = [0, *accumulate((self.sent[number].sent_us for number in heard), max)]
        front, node = process.server.front, process.node.api.node_id
        is_due = not (listener.is_guest or front.message_order.held or front.losses.notices)
        may_leave = listener.is_guest or not listener.session.is_open or bool(front.losses.notices)
        end = max(heard, default=0) if listener.is_guest or not listener.session.is_open else len(self.sent)
        for number, sent in enumerate(self.sent[listener.first : end], listener.first):
            if not (sent.has_succeeded and sent.is_promised and sent.channel in listener.channels):
                continue
            what = f"a subscriber of node {process.number}"
            if latest_us[places.get(number, len(heard))] > sent.answered_us:
                is_excused = node in sent.unconfirmed and may_leave and self.excuses_lapses
                Checker.MESSAGES.require(is_excused, f"{what} has got a later message before {number}")
                self.counts["excuse_message"] += 1
            elif number not in places and is_due and listener.session.is_open:
                is_recent = self._cluster.events.now_us - sent.answered_us < ARRIVAL_MS * MS
                Checker.MESSAGES.require(is_recent, f"{what} is connected, but has missed message {number}")

    # ---- lapses ----

    @contextmanager
    def watching(self) -> Iterator[None]:
        with (
            wrapped(MessageOrder, _remember=self._remember),
            wrapped(Confirmations, _announce=self._announce),
            wrapped(Services, publish=self._publish),
            wrapped(PeerSubscriptions, owed=self._owed),
        ):
            yield

    def _lapse_if(self, has_happened: object) -> None:
        if has_happened:
            self._lapses_us.append(self._cluster.events.now_us)

    def _remember(self, remember: Method, order: MessageOrder, *arguments: Any, is_complete: bool) -> None:
        """While a link is down, a node that has no room for more commits forgets the older ones."""
        before = order._early
        remember(order, *arguments, is_complete=is_complete)
        self._lapse_if(order._early is not before and not order._has_asked_all)

    def _announce(
        self, announce: Method, own: Confirmations, turn: Any, peer: int, *rest: Any, **flags: bool
    ) -> None:
        for sent in self.sent:
            if not sent.answered_us and sent.process.node.api is own._node:
                sent.unconfirmed.add(peer)
        announce(own, turn, peer, *rest, **flags)

    def _publish(self, publish: Method, front: Services, message: Published, *client: int) -> Any:
        """Wrong clocks can confuse the eras of a slot that moves."""
        if self._keys and message.channel.startswith(b"ordered"):
            earlier, self._owners = (
                self._owners,
                [front.node.group_of_slot[key_slot(key)] for key in self._keys],
            )
            self._lapse_if(earlier and earlier != self._owners)
        return publish(front, message, *client)

    def _owed(self, owed: Method, *arguments: Any) -> Any:
        found = owed(*arguments)
        for message in found:
            if message.channel.startswith(b"ordered"):
                self.sent[int(message.message)].is_late = True
        return found
