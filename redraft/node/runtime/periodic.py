"""Runs a table of periodic jobs.  Work that waits for a specific event is a task instead (`scheduler`)."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from redraft.node.runtime.scheduler import Action

EVERY_TICK: Final = 0.0


class Periodic:
    """Calls each action of a table, in the table's order, whenever its period in milliseconds has passed."""

    def __init__(self, table: Sequence[tuple[float, Action]]) -> None:
        self._table = list(table)
        self._due_ms = [-inf] * len(table)

    def extend(self, rows: Sequence[tuple[float, Action]], now_ms: float) -> None:
        """Add periodic jobs for a higher layer.  Each job first runs one period from now."""
        self._table += rows
        self._due_ms += [now_ms + period_ms for period_ms, _action in rows]

    def run(self, now_ms: float) -> None:
        """Call the actions that are due."""
        for row, (period_ms, action) in enumerate(self._table):
            if now_ms >= self._due_ms[row]:
                self._due_ms[row] = now_ms + period_ms
                action()
