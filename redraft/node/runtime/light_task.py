"""Tasks without a stack, for waits that every client of a node may be in at once.

The stacks of 10,000 ordinary tasks take about 80 MB.  A light task is a generator, so it can wait only where
it yields.  It yields its longest pause in milliseconds, and `resume` may end that pause earlier.
"""

from __future__ import annotations

from collections.abc import Generator
from math import inf
from typing import TypeAlias, TypeVar

from redraft.node.runtime.scheduler import Scheduler

_Result = TypeVar("_Result")
Pausing: TypeAlias = Generator[float, None, _Result]


class LightTask:
    """Runs a generator on the scheduler's deadlines.  The first call of `resume` starts it."""

    __slots__ = ("_scheduler", "_steps", "_timer")

    def __init__(self, scheduler: Scheduler, steps: Pausing[None]) -> None:
        self._scheduler = scheduler
        self._steps: Pausing[None] | None = steps
        """It is None while the task runs, and after its end."""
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
        """Serve as the callback of something that the task waits for with `_result`."""
        results.append(result)
        self.resume()

    def _result(self, results: list[_Result]) -> Pausing[_Result]:
        while not results:
            yield inf
        return results[0]
