"""Tells statistics, monitors, tracking and eviction of the commands that the dispatcher takes one by one."""

from __future__ import annotations

from redraft.accel.usage import count_commands, uses_of
from redraft.accel.words import split_request
from redraft.commands.table.all_commands import MOVABLE_KEY_COMMANDS
from redraft.server.diagnostics.command_stats import KEY_RANGES
from redraft.server.execution.queued_commands import EXEC
from redraft.server.execution.script_calls import CALLS
from redraft.server.sessions.session import Session
from redraft.transactions.division import ClientCommand


class DispatchedCalls:
    """The commands of a connection's next pipeline."""

    __slots__ = ("_answered", "_connection", "_executed", "_stored", "_transactions", "_uncounted")

    def __init__(self, connection: Session) -> None:
        self._connection = connection
        self._answered: list[bytes] = []
        self._executed: list[bytes] = []
        self._stored: list[bytes] = []
        self._transactions: list[tuple[int, list[bytes]]] = []
        self._uncounted: set[int] = set()

    def add(
        self, sent: bytes, stored: bytes, number: int, *, is_queued: bool = False, is_refused: bool = False
    ) -> None:
        """Add a request as it was sent, and with the keys of its database."""
        connection = self._connection
        self._answered.append(sent)
        if is_refused and connection.tracking is not None:
            connection.tracking.is_excepted = False
        if is_refused or (is_queued and number != EXEC):
            self._uncounted.add(len(self._answered) - 1)
            return
        if is_queued and connection.transaction is not None and not connection.transaction.failed:
            commands = connection.transaction.commands
            requests = [queued.sent for queued in commands]
            self._transactions.append((len(self._answered) - 1, requests))
            if connection.front.monitors or connection.tracking is not None:
                for queued in commands:
                    self._add_executed(queued.sent, queued.request, queued.database)
            else:
                self._executed += requests
                self._stored += [queued.request for queued in commands]
            if connection.transaction.has_scripts or connection.transaction.reads_usage:
                self._stored.clear()  # It is executed alone, and its workspace counts the uses.
        self._add_executed(sent, stored, connection.database)
        if number in MOVABLE_KEY_COMMANDS and number not in CALLS and not connection.no_touch:
            connection.front.node.keys_used(uses_of(ClientCommand(stored, 2).keys))

    def add_plain(self, requests: list[bytes], *, are_queued: bool) -> None:
        """Add plain requests for database 0 that nobody observes."""
        self._answered += requests
        if not are_queued:
            self._executed += requests
            self._stored += requests

    def _add_executed(self, sent: bytes, stored: bytes, database: int) -> None:
        connection = self._connection
        self._executed.append(sent)
        self._stored.append(stored)
        if connection.front.monitors:
            connection.front.monitors.show(sent, database, connection.address, connection)
        if connection.tracking is not None:
            connection.tracking.on_command(split_request(sent))

    def begin(self) -> None:
        """The commands are about to be executed."""
        connection, is_stored = self._connection, self._stored == self._executed
        front = connection.front
        connection.calls = front.stats.begin(
            b"".join(self._executed), uses_keys=is_stored and not connection.no_touch
        )
        connection.calls.transactions, connection.calls.uncounted = self._transactions, self._uncounted
        if self._answered != self._executed:
            connection.calls.answered = b"".join(self._answered)
        if not (is_stored or connection.no_touch):
            front.node.keys_used(count_commands(b"".join(self._stored), KEY_RANGES)[1])
