"""Scripts as connections send them: alone, in a pipeline, or in a transaction."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import LOOSE, scan_args
from redraft.base.limits import TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.resp import encode_request
from redraft.commands.errors import REPLIES_TOO_LARGE, error
from redraft.commands.reply import integer
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.server.client_ports import RouteQuery
from redraft.server.diagnostics import monitor
from redraft.server.diagnostics.command_stats import Calls
from redraft.server.handler import run_at_once
from redraft.server.node_commands import HANDLERS
from redraft.server.scripts.batch import Job
from redraft.server.scripts.calls import Call
from redraft.server.selected_database import Databases
from redraft.transport.node_messages import Published

if TYPE_CHECKING:
    from redraft.server.connection import Connection
    from redraft.server.divided_writes import Then, WatchedKey
    from redraft.server.key_division import ClientCommand

CALLS: Final = frozenset(COMMAND_IDS[command.name] for command in SCRIPT_CALLS)


class _Caller:
    """Implements `redraft.server.scripts.calls.Caller`, with the rights that the user had at the start."""

    __slots__ = (
        "_connection",
        "_user",
        "author",
        "is_observed",
        "is_on_cluster_port",
        "is_on_replica_port",
        "may_debug",
    )

    def __init__(self, connection: Connection) -> None:
        assert connection.user is not None
        self._connection = connection
        self._user = connection.user
        self.author = connection.author
        self.is_observed = bool(connection.front.monitors) or connection.tracking is not None
        self.may_debug = connection.front.scripts.allows_debug
        self.is_on_cluster_port = connection.port.cluster_enabled
        self.is_on_replica_port = connection.port.role != "master"

    @property
    def databases(self) -> Databases:
        return Databases.of(self._connection)

    def denial(self, words: list[bytes], *, record: bool) -> bytes | None:
        user, connection = self._user, self._connection
        if user.may_do_everything or (denial := user.check(words)) is None:
            return None
        if record:
            reason = denial.reason.name.lower()
            connection.front.logins.record(connection, reason, denial.subject, user.name, context="lua")
        return b"ERR ACL failure in script: " + denial.error(user.name).partition(b" ")[2]

    def execute_local(self, words: list[bytes], proto: int) -> bytes:
        connection, name = self._connection, words[0].lower()
        if name.endswith(b"publish"):
            return integer(connection.front.channels.count_receivers(words[1], shard=name == b"spublish"))
        own_proto, connection.proto = connection.proto, proto
        try:
            return run_at_once(connection, HANDLERS[name], words)
        finally:
            connection.proto = own_proto

    def executed(self, words: list[bytes], database: int) -> None:
        connection = self._connection
        if connection.front.monitors:
            monitor.show(connection.front, encode_request(words), database, "lua")
        if connection.tracking is not None:
            connection.tracking.on_command(words, in_script=True)

    def publish(self, words: list[bytes]) -> None:
        self._connection.front.publish(Published(words[0].lower() == b"spublish", words[1], words[2]))


def is_call(number: int, argc: int) -> bool:
    """Whether a command, by its index in the table and its number of words, runs a script."""
    return number in CALLS and COMMANDS[number].accepts(argc)


def redirect(connection: Connection, call: Call) -> bytes:
    """Return MOVED or CROSSSLOT if a port of Redis Cluster does not serve the declared keys, else nothing."""
    port = connection.port
    if not (port.cluster_enabled and call.keys):
        return b""
    where = port.route(
        RouteQuery(
            *port.scanner.locate(call.keys), not call.is_read_only, connection.readonly, connection.tls
        )
    )
    return where if isinstance(where, bytes) else b""


def execute_call(connection: Connection, request: bytes) -> None:
    """Run a script that came alone, and reply: the usual case, which needs no dispatcher."""
    front, call = connection.front, Call(request, connection.proto, connection.database)
    connection.calls = Calls(front.node.now_ms(), {call.name: 1}, request, request)
    if front.monitors:
        monitor.show(front, request, connection.database, connection.address, connection)
    if elsewhere := redirect(connection, call):
        call.failure, call.keys = elsewhere, []

    def then(result: list[bytes] | bytes) -> None:
        connection.send_replies([result] if isinstance(result, bytes) else result)

    front.scripts.submit([Job(_Caller(connection), [call], then)])


def execute_calls(connection: Connection, requests: Sequence[bytes]) -> None:
    """Run scripts that follow each other in a pipeline, and reply."""
    replies, missing, size = [b""] * len(requests), len(requests), 0

    def then(at: int, result: list[bytes] | bytes) -> None:
        nonlocal missing, size
        reply = result if isinstance(result, bytes) else result[0]
        missing, size = missing - 1, size + len(reply)
        replies[at] = reply if size <= TRANSACTION_REPLIES_BYTES_MAX else error(REPLIES_TOO_LARGE)
        if not missing:
            connection.send_replies(replies)

    caller, jobs = _Caller(connection), []
    for at, request in enumerate(requests):
        call = Call(request, connection.proto, connection.database)
        if elsewhere := redirect(connection, call):
            call.failure, call.keys = elsewhere, []
        jobs.append(Job(caller, [call], partial(then, at)))
    connection.busy = True
    connection.front.scripts.submit(jobs)


def execute_transaction(
    connection: Connection,
    commands: Sequence[ClientCommand],
    databases: Sequence[int],
    watched: Sequence[WatchedKey],
    then: Then,
) -> None:
    """Execute the commands of a transaction that has scripts."""
    steps = [
        Call(*command, database) if scan_args(command.request)[0][0] & (LOOSE - 1) in CALLS else command
        for command, database in zip(commands, databases, strict=True)
    ]
    connection.front.scripts.submit([Job(_Caller(connection), steps, then, watched)])
