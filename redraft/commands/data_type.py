"""The interface through which generic commands work with each data type.

A data type is a package whose `table.py` defines a `DataType`, which `redraft.commands.generic.data_types`
registers.  Engines, snapshots, migration, RENAME, COPY, expiry and MEMORY USAGE do not use this interface,
because a record's first byte tells them whether it has members (`redraft.storage.engine.value_record`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping
from typing import Final, NamedTuple

from redraft.base.databases import MARK
from redraft.commands.command import Command, Words
from redraft.commands.context import Context
from redraft.commands.rdb.payload import PayloadReader
from redraft.commands.semantics import OLDEST

StoreValue = Callable[[Context, bytes], None]
"""A function of (context, key) that stores an already parsed value, replacing any existing value."""
PART: Final = MARK + b" part"
"""An internal RESTORE option with which redraft's tools add to an existing value (`DataType.parse_part`)."""


class KeyDifference(NamedTuple):
    """A key's records before and after a write.  `key` is the stored form, and `name` is what clients see."""

    key: bytes
    name: bytes
    old: bytes | None
    new: bytes | None
    old_members: Mapping[bytes, bytes | None]
    """Maps the names of the written members to their previous values, or to None if they are new."""
    standby_semantics: int = 0
    """The semantics version of the standby that receives the change, or 0 for a Redis replica."""

    def commands(self, *commands: tuple[bytes, Words]) -> list[Words]:
        """Build commands on the key from (name, arguments) pairs, skipping pairs without arguments."""
        return [[verb, self.name, *arguments] for verb, arguments in commands if arguments]


ChangedMembers = dict[bytes, bytes | None]
"""Maps the names of changed members, in order, to their new values, or to None if they were deleted."""


class SlicedDump(NamedTuple):
    """The parts of a collection's RDB value: a type byte, a count, and the encoded members in slices."""

    rdb_type: int
    member_count: int
    slices: Generator[bytes, None, None]


class DataType(NamedTuple):
    """The description of a data type: its commands, keyspace events and serialization."""

    name: bytes
    """The name that the TYPE command returns."""
    title: str
    """The heading of the type's section in docs/reference/commands.md."""
    letters: tuple[int, ...]
    """The tag bytes that identify this type at the start of a record's body."""
    commands: tuple[Command, ...]
    encoding: Callable[[bytes], bytes]
    """A function that returns the OBJECT ENCODING name for a record's body."""
    event_class: str
    """The letter that enables the type's events in `notify_keyspace_events`."""
    events: bytes
    """The names of the type's keyspace events, separated by spaces."""
    dump: Callable[[Context, bytes], bytes]
    """A function that serializes a key's value in RDB format, starting with the type byte."""
    parse: Callable[[int, PayloadReader], StoreValue]
    """A function that parses a whole RDB value of one of `rdb_types`.

    It raises FormatError for an invalid value, and LimitError for a valid value that exceeds a limit.  It
    must accept anything that `dump` returns, so per-command work limits must not apply to it.
    """
    rdb_types: tuple[int, ...]
    """The RDB types that `parse` accepts, as returned by `PayloadReader.value_type`.

    A new data type uses `rdb.module_value.module_type`.
    """
    newer_rdb_types: tuple[int, ...] = ()
    """The RDB types that RESTORE rejects before the gate `NEWER_RDB_TYPES`."""
    semantics: int = OLDEST
    """The first semantics version in which RESTORE accepts this data type."""
    dump_in_slices: Callable[[Context, bytes], SlicedDump] | None = None
    """A function that prepares a long read with the result of `dump`, for a value that is not packed."""
    dumped_bytes: Callable[[bytes], int] | None = None
    """A function that estimates a record's uncompressed DUMP size, for types that store far less."""
    added_by: bytes = b""
    """The command with which an import adds elements in batches, such as SADD.  Empty means RESTORE."""
    elements: Callable[[int, PayloadReader], Iterable[tuple[bytes, ...]]] | None = None
    """A function that parses an RDB value into `added_by`'s arguments for each element.

    Raises FormatError.
    """
    import_commands: Callable[[int, PayloadReader, bytes], Iterable[Words]] | None = None
    """A function that converts an RDB value into commands that create the key.

    It replaces `added_by` and `elements`, and raises FormatError.
    """
    parse_part: Callable[[int, PayloadReader], StoreValue] | None = None
    """A parser for partial payloads, for values that neither one RESTORE nor plain commands can transfer."""
    comparable: Callable[[int, PayloadReader], object] | None = None
    """A function that parses an RDB value into a canonical form, if equal values can differ in payload.

    Raises FormatError.
    """
    edits: Callable[[Context, KeyDifference, ChangedMembers], list[Words] | None] | None = None
    """A function that returns the commands that apply member changes on a Redis replica.

    If the function or its result is None, the whole value is sent.
    """
