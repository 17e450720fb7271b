"""Checks whether a user's ACL rules allow a request.

A single selector must allow the command and all its keys, channels and databases.  The key specifications in
the command table say which arguments are keys and how they are accessed.  A check depends only on the request
and the selected database.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import IntEnum
from functools import cache, cached_property
from typing import Final, NamedTuple

from redraft.accel.glob import compile_pattern
from redraft.accel.multiplexer import Permit
from redraft.base.databases import ALL_DATABASES
from redraft.base.resp import CommandError
from redraft.commands.acl.categories import commands_of
from redraft.commands.acl.rules import hash_password
from redraft.commands.command import Command, CommandKind
from redraft.commands.generic.sort import pattern_option_position
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME, ROWS
from redraft.commands.table.unsupported import missing_command
from redraft.topology.users import EVERYTHING, READ, WRITE, SelectorRecord, UserRecord

PERMIT_SELECTORS_MAX: Final = 4
"""The number of a user's selectors that are compiled for the fast path, at about a millisecond each."""
_DATA_CATEGORIES: Final = frozenset(("keyspace", "read", "write"))
"""As in Valkey, a command of these categories needs the selected database even if it has no keys."""
_OPEN_ENDED: Final = re.compile(rb"(?:[^\\\[]|\\.)*\*", re.DOTALL)
"""Recognizes globs that end in `*`.

If such a glob matches a prefix, it matches every key with that prefix.
"""


class Reason(IntEnum):
    """The part of a request that an ACL denies.

    If all selectors deny a request, the highest reason is reported, as in Redis.
    """

    DATABASE = 1
    COMMAND = 2
    KEY = 3
    CHANNEL = 4
    SORT_PATTERN = 5
    """SORT with BY or GET from a user who may not read all keys.  Redis reports this as ERR, not NOPERM."""


class Denial(NamedTuple):
    """The reason for denying a request.  `subject` is the command's name or the argument at `position`."""

    reason: Reason
    position: int
    subject: bytes

    def explain(self, user: bytes) -> bytes:
        """Return the explanation that ACL DRYRUN gives for this denial."""
        if self.reason is Reason.DATABASE:
            return b"User %b has no permissions to access database %b" % (user, self.subject)
        verb = b"run" if self.reason is Reason.COMMAND else b"access"
        noun = self.reason.name.lower().encode()
        return b"User %b has no permissions to %b the '%b' %b" % (user, verb, self.subject, noun)

    def error(self, user: bytes) -> bytes:
        """Return the error message that the client receives for this ACL denial."""
        if self.reason is Reason.SORT_PATTERN:
            return b"ERR %b option of SORT denied due to insufficient ACL permissions." % self.subject.upper()
        if self.reason is Reason.COMMAND:
            return b"NOPERM " + self.explain(user)
        if self.reason is Reason.DATABASE:
            return b"NOPERM No permissions to access database"
        return b"NOPERM No permissions to access a " + self.reason.name.lower().encode()


