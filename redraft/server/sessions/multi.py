"""What a session keeps for EXEC: the commands queued since MULTI, and the keys that it watches."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from msgspec import Struct

from redraft.accel.scan import key_slot, scan_commands
from redraft.base.resp import encode_request
from redraft.commands.acl.permissions import User
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.transactions.requests.plan import WatchedKey

EXEC: Final = COMMAND_IDS[b"exec"]
WATCHED_KEY_COST: Final = 64
"""The estimated memory of a watched key, besides its own bytes."""
COMMAND_COST: Final = 130
"""The estimated memory of a `ScannedCommand`, besides its own bytes."""


class ScannedCommand(Struct, gc=False):
    """A command as the scanner has found it, and what the planner has learned about it since."""

    sent: bytes
    request: bytes
    """The encoded command as its group receives it, with the database prefix on each key."""
    number: int
    """The command's index in the command table, or a negative number if the command is unknown."""
    kind: int
    slot: int
    argc: int
    group: int
    """The group that owns the command's keys, NO_KEY or SEVERAL.  A queued local command has 0."""
    database: int = 0
    is_refused: bool = False
    is_queued: bool = False
    is_tracked: bool = False
    """Whether CLIENT TRACKING covers the keys that the command or its script reads."""
    denial: bytes = b""
    """The error reply of a queued command that the user is no longer allowed to execute."""
    user: User | None = None
    """The user as whom a queued command runs, if it follows a login in its transaction."""
    early_reply: bytes = b""
    """The reply of a queued local command that has run before or with the groups' commands."""
    has_flushed: bool = False
    """Whether a queued script call has flushed database 0."""
    block: Sequence[ScannedCommand] = ()
    """The queued commands of an EXEC that may share a batch with its neighbors."""


class CommandQueue(Struct):
    """The commands that a client has queued since MULTI."""

    slot_map: Sequence[int]
    """The slot map that was used to find the groups of the queued commands."""
    database: int
    """The database of the next command, after any queued SELECT."""
    commands: list[ScannedCommand] = []
    failed: bool = False
    """Whether a command was refused, so that EXEC will fail."""
    runs_as_script: bool = False
    """Whether the transaction needs the script runner, as for scripts, OBJECT IDLETIME or FREQ, or TIME.

    The script runner records key accesses, and reads the clock, command by command.
    """
    flushed_version: float = inf
    """The version of the search indexes before the transaction, if it has a flush command."""
    size: int = 0
    """The total size of the queued requests, in bytes."""
    memory: int = 0

    def add(self, commands: Sequence[ScannedCommand]) -> int:
        """Append commands, and return their estimated memory."""
        self.commands += commands
        size = sum([len(each.request) for each in commands])
        originals = sum([len(each.sent) for each in commands if each.sent is not each.request])
        memory = size + originals + COMMAND_COST * len(commands)
        self.size += size
        self.memory += memory
        return memory


class WatchedKeys(Struct):
    """A client's watched keys, each with its group and the log index at which the watch began."""

    keys: dict[bytes, WatchedKey] = {}
    size: int = 0

    @property
    def groups(self) -> set[int]:
        """The groups that owned the keys when they were watched."""
        return {key.group for key in self.keys.values()}

    def is_lost(self, slot_map: Sequence[int]) -> bool:
        """Return whether a watched key's slot has left its group, which counts as a change of the key."""
        return any(slot_map[key_slot(key)] != watched.group for key, watched in self.keys.items())


def with_executed(requests: bytes, queue: CommandQueue | None, watched: WatchedKeys | None) -> bytes:
    """Return `requests`, preceded by a WATCH of the watched keys and by the queue if they include EXEC.

    A scan of the result finds every key that the requests will touch.
    """
    if (queue or watched) is None or EXEC not in scan_commands(requests)[::3]:
        return requests
    watch = encode_request([b"WATCH", *watched.keys]) if watched is not None else b""
    queued = queue.commands if queue is not None else ()
    return b"".join([watch, *(command.request for command in queued), requests])
