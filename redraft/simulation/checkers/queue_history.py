"""Checks queue histories with `tools.consistency.queues`, and checks that blocked clients are woken.

In the absence of faults, no client stays blocked for longer than SERVED_MS while an element is available to
it.  All timestamps are in virtual microseconds.

XREADGROUP's CLAIM delivers a pending entry again, which is no pop.  The entry must have been idle for long
enough, and not be acknowledged.  No two claims of an entry may show the same number of deliveries.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.queues import Pop, Push, Stay, find_violation, stays_by_key

SERVED_MS = 3000
"""How long a client may stay blocked while an element is available.

Recovering from a lost wake-up message takes up to 2 s (see `redraft.node.blocking.blocked_keys`).
"""


class Claim(NamedTuple):
    element: bytes
    deliveries: int
    early_ms: int
    """How much of the requested idle time was missing."""
    pop: Pop


def check_claims(
    pushes: Mapping[bytes, Push], claims: Sequence[Claim], acked_us: Mapping[bytes, float]
) -> None:
    """Raise ViolationError for a wrong claim.  An entry is not pending after its time in `acked_us`."""
    require, seen = Checker.QUEUES.require, dict[tuple[bytes, int], Pop]()
    for element, deliveries, early_ms, pop in claims:
        push, what = pushes[element], f"{pop} has claimed {element!r}"
        require(push.outcome is not Outcome.FAILED and push.key in pop.keys, f"{what} after {push}")
        require(early_ms <= 0, f"{what} {early_ms} ms early")
        require(pop.start <= acked_us.get(element, inf), f"{what}, which is not pending")
        require((element, deliveries) not in seen, f"{what} like {seen.get((element, deliveries))}")
        seen[element, deliveries] = pop


def check_queues(pushes: Mapping[bytes, Push], pops: Sequence[Pop], calm_since_us: float) -> None:
    """Raise ViolationError if the queue history is invalid.  The final pops must have drained the queues."""
    violation = find_violation(pushes, pops)
    Checker.QUEUES.require(violation is None, str(violation))
    stays = stays_by_key(pushes, pops)
    for pop in pops:
        if pop.end - max(pop.start, calm_since_us) > SERVED_MS * MS:
            for key in pop.keys:
                _check_served(stays[key], pop, calm_since_us)


def _check_served(stays: Sequence[Stay], pop: Pop, calm_since_us: float) -> None:
    for element, push, taker in stays:
        beside_ms = (min(pop.end, taker.end) - max(pop.start, push.end, calm_since_us)) / MS
        Checker.WAKE_UPS.require(
            beside_ms <= SERVED_MS, f"{pop} was blocked for {beside_ms:.0f} ms beside {element!r}"
        )
