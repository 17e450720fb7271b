"""Decides how to execute the commands that the fast path hasn't accepted.

If the scanner finds a group for every command, and the session doesn't need to inspect them, the input
becomes a pipeline unchanged.  Otherwise a `Planner` goes through the commands in order and chooses a `Way`
for each: a group, an immediate reply, or a function that runs the command.

A command that changes the meaning of later commands, or that sends requests of its own, runs alone: after all
earlier commands have replied, and before any later one starts.  The commands in between form a pipeline.
If all need the same group, it gets them in one request.  Otherwise
`redraft.server.execution.joined_pipeline` executes them in order, unless the groups may work concurrently.

A pipeline's keys count as accessed as soon as it starts, and its reads go into the log with its writes.
OBJECT IDLETIME and OBJECT FREQ therefore start a new pipeline, which ends before the next command that
accesses a key.  A pipeline also ends before a command that would show an earlier time than one before it.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Final, cast

from redraft.accel.multiplexer import ANSWERED, JOINED, LOCAL, SCRIPTS
from redraft.accel.scan import COMMAND_FIELDS, KIND_SLOW, KIND_WRITE, NO_KEY, SEVERAL, Scanner
from redraft.accel.usage import count_commands, uses_of
from redraft.accel.words import split_request
from redraft.base.apply_format import SCAN_COUNT_MAX
from redraft.base.databases import MARK
from redraft.base.greetings import Greeting
from redraft.base.limits import LONG_REQUEST_BYTES, REPLIES_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands.blocking.wait_conditions import parse_blocking
from redraft.commands.errors import wrong_arity
from redraft.commands.table import version_gate
from redraft.commands.table.all_commands import (
    BLOCKING_COMMANDS,
    COMMAND_IDS,
    COMMANDS,
    CONTAINERS,
    MOVABLE_KEY_COMMANDS,
    OBJECT,
    ids_of,
    reads_usage,
    scan_table,
)
from redraft.commands.table.unsupported import missing_command
from redraft.replica.state.request_slots import reads_other_slots
from redraft.server.clients.connection import OPEN
from redraft.server.clients.pipeline import Part, Pipeline
from redraft.server.clients.waiting import BlockedOn, Postponed
from redraft.server.diagnostics import audit_log
from redraft.server.diagnostics.command_stats import KEY_RANGES
from redraft.server.execution import (
    command_checks,
    joined_pipeline,
    long_commands,
    other_protocols,
    queued_commands,
    script_calls,
)
from redraft.server.execution.audited_commands import AUDITED, with_audit
from redraft.server.execution.connection_holds import hold_commands
from redraft.server.execution.operations import (
    DIVIDED,
    LOOKED_UP,
    MESSAGES,
    SPUBLISH,
    STATELESS,
    TIME,
    Moment,
    moments_of,
    operation_of,
)
from redraft.server.execution.queued_commands import Way
from redraft.server.node_commands import HANDLERS, is_about_node_memory
from redraft.server.node_commands.keyspace import READ_TOGETHER, keys_per_scan, read_together
from redraft.server.node_commands.scripting import repeated_reply, with_loaded_source
from redraft.server.ports.client_ports import RouteQuery
from redraft.server.protocol.selected_database import ALWAYS_REWRITTEN, stored_words
from redraft.server.sessions import subscriptions
from redraft.server.sessions.handler import Handler, run
from redraft.server.sessions.multi import COMMAND_COST, EXEC, CommandQueue, ScannedCommand
from redraft.server.sessions.session import Session
from redraft.storage.keyspace.budget import too_much_memory
from redraft.transactions.requests.plan import ClientCommand

KEYSPACE_READS_MAX: Final = 256
"""The most SCANs and other reads of all groups that run at the same time in one pipeline.  Each is a task."""

_SCRIPT: Final = COMMAND_IDS[b"script"]
_MAY_SHOW_TIME: Final = script_calls.CALLS | {TIME, EXEC}
_ANSWERED_IN_BLOCKS: Final = MESSAGES | STATELESS
_KEYSPACE_READS: Final = frozenset(map(COMMAND_IDS.__getitem__, READ_TOGETHER))
_SLOW_IN_SCAN: Final = BLOCKING_COMMANDS | ids_of(lambda command: command.databases) | {OBJECT}
"""The commands that groups execute, but that the scanner marks as slow so that the planner sees them."""
_PLAIN: Final = frozenset(
    number
    for number, (_name, kind, *_) in enumerate(scan_table())
    if kind != KIND_SLOW and not (COMMANDS[number].subcommands or COMMANDS[number].no_multi)
).difference(BLOCKING_COMMANDS)
"""The commands that need no further planning once the scanner has found their group."""
_USING_NO_KEY: Final = ids_of(lambda command: command.no_touch) | {OBJECT}
_ALWAYS_TOUCHING: Final = ids_of(lambda command: command.always_touches)
_HIDING_KEYS: Final = MOVABLE_KEY_COMMANDS - script_calls.CALLS
"""The commands whose keys the statistics can't locate, so the planner records their key accesses."""
_PSEUDO_GROUPS: Final = frozenset((JOINED, LOCAL, SCRIPTS))
_NUMBER, _BLOCK = attrgetter("number"), attrgetter("block")
_SENT: Final = attrgetter("sent")
_REQUEST: Final = attrgetter("request")


