"""The internal REDRAFT subcommands that nodes send to groups.

Clients can't reach them, because a node executes a client's REDRAFT commands itself.  They are not in the
command table, so COMMAND doesn't list them and MULTI doesn't queue them.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from redraft.commands import semantics
from redraft.commands.blocking import pop_runs, reserved_keys
from redraft.commands.command import Command, make_command
from redraft.commands.context import Context
from redraft.commands.costs import PLAIN
from redraft.commands.generic import keyspace_commands
from redraft.commands.reply import OK
from redraft.commands.strings import uploads
from redraft.replica.state import change_streams, stored_reads, write_sets
from redraft.replica.state.migration import migration_commands

_internal = partial(make_command, cost=PLAIN, group="server", since="7.0.0")
_marker = partial(_internal, handler=lambda _ctx, _words: OK)
"""Makes a command that only tells `redraft.replica.state.slot_guard` how to treat the following ones."""


def _migrate(ctx: Context, words: list[bytes]) -> bytes:
    reply = migration_commands.migrate(ctx, words)
    change_streams.follow_rules(ctx.keyspace)  # Accepted slots may bring newer rules.
    return reply


INTERNAL: Final[dict[bytes, Command]] = {
    b"MOVE": _internal(
        "redraft|move",
        -4,
        "readonly",
        summary="A step of a slot migration",
        handler=_migrate,
    ),
    b"UPLOAD": _internal(
        "redraft|upload",
        6,
        "write denyoom",
        summary="A part of a long argument",
        handler=uploads.upload,
    ),
    b"UPLOADED": _internal(
        "redraft|uploaded",
        -4,
        "write",
        summary="A command with long arguments, which were uploaded before",
    ),
    b"TRANSACTION": _internal(
        "redraft|transaction",
        4,
        "write",
        semantics=semantics.RELEASE_0_2,
        summary="A step of a transaction over several groups",
    ),
    b"LOOKUP": _internal(
        "redraft|lookup",
        5,
        "readonly",
        summary="The keys that one group has of reads over several groups",
    ),
    stored_reads.NAME: _internal(
        "redraft|fetch",
        4,
        "readonly",
        summary="Records and members that a script reads",
        handler=stored_reads.fetch,
    ),
    write_sets.NAME: _internal(
        "redraft|writeset",
        -5,
        "write",
        semantics=semantics.RELEASE_0_2,
        summary="What scripts have written",
    ),
    reserved_keys.PRIORITY: _marker(
        "redraft|overtake",
        4,
        "readonly",
        semantics=semantics.RELEASE_0_2,
        summary="Lets the next requests use keys that are reserved for blocked clients",
    ),
    pop_runs.NAME: _marker(
        "redraft|pops",
        4,
        "readonly",
        summary="Ends a run of requests at a blocking pop that finds nothing",
    ),
    change_streams.NAME: _internal(
        "redraft|outbox",
        5,
        "readonly",
        semantics=semantics.RELEASE_0_7,
        summary="A step of the recording or delivery of changes",
    ),
    b"SLOTS": _internal(
        "redraft|slots",
        -4,
        "readonly",
        summary="A command on the whole keyspace, restricted to some slots",
        handler=keyspace_commands.slots,
    ),
}
"""Maps the uppercase word after REDRAFT to the internal command.

A command that may run either as a read or from the log is flagged `readonly`, and its handler checks that a
read changes nothing.
"""
