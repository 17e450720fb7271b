"""The one way in which a client waits: its connection is blocked for a reason, and accepts no commands.

`Connection.block` starts a block, which ends in one of three ways:

- A reply is sent.
- `Connection.unblock` is called, and the connection continues with its first unexecuted command.
- `Connection.close` is called.

A reason alone is enough if the reply is sure to come within a bounded time.  Any other block also has a
`Wait`, which holds its timeout, its condition and its cleanup.

Invariants: a blocked connection has one reason and at most one `Wait`, and a closed connection has no `Wait`.
`Wait.then` is called at most once, and never after the block has ended.  `Wait.end` is called exactly once.

This module knows nothing about the events that clients wait for.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple


class BlockedOn(Enum):
    """The reason why a connection accepts no commands.  CLIENT LIST shows the value as `blocked-on`."""

    GROUPS = "groups"
    """The client's commands are at their groups, or are waiting for a leader, a lock or a migration."""
    SCRIPT = "script"
    KEYS = "keys"
    """The client is in a blocking command such as BLPOP."""
    WAKEUP = "wakeup"
    """The client must let blocked clients that were woken for the same keys go first."""
    BURST = "burst"
    """The client's scripts wait for others that it is about to send."""
    REPLICAS = "replicas"
    SAVE = "save"
    PEERS = "peers"
    """The client waits for other nodes to answer a question or to learn of a change."""
    USERS = "users"
    """The client has changed the ACL users, and waits for the change to take effect."""
    LOGIN = "login"
    PAUSE = "pause"
    ADMISSION = "admission"
    """The client has connected during an overload, and waits to be admitted."""
    CLUSTER_REPLY = "cluster-reply"
    SYNC = "sync"
    MEMORY = "memory"
    """The rest of a large command isn't read while client memory exceeds `maxmemory_clients`."""
    OUTPUT = "output"
    """The client has not read its replies."""
    CLOSE = "close"
    """The client has been given its last reply, or the node is stopping."""


def keep_waiting() -> None:
    """Do nothing.  Use this as the `Wait` callback for an event that should leave the client blocked."""


class Wait(NamedTuple):
    """The timeout, condition and cleanup of a blocked connection whose reply might otherwise never come."""

    then: Callable[[], None] = keep_waiting
    """The callback for when the deadline passes or `until` holds.  It must reply or unblock, now or later."""
    deadline_ms: float = math.inf
    until: Callable[[], bool] | None = None
    """A condition that is polled at every tick, and that triggers `then` once it is true."""
    hang_up: Callable[[], None] | None = None
    """The callback for when the client stops sending while it is blocked.

    If this is None, the connection is closed, because the client may be gone.
    """
    end: Callable[[], None] | None = None
    """The cleanup callback.  It runs when the block ends, before any reply is sent."""


class Postponed(NamedTuple):
    """A decision that a command must not start yet.  `block` is called once earlier commands have replied."""

    block: Callable[[], None]
