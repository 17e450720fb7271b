"""Checks logins, permissions and pauses before a restricted connection's commands, and before logins.

The planner calls `check` before it queues, routes or executes a command, so the result doesn't depend on
which groups own the keys.  Queued commands are checked again at EXEC.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from redraft.accel.words import split_request
from redraft.base.local_login import LOCAL_USER
from redraft.base.resp import CommandError, error
from redraft.commands.acl.permissions import Denial, Reason, User, command_of
from redraft.commands.errors import LOADING, READ_ONLY, SWITCHED_OVER, exec_aborted
from redraft.commands.table.all_commands import COMMAND_IDS, ids_of
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.server.access.logins import NO_LOGIN
from redraft.server.clients.waiting import BlockedOn, Postponed, Wait, keep_waiting
from redraft.server.cluster import sentinel
from redraft.server.node_commands.connection import check_auth, credentials
from redraft.server.protocol.resp_encoder import encode
from redraft.server.sessions import authentication, standby
from redraft.server.sessions.multi import EXEC, CommandQueue, ScannedCommand
from redraft.server.sessions.session import Session
from redraft.topology.users import DEFAULT_USER
from redraft.transactions.scripting.programs import NO_WRITES

LOGINS: Final = ids_of(lambda command: command.logs_in)
"""The login commands, which are checked even on unrestricted connections."""
_AUTH, _SELECT = COMMAND_IDS[b"auth"], COMMAND_IDS[b"select"]

_RULES_CHANGED: Final = (
    b"NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. "
    b"This command is no longer allowed for the following reason: no permission to "
)
_NO_LONGER: Final = {
    Reason.DATABASE: b"access the database",
    Reason.COMMAND: b"execute the command or subcommand",
    Reason.KEY: b"touch the specified keys",
    Reason.CHANNEL: b"access one of the channels used as arguments",
}


_SCRIPTS: Final = frozenset(call.name for call in SCRIPT_CALLS if "readonly" not in call.flags)


Disconnect = Callable[[], None]
"""An action that replaces a command: it sends an error and closes the connection."""


def check(connection: Session, request: bytes, number: int) -> bytes | Postponed | Disconnect | None:
    """Return None if a command may proceed, or else the reply or action that replaces it."""
    if text := connection.exceeded_limit(request):
        return partial(connection.reply_and_close, text)
    words, front = split_request(request), connection.front
    try:
        if connection.port is front.sentinel_port:
            front.sentinel_port.check(words)
            needs_login = connection.user is None and not authentication.is_open_sentinel(connection)
            if words[0].lower() in sentinel.OWN_COMMANDS:  # Any user may ask where to connect.
                instead = _check_login(connection, [b"PING"]) if needs_login else None
                return instead or encode(
                    front.sentinel_port.execute(words, connection.audience), connection.proto
                )
            if connection.user is None and not needs_login and command_of(words).open_on_sentinel:
                return None
        if (connection.user is None or number in LOGINS) and (instead := _check_login(connection, words)):
            return instead
        user = connection.user
        if user is not None:
            _check_permissions(connection, user, words)
            _check_not_busy(connection, words)
            if connection.is_checked and front.node.role.epoch and _waits_for_role(connection, words):
                return Postponed(partial(connection.block, BlockedOn.PAUSE, Wait(hang_up=keep_waiting)))
            may_be_paused = front.pause.is_on and connection.port is not front.sentinel_port
            if may_be_paused and _is_paused(connection, words):
                return Postponed(partial(connection.block, BlockedOn.PAUSE, Wait()))
            if number == EXEC and connection.transaction is not None:
                _check_queue(connection, user, connection.transaction)
    except CommandError as failure:
        if number == EXEC:
            connection.end_transaction()
            return error(exec_aborted(failure.reply[1:]))
        if connection.transaction is not None:
            connection.transaction.failed = True
        return failure.reply
    return None


def permits(connection: Session, request: bytes) -> bool:
    """Return whether a well-formed command may run in one batch with a command that passed `check`."""
    user = connection.user
    return (
        user is not None
        and not connection.front.pause.is_on
        and user.check(split_request(request), connection.database) is None
    )


def refusal(connection: Session, words: list[bytes]) -> bytes | None:
    """Return an error reply if a command is malformed, or if the connection's user may not run it."""
    assert connection.user is not None
    try:
        _check_permissions(connection, connection.user, words)
    except CommandError as failure:
        return failure.reply
    return None


def first_denial(connection: Session, user: User, commands: Iterable[ScannedCommand]) -> bytes | None:
    """Return the text of an error if a user's new permissions forbid a command that has passed `check`."""
    for command in commands:
        try:
            denial = user.check(split_request(command.sent), command.database)
        except CommandError:  # A malformed command fails anyway.
            continue
        if denial is not None:
            _record(connection, user, denial)
            return denial.error(user.name)
    return None


