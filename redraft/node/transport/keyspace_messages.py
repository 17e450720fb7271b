"""Messages between nodes about keys: their changes, their use, eviction, and how far replicas are.

A body is the fields as an array in MessagePack; `frames` has the types.  They are sent once the cluster uses
the semantics version of release 0.2.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from redraft.base.changes import KeyChange


class Listen(msgspec.Struct, array_like=True):
    """Whether the sender wants the `KeysChanged` of the groups that the receiver leads."""

    is_on: bool
    for_ms: int = 0
    """For how long it has wanted them; older releases ignore it."""


class KeysChanged(msgspec.Struct, array_like=True):
    """All that a group's entries have changed between two indexes; the receiver may not know the group."""

    group: int
    after: int
    through: int
    is_first: bool
    """Whether it begins a leader's messages, and so may repeat changes of the past."""
    changes: list[KeyChange]


class KeysUsed(msgspec.Struct, array_like=True):
    """The sender's clients have used keys (`redraft.accel.usage`)."""

    uses: bytes


class EvictRequest(msgspec.Struct, array_like=True):
    """The sender is over `maxmemory`: the group's leader should evict keys until it has this size."""

    stored_bytes: int


class Hold(msgspec.Struct, array_like=True):
    """New commands on these keys wait (`redraft.node.blocking.reservations`); without keys: no more."""

    number: int
    keys: list[bytes]
    push: bytes = b""
    """The name of a push that need not wait, nor need BLPOP and BRPOP then; older releases ignore it."""


class WaitedSlots(msgspec.Struct, array_like=True):
    """The sender has blocked clients that will write in these slots."""

    slots: list[int]


class Reserved(msgspec.Struct, array_like=True):
    """Like `Wake`, and an element of this key is kept for the request."""

    ticket: int
    key: bytes


class Waiting(msgspec.Struct, array_like=True):
    """The tickets of all requests of the sender that wait at this group; needs release 0.3's version."""

    tickets: list[int]


class ProgressRequest(msgspec.Struct, array_like=True):
    """The receiver should send a `ProgressReply`."""


class ProgressReply(msgspec.Struct, array_like=True):
    """By group, the last entry that the sender has applied and has on its disk."""

    indexes: dict[int, int]
    sentinel_port: int
    sentinel_replica_port: int = 0
    """As clients reach it; older releases ignore it."""


class SplitQuestion(msgspec.Struct, array_like=True):
    """The group's leader is about to split it, and wants a `SplitAnswer`; needs release 0.3's version."""

    migration: int


class SplitAnswer(msgspec.Struct, array_like=True):
    """Whether the sender's replica can divide its state without reading the keys."""

    migration: int
    in_place: bool


KeyspaceMessage: TypeAlias = (
    Listen
    | KeysChanged
    | KeysUsed
    | EvictRequest
    | Hold
    | WaitedSlots
    | Reserved
    | Waiting
    | ProgressRequest
    | ProgressReply
    | SplitQuestion
    | SplitAnswer
)
