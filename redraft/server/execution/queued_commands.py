"""Checks and queues the commands after MULTI, and executes them together at EXEC.

Each command is checked as far as is possible without asking its group.  EXEC usually turns the queue
into a single request (`redraft.commands.transaction`), which joins a pipeline like any other.

Local commands such as PING and CLIENT run after the groups have replied, and not at all if a watched key has
changed.  They split the other commands into *segments*, and their replies are inserted between the segments'
replies.  Search commands are local too, and have rules of their own (`queued_searches`).

Some local commands must not seem to run that late.  TIME and INFO at the start run before the groups'
commands, and TIME between those makes the transaction run like a script.  The commands after a login are
checked for its user beforehand, and SCRIPT sees each EVAL at its place.  A flush drops the search indexes
after the commit.

Messages need their transaction's stamp (`redraft.server.pubsub.message_order`).  One group reports its
position with the replies.  Over several groups, the transaction and its messages run like a script, unless
it has a command on all keys.  The coordinator then supplies the stamp.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import dropwhile, islice, takewhile
from operator import attrgetter
from typing import Final

from redraft.accel.multiplexer import JOINED, SCRIPTS
from redraft.accel.scan import KIND_READ, KIND_WRITE, LOOSE, NO_KEY, SEVERAL, scan_commands
from redraft.accel.words import split_request
from redraft.base.apply_format import TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.databases import IMPORT_KEY
from redraft.base.limits import BUNDLE_BYTES, TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX
from redraft.base.resp import CommandError, encode_request, error, split_replies
from redraft.commands.command import CommandKind
from redraft.commands.errors import (
    CROSSSLOT,
    NOT_IN_TRANSACTION,
    READ_ONLY,
    SLOT_UNSERVED,
    TRANSACTION_FAILED,
    TRANSACTION_REPLIES_TOO_LARGE,
    TRANSACTION_TOO_LARGE,
    denied,
    exec_aborted,
    several_groups,
    wrong_arity,
)
from redraft.commands.generic.database_commands import flushes_database_0
from redraft.commands.reply import NULL_ARRAY, OK, array, array_head
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, OBJECT, ids_of, reads_usage
from redraft.commands.table.unsupported import missing_command
from redraft.commands.transaction import encode_exec
from redraft.replica.state.execute import find_command
from redraft.replica.state.request_slots import slots_of_requests
from redraft.server.access.logins import NO_LOGIN
from redraft.server.clients.waiting import BlockedOn
from redraft.server.execution import command_checks, queued_searches, script_calls
from redraft.server.execution.long_commands import (
    DIVIDED_TRANSACTION_COPIES,
    TRANSACTION_COPIES,
    has_room_for_copies,
)
from redraft.server.execution.operations import BATCHED_IN_BLOCKS, MESSAGES, SPUBLISH, STATELESS, TIME
from redraft.server.execution.stamped_exec import StampedBlock, StampedExec
from redraft.server.node_commands import CLUSTER_COMMANDS, HANDLERS, is_about_node_memory
from redraft.server.node_commands.config import sets_password
from redraft.server.node_commands.connection import credentials, parse_hello
from redraft.server.node_commands.keyspace import drop_indexes
from redraft.server.node_commands.scripting import LOOKUPS, QueuedScripts, ScriptsInOrder
from redraft.server.protocol.selected_database import stored_words
from redraft.server.scripts.calls import Call, Job
from redraft.server.sessions.handler import run_at_once
from redraft.server.sessions.multi import EXEC, CommandQueue, ScannedCommand
from redraft.server.sessions.session import Session
from redraft.server.sessions.subscriptions import groups_serving
from redraft.storage.keyspace.budget import too_much_memory
from redraft.topology.users import DEFAULT_USER
from redraft.transactions.requests.outcomes import Executed, Failed, Outcome, Then, reply_to_failed_exec
from redraft.transactions.requests.plan import ClientCommand, WatchedKey

Way = int | bytes | Callable[[], None]
"""How to execute a command: its `Operation.group`, an immediate reply, or a function that runs it alone."""

QUEUED: Final = b"+QUEUED\r\n"

_NOT_QUEUED: Final = ids_of(lambda command: command.never_queued)
_DENIED_ON_OOM: Final = ids_of(lambda command: command.denied_on_oom)
_WRITES: Final = ids_of(lambda command: command.kind is CommandKind.WRITE)
_ON_ALL_KEYS: Final = ids_of(lambda command: command.all_groups)
_NUMBER, _DENIAL = attrgetter("number"), attrgetter("denial")
_HELLO, _SCRIPT, _FUNCTION = (COMMAND_IDS[name] for name in (b"hello", b"script", b"function"))
_INFO: Final = COMMAND_IDS[b"info"]
_WITHOUT_EFFECT: Final = STATELESS | {_INFO, COMMAND_IDS[b"select"]}
"""The local commands that INFO may overtake."""
_EVALS: Final = {COMMAND_IDS[b"eval"], COMMAND_IDS[b"eval_ro"]}
_DROP, _DROP_INDEX = COMMAND_IDS[b"ft.drop"], COMMAND_IDS[b"ft.dropindex"]
_MAY_WAIT: Final = queued_searches.SEARCH | {
    _SCRIPT,
    _FUNCTION,
    *(COMMAND_IDS[name.partition(b"|")[0]] for name in CLUSTER_COMMANDS),
}
"""The local commands that may have to wait for a group or for other nodes."""


def applies_to(connection: Session, command: ScannedCommand) -> bool:
    """Return whether a command must be queued for a transaction, or is an EXEC that ends one."""
    if connection.transaction is None:
        return command.number == EXEC and command.argc != 1
    return command.number not in _NOT_QUEUED or not COMMANDS[command.number].accepts(command.argc)


def way_of(connection: Session, command: ScannedCommand) -> Way:
    """Queue a command and return its reply, or decide how to run an EXEC.  `applies_to` must hold."""
    queue = connection.transaction
    if queue is None or (command.number == EXEC and command.argc != 1):
        return error(exec_aborted(wrong_arity(b"exec")))
    if command.number == EXEC:
        way = _way_of_exec(connection, queue, command)
        return (
            partial(_start_task, connection, way)
            if callable(way) and _INFO in map(_NUMBER, queue.commands)
            else way
        )
    where = _refusal(connection, command) or _group_of(connection, command)
    if isinstance(where, bytes):
        command.is_refused = queue.failed = True
        return where
    command.group = where
    if COMMANDS[command.number].name == b"select":
        with suppress(CommandError):
            queue.database = connection.databases.select(split_request(command.request)[1])
    return enqueue(connection, queue, command)


# ---- queueing ----


def enqueue(connection: Session, queue: CommandQueue, command: ScannedCommand) -> bytes:
    """Queue a valid command if there is room.  Return QUEUED, or the error that fails the transaction."""
    node = connection.front.node
    command.is_queued = True
    text: bytes | str
    if command.number in _DENIED_ON_OOM and command.group and (denial := node.group_denial(command.group)):
        text = denied(denial)
    elif queue.failed:
        return QUEUED  # The transaction has already failed, so the command isn't stored.
    elif not (text := _lack_of_room(connection, queue, [command])):
        connection.memory.buffered_bytes += queue.add([command])
        return QUEUED
    queue.failed = True
    return error(text)


def enqueue_run(connection: Session, queue: CommandQueue, commands: list[ScannedCommand]) -> list[bytes]:
    """Queue valid data commands like `enqueue`, with one check for all of them unless it fails."""
    is_denied = any(map(connection.front.node.group_denial, {each.group for each in commands}))
    if is_denied or queue.failed or _lack_of_room(connection, queue, commands):
        return [enqueue(connection, queue, each) for each in commands]
    connection.memory.buffered_bytes += queue.add(commands)
    return [QUEUED] * len(commands)


def _lack_of_room(connection: Session, queue: CommandQueue, commands: list[ScannedCommand]) -> bytes | str:
    """Return the error if these commands would make a transaction too large, or else an empty text."""
    size = queue.size + sum([len(each.request) for each in commands])
    if len(queue.commands) + len(commands) > TRANSACTION_COMMANDS_MAX or size > TRANSACTION_BYTES_MAX:
        return TRANSACTION_TOO_LARGE
    bytes_max = connection.request_memory
    return b"" if has_room_for_copies(size, TRANSACTION_COPIES, bytes_max) else too_much_memory(bytes_max)


def continue_transaction(connection: Session, requests: list[bytes]) -> None:
    """Take over a MULTI and the commands after it, which the fast path has checked and answered."""
    stats, database = connection.front.stats, connection.database
    stats.end(stats.begin(requests[0]), [], lambda _nth: connection)
    # An empty slot map makes EXEC look up the groups.
    connection.transaction = queue = CommandQueue((), database)
    for sent in requests[1:]:
        number, slot, argc = scan_commands(sent)
        number &= LOOSE - 1
        row = COMMANDS[number]
        group = 0 if row.kind is CommandKind.LOCAL else NO_KEY
        command = ScannedCommand(sent, sent, number, row.kind, slot, argc, group, database)
        if group and database:
            command.request = encode_request(
                stored_words(row, split_request(sent), database, connection.databases)
            )
        connection.memory.buffered_bytes += queue.add([command])


def _refusal(connection: Session, command: ScannedCommand) -> bytes | None:
    """Return the error of a command that is malformed, or not allowed in a transaction."""
    if command.number < 0:
        return error(missing_command(split_request(command.request)))
    row = COMMANDS[command.number]
    if not row.accepts(command.argc):
        return error(wrong_arity(row.name))
    is_forbidden = row.no_multi
    if row.subcommands:
        words = split_request(command.request)
        try:
            row = find_command(command.number, words)
        except CommandError as failure:
            return failure.reply
        is_forbidden |= row.no_multi or (row.name == b"config|set" and sets_password(words))
    elif command.number == _HELLO and (login := credentials(split_request(command.request))) is not None:
        # The groups need the protocol version before the password is checked, so the login must not fail.
        is_forbidden |= not (login[0] == DEFAULT_USER and connection.front.node.users.acl.is_open)
    elif command.number in {_DROP, _DROP_INDEX}:  # Deleting an index's documents is not atomic.
        options = [word.upper() for word in split_request(command.request)[2:]]
        is_forbidden = b"KEEPDOCS" not in options if command.number == _DROP else b"DD" in options
    return error(NOT_IN_TRANSACTION) if is_forbidden else None


def _group_of(connection: Session, command: ScannedCommand) -> int | bytes:
    """Return a valid command's group, SEVERAL, 0 for a local command, or an error reply."""
    row, port = COMMANDS[command.number], connection.port
    if command.number in script_calls.CALLS:  # A script's keys aren't all known until it runs.
        return script_calls.redirect(connection, command.request) or SEVERAL
    if row.kind is CommandKind.LOCAL or is_about_node_memory(command.number, command.request):
        return 0
    write = row.kind is CommandKind.WRITE
    if not row.all_groups:
        if command.group == SEVERAL and port.splits_commands:
            return SEVERAL
        return connection.route(command.slot, command.group, write=write)
    if port.splits_commands and len(port.leaders.all_groups) > 1:
        return SEVERAL
    if write and port.role != "master":
        return error(READ_ONLY)
    if len(port.scope()) != 1 or len(port.leaders.all_groups) != 1:
        return error(several_groups(row.name))
    return port.leaders.all_groups[0]


