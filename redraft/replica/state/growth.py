"""Says what a request can add to a disk.  The estimates are coarse and generous.

A write is of one of three kinds:

    removes    It only deletes.  It is never refused for lack of room.
    adds       `maxmemory` would deny it.  A group without room denies it too (`redraft.base.denial`).
    rewrites   Any other, such as EXPIRE and RENAME.  It is refused once the reserve runs low.

A write must also fit the room, and there are three ways in which it can need much:

    It brings data, as SET does.       A node asks `of_requests` before the log, so that clients which retry
                                       can't fill the reserve.
    It moves data, as RENAME does.     The group finds the sizes `before` the command, which can't be undone.
                                       `rewrites` adds up the small amounts of many commands.
    It builds data, as COPY does.      The group measures that `after` the command, and undoes it.  A
                                       transaction can't be undone, and is rehearsed instead (`admission`).

The group takes what a write needs from the room that the leader has recorded in the entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from redraft.accel.scan import LOOSE, key_slot, scan_buffer_args, scan_commands
from redraft.accel.words import split_request
from redraft.base.apply_format import FREE_GROWTH_BYTES, Format
from redraft.base.resp import CommandError
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.errors import DISKS_WITHOUT_ROOM
from redraft.commands.generic import key_commands
from redraft.commands.generic.database_commands import rewritten_sizes, swapdb, visits_of
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, COMMANDS_BY_NAME
from redraft.commands.transaction import segments_of
from redraft.replica.state import group_transactions, rewrites, write_sets
from redraft.replica.state.rehearsal import client_commands, joined_runs
from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.engine.value_record import collection_id, memory_bytes
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.group_votes import GroupVotes

SPACE_PER_BYTE: Final[Format] = 2
"""New data takes this much room until its checkpoint has been written and the old data is gone."""
SMALL_BYTES: Final[Format] = 1 << 20
"""A write that moves or replaces less needs no room of its own, because the reserve covers what is under way.