def _check_login(connection: Session, words: list[bytes]) -> Postponed | Disconnect | None:
    """Return None if a login can be checked now or the command needs none, or else what to do instead.

    Raises CommandError if the client must authenticate first.
    """
    logins, command = connection.front.logins, command_of(words)
    if command.name == b"quit":
        return None
    login = credentials(words)
    if login is not None or not logins.needs_password:
        if login is None and connection.user is not None:
            return None
        if postponed := logins.wait_until_current(connection, DEFAULT_USER if login is None else login[0]):
            return postponed
    if connection.user is None:
        if logins.shuts_out(connection) and not (login and login[0] == LOCAL_USER):
            logins.shut_out_ms = connection.front.now_ms
            return partial(connection.reply_and_close, logins.denial)
        connection.set_user(logins.without_login(connection))
    if connection.user is None and "no_auth" not in command.flags:
        raise CommandError(NO_LOGIN)
    return None if login is None else logins.wait_out_delay(connection, *login)


def _waits_for_role(connection: Session, words: list[bytes]) -> bool:
    """Return whether a command must wait for commands that began before the standby role changed.

    Raises CommandError if the cluster's current role forbids the command.
    """
    rows = [command_of(words)]
    if rows[0].name == b"exec" and connection.transaction is not None:
        rows = [command_of(split_request(each.sent)) for each in connection.transaction.commands]
    # A script's commands are checked as the script runs.
    if connection.is_fenced and any(row.changes_data for row in rows):
        raise CommandError(READ_ONLY)
    if connection.is_fenced and connection.front.node.role.is_loading and any(row.uses_data for row in rows):
        raise CommandError(LOADING)
    if any(standby.is_outdated(connection, row) for row in rows):
        raise CommandError(SWITCHED_OVER)
    return connection.front.node.drains_writes and any(row.uses_data for row in rows)


def _is_paused(connection: Session, words: list[bytes]) -> bool:
    """Return whether CLIENT PAUSE delays a command.  Raises CommandError if the command is malformed."""
    row = command_of(words)
    if connection.front.pause.includes_reads:
        return not (
            row.name == b"client|unpause" or row.name.startswith(b"redraft|") or "no_auth" in row.flags
        )
    if row.name == b"exec" and connection.transaction is not None:
        return any(_writes(connection, split_request(each.sent)) for each in connection.transaction.commands)
    return _writes(connection, words)


def _writes(connection: Session, words: list[bytes]) -> bool:
    row = command_of(words)
    if row.name in _SCRIPTS:
        return NO_WRITES not in connection.front.scripts.catalog.known_flags(row.name, words[1])
    return row.may_replicate or ("write" in row.flags and "admin" not in row.flags)


def _check_permissions(connection: Session, user: User, words: list[bytes]) -> None:
    denial = user.check(words, (connection.transaction or connection).database)
    if denial is not None and not (denial.reason is Reason.SORT_PATTERN and connection.transaction):
        _record(connection, user, denial)
        raise CommandError(denial.error(user.name))


def _check_not_busy(connection: Session, words: list[bytes]) -> None:
    scripts = connection.front.scripts.long_scripts
    if scripts.is_busy and "allow_busy" not in command_of(words).flags and words[0].lower() != b"redraft":
        raise scripts.busy_error()


def _record(connection: Session, user: User, denial: Denial) -> None:
    if denial.reason is not Reason.SORT_PATTERN:
        authentication.record(connection, denial.reason.name.lower(), denial.subject, user.name)


def _check_queue(connection: Session, user: User, queue: CommandQueue) -> None:
    """Deny the queued commands that the user may not execute now.  As in Redis, the others are executed."""
    for command in queue.commands:
        _check_queued(connection, user, queue, command)


def follow_logins(connection: Session, queue: CommandQueue) -> None:
    """Deny the queued commands that follow a login, and that its user may not execute.

    The login itself takes effect only after the commit, so its password is checked here too.  A failure
    counts as a failed login and is final.  A client without the password thus learns nothing about the user.
    """
    user = None
    for command in queue.commands:
        command.user = user
        if user is not None:
            _check_queued(connection, user, queue, command)
        if command.number not in LOGINS or command.denial or command is queue.commands[-1]:
            continue
        if (login := credentials(words := split_request(command.sent))) is not None:
            try:
                if command.number == _AUTH:
                    check_auth(connection, words)
                user = authentication.user_of_login(connection, *login, words[0])
            except CommandError as failure:
                command.denial = failure.reply


def _check_queued(connection: Session, user: User, queue: CommandQueue, command: ScannedCommand) -> None:
    if not command.denial and (denial := user.check(split_request(command.sent), command.database)):
        _record(connection, user, denial)
        # The keys of later commands already carry the selected database's prefix.
        queue.failed |= command.number == _SELECT
        what = _NO_LONGER.get(denial.reason)
        command.denial = error(_RULES_CHANGED + what if what else denial.error(user.name))
        command.group = 0
