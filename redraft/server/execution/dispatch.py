"""The slow path: commands that the scan alone can't send to a group.

These are local commands, transactions, blocking commands, commands whose keys are in several groups or are
served elsewhere, and errors; and what the fast path has left of users who may not do everything.

A `CommandDispatcher` takes the commands of one scan in order and builds pipelines of them.  A command that
changes what later ones mean, or that sends requests of its own, is executed alone: after the replies to all
earlier commands, and before any later one starts.  With `ordered_pipelines` a pipeline also ends where the
group changes.

The keys of a pipeline count as used when it begins, and its writes take its reads into the log.  So OBJECT
IDLETIME and OBJECT FREQ begin a new pipeline, which ends before the next command that uses a key.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.accel.scan import COMMAND_FIELDS, KIND_SLOW, KIND_WRITE, NO_KEY, SEVERAL
from redraft.accel.words import split_request
from redraft.base.databases import MARK
from redraft.base.limits import LONG_REQUEST_BYTES
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands.blocking.wait_conditions import parse_blocking
from redraft.commands.command import Merge
from redraft.commands.errors import SLOT_UNSERVED, wrong_arity
from redraft.commands.table import version_gate
from redraft.commands.table.all_commands import (
    BLOCKING_COMMANDS,
    COMMANDS,
    MOVABLE_KEY_COMMANDS,
    OBJECT,
    ids_of,
    reads_usage,
    scan_table,
)
from redraft.commands.table.unsupported import missing_command
from redraft.replica.state.request_slots import reads_other_slots
from redraft.server.clients.connection import OPEN
from redraft.server.clients.pipeline import MixedPipeline, Submit
from redraft.server.clients.waiting import BlockedOn, Postponed
from redraft.server.execution import command_checks, long_commands, queued_commands
from redraft.server.execution import script_calls as scripts
from redraft.server.execution.dispatched_calls import DispatchedCalls
from redraft.server.node_commands import HANDLERS, is_memory_stats
from redraft.server.ports.client_ports import RouteQuery
from redraft.server.protocol.selected_database import NAMES_DATABASES, stored_words
from redraft.server.sessions import subscriptions
from redraft.server.sessions.handler import Handler, run
from redraft.server.sessions.session import Session
from redraft.transactions.division import ClientCommand
from redraft.transactions.split_commands import SPLIT_BY_KEY, split_by_key

Alone = Callable[[], None]
"""Executes a command that can't be part of a pipeline; its reply is sent now or later."""

HTTP_WORDS = frozenset((b"post", b"host:"))
"""How an HTTP request begins that has a body, and the header that all requests of a browser have."""

_SLOW_IN_SCAN = BLOCKING_COMMANDS | ids_of(lambda command: command.databases) | {OBJECT}
"""Commands for groups that are slow to the scanner, so that they come here."""

_PLAIN = frozenset(
    number
    for number, (_name, kind, *_) in enumerate(scan_table())
    if kind != KIND_SLOW and not (COMMANDS[number].subcommands or COMMANDS[number].no_multi)
)
"""Commands that need no decision once a scan has found their group."""

_USING_NO_KEY = ids_of(lambda command: command.no_touch) | {OBJECT}

TOGETHER_MAX = 64
"""Commands of a pipeline, with keys in several groups, that are executed together."""
TOGETHER_BYTES_MAX = 1024 * 1024
"""After so many bytes no more of them are added."""

COMMAND_COST = 150
"""Estimated memory for these numbers."""


