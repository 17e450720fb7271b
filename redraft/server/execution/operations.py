"""Describes the operations of a pipeline: its commands, script calls and MULTI blocks."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from operator import attrgetter
from typing import Final

from msgspec import Struct

from redraft.accel.multiplexer import JOINED, SCRIPTS
from redraft.accel.scan import KIND_WRITE, LOOSE, scan_commands
from redraft.accel.words import split_request
from redraft.base.long_reply import Reply
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, ids_of, reads_usage
from redraft.replica.state.request_slots import slots_of_request
from redraft.server.execution.script_calls import CALLS
from redraft.server.sessions.multi import EXEC, ScannedCommand
from redraft.transactions.requests.folded_transactions import split_requests
from redraft.transactions.requests.plan import MIXABLE, SHARED_READS

MESSAGES: Final = ids_of(lambda row: bool(row.channels) and row.may_replicate)
"""The commands that publish a message."""
SPUBLISH: Final = COMMAND_IDS[b"spublish"]
"""On a cluster port, this command may be redirected, and so shares no batch."""
TIME: Final = COMMAND_IDS[b"time"]
STATELESS: Final = frozenset((TIME, COMMAND_IDS[b"ping"], COMMAND_IDS[b"echo"]))
"""The local commands that change nothing.  The node adds their replies to that of their block."""
BATCHED_IN_BLOCKS: Final = (
    ids_of(lambda row: row.kind is not CommandKind.LOCAL and bool(row.key_specs))
    | ids_of(lambda row: row.group == "stream")
    | CALLS
    | MESSAGES
    | STATELESS
)
"""The commands with which a MULTI block may share a batch.  The others need the node or all keys."""
BATCHED: Final = BATCHED_IN_BLOCKS | ids_of(lambda row: any(each.key_specs for each in row.subcommands))
"""The commands that may share a workspace with their neighbors in a pipeline."""
DIVIDED: Final = ids_of(lambda row: row.name in MIXABLE)
"""The commands that may share a divided transaction with their neighbors in a pipeline."""
LOOKED_UP: Final = ids_of(lambda row: row.name in SHARED_READS)
"""The commands that the groups can execute together in a pipeline without writes."""
_NUMBER, _REQUEST = attrgetter("number"), attrgetter("request")
_BY_KEY: Final = ids_of(lambda row: row.divides_by_key)
_WRITES: Final = ids_of(lambda row: row.kind is CommandKind.WRITE)
_SHOWING_TIME: Final = CALLS | {TIME}


class Moment(IntEnum):
    """When a command reads the clock: before the groups execute its pipeline, meanwhile, or afterward."""

    BEFORE = 0
    DURING = 1
    AFTER = 2


def moments_of(block: Sequence[ScannedCommand]) -> list[Moment]:
    """Return when the TIME commands and scripts of a block in a batch read the clock, in order.

    With a script, or a TIME between commands for groups, the block runs as a job, and so does every TIME.
    """
    if _SHOWING_TIME.isdisjoint(map(_NUMBER, block)):
        return []
    remote = [at for at, each in enumerate(block) if each.group] or [len(block)]
    showing = [at for at, each in enumerate(block) if each.number in _SHOWING_TIME]
    moments = [Moment((at >= remote[0]) + (at > remote[-1])) for at in showing]
    return [Moment.DURING] if Moment.DURING in moments else moments


class Operation(Struct, gc=False):
    """A command, a script call or a MULTI block, which has passed all checks and is executed atomically."""

    group: int
    """The group of all its keys, JOINED for several, SCRIPTS if it calls a script, or LOCAL for a message."""
    request: bytes
    """What its groups execute.  A block is folded into one EXEC, without its messages."""
    writes: bool
    numbers: Sequence[int]
    """The index of each of its commands in the command table, or just EXEC if no batch could take it."""
    block: Sequence[bytes] = ()
    """The commands between MULTI and EXEC, except for those in `aside`."""
    database: int = 0
    """The database in which its scripts begin.  A later SELECT may already have changed the connection's."""
    checked: Sequence[ScannedCommand] = ()
    """Its commands as the planner has checked them against the user's permissions."""
    aside: Sequence[int] = ()
    """The positions in `checked` of the STATELESS commands that the node answers."""
    reply: Reply | None = None

    @property
    def commands(self) -> Sequence[bytes]:
        return self.block or (self.request,)

    @property
    def is_publishing_block(self) -> bool:
        return bool(self.block) and not MESSAGES.isdisjoint(self.numbers)

    @property
    def weight(self) -> int:
        """The number of its commands, where one such as MGET counts once for each key."""
        return len(self.numbers) if _BY_KEY.isdisjoint(self.numbers) else len(keys_of(self))


def operation_of(command: ScannedCommand) -> Operation:
    """Describe a command or an EXEC that the planner has routed."""
    block, aside = command.block, []
    if not STATELESS.isdisjoint(map(_NUMBER, block)):
        job_shows_time = command.group == SCRIPTS and Moment.DURING in moments_of(block)
        answered = STATELESS - {TIME} if job_shows_time else STATELESS
        aside = [at for at, each in enumerate(block) if each.number in answered]
        block = [each for each in block if each.number not in answered]
    numbers = list(map(_NUMBER, block)) or [command.number]
    row = COMMANDS[command.number]
    row = row.resolve(split_request(command.request)) if row.subcommands else row
    if row.subcommands or not row.accepts(command.argc) or reads_usage(command.number, command.request):
        numbers = [EXEC]  # Only a group can reply to it.
    requests, checked = list(map(_REQUEST, block)), command.block or (command,)
    writes = command.kind == KIND_WRITE
    return Operation(
        command.group, command.request, writes, numbers, requests, command.database, checked, aside
    )


def operations_in(data: bytes, slot_map: Sequence[int]) -> list[Operation]:
    """Describe the commands and folded blocks of a request over several groups."""
    operations = []
    for request in split_requests(data):
        (number, slot, _argc), words = scan_commands(request), split_request(request)
        group, *others = set(map(slot_map.__getitem__, slots_of_request(number, slot, words)))
        is_block = number & (LOOSE - 1) == EXEC
        numbers = [each & (LOOSE - 1) for each in (scan_commands(words[-1])[::3] if is_block else (number,))]
        block = split_requests(words[-1]) if is_block else ()
        group = group if group and not others else JOINED
        operations.append(Operation(group, request, not _WRITES.isdisjoint(numbers), numbers, block))
    return operations


def keys_of(operation: Operation) -> list[bytes]:
    """Return the keys that an operation names."""
    keys: list[bytes] = []
    for number, request in zip(operation.numbers, operation.commands, strict=True):
        row, words = COMMANDS[number], split_request(request)
        if number not in MESSAGES and row.accepts(len(words)):
            keys += map(words.__getitem__, row.key_positions(words))
    return keys
