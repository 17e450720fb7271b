"""Refuses requests for slots or keys that the group does not currently serve.

Only the group's own state at the point of execution determines what it serves.  It doesn't serve slots that
belong to another group or are frozen by a migration, nor keys that are locked by a cross-group transaction or
reserved for blocked clients.

`execute_batch` executes requests directly for as long as they are certain to be served.  It passes the rest
of the batch to this module if that may touch such a slot, or contains a transaction step, which may take
locks, or a pipeline with blocking pops.

A request is either executed completely, or refused without any effect.  After one of a connection's requests
is refused, its remaining requests in the batch are refused too, so that the node can resend them in order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice, repeat
from typing import Final

from redraft.accel.scan import LOOSE, key_slot, scan_args
from redraft.base.apply_format import Format
from redraft.base.long_reply import Reply
from redraft.commands.blocking import pop_runs
from redraft.commands.blocking.awaited_entries import are_kept, transaction_may_remove
from redraft.commands.blocking.reserved_keys import PRIORITY, is_flush, observed_keys
from redraft.commands.blocking.wait_conditions import NULL_REPLIES
from redraft.commands.context import Context
from redraft.commands.gates import RESERVED_ENDS
from redraft.commands.reply import REFUSED
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import segments_of, watched_keys
from redraft.replica.state import group_transactions, write_sets
from redraft.replica.state.request_slots import keys_of_request, slots_of_request

Runs = Sequence[tuple[int, int]]
Execute = Callable[[Context, bytes, Runs], list[Reply]]
"""A function that executes requests without checking their slots, such as `execute_served`."""
ExecuteStep = Callable[[Context, list[bytes]], bytes]
"""A function that executes one protocol step of a cross-group transaction."""

_EXEC, _REDRAFT = COMMAND_IDS[b"exec"], COMMAND_IDS[b"redraft"]
_CRLF_BYTES: Final[Format] = 2


class ScannedRequest:
    """A parsed request.  `number` is its command id, and `end` is the offset just past it in the batch."""

    __slots__ = ("end", "number", "slot", "words")

    def __init__(self, number: int, slot: int, end: int, words: list[bytes]) -> None:
        self.number = number
        self.slot = slot
        self.end = end
        self.words = words


def requests_of(data: bytes) -> Iterator[ScannedRequest]:
    commands, spans = scan_args(data)
    at = 0
    for number, slot, argc in zip(commands[0::3], commands[1::3], commands[2::3], strict=True):
        following = at + 2 * argc
        words = [data[spans[i] : spans[i + 1]] for i in range(at, following, 2)]
        at = following
        yield ScannedRequest(number, slot, spans[at - 1] + _CRLF_BYTES, words)


def execute_guarded(
    ctx: Context, data: bytes, runs: Runs, execute: Execute, execute_step: ExecuteStep
) -> list[Reply]:
    """Execute a batch like `execute_batch`, replying REFUSED to requests that the group doesn't serve."""
    replies: list[Reply] = []
    pending: list[tuple[int, int]] = []
    begin = end = 0

    def execute_pending() -> bool:
        """Execute the requests accepted so far, and return whether the batch's limits allow more."""
        nonlocal begin
        if pending:
            replies.extend(execute(ctx, data[begin:end], pending))
            pending.clear()
        begin = end
        return ctx.reply_bytes_left >= 0

    keyspace = ctx.keyspace
    commands, spans = scan_args(data)
    requests = zip(commands[0::3], commands[1::3], commands[2::3], strict=True)
    at = 0
    for count, proto in runs:
        refusing, priority_left, has_pops, last_pop = False, 0, False, b""
        for number, slot, argc in islice(requests, count):
            first, at, priority_left = at, at + 2 * argc, priority_left - 1
            if has_pops and not refusing and (encoded := data[end : spans[at - 1] + _CRLF_BYTES]) != last_pop:
                if last_pop and not execute_pending():
                    return replies
                refusing = bool(last_pop) and replies[-1] in NULL_REPLIES
                last_pop = encoded if number & (LOOSE - 1) in pop_runs.POPS else b""
            # This is the common case.
            if slot >= 0 and not refusing and slot not in (keyspace.guarded or ()):
                end = spans[at - 1] + _CRLF_BYTES
                pending.append((1, proto))
                continue
            words = [data[spans[i] : spans[i + 1]] for i in range(first, at, 2)]
            request = ScannedRequest(number, slot, spans[at - 1] + _CRLF_BYTES, words)
            if ctx.write and request.number == _REDRAFT and request.words[1] == group_transactions.NAME:
                if not execute_pending():  # Earlier requests must run before this step changes the locks.
                    return replies
                ctx.has_priority = priority_left >= 0
                replies.append(REFUSED if refusing else execute_step(ctx, words))
                refusing = replies[-1] == REFUSED
                begin = end = request.end
                continue
            if number == _REDRAFT and words[1] == PRIORITY:
                priority_left = int(words[2])
            has_pops |= number == _REDRAFT and words[1] == pop_runs.NAME
            is_step = changes_ownership(request)
            reserved = _reserved_among(ctx, request) if priority_left < 0 and not refusing else ()
            # Migration steps and reservation checks must see the effects of all earlier requests.
            if (is_step or reserved) and not execute_pending():
                return replies
            refusing = refusing or _is_refused(ctx, request) or any(is_met() for is_met in reserved)
            if refusing:
                if not execute_pending():
                    return replies
                # A script learns of a reservation as of any other conflict.
                replies.append(group_transactions.CHANGED if reserved and _is_write_set(request) else REFUSED)
                begin = end = request.end
                continue
            end = request.end
            pending.append((1, proto))
            if is_step and not execute_pending():
                return replies
    if pending:
        execute_pending()
    return replies


