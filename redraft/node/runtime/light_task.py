"""Stackless tasks, for waits that all of a node's clients may be in at the same time.

The stacks of 10,000 ordinary tasks take about 80 MB.  A light task is a generator, so it can wait only where
it yields.  It yields a timeout in milliseconds, and `resume` may end the wait earlier.
"""

from __future__ import annotations

from collections.abc import Generator
from math import inf
from typing import TypeAlias, TypeVar

from redraft.node.runtime.scheduler import Scheduler

_Result = TypeVar("_Result")
Pausing: TypeAlias = Generator[float, None, _Result]


class LightTask:
    """Runs a generator as a task, using the scheduler's timers.  The first `resume` starts it."""

    __slots__ = ("_scheduler", "_steps", "_timer")

    def __init__(self, scheduler: Scheduler, steps: Pausing[None]) -> None:
        self._scheduler = scheduler
        self._steps: Pausing[None] | None = steps
        """The suspended generator, or None while the task is running and after it has finished."""
        self._timer = 0

    def resume(self) -> None:
        """Run the task until its next pause, unless it is running already."""
        steps, self._steps = self._steps, None
        if self._timer:
            self._scheduler.cancel_timer(self._timer)
        if steps is not None and (pause_ms := next(steps, None)) is not None:
            self._steps = steps
            self._timer = self._scheduler.call_later(self.resume, pause_ms) if pause_ms < inf else 0

    def _receive(self, results: list[_Result], result: _Result) -> None:
        """Store a callback's result, and resume the task that is waiting for it in `_result`."""
        results.append(result)
        self.resume()

    def _result(self, results: list[_Result]) -> Pausing[_Result]:
        while not results:
            yield inf
        return results[0]
