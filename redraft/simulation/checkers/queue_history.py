"""Checks queue histories with `tools.consistency.queues`, and checks that blocked clients are woken.

In the absence of faults, no client stays blocked for longer than SERVED_MS while an element is available to
it.  All timestamps are in virtual microseconds.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.queues import Pop, Push, Stay, find_violation, stays_by_key

SERVED_MS = 3000
"""How long a client may stay blocked while an element is available.

Recovering from a lost wake-up message takes up to 2 s (see `redraft.node.blocking.blocked_keys`).
"""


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
