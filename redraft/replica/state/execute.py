"""Executes batches of requests on a replica's keyspace.  This is the hot loop of the server.

`execute_batch` takes the raw bytes of many requests and returns one reply for each.  Every command has a
Python handler, and the most frequent commands are also implemented in C (`execute_native`).  The two must
give the same result, which the tests check by running command sequences through both.

A failed request does not fail the batch: its writes are undone, and its reply is an error.  Some exceptions
do propagate: ExpiredKeyError and NotCachedError from a read (see `redraft.storage.keyspace.keyspace` and
`redraft.storage.engine.store_reader`), MemoryError, and disk errors.  The last two are local to this machine,
so they must not become a reply, which would have to be the same on every replica.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import islice
from typing import Final

from redraft.accel.scan import LOOSE, configure, scan_commands
from redraft.base.apply_format import FREE_GROWTH_BYTES, SMALL_REPLY_BYTES
from redraft.base.databases import split_database
from redraft.base.denial import Denial, has_any_prefix
from redraft.base.errors import CorruptionError
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands import transaction
from redraft.commands.blocking import pop_runs
from redraft.commands.collections.long_read import LongRead
from redraft.commands.command import Command, CommandKind
from redraft.commands.context import Context
from redraft.commands.costs import PLAIN
from redraft.commands.errors import (
    INTERNAL_ERROR,
    TRANSACTION_REPLIES_TOO_LARGE,
    WRITE_REPLY_DROPPED,
    denied,
    exec_aborted,
    unknown_command,
    unknown_subcommand,
)
from redraft.commands.gates import (
    LAZY_EXPIRY_COUNT,
    REQUEST_BUDGET,
    REVISED_COSTS,
    WATCH_BY_BUCKET,
    WATCH_BY_KEY,
)
from redraft.commands.strings import uploads
from redraft.commands.table.all_commands import (
    COMMAND_IDS,
    COMMANDS,
    COMMANDS_BY_NAME,
    scan_table,
)
from redraft.replica.state import (
    admission,
    change_streams,
    group_reads,
    group_transactions,
    growth,
    write_sets,
)
from redraft.replica.state.execute_native import execute_native, native_table
from redraft.replica.state.internal_commands import INTERNAL
from redraft.replica.state.request_slots import keys_of_requests
from redraft.replica.state.slot_guard import ScannedRequest, execute_guarded, requests_of
from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.group_votes import Branch
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.storage.keyspace.recent_writes import Precision

configure(scan_table())

_EXEC, _REDRAFT = (COMMAND_IDS[name] for name in (b"exec", b"redraft"))

_PLAIN: Final = {number: command for number, command in enumerate(COMMANDS) if not command.subcommands}
"""Maps command ids to the commands that have no subcommands."""


def execute_batch(ctx: Context, data: bytes, runs: Sequence[tuple[int, int]]) -> list[Reply]:
    """Execute the requests in `data` in order, and return a reply for each.

    `data` holds complete, valid RESP requests.  `runs` divides them into consecutive (count, RESP version)
    pairs, which must cover all requests.  Call `ctx.begin` first, once per entry or batch of reads.  Requests
    for slots that the group doesn't serve are refused (`redraft.replica.state.slot_guard`).

    If the batch exhausts its work budget or its reply size limit, `ctx.reply_bytes_left` becomes negative,
    and the remaining requests are neither executed nor answered.  These limits never stop the first request.
    """
    if type(denial := ctx.deny_oom) is dict and not _document_writers(*denial).search(data):
        ctx.deny_oom = False  # It covers none of these requests, and would keep them from running in C.
        try:
            return execute_batch(ctx, data, runs)
        finally:
            ctx.deny_oom = denial
    # The C executor would stop immediately at a transaction step.
    if ctx.write and data.startswith(group_transactions.MARK, len(b"*4\r\n$7")):
        return execute_guarded(ctx, data, runs, execute_served, _execute_step)
    # It can't tell whether a write set removes an awaited stream entry.
    if (reserved := ctx.keyspace.reserved) is not None and reserved.threatened and ctx.write:
        return execute_guarded(ctx, data, runs, execute_served, _execute_step)
    table = native_table(ctx)
    # Opening the keyspace may change replicated state, which a refused request must not do.
    if table is None or (ctx.write and not _is_open_for_writes(ctx)):
        return _execute_checked(ctx, data, runs)
    _open_keyspace(ctx)
    replies, stop = execute_native(ctx, table, data, runs, _resume_transaction, _execute, checks_slots=True)
    if stop >= 0:
        replies += _execute_checked(ctx, data[stop:], _runs_after(runs, len(replies)))
    return replies


@cache
def _document_writers(*groups: str) -> re.Pattern[bytes]:
    """Return a pattern for the names of the commands that can add data to indexes of these types."""
    names = [row.name for row in COMMANDS if row.denied_on_oom and (row.creates or row.group in groups)]
    return re.compile(rb"\n(?:%b)\r" % b"|".join(map(re.escape, names)), re.IGNORECASE)


def _runs_after(runs: Sequence[tuple[int, int]], done: int) -> Sequence[tuple[int, int]]:
    for at, (count, proto) in enumerate(runs):
        if count > done:
            return [(count - done, proto), *runs[at + 1 :]]
        done -= count
    return ()


def _execute_checked(ctx: Context, data: bytes, runs: Sequence[tuple[int, int]]) -> list[Reply]:
    guarded = ctx.keyspace.guarded
    if (guarded is not None and not guarded.isdisjoint(scan_commands(data)[1::3])) or (
        ctx.write and (group_transactions.MARK in data or pop_runs.REQUEST in data)
    ):
        return execute_guarded(ctx, data, runs, execute_served, _execute_step)
    return execute_served(ctx, data, runs)


def execute_served(ctx: Context, data: bytes, runs: Sequence[tuple[int, int]]) -> list[Reply]:
    """Execute requests like `execute_batch`, but without checking slot ownership or locks."""
    _open_keyspace(ctx)
    if (table := native_table(ctx)) is not None:
        return execute_native(ctx, table, data, runs, _resume_transaction, _execute, checks_slots=False)[0]
    protocols = [proto for count, proto in runs for _ in range(count)]
    assert 3 * len(protocols) == len(scan_commands(data)), "the runs do not match the data"
    replies: list[Reply] = []
    left = ctx.reply_bytes_left
    for request, proto in zip(requests_of(data), protocols, strict=True):
        ctx.slot, ctx.proto = request.slot, proto
        replies.append(_execute(ctx, request.number, request.words))
        left = _room_after(ctx, left, replies[-1])
        if left < 0:
            break
    ctx.reply_bytes_left = left
    return replies


def _room_after(ctx: Context, left: int, reply: Reply) -> int:
    """Return the reply bytes left after `reply`, or a negative number if the batch must stop."""
    if len(reply) > SMALL_REPLY_BYTES:
        left -= len(reply)
    budget = ctx.keyspace.budget
    return min(left, -1) if budget.steps_left < budget.batch_end else left


def _open_keyspace(ctx: Context) -> None:
    """Prepare the keyspace for the context's commands."""
    keyspace = ctx.keyspace
    keyspace.now_ms = ctx.now_ms
    keyspace.writing = ctx.write
    if keyspace.changes is not None:
        keyspace.changes.expect_writes(keyspace.settings.event_classes)
    if ctx.write:
        keyspace.counts_expired = ctx.semantics >= LAZY_EXPIRY_COUNT
        if keyspace.recent_writes.precision < (precision := _precision_of(ctx.semantics)):
            keyspace.raise_precision(precision)
        if keyspace.modified is None:
            keyspace.open_modified()


