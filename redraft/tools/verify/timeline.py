"""Records latency, errors and outages during a verification run, in bounded memory.

Time is divided into at most `BUCKETS_MAX` buckets.  When they run out, adjacent pairs are merged.  No
consistency check depends on this data.

All threads of a run share the timeline.
"""

from __future__ import annotations

import math
import threading
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from enum import Flag, auto
from typing import Final, NamedTuple

from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.calls import Call

BUCKETS_MAX: Final = 240
FIRST_BUCKET_S: Final = 0.125
SLOW_S: Final = 0.5
"""The latency above which a call counts as slow, and the shortest gap in writes that is an outage."""
STEPS_PER_DOUBLING: Final = 8
OUTAGES_MAX: Final = 20
"""The number of longest outages that the report lists.  All outages are counted."""
ERRORS_MAX: Final = 50


class State(Flag):
    """The conditions that clients observed at an address during a time bucket."""

    SERVING = auto()
    SLOW = auto()
    FAILING = auto()
    REPLICA = auto()
    UNUSED = auto()


class Outage(NamedTuple):
    """A period in which no write was acknowledged at any address."""

    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start


@dataclass
class Errors:
    """The count, first time and last time of one error message at one address."""

    first: float
    last: float = 0.0
    count: int = 0


class Latencies(Counter[int]):
    """A logarithmic histogram of latencies, with buckets 9% apart."""

    def add(self, seconds: float) -> None:
        self[round(STEPS_PER_DOUBLING * math.log2(max(seconds, 1e-6)))] += 1

    def percentile_ms(self, percent: float) -> float | None:
        """Return a latency percentile in milliseconds, or None if there are no samples."""
        rest = self.total() * percent / 100
        for step in sorted(self):
            rest -= self[step]
            if rest <= 0:
                return round(1000 * math.pow(2, step / STEPS_PER_DOUBLING), 3)
        return None


@dataclass
class Bucket:
    """An interval of the timeline, with the latencies of its successful calls and each address's state."""

    latencies: Latencies = field(default_factory=Latencies)
    states: defaultdict[str, State] = field(default_factory=lambda: defaultdict(lambda: State(0)))
    has_outage: bool = False


class Timeline:
    """The latencies, errors and outages of a run.  The fields are complete only after `finish`."""

    def __init__(self, rate: float) -> None:
        self.bucket_s = FIRST_BUCKET_S
        self.buckets: list[Bucket] = []
        self.seconds = 0.0
        self.latencies = Latencies()
        self.outcomes = Counter[Outcome]()
        self.errors: dict[tuple[str, str], Errors] = {}
        """Maps (address, error message) to the error's occurrences."""
        self.outage_min_s = max(SLOW_S, 50 / rate)
        """The shortest gap between writes that counts as an outage.

        It grows at low rates, where long gaps occur by chance.
        """
        self.outages: list[Outage] = []
        self.outage_count = 0
        self.outage_s = 0.0
        self.written_at = 0.0
        self._is_finished = False
        self._lock = threading.Lock()

    @property
    def longest_outage_s(self) -> float:
        """The duration of the longest outage, or 0 if there was none."""
        return max((outage.seconds for outage in self.outages), default=0.0)

    def add_call(self, call: Call) -> None:
        """Record a call that has ended."""
        if not call.is_ok:
            self.add_error(call.address, call.start, call.end, call.error)
        with self._lock:
            self.outcomes[call.outcome] += 1
            if not call.is_ok or self._is_finished:
                return
            seconds = call.end - call.start
            buckets = self._mark(
                call.address, call.start, call.end, State.SLOW if seconds > SLOW_S else State.SERVING
            )
            self.latencies.add(seconds)
            buckets[-1].latencies.add(seconds)
            if call.is_write:
                self._end_gap(call.end)

    def add_error(self, address: str, start: float, end: float, text: str) -> None:
        """Record a failed call or connection attempt."""
        with self._lock:
            if self._is_finished:
                return
            self._mark(address, start, end, State.FAILING)
            if (address, text) in self.errors or len(self.errors) < ERRORS_MAX:
                errors = self.errors.setdefault((address, text), Errors(end))
                errors.last, errors.count = end, errors.count + 1

    def add_state(self, address: str, now: float, state: State) -> None:
        """Record why an address gets no calls."""
        with self._lock:
            if not self._is_finished:
                self._mark(address, now, now, state)

    def finish(self, now: float) -> None:
        """Close the timeline when the load ends."""
        with self._lock:
            self._span(now, now)
            self._end_gap(now)
            del self.buckets[int(now / self.bucket_s) + 1 :]
            self.outages.sort()
            self.seconds, self._is_finished = now, True

    def _end_gap(self, now: float) -> None:
        gap = Outage(self.written_at, now)
        self.written_at = max(self.written_at, now)
        if gap.seconds >= self.outage_min_s:
            self.outage_count += 1
            self.outage_s += gap.seconds
            self.outages = sorted([*self.outages, gap], key=lambda each: -each.seconds)[:OUTAGES_MAX]
            for bucket in self._span(*gap):
                bucket.has_outage = True

    def _mark(self, address: str, start: float, end: float, state: State) -> list[Bucket]:
        buckets = self._span(start, end)
        for bucket in buckets:
            bucket.states[address] |= state
        return buckets

    def _span(self, start: float, end: float) -> list[Bucket]:
        while end >= BUCKETS_MAX * self.bucket_s:
            self._halve()
        last = int(end / self.bucket_s)
        self.buckets += [Bucket() for _ in range(len(self.buckets), last + 1)]
        return self.buckets[int(start / self.bucket_s) : last + 1]

    def _halve(self) -> None:
        for kept, merged in zip(self.buckets[::2], self.buckets[1::2], strict=False):
            kept.latencies.update(merged.latencies)
            kept.has_outage |= merged.has_outage
            for address, state in merged.states.items():
                kept.states[address] |= state
        self.buckets, self.bucket_s = self.buckets[::2], 2 * self.bucket_s
