"""Which slots of a group to move, given how much of its size or load should go.

The choice has as few slots as will do, but never all slots of the group.  Slots that hold the most of what
should go are taken first, from the end of each range, and never more than `caps` allow.  So a single slot
that is too large stays where it is, and others around it go.

A `Weight` is the size and load of some slots, one number for each of `MEASURES`; weights can be added.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from redraft.node.balancer.cluster_state import GroupFacts
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.slots import SlotRanges, ranges_of, slot_count, slots_in, subtract_ranges

MEASURES: Final = ("bytes", "requests", "keys")
"""By priority, where several exceed their mean equally."""
BYTES: Final = MEASURES.index("bytes")
REQUESTS: Final = MEASURES.index("requests")
Weight = tuple[float, float, float]
"""By measure."""
NO_CAPS: Final[Weight] = (float("inf"), float("inf"), float("inf"))


class Choice(NamedTuple):
    """Slots to move, and their weight."""

    slots: SlotRanges
    weight: Weight


class _Stretch(NamedTuple):
    """Adjacent slots, and the weight of each."""

    first: int
    last: int
    each: Weight


def weight_of(facts: GroupFacts) -> Weight:
    """Return the weight of a whole group."""
    return facts.bytes, facts.requests, facts.keys


def choose_slots(
    owned: SlotRanges, facts: GroupFacts, measure: int, amount: float, caps: Weight, slots_max: int
) -> Choice:
    """Return slots that have at most `amount` of one measure, about as much, and at most `caps` of each."""
    chosen: list[int] = []
    taken = [0.0, 0.0, 0.0]
    limits = [*caps]
    limits[measure] = min(amount, caps[measure])
    left = min(slots_max, slot_count(owned) - 1)
    stretches = _stretches(owned, facts)
    for stretch in sorted(stretches, key=lambda each: (-each.each[measure], -each.first)):
        if not stretch.each[measure]:
            break
        fits = min(
            (limit - has) / density * (1 + 1e-9) if density else left
            for limit, has, density in zip(limits, taken, stretch.each, strict=True)
        )
        count = max(0, int(min(fits, left, stretch.last - stretch.first + 1)))
        chosen += range(stretch.last - count + 1, stretch.last + 1)
        taken = [has + count * density for has, density in zip(taken, stretch.each, strict=True)]
        left -= count
    return Choice(tuple(ranges_of(chosen)), (taken[0], taken[1], taken[2]))


def choose_for_migration(
    owned: SlotRanges, facts: GroupFacts, measure: int, amount: float, caps: Weight, limits: Thresholds
) -> Choice:
    """As `choose_slots`, within what one migration may take; at least one slot, however large it is."""
    small = (min(caps[BYTES], limits.bytes_per_move_max), caps[1], caps[2])
    choice = choose_slots(owned, facts, measure, amount, small, limits.slots_per_move_max)
    return choice if choice.slots else choose_slots(owned, facts, measure, amount, caps, 1)


def median_slot(slots: Sequence[int], sizes: Sequence[float]) -> tuple[int, float]:
    """Return the first slot of the upper half by size, and the share of that half; zeros if there is none."""
    sums = list(accumulate(sizes))
    if len(sums) < 2 or not sums[-1]:
        return 0, 0.0
    half = sums[-1] / 2
    reached = bisect_left(sums, half)
    last_below = min(
        (at for at in (reached, reached - 1) if 0 <= at < len(sums) - 1), key=lambda at: abs(sums[at] - half)
    )
    return slots[last_below + 1], 1 - sums[last_below] / sums[-1]


def upper_half(owned: SlotRanges, facts: GroupFacts) -> tuple[SlotRanges, float]:
    """Return the slots from the median of a group's data on, and their share; none if it has one slot."""
    if facts.median_slot:
        upper = tuple(subtract_ranges(owned, ((0, facts.median_slot - 1),)))
        if 0 < slot_count(upper) < slot_count(owned):
            return upper, facts.upper_share
    slots = sorted(slots_in(owned))
    half = slots[(len(slots) + 1) // 2 :]
    return tuple(ranges_of(half)), len(half) / (len(slots) or 1)


def smallest_slot(owned: SlotRanges, facts: GroupFacts, measure: int) -> float:
    """Return the least of a measure that the group can give, infinity if it can't give a slot."""
    if slot_count(owned) < 2:
        return float("inf")
    some = (stretch.each[measure] for stretch in _stretches(owned, facts) if stretch.each[measure])
    return min(some, default=float("inf"))


def _stretches(owned: SlotRanges, facts: GroupFacts) -> Sequence[_Stretch]:
    if not facts.ranges:
        slots = slot_count(owned) or 1
        each = (facts.bytes / slots, facts.requests / slots, facts.keys / slots)
        return [_Stretch(first, last, each) for first, last in owned]
    stretches = []
    for known in facts.ranges:
        slots = known.last - known.first + 1
        each = (known.bytes / slots, known.requests / slots, known.keys / slots)
        for first, last in owned:
            low, high = max(first, known.first), min(last, known.last)
            if low <= high:
                stretches.append(_Stretch(low, high, each))
    return stretches
