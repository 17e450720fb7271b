"""Commands between MULTI and EXEC: checked and queued one by one, then sent to one group as one command.

A command is checked as far as possible without its group, and answered QUEUED.  EXEC makes a single request
of the queue (`redraft.commands.transaction`).  That is handled like any other command: forwarded, logged
once, retried, and answered in its place in the pipeline.

Local commands (PING, CLIENT, ...) are executed once the group has replied, and not at all if a watched key
has changed.  Their replies are inserted between those of the group.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from redraft.accel.scan import LOOSE, NO_KEY, SEVERAL, scan_args
from redraft.accel.words import split_request
from redraft.base.limits import TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands import transaction as group_transaction
from redraft.commands.command import Command, CommandKind
from redraft.commands.errors import (
    CROSSSLOT,
    NOT_IN_TRANSACTION,
    OVER_MEMORY,
    READ_ONLY,
    SLOT_UNSERVED,
    TRANSACTION_FAILED,
    TRANSACTION_REPLIES_TOO_LARGE,
    TRANSACTION_TOO_LARGE,
    exec_aborted,
    several_groups,
    wrong_arity,
)
from redraft.commands.reply import NULL_ARRAY, array
from redraft.commands.semantics import RELEASE_0_2
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, ids_of, reads_usage
from redraft.commands.table.unsupported import missing_command
from redraft.replica.state.execute import find_command
from redraft.replica.state.request_slots import slots_of_requests
from redraft.server.access.logins import NO_LOGIN
from redraft.server.clients.pipeline import MixedPipeline
from redraft.server.clients.waiting import BlockedOn
from redraft.server.execution import long_commands
from redraft.server.execution import script_calls as scripts
from redraft.server.node_commands import HANDLERS, is_memory_stats
from redraft.server.node_commands.config import sets_password
from redraft.server.node_commands.connection import hello, login_name, parse_hello, select
from redraft.server.node_commands.scripting import QueuedScripts, waiting_handler
from redraft.server.ports.client_ports import Port, RouteQuery
from redraft.server.protocol.selected_database import stored_words
from redraft.server.sessions import multi
from redraft.server.sessions.handler import Handler, run, run_at_once
from redraft.server.sessions.multi import QueuedCommand, Transaction, WatchedKeys
from redraft.server.sessions.session import Session
from redraft.storage.keyspace.budget import too_much_memory
from redraft.topology.users import DEFAULT_USER
from redraft.transactions.division import ClientCommand
from redraft.transactions.outcomes import Executed, Outcome, WatchedKeyChanged, lacks_room

EXEC = COMMAND_IDS[b"exec"]
NOT_QUEUED = ids_of(lambda command: command.never_queued)
"""Commands that are executed at once inside a transaction too."""
_SCRIPT, _FUNCTION = HANDLERS[b"script"], HANDLERS[b"function"]

QUEUED = b"+QUEUED\r\n"
EMPTY_ARRAY = b"*0\r\n"


class ScannedCommand(NamedTuple):
    """A command as the scanner has found it; `slot` and `group` are as in `RouteQuery`."""

    request: bytes
    number: int
    """Its index in the command table, negative when there is no such command."""
    slot: int
    argc: int
    group: int
    sent: bytes
    """As in `QueuedCommand`."""


def applies_to(connection: Session, number: int, argc: int) -> bool:
    """Return whether a command is to be queued, or is an EXEC that this module handles."""
    if connection.transaction is None:
        return number == EXEC and argc != 1
    return number not in NOT_QUEUED or not COMMANDS[number].accepts(argc)


def runs_alone(connection: Session, number: int, argc: int) -> bool:
    """Return whether a command is an EXEC with local commands in its queue, or for several groups."""
    transaction = connection.transaction
    if number != EXEC or argc != 1 or transaction is None or transaction.failed:
        return False
    groups = _groups_of(connection, transaction)
    if connection.watched is not None:
        groups |= connection.watched.groups
    return (
        len(groups) > 1
        or SEVERAL in groups
        or transaction.reads_usage
        or any(command.handler is not None for command in transaction.commands)
    )


def add(pipeline: MixedPipeline, connection: Session, command: ScannedCommand) -> None:
    """Queue a command that `applies_to` has accepted, or add the EXEC to the pipeline."""
    if command.number != EXEC:
        pipeline.add_reply(_queue(connection, command))
        return
    if command.argc != 1:
        multi.forget(connection)
        pipeline.add_reply(error(exec_aborted(wrong_arity(b"exec"))))
        return
    execution = _take_transaction(connection)
    if isinstance(execution, bytes):
        pipeline.add_reply(execution)
    elif execution.group:
        pipeline.add_command(execution.group, execution.request, execution.write)
    else:
        pipeline.add_reply(EMPTY_ARRAY)


def execute_alone(connection: Session) -> None:
    """Execute a transaction that has local commands, or that is for several groups."""
    execution = _take_transaction(connection)
    if isinstance(execution, bytes):
        connection.reply(execution)
    elif execution.group == SEVERAL:
        _execute_in_several_groups(connection, execution)
    elif execution.group:
        connection.fan_out(
            [(execution.group, execution.request)],
            write=execution.write,
            then=lambda replies: _reply_with_segments(connection, execution, replies[0]),
        )
    else:
        _reply_with_segments(connection, execution, b"")


# ---- queueing ----


def _queue(connection: Session, command: ScannedCommand) -> bytes:
    """Queue a command; return QUEUED, or the error that makes the transaction fail."""
    transaction = connection.transaction
    assert transaction is not None
    request, number, slot = command.request, command.number, command.slot
    where = _destination(connection, command)
    if (
        isinstance(where, int)
        and COMMANDS[number].denied_on_oom
        and connection.front.node.is_group_over_memory(where)
    ):
        where = error(OVER_MEMORY)
    if isinstance(where, bytes):
        transaction.failed = True
        return where
    if transaction.failed:
        return QUEUED  # and not kept, as it will not be executed
    if not transaction.has_room(len(request)):
        transaction.failed = True
        return error(TRANSACTION_TOO_LARGE)
    if _exceeds_budget(connection, transaction, len(request)):
        transaction.failed = True
        return error(too_much_memory(connection.front.node.request_memory))
    if not isinstance(where, int):
        multi.enqueue(connection, QueuedCommand(request, where, command.sent, transaction.database))
        if where is select:
            with suppress(CommandError):
                transaction.database = connection.databases.select(split_request(request)[1])
        return QUEUED
    if slot == NO_KEY and where != SEVERAL:
        transaction.keyless_group = where
    else:
        transaction.groups.add(where)
        transaction.slots.add(slot)
    transaction.is_on_whole_keyspace |= COMMANDS[number].all_groups
    transaction.has_scripts |= number in scripts.CALLS
    transaction.reads_usage |= reads_usage(number, request) and connection.front.node.semantics >= RELEASE_0_2
    transaction.write |= COMMANDS[number].kind is CommandKind.WRITE
    multi.enqueue(connection, QueuedCommand(request, None, command.sent, transaction.database))
    return QUEUED


def _exceeds_budget(connection: Session, transaction: Transaction, added_bytes: int) -> bool:
    """Whether the copies of a transaction's own bytes would need too much memory."""
    return (transaction.size + added_bytes) * long_commands.COPIES > connection.front.node.request_memory