class CommandDispatcher:
    """Goes over the commands of one scan, from pipeline to pipeline."""

    __slots__ = (
        "_calls", "_connection", "_data", "_found", "_is_suspect", "_next", "_offset", "_port", "_slot_map",
    )  # fmt: skip

    def __init__(self, connection: Session, data: bytes, offset: int, *, is_suspect: bool) -> None:
        """Take the commands of the port's last scan, which was of `data` from `offset` on.

        With `is_suspect`, some may be too new for the cluster (`version_gate.screen`).
        """
        self._is_suspect = is_suspect
        self._connection, port = connection, connection.port
        self._data = data
        self._offset = offset
        self._port = port
        self._slot_map = port.slot_map
        self._found = port.scanner.commands()
        self._next = 0

    @property
    def done(self) -> bool:
        """Whether no commands are left."""
        return self._next == len(self._found)

    @property
    def held_bytes(self) -> int:
        """The memory that the commands need, estimated."""
        return len(self._data) + COMMAND_COST * len(self._found) // COMMAND_FIELDS

    def resume(self, submit: Submit) -> None:
        """Submit a pipeline of the next commands, or begin one that is executed alone."""
        connection = self._connection
        connection.rest_of_scan = None
        if self._slot_map is not self._port.slot_map:
            self._rescan()
        if self._awaits_confirmations(connection):
            connection.rest_of_scan = self
            connection.front.peer_subscriptions.await_confirmations(connection)
            return
        self._calls = DispatchedCalls(connection)
        pipeline = self._next_pipeline(connection)
        if not self.done and connection.state is OPEN:
            connection.rest_of_scan = self
        if pipeline is not None:
            self._calls.begin()
            connection.block(BlockedOn.GROUPS)
            pipeline.submit(submit)
        elif connection.rest_of_scan and not connection.blocked_on:
            connection.clients.schedule(connection)

    def _awaits_confirmations(self, connection: Session) -> bool:
        """Whether the next reply would tell a client of subscriptions that other nodes don't serve yet."""
        return (
            connection.subscriptions is not None
            and connection.withholds
            and not self.done
            and self._found[self._next + 1] not in subscriptions.CONFIRMED
        )

    def _next_pipeline(self, connection: Session) -> MixedPipeline | None:
        pipeline: MixedPipeline | None = None
        found, is_ordered = self._found, connection.clients.config.ordered_pipelines
        inspects = not self.done and self._is_at_usage_read()
        if inspects:
            connection.front.node.key_usage.flush()  # Another node may answer.
        takes_runs = not (is_ordered or self._is_suspect or inspects) and len(self._data) < LONG_REQUEST_BYTES
        while self._next < len(found):
            end, number, kind, slot, argc, group = found[self._next : self._next + COMMAND_FIELDS]
            if (number not in _USING_NO_KEY) if inspects else (number == OBJECT and self._is_at_usage_read()):
                break
            if takes_runs and group > 0 and number in _PLAIN:
                pipeline = self._take_run(connection, pipeline)
                takes_runs = self._offset >= end  # if not, none of this pipeline is worth another look
                continue
            request = sent = self._data[self._offset : end]
            if kind != KIND_SLOW:
                if number in MOVABLE_KEY_COMMANDS:
                    slot, group = self._find_slot(connection, request, number)
            elif (
                number in _SLOW_IN_SCAN and COMMANDS[number].accepts(argc) and not COMMANDS[number].all_groups
            ):
                kind = COMMANDS[number].kind

            queued = False
            result: bytes | Alone | None = None  # its reply, or how to execute it alone; None: ask a group
            if number < 0 and _is_http(request):
                result = partial(connection.clients.abort_http, connection)
            elif connection.is_restricted or number in command_checks.LOGINS:
                verdict = command_checks.check(connection, request, number)
                if isinstance(verdict, Postponed):
                    if pipeline is None:
                        verdict.block()
                    return pipeline
                result = verdict
            if result is None and connection.subscriber_mode and number >= 0:
                result = subscriptions.subscriber_mode_error(split_request(request), number)
            if result is None:
                try:
                    if self._is_suspect:
                        _check_version(connection, request, number, argc)
                    if len(request) >= LONG_REQUEST_BYTES and number >= 0:
                        bytes_max, is_alone = (
                            connection.front.node.request_memory,
                            connection.transaction is None,
                        )
                        long_commands.check(COMMANDS[number], request, argc, bytes_max, is_uploaded=is_alone)
                    request = _stored_request(connection, request, number, argc)
                except CommandError as refused:
                    result = refused.reply
                    if connection.transaction is not None:
                        connection.transaction.failed = True
            is_refused = result is not None
            if result is None:
                queued = queued_commands.applies_to(connection, number, argc)
                if queued:
                    if queued_commands.runs_alone(connection, number, argc):
                        result = partial(queued_commands.execute_alone, connection)
                elif scripts.is_call(number, argc):
                    result = partial(self._run_scripts, connection, request)
                elif kind == KIND_SLOW or is_memory_stats(number, request):
                    result = _execute_local(connection, request, number, argc, pipeline)
                elif number in BLOCKING_COMMANDS and slot != NO_KEY:
                    query = RouteQuery(
                        slot, group, kind == KIND_WRITE, connection.readonly, connection.audience
                    )
                    result = _block(connection, request, query)
                if result is None and group == SEVERAL and not queued:
                    result = self._execute_in_several_groups(connection, request, number)

            if callable(result):
                if pipeline is None:
                    self._step(end)
                    self._calls.add(sent, request, number, is_queued=queued, is_refused=is_refused)
                    self._calls.begin()
                    result()
                return pipeline  # if there is one, the command is executed next time
            if (
                is_ordered
                and result is None
                and pipeline
                and not pipeline.keeps_order_with(0 if queued else group)
            ):
                return pipeline
            self._step(end)
            self._calls.add(sent, request, number, is_queued=queued, is_refused=is_refused)
            if pipeline is None:
                pipeline = MixedPipeline(connection)
            if result is not None:
                pipeline.add_reply(result)
                if pipeline.is_full:
                    return pipeline
            elif queued:
                queued_commands.add(
                    pipeline,
                    connection,
                    queued_commands.ScannedCommand(request, number, slot, argc, group, sent),
                )
            elif group > 0:
                pipeline.add_command(group, request, kind == KIND_WRITE)
            else:
                query = RouteQuery(slot, group, kind == KIND_WRITE, connection.readonly, connection.audience)
                _route(pipeline, connection, request, number, query)
        return pipeline

    def _is_at_usage_read(self) -> bool:
        end, number = self._found[self._next : self._next + 2]
        is_executed = number == OBJECT and self._connection.transaction is None
        return is_executed and reads_usage(number, self._data[self._offset : end])

    def _take_run(self, connection: Session, pipeline: MixedPipeline | None) -> MixedPipeline | None:
        """Take the plain commands that come next, unless the session needs a look at each."""
        transaction = connection.transaction
        if connection.is_restricted or connection.subscriber_mode or connection.tracking is not None:
            return pipeline
        if (transaction or connection).database or connection.front.monitors:
            return pipeline
        found, data, begin, at = self._found, self._data, self._offset, self._next
        requests = []
        while at < len(found) and found[at + 5] > 0 and found[at + 1] in _PLAIN:
            requests.append(data[begin : found[at]])
            begin = found[at]
            at += COMMAND_FIELDS
        if data.find(MARK, self._offset, begin) >= 0:
            return pipeline
        kinds, slots, groups = [found[self._next + field : at : COMMAND_FIELDS] for field in (2, 3, 5)]
        if transaction is not None and not queued_commands.queue_plain(
            connection, requests, groups, slots, write=KIND_WRITE in kinds
        ):
            return pipeline
        self._offset, self._next = begin, at
        self._calls.add_plain(requests, are_queued=transaction is not None)
        pipeline = pipeline or MixedPipeline(connection)
        if transaction is not None:
            pipeline.replies += [queued_commands.QUEUED] * len(requests)
        else:
            for request, kind, group in zip(requests, kinds, groups, strict=True):
                pipeline.add_command(group, request, kind == KIND_WRITE)
        return pipeline

    def _execute_in_several_groups(self, connection: Session, request: bytes, number: int) -> Alone | None:
        """Return how to execute a command with keys in several groups; None where that is an error."""
        kind = COMMANDS[number].kind
        if not (connection.writes_several_groups if kind == KIND_WRITE else connection.port.splits_commands):
            return None
        return partial(self._execute_together, connection, request, number, self._found[self._next + 4])

    def _execute_together(self, connection: Session, request: bytes, number: int, argc: int) -> None:
        """Execute a command with those of its kind that follow, if their replies are short."""
        requests, kind = [request], COMMANDS[number].kind
        if not self.done and _may_join(kind, number, argc):
            requests = self._gather(connection, request, partial(_may_join, kind))
        connection.block(BlockedOn.GROUPS)
        commands = [ClientCommand(each, connection.proto) for each in requests]
        connection.front.coordinator.execute_pipeline(
            commands, connection.send_replies, lambda: not connection.closed
        )

    def _run_scripts(self, connection: Session, request: bytes) -> None:
        """Run a script together with those that follow."""
        scripts.execute_calls(connection, self._gather(connection, request, scripts.is_call))

    def _gather(
        self, connection: Session, request: bytes, may_join: Callable[[int, int], bool]
    ) -> list[bytes]:
        """Take the commands that follow, as long as they may join and are scripts or for several groups.

        `may_join` gets a command's index in the command table, and its number of words.
        """
        requests, found, size = [request], self._found, len(request)
        while self._next < len(found) and len(requests) < TOGETHER_MAX and size < TOGETHER_BYTES_MAX:
            end, number, kind, _slot, argc, group = found[self._next : self._next + COMMAND_FIELDS]
            is_for_several = kind != KIND_SLOW and group == SEVERAL
            if not ((is_for_several or number in scripts.CALLS) and may_join(number, argc)):
                break
            following = self._data[self._offset : end]
            if connection.is_restricted and not command_checks.permits(connection, following):
                break
            try:
                if self._is_suspect:
                    _check_version(connection, following, number, argc)
                requests.append(_stored_request(connection, following, number, argc))
            except CommandError:
                break
            size += len(requests[-1])
            self._step(end)
            self._calls.add(following, requests[-1], number)
        if len(requests) > 1:
            self._calls.begin()
        return requests

    def _step(self, end: int) -> None:
        self._offset = end
        self._next += COMMAND_FIELDS

    def _find_slot(self, connection: Session, request: bytes, number: int) -> tuple[int, int]:
        """Return the slot and group of a command whose keys the scanner can't find."""
        args = split_request(request)
        if (
            reads_other_slots(args)
            and connection.writes_several_groups
            and len(connection.port.leaders.all_groups) > 1
        ):
            return SEVERAL, SEVERAL
        return self._port.scanner.locate([args[at] for at in COMMANDS[number].key_positions(args)])

    def _rescan(self) -> None:
        """Use the new map of slots; within a pipeline a slot must have one group, or order is lost."""
        if not self.done:
            self._data = self._data[self._offset : self._found[-COMMAND_FIELDS]]
            self._offset = self._next = 0
            self._port.scanner.scan(self._data)
            self._found = self._port.scanner.commands()
        self._slot_map = self._port.slot_map


