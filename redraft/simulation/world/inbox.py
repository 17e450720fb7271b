"""The inputs that wait for a simulated process's next turn, which may reorder them or leave some."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable

CLIENTS, DISK, TIMER, KEEPALIVES = 0, -1, -2, 1_000_000
"""The ids of a process's input sources.  Inputs from one source stay in order.

A peer's link uses the peer's number, and its keepalive connection uses KEEPALIVES plus that number.
"""

Input = tuple[int, Callable[[], object]]
"""A source, and the action that handles its input."""


class Inbox:
    __slots__ = ("_rng", "_slow_turns", "inputs")

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.inputs: deque[Input] = deque()
        self._slow_turns = 0

    def resume(self) -> None:
        """Have the next few turns handle only part of the backlog, as after a pause."""
        self._slow_turns = self._rng.choice((1, 2, 4))

    def take(self, *, reads_all: bool) -> list[Input]:
        """Return this turn's inputs, at times shuffling their sources or leaving some for the next turn."""
        taken, rng = list(self.inputs), self._rng
        self.inputs.clear()
        if len(taken) < 2:
            return taken
        if reads_all:
            return sorted(taken, key=lambda item: item[0] == TIMER)
        if rng.random() < 0.5:
            order: dict[int, float] = {}
            for source, _action in taken:
                order.setdefault(source, rng.random())
            taken.sort(key=lambda item: order[item[0]])
        slow, self._slow_turns = self._slow_turns > 0, max(self._slow_turns - 1, 0)
        if rng.random() < (0.8 if slow else 0.4):
            count = rng.randrange(1, len(taken))
            if slow or rng.random() < 0.5:
                first = taken[0][0]
                of_first = next((at for at, item in enumerate(taken) if item[0] != first), len(taken))
                count = rng.randint(1, of_first)
            self.inputs.extend(taken[count:])
            del taken[count:]
        return taken
