"""The MEMORY command, which reports how much memory a key uses.

The reported size is the one that counts toward `maxmemory`: the exact length of names and values, plus an
estimated overhead.  The keyspace keeps it up to date, so MEMORY USAGE does not need to sample.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import DEADLINE_OVERHEAD_BYTES, KEY_OVERHEAD_BYTES
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.reply import NIL, OK, bulk, help_text, integer
from redraft.storage.engine.value_record import EXPIRING, memory_bytes

_NO_DIAGNOSIS: Final = bulk(
    b"Nothing is looked for here: INFO memory has what the node takes, maxmemory what the keys may take."
)
_NO_ALLOCATOR: Final = bulk(b"Stats not supported for the current allocator")

_HELP: Final = help_text(b"MEMORY", (
    b"DOCTOR",
    b"    Where to look.",
    b"MALLOC-STATS",
    b"    Nothing: the allocator tells none.",
    b"PURGE",
    b"    Return unused memory to the operating system.",
    b"USAGE <key> [SAMPLES <count>]",
    b"    The bytes that a key takes, an estimate.",
))  # fmt: skip


def memory(ctx: Context, args: list[bytes]) -> bytes:
    """MEMORY DOCTOR|HELP|MALLOC-STATS|PURGE, MEMORY USAGE key [SAMPLES count]."""
    subcommand = args[1].lower()
    if subcommand == b"usage":
        return _usage(ctx, args)
    if subcommand == b"purge":  # The front end purges.  Only scripts and old log entries bring it here.
        return OK
    return {b"help": _HELP, b"doctor": _NO_DIAGNOSIS, b"malloc-stats": _NO_ALLOCATOR}[subcommand]


def _usage(ctx: Context, args: list[bytes]) -> bytes:
    for _, count in arguments.options(args[3:], b"samples"):
        if arguments.integer(count) < 0:
            raise CommandError(SYNTAX)
    record = ctx.keyspace.find(ctx.slot_of(args[2]), args[2])
    if record is None:
        return NIL[ctx.proto]
    deadline = DEADLINE_OVERHEAD_BYTES if record[0] == EXPIRING else 0
    return integer(KEY_OVERHEAD_BYTES + len(args[2]) + memory_bytes(record) + deadline)