def _may_join(kind: int, number: int, argc: int) -> bool:
    """Whether a command is of this kind, can be divided by key, and has a short reply."""
    row = COMMANDS[number]
    return (
        row.kind == kind
        and row.divides_by_key
        and row.merge is not Merge.BY_KEY
        and not (argc - 1) % row.keys[2]
    )


def _check_version(connection: Session, request: bytes, number: int, argc: int) -> None:
    """Raise CommandError if some nodes may not know a command or one of its options."""
    if number >= 0 and COMMANDS[number].accepts(argc):
        version = connection.front.node.semantics
        if text := version_gate.refusal(COMMANDS[number], split_request(request), version):
            raise CommandError(text)


def _stored_request(connection: Session, request: bytes, number: int, argc: int) -> bytes:
    """Return a request with the keys of the selected database; raises CommandError."""
    database = (connection.transaction or connection).database
    if number < 0 or not (database or COMMANDS[number].name in NAMES_DATABASES or MARK in request):
        return request
    if number in scripts.CALLS or not COMMANDS[number].accepts(argc):
        return request
    words = split_request(request)
    return encode_request(stored_words(COMMANDS[number], words, database, connection.databases))


def _is_http(request: bytes) -> bool:
    """Return whether a request is a line of an HTTP request with which a web page could send commands."""
    return split_request(request)[0].lower() in HTTP_WORDS


