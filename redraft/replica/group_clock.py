"""The clock that a group's leader stamps on entries, in ms since the Unix epoch plus an offset.

The clock follows monotonic time, slewed towards the cluster time (`redraft.node.runtime.cluster_time`).  It
never runs backwards, even across leaders.  Whatever it gains shortens every time to live, so it makes up only
the last NEAR_MS of a lag quickly, and the rest at the rate GAIN.  A new leader inherits the lag.  When slots
arrive from a group whose clock is ahead, the clock advances to that group's time.

A large error that lasts is corrected by a log entry that changes the offset, while the group's time continues
steadily.  Remaining TTLs are thus preserved, and Unix times in commands match the wall clocks again.
"""

from __future__ import annotations

from typing import Final

SLEW: Final = 0.1
"""The largest fraction by which a group's clock runs fast or slow.  Lease holders rely on it."""
GAIN: Final = 0.01
"""The fraction by which a group's clock runs fast while it lags by more than NEAR_MS."""
NEAR_MS: Final = 100.0
"""The lag that counts as drift or jitter.  It is also the largest correction per clock reading."""
AGREES_MS: Final = NEAR_MS / 2
"""Clocks that are this close to each other need no periodic correction."""
STEP_MS: Final = 5000
"""A clock that is ahead by more than this is corrected by its offset, since slewing would take over 50 s."""
LAG_MS_MAX: Final = 250
"""A clock that lags by more than this is corrected by its offset too."""
STEP_LASTS_MS: Final = 10_000
"""How long a group clock's error must last before its offset is changed."""


def correction_ms(lag_ms: float, elapsed_ms: float) -> float:
    """Return how much of its lag a clock makes up in `elapsed_ms`.  Both are negative if it is ahead."""
    most_ms = min(elapsed_ms * (GAIN if lag_ms > NEAR_MS else SLEW), NEAR_MS)
    return max(-most_ms, min(lag_ms, most_ms))


class GroupClock:
    """The clock of one group while this node leads it."""

    __slots__ = ("_read_ms", "_stepped_ms", "_value", "offset_ms")

    def __init__(self, last_entry_ms: int, unix_ms: float, now_ms: float, offset_ms: int = 0) -> None:
        self._value = max(float(last_entry_ms), unix_ms + offset_ms)
        self._read_ms = now_ms
        self._stepped_ms: float | None = None
        """The time since which the clock has been too far off to be slewed, or None."""
        self.offset_ms = offset_ms
        """The group's time minus Unix time, as of the last entry."""

    def read(self, unix_ms: float, now_ms: float) -> int:
        """Return the group's time at monotonic `now_ms`, given the cluster time then."""
        elapsed = now_ms - self._read_ms
        if elapsed > 0:
            self._read_ms = now_ms
            off = unix_ms + self.offset_ms - (self._value + elapsed)
            # This runs for every entry, and an error far below the resolution is not worth a call.
            self._value += elapsed if -0.25 < off < 0.25 else elapsed + correction_ms(off, elapsed)
        return int(self._value)

    def agrees(self, unix_ms: float, now_ms: float) -> bool:
        """Return whether the clock is close enough to the cluster time to need no correction."""
        off_ms = self.read(unix_ms, now_ms) - unix_ms - self.offset_ms
        return abs(off_ms) <= AGREES_MS and self._stepped_ms is None

    def new_offset(self, unix_ms: float, now_ms: float) -> int | None:
        """Return a new clock offset to propose if the cluster time has made a lasting step, or None.

        Call this regularly, because it measures how long the step has lasted.
        """
        offset_ms = self.read(unix_ms, now_ms) - int(unix_ms)
        if -LAG_MS_MAX <= offset_ms - self.offset_ms <= STEP_MS:
            self._stepped_ms = None
            return None
        if self._stepped_ms is None:
            self._stepped_ms = now_ms
        if now_ms - self._stepped_ms < STEP_LASTS_MS:
            return None
        self._stepped_ms = None
        return 0 if -NEAR_MS <= offset_ms <= STEP_MS else offset_ms

    def jump_to(self, unix_ms: float, now_ms: float) -> int:
        """Advance the clock to a Unix time, regardless of elapsed time, and return the group's time.

        A standby cluster calls this instead of `read`, so its clocks stand still between calls.
        """
        self.advance_to(int(unix_ms) + self.offset_ms)
        self._read_ms, self._stepped_ms = now_ms, None
        return int(self._value)

    def advance_to(self, entry_ms: int) -> None:
        """Move the clock forward to `entry_ms`, as when imported slots bring another group's later time."""
        if entry_ms > self._value:
            self._value = float(entry_ms)