def execute(connection: Session, data: bytes | bytearray, offset: int) -> None:
    """Start the commands in `data[offset:]`, and return unused input to the connection's reader."""
    if not isinstance(data, bytes):
        _execute_long(connection, data)
        return
    node, scanner = connection.front.node, connection.scanner
    scanned = scanner.scan(data, offset)
    consumed, _status, _needed, count, group, writes, last_command, _cursor, _left = scanned
    if not count:
        is_first = connection.last_command < 0
        if not (is_first and other_protocols.intercept(connection, data[offset:])):
            connection.keep_unscanned(data, scanned)
        return
    requests = data[offset:consumed]
    if hold_commands(connection, requests, data, offset):
        return
    if consumed != len(data):
        connection.reader.put_back(data, consumed)
    connection.last_command, connection.active_ms = last_command, connection.clients.now_ms
    if last_command in CONTAINERS:
        connection.last_subcommand = b"".join(split_request(_scanned(scanner, data, offset)[-1].sent)[1:2])
    has_newer_names = version_gate.screen(node.semantics)
    is_suspect = has_newer_names is not None and has_newer_names(requests)
    # `group` is 0 if the commands have different groups, and negative if the scanner couldn't route one.
    is_joined = group == 0 and connection.orders_pipelines
    needs_planning = (
        group < 0
        or is_suspect
        or connection.needs_planner
        or len(requests) >= LONG_REQUEST_BYTES
        or (
            is_joined
            and not (DIVIDED if writes else LOOKED_UP).issuperset(scanner.commands()[1::COMMAND_FIELDS])
        )
        or (writes and scanner is not connection.port.scanner)
    )
    if needs_planning:
        if scanner is not connection.port.scanner:  # The READONLY scanner is valid only for plain reads.
            connection.port.scanner.scan(data, offset)
        is_unusual = is_suspect or len(requests) >= LONG_REQUEST_BYTES or MARK in requests
        Planner(connection, _scanned(connection.port.scanner, data, offset), is_suspect, is_unusual).resume()
    elif group or is_joined:
        part = Part((group or JOINED, requests, count, writes == 1), connection.proto, client=connection)
        _submit_plain(connection, requests, [part], [part.replies] * count)
    else:
        by_group, positions = scanner.partition(data, offset)
        parts = [Part(commands, connection.proto, client=connection) for commands in by_group]
        _submit_plain(connection, requests, parts, [parts[at].replies for at in positions])


def _execute_long(connection: Session, data: bytearray) -> None:
    """Start the first command of a long buffer.  It is copied only if it needs planning."""
    scanner = connection.scanner
    _consumed, _status, _needed, count, _group, _writes, _last, _cursor, _left = scanner.scan_buffer(data)
    if count and (end := scanner.commands()[0]) >= LONG_REQUEST_BYTES:
        # Planning it together with the next commands would take more copies.
        connection.reader.postpone(bytes(memoryview(data)[end:]))
        del data[end:]
        if _execute_uncopied(connection, data):
            return
    try:
        copy = bytes(data)
    except MemoryError:  # Under `ulimit`, the free memory may be in pieces that are too small.
        connection.refuse_input(data, too_much_memory(len(data)))
        return
    data.clear()  # The callers still refer to the buffer.
    execute(connection, copy, 0)


