"""How a client waits: its connection is blocked for a reason, and takes no command meanwhile.

`Connection.block` begins that.  It ends with a reply, with `Connection.unblock`, after which the connection
goes on with the command that it has not executed yet, or with `Connection.close`.  A reason is enough where
the reply comes by itself within a bounded time.  Any other block has a `Wait`.

Always true: a connection has one reason and at most one `Wait`; a closed one has no `Wait`.  `Wait.then` is
called at most once, and never after the block has ended.  `Wait.end` is called exactly once.

Must not know: what is waited for.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple


class BlockedOn(Enum):
    """Why a connection takes no command; the values are those of `blocked-on` in CLIENT LIST."""

    GROUPS = "groups"
    """Its commands are in flight: at their groups, or waiting for a leader, a lock or a migration."""
    SCRIPT = "script"
    KEYS = "keys"
    """BLPOP or the like."""
    WAKEUP = "wakeup"
    """Clients that were woken for the keys of its commands go first."""
    REPLICAS = "replicas"
    SAVE = "save"
    PEERS = "peers"
    """Other nodes are asked, or have to learn of a change."""
    USERS = "users"
    """Its change of users is not in force yet."""
    LOGIN = "login"
    PAUSE = "pause"
    CLUSTER_REPLY = "cluster-reply"
    SYNC = "sync"
    MEMORY = "memory"
    """The rest of a large command is not read while clients are over `maxmemory_clients`."""
    OUTPUT = "output"
    """The client has not read its replies."""
    CLOSE = "close"
    """It has had its last reply, or the node stops."""


def go_on_waiting() -> None:
    """Do nothing: the block does not end by this event."""


class Wait(NamedTuple):
    """What ends a block that would not end by itself."""

    then: Callable[[], None] = go_on_waiting
    """Called at the deadline, or as soon as `until` holds.  It replies or unblocks, now or later."""
    deadline_ms: float = math.inf
    until: Callable[[], bool] | None = None
    """Asked at each tick."""
    hang_up: Callable[[], None] | None = None
    """Called when the client stops sending during the block.  None: it is disconnected, as it may be gone."""
    end: Callable[[], None] | None = None
    """Called when the block ends, before the reply if there is one."""


class Postponed(NamedTuple):
    """A command must not begin yet.  `block` is called when the commands before it are answered."""

    block: Callable[[], None]
