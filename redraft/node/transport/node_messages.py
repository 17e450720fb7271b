"""Messages between nodes for forwarded requests, blocked clients, pub/sub and node status.

`frames` defines their encoding, and `redraft.raft.messages` has the consensus messages.  A message contains
neither its group nor its sender, because the frame carries the group and the link identifies the sender.
IDs, incarnations, sequence numbers and indexes are unsigned 64-bit numbers, and `clock_ms` is a group's
clock.

`replies` has one complete RESP reply per command.  Two special replies are meant for the node, not its
client:

- `!moved`: the group doesn't serve the command's slots, so the node sends it to another group.
- `!later`: the command wasn't executed because the replies before it are large.  The node resends it when the
  client has read them.

ClusterRole carries the newest cluster role that the sender knows.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from redraft.base.apply_format import GROUP_ID_MAX
from redraft.base.long_reply import Reply
from redraft.topology.role import ClusterRole

NO_GROUP: Final = GROUP_ID_MAX + 1
"""The group ID in frames that don't belong to any group."""


class ForwardStatus(IntEnum):
    """The outcome of a forwarded request batch or read.  The values are part of the wire format."""

    DONE = 0
    """The request was processed, and `replies` has one reply per command."""
    NOT_LEADER = 1
    """The request was rejected because the node doesn't lead the group.  `replies` is empty."""
    REFUSED = 2
    """The request was rejected.  `replies` has a single error, which answers every command."""


class ForwardBatch(msgspec.Struct, frozen=True, gc=False):
    """An encoded request batch (`redraft.replica.request_batch`) for the group's leader to propose."""

    batch: bytes


class WaitingBatch(msgspec.Struct, array_like=True, gc=False):
    """A `ForwardBatch` that the leader proposes when the locks on its keys end."""

    batch: bytes


class Unlocked(msgspec.Struct, array_like=True, gc=False):
    """Tells a node without a replica that the group has released locks since it refused that node."""

    next_in_queue: list[int]
    """The numbers of that node's queued transactions that may now lock their keys."""
    grants: int
    """A count that grows whenever the lock queue advances."""
    places: dict[int, int | None] = {}
    """For how many others each of that node's queued transactions must wait.  Release 0.9 doesn't tell."""


class Delegate(msgspec.Struct, array_like=True, gc=False):
    """Jobs for another node to run and answer with a BatchReply (`transactions.requests.delegation`)."""

    incarnation: int
    sequence: int
    acknowledged_below: int
    payload: bytes


class BatchReply(msgspec.Struct, frozen=True, gc=False):
    """The replies to a forwarded request batch, which its incarnation and sequence number identify."""

    origin_incarnation: int
    sequence: int
    status: int
    replies: list[Reply]


class ForwardRead(msgspec.Struct, frozen=True, gc=False):
    """Reads for the receiver to execute."""

    request_id: int
    mark_count: int
    """Always 1.  No release has sent or accepted reads of several RESP versions in one message."""
    mark: int
    """The number of commands and their RESP version (`redraft.replica.request_batch.mark`)."""
    data: bytes


class ReadReply(msgspec.Struct, frozen=True, gc=False):
    """The replies to the ForwardRead that has the same `request_id`."""

    request_id: int
    status: int
    replies: list[Reply]


class ReadIndexRequest(msgspec.Struct, frozen=True, gc=False):
    """A follower's request for a read index (thesis §6.4).  Request IDs are never reused."""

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
    """Asks the leader to log the removal of expired keys, because a read found one at `clock_ms`."""

    clock_ms: int


class CancelRead(msgspec.Struct, array_like=True):
    """Says that nobody waits for the ForwardRead with this `request_id` any more."""

    request_id: int


class DeferRead(msgspec.Struct, array_like=True):
    """Says that the clients of the ForwardRead with this `request_id` have stopped sending."""

    request_id: int


class StillReading(msgspec.Struct, array_like=True):
    """Says that the ForwardRead with this `request_id` is a long read, so that its wait begins anew."""

    request_id: int


class ExpireUrgently(msgspec.Struct, array_like=True):
    """Asks the leader to remove expired keys ahead of writes, because the sender is over `maxmemory`."""


class Wait(msgspec.Struct, frozen=True, gc=False):
    """Registers a blocked request, which has already waited for `waited_ms`, with the group's leader.

    The leader sends Wake when a retry may succeed (`redraft.replica.wait_queue`).  A repeated ticket means
    that the retry found nothing and the client is still blocked.
    """

    ticket: int
    waited_ms: int
    request: bytes