def _is_refused(ctx: Context, request: ScannedRequest) -> bool:
    keyspace = ctx.keyspace
    slots = slots_of_request(request.number, request.slot, request.words)
    if not keyspace.foreign.isdisjoint(slots):
        return True
    transactions = keyspace.transactions
    if transactions.locked.isdisjoint(slots):
        return False
    return transactions.locks(slots, keys_of_request(request.number, request.words))


def _reserved_among(ctx: Context, request: ScannedRequest) -> list[Callable[[], bool]]:
    """Return a test for each of the entry's reservations that may bar a request."""
    if (reserved := ctx.keyspace.reserved) is None:
        return []
    found: list[Callable[[], bool]] = []
    if reserved.threatened and ctx.write:
        found += _removals(ctx, request)
    for key, push in _used_by(request):
        if key is not None:
            found += (partial(reserved.is_met, each, push) for each in reserved.conditions_on(key, push))
        elif ctx.semantics >= RESERVED_ENDS:
            slots = slots_of_request(request.number, request.slot, request.words)
            found += (
                partial(reserved.is_met, each) for each in reserved.conditions if key_slot(each.key) in slots
            )
    return found


def _removals(ctx: Context, request: ScannedRequest) -> Iterator[Callable[[], bool]]:
    """Yield a test for each stream from which a request may remove an entry that is awaited."""
    reserved = ctx.keyspace.reserved
    assert reserved is not None

    def is_removal(key: bytes, requests: list[list[bytes]]) -> bool:
        return any(transaction_may_remove(requests, each, ctx.semantics) for each in reserved.awaited(key))

    def is_lost(write: write_sets.KeyWrite) -> bool:
        record = None if write.is_new else write.record
        return not all(are_kept(each, record, ctx.now_ms) for each in reserved.awaited(write.key))

    if _is_write_set(request):
        writes = write_sets.writes_of(request.words)
        yield from (partial(is_lost, each) for each in writes if each.key in reserved.threatened)
        return
    commands = [request]
    if request.number == _EXEC and len(request.words) > 1:
        commands = [each for _count, _proto, data in segments_of(request.words) for each in requests_of(data)]
    by_key: dict[bytes, list[list[bytes]]] = {}
    for each in commands:
        for key in keys_of_request(each.number, each.words) or ():
            if key in reserved.threatened:
                by_key.setdefault(key, []).append(each.words)
    yield from (partial(is_removal, key, requests) for key, requests in by_key.items())


def _is_write_set(request: ScannedRequest) -> bool:
    return request.number == _REDRAFT and request.words[1] == write_sets.NAME


def _used_by(request: ScannedRequest) -> Iterator[tuple[bytes | None, Sequence[bytes]]]:
    """Yield each key of a request, or None for a flush, with the command's words if that only pushes."""
    if request.number == _EXEC and len(request.words) > 1:
        yield from zip(watched_keys(request.words), repeat(()))
        for _count, _proto, requests in segments_of(request.words):
            for each in requests_of(requests):
                yield from _used_by(each)
    elif request.number >= 0:
        command = COMMANDS[request.number & (LOOSE - 1)].resolve(request.words)
        yield from zip(observed_keys(command, request.words), repeat(()))
        if command.only_adds and command.accepts(len(request.words)):
            yield request.words[1], request.words
        elif is_flush(request.words):
            yield None, ()


def changes_ownership(request: ScannedRequest) -> bool:
    """Return whether a request is a migration step, which may change the slots that the group serves."""
    return request.number == _REDRAFT and request.words[1] == b"MOVE"
