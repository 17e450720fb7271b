"""The clocks of a simulated machine: monotonic time with drift, and a wall clock that may be wrong.

Monotonic time continues while the process or the machine is suspended.  It never goes back, not even when
its rate changes.
"""

from __future__ import annotations

from redraft.simulation.world.event_queue import MS, EventQueue

EPOCH_MS = 1_700_000_000_000.0
"""The time of an exact wall clock at the start of a run."""
DRIFT = 0.02
"""The largest fraction by which a monotonic clock runs fast or slow."""


class SimulatedClock:
    """A simulated `redraft.node.runtime.clock.Clock`, whose wall clock is wrong by `offset_ms`."""

    __slots__ = ("_base_ms", "_events", "_rate", "_since_us", "ahead_us", "busy", "offset_ms", "worked_ms")

    def __init__(self, events: EventQueue, *, uptime_ms: float, rate: float, offset_ms: float) -> None:
        self._events = events
        self._base_ms = uptime_ms
        self._since_us = events.now_us
        self._rate = rate
        self.ahead_us = 0
        """How long the current turn has taken so far (`redraft.simulation.world.main_thread`)."""
        self.offset_ms = offset_ms
        self.worked_ms = 0.0
        """The busy time that the node reports.  Workloads increase it to make the node appear saturated."""
        self.busy = 0.0
        """The share of its core that the node reports to have used all along, beside `worked_ms`."""

    def now_ms(self) -> float:
        """Return the monotonic time since the machine started."""
        return self._base_ms + (self._events.now_us + self.ahead_us - self._since_us) / MS * self._rate

    def wall_ms(self) -> float:
        return EPOCH_MS + (self._events.now_us + self.ahead_us) / MS + self.offset_ms

    def cpu_ms(self) -> float:
        return self._events.now_us / MS * self.busy

    def busy_ms(self) -> float:
        return self.worked_ms + self.cpu_ms()

    def go_back_to(self, now_ms: float) -> None:
        """Take back monotonic time that has passed while no process read it, as in a frozen machine."""
        self._base_ms, self._since_us = now_ms, self._events.now_us

    def drift(self, rate: float) -> None:
        """Change the rate of the monotonic clock."""
        self._base_ms = self.now_ms()
        self._since_us = self._events.now_us
        self._rate = rate
