"""Decides when the fast path submits its bundles: at once, or in waves while the node is overloaded.

A bundle for another node costs a message each way, however few commands it has.  Replies from many leaders
return at different times, so their clients would each start a new, nearly empty bundle.  An overloaded node
(`redraft.node.runtime.overload`) therefore leaves new commands in the multiplexer, where they cost no Python
calls, until most clients of the earlier ones are answered and have sent again.

A wave doesn't wait for a few slow clients, nor twice for the same ones, nor once it is large.  Requests from
peers don't pass here, so nodes never wait for each other's waves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.base.limits import BUNDLE_BYTES
from redraft.node.node_api import NodeApi
from redraft.node.requests.batch_delay import CLIENTS_MIN

ARRIVED_PER_MISSING: Final = 8
"""A wave doesn't wait for the last clients, once it has this many for each of them."""
RETURN_SHARE: Final = 1 / 16
"""The part of a wave's longest wait that answered clients get to send their next commands."""


class Waves:
    """Counts the fast path's clients, and calls `submit` when a delayed wave is due."""

    __slots__ = (
        "_bytes", "_deadline_ms", "_node", "_overload", "_returning", "_submit", "_unanswered",
        "arrived",
    )  # fmt: skip

    def __init__(self, node: NodeApi, submit: Callable[[], None]) -> None:
        self._node, self._overload, self._submit = node, node.overload, submit
        self.arrived = self._bytes = 0
        """The number of clients whose commands wait for the next wave."""
        self._unanswered = 0
        """An estimate of the clients of earlier waves that still wait. """
        self._returning = 0
        """The number of clients that were answered, and are expected to send again soon."""
        self._deadline_ms = 0.0
        node.overload.submit_wave = self.flush

    def delays(self, clients: int, size: int) -> bool:
        """Count clients that have sent `size` bytes.  Return False if the caller must submit the wave now."""
        was_waiting, wave_ms = self.arrived > 0, self._overload.wave_ms
        self.arrived += clients
        self._returning -= clients
        self._bytes += size
        # Wave: the clients that are about to send again can share the messages.
        if wave_ms and self._bytes < BUNDLE_BYTES:
            now_ms = self._node.now_ms()
            if not was_waiting:
                self._deadline_ms = now_ms + wave_ms
            if (due_ms := self._due_ms()) > now_ms:
                self._wait_until(due_ms)
                return True
        if was_waiting:
            self._node.timers.cancel(self._end_wait)
            self._overload.waves += 1
        self._unanswered = self.arrived + (self._unanswered if wave_ms and self._unanswered > 0 else 0)
        self.arrived = self._returning = self._bytes = self._overload.return_ms = 0
        return False

    def answered(self, clients: int) -> None:
        """Count clients that have been answered or have left the fast path."""
        self._unanswered -= clients
        if wave_ms := self._overload.wave_ms:
            self._returning = max(0, self._returning) + clients
            self._overload.return_ms = self._node.now_ms() + RETURN_SHARE * wave_ms
        if self.arrived and self._unanswered < CLIENTS_MIN:
            self._wait_until(self._due_ms())

    def flush(self) -> None:
        """Submit the waiting wave now, if there is one."""
        if self.arrived:
            self._node.timers.cancel(self._end_wait)
            self._end_wait()

    def _due_ms(self) -> float:
        """Return when the wave should go, unless more clients arrive or are answered."""
        if self._unanswered >= CLIENTS_MIN and self.arrived < ARRIVED_PER_MISSING * self._unanswered:
            return self._deadline_ms
        if CLIENTS_MIN - self._returning <= self.arrived < ARRIVED_PER_MISSING * self._returning:
            return min(self._deadline_ms, self._overload.return_ms)
        return 0.0

    def _wait_until(self, due_ms: float) -> None:
        self._node.timers.cancel(self._end_wait)
        self._node.timers.start(self._end_wait, due_ms)

    def _end_wait(self) -> None:
        """Submit the wave, and no longer wait for the clients of earlier ones."""
        self._unanswered = self.arrived
        self.arrived = self._returning = self._bytes = self._overload.return_ms = 0
        self._overload.waves += 1
        self._submit()
