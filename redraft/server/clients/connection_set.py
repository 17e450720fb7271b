"""Shares a node's time and client memory among its connections.

A connection that has work left joins a run queue, so that no client can keep the others waiting for a whole
turn of the event loop.  This module doesn't know how a connection reads or writes (`connection`).
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Final, Generic, Protocol, TypeVar

from redraft.base.greetings import GreetingLog
from redraft.base.limits import CLIENT_RESERVE_SHARE
from redraft.node.node_api import NodeApi
from redraft.node.transport.reactor import Reactor
from redraft.server.clients import admission, client_memory
from redraft.server.clients.admission import Admission
from redraft.server.clients.client_memory import ClientMemory, Holder
from redraft.server.clients.waiting import BlockedOn
from redraft.server.diagnostics.audit_log import AuditLog
from redraft.server.diagnostics.client_counters import ClientCounters


class Client(admission.Client, client_memory.Client, Protocol):
    """The part of a `Connection` that its set uses."""

    @property
    def listens(self) -> bool: ...
    def advance(self) -> None: ...
    def unblock(self) -> None: ...
    def send_pushed(self) -> None: ...
    def leave_fast_path(self) -> None: ...
    def close(self) -> None: ...


ID_STEP: Final = 100_000
"""The difference between a node's consecutive client ids.  A client id modulo this is the node's id."""

_Client = TypeVar("_Client", bound=Client)


class ConnectionSet(Generic[_Client]):
    """The state that a node's connections share: the run queue, the clock and memory accounting.

    The owner updates `now_ms`, `config` and `by_number`.  While `paused` is set, no socket is read and no
    command starts.  The pause applies to all clients, so they keep their places in the run queue instead of
    being blocked individually.
    """

    def __init__(
        self, node: NodeApi, reactor: Reactor, by_number: Mapping[int, _Client], refused: Holder
    ) -> None:
        self.node, self.reactor, self.by_number = node, reactor, by_number
        self.now_ms, self.config = node.now_ms(), node.config
        self.paused = False
        self.turn_bytes = 0  # The number of bytes read since `paused` was last recomputed.
        self.audit = AuditLog()
        self.counters = ClientCounters(self.now_ms)
        self.memory: ClientMemory[_Client] = ClientMemory(node, by_number, refused)
        # The value of `memory.held_bytes` beyond which all clients pause, or 0 while it is under the limit.
        self.reserve_end = 0
        self.waiting: dict[_Client, None] = {}  # The connections that are blocked with a `Wait`.
        self.scheduled: dict[_Client, None] = {}
        self.admission = Admission(node, self.scheduled)
        self.pushed: list[_Client] = []
        self.unconfirmed: Container[int] = ()  # The ids of the publishers whose replies wait for other nodes.
        self.greetings = GreetingLog()

    def schedule(self, connection: _Client) -> None:
        """Schedule a connection to advance in the next flush cycle."""
        if connection not in self.scheduled:
            self.scheduled[connection] = None
            self.reactor.wake()

    def advance_scheduled(self) -> None:
        """Advance the scheduled connections.  If a pause interrupts this, the rest go first next time."""
        self.reactor.wake()  # The submitted commands reach the node in the next flush cycle.
        for connection in list(self.scheduled):
            if self.paused:
                return
            del self.scheduled[connection]
            connection.advance()

    def schedule_push(self, connection: _Client) -> None:
        """Schedule a connection to send its pushed messages at the end of the flush cycle."""
        if not self.pushed:
            self.reactor.wake()
        self.pushed.append(connection)

    def send_pushed(self) -> None:
        """Send the pushed messages of all connections.  Call this at the end of the flush cycle."""
        pushed, self.pushed = self.pushed, []
        for connection in pushed:
            connection.send_pushed()

    def blocked(self, reason: BlockedOn) -> list[_Client]:
        """Return the connections that are blocked with a `Wait` for this reason, longest waiting first."""
        return [connection for connection in self.waiting if connection.blocked_on is reason]

    def input_buffered(self, size: int) -> None:
        """Count bytes that a client has sent, and that can't be executed yet."""
        self.memory.buffered_bytes += size
        if self.memory.is_over:
            self.use_reserve()

    def use_reserve(self) -> None:
        """Allow small requests some extra memory beyond `maxmemory_clients`, then pause all clients.

        The allowance counts from the usage at which the limit was first exceeded, because a single reply may
        overshoot the limit by far.  Once usage is back under the limit, clients that wait for memory resume.
        """
        memory = self.memory
        if not memory.is_over:
            self.reserve_end = 0
            for connection in self.blocked(BlockedOn.MEMORY):
                connection.unblock()
            for connection in memory.slow:  # Slow readers may buffer input again.
                self.schedule(connection)
        elif not self.reserve_end:
            self.reserve_end = memory.held_bytes + self.config.clients_bytes_max // CLIENT_RESERVE_SHARE
        elif memory.held_bytes > self.reserve_end:
            self.paused = True

    def close_idle(self) -> None:
        """Close the connections that have done nothing for `timeout` seconds."""
        since_ms = self.now_ms - self.config.timeout * 1000
        for connection in list(self.by_number.values()) if self.config.timeout else ():
            if connection.active_ms < since_ms:
                connection.leave_fast_path()  # Detaching updates `active_ms` with activity on the fast path.
                is_idle = connection.output.waiting or connection.blocked_on in {None, BlockedOn.MEMORY}
                if is_idle and connection.active_ms < since_ms and not connection.listens:
                    connection.close()
