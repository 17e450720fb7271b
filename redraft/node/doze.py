"""Dozing, the mode in which a completely idle node wakes up as rarely as possible.

A node ticks every TICK_MS while it is busy, and every IDLE_TICK_MS while it is idle (`redraft.node.driver`).
It *dozes* once all its replicas rest (`redraft.node.runtime.awake`) and it has had no command or waiting
client for QUIET_MS.  A dozing node ticks once per heartbeat, and does its other periodic work only every
CHORES_MS.  Any input other than heartbeats and routine reports ends the doze immediately, as does a silent
leader, so no timeout fires later than on a node that is merely idle.

Waking up costs more than the work itself.  Dozing nodes therefore align their ticks on the cluster
time, so that one wake-up handles a node's own heartbeat, the replies and its peers' heartbeats.  When a
doze ends, the next tick comes after a random delay, so that followers don't all campaign together.
"""

from __future__ import annotations

from math import ceil, inf
from typing import Final

from redraft.base.limits import TICK_MS

DOZE_TICK_MS: Final = 100
"""The longest tick period of a dozing node.  After 150 ms without a tick, a node is considered busy."""
CHORES_MS: Final = 500.0
QUIET_MS: Final = 2000.0
"""How long a node must have been without work before it starts to doze."""
SHIFT_MS_MAX: Final = 0.4 * TICK_MS
"""How far a heartbeat may be moved, in either direction, to align it with those of other nodes."""


class Doze:
    """Tracks whether an idle node is dozing.  Only the driver starts a doze (`Node.doze_if_possible`)."""

    __slots__ = ("_chores_ms", "_roused_ms", "has_skipped", "is_on")

    def __init__(self) -> None:
        self.is_on = False
        self.has_skipped = False
        """Whether the last tick skipped the periodic jobs, and therefore started no new work."""
        self._roused_ms = self._chores_ms = -inf

    def rouse(self, now_ms: float) -> None:
        """Stop dozing, and restart the idle period that must pass before the next doze."""
        self.is_on, self._roused_ms = False, now_ms

    def begin_if_quiet(self, now_ms: float) -> None:
        """Start dozing if the node has been idle for at least QUIET_MS."""
        self.is_on = now_ms - self._roused_ms >= QUIET_MS

    def skips_chores(self, now_ms: float) -> bool:
        """Return whether this tick should skip all periodic work except heartbeats and elections."""
        self.has_skipped = self.is_on and now_ms - self._chores_ms < CHORES_MS - TICK_MS
        if not self.has_skipped:
            self._chores_ms = now_ms
        return self.has_skipped


def until_next_tick_ms(heartbeat_ms: float, cluster_ms: float) -> float:
    """Return how long a dozing node should sleep, so that its ticks converge on those of its peers."""
    ticks = ceil(heartbeat_ms / DOZE_TICK_MS)
    period_ms, shift_ms_max = heartbeat_ms / ticks, SHIFT_MS_MAX / ticks
    late_ms = (cluster_ms + period_ms / 2) % period_ms - period_ms / 2
    return period_ms - max(-shift_ms_max, min(late_ms, shift_ms_max))
