"""A data type for a test: a tally of names, which has members and is dumped as a module's value."""

from __future__ import annotations

from redraft.commands.collections.collection import Collection
from redraft.commands.command import make_command
from redraft.commands.context import Context
from redraft.commands.data_type import DataType, StoreValue
from redraft.commands.rdb.module_value import ModuleReader, module_type, module_value
from redraft.commands.rdb.payload import PayloadReader
from redraft.commands.reply import bulk_array, integer
from redraft.commands.semantics import NEWEST

TALLY = ord("y")
RDB_TYPE = module_type(b"toy-tally", 1)


def _save(tally: Collection, names: list[bytes]) -> int:
    for name in names:
        tally.put(name, b"")
    tally.save()
    return tally.size


def _names(ctx: Context, key: bytes) -> list[bytes]:
    tally = Collection.find(ctx, key, TALLY)
    return [name for name, _ in tally.members.range()] if tally is not None else []


def _dump(ctx: Context, key: bytes) -> bytes:
    names = _names(ctx, key)
    return module_value(RDB_TYPE, len(names), *names)


def _parse(_type: int, reader: PayloadReader) -> StoreValue:
    fields = ModuleReader(reader)
    names = [fields.string() for _ in range(fields.unsigned())]
    fields.end()
    return lambda ctx, key: _save(Collection.new(ctx, key, TALLY), names)


_COMMANDS = (
    make_command(
        "tally.add", -3, "write denyoom", (1, 1, 1), group="tally", since="9.0.0", summary="Adds names",
        handler=lambda ctx, args: integer(_save(Collection.open_(ctx, args[1], TALLY), args[2:])),
    ),
    make_command(
        "tally.get", 2, "readonly", (1, 1, 1), group="tally", since="9.0.0", summary="Returns the names",
        handler=lambda ctx, args: bulk_array(_names(ctx, args[1])),
    ),
)  # fmt: skip

TALLIES = DataType(
    name=b"tally", title="Tallies", letters=(TALLY,), commands=_COMMANDS, encoding=lambda _body: b"sticks",
    event_class="d", events=b"tally.add", semantics=NEWEST,
    dump=_dump, parse=_parse, rdb_types=(RDB_TYPE,),
)  # fmt: skip
