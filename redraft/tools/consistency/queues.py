"""Checks a history of pushes and pops on queues.

An element is *certainly present* from the reply to its push until the start of the pop that returned it.

- An element is popped at most once, from its own queue, and only if it was pushed.
- An element may be missing only if a pop with an unknown outcome could have taken it.
- Elements leave a list in the order in which they arrived.
- A nil reply is a read: each of its keys must have been empty at some moment between the call and the reply.

All functions are pure, and times may use any unit.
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
    """The push of one element.  `is_ordered` is true if the queue is first in, first out."""

    key: bytes
    start: float
    end: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    is_ordered: bool = True


@dataclass(slots=True)
class Pop:
    """A pop from one or more keys.  A successful pop with no elements represents a nil reply."""

    command: bytes
    keys: Sequence[bytes]
    start: float
    end: float = math.inf
    """The time at which the pop's reply arrived or its connection closed."""
    outcome: Outcome = Outcome.UNKNOWN
    elements: Sequence[bytes] = ()
    """The popped elements, in the order in which they left the queue."""


class Rule(Enum):
    """A way in which a queue can violate its guarantees for an element."""

    NOT_PUSHED = "was popped from a queue that it was not pushed to"
    TWICE = "was popped twice"
    MISSING = "was pushed, but is missing"
    OVERTAKEN = "was overtaken: an element that was pushed later was popped before it"
    NOT_EMPTY = "was in a queue that was never empty during a pop that returned nil"


class QueueViolation(NamedTuple):
    """A violation of a queue's guarantees, with the operations that prove it."""

    rule: Rule
    element: bytes
    operations: tuple[Push | Pop, ...]

    def __str__(self) -> str:
        lines = "".join(f"\n    {operation}" for operation in self.operations)
        return f"{self.element!r} {self.rule.value}:{lines}"


class Stay(NamedTuple):
    """An element's time in a queue: its acknowledged push and the pop that returned it."""

    element: bytes
    push: Push
    taker: Pop


def find_violation(
    pushes: Mapping[bytes, Push], pops: Sequence[Pop], *, is_drained: bool = True
) -> QueueViolation | None:
    """Return a violation in a queue history, or None.  `is_drained` means that the queues ended up empty."""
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
    """Return each queue's popped elements with their pushes and pops, ordered by push acknowledgement."""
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
    """Yield a violation for each lost element that no pop with an unknown outcome can account for."""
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
    """Yield FIFO violations.

    Each element is compared with the last to be popped among the elements certainly pushed before it.
    """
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
