"""Divides the history of a run into rounds, so that memory and the time of a check do not grow with the run.

A round has keys of its own and a fixed number of calls.  It is checked when all its calls have ended and
it has been full for a while, so that its last writes, too, have had time to get lost.  Then it is forgotten.
No write is made while too many rounds wait, as they do when some keys can't be read for a long time.

Shared by all threads of a run.  It does no I/O.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from random import Random
from typing import Final

from redraft.tools.verify.calls import Call, Workload
from redraft.tools.verify.queues import Queues
from redraft.tools.verify.registers import Registers
from redraft.tools.verify.transfers import Transfers

ROUND_CALLS: Final = 600
WAITING_ROUNDS_MAX: Final = 100
SETTLE_S: Final = 5.0
WORKLOADS: Final = {"registers": Registers, "transfers": Transfers, "queues": Queues}


class Round:
    """The workloads on one set of keys, with their calls."""

    def __init__(self, prefix: str, number: int, began: float = 0.0) -> None:
        self.began = began
        self.filled = math.inf
        self.workloads: dict[str, Workload] = {
            name: make(f"{prefix}{number}:") for name, make in WORKLOADS.items()
        }
        self.calls: dict[str, list[Call]] = {name: [] for name in WORKLOADS}

    @property
    def keys(self) -> list[str]:
        """All keys that its calls may write."""
        return [key for workload in self.workloads.values() for key in workload.keys]

    @property
    def has_ended(self) -> bool:
        """Whether no client waits for one of its calls."""
        return all(call.end < math.inf for calls in self.calls.values() for call in calls)


class Rounds:
    """The rounds that are not checked yet, the oldest first."""

    def __init__(self, prefix: str) -> None:
        self.count = 0
        """How many have begun."""
        self._prefix = prefix
        self._waiting: deque[Round] = deque()
        self._is_closed = False
        self._chance = Random()
        self._lock = threading.Lock()

    def next_call(self, workload: str, now: float) -> Call | None:
        """Return a call that the caller must send, or None if no more can be recorded now."""
        with self._lock:
            if self._is_closed:
                return None
            if not self._waiting or self._waiting[-1].filled < math.inf:
                if len(self._waiting) >= WAITING_ROUNDS_MAX:
                    return None
                self._waiting.append(Round(self._prefix, self.count, now))
                self.count += 1
            current = self._waiting[-1]
            call = current.workloads[workload].next_call(self._chance)
            current.calls[workload].append(call)
            if sum(map(len, current.calls.values())) == ROUND_CALLS:
                current.filled = now
            return call

    def close(self) -> None:
        """Hand out no more calls: each round is due as soon as its calls have ended."""
        with self._lock:
            self._is_closed = True

    @property
    def are_done(self) -> bool:
        """Whether the load has ended and all rounds are checked."""
        return self._is_closed and not self._waiting

    def due(self, now: float) -> Round | None:
        """Return the oldest round if it can be checked now."""
        with self._lock:
            if not self._waiting:
                return None
            oldest = self._waiting[0]
            is_crowded = len(self._waiting) > WAITING_ROUNDS_MAX // 2
            is_settled = self._is_closed or is_crowded or now >= oldest.filled + SETTLE_S
            return oldest if is_settled and oldest.has_ended else None

    def forget_oldest(self) -> None:
        """Drop the round that was checked."""
        with self._lock:
            self._waiting.popleft()
