"""Holds the messages of transactions at a subscriber's node, and delivers them in the order of their commits.

A message follows the earlier ones of its connection, and those of commits that used one of its keys at an
earlier position.  Each *round* asks all nodes to answer when their open publications have ended
(`redraft.node.peers.publications`).  Links keep their order, so by then everything has arrived that precedes
the messages from before the round.  These are delivered, after whatever precedes them.

A plain message is held only behind one that has a subscriber in common with it.  Whatever is delivered ahead
of a message was sent before that one arrived, so no message overtakes one that was acknowledged before it.

A round can end without all answers, or with a publication that is overdue.  Its commits are then remembered
until a round is complete.  If an earlier one arrives after all, their common subscribers are disconnected.

Invariants: each message is delivered once, and a subscriber gets those of a connection in the order of their
arrival.  None is held for more than two rounds, and a round lasts about ORDER_WAIT_MS at most.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise, takewhile
from typing import Final, NamedTuple

from redraft.base.limits import HELD_MESSAGES_BYTES_MAX
from redraft.node.node_api import NodeApi
from redraft.node.peers.kept_messages import MESSAGE_BYTES, bytes_of
from redraft.node.peers.peer_questions import Results
from redraft.node.peers.publications import ORDER_WAIT_MS
from redraft.node.transport.client_messages import AwaitPublications
from redraft.node.transport.node_messages import Ordered, Published, Stamp, Topic
from redraft.server.pubsub.channels import Receivers, Subscriber

_AWAIT: Final = AwaitPublications()


class _Commit(NamedTuple):
    name: object
    ranks: dict[Topic, int]
    """The rank of the last delivered message of each topic."""


class EarlyCommits:
    """The commits whose messages were delivered although those of earlier commits might still come."""

    def __init__(self) -> None:
        self.size = 0
        self.topics: dict[Topic, None] = {}
        self._by_key = defaultdict[int, list[tuple[tuple[int, int, int], _Commit]]](list)
        self._last: tuple[Stamp | None, list[_Commit]] = None, []
        """The last stamp that was looked up, and its result.  All messages of a batch share their stamp."""

    def add(self, messages: Iterable[Ordered]) -> None:
        commits: dict[object, _Commit] = {}
        self._last = None, []
        for message in messages:
            if (stamp := message.stamp) is None:
                continue
            if (commit := commits.get(stamp.name)) is None:
                commit = commits[stamp.name] = _Commit(stamp.name, {})
                for position, keys in stamp.places:
                    self.size += MESSAGE_BYTES * len(keys)
                    for key in keys:
                        self._by_key[key].append((position, commit))
            topic = message.shard, message.channel
            self.size += len(message.channel) + MESSAGE_BYTES if topic not in commit.ranks else 0
            commit.ranks[topic], self.topics[topic] = message.rank, None

    def after(self, stamp: Stamp, rank: int) -> list[Topic]:
        """Return the topics of the delivered messages that a message should have preceded."""
        if self._last[0] is not stamp:
            later = {
                id(commit): commit
                for own, keys in stamp.places
                for key in keys
                for position, commit in takewhile(
                    lambda use: use[0] >= own,  # noqa: B023 - it is used up at once
                    reversed(self._by_key.get(key, ())),
                )
                if position > own or commit.name == stamp.name
            }
            self._last = stamp, list(later.values())
        return [
            topic
            for name, ranks in self._last[1]
            for topic, other in ranks.items()
            if name != stamp.name or other > rank
        ]


class MessageOrder:
    def __init__(
        self,
        node: NodeApi,
        receivers: Receivers,
        *,
        deliver: Callable[[Published], object],
        disconnect: Callable[[Iterable[Subscriber], str], None],
        lacks_links: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        self._node, self._receivers, self._lacks_links = node, receivers, lacks_links
        self._deliver, self._disconnect, self._wake = deliver, disconnect, wake
        self.held: list[Ordered] = []
        self._topics: set[Topic] = set()
        """The topics of the held messages."""
        self._delayed: set[Subscriber] = set()
        """Their receivers at `_delayed_version`, or nothing if that is None."""
        self._delayed_version: object = None
        self._bytes = 0
        self._due = 0
        """How many of the first messages were held when the round began."""
        self._awaited = 0
        """The round waits for two things: this node's publications, and the answers of its peers."""
        self._is_complete = True
        """Whether all those whom the round has asked have ended all their publications."""
        self._has_asked_all = True
        self._early = EarlyCommits()
        self._waiting: list[tuple[Callable[[], None], int]] = []
        """The functions given to `after_held`, each with the number of the round that ends its wait."""
        self._rounds = 0
        node.questions.answer_later[AwaitPublications] = self._answer

    def _answer(self, _subject: AwaitPublications, send: Callable[[int], None]) -> None:
        publications = self._node.publications
        publications.after_open(lambda: send(len(publications.overdue)))

    def add(self, message: Ordered) -> None:
        """Hold a message, unless nothing can precede it."""
        if self._early.size and message.stamp and (later := self._early.after(message.stamp, message.rank)):
            receivers, others = self._receivers.of([_topic(message)]), set(self._receivers.of(later))
            self._disconnect(filter(others.__contains__, receivers), "a message is too late for its turn")
        self._queue(message)
        if self._bytes > HELD_MESSAGES_BYTES_MAX:
            self._release(len(self.held), is_complete=False)
        elif len(self.held) == 1:
            self._wake()

    def _queue(self, message: Ordered) -> None:
        topic = _topic(message)
        if message.stamp is None and not (self.held and self._is_delayed(topic)):
            self._deliver(message)
            return
        self._bytes += bytes_of(message, self.held[-1] if self.held else None)
        self.held.append(message)
        if topic not in self._topics:
            self._topics.add(topic)
            if self._delayed_version is not None:
                self._delayed.update(self._receivers.of([topic]))

    def _is_delayed(self, topic: Topic) -> bool:
        """Return whether any receiver of a topic has yet to get a held message."""
        if topic in self._topics:
            return True
        receivers = self._receivers
        if self._delayed_version != receivers.version:
            self._delayed, self._delayed_version = set(receivers.of(self._topics)), receivers.version
        return not self._delayed.isdisjoint(receivers.of([topic]))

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
            self._release(self._due, is_complete=self._is_complete)
        if self.held:
            self._due, self._awaited, self._is_complete = len(self.held), 2, True
            self._rounds, self._has_asked_all = self._rounds + 1, not self._lacks_links()
            questions, publications = self._node.questions, self._node.publications
            asked = dict.fromkeys(questions.link_ids(), _AWAIT)

            def answered(results: Results) -> None:
                self._answered(is_complete=len(results) == len(asked) and not any(results.values()))

            questions.ask(asked, answered, ORDER_WAIT_MS)
            publications.after_open(lambda: self._answered(is_complete=not publications.overdue))
            self._wake()

    def _answered(self, *, is_complete: bool) -> None:
        assert self._awaited > 0, "each of a round's two waits ends once"
        self._awaited -= 1
        self._is_complete &= is_complete
        if not self._awaited:
            self._wake()

    def _remember(self, messages: list[Ordered], *, is_complete: bool) -> None:
        """Keep the commits that an earlier one may still follow."""
        if self._early.size > HELD_MESSAGES_BYTES_MAX:
            if not is_complete:
                self._disconnect(self._receivers.of(self._early.topics), "the order of messages is in doubt")
            self._early = EarlyCommits()
        if not (is_complete and self._has_asked_all):
            self._early.add(messages)
        elif self._early.size:
            self._early = EarlyCommits()

    def _release(self, count: int, *, is_complete: bool) -> None:
        """Deliver the first `count` messages, and all that precede them."""
        held, order = self.held, list(_in_order(self.held, count))
        due, by_connection = set(order), defaultdict[int, deque[Ordered]](deque)
        assert len(due) == len(order), "a message is delivered once"
        assert due.issuperset(range(count)), "no message is held for more than two rounds"
        for at in sorted(due):
            by_connection[held[at].connection].append(held[at])
        # Each is `held[at]`, unless inexact stamps contradict the connection's order.
        messages = [by_connection[held[at].connection].popleft() for at in order]
        self._remember(messages, is_complete=is_complete)
        for message in messages:
            self._deliver(message)
        self.held, self._topics, self._delayed, self._delayed_version = [], set(), set(), None
        self._bytes = self._due = 0
        for at, message in enumerate(held):
            if at not in due:
                self._queue(message)
        waiting, self._waiting = self._waiting, []
        for then, number in waiting:
            if self.held and number > self._rounds:
                self._waiting.append((then, number))
            else:
                then()


def _topic(message: Published) -> Topic:
    return message.shard, message.channel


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
