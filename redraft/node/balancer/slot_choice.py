"""Chooses which of a group's slots to migrate or split off.

Nodes report only a group's totals and its median slot, so a migration assumes that all slots are equal.  It
takes the highest-numbered slots, and always leaves at least one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import Final

from redraft.node.balancer.facts import GroupFacts
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.slots import SlotRanges, ranges_of, slot_count, slots_in, subtract_ranges

MEASURES: Final = ("bytes", "requests", "keys")
"""The quantities by which groups are balanced.  Earlier ones win ties."""
BYTES: Final = MEASURES.index("bytes")
Weight = tuple[float, ...]
"""The size and load of a set of slots, with one number for each of `MEASURES`."""


def weight_of(facts: GroupFacts) -> Weight:
    return facts.bytes, facts.requests, facts.keys


def choose_slots(
    owned: SlotRanges, facts: GroupFacts, caps: Mapping[int, float], limits: Thresholds
) -> tuple[SlotRanges, Weight]:
    """Return the most slots that one migration can move within `caps`, and their estimated size and load."""
    total, weight = slot_count(owned), weight_of(facts)
    count = int(
        min(
            total - 1,
            limits.slots_per_move_max,
            max(1, total * limits.bytes_per_move_max / (facts.bytes or 1)),
            *(total * cap / weight[measure] for measure, cap in caps.items() if weight[measure]),
        )
    )
    if count < 1:
        return (), ()
    slots = ranges_of(sorted(slots_in(owned))[-count:])
    return tuple(slots), tuple(each * count / total for each in weight)


def median_slot(slots: Sequence[int], sizes: Sequence[float]) -> tuple[int, float]:
    """Return the slot that divides the data in half, and the fraction of the data from that slot upward.

    Returns zeros if there is no data or only one slot.
    """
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
    """Return the slots that hold the upper half of a group's data, and their fraction of that data.

    The ranges are empty if the group has only one slot.
    """
    if facts.median_slot:
        upper = tuple(subtract_ranges(owned, ((0, facts.median_slot - 1),)))
        if 0 < slot_count(upper) < slot_count(owned):
            return upper, facts.upper_share
    slots = sorted(slots_in(owned))
    half = slots[(len(slots) + 1) // 2 :]
    return tuple(ranges_of(half)), len(half) / (len(slots) or 1)
