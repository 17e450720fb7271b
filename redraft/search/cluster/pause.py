"""Divides a node's search work into time slices, between which the node serves its other clients."""

from __future__ import annotations

from collections import deque
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands.errors import ABANDONED
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Event, current_task, wait

SLICE_MS: Final = 3.0
PAUSES_PER_SLICE: Final = 2000
"""The most `pause` calls in a time slice.  This ends slices in the simulator, whose clock stops in a turn."""


class TimeSlices:
    """A round-robin scheduler that gives all search tasks one shared time slice per event loop turn."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._line: deque[Event[None]] = deque()
        self._end_ms: float | None = None
        self._pauses = 0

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
        return self._pauses > PAUSES_PER_SLICE or self._node.now_ms() > self._end_ms

    def wait_in_line(self, *, goes_first: bool = False) -> None:
        """Wait for a later slice, after `is_over` has returned True.  Work that delays writes goes first.

        Raises CommandError if the task runs a query whose client has gone.
        """
        turn: Event[None] = Event()
        self._line.insert(0 if goes_first else len(self._line), turn)
        wait(turn)
        if (client := current_task().client) is not None and client.is_abandoned:
            raise CommandError(ABANDONED)

    def _hand_out(self) -> None:
        while self._end_ms is None or self._line:
            self._end_ms, self._pauses = self._node.now_ms() + SLICE_MS, 0
            while self._line and not self.is_over():
                self._line.popleft().set(None)
            self._node.read_executor.wait_for_turn()
        self._end_ms = None
