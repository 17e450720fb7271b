"""The clock that request timeouts use.

It stops while this node, or a peer that a waiting request depends on, is busy with one long operation.  The
requests behind that operation will be answered when it ends, and a client that got `-TIMEOUT` would only
resend them.  Other busy peers don't stop the clock, because in a large cluster some node is always busy.

A request depends on the leader and the voters of its group.  A command can't tell which peers it depends on
if it is in a transaction over several groups, or waits for a lock, a migration or a change of users.  Such a
command reads the clock with `patient_ms`, which makes every busy peer stop it.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

PAUSE_MS: Final = 150.0
"""A gap of more than this between two ticks means that the node was busy or suspended."""
PATIENCE_MS: Final = 1000.0
"""For this long after a call to `patient_ms`, any busy peer suspends request timeouts."""


class RequestClock:
    """A clock for request timeouts, which excludes the time that nodes spend in long operations."""

    __slots__ = ("_clock_ms", "_patient_until_ms", "_pause", "_stopped_ms", "_ticked_ms")

    def __init__(self, clock_ms: Callable[[], float]) -> None:
        self._clock_ms = clock_ms
        self._ticked_ms = clock_ms()
        self._stopped_ms = 0.0
        self._patient_until_ms = -inf
        self._pause = (-inf, -inf)
        """The start and end time of this node's last pause between ticks."""

    def now_ms(self) -> float:
        """Return the monotonic time minus the time for which request timeouts were suspended.

        That includes a pause that has just ended, although only the next tick accounts for it.
        """
        now_ms = self._clock_ms()
        return (self._ticked_ms if now_ms - self._ticked_ms > PAUSE_MS else now_ms) - self._stopped_ms

    def patient_ms(self) -> float:
        """Return `now_ms`, and let any busy peer suspend timeouts.  Call it repeatedly while waiting."""
        now_ms = self.now_ms()
        self._patient_until_ms = self._clock_ms() + PATIENCE_MS
        return now_ms

    @property
    def is_patient(self) -> bool:
        """Whether any busy peer suspends request timeouts, even if no request is known to depend on it."""
        return self._clock_ms() < self._patient_until_ms

    def tick(self, now_ms: float, *, peer_is_busy: bool) -> bool:
        """Account for the time since the last tick, and return whether this node was paused during it."""
        passed_ms, self._ticked_ms = now_ms - self._ticked_ms, now_ms
        paused = passed_ms > PAUSE_MS
        if paused:
            self._pause = (now_ms - passed_ms, now_ms)
        if paused or peer_is_busy:
            self._stopped_ms += passed_ms
        return paused

    def unread_since_ms(self) -> float:
        """Return the current time, or the start of a pause that just ended, as input may be that old."""
        now_ms, (began_ms, ended_ms) = self._clock_ms(), self._pause
        if self.is_late():
            return self._ticked_ms
        return began_ms if now_ms - ended_ms < PAUSE_MS else now_ms

    def has_resumed(self) -> bool:
        """Return whether this node may be reading what arrived during a pause, even if a tick came first."""
        return self._pause[1] == self._ticked_ms or self.is_late()

    def is_late(self) -> bool:
        """Return whether this node has just resumed from a pause and hasn't ticked since."""
        return self._clock_ms() - self._ticked_ms > PAUSE_MS