def _execute_local(
    connection: Session, request: bytes, number: int, argc: int, pipeline: MixedPipeline | None
) -> bytes | Alone:
    """Return the reply to a local command or to a malformed one; or how to execute it alone."""
    if number < 0:
        return error(missing_command(split_request(request)))
    command = COMMANDS[number]
    if not command.accepts(argc):
        return error(wrong_arity(command.name))
    handler = HANDLERS[command.name]
    if command.runs_early or (command.pipelined and (pipeline is None or pipeline.is_local)):
        reply = run(connection, handler, split_request(request))
        assert reply is not None
        return reply
    return partial(_run_alone, connection, handler, split_request(request))


def _run_alone(connection: Session, handler: Handler, args: list[bytes]) -> None:
    reply = run(connection, handler, args)
    if reply is not None:
        connection.reply(reply)
    elif not connection.blocked_on and connection.calls is not None:  # CLIENT REPLY has none
        calls, connection.calls = connection.calls, None
        connection.front.stats.end(calls, [], lambda _nth: connection)


def _block(connection: Session, request: bytes, query: RouteQuery) -> Alone | None:
    """Return how to execute a command that blocks; None for one that does not, like XREAD without BLOCK."""
    parsed = parse_blocking(split_request(request))
    if parsed is None:
        return None
    return partial(connection.front.blocked_clients.begin, connection, *parsed, query)


def _route(
    pipeline: MixedPipeline, connection: Session, request: bytes, number: int, query: RouteQuery
) -> None:
    """Add a command for a group that the scan did not find: the port knows it, or why there is none."""
    name, port = COMMANDS[number].name, connection.port
    where = port.route(query)
    if isinstance(where, int):
        pipeline.add_command(where, request, query.write)
    elif query.group == SEVERAL and name in SPLIT_BY_KEY and port.splits_commands:
        requests = split_by_key(split_request(request), port.slot_map)
        if all(group for group, _ in requests):
            pipeline.add_split_command(name, requests, query.write)
        else:
            pipeline.add_reply(error(SLOT_UNSERVED))
    else:
        pipeline.add_reply(where)
