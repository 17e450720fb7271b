"""The clock that a group's leader stamps on entries, in ms since the Unix epoch plus an offset.

After an election, the clock starts at the median of the nodes' wall clocks, or at the last entry's time if
that is later.  It then follows monotonic time, slewed slowly towards the median.  It never runs backwards,
even across leaders, and a step of one node's wall clock can't make it jump.  Using the highest wall time seen
instead would freeze time after a mistaken step forward.  When slots arrive from a group whose clock is ahead,
the clock advances to that group's time.

When the median itself steps, because most wall clocks were corrected or went wrong, the group's time
continues steadily and a log entry changes the offset.  Remaining TTLs are thus preserved, and Unix times in
commands match the wall clock again.
"""

from __future__ import annotations

from typing import Final

SLEW: Final = 0.1
"""The fraction by which a group's clock may run fast or slow to approach the median wall clock."""
SLEW_MS_MAX: Final = 100.0
"""The largest correction per clock reading, so that an idle group's clock doesn't jump after hours."""
AGREES_MS: Final = SLEW_MS_MAX / 2
"""A group clock that is this close to the median wall clock needs no periodic correction."""
STEP_MS: Final = 5000
"""A clock error above this is corrected by changing the offset, since slewing would take over 50 s."""
STEP_LASTS_MS: Final = 10_000
"""How long a group clock's error must stay above STEP_MS before its offset is changed."""


class GroupClock:
    """The clock of one group while this node leads it."""

    __slots__ = ("_read_ms", "_stepped_ms", "_value", "offset_ms")

    def __init__(self, last_entry_ms: int, median_wall_ms: float, now_ms: float, offset_ms: int = 0) -> None:
        self._value = max(float(last_entry_ms), median_wall_ms + offset_ms)
        self._read_ms = now_ms
        self._stepped_ms: float | None = None
        """The time since which the clock has been more than STEP_MS off the median wall clock, or None."""
        self.offset_ms = offset_ms
        """The group's time minus Unix time, as of the last entry."""

    def read(self, median_wall_ms: float, now_ms: float) -> int:
        """Return the group's time at monotonic `now_ms`, given the median wall clock then."""
        elapsed = now_ms - self._read_ms
        if elapsed > 0:
            self._read_ms = now_ms
            off = median_wall_ms + self.offset_ms - (self._value + elapsed)
            slew_max = elapsed * SLEW
            if slew_max > SLEW_MS_MAX:  # noqa: PLR1730 - cheaper than a call, for every entry
                slew_max = SLEW_MS_MAX
            self._value += elapsed + (slew_max if off > slew_max else -slew_max if off < -slew_max else off)
        return int(self._value)

    def agrees(self, median_wall_ms: float, now_ms: float) -> bool:
        """Return whether the clock is close enough to the median wall clock to need no correction."""
        off_ms = self.read(median_wall_ms, now_ms) - median_wall_ms - self.offset_ms
        return abs(off_ms) <= AGREES_MS and self._stepped_ms is None

    def new_offset(self, median_wall_ms: float, now_ms: float) -> int | None:
        """Return a new clock offset to propose if the median wall clock has made a lasting step, or None.

        Call this regularly, because it measures how long the step has lasted.
        """
        offset_ms = self.read(median_wall_ms, now_ms) - int(median_wall_ms)
        if abs(offset_ms - self.offset_ms) <= STEP_MS:
            self._stepped_ms = None
            return None
        if self._stepped_ms is None:
            self._stepped_ms = now_ms
        if now_ms - self._stepped_ms < STEP_LASTS_MS:
            return None
        self._stepped_ms = None
        return offset_ms if abs(offset_ms) > STEP_MS else 0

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
