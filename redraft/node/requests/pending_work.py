"""Each group's request queues, and the sets of groups that have work to do.

A large node has thousands of groups, of which few are busy.  Code that changes a group records the resulting
work here.  `redraft.node.flush_cycle` and the node's ticks then do that work in a safe order.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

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


class Route(Struct, frozen=True, gc=False):
    """Where a group's requests go.  Unanswered requests are resent when it changes."""

    leader: int
    term: int
    link_id: int


class PathServices(Struct, frozen=True):
    """The node-wide components that every group's read and write paths use."""

    context: NodeContext
    links: Links
    liveness: Liveness
    heartbeat: Heartbeat
    health: Health
    work: PendingWork


class GroupQueues:
    """The state that a group's read and write paths share: its route, replica and waiting requests."""

    __slots__ = ("group", "group_id", "prefetch", "proposals", "read_queue", "replica", "route")
    proposals: Proposals
    read_queue: ReadIndexQueue

    def __init__(self, group: Group) -> None:
        self.group = group
        self.group_id = group.group_id
        self.replica: Replica | None = None
        self.prefetch: ReplicaPrefetch | None = None
        self.route: Route | None = None
        """The route to the leader as of the gateway's last `pump`, or None if there was no leader."""

    @property
    def idle(self) -> bool:
        """Whether the group has no unanswered requests on this node."""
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

    def waits_since_ms(self) -> float:
        """Return since when the oldest request has awaited the leader, by the request clock, or infinity."""
        writes, reads, since_ms = self.proposals, self.read_queue, inf
        for batches in (writes.inflight.values(), reads.forwarded.values(), reads.unconfirmed):
            for batch in batches:
                since_ms = min(since_ms, batch.since_ms)
        for requests in (writes.pending, writes.postponed, reads.pending):
            if requests:
                since_ms = min(since_ms, requests[0].submitted_ms)
        return since_ms


class PendingWork:
    """The sets of groups that have work to do.  The code that does the work empties the set.

    The sets are dicts, whose order doesn't depend on memory addresses, so simulations are deterministic.
    """

    def __init__(self, gateways: Mapping[int, GroupQueues], leaders: GroupLeaders) -> None:
        self._gateways = gateways
        self.leaders = leaders
        self.timers = Timers()
        self.to_pump: dict[GroupQueues, None] = {}
        """The gateways that may be able to propose or forward requests."""
        self.to_collect: dict[Replica, None] = {}
        """The replicas whose Raft core may have output."""
        self.to_apply: dict[GroupQueues, None] = {}
        """The gateways whose replica has committed entries to apply."""
        self.to_free: dict[GroupQueues, None] = {}
        """The gateways whose replica has memory to free, which is done incrementally at each tick."""
        self.unanswered: dict[GroupQueues, None] = {}
        """The gateways with unanswered requests, which must be checked for timeouts."""

    def touch(self, gateway: GroupQueues) -> None:
        """Make the next flush advance a gateway's requests and send its replica's output."""
        self.to_pump[gateway] = None

    def wake(self, gateway: GroupQueues) -> None:
        """Make the next flush resume applying a group's entries, if it still has a local replica."""
        if gateway.replica is not None:
            self.to_apply[gateway] = None

    def stepped(self, replica: Replica) -> None:
        """Schedule the work that follows an input to a Raft core, such as a leader change or a commit."""
        gateway = self._gateways[replica.group.group_id]
        self.to_collect[replica] = None
        raft = replica.raft
        if (raft.term, raft.leader_id) != replica.known_leadership:
            replica.leadership_changed()
            self.leaders.changed(replica)
            self.to_pump[gateway] = None
        if replica.applier.applied_index < raft.commit_index:
            self.to_apply[gateway] = None
            if replica.batches or gateway.proposals.pending:
                self.to_pump[gateway] = None  # The commit may have made room for another entry.

    def has_garbage(self, replica: Replica) -> None:
        """Schedule freeing a replica's unused memory, even though it has applied no entries."""
        self.to_free[self._gateways[replica.group.group_id]] = None

    def discard_replica(self, replica: Replica, gateway: GroupQueues) -> None:
        """Cancel the pending work of a removed replica."""
        self.to_collect.pop(replica, None)
        self.to_apply.pop(gateway, None)

    def discard(self, gateway: GroupQueues) -> None:
        """Cancel the pending work of a removed group."""
        for gateways in (self.to_pump, self.to_apply, self.to_free, self.unanswered):
            gateways.pop(gateway, None)
