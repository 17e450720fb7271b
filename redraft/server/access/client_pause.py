"""CLIENT PAUSE: delays all commands of this node's clients, or only their writes.

During a pause every connection is marked as restricted, so that its commands pass through `command_checks`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.base.resp import CommandError
from redraft.node.runtime.scheduler import wait_until
from redraft.server.clients.connection import Connection
from redraft.server.clients.connection_set import ConnectionSet
from redraft.server.clients.waiting import BlockedOn

_EXECUTING: Final = (BlockedOn.GROUPS, BlockedOn.SCRIPT)


class ClientPause:
    """The node's CLIENT PAUSE state.  `changed` is called whenever `is_on` may have changed."""

    def __init__(self, clients: ConnectionSet[Connection], changed: Callable[[], None]) -> None:
        self._clients, self._changed = clients, changed
        self.is_on = self.includes_reads = False
        self._writes_until_ms = self._reads_until_ms = 0.0
        self._timer = 0
        self.in_flight: dict[Connection, object] = {}
        """The connections whose commands had started before the pause, each with its `calls` at that time."""

    def begin(self, duration_ms: int, *, writes_only: bool) -> None:
        """Pause the clients.  A longer or stricter pause that is already in effect continues."""
        until_ms = self._clients.node.now_ms() + duration_ms
        self._writes_until_ms = max(self._writes_until_ms, until_ms)
        if not writes_only:
            self._reads_until_ms = max(self._reads_until_ms, until_ms)
        self.update()
        if self.is_on:
            everyone = self._clients.by_number.values()
            self.in_flight = {each: each.calls for each in everyone if each.blocked_on in _EXECUTING}

    def await_quiet(self) -> None:
        """Wait in a task for the commands that had started before the pause.  May raise CommandError."""

        def is_quiet() -> bool:
            self.in_flight = {
                each: calls
                for each, calls in self.in_flight.items()
                if self.is_on and not each.closed and each.blocked_on in _EXECUTING and each.calls is calls
            }
            return not self.in_flight

        if not wait_until(is_quiet, self._clients.config.capped_request_timeout_ms):
            raise CommandError("TIMEOUT The clients are paused, but some earlier commands are still running")

    def end(self) -> None:
        """End the pause for both reads and writes."""
        self._writes_until_ms = self._reads_until_ms = 0.0
        self.update()

    def update(self) -> None:
        """Recompute which commands are paused, and unblock the paused clients so that they check again."""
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
