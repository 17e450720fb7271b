"""Runs a table of periodic jobs.  Work that waits for a specific event is a task instead (`scheduler`)."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from msgspec import Struct

from redraft.node.runtime.scheduler import Action

EVERY_TICK: Final = 0.0
PROMPTLY: Final = -1.0
"""In place of a period: at every tick while the table `hurries`, and otherwise every CALM_MS."""
CALM_MS: Final = 100.0


class _Timer(Struct):
    """The time that all jobs of one period share.  `bit` stands for it in a set of timers."""

    bit: int
    period_ms: float
    due_ms: float


class Periodic:
    """Calls each action of a table, in the table's order, whenever its period in milliseconds has passed."""

    def __init__(self, table: Sequence[tuple[float, Action]]) -> None:
        self.hurries = True
        self._rows: list[tuple[int, Action]] = []
        self._timers: list[_Timer] = []
        self._every_tick = self._prompt = 0
        self._actions: dict[int, list[Action]] = {}
        """Maps each set of timers that have been due together to their actions."""
        self.extend(table, -inf)

    def extend(self, rows: Sequence[tuple[float, Action]], now_ms: float) -> None:
        """Add periodic jobs for a higher layer.  Each job first runs one period from now."""
        bits: dict[float, int] = {}
        for period, action in rows:
            if period not in bits:
                bits[period], period_ms = 1 << len(self._timers), CALM_MS if period == PROMPTLY else period
                self._timers.append(_Timer(bits[period], period_ms or inf, now_ms + period_ms))
            self._rows.append((bits[period], action))
        self._every_tick |= bits.get(EVERY_TICK, 0)
        self._prompt |= bits.get(PROMPTLY, 0)
        self._next_ms = -inf
        self._actions.clear()

    def run(self, now_ms: float) -> None:
        """Call the actions that are due."""
        due = self._every_tick | self._prompt if self.hurries else self._every_tick
        if now_ms >= self._next_ms:
            self._next_ms = inf
            for timer in self._timers:
                if now_ms >= timer.due_ms:
                    due, timer.due_ms = due | timer.bit, now_ms + timer.period_ms
                self._next_ms = min(self._next_ms, timer.due_ms)
        if due not in self._actions:
            self._actions[due] = [action for bit, action in self._rows if bit & due]
        for action in self._actions[due]:
            action()