@cache
def _precision_of(version: int) -> Precision:
    if version >= WATCH_BY_KEY:
        return Precision.KEY
    return Precision.BUCKET if version >= WATCH_BY_BUCKET else Precision.SLOT


def _is_open_for_writes(ctx: Context) -> bool:
    """Return whether the keyspace is set up for writes, so `_open_keyspace` changes no replicated state."""
    keyspace = ctx.keyspace
    return keyspace.modified is not None and keyspace.recent_writes.precision >= _precision_of(ctx.semantics)


def _execute(ctx: Context, number: int, words: list[bytes]) -> Reply:
    """Execute one request with its handler; a request that fails changes nothing."""
    keyspace = ctx.keyspace
    try:
        command = _PLAIN.get(number)
        if command is None or not command.accepts(len(words)):
            command = _find_any_command(number, words)
        if command.semantics > ctx.semantics:  # Reply exactly as a replica on an older release would.
            raise CommandError(_unknown_before(command, words, ctx.semantics))
        handler = command.handler
        assert handler is not None, f"{command.name!r} is executed by the node, not by a group"
        assert ctx.write or command.kind is not CommandKind.WRITE, f"{command.name!r} in a batch of reads"
        if ctx.deny_oom and command.is_denied(ctx.deny_oom, words):
            return error(denied(ctx.deny_oom))
        if ctx.room_bytes < UNLIMITED and not ctx.is_admitted:
            growth.before(ctx, [(command, words)])
        interceptor, budget, size = keyspace.interceptor, keyspace.budget, keyspace.data_bytes
        budget.member_steps, budget.counts_bytes = command.cost.member_steps, command.cost.builds
        if ctx.semantics < REVISED_COSTS:
            budget.member_steps = command.cost.at(ctx.semantics).member_steps
            budget.counts_bytes |= isinstance(keyspace.engine, OverlayEngine)
        budget.is_final = False
        budget.is_waived = ctx.is_admitted and command.kind is CommandKind.WRITE and not command.all_groups
        reply = handler(ctx, words) if interceptor is None else interceptor(ctx, command, words)
        built = keyspace.data_bytes - size - sum(map(len, words)) if command.cost.builds else 0
        if ctx.room_bytes < UNLIMITED and command.cost.builds and command.denied_on_oom:
            growth.after(ctx, command, words, built)
    except CommandError as refused:
        keyspace.undo_command()
        if (
            refused.reply.startswith(b"-WRONGTYPE")
            and command is not None
            and command.kind is CommandKind.READ
        ):
            keyspace.hits += 1
        return refused.reply
    except (ExpiredKeyError, NotCachedError, MemoryError, CorruptionError, OSError):
        raise
    except Exception as bug:  # noqa: BLE001 - must not stop every replica; reported in `ctx.bugs`
        keyspace.undo_command()
        ctx.bugs.append(bug)
        return error(INTERNAL_ERROR)
    if built > FREE_GROWTH_BYTES:
        budget.keep(built)
    if (
        command.kind is CommandKind.READ
        and command.key_specs
        and not (type(reply) is LongRead and reply.counts_lookups)
    ):
        count_lookups(ctx, command, words)
    if keyspace.journal or (keyspace.changes is not None and keyspace.changes.noted):
        keyspace.commit_command(command.name, words)
    if keyspace.dropped:
        keyspace.free_dropped()
    return reply


