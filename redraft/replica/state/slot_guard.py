"""Refuses requests for slots that the group does not serve.

Only the group's own state, at the point of execution, says which slots it serves.  A slot is not served if it
belongs to another group or is frozen by a migration.  Keys that a transaction over several groups has locked
are not served either, nor those that are reserved for blocked clients.
`execute_batch` executes requests as long as they are certainly served.  It sends the rest here if there are
such slots and the rest has a request for one, or one for which the native scan reports no single slot; or if
the rest has a step that may lock slots.

Invariants: a request is executed completely or refused completely, and a refused request has no effect.
After the first refused request of a connection (a run) the rest of that connection's requests in the batch
are refused too, so that the node can send them again in order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from redraft.accel.scan import LOOSE, scan_args
from redraft.commands.blocking.reserved_keys import PRIORITY, observed_keys
from redraft.commands.context import Context
from redraft.commands.reply import REFUSED
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import segments_of, watched_keys
from redraft.replica.state import group_transactions
from redraft.replica.state.request_slots import keys_of_request, slots_of_request

Runs = Sequence[tuple[int, int]]
Execute = Callable[[Context, bytes, Runs], list[bytes]]
"""Executes requests whose slots are all served: `execute_served`."""
ExecuteStep = Callable[[Context, list[bytes]], bytes]
"""Executes a step of a transaction over several groups."""

_EXEC, _REDRAFT = COMMAND_IDS[b"exec"], COMMAND_IDS[b"redraft"]
_CRLF_BYTES: Final = 2


class ScannedRequest:
    """One request of a batch; `end` is the offset after its last byte."""

    __slots__ = ("end", "number", "slot", "words")

    def __init__(self, number: int, slot: int, end: int, words: list[bytes]) -> None:
        self.number = number
        self.slot = slot
        self.end = end
        self.words = words


def requests_of(data: bytes) -> Iterator[ScannedRequest]:
    """Yield the requests of a batch."""
    commands, spans = scan_args(data)
    at = 0
    for number, slot, argc in zip(commands[0::3], commands[1::3], commands[2::3], strict=True):
        following = at + 2 * argc
        words = [data[spans[i] : spans[i + 1]] for i in range(at, following, 2)]
        at = following
        yield ScannedRequest(number, slot, spans[at - 1] + _CRLF_BYTES, words)


def execute_guarded(
    ctx: Context, data: bytes, runs: Runs, execute: Execute, execute_step: ExecuteStep
) -> list[bytes]:
    """Execute the requests of a batch that are served, refuse the others; reply like `execute_batch`."""
    replies: list[bytes] = []
    pending: list[tuple[int, int]] = []
    begin = end = 0

    def execute_pending() -> bool:
        """Return whether more requests may be executed: replies are left for them."""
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
        refusing, priority_left = False, 0
        for number, slot, argc in islice(requests, count):
            first, at, priority_left = at, at + 2 * argc, priority_left - 1
            if slot >= 0 and not refusing and slot not in (keyspace.guarded or ()):  # as most are
                end = spans[at - 1] + _CRLF_BYTES
                pending.append((1, proto))
                continue
            words = [data[spans[i] : spans[i + 1]] for i in range(first, at, 2)]
            request = ScannedRequest(number, slot, spans[at - 1] + _CRLF_BYTES, words)
            if ctx.write and request.number == _REDRAFT and request.words[1] == group_transactions.NAME:
                if not execute_pending():  # earlier requests see the locks as before the step
                    return replies
                ctx.has_priority = priority_left >= 0
                replies.append(REFUSED if refusing else execute_step(ctx, words))
                refusing = replies[-1] == REFUSED
                begin = end = request.end
                continue
            if number == _REDRAFT and words[1] == PRIORITY:
                priority_left = int(words[2])
            is_step = changes_ownership(request)
            reserved = _reserved_among(ctx, request) if priority_left < 0 and not refusing else ()
            if (
                is_step or reserved
            ) and not execute_pending():  # it depends on earlier requests, or they on it
                return replies
            refusing = refusing or _is_refused(ctx, request) or keyspace.is_reserved(reserved)
            if refusing:
                if not execute_pending():
                    return replies
                replies.append(REFUSED)
                begin = end = request.end
                continue
            end = request.end
            pending.append((1, proto))
            if is_step and not execute_pending():
                return replies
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


def _reserved_among(ctx: Context, request: ScannedRequest) -> list[bytes]:
    """Return the keys in which a request could see an element for which a client waits."""
    reserved = ctx.keyspace.reserved
    return [] if reserved is None else [key for key in _observed_by(request) if key in reserved]


def _observed_by(request: ScannedRequest) -> Iterator[bytes]:
    if request.number == _EXEC and len(request.words) > 1:
        yield from watched_keys(request.words)
        for _count, _proto, requests in segments_of(request.words):
            for each in requests_of(requests):
                yield from _observed_by(each)
    elif request.number >= 0:
        command = COMMANDS[request.number & (LOOSE - 1)].resolve(request.words)
        yield from observed_keys(command, request.words)


def changes_ownership(request: ScannedRequest) -> bool:
    """Whether a request may change which slots are served."""
    return request.number == _REDRAFT and request.words[1] == b"MOVE"
