"""The OBJECT command, which reports how Redis would store a value.

redraft stores values differently, but clients and their tests rely on Redis's answers.  Access statistics are
not replicated, so nodes keep OBJECT IDLETIME and OBJECT FREQ out of the log.  In entries written by older
releases, the idle time is 0.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import Format
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.context import Context
from redraft.commands.gates import OBJECT_USAGE_HELP, REDIS_8_OBJECT
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.lists.elements import fits_listpack
from redraft.commands.reply import NIL, ONE, bulk, help_text, integer
from redraft.storage.engine.value_record import (
    LIST,
    STRINGS,
    body_of,
    payload,
    type_of,
)

_SHARED_INTEGERS: Final[Format] = 10000
_SHARED_REFERENCES: Final[Format] = 2**31 - 1

_ADJUST: Final = (
    b" Please note that when switching between policies at runtime LRU and LFU data will take some time to "
    b"adjust."
)
_OLD_HELP: Final = help_text(b"OBJECT", (
    b"ENCODING <key>",
    b"    How Redis would store the key's value.",
    b"FREQ <key>",
    b"    How often the key is used: not recorded.",
    b"IDLETIME <key>",
    b"    Seconds since the key was used: not recorded, 0.",
    b"REFCOUNT <key>",
    b"    The number of references Redis would have to the value.",
))  # fmt: skip
_HELP: Final = _OLD_HELP.replace(b": not recorded, 0", b"").replace(b": not recorded", b"")


def object_(ctx: Context, args: list[bytes]) -> bytes:
    """OBJECT ENCODING|FREQ|IDLETIME|REFCOUNT key, OBJECT HELP."""
    subcommand = args[1].lower()
    if subcommand == b"help":
        return _HELP if ctx.semantics >= OBJECT_USAGE_HELP else _OLD_HELP
    record = ctx.keyspace.find(ctx.slot_of(args[2]), args[2])
    if record is None:
        return NIL[ctx.proto]
    body = body_of(record)
    if subcommand == b"encoding":
        is_list = type_of(record) == LIST and ctx.semantics >= REDIS_8_OBJECT
        is_small_list = is_list and fits_listpack(record, ctx.keyspace.settings)
        return bulk(b"listpack" if is_small_list else data_type_of(body).encoding(body))
    if subcommand == b"idletime":
        seconds = ctx.usage.idle_seconds(args[2]) if ctx.usage is not None else 0
        if seconds is None:
            raise CommandError(b"ERR An LFU maxmemory policy is selected, idle time not tracked." + _ADJUST)
        return integer(seconds)
    if subcommand == b"refcount":
        if body[0] not in STRINGS or ctx.semantics >= REDIS_8_OBJECT:  # Redis 8 shares no values.
            return ONE
        number = parse_integer(payload(body)) if data_type_of(body).encoding(body) == b"int" else None
        shared = number is not None and 0 <= number < _SHARED_INTEGERS
        return integer(_SHARED_REFERENCES) if shared else ONE
    if ctx.usage is not None and (frequency := ctx.usage.frequency(args[2])) is not None:
        return integer(frequency)
    raise CommandError(
        b"ERR An LFU maxmemory policy is not selected, access frequency not tracked." + _ADJUST
    )
