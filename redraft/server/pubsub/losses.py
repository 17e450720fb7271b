"""Disconnects the subscribers that may have missed a message, as that is how Redis tells them of a loss.

A node learns of a possible loss in four ways:

- A peer has answered its publishers without this node's confirmation, and says so in a notice
  (`redraft.server.pubsub.confirmations`).  Until that peer *settles*, no other node's message can be put in
  order with them.  The subscribers of those topics are disconnected if they get such a message or have just
  got one, if the messages were dropped, or if the peer doesn't settle in time.
- A peer whose transactions publish vanishes, so that a commit may remain unpublished.
- A transaction with messages has an unknown outcome.
- This node is cut off from the majority, so that no notice may reach it.

Invariant: a subscriber gets no further message from the moment at which it is chosen.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Collection, Iterable
from math import inf
from typing import Final, NamedTuple

from redraft.base.plurals import counted
from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import SILENT_MS_MAX
from redraft.node.transport.client_messages import Leaving, Publishing, Settled, Unconfirmed
from redraft.node.transport.node_messages import Ordered, Published, Topic
from redraft.node.transport.reactor import Reactor
from redraft.server.clients.connection_set import ID_STEP
from redraft.server.pubsub.channels import Receivers, Subscriber
from redraft.server.pubsub.confirmations import NOTICE_MS, Confirmations, Topics

SETTLE_MS_MAX: Final = NOTICE_MS + 2000.0
"""How long after a notice its messages count as lost, unless their node has settled."""
CUT_OFF_MS_MAX: Final = SILENT_MS_MAX
"""How long a node keeps its subscribers while it is cut off from the majority."""
RECENT_SECONDS: Final = 8
"""How long a node remembers where messages came from.  If a notice takes longer, the node is cut off."""
UNREAD_MS: Final = 300.0
"""How long a peer must remain silent, since after a pause of this node its answers may only be unread."""

log = logging.getLogger("redraft.server")


class _Notice(NamedTuple):
    said: Unconfirmed
    arrived_ms: float


class Losses:
    """The subscribers' side of the protocol.  `gaps` counts how often it has disconnected any."""

    def __init__(
        self, node: NodeApi, receivers: Receivers, confirmations: Confirmations, reactor: Reactor
    ) -> None:
        self._reactor = reactor
        self._leaving: dict[Subscriber, None] = {}
        self._node, self._receivers, self._confirmations = node, receivers, confirmations
        self.notices: dict[tuple[int, int, int], _Notice] = {}
        """The notices that aren't settled, by origin, incarnation and number.  Each comes from many peers."""
        self._settled: dict[int, tuple[int, int]] = {}
        self._limited: dict[tuple[int, bool], set[Subscriber]] = {}
        """The subscribers that the notices concern, by origin and by whether the messages are lost."""
        self._limited_version: object = None
        self._recent = deque([defaultdict[int, Topics](Topics)], RECENT_SECONDS)
        """For each of the last seconds, the topics of the messages that each node has had receivers for."""
        self._second_ms = node.running_ms()
        self._publishers: dict[int, float] = {}
        """Maps each peer whose transactions publish to when its silence was noticed, or to infinity."""
        self._cut_off_ms = inf
        self.gaps = 0
        node.questions.on_link_down.append(self._link_down)
        node.publications.lose = self._lose_everywhere

    def disconnect(self, subscribers: Iterable[Subscriber], why: str) -> None:
        """Send these subscribers nothing more.  They are closed soon, since one may be in a command now."""
        if leaving := dict.fromkeys(each for each in subscribers if each not in self._leaving):
            self.gaps += 1
            log.warning("%s: disconnecting %s", why, counted(len(leaving), "subscriber"))
            for each in leaving:
                each.close_after_reply()
            self._leaving |= leaving
            self._reactor.after_callbacks(self._close)
            self._reactor.wake()

    def _close(self) -> None:
        while self._leaving:
            self._leaving.popitem()[0].close()

    def _lose(self, topics: Iterable[Topic] | None, why: str) -> None:
        self.disconnect(self._receivers.of(topics), why)

    def _lose_everywhere(self, topics: Collection[Topic] | None) -> None:
        """Report the messages of a transaction that may have committed.  Unknown topics are None."""
        confirmations = self._confirmations
        if confirmations.is_on and (topics is not None or self._node.node_id in confirmations.publishers):
            confirmations.lose(topics)
            self._lose(topics, "a transaction with messages has an unknown outcome")

    def note(self, message: Ordered) -> None:
        """Remember that a message has found receivers."""
        self._recent[-1][message.connection % ID_STEP].add(((message.shard, message.channel),))

    def _take_notice(self, said: Unconfirmed) -> None:
        key = said.origin, said.incarnation, said.number
        if key in self.notices or key[1:] <= self._settled.get(said.origin, (0, 0)):
            return
        self.notices[key], self._limited_version = _Notice(said, self._node.running_ms()), None
        if limited := set(self._receivers.of(said.topics)):
            others = Topics()
            for source, topics in (item for second in self._recent for item in second.items()):
                others.add(topics.names if source != said.origin % ID_STEP else ())
            overtaken = filter(limited.__contains__, self._receivers.of(others.names))
            self.disconnect(overtaken, f"messages from node {said.origin} may have been overtaken")

    def check(self, message: Published) -> None:
        """Disconnect the subscribers that a message must not reach.  Call this while there are notices."""
        if self._limited_version != (version := self._receivers.version):
            self._limited, self._limited_version = {}, version
            for said, _ in self.notices.values():
                limited = self._limited.setdefault((said.origin, said.is_lost), set())
                limited.update(self._receivers.of(said.topics))
        source = message.connection % ID_STEP if isinstance(message, Ordered) else None
        for (origin, is_lost), limited in self._limited.items():
            if limited and (is_lost or origin % ID_STEP != source):
                receivers = self._receivers.of([(message.shard, message.channel)])
                why = f"messages from node {origin} are missing"
                self.disconnect([each for each in receivers if each in limited], why)

    def received(self, peer: int, subject: Unconfirmed | Settled | Publishing | Leaving) -> None:
        node, confirmations = self._node, self._confirmations
        match subject:
            case Unconfirmed() if subject.target != node.node_id:
                confirmations.relay(subject)
            case Unconfirmed():
                self._take_notice(subject)
            case Settled(incarnation, number, lost):
                self._settled[peer] = incarnation, number
                for key in [key for key in self.notices if (peer, 0, 0) < key <= (peer, incarnation, number)]:
                    self._end(key, has_arrived=key[1] == incarnation)
                self._lose(lost, f"messages from node {peer} were lost")
            case Publishing(origin, is_over=True):
                confirmations.publishers.discard(origin)
                self._publishers.pop(origin, None)
            case Publishing(origin) if origin == node.node_id:
                confirmations.expect(origin)
            case Publishing(origin):
                if origin not in confirmations.departed:
                    self._publishers.setdefault(origin, inf)
                    if not node.questions.link_id(origin):
                        self._link_down(origin)
            case Leaving():
                confirmations.departed.add(peer)
                self._publishers.pop(peer, None)

    def _end(self, key: tuple[int, int, int], *, has_arrived: bool) -> None:
        said, self._limited_version = self.notices.pop(key).said, None
        if said.is_lost or not has_arrived:
            self._lose(said.topics, f"messages from node {said.origin} are missing")

    def _link_down(self, peer: int) -> None:
        if self._publishers.pop(peer, None) is not None:
            self._lose(None, f"node {peer} is gone, and may not have published its last transactions")

    def review(self) -> None:
        """Give up on late messages and silent publishers, and notice if this node is cut off."""
        node = self._node
        now_ms, is_silent = node.running_ms(), node.heartbeat.is_silent
        if now_ms - self._second_ms >= 1000:
            self._second_ms = now_ms
            self._recent.append(defaultdict(Topics))
            self._check_majority(now_ms)
        for key in [key for key, each in self.notices.items() if now_ms - each.arrived_ms > SETTLE_MS_MAX]:
            self._end(key, has_arrived=False)
        for peer, since_ms in list(self._publishers.items()):
            if not is_silent(peer):
                self._publishers[peer] = inf
            elif since_ms == inf:
                self._publishers[peer] = now_ms
            elif since_ms > -inf and now_ms - since_ms > UNREAD_MS:
                self._publishers[peer] = -inf  # One disconnection is enough for each silence.
                self._lose(None, f"node {peer} is silent, and may not have published its last transactions")

    def _check_majority(self, now_ms: float) -> None:
        node, confirmations = self._node, self._confirmations
        members = node.members if self._receivers.exist and confirmations.is_on else ()
        silent = {each.node_id for each in members if node.heartbeat.is_silent(each.node_id)}
        if not silent or confirmations.has_majority(silent):
            self._cut_off_ms = inf
        elif now_ms - self._cut_off_ms >= CUT_OFF_MS_MAX:
            self._cut_off_ms = now_ms
            self._lose(None, "this node is cut off from the majority")
        else:
            self._cut_off_ms = min(self._cut_off_ms, now_ms)
