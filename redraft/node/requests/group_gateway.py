"""A node's gateway to one group, through which all its clients' requests for that group pass.

A node has a gateway for every group, whether it leads it, follows it or has no replica of it.  The gateway
tracks the route to the leader and the local replica, if any.  `write_path` and `read_path` do the work on
requests, and the gateway notifies them of route changes, applied entries and timeouts.  `holds` decides when
the queued writes go on.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, Protocol

from redraft.base.denial import NO_DISK_ROOM
from redraft.base.limits import APPLY_SLICE_BYTES
from redraft.node.peers.clock_sync import ClockSync
from redraft.node.requests.batch_delay import BatchWindow
from redraft.node.requests.expiry import Expiry
from redraft.node.requests.holds import QueueHolds
from redraft.node.requests.large_writes import PART_BYTES
from redraft.node.requests.latches import Latches
from redraft.node.requests.peer_replies import ForwardedRead
from redraft.node.requests.pending_work import GroupQueues, PathServices, Route
from redraft.node.requests.prefetcher import Prefetcher
from redraft.node.requests.read_executor import ReadExecutor
from redraft.node.requests.read_path import ReadPath, ReadRounds
from redraft.node.requests.replica_prefetch import prefetch_for
from redraft.node.requests.write_path import WritePath
from redraft.node.transport.node_messages import CancelRead, DeferRead, ForwardRead
from redraft.raft.core import LEADER
from redraft.raft.messages import RESERVE_INCOMPLETE
from redraft.replica.proposals import CLUSTERDOWN, STILL_LOADING, Proposals
from redraft.replica.read_index import ReadBatch, ReadIndexQueue
from redraft.replica.replica import Replica
from redraft.replica.request import Request, refuse_all
from redraft.topology.cluster_map import Group

EXPIRY_MARGIN_MS: Final = 500
"""How long before a key expires a resting leader wakes up, to allow for clock corrections and dozing."""


class ChangePublisher(Protocol):
    """Publishes an entry's key changes before its replies are sent (`redraft.node.keys.change_feed`)."""

    is_recording: bool

    def publish(self, replica: Replica, *, has_replies: bool = False) -> None:
        """Deliver the key changes that a replica has recorded, and start its recording if necessary."""


class GatewayServices(PathServices, frozen=True):
    """The node-wide components that all group gateways use."""

    latches: Latches
    write_window: BatchWindow
    read_window: BatchWindow
    read_rounds: ReadRounds
    read_executor: ReadExecutor
    prefetcher: Prefetcher
    step_aside: Callable[[Group], bool]
    """Transfers a group's leadership to a voter with free disk space, or returns False if there is none."""
    clock_sync: ClockSync
    change_feed: ChangePublisher


