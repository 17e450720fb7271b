"""The interface of the multiplexer, the part of the fast path that is written in C (`native/frontend/`).

The multiplexer serves the client sockets that are attached to it, for as long as they send commands that it
can plan.  It reads the ready sockets, joins their requests into one *bundle* for each group, and later sends
each client its replies.  It handles no other case and no error: it reports the socket, and `detach` returns
all that it knows of the client.  It plans these commands:

    a command with the keys of one group    a request for that group
    MULTI ... EXEC with those of one group  one request (`redraft.commands.transaction`)
    either with keys of several groups      a request for JOINED, as are the others of its pipeline
    MULTI without its EXEC                  answered at once, and kept until the rest comes
    WATCH with the keys of one group        a request for that group; the commands after it wait for its reply
    a local command, such as PING           a request for the node
    a local command that must wait          executed *afterwards*: when the group has replied
    a script that comes alone               a request for the node, as it was sent

The caller's tables say which command is what, and what the client may do.

Always true: a pipeline is planned as a whole, up to a WATCH, or not at all; one that would get an error from
the node is not planned.  Commands wait for afterwards only at the end of a pipeline for one group.

A client has at most one pipeline in flight, and is not read meanwhile; its requests for one
group follow each other in one bundle, in the order sent; its replies are sent together, in the order of its
commands.

The ordinary path of a connection specifies the replies, and serves all clients if there is no C extension.
The tests also compare each call with a model, `tests/accel/multiplexer_model.py`.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from redraft.accel.native import NATIVE

SCRIPTS: Final = 0
JOINED: Final = 0xFFFF
LOCAL: Final = 1 << 16
ANSWERED: Final = LOCAL + 1
"""These stand in place of a group: the node runs the script; it divides the requests among their groups; it
executes the command; the reply is known already."""

MEMBER: Final = struct.Struct("=4q")
"""One client's share of a bundle: its number, its descriptor, how many requests, and their bytes."""

Events = list[tuple[int, int]]
"""(descriptor, mask), as epoll reports them."""
Afterwards = tuple[int, int, bytes]
"""The position of a member, and its plan's `afterwards_role` and `afterwards`."""
Bundled = tuple[int, bytes, int, int, bool, bytes, bool, list[Afterwards]]
"""Group, requests, their number, protocol, whether they go through the log, a MEMBER for each client, whether
there is a transaction, and the local commands that wait for the replies."""
Received = tuple[Events, int, int, bytes, list[Bundled], list[int]]
"""The events that are left to the caller; the bytes taken; how many clients have added to the bundles of
`take`; a MEMBER for each client that needs only a `reply` for ANSWERED; the bundles for LOCAL; and the
numbers of the clients whose watch has ended."""
Replied = tuple[int, int, list[tuple[int, bytes | None]], list[int]]
"""How many clients have all their replies, and the bytes sent.  Then the members that are left to the caller,
by position: with the bytes that the socket did not take; or with None if the replies were not taken, as they
are too large or the client is detached.  Last the descriptors that have more to read, and need an event."""
Detached = tuple[int, float, list[tuple[int, bytes | None]], bytes, bytes, bytes, bool]
"""The id of a client's last command (-1: none) and its time; for each step in flight its group and its reply,
if that has come; an unfinished transaction; what follows that, or a WATCH; the bytes after that, which were
read for an event that is left to the caller; and whether the socket may have more, for which no event will
come."""


class Stream(Protocol):
    """Stands between the multiplexer and a socket, as TLS does; it behaves like a non-blocking socket."""

    def recv(self, size: int, /) -> bytes:
        """Return less than `size` bytes only if more comes with an event."""

    def send(self, data: bytes, /) -> int:
        """Return how many bytes are sent."""


class Role(IntEnum):
    """What a command is to the multiplexer."""

    OTHER = 0
    """Left to the caller."""
    PLAIN = 1
    """Taken if a scan finds its group."""
    CONTAINER = 2
    """The same, but not in a transaction, and not at the end of a pipeline."""
    SCRIPT = 3
    """Taken if it comes alone, whatever its arguments and its user."""
    EARLY = 4
    """A local command that need not wait for the commands before it."""
    LATE = 5
    """A local command that must."""
    MULTI = 6
    EXEC = 7
    WATCH = 8
    """Taken if it comes first."""
    JOINABLE = 9
    """Like PLAIN, and also taken in a pipeline for JOINED, whose commands must all read or all write."""
    DIVISIBLE = 10
    """Like JOINABLE, and its own keys may be in several groups."""


Permit = tuple[tuple[bytes, ...] | None, ...]
"""Alternatives, of which one must allow a command: None always does, and patterns do if each key matches one
of them.  For a local command the first argument has to match."""


class Watch(NamedTuple):
    """Watched keys, as the last words of an EXEC for their group."""

    group: int = 0
    """0: no transaction is taken, if there are words."""
    words: int = 0
    data: bytes = b""


class Profile(NamedTuple):
    """What a client has set up."""

    proto: int
    groups: array[int]
    """A scanner's, like `one_slot`; they may change."""
    one_slot: bool = False
    reads_only: bool = False
    prefix: bytes = b""
    """That of its database."""
    permits: Sequence[Permit] | None = None
    """A tuple with one for each command; None: it may do everything."""
    watch: Watch = Watch()
    joins_max: int = 0
    """The most requests of a pipeline for JOINED."""


class NoMultiplexer:
    """Takes the place of the multiplexer without the C extension: it leaves every event to the caller."""

    def __init__(self, *_limits: object) -> None:
        """Ignore the limits."""

    def attach(self, *_client: object) -> None:
        """Ignore the client."""

    def detach(self, _fd: int, /) -> Detached:
        """Report that nothing was read from the client."""
        return -1, 0.0, [], b"", b"", b"", False

    def receive(self, events: Events, *_rules: object) -> Received:
        """Return all events."""
        return events, 0, 0, b"", [], []


if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._frontend import Multiplexer as Multiplexer  # noqa: PLC0414 - exported
else:
    Multiplexer = NoMultiplexer
