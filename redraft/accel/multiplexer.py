"""The interface of the multiplexer, the part of the fast path that is written in C (`native/frontend/`).

The multiplexer serves attached client sockets for as long as they send commands that it supports.  It reads
the ready sockets, combines their requests into one *bundle* per group, and later sends each client its
replies.  On any other command or any error it reports the socket to the caller, and `detach` hands over the
client's state.  Commands are planned as follows:

    a command with keys in one group      a request for that group
    MULTI ... EXEC within one group       a single request (`redraft.commands.transaction`)
    either, with keys in several groups   a request for JOINED, like the other requests of its pipeline
    MULTI without its EXEC                answered at once, and buffered until the rest arrives
    WATCH with keys in one group          a request for that group; later commands wait for its reply
    a local command, such as PING         a request for the node
    a local command that must wait        deferred until the group has replied (*afterwards*)
    a script sent on its own              passed to the node unchanged

The caller supplies each command's role and each client's permissions.

Invariants:

- A pipeline is accepted as a whole (up to a WATCH) or not at all, and never if the node would reject a part.
- Commands are deferred only at the end of a pipeline that addresses a single group.  In a transaction,
  they also keep the pipeline from being joined.
- A client has at most one pipeline in flight, and its socket is not read meanwhile.
- A client's requests for one group are contiguous in one bundle, in the order sent.
- A client's replies are sent together, in the order of its commands.

The ordinary connection code specifies the replies.  The tests also compare each call with a model,
`tests/accel/multiplexer_model.py`.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple, Protocol

from redraft.accel._frontend import Multiplexer as Multiplexer  # noqa: PLC0414 - exported

SCRIPTS: Final = 0
JOINED: Final = 0xFFFF
LOCAL: Final = 1 << 16
ANSWERED: Final = LOCAL + 1
"""The pseudo-groups for requests that don't go to a single Raft group.

The node runs SCRIPTS requests, divides JOINED requests among groups, and executes LOCAL requests itself.
ANSWERED means that the reply is already known.
"""

MEMBER: Final = struct.Struct("=4q")
"""One client's share of a bundle: client number, file descriptor, request count, and size in bytes."""

Events = list[tuple[int, int]]
"""The (file descriptor, event mask) pairs that epoll reports."""
Afterwards = tuple[int, int, bytes]
"""Commands deferred until a bundle is answered: (the client's position in it, role, request bytes)."""
Bundled = tuple[int, bytes, int, int, bool, bytes, bool, bool, list[Afterwards]]
"""The combined requests of many clients for one group.

The fields are the group, the request bytes, the request count, the RESP version, whether the bundle goes
through the log, a packed MEMBER per client, whether it contains a transaction, whether its pipelines have
blocking pops, and the deferred commands.
"""
Received = tuple[Events, int, int, bytes, list[Bundled], list[int]]
"""The result of `Multiplexer.receive`.

1. The events that the caller must handle.
2. The number of bytes consumed.
3. The number of clients that added requests to the bundles that `take` returns.
4. A packed MEMBER for each client whose replies are all known, to pass to `reply` with ANSWERED.
5. The LOCAL bundles.
6. The client numbers whose WATCH has ended.
"""
Replied = tuple[int, int, list[tuple[int, bytes | None]], list[int]]
"""The result of `Multiplexer.reply`.

1. The number of clients whose pipelines are now complete.
2. The number of bytes sent.
3. The clients that the caller must finish, as (position in the bundle, unsent bytes).  The bytes are None if
   the replies were not accepted, because they are too large or the client was detached.
4. The descriptors that have more input, for which the caller must supply an event.
"""
Detached = tuple[int, float, list[tuple[int, bytes | None]], bytes, bytes, bytes, bool]
"""The state of a client that `Multiplexer.detach` hands back.

1. The id of the last command, or -1.
2. The time of that command.
3. (group, reply or None) for each request in flight.
4. The commands of an unfinished transaction.
5. The buffered input that follows them, or that follows a WATCH.
6. Further input, read for an event that was then left to the caller.
7. Whether the socket may have more input that epoll won't report again.
"""


class Stream(Protocol):
    """A socket wrapper, such as TLS, that behaves like a non-blocking socket."""

    def recv(self, size: int, /) -> bytes:
        """Read up to `size` bytes.  After a short read, any further input must trigger an epoll event."""

    def send(self, data: bytes, /) -> int:
        """Send as much as possible without blocking, and return the number of bytes sent."""


class Role(IntEnum):
    """How the multiplexer treats a command."""

    OTHER = 0
    """The multiplexer leaves the command to its caller."""
    PLAIN = 1
    """The command is accepted if the scanner finds a single group for its keys."""
    CONTAINER = 2
    """Like PLAIN, but not accepted in a transaction or last in a pipeline.

    Commands that have subcommands or are forbidden in MULTI get this role.
    """
    SCRIPT = 3
    """The command is accepted if it is alone in its pipeline.  Arguments and permissions are not checked."""
    EARLY = 4
    """A local command that need not wait for the commands before it."""
    LATE = 5
    """A local command that must wait for the commands before it."""
    MULTI = 6
    EXEC = 7
    WATCH = 8
    """WATCH is accepted only as the first command of a pipeline."""
    JOINABLE = 9
    """Like PLAIN, but also accepted in a cross-group pipeline that only reads or only writes."""
    DIVISIBLE = 10
    """Like JOINABLE, but the command's own keys may span several groups."""
    POP = 11
    """A blocking pop.  Its pipeline must have only plain commands for one group."""


Permit = tuple[tuple[bytes, ...] | None, ...]
"""A user's alternative ACL rules for one command, at least one of which must allow it.

None always allows the command.  A tuple of patterns allows it if every key matches one of them.  For a local
command, the first argument is matched instead.
"""


class Watch(NamedTuple):
    """A client's watched keys, encoded as the last words of the EXEC request for their group."""

    group: int = 0
    """The group of the watched keys.  If it is 0 while keys are watched, EXEC is left to the caller."""
    words: int = 0
    data: bytes = b""


class Profile(NamedTuple):
    """The connection settings that the multiplexer needs to serve a client."""

    proto: int
    groups: array[int]
    """The group of each slot.  The array is shared with a scanner and may change in place."""
    one_slot: bool = False
    reads_only: bool = False
    prefix: bytes = b""
    """The key prefix of the client's selected database."""
    permits: Sequence[Permit] | None = None
    """A tuple of ACL rules indexed by command id, or None if everything is allowed."""
    watch: Watch = Watch()
    may_join: bool = False
    """Whether a pipeline may run as one cross-group transaction."""
