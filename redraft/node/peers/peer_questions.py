"""A simple RPC mechanism between nodes.  `redraft.server` defines what the questions mean.

The caller's callback runs exactly once, at most one tick after the timeout.  A peer receives questions in the
order in which they were asked.  Questions are held back while the link is congested, so that they never
overflow and close it.  A small question asked with `insists` is exempt from both of these last two rules.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from redraft.base.limits import ANSWER_MS_MAX, FORWARDED_REPLY_BYTES_MAX
from redraft.base.wiring import unwired
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.peers.publisher import is_congested
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.client_messages import PeerAnswer, PeerQuestion, Result, Subject
from redraft.node.transport.node_messages import NO_GROUP

SILENT_MS_MAX: Final = 3000.0
"""A peer that has been silent for longer than this is presumed dead, and its clients are ignored.

A few missed heartbeats prove nothing, because one long command on either node can cause them.
"""

Results = dict[int, int | bytes]
"""Maps each peer that answered a question to its result."""


class _Asked(NamedTuple):
    awaited: set[int]
    results: Results
    then: Callable[[Results], None]


class PeerQuestions:
    """Tracks a node's outstanding questions to peers, and answers theirs with `answer(peer, subject)`."""

    def __init__(self, context: NodeContext, links: Links, heartbeat: Heartbeat) -> None:
        self._context = context
        self._links = links
        self._heartbeat = heartbeat
        self._asked: dict[int, _Asked] = {}
        self._last_number = 0
        self.answer: Callable[[int, Subject], Result] = unwired
        self.answer_later: dict[type[Subject], Callable[[Any, Callable[[Result], None]], None]] = {}
        """Asynchronous handlers by question type.  Each gets the question and a callback for the result."""
        self.on_link_up: list[Callable[[int], None]] = []
        self.on_link_down: list[Callable[[int], None]] = []
        """Callbacks that receive a disconnected peer's ID, and drop the state that they keep for its link."""

    def link_ids(self) -> dict[int, int]:
        """Map each connected peer to its link ID.  A new ID means possible message loss."""
        return {peer: link.link_id for peer, link in self._links.by_peer.items()}

    def link_id(self, peer: int) -> int:
        """Return the ID of the link to a peer, or 0 if there is no link."""
        return self._links.link_id(peer)

    def has_room(self, peer: int) -> bool:
        """Return whether a peer's link is up and uncongested, so that a question would be sent now."""
        link = self._links.by_peer.get(peer)
        return link is not None and not is_congested(link, self._context.config)

    def is_silent(self, peer: int) -> bool:
        """Return whether a peer is presumed dead, even if its link appears to be up."""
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
        """Send each peer its question, and call `then` with the answers that arrive in time.

        The peers must be among `link_ids`.  `then` is called immediately if there is no peer to wait for.
        With `insists`, congested links are used too, and the timeout is extended while a live peer's link has
        a backlog.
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

    def tell(self, peer: int, subject: Subject) -> None:
        """Send a peer a small question whose answer doesn't matter, even if the link is congested."""
        self._links.send(peer, NO_GROUP, PeerQuestion(0, subject))

    def _watch(self, number: int, deadline_ms: float, insists: bool) -> None:
        """Keep pinging the peers that haven't answered a question, and give up at its deadline."""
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
        send = partial(self._send_answer, peer, self.link_id(peer), message.number)
        if later := self.answer_later.get(type(message.subject)):
            later(message.subject, send)
        else:
            send(self.answer(peer, message.subject))

    def _send_answer(self, peer: int, link_id: int, number: int, result: Result) -> None:
        # The peer may have restarted, in which case it reuses its question numbers.
        if link_id != self.link_id(peer):
            return
        if isinstance(result, bytes) and (len(result) > FORWARDED_REPLY_BYTES_MAX or not self.has_room(peer)):
            result = None
        self._links.send(peer, NO_GROUP, PeerAnswer(number, result))

    def on_answer(self, peer: int, _group: int, message: PeerAnswer) -> None:
        """Record a peer's answer, unless the question has already timed out."""
        asked = self._asked.get(message.number)
        if asked is not None and peer in asked.awaited:
            asked.awaited.remove(peer)
            if message.result is not None:
                asked.results[peer] = message.result
            if not asked.awaited:
                self._asked.pop(message.number).then(asked.results)

    def link_up(self, peer: int) -> None:
        for listener in self.on_link_up:
            listener(peer)

    def link_down(self, peer: int) -> None:
        """Stop waiting for a disconnected peer's answers, and run the `on_link_down` callbacks."""
        for listener in self.on_link_down:
            listener(peer)
        for number in list(self._asked):
            self.on_answer(peer, NO_GROUP, PeerAnswer(number, None))