# ---- EXEC ----


def _way_of_exec(connection: Session, queue: CommandQueue, command: ScannedCommand) -> Way:
    """Decide how to run an EXEC.  If it joins a pipeline, `command` is rewritten to carry the whole queue."""
    watch = connection.watched
    if not (queue.failed or command_checks.LOGINS.isdisjoint(map(_NUMBER, queue.commands))):
        command_checks.follow_logins(connection, queue)
    if queue.failed:
        return error(TRANSACTION_FAILED)
    if watch is not None and watch.is_lost(connection.port.slot_map):
        return NULL_ARRAY[connection.proto]
    watched = list(watch.keys.values()) if watch is not None else []
    remote = [each for each in queue.commands if each.group]
    group = _group_of_exec(connection, queue, remote, watched) if remote or watched else 0
    if isinstance(group, bytes):
        return group
    if len(remote) < len(queue.commands) and not queued_searches.SEARCH.isdisjoint(
        map(_NUMBER, queue.commands)
    ):
        if refusal := queued_searches.refusal(connection, queue, watched):
            return error(exec_aborted(refusal))
        if queued_searches.must_isolate(queue, watched):
            return partial(_execute_with_queries, connection, queue, watched)
    if not (remote or watched):
        if _may_share_batch(connection, queue) and STATELESS.issuperset(map(_NUMBER, queue.commands)):
            return array([_run_local(connection, each, 0) for each in queue.commands])
        return partial(_reply, connection, queue, [()] * (len(queue.commands) + 1))
    command.kind = KIND_READ if _WRITES.isdisjoint(map(_NUMBER, remote)) else KIND_WRITE
    if not watched and _may_share_batch(connection, queue):
        command.request = encode_request(encode_exec([(len(remote), connection.proto, _joined(remote))], ()))
        command.block = queue.commands
        if len(remote) < len(queue.commands):
            _run_early(connection, queue)
        return group
    if group in {JOINED, SCRIPTS}:
        return partial(
            _begin, connection, queue, partial(_execute_in_several_groups, connection, queue, watched)
        )
    return _way_in_group(connection, queue, command, group, watched)


