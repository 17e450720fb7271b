"""A group's clock: what its leader stamps on entries, in ms since the Unix epoch plus an offset.

It starts at an election with the median of the nodes' wall clocks, or with the last entry's clock where that
is later.  From then on it follows monotonic time, slewed slowly towards the median.  Always true: it never
runs back, not over a change of leader either, and one wall clock that steps can't make it jump.  Taking the
maximum of a wall clock instead would freeze time after a step forward.  When slots come from a group whose
clock is ahead, it goes on from that group's time.

When the median steps, because the clocks of most nodes were wrong or are, the group's time goes on steadily
and the offset changes, by an entry of its own.  So deadlines relative to now are kept, and Unix times in
commands mean the wall clock again.
"""

from __future__ import annotations

from typing import Final

SLEW: Final = 0.1
"""How much faster or slower than monotonic time a clock may run while it is off the median."""
SLEW_MS_MAX: Final = 100.0
"""For one reading: the clock of an idle group is not read for hours, and must not jump then either."""
AGREES_MS: Final = SLEW_MS_MAX / 2
"""A clock that is off by less need not be read regularly."""
STEP_MS: Final = 5000
"""A clock that is off by more changes its offset: slewing would take more than 50 s."""
STEP_LASTS_MS: Final = 10_000
"""How long it has to be off for that."""


class GroupClock:
    """The clock of one group while this node leads it."""

    __slots__ = ("_read_ms", "_stepped_ms", "_value", "offset_ms")

    def __init__(self, last_entry_ms: int, median_wall_ms: float, now_ms: float, offset_ms: int = 0) -> None:
        self._value = max(float(last_entry_ms), median_wall_ms + offset_ms)
        self._read_ms = now_ms
        self._stepped_ms: float | None = None
        """Since when the median is off by more than STEP_MS."""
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
        """Whether there is nothing to slew or to propose while the median advances steadily."""
        off_ms = self.read(median_wall_ms, now_ms) - median_wall_ms - self.offset_ms
        return abs(off_ms) <= AGREES_MS and self._stepped_ms is None

    def new_offset(self, median_wall_ms: float, now_ms: float) -> int | None:
        """Return the offset to propose, if the median has stepped and stayed there; call it regularly."""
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
        """Go forward to a Unix time, however much time has passed, and return the group's time.

        A standby uses this in place of `read`, so its clocks stand still in between.
        """
        self.advance_to(int(unix_ms) + self.offset_ms)
        self._read_ms, self._stepped_ms = now_ms, None
        return int(self._value)

    def advance_to(self, entry_ms: int) -> None:
        """An entry was later than this clock: slots came with the time of another group."""
        if entry_ms > self._value:
            self._value = float(entry_ms)
