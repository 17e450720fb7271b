"""A wall clock that ignores short-lived steps by following the monotonic clock, even across restarts.

A group's time advances with its leader's monotonic clock.  If all nodes restarted while their wall clocks
were wrong, the first leader would have no other reference, and keys could expire at once.  The offset between
the two clocks is therefore saved on disk.  A step that persists is eventually adopted, after the groups have
followed it (`redraft.replica.group_clock`).  A reboot resets the monotonic clock and invalidates the offset.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.node.startup.startup_state import NodeMetadata
from redraft.replica.group_clock import STEP_LASTS_MS

DRIFT_MS: Final = 1000.0
"""The largest change in the wall clock's offset that is ignored as drift instead of treated as a step."""
LASTS_MS: Final = 3 * STEP_LASTS_MS
"""How long a wall clock step must persist, while all groups have leaders, before it is adopted."""


class SteadyWallClock:
    """Tracks the offset of the cluster's median wall clock from this node's monotonic clock."""

    def __init__(
        self,
        metadata: NodeMetadata,
        now_ms: Callable[[], float],
        wall_ms: Callable[[], float],
        is_ready: Callable[[], bool],
    ) -> None:
        """Load the saved offset.  `is_ready` must return whether all groups have leaders."""
        self._now_ms = now_ms
        self._wall_ms = wall_ms
        self._is_ready = is_ready
        self._metadata = metadata
        self._offset_ms = metadata.wall_offset_ms
        """The adopted offset of the wall clock from the monotonic clock, or None if there is none yet."""
        self._differs_ms: float | None = None
        """When the wall clock first deviated from the adopted offset, or None if it agrees."""

    def read(self, now_ms: float) -> float | None:
        """Convert a monotonic time to Unix time, or return None if no offset is known since the boot."""
        return None if self._offset_ms is None else self._offset_ms + now_ms

    def compare(self) -> None:
        """Compare the wall clock with the monotonic clock, and save a new offset once it has persisted."""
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
