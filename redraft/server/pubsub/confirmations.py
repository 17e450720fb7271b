"""Holds a publisher's reply until its messages are at the subscribers' nodes, or these will hear of the lack.

In each turn, one question follows the messages on every link that leads to a subscriber.  Links keep their
order, so the answer confirms them all, and any message that is published after the reply arrives later.

A peer that doesn't answer is *behind*, and nobody waits for it until it answers heartbeats again.  Instead,
this node announces the *topics* of the unconfirmed or dropped messages to all peers, which relay that notice
ahead of their own next messages (`redraft.server.pubsub.losses`).  The reply waits for these peers.

Invariants:
- When a publisher gets its reply, each node that may have a subscriber has either the message, or a notice on
  its way from a majority (`_votes_of`).  Without such a majority, the connection is closed.
- A topic that this node has announced or relayed is *owed* to the peer until that has confirmed a `Settled`.
  A new link begins with the topics that are owed, which then count as lost.
- Replies are released in the order of their turns.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from math import inf, lcm
from typing import Final, NamedTuple

from redraft.base.limits import ANSWER_MS_MAX, TOPICS_BYTES_MAX
from redraft.commands.gates import CONFIRMED_MESSAGES
from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import SILENT_MS_MAX, Results
from redraft.node.transport.client_messages import (
    Confirm,
    Leaving,
    Publishing,
    Settled,
    Subject,
    Unconfirmed,
)
from redraft.node.transport.node_messages import NO_GROUP, Published, Topic
from redraft.node.transport.reactor import Reactor
from redraft.topology.records import NodeRecord

NOTICE_MS: Final = 1000.0
"""For how long a notice also covers the later messages of its topics."""
TOPIC_BYTES: Final = 64
"""What a topic counts toward TOPICS_BYTES_MAX, on top of its name."""

_CONFIRM: Final = Confirm()


class Topics:
    """A set of topics, which turns into that of all topics when it grows too large."""

    __slots__ = ("_bytes", "_names")

    def __init__(self) -> None:
        self._names: dict[Topic, None] = {}
        self._bytes = 0

    @property
    def names(self) -> list[Topic] | None:
        """The topics, or None for all."""
        return list(self._names) if self._bytes <= TOPICS_BYTES_MAX else None

    def add(self, topics: Iterable[Topic] | None) -> bool:
        """Add some topics, or all for None.  Return whether any is new."""
        before = self._bytes
        if before > TOPICS_BYTES_MAX:
            return False
        if topics is None:
            self._bytes = TOPICS_BYTES_MAX + 1
        for topic in topics or ():
            if topic not in self._names and self._bytes <= TOPICS_BYTES_MAX:
                self._bytes += len(topic[1]) + TOPIC_BYTES
                if self._bytes <= TOPICS_BYTES_MAX:
                    self._names[topic] = None
        return self._bytes > before


def _votes_of(nodes: Sequence[NodeRecord]) -> dict[int, int]:
    """Map each member to its votes in a majority.

    Groups survive the loss of one of three localities or machines, however many nodes it has.  So must
    pub/sub, and each of these therefore has the same number of votes.
    """
    for places in ([each.locality or each.machine for each in nodes], [each.machine for each in nodes]):
        if len(sizes := Counter(places)) > 2:
            votes = lcm(*sizes.values())
            return {each.node_id: votes // sizes[place] for each, place in zip(nodes, places, strict=True)}
    return {each.node_id: 1 for each in nodes}


class _Question(NamedTuple):
    peer: int
    asked_ms: float
    topics: Collection[Topic] | None
    """The topics of the messages that the answer confirms."""


class _Turn:
    """What the replies of one turn's publishers wait for."""

    __slots__ = ("began_ms", "clients", "questions", "replies", "unasked", "unsent")

    def __init__(self, began_ms: float) -> None:
        self.began_ms = began_ms
        self.unasked = defaultdict[int, Topics](Topics)
        self.unsent: list[Published] = []
        """The messages for the peers whose first link is still expected, as just after a start."""
        self.questions: dict[int, _Question] = {}
        self.clients: list[int] = []
        self.replies: list[Callable[[], None]] = []

    def questions_for(self, peer: int) -> list[int]:
        return [number for number, each in self.questions.items() if each.peer == peer]


