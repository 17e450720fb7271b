"""CLIENT PAUSE: delays the commands of this node's clients, or their writes, for a while.

Meanwhile all connections are restricted, so each command passes `command_checks`.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.server.clients.connection import ConnectionSet
from redraft.server.clients.waiting import BlockedOn


class ClientPause:
    """The pause of a node's clients.  `changed` is called when `is_on` may have changed."""

    def __init__(self, clients: ConnectionSet, changed: Callable[[], None]) -> None:
        self._clients, self._changed = clients, changed
        self.is_on = self.includes_reads = False
        self._writes_until_ms = self._reads_until_ms = 0.0
        self._timer = 0

    def begin(self, duration_ms: int, *, writes_only: bool) -> None:
        """Pause the clients.  A longer or stricter pause goes on."""
        until_ms = self._clients.node.now_ms() + duration_ms
        self._writes_until_ms = max(self._writes_until_ms, until_ms)
        if not writes_only:
            self._reads_until_ms = max(self._reads_until_ms, until_ms)
        self.update()

    def end(self) -> None:
        """Let all clients go on."""
        self._writes_until_ms = self._reads_until_ms = 0.0
        self.update()

    def update(self) -> None:
        """Work out who is paused now, and have the waiting commands checked again."""
        scheduler, now_ms = self._clients.node.scheduler, self._clients.node.now_ms()
        self.is_on = now_ms < self._writes_until_ms
        self.includes_reads = now_ms < self._reads_until_ms
        scheduler.cancel_timer(self._timer)
        if self.is_on:
            next_ms = self._reads_until_ms if self.includes_reads else self._writes_until_ms
            self._timer = scheduler.call_later(self.update, next_ms - now_ms)
        self._changed()
        for connection in self._clients.blocked(BlockedOn.PAUSE):
            connection.unblock()
