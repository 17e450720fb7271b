"""Messages about replicas that were *set aside*, because applying an entry kept crashing their node.

`redraft.node.control.crash_loops` has the protocol.  Each body is a MessagePack array of the fields.
"""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct


class SetAside(Struct, frozen=True, array_like=True):
    """Reports that the sender's replica has durably stopped before an entry that kept crashing it."""

    index: int
    round: int
    position: int
    """The position within the entry of the request during which the sender crashed, or 0 if unknown."""
    is_branch: bool
    command: str
    ahead: int
    """A node whose replica has successfully applied the entry, or 0 if none is known."""
    has_doubt: bool
    """Whether the sender, or a replica that no longer exists, may once have applied the entry."""
    members: list[int]
    """The nodes that were in the group as of the failing entry, and may still have their replica."""
    newcomers: list[int]
    """The nodes that joined after the failing entry, and can only have its effects from a snapshot."""


class Decision(Struct, frozen=True, array_like=True):
    """Tells the replicas that stopped before a crashing entry in this round to retry it.

    The group's leader appends the decision to the log as the data of a NOOP entry.
    """

    index: int
    round: int
    skipped: tuple[int, ...]
    """The positions of additional requests to skip when the entry is retried."""


CrashMessage: TypeAlias = SetAside | Decision
