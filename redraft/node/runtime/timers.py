"""Timers with a finer resolution than the tick, which the flush cycle runs to time the sending of batches."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

Action = Callable[[], None]
SOON: Final = -math.inf


class Timers:
    """A node's sub-tick timers, keyed by their action, so each action has at most one timer."""

    def __init__(self) -> None:
        self._at_ms: dict[Action, float] = {}
        self.due_ms = math.inf
        """No timer is due before this time."""

    def start(self, action: Action, at_ms: float) -> None:
        """Schedule an action for `at_ms`, unless it is already scheduled."""
        at_ms = self._at_ms.setdefault(action, at_ms)
        self.due_ms = min(self.due_ms, at_ms)

    def start_soon(self, action: Action) -> None:
        """Run an action in the next flush, which follows within a fraction of a millisecond."""
        self.due_ms = self._at_ms[action] = SOON

    def cancel(self, action: Action) -> None:
        """Stop the timer of an action, if it has one."""
        self._at_ms.pop(action, None)
        if not self._at_ms:
            self.due_ms = math.inf

    def run(self, now_ms: float) -> None:
        """Run the actions that are due."""
        due = [action for action, at_ms in self._at_ms.items() if at_ms <= now_ms]
        for action in due:
            del self._at_ms[action]
        self.due_ms = min(self._at_ms.values(), default=math.inf)
        for action in due:
            action()
