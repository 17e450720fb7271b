"""Messages between nodes on behalf of clients: request batches, reads, blocked clients, Pub/Sub, load.

`frames` defines their encoding, `redraft.replica` how a group handles them.  Messages of the consensus layer
are in `redraft.raft.messages`.  Messages contain neither group nor sender: the frame carries the group, and
the link identifies the sender.  Ids, incarnations, sequences and indexes are unsigned 64-bit numbers;
`clock_ms` is a group's clock; replies are complete RESP replies, one per command.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from redraft.base.limits import GROUP_ID_MAX
from redraft.topology.role import ClusterRole

NO_GROUP: Final = GROUP_ID_MAX + 1
"""The group number of frames that concern no group."""


class ForwardStatus(IntEnum):
    """The status of a forwarded request batch or read.  The numbers are sent to peers."""

    DONE = 0
    """`replies` has one reply per command."""
    NOT_LEADER = 1
    """Not accepted: the node does not lead the group; `replies` is empty."""
    REFUSED = 2
    """Not accepted: `replies` has a single error, which is the reply to every command."""


class ForwardBatch(msgspec.Struct, frozen=True, gc=False):
    """An encoded request batch (`redraft.replica.request_batch`) for the group's leader to propose."""

    batch: bytes


class BatchReply(msgspec.Struct, frozen=True, gc=False):
    """Replies to one request batch of the receiver, identified by incarnation and sequence."""

    origin_incarnation: int
    sequence: int
    status: int
    replies: list[bytes]


class ForwardRead(msgspec.Struct, frozen=True, gc=False):
    """Reads for the leader to execute.  `marks` are (number of commands, RESP version) of each connection."""

    request_id: int
    marks: Sequence[tuple[int, int]]
    data: bytes


class ReadReply(msgspec.Struct, frozen=True, gc=False):
    """Replies to a ForwardRead."""

    request_id: int
    status: int
    replies: list[bytes]


class ReadIndexRequest(msgspec.Struct, frozen=True, gc=False):
    """A follower asks the leader for a read index (thesis §6.4).  Ids are never reused."""

    request_id: int


class ReadIndexReply(msgspec.Struct, frozen=True, gc=False):
    """The index that a follower must have applied before it reads, confirmed after the request arrived.

    `ok` is False if the sender does not lead the group; the other fields are 0 then.
    """

    request_id: int
    ok: bool
    read_index: int
    clock_ms: int


class ExpireRequest(msgspec.Struct, frozen=True, gc=False):
    """A read found a key expired at `clock_ms`: the leader should log its removal."""

    clock_ms: int


class Wait(msgspec.Struct, frozen=True, gc=False):
    """A client of the sender is blocked by a request, since `waited_ms`.

    The receiver sends Wake when the request may succeed (`redraft.replica.wait_queue`).  If the sender
    repeats the ticket, the request did not succeed and the client stays blocked.
    """

    ticket: int
    waited_ms: int
    request: bytes


class Wake(msgspec.Struct, frozen=True, gc=False):
    """The request that the receiver registered with this ticket may succeed now."""

    ticket: int


class CancelWait(msgspec.Struct, frozen=True, gc=False):
    """The client with this ticket of the sender is no longer blocked."""

    ticket: int


class Published(msgspec.Struct, frozen=True, gc=False):
    """A client published a message on a channel or shard channel, for the receiver's subscribers."""

    shard: bool
    channel: bytes
    message: bytes


class LoadReport(msgspec.Struct, frozen=True, gc=False):
    """The load of the sender, for the leader of the topology group (`redraft.node.balancer.load_reports`)."""

    data: bytes


class AclVersion(msgspec.Struct, frozen=True, gc=False):
    """The sender has saved this version of the users, and it is in force there."""

    version: int


class RoleEpoch(msgspec.Struct, array_like=True):
    """The sender's later batches have only writes that it has admitted under this epoch of the role."""

    epoch: int


class Missed(msgspec.Struct, array_like=True):
    """The sender leads the topology group, and these nodes have stopped answering its heartbeats."""

    nodes: list[int]


class VitalsRequest(msgspec.Struct, array_like=True):
    """The receiver should send a `VitalsReply`."""


class VitalsReply(msgspec.Struct, array_like=True):
    """How the sender does (`redraft.server.monitoring.vitals`)."""

    data: bytes


NodeMessage: TypeAlias = (
    ForwardBatch
    | BatchReply
    | ForwardRead
    | ReadReply
    | ReadIndexRequest
    | ReadIndexReply
    | ExpireRequest
    | Wait
    | Wake
    | CancelWait
    | Published
    | LoadReport
    | AclVersion
    | Missed
    | ClusterRole
    | RoleEpoch
    | VitalsRequest
    | VitalsReply
)
