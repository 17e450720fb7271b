"""The requests that wait for each group on a node, and the groups that have something to do.

A large node has thousands of groups, and few of them are busy.  Whoever changes something says here what
follows from it; `flush_cycle` and the node's ticks carry it out, in the order that the promises need.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.replica_prefetch import ReplicaPrefetch
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.runtime.timers import Timers
from redraft.raft.liveness import Liveness
from redraft.replica.proposals import Proposals
from redraft.replica.read_index import ReadIndexQueue
from redraft.replica.replica import Replica
from redraft.topology.cluster_map import Group

Route = tuple[int, int, int]
"""(leader, term, link id): where requests go; what is unanswered is sent again when it changes."""


class PathServices(Struct, frozen=True):
    """The parts of a node that the paths of all its gateways use."""

    context: NodeContext
    links: Links
    liveness: Liveness
    heartbeat: Heartbeat
    health: Health
    work: PendingWork


class GroupQueues:
    """The part of a `GroupGateway` that its paths share: where the group is, and which requests wait."""

    __slots__ = ("group", "group_id", "prefetch", "proposals", "read_queue", "replica", "route")
    proposals: Proposals
    read_queue: ReadIndexQueue

    def __init__(self, group: Group) -> None:
        self.group = group
        self.group_id = group.group_id
        self.replica: Replica | None = None
        self.prefetch: ReplicaPrefetch | None = None
        self.route: Route | None = None
        """The route as of the last pump."""

    @property
    def idle(self) -> bool:
        """Whether no request waits."""
        writes, reads = self.proposals, self.read_queue
        return not (
            writes.pending
            or writes.inflight
            or writes.postponed
            or (self.prefetch is not None and self.prefetch.delayed_writes)
            or reads.pending
            or reads.unconfirmed
            or reads.ready
            or reads.forwarded
            or reads.slow
        )


class PendingWork:
    """The sets of a node's groups that have something to do.  Whoever does the work empties the set.

    The sets are dictionaries, whose order does not depend on addresses: a run from a seed is always the same.
    """

    def __init__(self, gateways: Mapping[int, GroupQueues], leaders: GroupLeaders) -> None:
        self._gateways = gateways
        self._leaders = leaders
        self.timers = Timers()
        self.to_pump: dict[GroupQueues, None] = {}
        """Gateways that may be able to send requests on."""
        self.to_collect: dict[Replica, None] = {}
        """Replicas whose core may have output."""
        self.to_apply: dict[GroupQueues, None] = {}
        """Gateways whose replica has committed entries that are not applied."""
        self.to_free: dict[GroupQueues, None] = {}
        """Gateways whose replica has memory to free, a bit in each tick."""
        self.unanswered: dict[GroupQueues, None] = {}
        """Gateways with unanswered requests, which may time out."""

    def touch(self, gateway: GroupQueues) -> None:
        """Let the next flush pump a gateway, and collect what its replica has to send."""
        self.to_pump[gateway] = None

    def wake(self, gateway: GroupQueues) -> None:
        """Let the next flush apply entries that have waited, unless the replica is gone."""
        if gateway.replica is not None:
            self.to_apply[gateway] = None

    def stepped(self, replica: Replica) -> None:
        """A replica's core took an input: see what that changed of its leader and its commit index."""
        gateway = self._gateways[replica.group.group_id]
        self.to_collect[replica] = None
        raft = replica.raft
        if (raft.term, raft.leader_id) != replica.known_leadership and replica.leadership_changed():
            self._leaders.changed(replica)
            self.to_pump[gateway] = None
        if replica.applier.applied_index < raft.commit_index:
            self.to_apply[gateway] = None
            if replica.batches or gateway.proposals.pending:
                self.to_pump[gateway] = None  # there may be room for another entry

    def has_garbage(self, replica: Replica) -> None:
        """A replica has memory to free, although it has applied nothing."""
        self.to_free[self._gateways[replica.group.group_id]] = None

    def discard_replica(self, replica: Replica, gateway: GroupQueues) -> None:
        """A replica is dropped."""
        self.to_collect.pop(replica, None)
        self.to_apply.pop(gateway, None)

    def discard(self, gateway: GroupQueues) -> None:
        """A group is gone, and its gateway with it."""
        for gateways in (self.to_pump, self.to_apply, self.to_free, self.unanswered):
            gateways.pop(gateway, None)