def _group_of_exec(
    connection: Session, queue: CommandQueue, remote: list[ScannedCommand], watched: list[WatchedKey]
) -> int | bytes:
    """Return a transaction's group, JOINED, SCRIPTS, or an error reply."""
    port, numbers = connection.port, set(map(_NUMBER, remote))
    slots = {each.slot for each in remote} - {NO_KEY}
    groups = {each.group for each in remote if each.slot != NO_KEY or each.group == SEVERAL}
    # The coordinator locates the keys itself, which is worth not doing twice for a standby's large batches.
    is_divided = SEVERAL in groups or (connection.standby_owner and len(groups - {NO_KEY}) > 1)
    if queue.slot_map is not port.slot_map and not is_divided:
        groups = {port.slot_map[slot] for slot in slots_of_requests(_joined(remote))}
    groups.update([each.group for each in watched])
    if 0 in groups:
        return error(SLOT_UNSERVED)
    needs_steps = (OBJECT in numbers and any(reads_usage(each.number, each.request) for each in remote)) or (
        len(remote) < len(queue.commands) and numbers.isdisjoint(_ON_ALL_KEYS) and bool(_inner_times(queue))
    )
    queue.runs_as_script = not numbers.isdisjoint(script_calls.CALLS) or (
        needs_steps and (port.splits_commands or len(slots) == len(groups) == 1)
    )
    if not (queue.runs_as_script or len(groups) > 1 or SEVERAL in groups):
        if port.cluster_enabled and len(slots) > 1:
            return error(CROSSSLOT)
        return groups.pop() if groups else remote[-1].group
    bytes_max = connection.request_memory
    if not has_room_for_copies(queue.size, DIVIDED_TRANSACTION_COPIES, bytes_max):
        return error(exec_aborted(too_much_memory(bytes_max)))
    if queue.runs_as_script:
        return SCRIPTS
    if not port.splits_commands:
        return error(CROSSSLOT)
    queue.runs_as_script = numbers.isdisjoint(_ON_ALL_KEYS) and _is_stamped(connection, queue)
    return SCRIPTS if queue.runs_as_script else JOINED


