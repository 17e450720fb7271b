"""The number of distinct elements, estimated from a HyperLogLog's registers.

The estimate is Ertl's ("New cardinality estimation algorithms for HyperLogLog sketches", 2017).  The
floating-point arithmetic uses only basic operations and square roots of IEEE 754, in Redis's order, so all
machines get the same result.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf, sqrt
from typing import Final

from redraft.accel.hyperloglog import RANK_BITS, REGISTERS
from redraft.base.apply_format import FormatFloat

_ALPHA: Final[FormatFloat] = 0.721347520444481703680


def _tau(share: float) -> float:
    if share in {0.0, 1.0}:
        return 0.0
    weight, total, before = 1.0, 1 - share, inf
    while total != before:
        share = sqrt(share)
        before = total
        weight *= 0.5
        total -= (1 - share) * (1 - share) * weight
    return total / 3


def _sigma(share: float) -> float:
    if share == 1.0:
        return inf
    weight, total, before = 1.0, share, inf
    while total != before:
        share *= share
        before = total
        total += share * weight
        weight += weight
    return total


def estimate(counts: Sequence[int]) -> float:
    """Return the estimated number of elements, an integer or inf, from the histogram of the registers."""
    total = REGISTERS * _tau((REGISTERS - counts[RANK_BITS + 1]) / REGISTERS)
    for value in range(RANK_BITS, 0, -1):
        total += counts[value]
        total *= 0.5
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    if total == 0:
        return inf
    elements = _ALPHA * REGISTERS * REGISTERS / total
    floor = elements // 1
    return floor + 1 if elements - floor >= 0.5 else floor
