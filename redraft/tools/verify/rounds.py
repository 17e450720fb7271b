"""Divides a verification run into rounds, so that memory use and checking time stay bounded.

Each round has its own keys and a fixed number of calls.  It is checked and discarded once all its calls have
ended and a delay has passed, so that the loss of its last writes is detected too.  Writes pause while too
many rounds await checking, which happens when some keys are unreadable for a long time.

All threads of a run share this state.  The module does no I/O.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from random import Random
from typing import Final

from redraft.tools.verify.calls import Call, Workload
from redraft.tools.verify.clock import LocksAndClock
from redraft.tools.verify.queues import Queues
from redraft.tools.verify.registers import Registers
from redraft.tools.verify.transfers import Transfers

ROUND_CALLS: Final = 600
WAITING_ROUNDS_MAX: Final = 100
SETTLE_S: Final = 5.0
WORKLOADS: Final = {"registers": Registers, "locks": LocksAndClock, "transfers": Transfers, "queues": Queues}


class Round:
    """An independently checked part of a verification run, with its own keys, workloads and calls."""

    def __init__(self, prefix: str, number: int, began: float = 0.0) -> None:
        self.began = began
        self.filled = math.inf
        self.workloads: dict[str, Workload] = {
            name: make(f"{prefix}{number}:") for name, make in WORKLOADS.items()
        }
        self.calls: dict[str, list[Call]] = {name: [] for name in WORKLOADS}

    @property
    def keys(self) -> list[str]:
        """All keys that the round's calls may write."""
        return [key for workload in self.workloads.values() for key in workload.keys]

    @property
    def has_ended(self) -> bool:
        """Whether all calls in the round have completed or failed."""
        return all(call.end < math.inf for calls in self.calls.values() for call in calls)


class Rounds:
    """The queue of a verification run's unchecked rounds, oldest first."""

    def __init__(self, prefix: str) -> None:
        self.count = 0
        """The number of rounds started so far."""
        self._prefix = prefix
        self._waiting: deque[Round] = deque()
        self._is_closed = False
        self._chance = Random()
        self._lock = threading.Lock()

    def next_call(self, workload: str, now: float) -> Call | None:
        """Return a call that the caller must send, or None if closed or too many rounds await checking."""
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
        """Stop issuing calls, and let each round be checked as soon as its calls have ended."""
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
        """Discard the oldest round once it has been checked."""
        with self._lock:
            self._waiting.popleft()
