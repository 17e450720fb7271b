"""The JSON data type and its rows of the command table."""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands.command import Command, make_command
from redraft.commands.data_type import DataType
from redraft.commands.json import (
    array_commands,
    get_commands,
    number_commands,
    payload,
    read_commands,
    standby_edits,
    write_commands,
)
from redraft.commands.json.document import JSON, PACKED_JSON, check_lengths
from redraft.commands.json.matches import COST, SET_COST, WRITE_COST, MeteredHandler, metered
from redraft.commands.json.replica_edits import changed_part
from redraft.commands.semantics import RELEASE_0_3

_BY_PATH = "O(N) where N is the size of the values that the path visits"


def _row(name: str, arity: int, *, run: MeteredHandler, only_removes: bool = False, **fields: Any) -> Command:
    handler = metered(run, only_removes=only_removes)
    return make_command(name, arity, group="json", semantics=RELEASE_0_3, handler=handler, **fields)


_json = partial(_row, complexity=_BY_PATH, since="1.0.0", cost=COST, check_lengths=check_lengths)
_read = partial(_json, flags="readonly", keys=(1, 1, 1), key_flags="RO access")
_write = partial(_json, flags="write", keys=(1, 1, 1), key_flags="RW access update", rewrite=changed_part)
_grow = partial(_write, flags="write denyoom", cost=WRITE_COST)

_DEBUG = (
    _json(
        "json.debug|help", 2, flags="loading stale", summary="Lists the JSON.DEBUG subcommands",
        complexity="O(1)", run=read_commands.debug_help,
    ),
    _read(
        "json.debug|memory", -3, keys=(2, 2, 1),
        summary="Estimates the size of JSON values in bytes", usage="key [path]",
        run=read_commands.debug_memory,
    ),
)  # fmt: skip

_COMMANDS = (
    _grow(
        "json.set", -4, key_flags="RW update", summary="Sets JSON values, or creates a document",
        usage="key path value [NX | XX] [FPHA type]", run=write_commands.set_, cost=SET_COST,
    ),
    _grow(
        "json.mset", -4, keys=(1, -1, 3), key_flags="RW update", since="2.6.0",
        summary="Sets JSON values in several documents atomically",
        usage="<key path value> [key path value ...]", run=write_commands.mset, rewrite=None,
    ),
    _grow(
        "json.merge", -4, key_flags="RW update", since="2.6.0",
        summary="Applies a merge patch to JSON values", usage="key path value", run=write_commands.merge,
    ),
    _read(
        "json.get", -2, summary="Returns JSON values as text",
        usage="key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path [path ...]]",
        run=get_commands.get,
    ),
    _read(
        "json.mget", -3, keys=(1, -2, 1), summary="Returns the JSON values at a path in several documents",
        usage="key [key ...] path", run=get_commands.mget,
    ),
    _write(
        "json.del", -2, key_flags="RW delete", summary="Deletes JSON values", usage="key [path]",
        run=write_commands.delete, only_removes=True,
    ),
    _write(
        "json.forget", -2, key_flags="RW delete", summary="Deletes JSON values, like JSON.DEL",
        usage="key [path]", run=write_commands.delete, event=b"json.del", only_removes=True,
    ),
    _write(
        "json.clear", -2, key_flags="RW delete", since="2.0.0",
        summary="Empties JSON objects and arrays, and sets numbers to 0", usage="key [path]",
        run=write_commands.clear, only_removes=True,
    ),
    _read(
        "json.type", -2, summary="Returns the types of JSON values", usage="key [path]",
        run=read_commands.type_,
    ),
    _write(
        "json.numincrby", 4, summary="Increments JSON numbers", usage="key path number",
        run=number_commands.numincrby, rewrites=True,
    ),
    _write(
        "json.nummultby", 4, summary="Multiplies JSON numbers", usage="key path number",
        run=number_commands.nummultby, rewrites=True,
    ),
    _write(
        "json.numpowby", 4, summary="Raises JSON numbers to a power", usage="key path number",
        run=number_commands.numpowby, rewrites=True,
    ),
    _write(
        "json.toggle", 3, since="2.0.0", summary="Negates JSON booleans", usage="key path",
        run=write_commands.toggle, rewrites=True,
    ),
    _grow(
        "json.strappend", -3, summary="Appends to JSON strings", usage="key [path] value",
        run=write_commands.strappend,
    ),
    _read(
        "json.strlen", -2, summary="Returns the lengths of JSON strings in bytes", usage="key [path]",
        run=read_commands.strlen,
    ),
    _grow(
        "json.arrappend", -4, summary="Appends values to JSON arrays", usage="key path value [value ...]",
        run=array_commands.arrappend,
    ),
    _grow(
        "json.arrinsert", -5, summary="Inserts values into JSON arrays",
        usage="key path index value [value ...]", run=array_commands.arrinsert,
    ),
    _read(
        "json.arrindex", -4, summary="Returns the first index of a value in JSON arrays",
        usage="key path value [start [stop]]", run=read_commands.arrindex,
    ),
    _read(
        "json.arrlen", -2, summary="Returns the lengths of JSON arrays", usage="key [path]",
        run=read_commands.arrlen,
    ),
    _write(
        "json.arrpop", -2, key_flags="RW access delete", usage="key [FORMAT format] [path [index]]",
        summary="Removes and returns an element of JSON arrays", run=array_commands.arrpop,
        returns_values=True,
    ),
    _write(
        "json.arrtrim", 5, key_flags="RW delete", summary="Trims JSON arrays to a range",
        usage="key path start stop", run=array_commands.arrtrim, only_removes=True,
    ),
    _read(
        "json.objkeys", -2, summary="Returns the keys of JSON objects", usage="key [path]",
        run=read_commands.objkeys,
    ),
    _read(
        "json.objlen", -2, summary="Returns the number of keys in JSON objects", usage="key [path]",
        run=read_commands.objlen,
    ),
    _read(
        "json.resp", -2, summary="Returns JSON values as nested replies", usage="key [path]",
        run=read_commands.resp,
    ),
    _json(
        "json.debug", -2, summary="Inspects JSON values", complexity="Depends on the subcommand",
        subcommands=_DEBUG, run=read_commands.debug_help,
    ),
)  # fmt: skip

JSON_DOCUMENTS = DataType(
    name=payload.NAME, title="JSON", letters=(JSON, PACKED_JSON), commands=_COMMANDS,
    encoding=lambda _body: b"raw", semantics=RELEASE_0_3, event_class="d",
    events=b" ".join(row.name for row in _COMMANDS if "write" in row.flags and row.event is None),
    dump=payload.write, parse=payload.read, rdb_types=payload.TYPES, comparable=payload.comparable,
    edits=standby_edits.edits,
)  # fmt: skip
