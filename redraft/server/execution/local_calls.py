"""Executes the local commands that the fast path accepts, such as PING and PUBLISH, and completes WATCH.

The multiplexer has already checked arity and permissions.  These commands reply immediately, and only WATCH
changes the session (`redraft.server.execution.fast_path_rules`).
"""

from __future__ import annotations

from typing import NamedTuple

from redraft.accel.multiplexer import Role
from redraft.accel.words import split_request
from redraft.base.resp import CommandError, error
from redraft.commands.reply import NULL_ARRAY, OK
from redraft.server.access.logins import NO_LOGIN
from redraft.server.execution import command_checks
from redraft.server.execution.stamped_exec import StampedExec
from redraft.server.node_commands import HANDLERS
from redraft.server.protocol.resp_encoder import encode
from redraft.server.sessions.handler import Reply
from redraft.server.sessions.session import Session
from redraft.transactions.requests.folded_transactions import split_requests


def execute(connection: Session, request: bytes) -> bytes:
    """Execute a local command and return its encoded reply."""
    words = split_request(request)
    try:
        value = HANDLERS[words[0].lower()](connection, words)
    except CommandError as failure:
        return failure.reply
    assert not isinstance(value, Reply)
    return encode(value, connection.proto)


def execute_late(connection: Session, request: bytes, *, is_queued: bool = False) -> bytes:
    """Execute a command that has waited for earlier ones, unless the user has lost the permission since.

    Queued commands aren't checked again, because they were allowed at the time of their EXEC.
    """
    if connection.user is None:
        return error(NO_LOGIN)
    if is_queued or not connection.is_restricted:
        return execute(connection, request)
    return command_checks.refusal(connection, split_request(request)) or execute(connection, request)


class Afterwards(NamedTuple):
    """The local work that remains for a fast-path pipeline once its group has answered the last request."""

    connection: Session
    role: int
    """The meaning of `requests`.

    They are local commands that follow the group's last request (LATE), local commands in that request's
    transaction (EXEC), or the WATCH command itself (WATCH).
    """
    requests: bytes
    stamped: StampedExec | None = None

    def finish(self, reply: bytes, group: int) -> bytes:
        """Do the remaining local work, and return what to send in place of the group's last reply."""
        if self.stamped is not None:
            reply = self._execute(self.stamped.take(reply))
            self.stamped.end()
            return reply
        if self.role != Role.WATCH:
            return self._execute(reply)
        if not reply.startswith(b":"):
            return reply
        if not self.connection.closed:
            self.connection.watch(group, split_request(self.requests)[1:], int(reply[1:-2]))
        return OK

    def _execute(self, reply: bytes) -> bytes:
        """Execute and count the local commands, unless their transaction was aborted."""
        connection, requests, is_queued = self.connection, self.requests, self.role == Role.EXEC
        if is_queued and (reply in NULL_ARRAY or not reply.startswith(b"*")):
            return reply
        if connection.closed and not is_queued:
            return reply
        stats = connection.front.stats
        calls = stats.begin(requests)
        replies = [execute_late(connection, each, is_queued=is_queued) for each in split_requests(requests)]
        stats.end(calls, replies, lambda _nth: connection)
        if is_queued:
            end = reply.index(b"\r")
            reply = b"*%d%b" % (int(reply[1:end]) + len(replies), reply[end:])
        return b"".join([reply, *replies])
