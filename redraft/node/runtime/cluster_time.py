"""The one time that all groups follow, and its relation to the wall clocks.

The *steady time* runs by the monotonic clock, and never follows a jump of the wall clocks.  The *cluster
time* is the steady time minus the *steps* that the topology has recorded, and stands for Unix time.

1. Only a majority of all machines' wall clocks counts.  The *gap* is how far it is ahead of the cluster time.
   Every majority contains a right clock, so with one machine down and another wrong, there is no gap.
2. The steady time makes up a small gap slowly.  A large gap that lasts is recorded as a step, which moves the
   cluster time and leaves the steady time alone.
3. A node whose time the clocks bear out is *settled*.  Any other asks its peers for their steady time.  It
   takes that of a settled peer, or else the earliest.
4. A node starts from its previous run, or from a peer.  If nobody knows the time, it goes by the clocks.

Every reading of another node's time is a range between a question and its answer.  A delay makes the range
wider, but never moves a time that lies in it.

A standby cluster records no steps.  Each group then follows a gap by itself (`redraft.replica.group_clock`),
and the steady time closes it afterward.

All times here are offsets from this node's monotonic clock.  `redraft.node.peers.clock_sync` does the I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from redraft.node.transport.node_messages import TimeBasis
from redraft.replica.group_clock import AGREES_MS, NEAR_MS, STEP_LASTS_MS, STEP_MS, correction_ms, is_step

VAGUE_MS: Final = 500.0
"""A reading that took longer than this still limits the time, but does not confirm it."""

Reading = tuple[float, float]
"""The least and the greatest offset that a clock can have, which are a round trip apart."""


class ClusterTime:
    def __init__(self, own_ms: float, now_ms: float) -> None:
        self.steady_ms = own_ms
        self.steps_ms = 0
        self.gap_ms = 0.0
        self.basis = TimeBasis.NONE
        self.is_confirmed = False
        """Whether a majority of the clocks agreed at the last update."""
        self.records_steps = False
        self._updated_ms = self._level_ms = now_ms
        self._guided_ms = -inf
        """When a settled peer last gave its time."""

    @property
    def followed_ms(self) -> float:
        """The time that groups follow.  It is the steady time, unless they must follow gaps themselves."""
        return self.steady_ms if self.records_steps else self.steady_ms + self.gap_ms

    @property
    def offset_ms(self) -> float:
        """The cluster time."""
        return self.followed_ms - self.steps_ms

    @property
    def clocks_ms(self) -> float:
        """The time that is nearest to the cluster time, of those that a majority of the clocks allows."""
        return self.steady_ms - self.steps_ms + self.gap_ms

    @property
    def is_settled(self) -> bool:
        return self.basis is TimeBasis.KNOWN and self.is_confirmed and abs(self.gap_ms) <= NEAR_MS

    # ---- the first time ----

    def resume(self, steady_ms: float) -> None:
        """Continue from the steady time of this node's previous run."""
        self.steady_ms, self.basis = steady_ms, TimeBasis.KNOWN

    def go_by_clocks(self, readings: Sequence[Reading], logged_ms: float) -> None:
        """Take the time of a majority, or else guess the earliest that fits the Unix time of a log entry."""
        assert not self.basis, "the clocks replace no time that the node already has"
        if self.is_confirmed:
            self.basis = TimeBasis.KNOWN
            return
        clocks = [high for _low, high in readings]
        unix_ms = min((each for each in clocks if each >= logged_ms - STEP_MS), default=max(clocks))
        self.steady_ms, self.basis = unix_ms + self.steps_ms, TimeBasis.GUESS

    # ---- peers and clocks ----

    def hear(self, steady: Reading, basis: TimeBasis, now_ms: float, *, is_settled: bool) -> None:
        """Correct the steady time by that of a peer."""
        (low, high), before_ms, own_basis = steady, self.steady_ms, self.basis
        nearest_ms = min(max(before_ms, low), high)
        if basis > self.basis and high - low <= VAGUE_MS:
            # Too late a time is soon corrected by the next answers, but too early a time would spread.
            self.steady_ms, self.basis = high if before_ms < low - AGREES_MS else nearest_ms, basis
        elif basis == self.basis != TimeBasis.NONE and not self.is_settled:
            if is_settled:
                self.steady_ms, self._guided_ms = nearest_ms, now_ms
            # Nodes that make up a gap together would hold each other back by their small differences.
            elif now_ms - self._guided_ms > VAGUE_MS and high < before_ms - AGREES_MS:
                self.steady_ms = high
        assert self.basis >= own_basis, "a guess never replaces knowledge"
        assert self.steady_ms == before_ms or not low <= before_ms <= high, "a delay moves no time"
        assert self.steady_ms <= before_ms or is_settled or basis > own_basis, "the earliest time wins"

    def update(self, readings: Sequence[Reading], machines: int, now_ms: float) -> None:
        """Measure the gap by this node's clock and those of the other machines that have answered."""
        assert len(readings) <= machines, "a machine has one vote"
        majority, earliest_ms, latest_ms = machines // 2 + 1, -inf, inf
        if len(readings) >= majority:
            earliest_ms = sorted([low for low, _high in readings])[-majority]
            latest_ms = sorted([high for _low, high in readings])[majority - 1]
        unix_ms = self.steady_ms - self.steps_ms if self.basis else readings[0][0]
        clocks_ms = min(max(unix_ms, earliest_ms), latest_ms)
        self.is_confirmed = latest_ms - earliest_ms <= NEAR_MS or majority <= sum(
            low - AGREES_MS <= clocks_ms <= high + AGREES_MS and high - low <= VAGUE_MS
            for low, high in readings
        )
        assert 2 * len(readings) > machines or (clocks_ms == unix_ms and not self.is_confirmed)
        # Nothing expires early if a guess goes back.
        if not self.basis or (self.basis is TimeBasis.GUESS and clocks_ms < unix_ms):
            unix_ms = clocks_ms
        elif not (self.records_steps and is_step(clocks_ms - unix_ms)):
            unix_ms += correction_ms(clocks_ms - unix_ms, now_ms - self._updated_ms)
        moved_ms = unix_ms + self.steps_ms - self.steady_ms
        assert moved_ms < 2 * NEAR_MS or not self.basis, "the steady time never leaps forward"
        assert moved_ms > -2 * NEAR_MS or self.basis < TimeBasis.KNOWN, "only a guess leaps back"
        self.steady_ms, self.gap_ms, self._updated_ms = unix_ms + self.steps_ms, clocks_ms - unix_ms, now_ms
        if not is_step(self.gap_ms):
            self._level_ms = now_ms
            if self.basis and self.is_confirmed:
                self.basis = TimeBasis.KNOWN

    # ---- steps ----

    def allow_records(self, is_allowed: bool) -> None:
        """Say whether the topology may record steps.  A step that groups have begun to follow is finished."""
        self.records_steps = is_allowed and (self.records_steps or not is_step(self.gap_ms))

    def steps_to_record(self) -> int | None:
        """Return the sum of all steps that would close the gap, if the gap is large and has lasted."""
        if not self.records_steps or self._updated_ms - self._level_ms < STEP_LASTS_MS:
            return None
        assert is_step(self.gap_ms), "a small gap is made up, not recorded"
        steps_ms = round(self.steps_ms - self.gap_ms)
        # Clocks that are set right again give all expiry times back exactly.
        return steps_ms if is_step(-steps_ms) else 0

    def close_unrecorded_gap(self, *, have_leaders: bool) -> None:
        """Step back before any group does, or forward after all have, so that a new leader never leaps."""
        if self.records_steps:
            return
        if self.gap_ms > 0 and not have_leaders:
            self._level_ms = self._updated_ms
        if self._updated_ms - self._level_ms >= STEP_LASTS_MS * (3 if self.gap_ms > 0 else 0.5):
            self.steady_ms, self.gap_ms = self.steady_ms + self.gap_ms, 0.0
