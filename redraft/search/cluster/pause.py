"""Divides a node's search work into time slices, between which the node serves its other clients."""

from __future__ import annotations

from collections import deque
from itertools import count
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands.errors import ABANDONED
from redraft.node.node_api import NodeApi
from redraft.node.requests.read_executor import DEFERRED_REST
from redraft.node.runtime.scheduler import Event, Task, current_task, wait

SLICE_MS: Final = 3.0
GRACE_MS: Final = 1.0
"""How long a query that has just arrived or got its answers may run although the slice is used up.

Short queries thus don't queue behind slow ones, and those of one turn share their read index.
"""
OVERTIME_MS_MAX: Final = 10.0
"""The most that such queries together add to a slice."""
PAUSES_PER_SLICE: Final = 2000
"""The most `pause` calls in a time slice.  This ends slices in the simulator, whose clock stops in a turn."""


class TimeSlices:
    """A round-robin scheduler that gives all search tasks one shared time slice per event loop turn."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._line: deque[Event[None]] = deque()
        self._deferred: deque[Event[None]] = deque()
        """The queries whose clients have stopped sending.  They join the line one at a time."""
        self._end_ms: float | None = None
        self._pauses = 0
        self._grace_ends_ms: dict[Task, float] = {}

    def pause(self) -> None:
        """Suspend the current task until a later time slice if the current slice is used up."""
        if self.is_over():
            self.wait_in_line()

    def is_over(self) -> bool:
        """Count a yield point, and return whether the current time slice is used up."""
        if self._end_ms is None:
            self._node.scheduler.spawn(self._hand_out)
            return False
        self._pauses += 1
        if (now_ms := self._node.now_ms()) <= self._end_ms:
            return self._pauses > PAUSES_PER_SLICE
        if (task := current_task()).client is None or now_ms > self._end_ms + OVERTIME_MS_MAX:
            return True
        return now_ms > self._grace_ends_ms.setdefault(task, now_ms + GRACE_MS)

    def wait_in_line(self, *, goes_first: bool = False) -> None:
        """Wait for a later slice, after `is_over` has returned True.  Work that delays writes goes first.

        Raises CommandError if the task runs a query whose client has gone.
        """
        resumed: Event[None] = Event()
        client = current_task().client
        if client is not None and client.is_deferred and not goes_first:
            self._deferred.append(resumed)
        else:
            self._line.insert(0 if goes_first else len(self._line), resumed)
        wait(resumed)
        self._grace_ends_ms[current_task()] = 0
        if client is not None and client.is_abandoned:
            raise CommandError(ABANDONED)

    def _hand_out(self) -> None:
        for number in count():
            if self._deferred and (not self._line or number % DEFERRED_REST == 0):
                self._line.append(self._deferred.popleft())
            if number and not self._line:
                break
            self._end_ms, self._pauses = self._node.now_ms() + SLICE_MS, 0
            while self._line and not self.is_over():
                self._line.popleft().set(None)
            self._node.read_executor.wait_for_turn()
            self._grace_ends_ms.clear()
        self._end_ms = None
