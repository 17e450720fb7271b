"""Checks query results against a model that scans all documents and shares no code with the indexes.

A *shelf* is one client's few keys, in two slots.  It has one write in flight at a time, so its states form a
known sequence.  A query may see the two slots as of different writes, and such a pair of writes is a *cut*.
Every shelf must have a cut that explains its part of the result:

- The cut includes each write that was acknowledged, or seen by another query, before the query began.
- The cut includes all or nothing of a write to both slots.
- No write is included that was sent after a missing write was acknowledged.  With spread slots, this holds
  only within a group, unless the query is in a transaction.

An expiry counts as a write, which is acknowledged when a key with a later expiry time is found to be gone.
The last rule doesn't apply to expiries, because a query keeps the clock of its read index, like any read.

The hits' values, order and total are checked, and no key may appear twice.  Scores are not checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from redraft.simulation.world.violations import Checker

PREFIX = b"doc:"
WORDS = (b"ant", b"bee", b"cat")
RANKS = 101


class Document(NamedTuple):
    """A test document.  All its fields except the color are derived from its unique version number."""

    is_json: bool
    version: int
    color: bytes | None

    @property
    def rank(self) -> int:
        """The value of the numeric field, which is also the only element of the vector."""
        return self.version * 37 % RANKS

    @property
    def words(self) -> list[bytes]:
        """The words of the text field."""
        return [b"text", *(word for bit, word in enumerate(WORDS) if self.version >> bit & 1)]


State = dict[bytes, Document | None]
"""The contents of one client's existing keys.  None stands for a string, which no index covers."""
Hit = tuple[bytes, Document]


@dataclass
class Write:
    """One write to a client's keys: their resulting state, and the hash tags whose documents it changed."""

    state: State
    tags: set[bytes]
    sent_us: float
    done_us: float = inf
    is_expiry: bool = False


@dataclass
class Answer:
    """A query and its result, which should be the first `limit` matches sorted by `order` and then by key."""

    command: list[bytes]
    matches: Callable[[Document], bool]
    order: Callable[[Document], int]
    limit: int
    hits: list[Hit]
    total: int | None
    sent_us: float
    done_us: float
    groups: Mapping[bytes, int]
    """Maps each hash tag to a number.  The query must show tags with equal numbers at the same instant."""

    def position(self, hit: Hit) -> tuple[int, bytes]:
        """Return the value by which a hit is sorted."""
        return self.order(hit[1]), hit[0]

    def must_have(self, match: Hit) -> bool:
        """Return whether a matching document ranks high enough that the result must include it."""
        if len(self.hits) < self.limit:
            return True
        return bool(self.hits) and self.position(match) <= self.position(self.hits[-1])

    def require(self, condition: bool, problem: str) -> None:
        if not condition:
            query = f"{b' '.join(self.command)!r} from {self.sent_us} to {self.done_us} us"
            Checker.SEARCH.require(False, f"{query} {problem}; it has counted {self.total}: {self.hits}")


class Shelf:
    """One client's four keys, two under each of two hash tags, and its writes that weren't rejected."""

    def __init__(self, number: int, tags: Sequence[bytes]) -> None:
        self.tags = tags
        self.keys = {b"%b%d:%d%b" % (PREFIX, number, at, tag): tag for at, tag in enumerate([*tags, *tags])}
        self.writes = [Write({}, set(tags), -inf, -inf)]

    def begin(self, state: State, now_us: float) -> Write:
        """Record that a write is being sent which will leave the client's keys in `state`."""
        changed = {tag for key, tag in self.keys.items() if state.get(key) != self.writes[-1].state.get(key)}
        self.writes.append(Write(state, changed, now_us))
        return self.writes[-1]

    def explain(self, answer: Answer) -> dict[tuple[int, int], int]:
        """Return the states of these keys that agree with the hits, each with its number of matches.

        A state is a pair of indexes into `writes`, one per hash tag.
        """
        first = max(at for at, write in enumerate(self.writes) if write.done_us < answer.sent_us)
        end = sum(write.sent_us <= answer.done_us for write in self.writes)
        hits, cuts = {hit for hit in answer.hits if hit[0] in self.keys}, {}
        for cut in self._cuts(first, end):
            states = {tag: self.writes[at].state for tag, at in zip(self.tags, cut, strict=True)}
            stored = [(key, states[tag].get(key)) for key, tag in self.keys.items()]
            matches = [(key, document) for key, document in stored if document and answer.matches(document)]
            if set(filter(answer.must_have, matches)) == hits:
                cuts[cut] = len(matches)
        if not cuts:
            answer.require(False, f"shows {sorted(hits)}, which fits none of {self.writes[first:end]}")
        return cuts

    def _cuts(self, first: int, end: int) -> Iterator[tuple[int, int]]:
        for later in range(first, end):
            if len(self.writes[later].tags) > 1:
                first = later
            for earlier in range(first, later + 1):
                yield from {(earlier, later), (later, earlier)}


def check_answer(answer: Answer, shelves: Sequence[Shelf]) -> None:
    """Raise ViolationError if an answer is wrong.  Answers must be checked in the order of their arrival."""
    keys = {key for key, _document in answer.hits if any(key in shelf.keys for shelf in shelves)}
    answer.require(len(keys) == len(answer.hits) <= answer.limit, "has a repeated or surplus hit")
    answer.require(answer.hits == sorted(answer.hits, key=answer.position), "is out of order")
    explained = {shelf: shelf.explain(answer) for shelf in shelves}
    totals = {0}
    for shelf, cuts in explained.items():
        totals = {total + count for total in totals for count in cuts.values()}
        shown = shelf.writes[min(map(max, cuts))]
        shown.done_us = min(shown.done_us, answer.done_us)
    answer.require(answer.total is None or answer.total in totals, f"should count one of {totals}")
    for group in set(answer.groups.values()):
        _check_instant(answer, group, explained)


def _check_instant(answer: Answer, group: int, explained: dict[Shelf, dict[tuple[int, int], int]]) -> None:
    after_us, before_us = [-inf], [inf]
    for shelf, cuts in explained.items():
        for tag, ends in zip(shelf.tags, zip(*cuts, strict=True), strict=True):
            if answer.groups[tag] == group:
                after_us += [each.sent_us for each in shelf.writes[: min(ends) + 1] if tag in each.tags]
                missing = shelf.writes[max(ends) + 1 :]
                before_us += [each.done_us for each in missing if tag in each.tags and not each.is_expiry]
    answer.require(
        max(after_us) <= min(before_us),
        f"shows a write that was sent at {max(after_us)}, but not one that was done at {min(before_us)}",
    )
