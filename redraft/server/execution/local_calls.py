"""Executes the local commands that the fast path has taken, such as PING and PUBLISH, and ends a WATCH.

The multiplexer has checked their number of words and their user's permissions.  They reply at once, and
only WATCH changes its session (`redraft.server.execution.fast_path_rules`).
"""

from __future__ import annotations

from typing import NamedTuple

from redraft.accel.multiplexer import Role
from redraft.accel.words import split_request
from redraft.base.long_reply import whole
from redraft.base.resp import CommandError, error
from redraft.commands.reply import NULL_ARRAY, OK
from redraft.server.access.logins import NO_LOGIN
from redraft.server.execution import command_checks
from redraft.server.node_commands import HANDLERS
from redraft.server.protocol.folded_transactions import split_requests
from redraft.server.protocol.resp_encoder import encode
from redraft.server.sessions.handler import Reply
from redraft.server.sessions.session import Session


def execute(connection: Session, request: bytes) -> bytes:
    """Return the reply to a command."""
    words = split_request(request)
    try:
        value = HANDLERS[words[0].lower()](connection, words)
    except CommandError as failure:
        return failure.reply
    assert not isinstance(value, Reply)
    return encode(value, connection.proto)


class Afterwards(NamedTuple):
    """What is left to do for a pipeline when its group has replied to the last request."""

    connection: Session
    role: int
    """LATE or EXEC: `requests` follow that request, or belong to its transaction.  WATCH: they are it."""
    requests: bytes

    def finish(self, reply: bytes, group: int) -> bytes:
        """Return what the client gets in place of the group's reply."""
        if self.role != Role.WATCH:
            return self._execute(whole(reply))
        if not reply.startswith(b":"):
            return reply
        if not self.connection.closed:
            self.connection.watch(group, split_request(self.requests)[1:], int(reply[1:-2]))
        return OK

    def _execute(self, reply: bytes) -> bytes:
        """Execute and count the commands, unless their transaction was not executed."""
        connection, requests, is_queued = self.connection, self.requests, self.role == Role.EXEC
        if is_queued and (reply in NULL_ARRAY or not reply.startswith(b"*")):
            return reply
        if connection.closed and not is_queued:
            return reply
        stats = connection.front.stats
        calls = stats.begin(requests)
        replies = [self._refusal(each) or execute(connection, each) for each in split_requests(requests)]
        stats.end(calls, replies, lambda _nth: connection)
        if is_queued:
            end = reply.index(b"\r")
            reply = b"*%d%b" % (int(reply[1:end]) + len(replies), reply[end:])
        return b"".join([reply, *replies])

    def _refusal(self, request: bytes) -> bytes | None:
        """The user may have changed meanwhile.  Queued commands were allowed at their EXEC."""
        connection = self.connection
        if connection.user is None:
            return error(NO_LOGIN)
        if self.role == Role.EXEC or not connection.is_restricted:
            return None
        return command_checks.refusal(connection, split_request(request))
