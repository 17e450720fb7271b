"""Asks peers about their clients, and answers them.  What questions mean is up to `redraft.server`.

Always true: whoever asks is called back once, within its time and a tick.  A peer gets questions in the
order in which they were asked, and none while its link is congested: asking must not cost a link.  The
exception to both is a small question that is *insisted* on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from redraft.base.limits import FORWARDED_REPLY_BYTES_MAX
from redraft.commands import semantics
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.peers.publisher import is_congested
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.client_messages import PeerAnswer, PeerQuestion, Result, Subject
from redraft.node.transport.node_messages import NO_GROUP

ANSWER_MS_MAX: Final = 1000.0
"""How long a peer is waited for, unless it is silent."""
SILENT_MS_MAX: Final = 3000.0
"""The clients of a peer that is silent for longer don't count.  A few missed heartbeats mean
nothing: one long command, there or here, is enough for that."""

Results = dict[int, int | bytes]
"""The results of the peers that have answered."""


class _Asked(NamedTuple):
    awaited: set[int]
    results: Results
    then: Callable[[Results], None]


class PeerQuestions:
    """The open questions of a node.  `answer` gets a peer and the subject that it asks about."""

    def __init__(self, context: NodeContext, links: Links, heartbeat: Heartbeat) -> None:
        self._context = context
        self._links = links
        self._heartbeat = heartbeat
        self._asked: dict[int, _Asked] = {}
        self._last_number = 0
        self.answer: Callable[[int, Subject], Result] = lambda _peer, _subject: None
        self.answer_later: dict[type[Subject], Callable[[Any, Callable[[Result], None]], None]] = {}
        """Replaces `answer` for subjects that take time.  It gets a function that sends the result."""
        self.on_link_down: list[Callable[[int], None]] = []
        """These get a peer whose link has broken, and drop what they keep for that link."""

    def link_ids(self) -> dict[int, int]:
        """Return the peers that take questions, each with a number that changes when some may be lost."""
        if self._context.semantics < semantics.RELEASE_0_3:
            return {}
        return {
            peer: link.link_id
            for peer, link in self._links.by_peer.items()
            if link.semantics >= semantics.RELEASE_0_3
        }

    def link_id(self, peer: int) -> int:
        """Return that number for any peer, 0 without a link."""
        return self._links.link_id(peer)

    def has_room(self, peer: int) -> bool:
        """Whether a question to a peer of `link_ids` would be sent now."""
        link = self._links.by_peer.get(peer)
        return link is not None and not is_congested(link, self._context.config)

    def is_silent(self, peer: int) -> bool:
        """Whether a peer is taken for dead, though its link may look up."""
        contact = self._heartbeat.contact(peer)
        return not contact.answers and contact.silent_ms > SILENT_MS_MAX

    def ask(
        self,
        subjects: Mapping[int, Subject],
        then: Callable[[Results], None],
        within_ms: float = ANSWER_MS_MAX,
        *,
        insists: bool = False,
    ) -> None:
        """Ask peers of `link_ids`; `then` is called at once if none is waited for.

        With `insists` a congested link is used too, and the time does not run out while a living peer's link
        has a backlog.
        """
        number = self._last_number = self._last_number + 1
        sent = list(subjects if insists else filter(self.has_room, subjects))
        for peer in sent:
            self._links.send(peer, NO_GROUP, PeerQuestion(number, subjects[peer]))
        if awaited := {peer for peer in sent if not self.is_silent(peer)}:
            self._asked[number] = _Asked(awaited, {}, then)
            deadline_ms = self._context.now_ms() + within_ms
            self._context.scheduler.call_later(partial(self._watch, number, deadline_ms, insists))
        else:
            then({})

    def _watch(self, number: int, deadline_ms: float, insists: bool) -> None:
        """Send heartbeats to the peers that owe an answer, and give up when they are late."""
        if (asked := self._asked.get(number)) is None:
            return
        context = self._context
        for peer in asked.awaited:
            self._heartbeat.watch(peer)
        left_ms = deadline_ms - context.now_ms()
        if left_ms > 0 or (
            insists
            and any(self._links.queued_bytes(peer) and not self.is_silent(peer) for peer in asked.awaited)
        ):
            again = partial(self._watch, number, deadline_ms, insists)
            context.scheduler.call_later(again, min(left_ms, context.config.heartbeat_ms))
        else:
            self._asked.pop(number).then(asked.results)

    def on_question(self, peer: int, _group: int, message: PeerQuestion) -> None:
        """A peer asks."""
        send = partial(self._send_answer, peer, self.link_id(peer), message.number)
        if later := self.answer_later.get(type(message.subject)):
            later(message.subject, send)
        else:
            send(self.answer(peer, message.subject))

    def _send_answer(self, peer: int, link_id: int, number: int, result: Result) -> None:
        if link_id != self.link_id(peer):  # the peer may have restarted, and uses the numbers again
            return
        if isinstance(result, bytes) and (len(result) > FORWARDED_REPLY_BYTES_MAX or not self.has_room(peer)):
            result = None
        self._links.send(peer, NO_GROUP, PeerAnswer(number, result))

    def on_answer(self, peer: int, _group: int, message: PeerAnswer) -> None:
        """A peer answers, perhaps too late."""
        asked = self._asked.get(message.number)
        if asked is not None and peer in asked.awaited:
            asked.awaited.remove(peer)
            if message.result is not None:
                asked.results[peer] = message.result
            if not asked.awaited:
                self._asked.pop(message.number).then(asked.results)

    def link_down(self, peer: int) -> None:
        """Stop waiting for the answers of a peer."""
        for listener in self.on_link_down:
            listener(peer)
        for number in list(self._asked):
            self.on_answer(peer, NO_GROUP, PeerAnswer(number, None))
