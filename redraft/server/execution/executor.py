"""The first step of every command that is not on the fast path: a scan of what was read chooses its way.

    all commands have the same group       one request (`SingleGroupPipeline`)
    each has the group of its key          a request for each group (`SplitPipeline`)
    a script that comes alone              the node's script runner
    anything else                          one by one (`CommandDispatcher`)

Once it is idle, the connection returns to the `fast_path`.
"""

from __future__ import annotations

from typing import Final, cast

from redraft.accel.scan import COMMAND_FIELDS, Scanner
from redraft.accel.words import split_request
from redraft.base.limits import LONG_REQUEST_BYTES
from redraft.base.resp import CommandError
from redraft.commands.table.all_commands import COMMANDS, CONTAINERS
from redraft.commands.table.version_gate import screen
from redraft.server.clients.pipeline import SingleGroupPipeline, SplitPipeline
from redraft.server.clients.waiting import BlockedOn
from redraft.server.diagnostics.command_stats import Calls
from redraft.server.execution import long_commands, script_calls
from redraft.server.execution.dispatch import CommandDispatcher
from redraft.server.sessions import multi
from redraft.server.sessions.session import Session

_GROUPS: Final = BlockedOn.GROUPS


def execute(connection: Session, data: bytes | bytearray, offset: int) -> None:
    """Begin the commands in `data` from `offset` on; the connection's reader gets what is left."""
    if not isinstance(data, bytes):
        if _execute_long(connection, data):
            return
        data = bytes(data)
    node, scanner, reader = connection.front.node, connection.scanner, connection.reader
    has_waited, connection.has_waited = connection.has_waited, False
    consumed, status, needed, count, group, writes, last, cursor, left = scanner.scan(data, offset)
    if not count:
        reader.no_command(data, consumed, status, needed, cursor, left)
        return
    reservations = node.reservations
    if (
        reservations.holds
        and not has_waited
        and (holds := reservations.holding(multi.with_executed(connection, data[offset:consumed])))
    ):
        reader.put_back(data, offset)
        connection.has_waited = True
        connection.block(BlockedOn.WAKEUP)
        reservations.after(holds, connection.unblock)
        return
    has_newer_names = screen(node.semantics)
    is_suspect = has_newer_names is not None and has_newer_names(data[offset:consumed])
    one_by_one = connection.needs_dispatcher or (group == 0 and connection.clients.config.ordered_pipelines)
    one_by_one |= is_suspect or consumed - offset >= LONG_REQUEST_BYTES
    if connection.readonly and (writes or group < 0 or one_by_one):
        scanner = connection.port.scanner  # the table of the one for READONLY is right for plain reads only
        consumed, status, needed, count, group, writes, last, cursor, left = scanner.scan(data, offset)
    connection.last_command, connection.active_ms = last, connection.clients.now_ms
    if last in CONTAINERS:
        connection.last_subcommand = _last_subcommand(scanner, data, offset)
    if consumed != len(data):
        reader.put_back(data, consumed)
    if one_by_one or connection.database:
        group = -1
    if group > 0:
        data = data[offset:consumed]
        _begin(connection, data)
        node.submit(SingleGroupPipeline(connection, group, data, count, connection.proto, writes == 1))
    elif group == 0:
        _begin(connection, data[offset:consumed])
        SplitPipeline(connection, *connection.scanner.partition(data, offset)).submit(node.submit)
    elif (
        count == 1
        and last in script_calls.CALLS
        and not one_by_one
        and script_calls.is_call(last, scanner.commands()[4])
    ):
        connection.block(BlockedOn.SCRIPT)
        script_calls.execute_call(connection, data[offset:consumed])
    else:
        CommandDispatcher(connection, data, offset, is_suspect=is_suspect).resume(node.submit)


def _execute_long(connection: Session, data: bytearray) -> bool:
    """Submit a long write for one group without a copy of its bytes; False: it is something else."""
    if connection.readonly or connection.needs_dispatcher or connection.database:
        return False
    scanner = connection.scanner
    consumed, _, _, count, group, writes, last, _, _ = scanner.scan_buffer(data)
    if count > 1:  # only the first one is long; those behind it may be local, or for other groups
        end = scanner.commands()[0]
        rest = data[end:]
        del data[end:]
        consumed, _, _, count, group, writes, last, _, _ = scanner.scan_buffer(data)
        data += rest
    if not count or group <= 0 or not writes or last in CONTAINERS:
        return False
    unread = bytes(memoryview(data)[consumed:])
    del data[consumed:]
    request, has_newer_names = cast("bytes", data), screen(connection.front.node.semantics)
    if has_newer_names is not None and has_newer_names(request):
        data += unread
        return False
    connection.last_command, connection.active_ms = last, connection.clients.now_ms
    if unread:
        connection.reader.put_back(unread, 0)
    try:
        bytes_max = connection.front.node.request_memory
        long_commands.check(COMMANDS[last], request, scanner.commands()[4], bytes_max, is_uploaded=True)
    except CommandError as refused:
        connection.reply(refused.reply)
        connection.clients.schedule(connection)
        return True
    _begin(connection, request).shorten()  # the bytes are given away
    connection.front.node.submit(
        SingleGroupPipeline(connection, group, request, count, connection.proto, True)
    )
    return True


def _begin(connection: Session, data: bytes) -> Calls:
    """Plain commands are about to be submitted."""
    front = connection.front
    connection.blocked_on = _GROUPS  # the hot path: saves the call of `block`
    connection.calls = front.stats.begin(data)
    if front.monitors:
        front.monitors.show(data, 0, connection.address, connection)
    return connection.calls


def _last_subcommand(scanner: Scanner, data: bytes, start: int) -> bytes:
    """Return the subcommand of the last command that a scan has found in `data` from `start` on."""
    ends = scanner.commands()[::COMMAND_FIELDS]
    words = split_request(data[ends[-2] if len(ends) > 1 else start : ends[-1]])
    return words[1] if len(words) > 1 else b""
