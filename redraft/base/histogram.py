"""A histogram of durations with power-of-two buckets."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

BUCKETS: Final = 26
"""The number of histogram buckets.

Bucket n ends at 2**n microseconds, and the last one counts everything from 16.8 s up.
"""


@dataclass(slots=True)
class Histogram:
    """Non-cumulative counts of durations per bucket, and their sum in microseconds."""

    counts: list[int] = field(default_factory=lambda: [0] * BUCKETS)
    usec: int = 0

    def add(self, usec: int, count: int = 1) -> None:
        """Record `count` occurrences of a duration of `usec` microseconds."""
        bucket = usec.bit_length()
        self.counts[bucket if bucket < BUCKETS else BUCKETS - 1] += count
        self.usec += usec * count