def _inner_times(queue: CommandQueue) -> list[ScannedCommand]:
    """Return the TIME commands that have commands for groups both before and after them."""
    remote = [at for at, each in enumerate(queue.commands) if each.group]
    inner = queue.commands[remote[0] : remote[-1]] if remote else ()
    return [each for each in inner if each.number == TIME and not each.denial]


def _start_task(connection: Session, execute: Callable[[], None]) -> None:
    """Begin a transaction in a task, so that an INFO at its start can wait."""
    connection.block(BlockedOn.GROUPS)
    connection.front.node.scheduler.spawn(execute, may_write=True)


def _run_early(connection: Session, queue: CommandQueue) -> None:
    """Run the TIME and INFO commands that come before all commands for groups, and keep their replies."""
    is_unchanged, size = True, 0
    for command in takewhile(lambda each: not each.group, queue.commands):
        is_unchanged &= command.number in _WITHOUT_EFFECT
        if command.number == TIME or (command.number == _INFO and is_unchanged):
            command.early_reply = _run_local(connection, command, size)
            size += len(command.early_reply)


def _is_stamped(connection: Session, queue: CommandQueue) -> bool:
    return not MESSAGES.isdisjoint(map(_NUMBER, queue.commands)) and connection.front.node.stamps_messages


def _may_share_batch(connection: Session, queue: CommandQueue) -> bool:
    """Return whether a transaction needs nothing of its connection, and is small enough to be copied."""
    if queue.size > BUNDLE_BYTES or connection.standby_owner or any(map(_DENIAL, queue.commands)):
        return False
    numbers = set(map(_NUMBER, queue.commands))
    if connection.subscriptions and (queue.runs_as_script or not numbers.isdisjoint(MESSAGES)):
        return False  # A message to the client itself must follow the reply to EXEC.
    return numbers <= BATCHED_IN_BLOCKS and not (SPUBLISH in numbers and connection.is_cluster_client)


