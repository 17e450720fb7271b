"""The clock that a group's leader stamps on entries.

It shows the steady time (`redraft.node.runtime.cluster_time`) plus a constant, the group's *base*.  It
follows monotonic time, slewed towards that sum, and never runs backwards, even across leaders.  When slots
arrive from a group whose clock is ahead, or a transaction executes at such a group's time, it advances to it.

The clock's *offset* from Unix time is its base plus the recorded steps, which each group copies into its log.
Times pass between groups by their bases, so it doesn't matter which has logged a step first.

The base is 0, unless the group's clock has once been too far off to be slewed.  That takes a jump of the wall
clocks that was not recorded, or a node whose steady time was wrong.  A log entry then changes the base while
the group's time goes on, which preserves the remaining TTLs.

A lag of up to STEP_MS, as after a leader was frozen, must not move expiry times.  The entry that lowers the
base therefore adds as much to the group's steps, so that the offset stays.  Later entries undo both in small
parts, each of which the clock makes up at GAIN.
"""

from __future__ import annotations

from typing import Final

SLEW: Final = 0.1
"""The largest fraction by which a group's clock runs slow, or fast before 0.9.  Lease holders rely on it."""
GAIN: Final = 0.01
"""The fraction by which a clock runs fast while it lags.  Wall clocks that are sped up soon outrun it."""
NEAR_MS: Final = 100.0
"""The lag that counts as drift or jitter.  It is also the largest correction per clock reading."""
AGREES_MS: Final = NEAR_MS / 2
"""Clocks that are this close to each other need no periodic correction."""
STEP_MS: Final = 5000
"""A clock that is ahead by more than this is corrected by a step, since slewing would take over 50 s."""
LAG_MS_MAX: Final = 250
"""A clock that lags by more than this is corrected by a step too."""
STEP_LASTS_MS: Final = 10_000
"""How long the wall clocks must be far off before that counts as a step."""


def correction_ms(lag_ms: float, elapsed_ms: float) -> float:
    """Return how much of its lag a clock makes up in `elapsed_ms`.  Both are negative if it is ahead."""
    most_ms = min(elapsed_ms * (GAIN if lag_ms > 0 else SLEW), NEAR_MS)
    made_up_ms = max(-most_ms, min(lag_ms, most_ms))
    assert abs(made_up_ms) <= SLEW * abs(elapsed_ms), "lease holders rely on this rate"
    assert min(lag_ms, 0) <= made_up_ms <= max(lag_ms, 0) or elapsed_ms < 0, "a correction never overshoots"
    return made_up_ms


def is_step(lag_ms: float) -> bool:
    """Return whether a lag is too large to be made up.  It is negative for a clock that is ahead."""
    return not -STEP_MS <= lag_ms <= LAG_MS_MAX


class GroupClock:
    """The clock of one group while this node leads it."""

    __slots__ = ("_far_since_ms", "_read_ms", "_value", "base_ms", "steps_ms")

    def __init__(
        self, last_entry_ms: int, steady_ms: float, now_ms: float, base_ms: int = 0, steps_ms: int = 0
    ) -> None:
        self._value = max(float(last_entry_ms), steady_ms + base_ms)
        self._read_ms = now_ms
        self._far_since_ms: float | None = None
        """When the clock was found too far off to be slewed, or None if it isn't."""
        self.base_ms, self.steps_ms = base_ms, steps_ms
        """The values as of the last proposal."""

    def read(self, steady_ms: float, now_ms: float) -> int:
        """Return the group's time at monotonic `now_ms`, given the steady time then."""
        elapsed = now_ms - self._read_ms
        if elapsed > 0:
            self._read_ms = now_ms
            off = steady_ms + self.base_ms - (self._value + elapsed)
            # This runs for every entry, and an error far below the resolution is not worth a call.
            self._value += elapsed if -0.25 < off < 0.25 else elapsed + correction_ms(off, elapsed)
        return int(self._value)

    def agrees(self, steady_ms: float, now_ms: float) -> bool:
        """Return whether the clock is close enough to the steady time to need no correction."""
        off_ms = self.read(steady_ms, now_ms) - steady_ms - self.base_ms
        return abs(off_ms) <= AGREES_MS and self._far_since_ms is None

    def has_caught_up(self, steady_ms: float, now_ms: float) -> bool:
        """Return whether the clock lags by no more than rounding."""
        return self.read(steady_ms, now_ms) + 2 >= steady_ms + self.base_ms

    def suitable_base(self, steady_ms: float, now_ms: float, lasts_ms: float) -> int:
        """Return the base, or a new one if the clock has been far off for `lasts_ms`.  Call this often."""
        base_ms = self.read(steady_ms, now_ms) - int(steady_ms)
        if not is_step(self.base_ms - base_ms):
            self._far_since_ms = None
            return self.base_ms
        if self._far_since_ms is None:
            self._far_since_ms = now_ms
        if now_ms - self._far_since_ms < lasts_ms:
            return self.base_ms
        self._far_since_ms = None
        return 0 if -NEAR_MS <= base_ms <= STEP_MS else base_ms

    def jump_to(self, steady_ms: float, now_ms: float) -> int:
        """Advance the clock to a steady time, regardless of elapsed time, and return the group's time.

        A standby cluster calls this instead of `read`, so its clocks stand still between calls.
        """
        self.advance_to(int(steady_ms) + self.base_ms)
        self._read_ms, self._far_since_ms = now_ms, None
        return int(self._value)

    def advance_to(self, entry_ms: int) -> None:
        """Move the clock forward to `entry_ms`, as when imported slots bring another group's later time."""
        if entry_ms > self._value:
            self._value = float(entry_ms)