class Wake(msgspec.Struct, frozen=True, gc=False):
    """Tells a node to retry the blocked request that it registered under this ticket."""

    ticket: int


class CancelWait(msgspec.Struct, frozen=True, gc=False):
    """Tells the leader that the request with this ticket is no longer blocked."""

    ticket: int


Topic: TypeAlias = tuple[bool, bytes]
"""Whether a channel is a shard channel, and its name."""


class Published(msgspec.Struct, frozen=True, gc=False):
    """A client published a message on a channel or shard channel, for the receiver's subscribers."""

    shard: bool
    channel: bytes
    message: bytes


class Stamp(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Says where a commit stands among those that have used the same keys."""

    name: tuple[int, int, int]
    places: list[tuple[tuple[int, int, int], list[int]]]
    """Its position in each group (`redraft.commands.transaction`), and the hashes of its keys there."""


class Ordered(Published, array_like=True, frozen=True, gc=False):
    """A client's message, with what is needed to put it in order (`server.pubsub.message_order`)."""

    connection: int
    stamp: Stamp | None
    """It has no `places` if the link's previous stamp is the same."""
    rank: int
    """Orders the messages of a commit that has the jobs of several connections."""


class LoadReport(msgspec.Struct, frozen=True, gc=False):
    """The load of the sender, for the leader of the topology group (`redraft.node.balancer.load_reports`)."""

    data: bytes


class AclVersion(msgspec.Struct, frozen=True, gc=False):
    """Reports that the sender has saved and is enforcing this version of the ACL users."""

    version: int


class RoleEpoch(msgspec.Struct, array_like=True):
    """Announces that all of the sender's later batches were admitted under this cluster role epoch."""

    epoch: int


class Missed(msgspec.Struct, array_like=True):
    """The sender leads the topology group, and these nodes have stopped answering its heartbeats."""

    nodes: list[int]


class TimeBasis(IntEnum):
    """What a node's estimate of the time rests on, from worst to best."""

    NONE = 0
    """There is no estimate, so no group's clock may start."""
    GUESS = 1
    """The time is that of the earliest clock in reach, so it is ahead only if all of them are."""
    KNOWN = 2
    """A majority of the clocks has agreed on the time."""


class TimeReport(msgspec.Struct, array_like=True):
    """The time of most wall clocks, and the sender's steady time (`redraft.node.runtime.cluster_time`)."""

    cluster_ms: float
    steady_ms: float
    is_settled: bool
    basis: TimeBasis
    sent_ms: float
    """The sender's monotonic time."""
    asked_ms: float | None = None
    """The `sent_ms` of the report that this one answers."""


class ProbeRequest(msgspec.Struct, array_like=True):
    """Asks the receiver to ping these nodes, which don't answer the sender."""

    nodes: list[int]
    is_check: bool = False
    """Whether a health check asks, about nodes that do answer the sender."""


class PeerHosts(msgspec.Struct, array_like=True):
    """The IP addresses of those nodes of a ProbeRequest that the sender has a link to."""

    hosts: dict[int, str]


class ProbeReply(msgspec.Struct, array_like=True):
    """A node of a ProbeRequest has answered the sender.  `claims` maps the groups that it leads to terms."""

    node: int
    claims: dict[int, int]


class BrokenLinks(msgspec.Struct, array_like=True):
    """Lists all nodes that the sender can't reach although they are running."""

    nodes: list[int]


class VitalsRequest(msgspec.Struct, array_like=True):
    """Asks a peer for its monitoring statistics, which it sends in a `VitalsReply`."""


class VitalsReply(msgspec.Struct, array_like=True):
    """The sender's monitoring statistics: `redraft.server.monitoring.vitals.Vitals` as a MessagePack map."""

    data: bytes


NodeMessage: TypeAlias = (
    ForwardBatch
    | WaitingBatch
    | Unlocked
    | Delegate
    | BatchReply
    | ForwardRead
    | ReadReply
    | ReadIndexRequest
    | ReadIndexReply
    | ExpireRequest
    | CancelRead
    | DeferRead
    | StillReading
    | ExpireUrgently
    | Wait
    | Wake
    | CancelWait
    | Published
    | Ordered
    | LoadReport
    | AclVersion
    | Missed
    | TimeReport
    | ProbeRequest
    | ProbeReply
    | PeerHosts
    | BrokenLinks
    | ClusterRole
    | RoleEpoch
    | VitalsRequest
    | VitalsReply
)