class User:
    """An ACL user whose rules are compiled for checking requests."""

    def __init__(self, record: UserRecord) -> None:
        self.record = record
        self.name = record.name
        self.needs_no_password = record.enabled and record.nopass
        self.may_do_everything = EVERYTHING in record.selectors
        self._named_databases = {number for each in record.selectors for number in each.databases or ()}
        self._permits: dict[int, tuple[Permit, ...]] = {}

    @cached_property
    def _selectors(self) -> list[_Selector]:
        return [_Selector(each) for each in self.record.selectors]

    @cached_property
    def visible_databases(self) -> frozenset[int] | None:
        """The databases whose key names the user may learn, or None for all.

        A selector without keys doesn't count, unless all are like that.
        """
        selectors = [each for each in self.record.selectors if each.all_keys or each.keys]
        limits = [each.databases for each in selectors or self.record.selectors]
        return None if None in limits else frozenset(number for each in limits for number in each or ())

    def permits(self, database: int, /) -> tuple[Permit, ...]:
        """Return the permissions that the fast path checks in a database, indexed by command ID.

        They allow a subset of what `check` allows.
        """
        if database not in self._named_databases:
            database = ALL_DATABASES
        if database not in self._permits:
            usable = [each for each in self._selectors if each.allows_database(database)][
                :PERMIT_SELECTORS_MAX
            ]
            self._permits[database] = tuple(
                tuple(patterns for each in usable if (patterns := each.patterns_for(command)) != ())
                for command in COMMANDS
            )
        return self._permits[database]

    def accepts(self, password: bytes) -> bool:
        """Return whether the user can log in with this password."""
        record, hashed = self.record, hash_password(password)
        matches = any(hmac.compare_digest(hashed, each) for each in record.password_hashes)
        return record.enabled and (record.nopass or matches)

    def check(self, words: Sequence[bytes], database: int) -> Denial | None:
        """Return why a request is denied in the selected database, or None if it is allowed.

        Raises CommandError if the request is malformed.
        """
        command = command_of(words)
        denials = []
        for selector in self._selectors:
            denial = selector.check(command, words, database)
            if denial is None:
                return None
            denials.append(denial)
        return max(denials)

    def may_use_prefixes(
        self, words: Sequence[bytes], database: int, prefixes: Sequence[bytes], access: int
    ) -> bool:
        """Return whether one selector allows both the request and `access` to all keys under `prefixes`."""
        return self.may_do_everything or any(
            each.check(command_of(words), words, database) is None and each.covers(prefixes, access)
            for each in self._selectors
        )

    def may_receive(self, name: bytes, *, is_pattern: bool) -> bool:
        """Return whether the user may stay subscribed to a channel or pattern."""
        return any(each.allows_channel(name, is_pattern=is_pattern) for each in self._selectors)


def command_of(words: Sequence[bytes]) -> Command:
    """Return a request's command or subcommand.  Raises CommandError if the request is malformed."""
    command = COMMANDS_BY_NAME.get(words[0].lower())
    if command is None:
        raise CommandError(missing_command(words))
    return command.checked(words)