def queue_plain(
    connection: Session, requests: list[bytes], groups: list[int], slots: list[int], *, write: bool
) -> bool:
    """Queue commands of database 0 whose groups a scan has found; False: `add` has to look at each."""
    transaction = connection.transaction
    assert transaction is not None
    size = sum(map(len, requests))
    if transaction.failed or not transaction.has_room(size, len(requests)):
        return False
    if _exceeds_budget(connection, transaction, size):
        return False
    if any(map(connection.front.node.is_group_over_memory, set(groups))):
        return False
    transaction.groups.update(groups)
    transaction.slots.update(slots)
    transaction.write |= write
    for request in requests:
        multi.enqueue(connection, QueuedCommand(request, None, request, 0))
    return True


def continue_transaction(connection: Session, requests: list[bytes]) -> None:
    """Take over a MULTI and the commands after it, which the fast path has checked and answered."""
    stats, database = connection.front.stats, connection.database
    stats.end(stats.begin(requests[0]), [], lambda _nth: connection)
    connection.transaction = transaction = Transaction((), database)  # EXEC finds the groups
    for sent in requests[1:]:
        number, slot, _argc = scan_args(sent)[0]
        command = COMMANDS[number & (LOOSE - 1)]
        if command.kind is CommandKind.LOCAL:
            multi.enqueue(connection, QueuedCommand(sent, HANDLERS[command.name], sent, database))
            continue
        request = sent
        if database:
            request = encode_request(
                stored_words(command, split_request(sent), database, connection.databases)
            )
        transaction.slots.add(slot)
        transaction.write |= command.kind is CommandKind.WRITE
        multi.enqueue(connection, QueuedCommand(request, None, sent, database))


