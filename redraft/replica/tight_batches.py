"""Cuts a request batch that would rewrite more than a tight disk has room for (`state.rewrites`)."""

from __future__ import annotations

from typing import Final

from redraft.accel.scan import LOOSE, scan_commands
from redraft.base.long_reply import Reply
from redraft.base.resp import error
from redraft.commands.context import Context
from redraft.commands.errors import DISKS_WITHOUT_ROOM, exec_aborted
from redraft.commands.reply import REFUSED
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import segments_of
from redraft.replica.request import postpone_rest
from redraft.replica.request_batch import RequestBatch
from redraft.replica.state.rehearsal import client_commands
from redraft.replica.state.rewrites import BATCH_BYTES_MIN, Rewrites
from redraft.replica.state.slot_guard import requests_of

_EXEC: Final = COMMAND_IDS[b"exec"]


def fitting_part(ctx: Context, batch: RequestBatch) -> RequestBatch:
    """Return the batch if it fits the room, or else a batch of those first requests that do."""
    rewrites, bytes_max = Rewrites(ctx.keyspace), max(ctx.room_bytes // 2, BATCH_BYTES_MIN)
    end = 0
    for count, request in enumerate(requests_of(batch.commands)):
        words = request.words
        if request.number == _EXEC and len(words) > 3:
            rewrites.add(client_commands([segment[2] for segment in segments_of(words)]))
        elif request.number >= 0 and (row := COMMANDS[request.number & (LOOSE - 1)]).accepts(len(words)):
            rewrites.add([(row, words, None)])
        if rewrites.bytes > bytes_max:
            return batch.first(count, end)
        end = request.end
    return batch


def refuse_first(batch: RequestBatch) -> list[Reply]:
    """Return the replies to a batch whose first request doesn't fit."""
    is_block = scan_commands(batch.commands)[0] == _EXEC
    refusal = exec_aborted(DISKS_WITHOUT_ROOM) if is_block else DISKS_WITHOUT_ROOM
    return postpone_rest([error(refusal)], batch.marks)


def extended(replies: list[Reply], part: RequestBatch, whole: RequestBatch) -> list[Reply]:
    """Return the replies to a whole batch, of which only a part was executed."""
    if replies[-1] == REFUSED:  # A refusal extends to the connection's later commands.
        last = len(part.marks) - 1
        replies += [REFUSED] * (whole.marks[last][0] - part.marks[last][0])
    return postpone_rest(replies, whole.marks)
