"""What a data type registers: all that code for keys of any type needs to know about it.

A type is a folder whose `table.py` has its `DataType`.  `redraft.commands.generic.data_types` lists them.
Engines, snapshots, migration, RENAME, COPY, expiry and MEMORY USAGE need nothing of it: the first byte of a
record tells them whether there are members (`redraft.storage.engine.value_record`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from redraft.base.databases import MARK
from redraft.commands.command import Command, Words
from redraft.commands.context import Context
from redraft.commands.rdb.payload import PayloadReader
from redraft.commands.semantics import OLDEST

StoreValue = Callable[[Context, bytes], None]
"""Stores a parsed value: (context, key).  An existing key is replaced."""
PART: Final = MARK + b" part"
"""With this option, which only redraft's tools send, RESTORE adds to a value (`DataType.parse_part`)."""


class KeyDifference(NamedTuple):
    """What has happened to a stored key; `name` is that of clients."""

    key: bytes
    name: bytes
    old: bytes | None
    new: bytes | None
    old_members: Mapping[bytes, bytes | None]
    """The earlier values of the members that were written."""
    for_redraft: bool = False
    """The commands are for a redraft cluster, which can take what those of Redis 7.0 can't express."""

    def commands(self, *commands: tuple[bytes, Words]) -> list[Words]:
        """Return commands on the key, given their names and arguments; those without any are left out."""
        return [[verb, self.name, *arguments] for verb, arguments in commands if arguments]


ChangedMembers = dict[bytes, bytes | None]
"""The new values of the members that differ, in the order of their names; None: deleted."""


class DataType(NamedTuple):
    """One type of values."""

    name: bytes
    """The reply of TYPE."""
    title: str
    """Of its section in docs/reference/commands.md."""
    letters: tuple[int, ...]
    """The first bytes of its records' bodies."""
    commands: tuple[Command, ...]
    encoding: Callable[[bytes], bytes]
    """Returns the reply of OBJECT ENCODING for a body."""
    event_class: str
    """The letter of its events in `notify_keyspace_events`."""
    events: bytes
    """Their names, separated by spaces."""
    dump: Callable[[Context, bytes], bytes]
    """Returns the RDB type and value of a key."""
    parse: Callable[[int, PayloadReader], StoreValue]
    """Reads a value of one of `rdb_types` to its end; raises FormatError, or LimitError for a valid one.

    It must take whatever `dump` returns, so no limit on the work of one command may apply to it.
    """
    rdb_types: tuple[int, ...]
    """As `PayloadReader.value_type` returns them; a new type has a `rdb.module_value.module_type`."""
    newer_rdb_types: tuple[int, ...] = ()
    """Those of them that RESTORE refuses before `semantics.RELEASE_0_3`."""
    semantics: int = OLDEST
    """The version from which on RESTORE takes the type at all."""
    dumped_bytes: Callable[[bytes], int] | None = None
    """Returns about the size of a record's uncompressed payload, if that may be far more than is stored."""
    added_by: bytes = b""
    """The command with which an import adds `elements` in batches; without it, it sends RESTORE."""
    elements: Callable[[int, PayloadReader], Iterable[tuple[bytes, ...]]] | None = None
    """Reads a value as that command's arguments for each element; raises FormatError."""
    import_commands: Callable[[int, PayloadReader, bytes], Iterable[Words]] | None = None
    """Instead of those two: reads a value as the commands that create a missing key; raises FormatError."""
    parse_part: Callable[[int, PayloadReader], StoreValue] | None = None
    """Reads a payload that is added to a key's value, if neither one payload nor commands can carry all."""
    comparable: Callable[[int, PayloadReader], object] | None = None
    """Reads a value for comparison, if equal ones may have different payloads; raises FormatError."""
    edits: Callable[[Context, KeyDifference, ChangedMembers], list[Words] | None] | None = None
    """Returns the commands that change the members on a Redis replica; None: it gets the value whole."""
