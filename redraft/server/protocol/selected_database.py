"""Rewrites a command to use the stored keys of the client's database (`redraft.base.databases`).

    GET key                   GET <prefix>key
    DBSIZE, and the like      DBSIZE <prefix>
    COPY a b DB n             COPY <prefix>a <prefix of n>b
    MOVE key n                RENAMENX <prefix>key <prefix of n>key

After the rewrite, every key that the command may change is one of its arguments, which locking requires.
Invalid arguments are left for the handler to reject.  The fast path adds the prefixes in C.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from redraft.base.databases import has_prefix, name_of, prefix_of
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.command import Command, CommandKind, Merge
from redraft.commands.errors import DB_OUT_OF_RANGE, NOT_INTEGER
from redraft.commands.generic.keyspace_commands import stored_cursor
from redraft.commands.table.all_commands import COMMANDS

RESERVED_NAME: Final = b"ERR Names that begin with the byte 255 and 'redraft' are reserved for databases"
NAMES_DATABASES: Final = frozenset(
    command.name for command in COMMANDS if command.databases and command.kind is not CommandKind.LOCAL
)
ALWAYS_REWRITTEN: Final = NAMES_DATABASES | {each.name for each in COMMANDS if each.merge is Merge.BY_CURSOR}
"""The commands that need `stored_words` even in database 0."""


class Databases(NamedTuple):
    """The databases that a client may select.  Their numbers are below `end`."""

    end: int
    is_cluster_port: bool = False

    def select(self, word: bytes) -> int:
        """Parse the argument of SELECT.  Raises CommandError if the client can't use that database."""
        try:
            number = int(word)
        except ValueError:
            raise CommandError(NOT_INTEGER) from None
        if number and self.is_cluster_port:
            raise CommandError("ERR SELECT is not allowed in cluster mode")
        if not 0 <= number < self.end:
            raise CommandError(DB_OUT_OF_RANGE)
        return number

    def find(self, word: bytes) -> int | None:
        """Return the database that an argument names, or None if the client can't use it."""
        with suppress(CommandError):
            return self.select(word) if parse_integer(word) is not None else None
        return None


def stored_words(command: Command, words: list[bytes], database: int, databases: Databases) -> list[bytes]:
    """Rewrite a command of valid arity with its stored keys or cursor.  May raise CommandError."""
    name, prefix = command.name, prefix_of(database)
    if command.kind is CommandKind.LOCAL and name != b"watch":
        return words
    positions = _key_positions(command, words)
    if any(has_prefix(words[at]) for at in ((-1,) if command.all_groups else positions)):
        raise CommandError(RESERVED_NAME)
    if databases.is_cluster_port and name in NAMES_DATABASES and name != b"copy":
        raise CommandError(b"ERR %b is not allowed in cluster mode" % name.upper())
    if name == b"swapdb":
        return [b"-1" if (parse_integer(word) or 0) >= databases.end else word for word in words]
    if command.merge is Merge.BY_CURSOR:
        words = [words[0], stored_cursor(words[1]), *words[2:]]
    if command.all_groups:
        return [*words, prefix] if prefix and name != b"flushall" else words
    stored = words.copy()
    for at in positions:
        stored[at] = prefix + words[at]
    if name == b"move" and (to := databases.find(words[2])) is not None and to != database:
        return [b"RENAMENX", stored[1], prefix_of(to) + words[1]]
    return _stored_copy(stored, databases) if name == b"copy" else stored


def client_words(words: Sequence[bytes]) -> list[bytes]:
    """Return a command's words without database prefixes, as the client sent them."""
    return list(map(name_of, words))


def _key_positions(command: Command, words: list[bytes]) -> list[int]:
    if command.group != "geo" or not command.has_movable_keys:
        return command.key_positions(words)
    positions: list[int] = []  # STORE may be repeated, and its key may itself be named STORE.
    for at in sorted(at for spec in command.key_specs for at in spec.possible_positions(words)):
        if not positions or positions[-1] != at - 1:
            positions.append(at)
    return positions


def _stored_copy(words: list[bytes], databases: Databases) -> list[bytes]:
    stored, rest = words[:3], iter(words[3:])
    for word in rest:
        if word.lower() != b"db" or (argument := next(rest, None)) is None:
            stored.append(word)
        elif (to := databases.find(argument)) is None:
            stored += (word, argument)
        else:
            stored[2] = prefix_of(to) + name_of(words[2])
    return stored
