"""Decides whether a delegate's next batch waits for the jobs of other nodes.

A client of another node sends its next job a round trip after the leader has answered the last.  A batch that
started at once would leave without that job, which would then take two rounds.  The batch therefore waits
for part of a round, if most such jobs have lately come back in that time.  They don't if their
nodes are far away, or if the clients don't send in response to replies.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from redraft.node.runtime.timers import Action, Timers

WAIT_SHARE: Final = 0.5
"""The longest wait, as a share of the last commit's duration."""
PROMPT_SHARE_MIN: Final = 0.6
"""This exceeds WAIT_SHARE, which jobs that arrive at random times can reach."""
SMOOTHING: Final = 0.25


class ReturningJobs:
    """The delegated jobs that one queue expects."""

    def __init__(self, timers: Timers, now_ms: Callable[[], float]) -> None:
        self._timers, self._now_ms = timers, now_ms
        self._answered = self._missing = self._local = 0
        self._due_ms = -inf
        self._prompt_share = 0.0
        """The moving average of the share of the answered jobs whose successors came in time."""
        self._retries: dict[Action, None] = {}

    def answered(self, delegated: int, local: int, commit_ms: float) -> None:
        """Note the numbers of other nodes' jobs and of this node's that a commit has answered."""
        if self._answered:
            self._prompt_share += SMOOTHING * (1 - self._missing / self._answered - self._prompt_share)
        self._answered, self._missing, self._local = delegated, delegated, local
        self._due_ms = self._now_ms() + WAIT_SHARE * commit_ms

    def arrived(self, count: int) -> None:
        if self._missing and self._now_ms() < self._due_ms:
            self._missing = max(0, self._missing - count)
            if not self._missing:
                self._end_wait()

    def are_awaited(self, writers: int, retry: Action) -> bool:
        """Return whether to wait, which also delays `writers` local clients.  If so, call `retry` later."""
        share = self._prompt_share
        is_worthwhile = share >= PROMPT_SHARE_MIN and share * self._answered > self._local + writers
        if not (self._missing and is_worthwhile and self._now_ms() < self._due_ms):
            return False
        self._retries[retry] = None
        self._timers.start(self._end_wait, self._due_ms)
        return True

    def _end_wait(self) -> None:
        self._timers.cancel(self._end_wait)
        retries, self._retries = self._retries, {}
        for retry in retries:
            retry()
