"""Measures how short of CPU time a node is, as the time that its clients may wait for fuller messages.

In a cluster with more nodes than a group has replicas, requests scatter over many messages, each of which
costs far more than a command.  A node that keeps up sends them at once.  One that can't keep up answers
sooner if it sends fewer, so it submits its clients' commands in waves (`redraft.server.execution.waves`).

The wait shrinks as the load does, so it settles where the node just keeps up.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import sub
from typing import Final

from redraft.node.runtime.clock import Clock

CALM_SHARE: Final = 0.8
OVERLOADED_SHARE: Final = 0.95
"""A wave's wait grows from 0 to its full length as the event loop's busy time grows between these shares."""
WAVE_CPU_MS: Final = 32.0
"""The longest wait of a wave, in CPU time.  It takes longer at a node that must share its core."""
SLOWED_SHARE: Final = 0.5
"""A node that is busy for less of the time doesn't count as slowed down, however long it waits for a core."""
SLOWDOWN_MAX: Final = 16.0
SLOWDOWN_DECAY: Final = 0.95
"""The least part of a slowdown that outlasts a sample, as a slow node seems fast while it awaits others."""
STARVED_SLOWDOWN: Final = 4.0
LATE_GROUP_MS: Final = 200.0
"""A group is late with an answer after this long, plus the time of two waves and of two rounds."""
ROUND_MS_MAX: Final = 500.0
"""A longer round is taken for an outage."""
SMOOTHING: Final = 0.25
"""The weight of the latest sample in the moving averages, so that one long command changes little."""


class Overload:
    """A node's recent load, and what follows from it."""

    __slots__ = (
        "_busy",
        "_clock",
        "_running",
        "_totals",
        "return_ms",
        "round_ms",
        "slowdown",
        "submit_wave",
        "wave_ms",
        "waves",
    )

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._totals = self._read_clocks()
        self._busy = self._running = 0.0
        """The shares of the time in which the event loop had work, and in which the process had a core."""
        self.slowdown = 1.0
        """How many times longer than its CPU time work takes, because a busy node waits for a core."""
        self.wave_ms = 0.0
        """The longest that a wave may wait.  It is 0 while the node keeps up, or hosts every group."""
        self.waves = 0
        """The number of waves that were submitted after a wait."""
        self.round_ms = 0.0
        """The length of a round in the slowest group that has recently had requests."""
        self.return_ms = 0.0
        """The time by which the clients that were answered since the last wave should have sent again."""
        self.submit_wave: Callable[[], None] = lambda: None
        """Submits the commands that wait for the next wave."""

    @property
    def is_starved(self) -> bool:
        """Whether the node mostly waits for a core.  It then does little per tick, and needs fewer."""
        return self.slowdown >= STARVED_SLOWDOWN

    @property
    def late_ms(self) -> float:
        """How long a batch waits for a group before it lets the clients of its other groups go on."""
        return LATE_GROUP_MS + 2 * (self.slowdown * WAVE_CPU_MS + min(self.round_ms, ROUND_MS_MAX))

    def measure(self, *, forwards: bool) -> None:
        """Sample the load.  `forwards` says whether some group has no replica on this node."""
        before, self._totals = self._totals, self._read_clocks()
        passed_ms, busy_ms, cpu_ms = map(sub, self._totals, before)
        self._busy += SMOOTHING * (min(1.0, busy_ms / max(1.0, passed_ms)) - self._busy)
        self._running += SMOOTHING * (min(1.0, cpu_ms / max(1.0, passed_ms)) - self._running)
        slowdown = 1.0
        if self._busy > SLOWED_SHARE:
            slowdown = max(1.0, self._busy / max(self._running, self._busy / SLOWDOWN_MAX))
        self.slowdown = max(slowdown, self.slowdown * SLOWDOWN_DECAY)
        excess = min(1.0, max(0.0, self._busy - CALM_SHARE) / (OVERLOADED_SHARE - CALM_SHARE))
        self.wave_ms = excess * slowdown * WAVE_CPU_MS if forwards else 0.0

    def _read_clocks(self) -> tuple[float, float, float]:
        return self._clock.now_ms(), self._clock.busy_ms(), self._clock.cpu_ms()
