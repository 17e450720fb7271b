"""Collects all commands from the data types and from the tables in this package.

A command's ID is its index in `COMMANDS`.  IDs are used only within one process, by the request scanner in C
and the executor, and are never stored or sent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from redraft.accel.words import split_request
from redraft.commands.command import Command, CommandKind
from redraft.commands.generic.data_types import DATA_TYPES
from redraft.commands.table.bitmaps import BITMAPS
from redraft.commands.table.changes import CHANGES
from redraft.commands.table.cluster import CLUSTER
from redraft.commands.table.diagnostics import DIAGNOSTIC
from redraft.commands.table.generic import GENERIC
from redraft.commands.table.geo import GEO
from redraft.commands.table.hyperloglog import HYPERLOGLOGS
from redraft.commands.table.pubsub import PUBSUB
from redraft.commands.table.scripting import SCRIPTING
from redraft.commands.table.search import SEARCH
from redraft.commands.table.server import LOCAL

COMMANDS: tuple[Command, ...] = (
    *DATA_TYPES[0].commands,
    *BITMAPS,
    *HYPERLOGLOGS,
    *GENERIC,
    *GEO,
    *(command for data_type in DATA_TYPES[1:] for command in data_type.commands),
    *LOCAL,
    *DIAGNOSTIC,
    *PUBSUB,
    *CLUSTER,
    *SCRIPTING,
    *SEARCH,
    *CHANGES,
)
"""All top-level commands.  Subcommands are nested in their containers."""

COMMAND_IDS: dict[bytes, int] = {command.name: number for number, command in enumerate(COMMANDS)}
"""Maps lower-case command names to their indexes in `COMMANDS`."""

COMMANDS_BY_NAME: dict[bytes, Command] = {command.name: command for command in COMMANDS}
"""Maps lower-case names to top-level commands."""

ROWS: dict[bytes, Command] = {
    row.name: row for command in COMMANDS for row in (command, *command.subcommands)
}
"""Maps lower-case names to commands, and `container|name` to subcommands."""


def ids_of(is_wanted: Callable[[Command], object]) -> frozenset[int]:
    """Return the IDs of the commands that satisfy a predicate."""
    return frozenset(number for number, command in enumerate(COMMANDS) if is_wanted(command))


MOVABLE_KEY_COMMANDS = ids_of(lambda command: command.has_movable_keys)
"""The IDs of the commands whose keys the request scanner in C cannot find."""

BLOCKING_COMMANDS = ids_of(lambda command: command.is_blocking)
"""The IDs of the commands that can block their client."""

CONTAINERS = ids_of(lambda command: command.subcommands)
"""The IDs of the commands that have subcommands."""

OBJECT = COMMAND_IDS[b"object"]

assert len(COMMAND_IDS) == len(COMMANDS), "a command is in the table twice"


def find_row(words: Sequence[bytes]) -> Command | None:
    """Return a request's command or subcommand without checking its arity, or None if it is unknown."""
    command = COMMANDS_BY_NAME.get(words[0].lower())
    if command is not None and command.subcommands and len(words) > 1:
        return ROWS.get(b"%b|%b" % (command.name, words[1].lower()))
    return command


def reads_usage(number: int, request: bytes) -> bool:
    """Return whether a request is OBJECT FREQ or IDLETIME, which need statistics that are not replicated."""
    return number == OBJECT and b"".join(split_request(request)[1:2]).lower() in {b"freq", b"idletime"}


def scan_table() -> list[tuple[bytes, int, int, int, int, int]]:
    """Return the table for `accel.scan.configure`: (name, kind, arity, first, last, step) by command ID.

    Whole-keyspace commands, blocking commands with fixed keys, OBJECT and commands that name databases are
    listed as LOCAL, so that the client's node handles them first.  `MOVABLE_KEY_COMMANDS` are listed without
    keys, so that the node finds their keys in Python.
    """
    return [(command.name, _scan_kind(command), command.arity, *command.routing_keys) for command in COMMANDS]


def _scan_kind(command: Command) -> CommandKind:
    node_first = command.all_groups or (command.is_blocking and not command.has_movable_keys)
    node_first |= command.databases is not None or command is COMMANDS[OBJECT]
    return CommandKind.LOCAL if node_first else command.kind
