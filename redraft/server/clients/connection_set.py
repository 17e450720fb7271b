"""What the connections of a node share: their turns, their clock, their timers and their memory.

Always true: while `paused`, no client's socket is read and no command is begun.  That holds for all clients
alike, so they are not blocked one by one: they keep their turns.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from typing import TYPE_CHECKING

from redraft.base.limits import HTTP_WARNING_MS
from redraft.server.clients.client_memory import ClientMemory, Holder
from redraft.server.clients.waiting import BlockedOn, WaitTimers
from redraft.server.diagnostics.client_counters import ClientCounters

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi
    from redraft.node.transport.reactor import Reactor
    from redraft.server.clients.connection import Connection

log = logging.getLogger("redraft.server")


class ConnectionSet:
    """`now_ms` and `config` are the node's as of this cycle; the owner updates them and `by_number`."""

    def __init__(
        self, node: NodeApi, reactor: Reactor, by_number: Mapping[int, Connection], refused: Holder
    ) -> None:
        self.node, self.reactor, self.by_number = node, reactor, by_number
        self.now_ms, self.config = node.now_ms(), node.config
        self.paused = False
        self.turn_bytes = 0  # read since `paused` was last set anew
        self.counters = ClientCounters(self.now_ms)
        self.memory = ClientMemory(self, refused)
        self.waiting: dict[Connection, None] = {}  # those with a `Wait`
        self.wait_timers = WaitTimers()
        self.scheduled: dict[Connection, None] = {}
        self.pushed: list[Connection] = []
        self._http_warning_ms = -math.inf

    def schedule(self, connection: Connection) -> None:
        """Give a connection a turn in the next flush."""
        if connection not in self.scheduled:
            self.scheduled[connection] = None
            self.reactor.wake()

    def take_turns(self) -> None:
        """Let the connections go on that are scheduled by now; after a pause, the rest are first."""
        self.reactor.wake()  # what they submit reaches the node in the next cycle
        for connection in list(self.scheduled):
            if self.paused:
                return
            del self.scheduled[connection]
            connection.advance()

    def schedule_push(self, connection: Connection) -> None:
        """Let a connection send its pushed messages at the end of the cycle."""
        if not self.pushed:
            self.reactor.wake()
        self.pushed.append(connection)

    def send_pushed(self) -> None:
        """The cycle ends."""
        pushed, self.pushed = self.pushed, []
        for connection in pushed:
            connection.send_pushed()

    def blocked(self, reason: BlockedOn) -> list[Connection]:
        """Return the connections that are blocked with a `Wait` for this reason, the longest first."""
        return [connection for connection in self.waiting if connection.blocked_on is reason]

    def close_idle(self) -> None:
        """Close the connections that have done nothing for `timeout` seconds."""
        since_ms = self.now_ms - self.config.timeout * 1000
        for connection in list(self.by_number.values()) if self.config.timeout else ():
            if connection.active_ms < since_ms:
                connection.leave_fast_path()  # it may have been active there
                is_idle = connection.output.waiting or connection.blocked_on in {None, BlockedOn.MEMORY}
                if is_idle and connection.active_ms < since_ms and not connection.listens:
                    connection.close()

    def abort_http(self, connection: Connection) -> None:
        """Close the connection of a web browser: what follows could be commands that a web page sends."""
        if self.now_ms - self._http_warning_ms >= HTTP_WARNING_MS:
            self._http_warning_ms = self.now_ms
            log.warning(
                "possible cross-protocol attack: %s sent an HTTP request to the %s port, which is how a "
                "web page could inject commands; closed the connection",
                connection.address,
                connection.port.name,
            )
        connection.close()
