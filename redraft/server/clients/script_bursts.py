"""Decides whether a connection's scripts wait for others that its client is about to send.

A connection has one pipeline in flight.  Callers that share a connection send their scripts microseconds
apart.  If the first started at once, the others would wait for its reply, and the callers would take turns
from then on.  In long rounds, a connection that had several scripts outstanding therefore briefly waits for
as many again.  It does so ever more rarely if they don't come.
"""

from __future__ import annotations

from typing import Final

SKIPS_MAX: Final = 31
"""The most pipelines that start at once after a wait was in vain."""


class ScriptBursts:
    """How many scripts one connection's next pipeline should have."""

    __slots__ = ("_backoff", "_first", "_has_input", "_skips", "due_ms", "expected")

    def __init__(self) -> None:
        self.expected = self._backoff = self._skips = 0
        self._has_input = False
        self._first = 0
        """The number of scripts with which the wait began, or 0 before that."""
        self.due_ms = 0.0

    def answered(self, count: int, *, has_input: bool) -> None:
        """Note replies to scripts.  `has_input` says whether other callers' commands are already waiting."""
        if self._skips:
            self._skips -= 1
        else:
            self.expected, self._has_input, self._first = count, has_input, 0

    def lacks_scripts(self, count: int, now_ms: float, wait_ms: float) -> bool:
        """Return whether `count` scripts should wait for more.  0 stands for input that can't wait."""
        if not self._first:
            self._first, self.due_ms = count, now_ms + wait_ms
            self.expected += count if self._has_input else 0
        if 0 < count < self.expected and now_ms < self.due_ms:
            return True
        if 2 * count < self._first + self.expected:  # Most of the missing scripts have not come.
            self._skips, self._backoff = self._backoff, min(2 * self._backoff + 1, SKIPS_MAX)
        elif count > self._first:
            self._backoff //= 2
        self.expected = 0
        return False
