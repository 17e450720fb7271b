"""The wall clock as it would be if it had not stepped: kept by the monotonic clock, also across restarts.

A group's time goes on by its leader's monotonic clock.  When all nodes restart while the wall clocks are
wrong, the first leader has nothing else to go by, and keys would expire at once.  So the difference of the
two clocks is on disk.  A step that lasts is taken over, later than the groups have followed it
(`redraft.replica.group_clock`).  A reboot of the machine ends the monotonic clock, and with it the record.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.node.startup.startup_state import NodeMetadata
from redraft.replica.group_clock import STEP_LASTS_MS

DRIFT_MS: Final = 1000.0
"""A smaller difference is drift, and not saved."""
LASTS_MS: Final = 3 * STEP_LASTS_MS
"""How long the clocks must differ from the record, while all groups have leaders, until it is replaced."""


class SteadyWallClock:
    """Keeps the difference between the median wall clock and this node's monotonic clock."""

    def __init__(
        self,
        metadata: NodeMetadata,
        now_ms: Callable[[], float],
        wall_ms: Callable[[], float],
        is_ready: Callable[[], bool],
    ) -> None:
        """`is_ready` says whether all groups have leaders."""
        self._now_ms = now_ms
        self._wall_ms = wall_ms
        self._is_ready = is_ready
        self._metadata = metadata
        self._offset_ms = metadata.wall_offset_ms
        """The wall clock minus the monotonic clock."""
        self._differs_ms: float | None = None
        """Since when the clocks have differed from that."""

    def read(self, now_ms: float) -> float | None:
        """Return the time at monotonic `now_ms`; None if the machine has just started."""
        return None if self._offset_ms is None else self._offset_ms + now_ms

    def compare(self) -> None:
        """Compare the clocks, and save a difference that has lasted."""
        now_ms = self._now_ms()
        offset_ms = self._wall_ms() - now_ms
        if self._offset_ms is None:
            if self._is_ready():
                self._save(offset_ms)
        elif abs(offset_ms - self._offset_ms) <= DRIFT_MS or not self._is_ready():
            self._differs_ms = None
        elif self._differs_ms is None:
            self._differs_ms = now_ms
        elif now_ms - self._differs_ms >= LASTS_MS:
            self._save(offset_ms)

    def _save(self, offset_ms: float) -> None:
        self._offset_ms, self._differs_ms = offset_ms, None
        self._metadata.save_wall_offset(offset_ms)
