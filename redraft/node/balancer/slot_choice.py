"""Chooses which of a group's slots to migrate or split off.

Both take the highest-numbered slots, and leave at least one.  A leader reports the *cuts* that divide its
group's bytes into equal parts.  Nothing like that is known of requests, so a migration that balances those
assumes that all slots are equal.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final

from redraft.node.balancer.facts import GroupFacts
from redraft.node.balancer.load_reports import Cut
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.slots import SlotRanges, ranges_of, slot_count, slots_in, subtract_ranges

CUTS: Final = 64
"""The number of equal parts into which a leader's report divides a group's data."""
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


def cuts_of(slots: Sequence[int], sizes: Sequence[float]) -> tuple[Cut, ...]:
    """Return the places that divide a group's data into `CUTS` equal parts, as nearly as its slots allow.

    There are none if the group has no data or only one slot.
    """
    sums = list(accumulate(sizes))
    if len(sums) < 2 or not sums[-1]:
        return ()
    cuts = {}
    for number in range(1, CUTS):
        wanted = sums[-1] * number / CUTS
        reached = bisect_left(sums, wanted)
        _, last_below = min(
            (abs(sums[at] - wanted), at) for at in (reached, reached - 1) if 0 <= at < len(sums) - 1
        )
        cuts[slots[last_below + 1]] = round(1 - sums[last_below] / sums[-1], 4)
    return tuple(cuts.items())


def nearest_cut(cuts: Iterable[Cut], share: float) -> Cut:
    """Return the cut that has most nearly this fraction of the data above it, or zeros if there is none."""
    return min(cuts, key=lambda cut: (abs(cut[1] - share), cut[1]), default=(0, 0.0))


def upper_part(owned: SlotRanges, cuts: Iterable[Cut], share: float) -> tuple[SlotRanges, float]:
    """Return a group's highest slots with about this fraction of its data, and their actual fraction.

    Without cuts, all slots count the same.  The ranges are empty if the group has only one slot.
    """
    slot, above = nearest_cut((cut for cut in cuts if cut[1]), share)
    upper = tuple(subtract_ranges(owned, ((0, slot - 1),))) if slot else ()
    if 0 < slot_count(upper) < slot_count(owned):
        return upper, above
    slots = sorted(slots_in(owned))
    count = min(len(slots) - 1, max(1, int(len(slots) * share)))
    return (tuple(ranges_of(slots[-count:])), count / len(slots)) if count > 0 else ((), 0.0)
