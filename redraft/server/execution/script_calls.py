"""Creates the jobs for a connection's script calls and for its transactions with scripts."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from redraft.base.resp import CommandError, encode_request
from redraft.commands.acl.permissions import User
from redraft.commands.reply import integer
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.node.transport.node_messages import Published, Stamp
from redraft.server.diagnostics.shown_commands import short_requests
from redraft.server.node_commands import HANDLERS, keyspace, pubsub
from redraft.server.node_commands.info import sections
from redraft.server.protocol.resp_encoder import encode
from redraft.server.protocol.selected_database import Databases
from redraft.server.scripts.calls import Call, ScriptedExec
from redraft.server.scripts.delegated_calls import encode_caller
from redraft.server.sessions import authentication
from redraft.server.sessions.handler import run_at_once
from redraft.server.sessions.session import Session
from redraft.transactions.requests.plan import ClientCommand, WatchedKey

CALLS: Final = frozenset(COMMAND_IDS[command.name] for command in SCRIPT_CALLS)


class LocalCaller:
    """A connection's `redraft.server.scripts.calls.Caller`, with the user's permissions at submission."""

    __slots__ = ("_connection", "_first", "_is_tracked", "_user", "is_checked", "no_touch", "permits")

    def __init__(
        self,
        connection: Session,
        user: User | None = None,
        first: LocalCaller | None = None,
        is_tracked: bool = False,
    ) -> None:
        """After a login in a transaction, `user` is the new user, and `first` the caller of the whole job."""
        user = user or connection.user
        assert user is not None
        self._connection, self._user, self._first, self._is_tracked = connection, user, first, is_tracked
        self.permits = None if self._user.may_do_everything else self._user.permits
        self.no_touch = connection.no_touch
        self.is_checked = bool(
            connection.is_checked
            or connection.no_touch
            or connection.tracking is not None
            or connection.front.monitors
            or connection.port.role != "master"
        )

    @property
    def is_on_cluster_port(self) -> bool:
        return self._connection.port.cluster_enabled

    @property
    def is_read_only(self) -> bool:
        return self._connection.port.role != "master" or self._connection.is_fenced

    @property
    def may_debug(self) -> bool:
        return self._connection.front.scripts.allows_debug

    @property
    def author(self) -> int:
        return self._connection.author

    @property
    def is_observed(self) -> bool:
        return bool(self._connection.front.monitors) or self._connection.tracking is not None

    @property
    def databases(self) -> Databases:
        return self._connection.databases

    def encode(self) -> bytes:
        connection = self._connection
        if self.is_read_only or self.is_on_cluster_port:
            return b""
        # A tracked key must be known here before its invalidation arrives.
        if connection.tracking is not None:
            return b""
        databases, is_observed = connection.clients.config.databases, bool(connection.front.monitors)
        return encode_caller(self._user, databases, self.no_touch, is_observed)

    def denial(self, words: list[bytes], database: int, *, record: bool) -> bytes | None:
        user, connection = self._user, self._connection
        if user.may_do_everything or (denial := user.check(words, database)) is None:
            return None
        if record:
            reason = denial.reason.name.lower()
            authentication.record(connection, reason, denial.subject, user.name, context="lua")
        return b"ERR ACL failure in script: " + denial.error(user.name).partition(b" ")[2]

    def execute_local(self, words: list[bytes], proto: int) -> bytes:
        connection, name = self._connection, words[0].lower()
        if name.endswith(b"publish"):
            return integer(pubsub.count_receivers(connection, words[1], shard=name == b"spublish"))
        if name == b"info":  # It may wait, and the connection must be unchanged meanwhile.
            try:
                return encode(sections.info(connection, words, is_in_script=True), proto)
            except CommandError as failure:
                return failure.reply
        own_proto, connection.proto = connection.proto, proto
        try:
            return run_at_once(connection, HANDLERS[name], words)
        finally:
            connection.proto = own_proto

    def drop_indexes(self) -> bytes:
        return keyspace.drop_indexes(self._connection)

    def executed(self, words: list[bytes], database: int) -> None:
        connection = self._connection
        if connection.front.monitors:
            connection.front.monitors.show(encode_request(words), database, "lua")
        if connection.tracking is not None:
            connection.tracking.on_script_command(words, is_tracked=self._is_tracked)

    def audit(self, words: list[bytes], database: int, reply: bytes) -> bool:
        audit, short = self._connection.clients.audit, next(short_requests(encode_request(words)))
        entry = audit.entry(self._user.name, self._connection.address, short, db=database, context="script")
        # A command that succeeded in the script is logged with the outcome of the script's commit.
        if entry is not None:
            pending = audit.pending[self._first or self]
            pending.append(lambda commit: entry(reply if reply.startswith(b"-") else commit))
        return entry is not None

    def publish(self, words: list[bytes], stamp: Stamp | None, rank: int, /) -> None:
        self._connection.publish(Published(words[0].lower() == b"spublish", words[1], words[2]), stamp, rank)


def make_call(connection: Session, request: bytes, database: int, *, is_tracked: bool = False) -> Call:
    """Create a client's script call.  On a cluster port, it is refused if its keys are served elsewhere."""
    call, port = (
        Call(LocalCaller(connection, is_tracked=is_tracked), request, connection.proto, database),
        connection.port,
    )
    if port.cluster_enabled and (elsewhere := _redirect(connection, call)):
        call.refuse(elsewhere)
    return call


def redirect(connection: Session, request: bytes) -> bytes:
    """Return a MOVED or CROSSSLOT error if a cluster port doesn't serve a script's keys, or else b""."""
    return _redirect(connection, Call(LocalCaller(connection), request, connection.proto))


def _redirect(connection: Session, call: Call) -> bytes:
    port = connection.port
    if not (port.cluster_enabled and call.keys):
        return b""
    where = connection.route(*port.scanner.locate(call.keys), write=not call.is_read_only)
    return where if isinstance(where, bytes) else b""


def make_transaction(
    connection: Session,
    commands: Sequence[ClientCommand],
    databases: Sequence[int],
    watched: Sequence[WatchedKey],
    users: Sequence[User | None] = (),
    *,
    is_tracked: bool,
) -> ScriptedExec:
    """Create the job for a transaction that the script runner executes.

    `users` has the `ScannedCommand.user` of each command, if the transaction may have a login.
    """
    caller = LocalCaller(connection, is_tracked=is_tracked)
    steps = [
        Call(
            LocalCaller(connection, user, caller) if user else caller,
            command.request,
            command.proto,
            database,
        )
        if COMMAND_IDS[command.row.name] in CALLS
        else command
        for command, database, user in zip_longest(commands, databases, users)
    ]
    return ScriptedExec(caller, steps, watched)
