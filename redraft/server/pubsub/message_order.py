"""Holds the messages of transactions at a subscriber's node, and delivers them in the order of their commits.

A message follows the earlier ones of its connection, and those of commits that used one of its keys at an
earlier position.  Each *round* asks all nodes to answer when their open publications have ended
(`redraft.node.peers.publications`).  Links keep their order, so by then everything has arrived that precedes
the messages from before the round.  These are delivered, after whatever precedes them.

Invariants: each message is delivered once, and those of a connection in the order of their arrival.  None is
held for more than two rounds, and a round lasts about ORDER_WAIT_MS at most.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Final

from redraft.base.limits import HELD_MESSAGES_BYTES_MAX
from redraft.node.node_api import NodeApi
from redraft.node.peers.kept_messages import bytes_of
from redraft.node.peers.publications import ORDER_WAIT_MS
from redraft.node.transport.client_messages import AwaitPublications
from redraft.node.transport.node_messages import Ordered, Published, Stamp

_AWAIT: Final = AwaitPublications()


class MessageOrder:
    def __init__(
        self, node: NodeApi, deliver: Callable[[Published], object], wake: Callable[[], None]
    ) -> None:
        self._node, self._deliver, self._wake = node, deliver, wake
        self.held: list[Ordered] = []
        self._by_connection: dict[int, deque[Ordered]] = {}
        self._bytes = 0
        self._due = 0
        """How many of the first messages were held when the round began."""
        self._awaited = 0
        """The round waits for two things: this node's publications, and the answers of its peers."""
        self._waiting: list[tuple[Callable[[], None], int]] = []
        """The functions given to `after_held`, each with the number of the round that ends its wait."""
        self._rounds = 0
        node.questions.answer_later[AwaitPublications] = self._answer

    def _answer(self, _subject: AwaitPublications, send: Callable[[int], None]) -> None:
        self._node.publications.after_open(partial(send, 0))

    def add(self, message: Ordered) -> None:
        """Hold a message, unless nothing can precede it."""
        if message.stamp is None and message.connection not in self._by_connection:
            self._deliver(message)
            return
        self._bytes += bytes_of(message, self.held[-1] if self.held else None)
        self.held.append(message)
        self._by_connection.setdefault(message.connection, deque()).append(message)
        if self._bytes > HELD_MESSAGES_BYTES_MAX:
            self._release(len(self.held))
        elif len(self.held) == 1:
            self._wake()

    def after_held(self, then: Callable[[], None]) -> None:
        """Call a function once the messages that are held now have been delivered."""
        if self.held:
            self._waiting.append((then, self._rounds + 1))
        else:
            then()

    def flush(self) -> None:
        """End a round whose answers have come, and begin the next.  Call this while messages are held."""
        if self._awaited:
            return
        if self._due:
            self._release(self._due)
        if self.held:
            self._due, self._awaited, questions = len(self.held), 2, self._node.questions
            self._rounds += 1
            questions.ask(dict.fromkeys(questions.link_ids(), _AWAIT), self._answered, ORDER_WAIT_MS)
            self._node.publications.after_open(self._answered)
            self._wake()

    def _answered(self, _results: object = None) -> None:
        assert self._awaited > 0, "each of a round's two waits ends once"
        self._awaited -= 1
        if not self._awaited:
            self._wake()

    def _release(self, count: int) -> None:
        """Deliver the first `count` messages, and all that precede them."""
        held, order = self.held, list(_in_order(self.held, count))
        due, messages = set(order), []
        assert len(due) == len(order), "a message is delivered once"
        assert due.issuperset(range(count)), "no message is held for more than two rounds"
        self.held, self._due = [each for at, each in enumerate(held) if at not in due], 0
        self._bytes = sum(map(bytes_of, self.held, [None, *self.held]))
        for at in order:
            # This is `held[at]`, unless inexact stamps contradict the connection's order.
            messages.append((queue := self._by_connection[held[at].connection]).popleft())
            if not queue:
                del self._by_connection[held[at].connection]
        assert sum(map(len, self._by_connection.values())) == len(self.held)
        for message in messages:
            self._deliver(message)
        waiting, self._waiting = self._waiting, []
        for then, number in waiting:
            if self.held and number > self._rounds:
                self._waiting.append((then, number))
            else:
                then()


def _predecessors(held: Sequence[Ordered]) -> list[list[int]]:
    """Return for each message the indexes of those that directly precede it."""
    before: list[list[int]] = []
    latest: dict[int, int] = {}
    stamps: dict[object, Stamp] = {}
    commits = defaultdict[object, list[int]](list)
    for at, message in enumerate(held):
        before.append([latest[message.connection]] if message.connection in latest else [])
        latest[message.connection] = at
        if (stamp := message.stamp) is not None:
            commits[stamp.name].append(at)
            # A recalled delegation brings an estimate, which is lower than the exact stamp.
            if (known := stamps.setdefault(stamp.name, stamp)) is not stamp and stamp.places > known.places:
                stamps[stamp.name] = stamp
    by_key = defaultdict[int, list[tuple[object, int, int]]](list)
    for name, own in commits.items():
        if len(own) > 1:
            own.sort(key=lambda at: held[at].rank)
            for earlier, later in pairwise(own):
                before[later].append(earlier)
        for position, keys in stamps[name].places:
            use = position, own[0], own[-1]
            for key in keys:
                by_key[key].append(use)
    for uses in by_key.values():
        for (_, _, last), (_, first, _) in pairwise(sorted(uses)) if len(uses) > 1 else ():
            before[first].append(last)
    return before


def _in_order(held: Sequence[Ordered], count: int) -> Iterator[int]:
    """Yield the indexes of the first `count` messages and of all that precede them, predecessors first."""
    before, seen = _predecessors(held), set[int]()
    path = [(-1, iter(range(count)))]
    while path:
        for at in path[-1][1]:
            if at not in seen:
                seen.add(at)
                path.append((at, iter(before[at])))
                break
        else:
            if (at := path.pop()[0]) >= 0:
                yield at
