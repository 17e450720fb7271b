"""A node's gateway to one group, which it leads, follows or only knows: the way of its clients' requests.

Knows the route to the group's leader, and the group's replica on this node if there is one.  Writes and reads
take their own paths (`write_path`, `read_path`); this ties them to the route, to apply and to the clock.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from msgspec import Struct

from redraft.base.limits import APPLY_SLICE_BYTES, EXPIRE_KEYS_MAX, EXPIRE_KEYS_ON_DISK
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.requests.entry_prefetch import EntryPrefetch
from redraft.node.requests.read_path import ReadPath
from redraft.node.requests.write_path import WritePath
from redraft.node.requests.write_prefetch import HELD_BYTES_MIN, WritePrefetch
from redraft.raft.core import LEADER
from redraft.replica.request import Request, refuse_all
from redraft.storage.engine.interface import is_durable

if TYPE_CHECKING:
    from redraft.node.peers.heartbeat import Heartbeat
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.batch_delay import BatchWindow
    from redraft.node.requests.key_usage import KeyUsage
    from redraft.node.requests.long_read_scheduler import LongReads
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.requests.prefetcher import Prefetcher
    from redraft.node.requests.read_rounds import ReadRounds
    from redraft.node.runtime.context import NodeContext
    from redraft.node.runtime.health import Health
    from redraft.node.runtime.steady_wall_clock import SteadyWallClock
    from redraft.raft.liveness import Liveness
    from redraft.replica.replica import Replica
    from redraft.topology.cluster_map import Group

EXPIRY_HORIZONS_MS: Final = tuple(1000 * 4**power for power in range(6, 0, -1))
"""An engine on disk only says whether a key may expire by a given time; it is asked about these."""
EXPIRY_MARGIN_MS: Final = 500
"""A leader wakes so early: its clock may be corrected, and its node may doze."""

Route = tuple[int, int, int]
"""(leader, term, link id): where requests go; what is unanswered is sent again when it changes."""


class ChangePublisher(Protocol):
    """Passes on what entries change, before they are answered: `redraft.node.keys.change_feed`."""

    is_recording: bool

    def publish(self, replica: Replica) -> None:
        """Pass on what a replica has recorded, and let it record from now on."""


class GatewayServices(Struct, frozen=True):
    """What the gateways of a node use of it."""

    context: NodeContext
    links: Links
    liveness: Liveness
    heartbeat: Heartbeat
    health: Health
    work: PendingWork
    write_window: BatchWindow
    read_window: BatchWindow
    read_rounds: ReadRounds
    long_reads: LongReads
    prefetcher: Prefetcher
    step_aside: Callable[[Group], bool]
    """Hands a group over to a voter with room on its disk; returns False if there is none."""
    steady_wall_clock: SteadyWallClock
    change_feed: ChangePublisher
    key_usage: KeyUsage


class GroupGateway:
    """One group as this node's clients see it."""

    __slots__ = (
        "_cold_writes",
        "_expiry_index",
        "_expiry_keys_left",
        "_services",
        "_work",
        "entries",
        "group",
        "group_id",
        "reads",
        "refusal",
        "replica",
        "route",
        "writes",
    )  # fmt: skip

    def __init__(self, group: Group, replica: Replica | None, services: GatewayServices) -> None:
        self._services = services
        self._work = services.work
        self.group = group
        self.group_id = group.group_id
        self.replica = replica
        self.route: Route | None = None
        """As of the last `pump`."""
        self.refusal = b""
        """The reply to all requests while the group is set aside (`redraft.node.control.crash_loops`)."""
        self._expiry_index = 0
        """The entry that removes expired keys; another is proposed once it is applied."""
        self._expiry_keys_left = 0
        self._make_paths()

    def _make_paths(self) -> None:
        services = self._services
        self.writes = WritePath(self, services)
        self.reads = ReadPath(self, services)
        self._cold_writes = WritePrefetch(services.prefetcher, partial(self.submit, is_loaded=True))
        self.entries = EntryPrefetch(services.prefetcher, partial(services.work.wake, self))

    # ---- requests ----

    def submit(self, request: Request, *, is_loaded: bool = False) -> None:
        """Take a request; it is completed later, or within the next flush."""
        services, replica = self._services, self.replica
        request.submitted_ms = services.context.request_clock.now_ms()
        if request.write:
            if (
                len(request.data) >= HELD_BYTES_MIN
                and replica is not None
                and replica.applier.keyspace.engine.on_disk
                and not is_loaded
                and (request.is_bundle or request.takes_long_replies)  # of clients
            ):
                self._work.unanswered[self] = None
                self._cold_writes.submit(request, replica.applier.keyspace)
                return
            self.writes.delay.arrived(request.connections)
            self.writes.proposals.submit(request)
        else:
            self.reads.delay.arrived(request.connections)
            self.reads.queue.pending.append(request)
        self._work.unanswered[self] = None
        self._work.to_pump[self] = None

    @property
    def idle(self) -> bool:
        """Whether nothing waits here, so that no timer has to look at this gateway."""
        proposals = self.writes.proposals
        waiting = proposals.pending or proposals.inflight or proposals.postponed or self._cold_writes.waiting
        return not waiting and self.reads.idle

    def pump(self) -> None:
        """Send on what can go now: writes to the leader or into an entry, reads to be confirmed."""
        route = self.find_route()
        if route != self.route:
            self._change_route(route)
        if route is None:
            return
        replica, reads = self.replica, self.reads.queue
        if replica is not None and route[0] == self._services.context.node_id:
            if (self.writes.proposals.pending or replica.batches) and not self.writes.propose(replica):
                return
            if reads.pending or reads.followers:
                self.reads.confirm(replica)
            if self._expiry_keys_left > 0 and not (self.writes.proposals.pending or replica.batches):
                self._expire_on_disk(replica)
        else:
            if self.writes.proposals.pending:
                self.writes.forward(route)
            if reads.pending or reads.followers:
                self.reads.ask(route)

    def find_route(self) -> Route | None:
        """Return the way to the group's leader as of now, None while there is none."""
        if self.refusal:
            return None
        services, replica = self._services, self.replica
        if replica is None:
            leader, term = services.liveness.claimed_leader(self.group_id)
        else:
            leader, term = replica.raft.leader_id, replica.raft.term
            if leader == services.context.node_id:
                return (leader, term, 0) if replica.can_propose else None
            if not replica.is_voter:  # a later leader tells a removed replica nothing
                claimed, claimed_term = services.liveness.claimed_leader(self.group_id)
                if claimed and (claimed_term > term or not leader):
                    leader, term = claimed, claimed_term
        link_id = services.links.link_id(leader) if leader else 0
        return (leader, term, link_id) if link_id else None

    def _change_route(self, route: Route | None) -> None:
        self.route = route
        self._expiry_index = self._expiry_keys_left = 0  # the entry may have been lost with its leader
        self.reads.reset()
        if route is not None:
            self.writes.resend(route)

    # ---- apply ----

    def apply(self) -> bool:
        """Apply one slice, answer its batches, execute reads that waited for it; True if more is to do."""
        replica, services = self.replica, self._services
        if replica is None:
            return False
        while replica.proposed and replica.proposed[0][0] <= replica.raft.commit_index:
            waited_ms = services.context.now_ms() - replica.proposed.popleft()[1]
            services.context.measurements.commit_times.add(int(waited_ms * 1000))
            self.writes.returning.commit_ms = waited_ms
        applier = replica.applier
        if self.reads.has_executable:
            self.reads.execute(replica)  # those that were left for this turn
        if applier.keyspace.engine.write_stalled:
            return False  # until a checkpoint has made room (`redraft.node.hosting.checkpoints`)
        if self.entries.is_waiting:
            return False  # until threads have read what the next entry needs
        if applier.applied_index < replica.raft.commit_index:
            self._apply_slice(replica)
            wall_ms, now_ms = services.heartbeat.wall_ms(), services.context.now_ms()
            replica.observe_time(wall_ms, now_ms)
            reads = self.reads
            if replica.clock is None and replica.raft.role is LEADER:
                replica.start_clock(wall_ms, now_ms, services.steady_wall_clock.read(now_ms))
                self._work.touch(self)
            elif (
                self.writes.proposals.pending
                or replica.batches
                or reads.queue.pending
                or reads.queue.followers
                or self._expiry_keys_left > 0
            ):
                self._work.touch(self)
            if reads.queue.expired:
                reads.retry_expired(replica)
            if reads.queue.ready:
                reads.execute(replica)
        self._work.to_free[self] = None
        return applier.applied_index < replica.raft.commit_index and not applier.is_waiting

    def _apply_slice(self, replica: Replica) -> None:
        feed, keyspace, leads = (
            self._services.change_feed,
            replica.applier.keyspace,
            replica.raft.role is LEADER,
        )
        if feed.is_recording and keyspace.changes is None:
            feed.publish(replica)
        lookups = keyspace.hits, keyspace.misses
        if keyspace.engine.on_disk:
            results = self.entries.apply(replica, APPLY_SLICE_BYTES)
        else:
            results = replica.apply(APPLY_SLICE_BYTES)
        if not leads:  # reads in entries count once
            keyspace.hits, keyspace.misses = lookups
        if feed.is_recording:
            feed.publish(replica)
        self.writes.applied(results, leads=leads)

    def lazy_free(self) -> bool:
        """Free some of the memory that the replica does not use any more; True if there is more."""
        return self.replica is not None and self.replica.applier.keyspace.lazy_free()

    # ---- time ----

    def tick(self, now_ms: float) -> None:
        """While requests are unanswered: see to those that wait too long, or whose answer was lost."""
        if self.refusal:
            for request in (*self.reads.take_all(), *self.writes.proposals.close()):
                request.fail(self.refusal)
        self.writes.tick(now_ms)
        self.reads.tick(now_ms)
        if self.writes.was_refused:
            self.writes.was_refused, self.route = False, None  # the next pump sends everything again
        self._work.touch(self)

    def expire_keys(self) -> None:
        """At the leader: propose the removal of keys whose deadline has passed."""
        replica = self.replica
        if replica is None or not (replica.can_propose and self._services.context.config.active_expire):
            return
        keyspace = replica.applier.keyspace
        if keyspace.engine.on_disk:
            self._expiry_keys_left = EXPIRE_KEYS_MAX
            self._expire_on_disk(replica)
        else:
            deadline_ms = keyspace.next_deadline_ms()
            if deadline_ms is not None and deadline_ms <= self._services.heartbeat.group_clock_ms(replica):
                self.propose_expiry(replica)

    def until_expiry_ms(self, replica: Replica) -> float:
        """At the leader: return for how long `expire_keys` has nothing to do, unless there is an entry."""
        keyspace = replica.applier.keyspace
        if not (keyspace.expiring_count and self._services.context.config.active_expire):
            return inf
        clock_ms, engine = self._services.heartbeat.group_clock_ms(replica), keyspace.engine
        if is_durable(engine):
            left_ms = next((each for each in EXPIRY_HORIZONS_MS if not engine.may_expire(clock_ms + each)), 0)
        elif (deadline_ms := keyspace.next_deadline_ms()) is not None:
            left_ms = deadline_ms - clock_ms
        else:
            return inf
        return left_ms - EXPIRY_MARGIN_MS

    def _expire_on_disk(self, replica: Replica) -> None:
        """There the entries are small, so several follow each other, with the writes of clients between."""
        keyspace = replica.applier.keyspace
        now_ms = self._services.heartbeat.group_clock_ms(replica) if keyspace.expiring_count else -1
        if not (is_durable(keyspace.engine) and keyspace.engine.may_expire(now_ms)):
            self._expiry_keys_left = 0
        elif self._expiry_index <= replica.applier.applied_index:
            count = EXPIRE_KEYS_ON_DISK if replica.applier.semantics >= RELEASE_0_3 else EXPIRE_KEYS_MAX
            if self.entries.load_expiring(replica, now_ms, count, partial(self._work.touch, self)):
                self._expiry_keys_left -= count
                if keyspace.engine.may_expire(now_ms):  # its outdated bounds were raised
                    self.propose_expiry(replica)

    def follow_wall_clocks(self) -> None:
        """At the leader: let Unix times mean the wall clocks again after these have stepped."""
        replica, services = self.replica, self._services
        if replica is not None and replica.follow_wall_clocks(
            services.heartbeat.wall_ms(), services.context.now_ms()
        ):
            self._work.touch(self)

    def propose_expiry(self, replica: Replica) -> None:
        """Propose the entry that removes expired keys, unless one is on its way or it is the writes' turn.

        A small write waits until no entry is in flight, so an unbroken series of these would starve it.
        """
        if self._expiry_index == replica.raft.last_index and (
            self.writes.proposals.pending or replica.batches
        ):
            return
        if replica.can_propose and self._expiry_index <= replica.applier.applied_index:
            replica.propose_expiry(self._services.heartbeat.group_clock_ms(replica))
            self._expiry_index = replica.raft.last_index
            self._work.touch(self)

    def on_expire_request(self) -> None:
        """A follower's read met an expired key."""
        if self.replica is not None:
            self.propose_expiry(self.replica)

    # ---- the replica and the group come and go ----

    def replica_removed(self) -> None:
        """The group's replica here is gone."""
        self.reads.replica_removed()
        self.entries.reset()
        self._cold_writes.reset()
        self.replica = None
        self._work.touch(self)

    def state_replaced(self) -> None:
        """A snapshot took the place of the replica's state: reads that waited for it may go on."""
        replica = self.replica
        assert replica is not None
        self._expiry_index = 0
        if self.entries.is_waiting:
            self._work.wake(self)
        self.entries.reset()
        self._cold_writes.reset()
        self.reads.execute(replica)
        if self.reads.queue.expired:
            self.reads.retry_expired(replica)
        self._work.touch(self)

    def close(self) -> None:
        """The group is gone: what was not executed goes where its slots are now, the rest is not known."""
        self.replica_removed()
        self.writes.delay.close()
        self.reads.delay.close()
        refused = self._services.context.refused
        refuse_all((*self.reads.take_all(), *self.writes.proposals.close()), refused)


class UnusedGateway(GroupGateway):
    """A gateway without its paths, which take kilobytes: most groups of a large cluster stand elsewhere.

    It turns into a `GroupGateway` when a path is first used, so that later requests pay nothing for this.
    """

    __slots__ = ()

    def _make_paths(self) -> None:
        """Not yet."""

    def __getattr__(self, name: str) -> object:
        gateway: GroupGateway = self
        gateway.__class__ = GroupGateway
        gateway._make_paths()
        return getattr(gateway, name)

    def pump(self) -> None:
        """No request has come yet; see `GroupGateway.pump`."""
        if self.replica is not None:
            super().pump()
