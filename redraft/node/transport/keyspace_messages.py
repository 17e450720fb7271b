"""Messages between nodes about key changes, key usage, eviction, blocked clients, progress and splits.

Each body is a MessagePack array of the fields, and `frames` assigns the type numbers.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from redraft.base.changes import KeyChange


class Listen(msgspec.Struct, array_like=True):
    """Subscribes to, or unsubscribes from, the key changes of the groups that the receiver leads."""

    is_on: bool
    for_ms: int = 0
    """How long ago the sender started to want key changes."""
    epoch: int = 0
    """Numbers the sender's requests for key changes."""


class KeysChanged(msgspec.Struct, array_like=True):
    """The key changes of a group's entries in the index range (`after`, `through`].

    The group is in the body instead of the frame header, because the receiver may not know the group.
    """

    group: int
    after: int
    through: int
    is_first: bool
    """Whether this is a leader's first message to the receiver, which may repeat old changes."""
    changes: list[KeyChange]
    epoch: int = 0
    """The epoch of the `Listen` that the sender is following, or 0 if it reports without being asked."""


class KeysUsed(msgspec.Struct, array_like=True):
    """Reports the keys that the sender's clients accessed, encoded as in `redraft.accel.usage`."""

    uses: bytes


class EvictRequest(msgspec.Struct, array_like=True):
    """Asks a group's leader to evict keys down to this size, because the sender is over `maxmemory`."""

    stored_bytes: int


class Hold(msgspec.Struct, array_like=True):
    """Tells a node to delay new commands on these keys (`redraft.node.blocking.reservations`).

    `number` is positive if the delay is for woken clients, and negative if it is for a rejected command.  A
    message with the same number and no keys ends the delay.
    """

    number: int
    keys: list[bytes]
    push: bytes = b""
    """The name of a push command that, along with BLPOP and BRPOP, needn't wait, or empty for none."""


class WaitedSlots(msgspec.Struct, array_like=True):
    """Announces the slots that the sender's blocked clients will write.  It is repeated every second."""

    slots: list[int]
    ends: list[bytes] = []
    """For each of `slots`, a popped end and a hash of its key."""


class Reserved(msgspec.Struct, array_like=True):
    """Wakes a blocked request like `Wake`, and says that an element of `key` is set aside for it."""

    ticket: int
    key: bytes
    is_ahead: bool = False
    """Whether the push is not applied yet, and may fail."""


class Waiting(msgspec.Struct, array_like=True):
    """Lists all of the sender's requests that are blocked at a group."""

    tickets: list[int]


class ProgressRequest(msgspec.Struct, array_like=True):
    """Asks a peer for its replicas' log positions, which it sends in a `ProgressReply`."""


class ProgressReply(msgspec.Struct, array_like=True):
    """Reports the last index that the sender has both synced and applied in each of its groups."""

    indexes: dict[int, int]
    sentinel_port: int
    sentinel_replica_port: int = 0
    """The Sentinel replica port as announced to clients."""
    index_states: dict[int, int] = {}
    """The `IndexState` of each group whose indexes aren't ready."""
    is_staying: bool = False
    """Whether the sender has announced no wish to stop."""
    has_reserved_stop: bool = False
    """Whether the sender may stop at any moment."""
    port_shift: int = 0
    """The announced Sentinel ports minus the real ones.  Releases before 0.10 omit and ignore this field."""


class SplitQuestion(msgspec.Struct, array_like=True):
    """Asks a replica whether it is ready for its group's split.

    A replica that is ready sends a `SplitAnswer`.  Other replicas don't reply.
    """

    migration: int


class SplitAnswer(msgspec.Struct, array_like=True):
    """Reports that a replica is ready to split, and whether it can do so without reading its keys."""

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
