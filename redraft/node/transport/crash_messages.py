"""Messages about replicas that are set aside (`redraft.node.control.crash_loops`).

A body is the fields as an array in MessagePack.  Only nodes of release 0.4 or later are sent these.
"""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct


class SetAside(Struct, frozen=True, array_like=True):
    """The sender's replica of the frame's group has durably stopped before an entry."""

    index: int
    round: int
    position: int
    """The request that the sender died in; 0 if it is not known."""
    is_branch: bool
    command: str
    ahead: int
    """A node whose replica has applied the entry, or 0."""
    has_doubt: bool
    """Whether the sender, or a replica that no longer exists, may once have applied the entry."""
    members: list[int]
    """The nodes that were in the group at that entry, and may still have their replica."""
    newcomers: list[int]
    """The nodes that were added after it.  They can only have got its result with a snapshot."""


class Decision(Struct, frozen=True, array_like=True):
    """The replicas that have stopped before an entry in this round should try it again.

    The group's leader appends this to the log, as the data of a NOOP.
    """

    index: int
    round: int
    skipped: tuple[int, ...]
    """The positions of further requests to leave out."""


CrashMessage: TypeAlias = SetAside | Decision