def _unknown_before(command: Command, words: list[bytes], version: int) -> bytes:
    container, is_subcommand, _ = command.name.partition(b"|")
    if is_subcommand and COMMANDS_BY_NAME[container].semantics <= version:
        return unknown_subcommand(container, words[1])
    return unknown_command(words)


def count_lookups(ctx: Context, command: Command, words: list[bytes]) -> None:
    """Count each key of a read command as a keyspace hit or miss."""
    keyspace = ctx.keyspace
    for at in (1,) if command.keys == (1, 1, 1) else command.key_positions(words):
        if keyspace.engine.get(ctx.slot_of(words[at]), words[at]) is not None:
            keyspace.hits += 1
            continue
        keyspace.misses += 1
        if ctx.write:
            keyspace.notify(b"keymiss", words[at])
        elif keyspace.changes is not None and keyspace.changes.missed is not None:
            keyspace.changes.missed.append(words[at])


def find_command(number: int, words: list[bytes]) -> Command:
    """Return the command or subcommand that a request calls; raises CommandError if there is none."""
    if number < 0:
        raise CommandError(unknown_command(words))
    if number == _EXEC and len(words) > 1:
        return _TRANSACTION
    return COMMANDS[number & (LOOSE - 1)].checked(words)


def _find_any_command(number: int, words: list[bytes]) -> Command:
    """Return a command like `find_command`, or one of the internal commands that only nodes send."""
    if number == _REDRAFT and len(words) > 3 and words[1] in INTERNAL:
        return _INTERNAL[words[1]]
    if number >= 0 and COMMANDS[number & (LOOSE - 1)].all_groups:
        words = split_database(words)[1]
    return find_command(number, words)


def _transaction(ctx: Context, words: list[bytes]) -> Reply:
    if ctx.deny_oom and any(
        _is_denied(ctx.deny_oom, requests) for _, _, requests in transaction.segments_of(words)
    ):
        raise CommandError(exec_aborted(denied(ctx.deny_oom)))
    requests = [segment[2] for segment in transaction.segments_of(words)]
    return _as_transaction(ctx, requests, partial(transaction.execute_transaction, ctx, words))


def _resume_transaction(ctx: Context, begun: bytes, counted_bytes: int, rest: transaction.Segment) -> Reply:
    """Finish a MULTI block that the C executor started but could not complete.

    C only starts short blocks of cheap commands, so the remainder always passes the budget check.
    """
    return _as_transaction(
        ctx, [rest[2]], partial(transaction.resume_transaction, ctx, begun, counted_bytes, rest)
    )


def _as_transaction(
    ctx: Context, requests: Sequence[bytes], run: Callable[[transaction.Execute], Reply]
) -> Reply:
    try:
        _admit(ctx, requests, None, is_vote=False)
    except CommandError as refused:
        return error(exec_aborted(refused.reply[1:]))
    # Incremental reads are disabled, because all commands of a transaction must see the same state.
    allows_long_reads, ctx.allows_long_reads = ctx.allows_long_reads, False
    try:
        return run(_execute_segment)
    finally:
        ctx.allows_long_reads = allows_long_reads


