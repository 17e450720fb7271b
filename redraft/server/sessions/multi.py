"""What a session keeps for EXEC: the commands queued since MULTI, and the keys that it watches.

Always true: all bytes kept here are counted in `ClientMemory` until `forget`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from redraft.accel.scan import key_slot, scan_args
from redraft.base.limits import TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX
from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.server.sessions.handler import Handler
from redraft.transactions.transaction import WatchedKey

if TYPE_CHECKING:
    from collections.abc import Sequence

    from redraft.server.sessions.session import Session

WATCHED_KEY_COST = 64
"""Bytes that a watched key counts for, besides its own."""

QUEUED_COMMAND_COST = 130
"""The same for a queued command."""


class QueuedCommand(NamedTuple):
    """A queued command; a local command has its `handler`, others None."""

    request: bytes
    handler: Handler | None
    sent: bytes
    """The request as the client sent it, without the prefix of its database."""
    database: int


class Transaction:
    """The commands queued so far; `failed` once one was refused.

    `groups` and `slots` are those of the queued commands' keys, by `slot_map`.  `keyless_group` is where
    commands without keys go.
    """

    __slots__ = (
        "commands",
        "database",
        "failed",
        "groups",
        "has_scripts",
        "is_on_whole_keyspace",
        "keyless_group",
        "reads_usage",
        "sent_size",
        "size",
        "slot_map",
        "slots",
        "write",
    )

    def __init__(self, slot_map: Sequence[int], database: int) -> None:
        self.slot_map = slot_map
        self.database = database
        """That of the next command, after any queued SELECT."""
        self.commands: list[QueuedCommand] = []
        self.failed = False
        self.groups: set[int] = set()
        self.slots: set[int] = set()
        self.keyless_group = 0
        self.write = False
        self.has_scripts = self.reads_usage = False
        """With either, it runs like a script, which counts the uses of its keys one by one."""
        self.is_on_whole_keyspace = False
        """Whether one of the commands is FLUSHALL, DBSIZE or the like."""
        self.size = self.sent_size = 0

    @property
    def memory(self) -> int:
        """What the queued commands need, estimated."""
        return self.size + self.sent_size + QUEUED_COMMAND_COST * len(self.commands)

    def has_room(self, size: int, count: int = 1) -> bool:
        """Return whether so many more commands, of `size` bytes together, may be queued."""
        return (
            len(self.commands) + count <= TRANSACTION_COMMANDS_MAX
            and self.size + size <= TRANSACTION_BYTES_MAX
        )


class WatchedKeys:
    """The watched keys, each with its group and the index of the group's log since when it is watched."""

    __slots__ = ("keys", "size")

    def __init__(self) -> None:
        self.keys: dict[bytes, WatchedKey] = {}
        self.size = 0

    @property
    def groups(self) -> set[int]:
        """The groups of the keys."""
        return {key.group for key in self.keys.values()}

    def is_lost(self, slot_map: Sequence[int]) -> bool:
        """Return whether a watched key's slot has left its group, which counts as a change of the key."""
        return any(slot_map[key_slot(key)] != watched.group for key, watched in self.keys.items())


def enqueue(connection: Session, command: QueuedCommand) -> None:
    """Queue a command."""
    transaction = connection.transaction
    assert transaction is not None
    transaction.commands.append(command)
    transaction.size += len(command.request)
    sent_size = len(command.sent) if command.sent is not command.request else 0
    transaction.sent_size += sent_size
    connection.memory.buffered_bytes += len(command.request) + sent_size + QUEUED_COMMAND_COST


def add_watched(connection: Session, group: int, keys: Sequence[bytes], index: int) -> None:
    """Watch keys since `index`; a key that is watched already keeps its earlier index."""
    watched = connection.watched
    if watched is None:
        watched = connection.watched = WatchedKeys()
    for key in keys:
        if key not in watched.keys:
            watched.keys[key] = WatchedKey(key, group, index)
            watched.size += len(key) + WATCHED_KEY_COST
            connection.memory.buffered_bytes += len(key) + WATCHED_KEY_COST


def with_executed(connection: Session, requests: bytes) -> bytes:
    """Return whole requests, and if one is EXEC also the queued ones and a WATCH of the watched keys."""
    transaction, watched = connection.transaction, connection.watched
    if (transaction or watched) is None or COMMAND_IDS[b"exec"] not in scan_args(requests)[0][::3]:
        return requests
    watch = encode_request([b"WATCH", *watched.keys]) if watched is not None else b""
    queued = transaction.commands if transaction is not None else ()
    return b"".join([watch, *(command.request for command in queued), requests])


def forget_watched(connection: Session) -> None:
    """End the watch."""
    if connection.watched is not None:
        connection.memory.buffered_bytes -= connection.watched.size
        connection.watched = None


def forget(connection: Session) -> None:
    """End the transaction and the watch: it was executed or discarded, or the connection is reset."""
    if connection.transaction is not None:
        connection.memory.buffered_bytes -= connection.transaction.memory
        connection.transaction = None
    forget_watched(connection)