def _destination(connection: Session, scanned: ScannedCommand) -> int | Handler | bytes:
    """Return a command's group, its handler if it is a local command, or an error reply."""
    if scanned.number < 0:
        return error(missing_command(split_request(scanned.request)))
    command = COMMANDS[scanned.number]
    if not command.accepts(scanned.argc):
        return error(wrong_arity(command.name))
    if command.subcommands:
        try:
            subcommand = find_command(scanned.number, split_request(scanned.request))
        except CommandError as failure:
            return failure.reply
        if subcommand.no_multi:
            return error(NOT_IN_TRANSACTION)
        if subcommand.name == b"config|set" and sets_password(split_request(scanned.request)):
            return error(NOT_IN_TRANSACTION)
    if command.name == b"hello" and _login_may_fail(connection, split_request(scanned.request)):
        return error(NOT_IN_TRANSACTION)  # groups must know the protocol before the password is checked
    if command.no_multi:
        return error(NOT_IN_TRANSACTION)
    if scanned.number in scripts.CALLS:  # nobody knows all its keys yet
        return scripts.redirect(connection, scanned.request) or SEVERAL
    if command.kind is CommandKind.LOCAL or is_memory_stats(scanned.number, scanned.request):
        return HANDLERS[command.name]
    port, write = connection.port, command.kind is CommandKind.WRITE
    if command.all_groups:
        if connection.writes_several_groups and len(port.leaders.all_groups) > 1:
            return SEVERAL
        return _only_group(port, command, write=write)
    if scanned.group == SEVERAL and port.splits_commands and (not write or connection.writes_several_groups):
        return SEVERAL
    return port.route(
        RouteQuery(scanned.slot, scanned.group, write, connection.readonly, connection.audience)
    )


def _only_group(port: Port, command: Command, *, write: bool) -> int | bytes:
    """Return the group of a command on the whole keyspace, which must be the only one in a transaction."""
    scope = tuple(port.scope())
    if write and port.role != "master":
        return error(READ_ONLY)
    if len(scope) != 1 or len(port.leaders.all_groups) != 1:
        return error(several_groups(command.name))
    return scope[0]


# ---- EXEC ----


class _Execution(NamedTuple):
    """A transaction that is to be executed.

    `group` is 0 when it has local commands only, or none, and SEVERAL when its keys are in several groups.
    """

    group: int
    request: bytes
    write: bool
    commands: list[QueuedCommand]
    watched: WatchedKeys | None
    has_scripts: bool = False


def _take_transaction(connection: Session) -> _Execution | bytes:
    """End the connection's transaction; return how to execute it, or EXEC's reply if it can't be."""
    transaction, watched = connection.transaction, connection.watched
    assert transaction is not None
    multi.forget(connection)
    if transaction.failed:
        return error(TRANSACTION_FAILED)
    slot_map = connection.port.slot_map
    groups = _groups_of(connection, transaction)
    if watched is not None:
        if watched.is_lost(slot_map):
            return NULL_ARRAY[connection.proto]
        groups |= watched.groups
    if 0 in groups:
        return error(SLOT_UNSERVED)
    may_combine = connection.port.splits_commands or len(transaction.slots) == len(groups) == 1
    if (transaction.has_scripts and SEVERAL in groups) or (transaction.reads_usage and may_combine):
        return _Execution(SEVERAL, b"", True, transaction.commands, watched, has_scripts=True)
    if len(groups) > 1 or SEVERAL in groups:
        locks = transaction.write or watched is not None or transaction.is_on_whole_keyspace
        if connection.writes_several_groups or (connection.port.splits_commands and not locks):
            return _Execution(SEVERAL, b"", transaction.write, transaction.commands, watched)
        return error(CROSSSLOT)
    if connection.port.cluster_enabled and len(transaction.slots) > 1:
        return error(CROSSSLOT)
    group = groups.pop() if groups else transaction.keyless_group
    request = _request(connection, transaction, watched) if group else b""
    return _Execution(group, request, transaction.write, transaction.commands, watched)


def _groups_of(connection: Session, transaction: Transaction) -> set[int]:
    """Return the groups of the queued commands, by the current map of slots."""
    slot_map = connection.port.slot_map
    if slot_map is transaction.slot_map or SEVERAL in transaction.groups:
        return set(transaction.groups)
    return {slot_map[slot] for slot in _slots(transaction)}


def _slots(transaction: Transaction) -> set[int]:
    """Return the slots of all queued commands that are for a group."""
    requests = [command.request for command in transaction.commands if command.handler is None]
    return slots_of_requests(b"".join(requests))