def _way_in_group(
    connection: Session, queue: CommandQueue, command: ScannedCommand, group: int, watched: list[WatchedKey]
) -> Way:
    segments = [(len(commands), proto, _joined(commands)) for proto, commands in _segments(connection, queue)]
    command.request = encode_request(encode_exec(segments, [(each.key, each.since) for each in watched]))
    if len(segments) == 1 and not _drops_indexes(connection, queue):
        return group

    def send() -> None:
        _run_early(connection, queue)
        queued = (each.request for each in queue.commands)
        stamped = StampedExec(connection, command.request, queued) if _is_stamped(connection, queue) else None
        requests = [(group, stamped.request if stamped else command.request)]
        connection.fan_out(requests, write=command.kind == KIND_WRITE, then=partial(answered, stamped))

    def answered(stamped: StampedExec | None, replies: list[bytes]) -> None:
        reply = stamped.take(replies[0]) if stamped else replies[0]
        if reply in NULL_ARRAY or not reply.startswith(b"*"):  # The transaction wasn't executed.
            if stamped:
                stamped.end()
            connection.reply(reply)
        elif len(segments) == 1:
            _reply(connection, queue, [[reply.partition(b"\r\n")[2]]])
        else:
            # An array of bulk strings can be parsed like a request.
            _reply(connection, queue, [[each] for each in split_request(reply)], stamped)

    return partial(_begin, connection, queue, send)


def _begin(connection: Session, queue: CommandQueue, execute: Callable[[], None]) -> None:
    """Call `execute`, but first note which search indexes exist if the transaction has a flush."""

    def note_indexes() -> None:
        queue.flushed_version = connection.front.index_catalog.version_before_flush()
        execute()

    if _drops_indexes(connection, queue):
        connection.block(BlockedOn.GROUPS)
        connection.front.node.scheduler.spawn(note_indexes, may_write=True)
    else:
        execute()


def _is_flush(command: ScannedCommand) -> bool:
    """Return whether a queued command, if it succeeds, must be followed by dropping the search indexes."""
    if command.number in _ON_ALL_KEYS:
        row = COMMANDS[command.number]
        return bool(command.group) and flushes_database_0(row, split_request(command.request))
    return command.has_flushed


def _drops_indexes(connection: Session, queue: CommandQueue) -> bool:
    """Return whether a transaction has a flush that must drop the search indexes.

    A standby and an import copy their source's indexes separately, and may already have made later ones.
    """
    commands = queue.commands
    if not any(_is_flush(each) for each in commands if each.has_flushed or each.number in _ON_ALL_KEYS):
        return False
    return not connection.standby_owner and split_request(commands[-1].request)[1:2] != [IMPORT_KEY]