class GroupGateway(GroupQueues):
    """Accepts this node's requests for one group, sends them to its leader and applies its entries."""

    __slots__ = (
        "_claimed",
        "_claims_version",
        "_services",
        "_work",
        "expiry",
        "holds",
        "reads",
        "refusal",
        "writes",
    )

    def __init__(self, group: Group, services: GatewayServices) -> None:
        super().__init__(group)
        self._services = services
        self._work = services.work
        self._claims_version = -1
        self._claimed: Route | None = None
        """The route to the node that claims to lead the group, valid while no claim or link has changed."""
        self.refusal = b""
        """The error reply to all requests while the group is set aside after a crash loop, or else empty.

        `redraft.node.control.crash_loops` sets it.
        """

    def _make_paths(self) -> None:
        services, context = self._services, self._services.context
        self.proposals = Proposals(
            context.node_id,
            context.incarnation,
            bytes_max=context.config.entry_bytes_max,
            commands_max=context.config.entry_commands_max,
            refuse=context.refused,
        )
        self.read_queue = ReadIndexQueue(unconfirmed_max=context.config.inflight_reads_max)
        self.expiry = Expiry(self, self.submit, services)
        self.writes = WritePath(self, services, services.write_window, services.step_aside)
        self.holds = QueueHolds(self, services, self.writes, services.latches)
        self.reads = ReadPath(
            self, self.expiry, services, services.read_window, services.read_rounds, services.read_executor
        )

    # ---- requests ----

    def submit(self, request: Request) -> None:
        """Queue a request for the next flush."""
        request.submitted_ms = self._services.context.request_clock.now_ms()
        if not request.write:
            self.reads.delay.arrived(request.connections)
            self.read_queue.pending.append(request)
        else:
            self.writes.delay.arrived(request.connections)
            self.proposals.submit(request)
        self._work.unanswered[self] = None
        self._work.to_pump[self] = None

    def on_forward_read(self, peer: int, message: ForwardRead) -> None:
        """Execute reads that a peer has forwarded, in the same way as local reads."""
        self.submit(ForwardedRead(self, self._services.links, peer, message))

    def on_cancel_read(self, peer: int, message: CancelRead) -> None:
        """Mark reads that a peer has forwarded as abandoned."""
        self.read_queue.awaited.pop((peer, message.request_id), None)

    def on_defer_read(self, peer: int, message: DeferRead) -> None:
        """Mark reads that a peer has forwarded as deferred."""
        if (peer, message.request_id) in self.read_queue.awaited:
            self.read_queue.awaited[peer, message.request_id] = True

    def pump(self) -> None:
        """Advance the queued requests: propose or forward writes, and obtain a read index for reads."""
        if self._services.context.drains_writes:
            self.proposals.fence()
        if self.proposals.pending and self._services.heartbeat.denial(self.group) == NO_DISK_ROOM:
            flags = map(self._services.heartbeat.flags_of, self.group.voters)
            self.proposals.deny_growth(0, even_if_mixed=any(each & RESERVE_INCOMPLETE for each in flags))
        elif self.proposals.pending_bytes >= PART_BYTES:
            self.proposals.deny_growth(self._services.heartbeat.room_of(self.group), even_if_mixed=True)
        route = self.find_route()
        if route != self.route:
            self._change_route(route)
        if route is None:
            return
        replica, reads = self.replica, self.read_queue
        if reads.pending and self._services.health.search_peers:
            self.reads.divert_searches(route.leader)
        if replica is not None and route.leader == self._services.context.node_id:
            barriers = self.holds.barriers
            has_writes = self.proposals.pending or replica.batches or barriers.waiting or barriers.is_open
            if has_writes and not self.holds.propose(replica):
                return
            if reads.pending or reads.followers:
                self.reads.confirm(replica)
            if self.expiry.writes_proposed.waiters:
                self.expiry.writes_proposed.notify()
        else:
            if self.proposals.pending:
                self.holds.forward(route)
            if reads.pending or reads.followers:
                (self.reads.ask if self.reads.leases is None else self.reads.read_or_ask)(route)

    def find_route(self) -> Route | None:
        """Return the current route to the group's leader, or None if no leader is reachable."""
        if self.refusal:
            return None
        services, replica = self._services, self.replica
        if replica is None:
            liveness = services.liveness
            if (version := liveness.change_count + liveness.claims_heard) != self._claims_version:
                self._claims_version = version
                self._claimed = self._route_to(*liveness.claimed_leader(self.group_id))
            return self._claimed
        leader, term = replica.raft.leader_id, replica.raft.term
        if leader == services.context.node_id:
            return Route(leader, term, 0) if replica.can_propose else None
        # A removed replica gets no Raft messages from later leaders.
        if services.context.node_id not in replica.raft.configuration.voters and not replica.is_voter:
            claimed, claimed_term = services.liveness.claimed_leader(self.group_id)
            if claimed and (claimed_term > term or not leader):
                leader, term = claimed, claimed_term
        return self._route_to(leader, term)

    def _route_to(self, leader: int, term: int) -> Route | None:
        link = self._services.links.by_peer.get(leader)
        return None if link is None else Route(leader, term, link.link_id)

    def can_delegate(self) -> bool:
        """Return whether the group has a leader that a recall would reach, and a session for this node."""
        route = self.find_route()
        if route is None or not self.proposals.is_registered:
            return False
        if route != self.route:
            self._work.touch(self)
        return route == self.route

    def _change_route(self, route: Route | None) -> None:
        self.route = route
        self.expiry.reset()
        self.read_queue.reset()
        if route is not None:
            self.writes.resend(route)
        if route is None or route.leader != self._services.context.node_id:
            self.holds.barriers.cancel()

    # ---- apply ----

    def apply(self, replica: Replica) -> bool:
        """Apply a slice of committed entries and answer the waiting requests.  Return whether more remain."""
        services = self._services
        while replica.proposed and replica.proposed[0][0] <= replica.raft.commit_index:
            waited_ms = services.context.now_ms() - replica.proposed.popleft()[1]
            services.context.measurements.commit_times.add(int(waited_ms * 1000))
            self.writes.round.add(waited_ms)
        applier = replica.applier
        if replica.is_stalled or (self.prefetch is not None and self.prefetch.delays_apply):
            return False
        if applier.applied_index < replica.raft.commit_index and not replica.lagging_indexes:
            self._apply_slice(replica)
            if self.holds.waiting.applied.waiters:
                self.holds.waiting.applied.notify()
            reads = self.read_queue
            if replica.clock is None and replica.raft.role is LEADER:
                self.start_clock(replica)
            elif (
                self.proposals.pending
                or replica.batches
                or self.holds.barriers.waiting
                or reads.pending
                or reads.followers
                or self.expiry.writes_proposed.waiters
            ):
                self._work.touch(self)
            if reads.slow:
                self.expiry.applied.notify()
            if reads.ready:
                self.reads.execute()
        self._work.to_free[self] = None
        return applier.applied_index < replica.raft.commit_index and not applier.is_waiting

    def _apply_slice(self, replica: Replica) -> None:
        feed = self._services.change_feed
        if feed.is_recording and not replica.records_changes:
            feed.publish(replica)
        results = (self.prefetch or replica).apply(APPLY_SLICE_BYTES)
        if feed.is_recording:
            feed.publish(replica, has_replies=bool(results))
        # A leader that is catching up applies batches of earlier terms, which their origins send again.
        self.writes.applied(results, leads=replica.raft.role is LEADER and not replica.withholds_changes)

    # ---- time ----

    def time_out(self, now_ms: float) -> None:
        """Fail the requests that have waited too long, and retry those whose reply was lost."""
        if self.refusal:
            for request in (*self.read_queue.take_pending(), *self.proposals.close()):
                request.fail(self.refusal)
        # Since the last pump, this node may have lost its leadership, or even its replica.
        route = self.route if self.route == self.find_route() else None
        self.writes.time_out(now_ms, unserved := self.unserved_reply(), route)
        forwarded = [*self.read_queue.forwarded.values()]
        self.reads.time_out(now_ms, unserved)
        if forwarded and self.route is not None:
            self._cancel_abandoned(forwarded, self.route.leader)
        self._work.touch(self)

    def unserved_reply(self) -> bytes:
        """Return the error for a request that was not executed, because the leader didn't serve in time."""
        leader = self._work.leaders.leader_of(self.group_id)
        return STILL_LOADING if leader and self._services.heartbeat.is_loading(leader) else CLUSTERDOWN

    def _cancel_abandoned(self, forwarded: list[ReadBatch], leader: int) -> None:
        """Stop the forwarded reads that have just timed out or lost their clients, or defer them."""
        links = self._services.links
        for batch in forwarded:
            has_timed_out = batch.batch_id not in self.read_queue.forwarded
            if has_timed_out or all(request.is_abandoned for request in batch.requests):
                links.send(batch.sibling or leader, self.group_id, CancelRead(batch.batch_id))
            elif all(request.is_deferred for request in batch.requests):
                links.send(batch.sibling or leader, self.group_id, DeferRead(batch.batch_id))

    def expire_keys(self, *, is_urgent: bool = False) -> None:
        """Start removing expired keys, if this node leads the group and active expiry is on."""
        if self.replica is not None and self._services.context.config.active_expire:
            self.expiry.remove_due_keys(self.replica, is_urgent=is_urgent)

    def until_expiry_ms(self, replica: Replica) -> float:
        """Return how long a leader can rest before it must expire keys, assuming no new entries."""
        if not self._services.context.config.active_expire:
            return inf
        return replica.until_expiry_ms(self._services.heartbeat.group_clock_ms(replica)) - EXPIRY_MARGIN_MS

    def start_clock(self, replica: Replica) -> None:
        """Let a new leader begin to serve, if it has applied its log and knows the time."""
        if replica.needs_clock:
            self._services.clock_sync.start_clock(replica)
            self.follow_steps()
        self._work.touch(self)

    def follow_steps(self) -> None:
        """If this node leads the group, realign the group's Unix time after the wall clocks have stepped."""
        if (replica := self.replica) is not None and self._services.clock_sync.keep_in_step(replica):
            self._work.touch(self)

    def is_in_step(self, replica: Replica) -> bool:
        """Return whether this node leads the group, and the group's clock needs no attention."""
        return self._services.clock_sync.is_in_step(replica)

    # ---- the replica and the group come and go ----

    def replica_added(self, replica: Replica) -> None:
        """Attach a newly opened local replica to the gateway."""
        self.replica = replica
        self.prefetch = prefetch_for(replica, self._services.prefetcher, partial(self._work.wake, self))
        self._work.touch(self)

    def replica_removed(self) -> None:
        """Detach the local replica from the gateway, and requeue the reads that were waiting for it."""
        self._drop_state()
        self.replica = None
        self.reads.replica_removed()
        self._work.touch(self)

    def state_replaced(self) -> None:
        """Restart reads and prefetching after a snapshot or a reload has replaced the replica's state."""
        assert self.replica is not None
        self._drop_state()
        self.replica_added(self.replica)
        self.reads.restart_slow()
        self.reads.execute()

    def _drop_state(self) -> None:
        self.expiry.reset()
        if self.prefetch is not None:
            self.prefetch.close()
            self.prefetch = None

    def close(self) -> None:
        """Shut down the gateway of a removed group.

        Requests that were certainly not executed are redirected.  The others have an unknown outcome.
        """
        self.replica_removed()
        self.writes.delay.close()
        self.reads.delay.close()
        refused = self._services.context.refused
        refuse_all((*self.read_queue.take_pending(), *self.proposals.close()), refused)


class UnusedGateway(GroupGateway):
    """A gateway whose read and write paths haven't been allocated yet.

    The paths take kilobytes, and in a large cluster most groups have no local replica.  On first use the
    object changes its class to `GroupGateway`, so later requests pay nothing for the laziness.
    """

    __slots__ = ()

    def __getattr__(self, name: str) -> object:
        gateway: GroupGateway = self
        gateway.__class__ = GroupGateway
        gateway._make_paths()
        return getattr(gateway, name)

    def pump(self) -> None:
        """Do nothing unless there is a local replica, since no request has been submitted yet."""
        if self.replica is not None:
            super().pump()