class Confirmations:
    """The publishers' side of the protocol.  `close` ends the connection of a client with the given id."""

    def __init__(self, node: NodeApi, reactor: Reactor, close: Callable[[int], None]) -> None:
        self._node, self._reactor, self._close = node, reactor, close
        self.awaited: dict[int, _Turn] = {}
        """Maps the id of each client whose replies must wait to the last turn in which it has published."""
        self.current: _Turn | None = None
        self._turns: deque[_Turn] = deque()
        self._number = 0
        """The number of the last question or notice."""
        self._behind: set[int] = set()
        self._members: object = None
        self._votes: dict[int, int] = {}
        self._unlinked: set[int] = set()
        self._owed = defaultdict[int, Topics](Topics)
        self._announced = defaultdict[tuple[int, bool], Topics](Topics)
        """The topics of the notices since `_announced_ms`, by peer and by whether they report a loss."""
        self._announced_ms = self._cut_off_ms = -inf
        self.publishers: set[int] = set()
        """The nodes of which this one has told its peers that their transactions publish."""
        self.departed: set[int] = set()
        """The peers that have said that they are stopping gracefully."""
        self._farewell: _Turn | None = None
        """The turn in which this node has said so.  It accepts no transactions afterward."""
        node.questions.on_link_up.append(self._link_up)
        node.questions.on_link_down.append(self._link_down)
        node.publications.expect, node.publications.take_leave = self.expect, self._take_leave
        self._follow_members()

    @property
    def is_on(self) -> bool:
        return self._node.semantics >= CONFIRMED_MESSAGES

    # ---- messages ----

    @property
    def lacks_links(self) -> bool:
        return bool(self._unlinked)

    def sent(self, client: int, message: Published, reached: Sequence[int], missed: Sequence[int]) -> None:
        """Note which of the peers that may have subscribers were sent a client's message, and which not."""
        if not ((reached or missed or self._unlinked) and self.is_on):
            return
        turn, topics = self._turn(), ((message.shard, message.channel),)
        if client and self.awaited.get(client) is not turn:
            self.awaited[client] = turn
            turn.clients.append(client)
        if unlinked := self._unlinked:
            reached, missed = [*reached, *(unlinked - self._behind)], [*missed, *(unlinked & self._behind)]
            if not unlinked <= self._behind:
                turn.unsent.append(message)
        for peer in reached:
            if peer in self._behind:
                self._announce(turn, peer, topics, is_lost=False)
            else:
                turn.unasked[peer].add(topics)
        for peer in missed:
            self._announce(turn, peer, topics, is_lost=True)

    def lose(self, topics: Collection[Topic] | None) -> None:
        """Tell all peers that they will never get certain messages."""
        for peer in self._node.peers:
            if peer in self._behind or peer in self._unlinked:
                self._announce(self._turn(), peer, topics, is_lost=True)
            else:
                self._owed[peer].add(topics)
                self._settle(peer, is_lost=True)

    def after(self, client: int, reply: Callable[[], None]) -> None:
        """Call `reply` once the messages of a client in `awaited` are confirmed."""
        self.awaited[client].replies.append(reply)

    def _turn(self) -> _Turn:
        if self.current is None:
            self.current = _Turn(self._node.running_ms())
            self._turns.append(self.current)
            self._reactor.after_callbacks(self._end_turn)  # The questions then share the messages' packets.
        return self.current

    def _end_turn(self) -> None:
        turn, self.current = self.current, None
        assert turn is not None
        while turn.unasked:
            peer, topics = turn.unasked.popitem()
            self._ask(turn, peer, _CONFIRM, topics.names)
        self._release()

    def _ask(self, turn: _Turn, peer: int, subject: Subject, topics: Collection[Topic] | None = ()) -> None:
        """Send a peer a question, for whose answer the turn waits unless the peer is behind."""
        if peer in self._behind and topics == ():
            self._node.questions.tell(peer, subject)
            return
        number = self._number = self._number + 1
        turn.questions[number] = _Question(peer, self._node.running_ms(), topics)
        if peer not in self._unlinked:
            answered = partial(self._answered, turn, number)
            self._node.questions.ask({peer: subject}, answered, inf, insists=True)

    def _answered(self, turn: _Turn, number: int, results: Results) -> None:
        if number not in turn.questions:
            return
        if not results:  # The peer is presumed dead, and `review` gives up on it.
            turn.questions[number] = turn.questions[number]._replace(asked_ms=-inf)
            return
        del turn.questions[number]
        self._release()

    def _release(self) -> None:
        turns = self._turns
        while turns and not turns[0].questions and turns[0] is not self.current:
            turn = turns[0]
            is_known = not (turn.clients and self._behind) or self.has_majority(self._behind)
            if not is_known and self._node.running_ms() - turn.began_ms < SILENT_MS_MAX:
                return
            turns.popleft()
            for client in turn.clients:
                if self.awaited.get(client) is turn:
                    del self.awaited[client]
                if not is_known:
                    self._close(client)
            for reply in turn.replies:
                reply()

    def has_majority(self, absent: set[int]) -> bool:
        """Return whether the other members are a majority.  Of two halves, the first member's counts."""
        votes, absent = self._votes, absent - self.departed
        lacking = sum(votes.get(each, 0) for each in absent)
        return 2 * lacking + (min(votes, default=0) in absent) <= sum(votes.values())

    @property
    def is_cut_off(self) -> bool:
        """Whether the node has lacked a majority for so long that it refuses to publish."""
        return self._cut_off_ms > -inf and self._node.running_ms() - self._cut_off_ms > SILENT_MS_MAX

    # ---- peers that are behind ----

    def _announce(self, turn: _Turn, peer: int, topics: Collection[Topic] | None, *, is_lost: bool) -> None:
        """Tell all peers that one of them may lack messages, unless a recent notice covers these."""
        node = self._node
        self._behind.add(peer)
        self._owed[peer].add(topics)
        if (now_ms := node.now_ms()) - self._announced_ms > NOTICE_MS:
            self._announced.clear()
            self._announced_ms = now_ms
        announced = self._announced[peer, is_lost]
        if announced.add(topics):
            self._number += 1
            named = None if topics is None or announced.names is None else list(topics)
            notice = Unconfirmed(node.node_id, node.incarnation, self._number, peer, named, is_lost)
            for each in sorted(node.questions.link_ids()):
                self._ask(turn, each, notice)

    def relay(self, notice: Unconfirmed) -> None:
        """Pass a peer's notice on to the node that it concerns."""
        self._owed[notice.target].add(notice.topics)
        self._node.questions.tell(notice.target, notice)

    def _settle(self, peer: int, *, is_lost: bool) -> None:
        """Tell a peer that it has all messages that it will get, and wait for it again from now on."""
        node, topics = self._node, self._owed.pop(peer).names
        self._behind.discard(peer)
        self._announced.pop((peer, False), None)
        self._announced.pop((peer, True), None)

        def answered(results: Results) -> None:
            if not results:
                self._owed[peer].add(topics)

        settled = Settled(node.incarnation, self._number, topics if is_lost else [])
        node.questions.ask({peer: settled}, answered, inf, insists=True)

    def _link_up(self, peer: int) -> None:
        self._unlinked.discard(peer)
        self.departed.discard(peer)
        had_majority = self.has_majority(self._behind)
        if peer in self._owed:
            self._settle(peer, is_lost=True)
        self._behind.discard(peer)
        for turn in self._turns:
            numbers = turn.questions_for(peer)
            for message in turn.unsent if numbers or peer in turn.unasked else ():
                self._node.send(peer, NO_GROUP, message)
            for number in numbers:
                self._ask(turn, peer, _CONFIRM, turn.questions.pop(number).topics)
        self._announced.clear()
        if self._turns and not had_majority:
            self._repeat_notices(self._turns[0])
        self.publishers &= {self._node.node_id}
        if self.publishers and not self._farewell:
            self._node.questions.tell(peer, Publishing(self._node.node_id))

    def _repeat_notices(self, turn: _Turn) -> None:
        """Hold the replies that have waited for a majority until a newly linked peer has the notices too."""
        for peer in sorted(self._behind & self._owed.keys()):
            self._announce(turn, peer, self._owed[peer].names, is_lost=peer in self._unlinked)

    def _link_down(self, peer: int) -> None:
        if peer in self._node.peers:
            self._unlinked.add(peer)
            self._behind.add(peer)
        for turn in list(self._turns):
            if (topics := turn.unasked.pop(peer, None)) is not None:
                self._announce(turn, peer, topics.names, is_lost=True)
            for number in turn.questions_for(peer):
                self._announce(turn, peer, turn.questions.pop(number).topics, is_lost=True)

    def _follow_members(self) -> None:
        self._members, peers = self._node.topology.nodes, self._node.peers
        self._votes = _votes_of(self._node.topology.nodes)
        self._unlinked = self._node.unlinked(peers)
        self._behind.intersection_update(peers)
        self._owed = defaultdict(Topics, {each: self._owed[each] for each in peers if each in self._owed})

    def review(self) -> None:
        """Give up on the peers that don't answer, and settle with those that answer again."""
        node = self._node
        if node.topology.nodes is not self._members:
            self._follow_members()
        for peer in [each for each in self._owed if node.questions.link_id(each)]:
            if node.heartbeat.watch(peer):
                self._settle(peer, is_lost=False)
        for turn in list(self._turns):
            for number in [number for number, each in turn.questions.items() if self._is_overdue(each)]:
                peer, _, topics = turn.questions.pop(number)
                self._announce(turn, peer, topics, is_lost=not node.questions.link_id(peer))
        if not (self._behind and self.is_on) or self.has_majority(self._behind):
            self._cut_off_ms = -inf
        elif self._cut_off_ms == -inf:
            self._cut_off_ms = node.running_ms()
        self._prepare_removal()
        self._release()

    def _is_overdue(self, question: _Question) -> bool:
        """A peer that is only slow or busy gets longer than one that has stopped answering."""
        node, peer = self._node, question.peer
        waited_ms = node.running_ms() - question.asked_ms
        if not node.questions.link_id(peer):
            return waited_ms > ANSWER_MS_MAX
        if node.heartbeat.watch(peer) or node.heartbeat.is_busy(peer):
            return waited_ms > SILENT_MS_MAX
        return waited_ms > node.config.heartbeat_ms and node.heartbeat.contact(peer).silent_ms > ANSWER_MS_MAX

    # ---- transactions whose messages a crash would lose ----

    def expect(self, origin: int) -> None:
        """Tell the peers that a node's transactions publish.  Call this before such a commit."""
        if origin not in self.publishers and self.is_on:
            if self._farewell and origin == self._node.node_id:
                return
            self.publishers.add(origin)
            for peer in sorted(self._node.questions.link_ids()):
                self._node.questions.tell(peer, Publishing(origin))

    def _prepare_removal(self) -> None:
        """Take `expect` back if this node may soon be removed, which cuts its links like a crash."""
        node = self._node
        if node.node_id in self.publishers and node.publications.are_ended:
            record = node.topology.node(node.node_id)
            if record is not None and (record.leaving or record.draining):
                self.publishers.remove(node.node_id)
                for peer in sorted(node.questions.link_ids()):
                    node.questions.tell(peer, Publishing(node.node_id, is_over=True))

    def _take_leave(self) -> bool:
        """Tell the peers that this node stops with nothing unpublished.  Return whether they know it."""
        if not self._farewell and self.is_on:
            self._farewell = turn = self._turn()
            for peer in sorted(self._node.questions.link_ids()):
                if self._node.heartbeat.answers(peer):
                    self._ask(turn, peer, Leaving())
                else:
                    self._node.questions.tell(peer, Leaving())
        return self._farewell not in self._turns