def _joined(commands: list[ScannedCommand]) -> bytes:
    return b"".join([command.request for command in commands])


def _segments(connection: Session, queue: CommandQueue) -> list[tuple[int, list[ScannedCommand]]]:
    """Split the queue at its local commands into (RESP version, commands) segments, which may be empty."""
    proto = connection.proto
    segments: list[tuple[int, list[ScannedCommand]]] = [(proto, [])]
    for command in queue.commands:
        if command.group:
            segments[-1][1].append(command)
            continue
        if command.number == _HELLO and not command.denial:
            with suppress(CommandError):
                proto = parse_hello(split_request(command.request), proto, connection.name)[0]
        segments.append((proto, []))
    return segments


def _may_publish_in_job(connection: Session, command: ScannedCommand) -> bool:
    """Return whether a queued command is a message that is neither denied nor redirected."""
    if command.number not in MESSAGES or command.denial or not connection.front.node.stamps_messages:
        return False
    channels = split_request(command.request)[1:2]
    return command.number != SPUBLISH or not isinstance(groups_serving(connection, channels), bytes)


def _execute_in_several_groups(connection: Session, queue: CommandQueue, watched: list[WatchedKey]) -> None:
    if queue.runs_as_script:
        scripts = QueuedScripts()
        for command in queue.commands:
            if command.group:
                command.request = scripts.resolved(command.request)
            elif command.number == _SCRIPT and not command.denial:
                scripts.note(split_request(command.request))
            elif _may_publish_in_job(connection, command):
                command.group = SEVERAL
        for command in _inner_times(queue):
            command.group = SEVERAL
    _run_early(connection, queue)
    in_order = ScriptsInOrder(connection.front.scripts.catalog)
    segments = _segments(connection, queue)
    commands = [ClientCommand(each.request, proto) for proto, segment in segments for each in segment]

    stamped = None
    if _is_stamped(connection, queue) and not queue.runs_as_script:
        stamped = StampedBlock(connection, (each.request for each in queue.commands))

    def ended(outcome: Outcome) -> None:
        if isinstance(outcome, Executed):
            _reply(connection, queue, _by_segment(outcome, segments), stamped, in_order)
        else:
            reply = reply_to_failed_exec(outcome, connection.proto)
            if stamped:
                stamped.note_reply(reply)
                stamped.end()
            connection.reply(reply)

    connection.block(BlockedOn.GROUPS)
    if queue.runs_as_script:
        _execute_as_job(connection, queue, commands, watched, in_order, ended)
    else:
        author, on_stamp = connection.noloop_author, stamped.set if stamped else None
        connection.front.coordinator.execute(commands, ended, watched, author=author, on_stamp=on_stamp)


def _execute_with_queries(connection: Session, queue: CommandQueue, watched: list[WatchedKey]) -> None:
    def execute() -> None:
        segments = _segments(connection, queue)
        commands = [ClientCommand(each.request, proto) for proto, segment in segments for each in segment]
        outcome = queued_searches.execute(
            connection, queue, commands, watched, partial(_run_local, connection)
        )
        if isinstance(outcome, Executed):
            _reply(connection, queue, _by_segment(outcome, segments))
        else:
            connection.reply(reply_to_failed_exec(outcome, connection.proto))

    _run_early(connection, queue)
    connection.block(BlockedOn.GROUPS)
    connection.front.node.scheduler.spawn(execute)


def _by_segment(outcome: Executed, segments: list[tuple[int, list[ScannedCommand]]]) -> list[list[bytes]]:
    replies = iter(outcome.replies)
    return [list(islice(replies, len(segment))) for _, segment in segments]