def _execute_uncopied(connection: Session, data: bytearray) -> bool:
    """Refuse a command that is too long, or submit a write for one group.  Return False for any other."""
    node, scanner = connection.front.node, connection.scanner
    _consumed, _status, _needed, _count, group, _writes, _last, _cursor, _left = scanner.scan_buffer(data)
    _end, number, kind, _slot, argc, _group = scanner.commands()
    request, has_newer_names = cast("bytes", data), version_gate.screen(node.semantics)
    is_plain_write = (
        group > 0
        and kind == KIND_WRITE
        and number not in CONTAINERS
        and not (connection.readonly or connection.needs_planner)
        and not (has_newer_names and has_newer_names(request))
    )
    refusal = _long_refusal(connection, number, request, argc, is_planned=not is_plain_write)
    if refusal is None and not is_plain_write:
        return False
    connection.last_command, connection.last_subcommand = number, b""
    connection.active_ms = connection.clients.now_ms
    if refusal is None:
        part = Part((group, request, 1, True), connection.proto)
        _submit_plain(connection, request, [part], [part.replies])
    else:
        connection.on_refused(data, refusal)
        _refuse(connection, number, refusal)
    return True


def _long_refusal(
    connection: Session, number: int, request: bytes, argc: int, *, is_planned: bool
) -> bytes | None:
    """Return the error for a long command that exceeds a limit, or whose copies would not fit the node.

    If there is room, the planner refuses the commands for which it has other errors or keeps records.
    """
    copies, spare = (
        long_commands.PLANNED_COPIES + bool(connection.database),
        connection.front.node.spare_memory,
    )
    has_room = not is_planned or long_commands.has_room_for_copies(len(request), copies, spare)
    is_inspected = connection.is_restricted or connection.subscriber_mode or connection.pushed.withheld
    if is_planned and has_room and (is_inspected or number in AUDITED or number in CONTAINERS):
        return None
    if number >= 0:
        row, is_uploaded = COMMANDS[number], not connection.transaction
        try:
            long_commands.check(row, request, argc, connection.request_memory, is_uploaded=is_uploaded)
        except CommandError as refused:
            return refused.reply
    return None if has_room else error(too_much_memory(spare))


def _refuse(connection: Session, number: int, reply: bytes) -> None:
    """Answer a command that no `Planner` has seen with an error, which also fails its transaction."""
    if connection.transaction is not None:
        connection.transaction.failed = True
    if connection.tracking is not None:
        connection.tracking.caching_override = False
    connection.front.stats.count_error(COMMANDS[number] if number >= 0 else None, reply)
    connection.reply(reply)


def _submit_plain(connection: Session, requests: bytes, parts: list[Part], order: list[deque[Reply]]) -> None:
    front = connection.front
    connection.calls = front.stats.begin(requests)
    if type(requests) is not bytes:  # The node frees the buffer of a long write.
        connection.calls.shorten()
    if front.monitors:
        front.monitors.show(requests, 0, connection.address, connection)
    connection.block(BlockedOn.GROUPS)
    submit = front.coordinator.submit if parts[0].group == JOINED else front.node.submit
    Pipeline(parts, order, submit, connection.send_replies).resume()


def _scanned(scanner: Scanner, data: bytes, begin: int) -> deque[ScannedCommand]:
    """Return the commands found by the scanner's last scan, which must have been of `data[begin:]`."""
    found = scanner.commands()
    commands: deque[ScannedCommand] = deque()
    for at in range(0, len(found), COMMAND_FIELDS):
        end, number, kind, slot, argc, group = found[at : at + COMMAND_FIELDS]
        request = data[begin:end]
        commands.append(ScannedCommand(request, request, number, kind, slot, argc, group))
        begin = end
    return commands


