"""Says what a request can add to a disk.  The estimates are coarse and generous.

A write is of one of three kinds:

    removes    It only deletes.  It is never refused for lack of room.
    adds       `maxmemory` would deny it.  A group without room denies it too (`redraft.base.denial`).
    rewrites   Any other, such as EXPIRE and RENAME.  With `btree`, an overdrawn reserve refuses it.

A write that stores far more than its request, as COPY does, must also fit the room that the leader has
recorded in its entry.  A node asks `of_requests` before the log, so that clients which retry can't fill the
reserve.  It knows no stored sizes then, and the group therefore asks again, in `take_room`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from redraft.accel.scan import LOOSE, key_slot, scan_buffer_args, scan_commands
from redraft.accel.words import split_request
from redraft.base.apply_format import VALUE_BYTES_MAX, Format
from redraft.base.resp import CommandError
from redraft.commands.command import Command, CommandKind
from redraft.commands.context import Context
from redraft.commands.errors import DISKS_WITHOUT_ROOM
from redraft.commands.generic import key_commands
from redraft.commands.generic.database_commands import rewritten_sizes, swapdb, visits_of
from redraft.commands.strings import bitfield
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, COMMANDS_BY_NAME
from redraft.commands.transaction import segments_of
from redraft.replica.state import group_transactions, write_sets
from redraft.replica.state.rehearsal import client_commands, joined_runs
from redraft.storage.engine.value_record import collection_id, memory_bytes
from redraft.storage.keyspace.group_votes import GroupVotes

SPACE_PER_BYTE: Final[Format] = 2
"""New data takes this much room until its checkpoint has been written and the old data is gone."""
SMALL_BYTES: Final[Format] = 1 << 20
"""A write that stores less needs no room of its own, because the reserve covers what is under way.

C executes only such writes, and so needs no check.
"""
_RENAMING: Final = (key_commands.rename, key_commands.renamenx)
_EXEC, _REDRAFT = COMMAND_IDS[b"exec"], COMMAND_IDS[b"redraft"]
_STORING: Final = frozenset(
    number | flag
    for number, row in enumerate(COMMANDS)
    for flag in (0, LOOSE)
    if (row.cost.builds and row.denied_on_oom) or row.handler in (*_RENAMING, swapdb) or number == _REDRAFT
)
"""The commands that may store far more than their requests.  SWAPDB comes inside REDRAFT SLOTS."""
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
        values = (value for each in write_sets.writes_of(words) for value in (each.record, *each.values))
        size = sum(map(len, filter(None, values)))
        return SPACE_PER_BYTE * size if size > SMALL_BYTES else 0
    elif words[1:3] == [group_transactions.NAME, b"PREPARE"]:
        inner = (b"".join(each.requests) for each in group_transactions.branches_of_step(_NO_VOTES, words))
    return sum(sum(of_requests(requests)) for requests in inner)


# ---- in an entry ----


def admit(ctx: Context, requests: Sequence[bytes]) -> None:
    """Do `take_room` for a transaction.  Each piece may hold several requests."""
    numbers = (number for data in joined_runs(requests) for number in scan_commands(data)[::3])
    if not (ctx.room_bytes and _STORING.isdisjoint(numbers)):
        take_room(ctx, ((row, words) for row, words, _request in client_commands(requests)))


def take_room(ctx: Context, commands: Iterable[tuple[Command, Sequence[bytes]]]) -> None:
    """Charge a command or a whole transaction to the entry's room, or raise CommandError."""
    size = 0
    grown: dict[bytes, int] = {}  # The keys don't show yet what the earlier commands have stored.
    for row, words in commands:
        if row.name == b"redraft|slots":
            row, words = COMMANDS_BY_NAME.get(words[3].lower(), row), words[3:]  # noqa: PLW2901
        if row.rewrites and not ctx.room_bytes:
            raise CommandError(DISKS_WITHOUT_ROOM)
        if row.kind is not CommandKind.WRITE:
            continue
        if row.handler is swapdb:
            size += _swapped_bytes(ctx, list(words))
        elif extent := _extent(row, words):
            known = max(grown.get(words[1], 0), _size(ctx, words[1]))
            grown[words[1]] = max(known, extent)
            size += max(extent - known, 0)
        elif keys := _copying_keys(row, words):
            copied = max(_copied_bytes(ctx, row, keys), *(grown.get(key, 0) for key in keys))
            grown |= dict.fromkeys(keys, copied)
            size += copied
    if size > SMALL_BYTES:
        if SPACE_PER_BYTE * size > ctx.room_bytes:
            raise CommandError(DISKS_WITHOUT_ROOM)
        ctx.room_bytes = max(ctx.room_bytes - SPACE_PER_BYTE * size, 1)


def return_room(ctx: Context, row: Command, words: Sequence[bytes], room_before: int) -> None:
    """Keep only the room for what a command has stored, which may be a small part of its sources."""
    if _copying_keys(row, words):
        written = (spec for spec in row.key_specs if "RO" not in spec.flags_of(words))
        size = sum(_size(ctx, words[at]) for spec in written for at in spec.positions(words) or ())
        ctx.room_bytes = max(ctx.room_bytes, room_before - SPACE_PER_BYTE * size)


def _size(ctx: Context, key: bytes) -> int:
    record = ctx.keyspace.engine.get(key_slot(key), key)
    return memory_bytes(record) if record else 0


def _extent(row: Command, words: Sequence[bytes]) -> int:
    """Return the size to which a command such as SETRANGE extends its key, or 0."""
    if not (row.cost.has_offset or row.name == b"bitfield"):
        return 0
    extent = row.cost.estimate(words, 0, None) / (bitfield.COPIES if row.name == b"bitfield" else 1)
    return int(extent) if extent <= VALUE_BYTES_MAX else 0  # A larger one is an error.


def _copying_keys(row: Command, words: Sequence[bytes]) -> list[bytes]:
    """Return a command's keys if it fills one of them from the others."""
    if not (row.handler in _RENAMING or (row.cost.builds and row.denied_on_oom and len(row.key_specs) > 1)):
        return []
    keys = [words[at] for at in row.key_positions(words)]
    return keys if len(keys) > 1 else []


def _copied_bytes(ctx: Context, row: Command, keys: list[bytes]) -> int:
    if row.handler not in _RENAMING:
        return sum(_size(ctx, key) for key in keys)
    record = ctx.keyspace.engine.get(slot := key_slot(keys[0]), keys[0])
    if not (record and ctx.keyspace.budget.buffers_writes):
        return 0
    return memory_bytes(record) if collection_id(record) and slot != key_slot(keys[1]) else len(record)


def _swapped_bytes(ctx: Context, words: list[bytes]) -> int:
    """Return what a SWAPDB rewrites, or 0 if it will refuse to visit that many keys."""
    budget = ctx.keyspace.budget
    if not budget.buffers_writes or visits_of(ctx, words) > budget.steps_left:
        return 0
    return sum(rewritten_sizes(ctx, words))
