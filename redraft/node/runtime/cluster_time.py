"""A node's estimate of Unix time, which a minority of wrong wall clocks can't move.

The monotonic clock carries the *cluster time*, and wall clocks only limit it.  It moves forward to a time
that a majority of all machines' clocks has reached, and back to one that such a majority has not passed.
Every majority contains a right clock, so with one machine down and another wrong, time just goes on.  Between
these limits it stays with the nearest clock that agrees with it, so that the nodes don't drift apart.

The *steady time* follows the cluster time no faster than a group's clock does, and takes a step forward only
after the groups have logged it (`redraft.replica.group_clock`).  A new leader can therefore start its group's
clock at the steady time without shortening any time to live.

A node gets its first estimate from its previous run, from a peer, or from a majority of clocks that agree.
Without any of these, nobody can tell which clock is right, and it has to `guess`.

All times here are offsets from this node's monotonic clock.  `redraft.node.peers.clock_sync` does the I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from redraft.replica.group_clock import AGREES_MS, NEAR_MS, STEP_LASTS_MS, correction_ms

STEADY_STEP_MS: Final = 3 * STEP_LASTS_MS
"""How long the steady time must lag, while all groups have leaders, before it steps forward."""
VAGUE_MS: Final = 500.0
"""A reading that took longer than this still limits the time, but does not confirm it."""

Reading = tuple[float, float]
"""The least and the greatest offset that a wall clock can have, which are a round trip apart."""


class ClusterTime:
    def __init__(self, own_ms: float, now_ms: float) -> None:
        self.offset_ms = self.steady_ms = own_ms
        self.is_known = False
        """Whether there is an estimate.  Until then, no group's clock may start."""
        self.is_confirmed = False
        """Whether a majority of the clocks determined the time at the last update."""
        self.is_guess = False
        """Whether the time comes from `guess`, and has not been confirmed since."""
        self._trusts_peers, self._has_led = True, False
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
        self.is_known = True

    def adopt(self, offset_ms: float, steady_ms: float) -> None:
        """Take over a peer's times, unless this node's own have been settled since it started.

        The delay of a message makes its times too early, so the latest ones are the best.
        """
        if not self.is_known:
            self.resume(steady_ms)
        if self._trusts_peers:
            self.offset_ms = max(self.offset_ms, offset_ms)
            if not self._has_led:
                self.steady_ms = max(self.steady_ms, steady_ms)

    def note_start(self, lag_ms: float) -> None:
        """Keep the steady time from running ahead of a group's clock that has just started with a lag."""
        self.steady_ms, self._has_led = min(self.steady_ms, self.offset_ms - lag_ms), True

    def guess(self, readings: Sequence[Reading], floor_ms: float) -> None:
        """Start from the earliest clock that has reached `floor_ms`, since expiry can't be undone."""
        clocks = [low for low, _high in readings]
        self.resume(min((each for each in clocks if each >= floor_ms), default=max(clocks)))
        self.is_guess = True

    def update(self, readings: Sequence[Reading], machines: int, now_ms: float) -> None:
        """Correct the time by one reading from each machine that has answered, out of `machines`."""
        majority, earliest_ms, latest_ms = machines // 2 + 1, -inf, inf
        if len(readings) >= majority:
            earliest_ms = sorted([low for low, _high in readings])[-majority]
            latest_ms = sorted([high for _low, high in readings])[majority - 1]
        time_ms = self.offset_ms
        low, high = min(readings, key=lambda each: abs(each[0] + each[1] - 2 * time_ms))
        if low - AGREES_MS <= time_ms <= high + AGREES_MS:
            time_ms = min(max(time_ms, low), high)
        self.offset_ms = time_ms = min(max(time_ms, earliest_ms), latest_ms)
        self.is_confirmed = latest_ms - earliest_ms <= NEAR_MS or majority <= sum(
            low - AGREES_MS <= time_ms <= high + AGREES_MS and high - low <= VAGUE_MS
            for low, high in readings
        )
        if not self.is_known:
            self.steady_ms, self.is_known = time_ms, self.is_confirmed
        self.is_guess &= not self.is_confirmed
        self._follow(now_ms)

    def _follow(self, now_ms: float) -> None:
        lag_ms = self.offset_ms - self.steady_ms
        if lag_ms <= 0 or now_ms - max(self._level_ms, self._unready_ms) >= STEADY_STEP_MS:
            self.steady_ms = self.offset_ms
        else:
            self.steady_ms += correction_ms(lag_ms, now_ms - self._updated_ms)
        self._updated_ms = now_ms
        if not self.steady_lags:
            self._level_ms = now_ms
            self._trusts_peers &= not self.is_confirmed

    def postpone_step(self, now_ms: float) -> None:
        """Keep the steady time from stepping, because a group without a leader can't follow."""
        self._unready_ms = now_ms