class Planner:
    """Executes the commands of one scan in steps.  Each step starts a pipeline, or one command by itself."""

    __slots__ = (
        "_answered", "_commands", "_connection", "_executed", "_is_suspect", "_is_unusual", "_loads",
        "_slot_map", "_transactions", "_uncounted", "_uses_keys", "_using_keys",
    )  # fmt: skip

    def __init__(
        self, connection: Session, commands: deque[ScannedCommand], is_suspect: bool, is_unusual: bool
    ) -> None:
        self._connection = connection
        self._commands = commands
        self._slot_map = connection.port.slot_map
        self._is_suspect = is_suspect
        """Whether some commands may be too new for the cluster's semantics version."""
        self._is_unusual = is_unusual
        """Whether some commands may be too new or too long, or may use reserved key names."""
        connection.found_scripts.clear()

    @property
    def held_bytes(self) -> int:
        """The estimated memory of the remaining commands."""
        return sum(len(command.sent) + COMMAND_COST for command in self._commands)

    def resume(self) -> None:
        """Plan and start the next pipeline or single command."""
        connection, port = self._connection, self._connection.port
        # Scan again after a change of the slot map.  Commands on one slot stay in order only if they all go
        # to the same group.
        if self._slot_map is not port.slot_map:
            data = b"".join([command.sent for command in self._commands])
            if (consumed := port.scanner.scan(data)[0]) < len(data):
                # `proto_max_bulk_len` was lowered.  The reader will report the command that exceeds it.
                later, offset = connection.reader.unscanned or (b"", 0)
                connection.reader.put_back(data[consumed:] + later[offset:], 0)
            self._commands, self._slot_map = _scanned(port.scanner, data, 0), port.slot_map
        connection.rest_of_scan = None
        if not self._commands:
            return
        # These attributes become the fields of this step's `Calls` record.
        self._answered: list[ScannedCommand] = []
        self._executed: list[ScannedCommand] = []
        self._transactions: list[tuple[int, list[bytes]]] = []
        self._uncounted: set[int] = set()
        self._using_keys: list[ScannedCommand] = []
        self._uses_keys = not connection.no_touch
        self._loads: dict[bytes, bytes] = {}  # The scripts that this step has loaded again, by SHA1.
        begin = self._plan_step()
        if self._commands and connection.state is OPEN:
            connection.rest_of_scan = self
        if self._answered:
            self._count()
        begin()

    # ---- steps ----

    def _plan_step(self) -> Callable[[], None]:
        """Consume the commands of the next step, and return a function that starts them."""
        connection, commands, front = self._connection, self._commands, self._connection.front
        if (
            connection.subscriptions
            and connection.pushed.withheld
            and commands[0].number not in subscriptions.CONFIRMED
        ):
            # A reply now would confirm subscriptions that other nodes don't know about yet.
            return partial(front.peer_subscriptions.await_confirmations, connection)
        inspects = commands[0].number == OBJECT and self._reads_usage(commands[0])
        if inspects:
            front.node.key_usage.flush()  # Another node may answer, so send it the latest key accesses.
        checks_all = self._is_unusual or connection.is_restricted or connection.subscriber_mode
        # A batch would copy a long request.
        keeps_kinds_apart = self._is_unusual and max(map(len, map(_SENT, commands))) >= LONG_REQUEST_BYTES
        routed: list[ScannedCommand] = []
        groups: list[int] = []  # The group of each command, or ANSWERED.
        replies: list[bytes] = []
        reply_bytes, latest = 0, Moment.BEFORE
        while commands and reply_bytes <= REPLIES_BYTES_MAX:
            command, queue = commands[0], connection.transaction
            number = command.number
            if inspects:
                ends_pipeline = number not in _USING_NO_KEY
            elif number in _MAY_SHOW_TIME and (moments := _moments(command, queue)):
                ends_pipeline, latest = moments[0] < latest, moments[-1]
            else:
                ends_pipeline = number == OBJECT and self._reads_usage(command)
            if ends_pipeline:
                break
            way: Way | Postponed
            if checks_all or command.group <= 0 or number not in _PLAIN or (queue or connection).database:
                way = self._way(command, follows_request=bool(routed))
                if number in AUDITED and audit_log.log.handlers and not isinstance(way, Postponed):
                    way = with_audit(connection, command, queue, way)
            elif queue is not None:
                queued = self._take_queued(queue)
                replies += queued
                groups += [ANSWERED] * len(queued)
                reply_bytes += sum(map(len, queued))
                continue
            else:
                way = command.group
            if isinstance(way, int):
                if keeps_kinds_apart and routed and self._is_other_kind(way, routed[0].group):
                    break
                # MONITOR shows a script's commands only after their commit.
                if front.monitors and routed and routed[-1].group == SCRIPTS != way:
                    break
                command.group = way
                routed.append(command)
                groups.append(way)
            elif isinstance(way, bytes):
                replies.append(way)
                groups.append(ANSWERED)
                reply_bytes += len(way)
            elif groups:  # This command runs alone, in the next step.
                break
            elif isinstance(way, Postponed):
                return way.block
            else:
                self._take()
                if way == self._read_keyspace:
                    self._take_keyspace_reads()
                if number != _SCRIPT:  # The command may wait for a client that flushes the scripts.
                    connection.found_scripts.clear()
                return way
            self._take()
        if not routed:
            return partial(connection.send_replies, replies)
        return partial(self._submit, routed, groups, replies)

    def _is_other_kind(self, group: int, first_group: int) -> bool:
        return group != first_group and self._needs_joining({group, first_group})

    def _needs_joining(self, groups: Collection[int]) -> bool:
        """Return whether commands with these groups can't simply be sent to them at the same time."""
        is_ordered = len(groups) > 1 and self._connection.orders_pipelines
        return is_ordered or not _PSEUDO_GROUPS.isdisjoint(groups)

    def _reads_usage(self, command: ScannedCommand) -> bool:
        return self._connection.transaction is None and reads_usage(command.number, command.sent)

    def _submit(self, routed: list[ScannedCommand], groups: list[int], replies: list[bytes]) -> None:
        connection = self._connection
        assert len(groups) == len(routed) + len(replies), "each command has one place among the replies"
        by_group: defaultdict[int, list[ScannedCommand]] = defaultdict(list)
        for command in routed:
            by_group[command.group].append(command)
        queued = map(_NUMBER, chain.from_iterable(map(_BLOCK, routed)))
        if not _ANSWERED_IN_BLOCKS.isdisjoint(queued) or self._needs_joining(by_group):
            joined_pipeline.start(connection, list(map(operation_of, routed)), groups, replies)
            return
        parts = []
        queues: dict[int, deque[Reply]] = {ANSWERED: deque(replies)}
        for group, commands in by_group.items():
            data = b"".join([command.request for command in commands])
            write = KIND_WRITE in [command.kind for command in commands]
            parts.append(
                Part(
                    (group, data, len(commands), write),
                    connection.proto,
                    connection.author,
                    client=connection,
                )
            )
            queues[group] = parts[-1].replies
        connection.block(BlockedOn.GROUPS)
        order = list(map(queues.__getitem__, groups))
        Pipeline(parts, order, connection.front.node.submit, connection.send_replies).resume()

    def _take_keyspace_reads(self) -> None:
        """Add the next reads of all groups to this step, until they ask for as many keys as a SCAN may."""
        connection, commands, keys = self._connection, self._commands, 0
        while commands and commands[0].number in _KEYSPACE_READS and len(self._answered) < KEYSPACE_READS_MAX:
            row, words = COMMANDS[commands[0].number], split_request(commands[0].sent)
            keys += keys_per_scan(words)
            if keys > SCAN_COUNT_MAX or self._is_unusual or not row.accepts(len(words)):
                return
            if connection.is_restricted and not command_checks.permits(connection, commands[0].sent):
                return
            self._prepare(commands[0])
            self._take()

    def _read_keyspace(self) -> None:
        read_together(self._connection, [split_request(each.request) for each in self._answered])

    # ---- planning one command ----

    def _way(self, command: ScannedCommand, *, follows_request: bool) -> Way | Postponed:
        """Check a command and decide how to execute it.

        Unless the result is a reply, this may be called again for the same command.
        """
        connection, number = self._connection, command.number
        refusal = self._refusal(command)
        if refusal is not None:
            command.is_refused = not isinstance(refusal, Postponed)
            return refusal
        concerns_multi = connection.transaction or number == EXEC
        if concerns_multi and queued_commands.applies_to(connection, command):
            return queued_commands.way_of(connection, command)
        if number < 0:
            return error(missing_command(split_request(command.sent)))
        row = COMMANDS[number]
        is_local = command.kind == KIND_SLOW or (
            row.subcommands and is_about_node_memory(number, command.sent)
        )
        if not is_local:
            return self._route(command)
        if not row.accepts(command.argc):
            return error(wrong_arity(row.name))
        if number in script_calls.CALLS:
            if self._loads:
                command.request = with_loaded_source(command.request, self._loads)
            return SCRIPTS
        if connection.subscriptions and number in MESSAGES and _reaches_sender(connection, command):
            # The message must follow this command's reply, and precede the next.
            return partial(_run_local, connection, HANDLERS[row.name], command.request)
        runs_early = row.runs_early or (
            row.subcommands and row.resolve(split_request(command.request)).runs_early
        )
        if runs_early or (row.pipelined and not follows_request):
            connection.replies_ahead = len(self._answered)
            return cast("bytes", run(connection, HANDLERS[row.name], split_request(command.request)))
        if number == _SCRIPT and (reply := repeated_reply(connection, command.request, self._loads)):
            return reply
        if number in MESSAGES and not (number == SPUBLISH and connection.is_cluster_client):
            return LOCAL
        if number in _KEYSPACE_READS:
            return self._read_keyspace
        return partial(_run_local, connection, HANDLERS[row.name], command.request)

    def _refusal(self, command: ScannedCommand) -> Way | Postponed | None:
        """Return the reply or action that replaces a command that may not run now, or None if it may."""
        connection, sent, number = self._connection, command.sent, command.number
        if number < 0 and split_request(sent)[0].lower() in other_protocols.HTTP_WORDS:
            return partial(other_protocols.refuse, connection, Greeting.HTTP)
        is_checked = connection.is_restricted or number in command_checks.LOGINS
        if is_checked and (instead := command_checks.check(connection, sent, number)):
            return instead
        if number < 0:
            return None
        if connection.subscriber_mode and (
            reply := subscriptions.subscriber_mode_error(split_request(sent), number)
        ):
            return reply
        try:
            self._prepare(command)
        except CommandError as refused:
            if connection.transaction is not None:
                connection.transaction.failed = True
            return refused.reply
        return None

    def _prepare(self, command: ScannedCommand) -> None:
        """Validate a command, locate keys that the scanner couldn't, and add the database prefix to them.

        Raises CommandError if the command is rejected.
        """
        connection, node = self._connection, self._connection.front.node
        row, sent = COMMANDS[command.number], command.sent
        if len(sent) >= LONG_REQUEST_BYTES:
            long_commands.check(
                row, sent, command.argc, connection.request_memory, is_uploaded=not connection.transaction
            )
        command.database = database = (connection.transaction or connection).database
        if command.kind == KIND_SLOW and not row.accepts(command.argc):
            return
        if self._is_suspect and (text := version_gate.refusal(row, split_request(sent), node.semantics)):
            raise CommandError(text)
        if command.number in _SLOW_IN_SCAN and not row.all_groups:
            command.kind = row.kind
        if command.kind != KIND_SLOW and command.number in MOVABLE_KEY_COMMANDS:
            command.slot, command.group = _locate(connection, command)
        may_differ = database or MARK in sent or row.name in ALWAYS_REWRITTEN
        if may_differ and command.number not in script_calls.CALLS:
            command.request = encode_request(
                stored_words(row, split_request(sent), database, connection.databases)
            )

    def _route(self, command: ScannedCommand) -> Way:
        """Route a data command: return its group, an error reply, or a function that runs it alone."""
        connection, write = self._connection, command.kind == KIND_WRITE
        may_block = command.number in BLOCKING_COMMANDS and command.slot != NO_KEY
        if may_block and (parsed := parse_blocking(command.request)):
            query = RouteQuery(command.slot, command.group, write, connection.readonly, connection.audience)
            return partial(connection.front.blocked_clients.begin, connection, *parsed, query)
        if command.group > 0:
            return command.group
        if command.group == SEVERAL and connection.port.splits_commands:
            return JOINED
        return connection.route(command.slot, command.group, write=write)

    # ---- statistics, monitors, tracking and eviction ----

    def _take(self) -> None:
        """Move the next command into this step.  Queued commands count as executed only at their EXEC."""
        connection, command = self._connection, self._commands.popleft()
        self._answered.append(command)
        if command.is_refused or command.is_queued:
            self._uncounted.add(len(self._answered) - 1)
            if command.is_refused and connection.tracking is not None:
                connection.tracking.caching_override = False
        elif command.number == EXEC and queued_commands.applies_to(connection, command):
            self._take_transaction(command)
        else:
            self._executed.append(command)
            self._using_keys.append(command)
            if connection.front.monitors or connection.tracking is not None:
                command.database = connection.database  # A SELECT is shown with its new database.
                self._show(command)
            if command.number in _HIDING_KEYS and self._uses_keys:
                connection.front.node.keys_used(uses_of(ClientCommand(command.request, 2).keys))

    def _take_queued(self, queue: CommandQueue) -> list[bytes]:
        """Queue the next run of plain commands for a transaction, and return their replies."""
        commands, run = self._commands, []
        while commands and commands[0].group > 0 and commands[0].number in _PLAIN:
            run.append(commands.popleft())
        self._uncounted.update(range(len(self._answered), len(self._answered) + len(run)))
        self._answered += run
        return queued_commands.enqueue_run(self._connection, queue, run)

    def _take_transaction(self, command: ScannedCommand) -> None:
        connection, queue = self._connection, self._connection.transaction
        executed = [command]
        command.database = connection.database
        if queue is not None and not queue.failed:
            executed = [*queue.commands, command]
            self._transactions.append((len(self._answered) - 1, [each.sent for each in queue.commands]))
            if not queue.runs_as_script:  # A script's workspace records its own key accesses.
                self._using_keys += queue.commands
        self._executed += executed
        if connection.front.monitors or connection.tracking is not None:
            for each in executed:
                self._show(each)
        connection.end_transaction()

    def _show(self, command: ScannedCommand) -> None:
        connection = self._connection
        if connection.front.monitors:
            connection.front.monitors.show(command.sent, command.database, connection.address, connection)
        if connection.tracking is not None:
            words, in_multi = split_request(command.sent), bool(connection.transaction)
            command.is_tracked = connection.tracking.on_command(words, in_multi=in_multi)

    def _count(self) -> None:
        front = self._connection.front
        sent = b"".join(map(_SENT, self._executed))
        stored = b"".join(map(_REQUEST, self._using_keys))
        calls = self._connection.calls = front.stats.begin(sent, uses_keys=self._uses_keys and stored == sent)
        calls.transactions, calls.uncounted = self._transactions, self._uncounted
        if self._transactions or self._uncounted:
            calls.answered = b"".join(map(_SENT, self._answered))
        if self._transactions:
            calls.executed, calls.pieces = b"", list(map(_SENT, self._executed))
        if self._uses_keys and stored != sent:
            front.node.keys_used(count_commands(stored, KEY_RANGES)[1])
        for each in self._executed if self._connection.no_touch else ():
            if each.number in _ALWAYS_TOUCHING:
                front.node.keys_used(uses_of(ClientCommand(each.request, 2).keys))


def _moments(command: ScannedCommand, queue: CommandQueue | None) -> list[Moment]:
    """Return when a TIME, a script call or an EXEC reads the clock, in order."""
    if command.number == EXEC:
        return moments_of(queue.commands) if queue else []
    return [] if queue else [Moment.BEFORE if command.number == TIME else Moment.DURING]


def _locate(connection: Session, command: ScannedCommand) -> tuple[int, int]:
    """Return the slot and group of a command whose keys the scanner can't find."""
    words, port = split_request(command.sent), connection.port
    if reads_other_slots(words) and port.splits_commands and len(port.leaders.all_groups) > 1:
        return SEVERAL, SEVERAL
    return port.scanner.locate([words[at] for at in COMMANDS[command.number].key_positions(words)])


def _reaches_sender(connection: Session, message: ScannedCommand) -> bool:
    assert connection.subscriptions is not None
    channel, own = split_request(message.request)[1], connection.subscriptions.names
    names = connection.front.channels.names_for(channel, shard=message.number == SPUBLISH)
    return any(name in own[kind] for kind, name in names)


def _run_local(connection: Session, handler: Handler, request: bytes) -> None:
    reply = run(connection, handler, split_request(request))
    if reply is not None:
        connection.reply(reply)