def _admit(ctx: Context, requests: Sequence[bytes], shared: Branch | None, *, is_vote: bool = True) -> None:
    if ctx.write and ctx.semantics >= REQUEST_BUDGET:
        if ctx.room_bytes < UNLIMITED:
            growth.admit(ctx, requests, is_vote=is_vote)
        admission.admit(ctx, requests, execute_served)
        if shared is not None:
            admission.check_shared_replies(ctx, shared, execute_served)


def _uploaded(ctx: Context, words: list[bytes]) -> Reply:
    def execute(ctx: Context, words: list[bytes]) -> Reply:
        return _execute(ctx, COMMAND_IDS[words[0].lower()], words)

    return uploads.uploaded(ctx, words, execute, COMMANDS_BY_NAME)


def _execute_step(ctx: Context, words: list[bytes]) -> bytes:
    """Execute a step of a transaction over several groups, as a request of its own."""
    _open_keyspace(ctx)
    ctx.slot, ctx.proto = -1, 2
    # A transaction step embeds its commands' replies, so they can't be streamed.
    long_replies, ctx.long_replies = ctx.long_replies, -1
    reply = _execute(ctx, _REDRAFT, words)
    ctx.long_replies = long_replies
    ctx.reply_bytes_left = _room_after(ctx, ctx.reply_bytes_left, reply)
    assert isinstance(reply, bytes)
    return reply


def _transaction_step(ctx: Context, words: list[bytes]) -> bytes:
    return group_transactions.execute_step(ctx, words, _execute_segment, _is_denied, _admit)


def _write_set(ctx: Context, words: list[bytes]) -> Reply:
    return write_sets.write_set_once(ctx, words, execute_served)


def _outbox_step(ctx: Context, words: list[bytes]) -> bytes:
    return change_streams.execute_step(ctx, words, _execute_segment)


def _lookup(ctx: Context, words: list[bytes]) -> bytes:
    return group_reads.lookup(ctx, words, execute_served)


def _execute_segment(ctx: Context, data: bytes, runs: Sequence[tuple[int, int]]) -> list[Reply]:
    """Execute some requests of a transaction, none of which can be postponed.

    Once the replies have used up `ctx.reply_bytes_left`, reads get an error but writes are still executed.
    """
    budget, ((count, proto),) = ctx.keyspace.budget, runs
    batch_end, budget.batch_end, ctx.is_admitted = budget.batch_end, -UNLIMITED, True
    try:
        replies = execute_served(ctx, data, runs) if ctx.reply_bytes_left >= 0 else []
        if len(replies) < count:
            rest = islice(requests_of(data), len(replies), None)
            replies += [_execute_without_room(ctx, request, proto) for request in rest]
        return replies
    finally:
        budget.batch_end, budget.is_waived, ctx.is_admitted = batch_end, False, False


def _execute_without_room(ctx: Context, request: ScannedRequest, proto: int) -> Reply:
    if request.number >= 0 and COMMANDS[request.number & (LOOSE - 1)].kind is CommandKind.READ:
        return error(TRANSACTION_REPLIES_TOO_LARGE)
    (reply,) = execute_served(ctx, encode_request(request.words), [(1, proto)])
    is_over_budget = -ctx.reply_bytes_left > ctx.keyspace.budget.bytes_left // 6
    return error(WRITE_REPLY_DROPPED) if is_over_budget and len(reply) > SMALL_REPLY_BYTES else reply


def _is_denied(denial: Denial, requests: bytes) -> bool:
    numbers = scan_commands(requests)[::3]
    may_grow = any(number >= 0 and COMMANDS[number & (LOOSE - 1)].denied_on_oom for number in numbers)
    if not may_grow or isinstance(denial, bool | str):
        return may_grow and bool(denial)
    if isinstance(denial, tuple):  # Release 0.5 counts all keys of a transaction, even those that it reads.
        keys = keys_of_requests(requests)
        return keys is None or has_any_prefix(keys, denial)
    known = (each for each in requests_of(requests) if each.number >= 0)
    return any(COMMANDS[each.number & (LOOSE - 1)].is_denied(denial, each.words) for each in known)


_TRANSACTION: Final = replace(
    COMMANDS[_EXEC], arity=-5, kind=CommandKind.READ, handler=_transaction, cost=PLAIN
)
"""The internal form of EXEC, whose arguments carry a whole MULTI block from a node to a group."""

_INTERNAL: Final = {
    **INTERNAL,
    b"UPLOADED": replace(INTERNAL[b"UPLOADED"], handler=_uploaded),
    group_reads.NAME: replace(INTERNAL[group_reads.NAME], handler=_lookup),
    change_streams.NAME: replace(INTERNAL[change_streams.NAME], handler=_outbox_step),
    write_sets.NAME: replace(INTERNAL[write_sets.NAME], handler=_write_set),
    group_transactions.NAME: replace(INTERNAL[group_transactions.NAME], handler=_transaction_step),
}
"""The table of internal commands, completed with the handlers that execute nested requests."""
