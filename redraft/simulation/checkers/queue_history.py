"""Checks the history of queues by the rules of `tools.consistency.queues`, and that waiting clients wake.

While nothing is wrong, no client is blocked beside an element for longer than SERVED_MS.

Pure functions.  Times are virtual microseconds.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.queues import Pop, Push, Stay, find_violation, stays_by_key

SERVED_MS = 3000
"""A lost message about a blocked client takes up to 2 s to heal (`redraft.node.blocking.blocked_keys`)."""


def check_queues(pushes: Mapping[bytes, Push], pops: Sequence[Pop], calm_since_us: float) -> None:
    """Raise ViolationError if a rule is broken.  The last pops must have emptied the queues."""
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
