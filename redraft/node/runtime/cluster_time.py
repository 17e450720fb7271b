"""A node's estimate of Unix time, which a minority of wrong wall clocks can't move.

The monotonic clock carries the *cluster time*, and wall clocks only limit it.  It moves forward to a time
that a majority of all machines' clocks has reached, and back to one that such a majority has not passed.
Every majority contains a right clock, so with one machine down and another wrong, time just goes on.

The *steady time* follows the cluster time no faster than a group's clock does, and takes a step forward only
after the groups have logged it (`redraft.replica.group_clock`).  A new leader can therefore start its group's
clock at the steady time without shortening any time to live.

A node gets its first estimate from its previous run, from a peer, or from a majority of clocks that agree.
Without any of these, nobody can tell which clock is right, and it has to `guess`.  Peers adopt a guess only
as a guess, and any estimate with a better `TimeBasis` replaces it.

All times here are offsets from this node's monotonic clock.  `redraft.node.peers.clock_sync` does the I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from redraft.node.transport.node_messages import TimeBasis
from redraft.replica.group_clock import AGREES_MS, NEAR_MS, STEP_LASTS_MS, STEP_MS, correction_ms

STEADY_STEP_MS: Final = 3 * STEP_LASTS_MS
"""How long the steady time must lag, while all groups have leaders, before it steps forward."""
STEADY_STEP_BACK_MS: Final = STEP_LASTS_MS / 2
"""How long the steady time must be ahead before it steps back, which it has to do before any group does."""
VAGUE_MS: Final = 500.0
"""A reading that took longer than this still limits the time, but does not confirm it."""

Reading = tuple[float, float]
"""The least and the greatest offset that a wall clock can have, which are a round trip apart."""


class ClusterTime:
    def __init__(self, own_ms: float, now_ms: float) -> None:
        self.offset_ms = self.steady_ms = own_ms
        self.basis = TimeBasis.NONE
        self.is_confirmed = False
        """Whether a majority of the clocks determined the time at the last update."""
        self._trusts_peers, self._keeps_lag = True, False
        self._updated_ms = self._level_ms = self._unready_ms = now_ms

    @property
    def steady_lags(self) -> bool:
        """Whether the steady time has yet to follow a step of the cluster time."""
        return self.offset_ms - self.steady_ms > NEAR_MS

    @property
    def is_settled(self) -> bool:
        """Whether the clocks alone lead other nodes to this node's steady time."""
        return self.is_confirmed and not self.steady_lags

    def resume(self, steady_ms: float) -> None:
        """Continue from the steady time of this node's previous run."""
        self.offset_ms = self.steady_ms = steady_ms
        self.basis = TimeBasis.KNOWN

    def _replace(self, offset_ms: float, steady_ms: float, basis: TimeBasis) -> None:
        # Groups may have run by a guess, so their lag has to outlast it.
        self.steady_ms = min(self.steady_ms, steady_ms) if self.basis else steady_ms
        self.offset_ms, self.basis = offset_ms, basis
        self._keeps_lag |= basis < TimeBasis.KNOWN

    def adopt(self, offset_ms: float, steady_ms: float, basis: TimeBasis) -> None:
        """Take over a peer's times, unless this node's own have a better basis or have ever been settled.

        The delay of a message makes its times too early, so the latest ones are the best.
        """
        if basis > self.basis:
            self._replace(offset_ms, steady_ms, basis)
        elif basis == self.basis and self._trusts_peers:
            self.offset_ms = max(self.offset_ms, offset_ms)
            if not self._keeps_lag:
                self.steady_ms = max(self.steady_ms, steady_ms)

    def note_start(self, lag_ms: float) -> None:
        """Keep the steady time from running ahead of a group's clock that has just started with a lag."""
        self.steady_ms, self._keeps_lag = min(self.steady_ms, self.offset_ms - lag_ms), True

    def guess(self, readings: Sequence[Reading], logged_ms: float) -> None:
        """Go by the earliest clock that fits the time of a log entry, since expiry can't be undone."""
        clocks = [low for low, _high in readings]
        time_ms = min((each for each in clocks if each >= logged_ms - STEP_MS), default=max(clocks))
        self._replace(time_ms, time_ms, TimeBasis.GUESS)

    def update(self, readings: Sequence[Reading], machines: int, now_ms: float) -> None:
        """Correct the time by one reading from each machine that has answered, out of `machines`."""
        majority, earliest_ms, latest_ms = machines // 2 + 1, -inf, inf
        if len(readings) >= majority:
            earliest_ms = sorted([low for low, _high in readings])[-majority]
            latest_ms = sorted([high for _low, high in readings])[majority - 1]
        self.offset_ms = time_ms = min(max(self.offset_ms, earliest_ms), latest_ms)
        self.is_confirmed = latest_ms - earliest_ms <= NEAR_MS or majority <= sum(
            low - AGREES_MS <= time_ms <= high + AGREES_MS and high - low <= VAGUE_MS
            for low, high in readings
        )
        if self.basis < TimeBasis.KNOWN and self.is_confirmed:
            self._replace(time_ms, time_ms, TimeBasis.KNOWN)
        if self.basis:
            self._follow(now_ms)
        else:
            self._updated_ms = self._level_ms = now_ms

    def _follow(self, now_ms: float) -> None:
        lag_ms = self.offset_ms - self.steady_ms
        if lag_ms > 0:
            steps = now_ms - max(self._level_ms, self._unready_ms) >= STEADY_STEP_MS
        else:
            steps = lag_ms >= -NEAR_MS or now_ms - self._level_ms >= STEADY_STEP_BACK_MS
        if steps:
            self.steady_ms = self.offset_ms
        else:
            self.steady_ms += correction_ms(lag_ms, now_ms - self._updated_ms)
        self._updated_ms = now_ms
        if abs(self.offset_ms - self.steady_ms) <= NEAR_MS:
            self._level_ms = now_ms
            self._trusts_peers &= not self.is_confirmed

    def postpone_step(self, now_ms: float) -> None:
        """Keep the steady time from stepping, because a group without a leader can't follow."""
        self._unready_ms = now_ms
