"""COMMAND: describes the command table to clients.

All replies are derived from `redraft.commands.table`, and nothing here depends on a particular command.
"""

from __future__ import annotations

from collections.abc import Sequence

from redraft.accel.glob import compile_pattern
from redraft.base.resp import CommandError
from redraft.commands.command import Command
from redraft.commands.errors import SYNTAX
from redraft.commands.key_specs import KeynumSpec, KeySpec, KeywordSpec, RangeSpec
from redraft.commands.table import usage_syntax
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME, ROWS
from redraft.commands.table.claims import MODULES
from redraft.server.protocol.resp_encoder import Members, Status, Value
from redraft.server.sessions.handler import Handler
from redraft.server.sessions.session import Session


def _row(command: Command) -> Value:
    """Return a command as COMMAND INFO shows it."""
    first, last, step = command.keys
    return [
        command.name,
        command.arity,
        Members(Status(flag) for flag in command.flags),
        first,
        last,
        step,
        Members(Status(f"@{category}") for category in command.categories),
        Members(command.tips),
        Members(_key_specifications(command)),
        [_row(subcommand) for subcommand in command.subcommands],
    ]


def _key_specifications(command: Command) -> list[Value]:
    return [
        {"flags": Members(Status(flag) for flag in spec.flags), **_specification(spec)}
        for spec in command.key_specs
    ]


def _specification(spec: KeySpec) -> dict[str, Value]:
    match spec:
        case RangeSpec(first=first, last=last, step=step):
            begin = _typed("index", index=first)
            find = _typed("range", lastkey=last - first if last >= 0 else last, keystep=step, limit=0)
        case KeynumSpec(at=at, step=step):
            begin = _typed("index", index=at)
            find = _typed("keynum", keynumidx=0, firstkey=1, keystep=step)
        case KeywordSpec(word=word, start=start, share=share):
            begin = _typed("keyword", keyword=word, startfrom=start)
            limit = share if share > 1 else 0
            find = _typed("range", lastkey=-1 if share else 0, keystep=1, limit=limit)
        case _:
            begin = find = _typed("unknown")
    return {"begin_search": begin, "find_keys": find}


def _typed(kind: str, **spec: Value) -> Value:
    typed: dict[str, Value] = {"type": kind, "spec": spec}
    return typed


def _documentation(command: Command) -> dict[str, Value]:
    docs: dict[str, Value] = {
        "summary": command.summary,
        "since": command.since,
        "group": command.group,
        "complexity": command.complexity,
    }
    if command.usage:
        docs["arguments"] = arguments_of(command.usage, has_key=bool(command.key_specs))
    if command.subcommands:
        docs["subcommands"] = {each.name.decode(): _documentation(each) for each in command.subcommands}
    return docs


def arguments_of(usage: str, *, has_key: bool) -> list[Value]:
    """Convert a usage line to COMMAND DOCS arguments.  Without `has_key`, `key` is typed as a string."""
    return [_shown(argument, has_key=has_key) for argument in usage_syntax.arguments_of(usage)]


def _shown(argument: usage_syntax.Argument, *, has_key: bool) -> dict[str, Value]:
    kind = argument.type if argument.type != "key" or has_key else "string"
    shown: dict[str, Value] = {"name": argument.name, "type": kind}
    if kind == "key":
        shown["key_spec_index"] = 0
    if argument.token:
        shown["token"] = argument.token
    flags = [Status(flag) for flag in ("optional", "multiple") if getattr(argument, flag)]
    if flags:
        shown["flags"] = flags
    if argument.parts:
        shown["arguments"] = [_shown(part, has_key=has_key) for part in argument.parts]
    return shown


def everything(_connection: Session, _args: list[bytes]) -> Value:
    """Describe all commands, for COMMAND without a subcommand."""
    return [_row(command) for command in COMMANDS]


def _count(_connection: Session, _args: list[bytes]) -> Value:
    return len(COMMANDS)


def _info(connection: Session, args: list[bytes]) -> Value:
    if len(args) == 2:
        return everything(connection, args)
    return [None if (command := ROWS.get(name.lower())) is None else _row(command) for name in args[2:]]


def _docs(_connection: Session, args: list[bytes]) -> Value:
    found = [command for name in args[2:] if (command := ROWS.get(name.lower())) is not None]
    chosen = found if len(args) > 2 else list(COMMANDS)
    return {command.name.decode(): _documentation(command) for command in chosen}


def _list(_connection: Session, args: list[bytes]) -> Value:
    if len(args) == 2:
        return Members(command.name for command in ROWS.values())
    if len(args) != 5 or args[2].lower() != b"filterby":
        raise CommandError(SYNTAX)
    value = args[4].lower()
    match args[3].lower():
        case b"module":
            return [name for each in MODULES if each.name.lower().encode() == value for name in each.commands]
        case b"aclcat":
            wanted = value.decode("ascii", "replace")
            return [command.name for command in ROWS.values() if wanted in command.categories]
        case b"pattern":
            return [command.name for command in ROWS.values() if compile_pattern(value).match(command.name)]
    raise CommandError(SYNTAX)


def _keys_of(args: list[bytes]) -> list[tuple[KeySpec, Sequence[int]]]:
    """Return a request's key positions for each of its key specifications.  May raise CommandError."""
    command = COMMANDS_BY_NAME.get(args[0].lower())
    if command is None:
        raise CommandError("ERR Invalid command specified")
    command = command.resolve(args)
    # `not_key` marks a sharded channel.
    specs = [spec for spec in command.key_specs if "not_key" not in spec.flags]
    if not specs:
        raise CommandError("ERR The command has no key arguments")
    if not command.accepts(len(args)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    found = [(spec, spec.positions(args)) for spec in specs]
    valid = [(spec, positions) for spec, positions in found if positions is not None]
    if "no_mandatory_keys" not in command.flags and (len(valid) < len(found) or not any(p for _, p in valid)):
        raise CommandError("ERR Invalid arguments specified for command")
    return valid


def _getkeys(_connection: Session, args: list[bytes]) -> Value:
    return [args[2 + at] for _, positions in _keys_of(args[2:]) for at in positions]


def _getkeysandflags(_connection: Session, args: list[bytes]) -> Value:
    return [
        [args[2 + at], Members(Status(flag) for flag in spec.flags_of(args[2:]))]
        for spec, positions in _keys_of(args[2:])
        for at in positions
    ]


SUBCOMMANDS: dict[bytes, Handler] = {
    b"count": _count,
    b"docs": _docs,
    b"getkeys": _getkeys,
    b"getkeysandflags": _getkeysandflags,
    b"info": _info,
    b"list": _list,
}