def _request(connection: Session, transaction: Transaction, watched: WatchedKeys | None) -> bytes:
    """Return the EXEC for the group: a segment for each run of commands without a local one between."""
    segments: list[group_transaction.Segment] = []
    proto, run_of_requests = connection.proto, list[bytes]()
    for request, handler, *_ in transaction.commands:
        if handler is None:
            run_of_requests.append(request)
            continue
        segments.append((len(run_of_requests), proto, b"".join(run_of_requests)))
        run_of_requests = []
        if handler is hello:
            proto = _proto_after_hello(connection, proto, split_request(request))
    segments.append((len(run_of_requests), proto, b"".join(run_of_requests)))
    return encode_request(
        group_transaction.encode_exec(
            segments, [(key, each.since) for key, each in watched.keys.items()] if watched else ()
        )
    )


def _execute_in_several_groups(connection: Session, execution: _Execution) -> None:
    """Execute a transaction whose keys are in several groups."""
    group_commands: list[ClientCommand] = []
    proto, commands = connection.proto, execution.commands
    queued_scripts = QueuedScripts()
    for request, handler, *_ in commands:
        if handler is None:
            group_commands.append(ClientCommand(queued_scripts.resolved(request), proto))
        elif handler is _SCRIPT:
            queued_scripts.note(split_request(request))
        elif handler is hello:
            proto = _proto_after_hello(connection, proto, split_request(request))

    def then(outcome: Outcome) -> None:
        if isinstance(outcome, WatchedKeyChanged):
            connection.reply(NULL_ARRAY[connection.proto])
            return
        if not isinstance(outcome, Executed):
            reply = outcome.reply
            connection.reply(error(exec_aborted(reply[1:])) if lacks_room(reply) else reply)
            return
        of_groups = iter(outcome.replies)
        _reply_with_local(
            connection,
            commands,
            lambda local: array([next(of_groups if each.handler is None else local) for each in commands]),
        )

    connection.block(BlockedOn.GROUPS)
    watched = execution.watched.keys.values() if execution.watched is not None else ()
    if execution.has_scripts:
        databases = [command.database for command in commands if command.handler is None]
        scripts.execute_transaction(connection, group_commands, databases, list(watched), then)
    else:
        connection.front.coordinator.execute(group_commands, then, list(watched))


def _reply_with_local(
    connection: Session, commands: list[QueuedCommand], join: Callable[[Iterator[bytes]], bytes]
) -> None:
    """Execute the local commands, and send what `join` makes of their replies."""
    if {_SCRIPT, _FUNCTION}.isdisjoint([command.handler for command in commands]):
        connection.reply(join(_run_local(connection, commands)))
        return
    connection.block(BlockedOn.GROUPS)
    connection.front.node.scheduler.spawn(lambda: connection.reply(join(_run_local(connection, commands))))


def _run_local(connection: Session, commands: list[QueuedCommand]) -> Iterator[bytes]:
    """Execute the local commands, each when its reply is taken; beyond the limit they get an error."""
    size = 0
    for request, handler, *_ in commands:
        if handler is None:
            continue
        if size > min(TRANSACTION_REPLIES_BYTES_MAX, connection.front.node.request_memory // 3):
            yield error(TRANSACTION_REPLIES_TOO_LARGE)
            continue
        if connection.user is None:  # deleted while the groups executed their commands
            yield error(NO_LOGIN)
            continue
        args = split_request(request)
        if (waiting := waiting_handler(args)) is not None:
            reply = run(connection, waiting, args) or b""
        else:
            reply = run_at_once(connection, handler, args)
        size += len(reply)
        yield reply


def _login_may_fail(connection: Session, args: list[bytes]) -> bool:
    """Whether a HELLO logs in, unless as the default user of an open cluster."""
    name = login_name(args)
    return name is not None and not (name == DEFAULT_USER and connection.front.node.users.acl.is_open)


def _proto_after_hello(connection: Session, proto: int, args: list[bytes]) -> int:
    """Return the protocol after a HELLO; one with an error changes nothing."""
    try:
        return parse_hello(args, proto, connection.name)[0]
    except CommandError:
        return proto


def _reply_with_segments(connection: Session, execution: _Execution, reply: bytes) -> None:
    """Execute the local commands, and insert their replies between those of the group."""
    if execution.group and (reply in NULL_ARRAY or not reply.startswith(b"*")):
        connection.reply(reply)  # a watched key has changed, or the group has not executed it
        return
    segments = iter(split_request(reply) if execution.group else ())  # bulk strings read like a request

    def join(local_replies: Iterator[bytes]) -> bytes:
        pieces = [b"*%d\r\n" % len(execution.commands), next(segments, b"")]
        for local_reply in local_replies:
            pieces += (local_reply, next(segments, b""))
        return b"".join(pieces)

    _reply_with_local(connection, execution.commands, join)