def _execute_as_job(
    connection: Session,
    queue: CommandQueue,
    commands: list[ClientCommand],
    watched: list[WatchedKey],
    in_order: ScriptsInOrder,
    then: Then,
) -> None:
    remote = [command for command in queue.commands if command.group]
    databases, users = [each.database for each in remote], [each.user for each in remote]
    is_tracked = any(each.is_tracked for each in remote)
    job = script_calls.make_transaction(
        connection, commands, databases, watched, users, is_tracked=is_tracked
    )
    job.drops_indexes = False

    def ended(_jobs: Sequence[Job], outcomes: Sequence[Outcome]) -> None:
        for command, step in zip(remote, job.commands, strict=True):
            command.has_flushed = isinstance(step, Call) and step.has_flushed
        then(outcomes[0])

    def look_ahead() -> None:
        try:
            in_order.look_ahead(sources)
        except CommandError as failure:
            then(Failed(failure.reply))
        else:
            connection.front.scripts.submit([job], ended)

    after_lookup = dropwhile(lambda each: not _looks_up_script(each), queue.commands)
    if sources := [split_request(each.sent)[1] for each in after_lookup if each.number in _EVALS]:
        connection.front.node.scheduler.spawn(look_ahead, may_write=True)
    else:
        connection.front.scripts.submit([job], ended)


def _looks_up_script(command: ScannedCommand) -> bool:
    return command.number == _SCRIPT and split_request(command.request)[1].lower() in LOOKUPS


def _reply(
    connection: Session,
    queue: CommandQueue,
    segments: Sequence[Sequence[bytes]],
    stamped: StampedBlock | None = None,
    in_order: ScriptsInOrder | None = None,
) -> None:
    """Run a transaction's local commands, and send their replies interleaved with the groups' replies."""
    local = [command for command in queue.commands if not command.group]
    waiting, has_flush = {command.number for command in local} & _MAY_WAIT, _drops_indexes(connection, queue)
    in_order = in_order if _SCRIPT in waiting else None
    runs = [commands for _, commands in _segments(connection, queue)] if has_flush or in_order else []
    drop = partial(drop_indexes, connection, queue.flushed_version) if has_flush else None

    def completed(at: int) -> Sequence[bytes]:
        return _complete(runs[at], segments[at], in_order, drop) if runs else segments[at]

    def reply() -> None:
        pieces, size = [array_head(len(queue.commands)), *completed(0)], 0
        for command, at in zip(local, range(1, len(segments)), strict=True):
            own = _run_local(connection, command, size, in_order)
            size += len(own)
            pieces += (own, *completed(at))
        if stamped:
            stamped.end()
        connection.reply(b"".join(pieces))

    if waiting or has_flush:
        connection.block(BlockedOn.GROUPS)
        connection.front.node.scheduler.spawn(
            reply, may_write=has_flush or not waiting <= queued_searches.READS
        )
    else:
        reply()


def _complete(
    commands: list[ScannedCommand],
    segment: Sequence[bytes],
    in_order: ScriptsInOrder | None,
    drop: Callable[[], bytes] | None,
) -> list[bytes]:
    """Do what a committed segment's commands leave to the node, and return their final replies."""
    replies = split_replies(b"".join(segment))
    for at, command in enumerate(commands):
        if in_order is not None and command.number in _EVALS:
            in_order.evaluated(split_request(command.sent)[1])
        has_flushed = command.has_flushed or (_is_flush(command) and replies[at] == OK)
        if drop and has_flushed and (reply := drop()) != OK:
            replies[at] = reply
    return replies


def _run_local(
    connection: Session,
    command: ScannedCommand,
    earlier_reply_bytes: int,
    in_order: ScriptsInOrder | None = None,
) -> bytes:
    if command.early_reply:
        return command.early_reply
    if earlier_reply_bytes > min(TRANSACTION_REPLIES_BYTES_MAX, connection.request_memory // 3):
        return error(TRANSACTION_REPLIES_TOO_LARGE)
    if connection.user is None:  # The user was deleted while the groups executed their commands.
        return error(NO_LOGIN)
    if command.denial:
        return command.denial
    words = split_request(command.request)
    execute = partial(run_at_once, connection, HANDLERS[words[0].lower()])
    return in_order.run(words, execute) if in_order and command.number == _SCRIPT else execute(words)
