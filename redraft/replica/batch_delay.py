"""How long a batch waits for the clients that were just answered to send their next requests.

Clients that wait for each answer fall into two groups that take turns: while the batch of one is under way
the other waits, and each pays for a batch of its own.  A short wait after an answer joins them: an entry
costs the same for twice the commands.  The wait is limited by what answering costs the clients, so that a
single client, or one that does something else first, waits for next to nothing.
With 50 clients and no pipelines it raises the rate of SET by a third.
"""

from __future__ import annotations

from typing import Final

DELAY_MS_MAX: Final = 1.0
"""The longest a batch is held back."""
DELAY_MS_PER_REQUEST: Final = 0.02
"""For each request that was just answered: about what a client takes to send the next one."""


class BatchDelay:
    """Decides when the next batch of one kind goes, in one group."""

    __slots__ = ("_expected", "_until_ms")

    def __init__(self) -> None:
        self._expected = 0
        self._until_ms = 0.0

    def answered(self, requests: int, waiting: int, now_ms: float) -> None:
        """So many requests were answered just now, and so many others wait already."""
        self._expected = requests + waiting
        self._until_ms = now_ms + min(DELAY_MS_MAX, requests * DELAY_MS_PER_REQUEST)

    def is_over(self, waiting: int, now_ms: float) -> bool:
        """Whether `waiting` requests should go now: as many as expected are there, or it took too long."""
        if waiting >= self._expected or now_ms >= self._until_ms:
            self._expected = 0
            return True
        return False