class _Selector:
    __slots__ = (
        "_channels", "_commands", "_databases", "_first_arguments", "_keys", "_patterns_by_access",
        "_reads_all_keys", "_record",
    )  # fmt: skip

    def __init__(self, record: SelectorRecord) -> None:
        self._record = record
        self._databases = None if record.databases is None else frozenset(record.databases)
        self._keys = [(compile_pattern(pattern).match, access) for pattern, access in record.keys]
        self._patterns_by_access = [
            tuple(pattern for pattern, access in record.keys if access & needed == needed)
            for needed in range((READ | WRITE) + 1)
        ]
        self._reads_all_keys = bool(dict(record.keys).get(b"*", 0) & READ)
        self._channels = [compile_pattern(pattern).match for pattern in record.channels]
        self._commands = set(ROWS if record.all_commands else ())
        self._first_arguments: dict[bytes, set[bytes]] = {}
        for rule in record.commands:
            self._apply(rule)

    def _apply(self, rule: bytes) -> None:
        names = commands_of(rule[1:])
        if rule.startswith(b"-"):
            self._commands.difference_update(names)
            for name in names:
                self._first_arguments.pop(name, None)
        elif names:
            self._commands.update(names)
        elif b"|" in rule:
            name, _, argument = rule[1:].partition(b"|")
            self._first_arguments.setdefault(name, set()).add(argument)

    def check(self, command: Command, words: Sequence[bytes], database: int) -> Denial | None:
        name = command.name
        if self._databases is not None:
            for at, number in _databases(command, words, database):
                if number not in self._databases:
                    return Denial(Reason.DATABASE, at, words[at] if at else name)
        if not (
            name in self._commands
            or "no_auth" in command.flags
            or (len(words) > 1 and words[1].lower() in self._first_arguments.get(name, ()))
        ):
            return Denial(Reason.COMMAND, 0, name)
        if command.channels is not None:
            for at in range(len(words))[command.channels]:
                if not self.allows_channel(words[at], is_pattern=name == b"psubscribe"):
                    return Denial(Reason.CHANNEL, at, words[at])
        if self._record.all_keys:
            return None
        if command.reads_all_keys and not self._reads_all_keys:
            return Denial(Reason.KEY, 0, b"*")
        for at, needed in _keys(command, words):
            if not any(access & needed == needed and match(words[at]) for match, access in self._keys):
                return Denial(Reason.KEY, at, words[at])
        if command.has_patterns and not self._reads_all_keys and (at := pattern_option_position(words)):
            return Denial(Reason.SORT_PATTERN, at, words[at])
        return None

    def covers(self, prefixes: Sequence[bytes], access: int) -> bool:
        patterns = list(map(compile_pattern, filter(_OPEN_ENDED.fullmatch, self._patterns_by_access[access])))
        return self._record.all_keys or all(
            any(each.match(prefix) for each in patterns) for prefix in prefixes
        )

    def patterns_for(self, command: Command) -> tuple[bytes, ...] | None:
        """Return the patterns with which the fast path can authorize a command.

        A request is allowed if each of its keys, or its only channel, matches one of the patterns.  None
        means that any arguments are allowed, and an empty tuple that the full `check` must decide.
        """
        record, rows = self._record, (command, *command.subcommands)
        if not self._commands.issuperset(row.name for row in rows):
            return ()
        if self._databases is not None and any(
            row.databases or row.fixed_database is not None for row in rows
        ):
            return ()
        specs = [spec for row in rows for spec in row.key_specs]
        if command.channels is not None:
            if command.channels != slice(1, 2) or any("not_key" not in spec.flags for spec in specs):
                return ()
            return None if record.all_channels else tuple(record.channels)
        if command.subcommands and command.kind is CommandKind.LOCAL:
            return ()
        if record.all_keys:
            return None
        if command.has_movable_keys or command.reads_all_keys or command.subcommands:
            return ()
        if command.kind is CommandKind.LOCAL and not specs:
            return None
        needed = 0
        for spec in specs:
            needed |= _access(spec.flags) if spec.find_flags is None else READ | WRITE
        return self._patterns_by_access[needed]

    def allows_database(self, database: int) -> bool:
        return self._databases is None or database in self._databases

    def allows_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """Return whether a channel is allowed.  A subscription pattern must appear literally in the rules."""
        if self._record.all_channels:
            return True
        return name in self._record.channels if is_pattern else any(match(name) for match in self._channels)


def _databases(command: Command, words: Sequence[bytes], selected: int) -> Iterator[tuple[int, int]]:
    """Yield each database that a request reaches, after the position of the argument that names it, or 0."""
    for at in command.databases(words) if command.databases else ():
        with suppress(ValueError):  # No command accepts a number that `int` rejects.
            yield at, int(words[at])
    if command.fixed_database is not None:
        yield 0, command.fixed_database
    elif any("not_key" not in spec.flags for spec in command.key_specs) or not (
        command.databases or _DATA_CATEGORIES.isdisjoint(command.categories)
    ):
        yield 0, selected


def _keys(command: Command, words: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """Yield the position of each key, and the access that the command needs."""
    for spec in command.key_specs:
        if "not_key" not in spec.flags:
            needed = _access(spec.flags_of(words))
            for at in spec.possible_positions(words):
                yield at, needed


@cache
def _access(flags: tuple[str, ...]) -> int:
    """Return the READ and WRITE permissions that the flags of a key specification require.

    The result is 0 if the command reveals only a key's existence or size, which any matching pattern allows.
    """
    writes = not {"insert", "update", "delete"}.isdisjoint(flags)
    return (READ if "access" in flags else 0) | (WRITE if writes else 0)
