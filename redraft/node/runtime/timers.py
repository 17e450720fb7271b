"""Timers that are shorter than a tick, which the flush cycle runs.  They delay and hurry batches."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

Action = Callable[[], None]
SOON: Final = -math.inf


class Timers:
    """The short timers of a node.  An action has at most one timer."""

    def __init__(self) -> None:
        self._at_ms: dict[Action, float] = {}
        self.due_ms = math.inf
        """No timer is due before this time."""

    def start(self, action: Action, at_ms: float) -> None:
        """Run an action at a time, unless its timer is running already."""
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
