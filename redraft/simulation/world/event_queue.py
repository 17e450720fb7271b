"""Virtual time: a queue of events, which happen one after the other.

Times are whole microseconds since the start of a run.  Events with the same time happen in the order in which
they were added, so a run depends on its seed only.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable

MS = 1000
"""The number of microseconds in a millisecond."""


class EventQueue:
    """The simulator's event heap and clock.  `now_us` is the time of the current event."""

    __slots__ = ("_events", "_number", "now_us", "processed")

    def __init__(self) -> None:
        self.now_us = 0
        self.processed = 0
        """The number of events that have been processed."""
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._number = 0

    def after(self, delay_us: int, callback: Callable[[], None]) -> None:
        self._number += 1
        heapq.heappush(self._events, (self.now_us + delay_us, self._number, callback))

    def at(self, when_us: int, callback: Callable[[], None]) -> None:
        """Schedule `callback` at an absolute time, or at the current time if that has passed."""
        self._number += 1
        heapq.heappush(self._events, (max(when_us, self.now_us), self._number, callback))

    def step(self) -> None:
        """Process the next event; there always is one, because nodes tick."""
        self.now_us, _number, callback = heapq.heappop(self._events)
        self.processed += 1
        callback()

    def run(self, duration_us: int, until: Callable[[], object] | None = None, every_us: int = 0) -> bool:
        """Process events for `duration_us`, stopping early if `until` becomes true.  Return whether it did.

        `until` is evaluated after each event, but at most once per `every_us`.
        """
        end_us, ask_us = self.now_us + duration_us, self.now_us
        while True:
            if until is not None and self.now_us >= ask_us:
                if until():
                    return True
                ask_us = self.now_us + every_us
            if not self._events or self._events[0][0] > end_us:
                self.now_us = end_us
                return False
            self.step()