C executes only such writes, and builds at most FREE_GROWTH_BYTES, so it needs no check.
"""
FORECAST_SHARE: Final[Format] = 128
"""A transaction is rehearsed if it may build more than 1/FORECAST_SHARE of the room.  Smaller ones take their
room only as they are executed, so those that have voted at the same time must fit together."""
_EXEC, _REDRAFT = COMMAND_IDS[b"exec"], COMMAND_IDS[b"redraft"]
_MOVING: Final = frozenset(
    number | flag
    for number, row in enumerate(COMMANDS)
    for flag in (0, LOOSE)
    if row.handler in (*rewrites.RENAMING, swapdb) or number == _REDRAFT
)
"""The commands that write stored data again.  SWAPDB comes inside REDRAFT SLOTS."""
_NO_VOTES: Final = GroupVotes()


# ---- before the log ----


def of_requests(requests: bytes) -> Iterator[int]:
    """Yield the room that each request needs for the data that it brings, or 0 if it brings none."""
    commands, spans = scan_buffer_args(requests)
    begin = at = 0
    for number, argc in zip(commands[::3], commands[2::3], strict=True):
        at += 2 * argc
        end, number = spans[at - 1] + len(b"\r\n"), number & (LOOSE - 1) if number >= 0 else -1  # noqa: PLW2901
        if number in {_EXEC, _REDRAFT} and argc > 3:
            yield _of_internal(split_request(bytes(requests[begin:end])))
        else:
            yield SPACE_PER_BYTE * (end - begin) if number >= 0 and COMMANDS[number].denied_on_oom else 0
        begin = end


def _of_internal(words: list[bytes]) -> int:
    """Look inside a transaction, a PREPARE, a part of an upload, or the writes of a script."""
    inner: Iterable[bytes] = ()
    if words[0] == b"EXEC":
        inner = (requests for _count, _proto, requests in segments_of(words))
    elif words[1] == b"UPLOAD":
        return SPACE_PER_BYTE * (int(words[4]) + len(words[5]))
    elif words[1] == write_sets.NAME and len(words[4]) > SMALL_BYTES:
        size = sum(each.stored_bytes() for each in write_sets.writes_of(words))
        return SPACE_PER_BYTE * size if size > SMALL_BYTES else 0
    elif words[1:3] == [group_transactions.NAME, b"PREPARE"]:
        inner = (b"".join(each.requests) for each in group_transactions.branches_of_step(_NO_VOTES, words))
    return sum(sum(of_requests(requests)) for requests in inner)


# ---- in an entry ----


def admit(ctx: Context, requests: Sequence[bytes], *, is_vote: bool) -> None:
    """Do `before` for a whole transaction.  Each piece may hold several requests."""
    # A block within one group has passed `fitting_part`, because C may execute it without coming here.
    if is_vote and ctx.room_bytes < rewrites.TIGHT_BYTES and ctx.keyspace.budget.buffers_writes:
        size = rewrites.Rewrites(ctx.keyspace).add(client_commands(requests))
        if size > rewrites.BATCH_BYTES_MIN:
            _take(ctx, size, may_refuse=True)
    numbers = (number for data in joined_runs(requests) for number in scan_commands(data)[::3])
    if not (ctx.room_bytes and _MOVING.isdisjoint(numbers)):
        before(ctx, ((row, words) for row, words, _request in client_commands(requests)))


def is_negligible(ctx: Context, built_bytes: float) -> bool:
    """Return whether a transaction that builds at most this much is admitted without a rehearsal."""
    return ctx.room_bytes == UNLIMITED or built_bytes <= max(ctx.room_bytes // FORECAST_SHARE, SMALL_BYTES)


def before(ctx: Context, commands: Iterable[tuple[Command, Sequence[bytes]]]) -> None:
    """Take the room for the data that commands will move, or raise CommandError."""
    if isinstance(ctx.keyspace.engine, OverlayEngine):  # This is a rehearsal, which follows `admit`.
        return
    size = 0
    moved: dict[bytes, int] = {}  # The keys don't show yet what the earlier commands have moved to them.
    for row, words in commands:
        if row.name == b"redraft|slots":
            row, words = COMMANDS_BY_NAME.get(words[3].lower(), row), words[3:]  # noqa: PLW2901
        if row.rewrites and not ctx.room_bytes:
            raise CommandError(DISKS_WITHOUT_ROOM)
        if row.handler is swapdb:
            size += _swapped_bytes(ctx, list(words))
        elif row.handler in rewrites.RENAMING and ctx.keyspace.budget.buffers_writes:
            source, target = words[1:3]
            if row.handler is key_commands.rename or target in moved or not _record(ctx, target):
                moved[target] = max(moved.get(source, 0), _size(ctx, source))
                record = _record(ctx, source)
                keeps_members = record and collection_id(record) and not rewrites.moves_members(row, words)
                size += len(record) if keeps_members else moved[target]
    if size > SMALL_BYTES:
        _take(ctx, size, may_refuse=True)


def after(ctx: Context, row: Command, words: Sequence[bytes], built_bytes: int) -> None:
    """Take the room for what a command has built, or raise CommandError if it is to be undone.

    `built_bytes` is what the data has grown by, which leaves out a value that has replaced another.
    """
    if not (ctx.keyspace.journal or ctx.keyspace.budget.is_final):  # It has written nothing.
        return
    replacing = (spec for spec in row.key_specs if "OW" in spec.flags_of(words))
    replaced = sum(_size(ctx, words[at]) for spec in replacing for at in spec.positions(words) or ())
    if built_bytes > FREE_GROWTH_BYTES or replaced > SMALL_BYTES:
        may_refuse = not (ctx.is_admitted or ctx.keyspace.budget.is_final)
        _take(ctx, max(built_bytes, replaced), may_refuse=may_refuse)


def _take(ctx: Context, size: int, *, may_refuse: bool) -> None:
    if may_refuse and SPACE_PER_BYTE * size > ctx.room_bytes:
        ctx.keyspace.budget.refusal = DISKS_WITHOUT_ROOM  # This ends a rehearsal.
        raise CommandError(DISKS_WITHOUT_ROOM)
    # A room of 0 means that the reserve runs low, which only the leader can know.
    ctx.room_bytes = max(ctx.room_bytes - SPACE_PER_BYTE * size, min(ctx.room_bytes, 1))


def _record(ctx: Context, key: bytes) -> bytes:
    return ctx.keyspace.engine.get(key_slot(key), key) or b""


def _size(ctx: Context, key: bytes) -> int:
    return memory_bytes(record) if (record := _record(ctx, key)) else 0


def _swapped_bytes(ctx: Context, words: list[bytes]) -> int:
    """Return what a SWAPDB rewrites, or 0 if it will refuse to visit that many keys."""
    budget = ctx.keyspace.budget
    if not budget.buffers_writes or visits_of(ctx, words) > budget.steps_left:
        return 0
    return sum(rewritten_sizes(ctx, words))
