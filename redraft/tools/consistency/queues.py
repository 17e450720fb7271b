"""Checks the history of queues: what clients have pushed, and what their pops have returned, and when.

An element is *surely there* from the reply to its push until the start of the pop that has got it.

- An element is popped once at most, from its own queue, and only if it was pushed.
- A missing element may have been popped by a call whose outcome is unknown.
- Elements leave a list in the order in which they came.
- A nil is a read: it needs a moment without elements, for each key, between the call and its reply.

Pure functions.  Times may have any unit.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import chain
from typing import NamedTuple

from redraft.tools.consistency.history import Outcome


@dataclass(slots=True)
class Push:
    """The push of one element; `is_ordered`: to a queue that is first in, first out."""

    key: bytes
    start: float
    end: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    is_ordered: bool = True


@dataclass(slots=True)
class Pop:
    """A command that takes from some keys.  It is a nil if it is OK and has no elements."""

    command: bytes
    keys: Sequence[bytes]
    start: float
    end: float = math.inf
    """When its reply came, or its connection ended."""
    outcome: Outcome = Outcome.UNKNOWN
    elements: Sequence[bytes] = ()
    """In the order in which they left."""


class Rule(Enum):
    """What has happened to an element that must not happen."""

    NOT_PUSHED = "was popped from a queue that it was not pushed to"
    TWICE = "was popped twice"
    MISSING = "was pushed, but is missing"
    OVERTAKEN = "was overtaken: an element that was pushed later was popped before it"
    NOT_EMPTY = "was in a queue that was never empty during a pop that returned nil"


class QueueViolation(NamedTuple):
    """A broken rule, with the operations that show it."""

    rule: Rule
    element: bytes
    operations: tuple[Push | Pop, ...]

    def __str__(self) -> str:
        lines = "".join(f"\n    {operation}" for operation in self.operations)
        return f"{self.element!r} {self.rule.value}:{lines}"


class Stay(NamedTuple):
    """An element whose push was acknowledged, and the pop that has got it."""

    element: bytes
    push: Push
    taker: Pop


def find_violation(
    pushes: Mapping[bytes, Push], pops: Sequence[Pop], *, is_drained: bool = True
) -> QueueViolation | None:
    """Return a broken rule, None if there is none.  `is_drained`: the last pops have emptied the queues."""
    stays = stays_by_key(pushes, pops)
    found = chain(
        _wrong_elements(pushes, pops),
        _missing(pushes, pops) if is_drained else (),
        _wrong_nils(stays, pops),
        *map(_overtaken, stays.values()),
        *(_overtaken_in_one_pop(pushes, pop) for pop in pops if len(pop.elements) > 1),
    )
    return next(found, None)


def stays_by_key(pushes: Mapping[bytes, Push], pops: Sequence[Pop]) -> defaultdict[bytes, list[Stay]]:
    """Return the stays in each queue, in the order in which their pushes were acknowledged."""
    takers = {element: pop for pop in pops for element in pop.elements}
    stays = defaultdict[bytes, list[Stay]](list)
    for element, push in sorted(pushes.items(), key=lambda item: item[1].end):
        if push.outcome is Outcome.OK and element in takers:
            stays[push.key].append(Stay(element, push, takers[element]))
    return stays


def _wrong_elements(pushes: Mapping[bytes, Push], pops: Sequence[Pop]) -> Iterator[QueueViolation]:
    takers: dict[bytes, Pop] = {}
    for pop in pops:
        for element in pop.elements:
            push = pushes.get(element)
            if push is None:
                yield QueueViolation(Rule.NOT_PUSHED, element, (pop,))
            elif push.outcome is Outcome.FAILED or push.key not in pop.keys:
                yield QueueViolation(Rule.NOT_PUSHED, element, (push, pop))
            elif element in takers:
                yield QueueViolation(Rule.TWICE, element, (push, takers[element], pop))
            takers[element] = pop


def _missing(pushes: Mapping[bytes, Push], pops: Sequence[Pop]) -> Iterator[QueueViolation]:
    """Yield the elements for which no unknown pop is left."""
    taken = {element for pop in pops for element in pop.elements}
    spare = Counter(
        key for pop in pops if pop.outcome is Outcome.UNKNOWN and pop.end < math.inf for key in pop.keys
    )
    for element, push in pushes.items():
        if push.outcome is Outcome.OK and element not in taken:
            spare[push.key] -= 1
            if spare[push.key] < 0:
                yield QueueViolation(Rule.MISSING, element, (push,))


def _wrong_nils(stays: Mapping[bytes, Sequence[Stay]], pops: Sequence[Pop]) -> Iterator[QueueViolation]:
    for pop in pops:
        for key in pop.keys if pop.outcome is Outcome.OK and not pop.elements else ():
            filled_until = pop.start
            for element, push, taker in stays.get(key, ()):
                if push.end >= filled_until:
                    break
                filled_until = max(filled_until, taker.start)
                if filled_until > pop.end:
                    yield QueueViolation(Rule.NOT_EMPTY, element, (push, pop, taker))


def _overtaken(stays: Sequence[Stay]) -> Iterator[QueueViolation]:
    """Compare each element with the one that stayed longest of those that were surely pushed before it."""
    longest, passed = None, 0
    for later in sorted(stays, key=lambda stay: stay.push.start):
        while stays[passed].push.end < later.push.start:
            if longest is None or stays[passed].taker.start > longest.taker.start:
                longest = stays[passed]
            passed += 1
        if later.push.is_ordered and longest is not None and later.taker.end < longest.taker.start:
            operations = (longest.push, later.push, later.taker, longest.taker)
            yield QueueViolation(Rule.OVERTAKEN, longest.element, operations)


def _overtaken_in_one_pop(pushes: Mapping[bytes, Push], pop: Pop) -> Iterator[QueueViolation]:
    newest: dict[bytes, Push] = {}
    for element in pop.elements:
        push = pushes[element]
        ahead = newest.setdefault(push.key, push)
        if push.is_ordered and push.outcome is Outcome.OK and push.end < ahead.start:
            yield QueueViolation(Rule.OVERTAKEN, element, (push, ahead, pop))
        if push.start > ahead.start:
            newest[push.key] = push
