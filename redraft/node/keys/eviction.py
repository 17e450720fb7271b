"""Eviction, which keeps each node within `maxmemory` by deleting keys through its groups' logs.

A node over its limit asks each group's leader to evict the same fraction.  The request states a target size,
so repeated requests and requests from several replicas are harmless.  The leader proposes one entry of keys
at a time (`redraft.replica.state.eviction`).  Meanwhile, clients may refill only part of the freed space, so
writes can't outrun eviction.

A node that has nothing to evict asks the leaders to remove expired keys at once.  It rejects writes only if
it is still over its limit without the keys that had expired when it got there.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Final

from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.expiry import GROWTH_BYTES_MAX
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.key_usage import KeyUsage
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import LARGE_EXCESS, Health
from redraft.node.runtime.scheduler import Event, defer, wait
from redraft.node.transport.keyspace_messages import EvictRequest
from redraft.node.transport.node_messages import ExpireUrgently
from redraft.replica.replica import Replica
from redraft.replica.state.eviction import Sampler
from redraft.replica.statistics import evictable_bytes

KEPT_FREE_DIVISOR: Final = 4
"""Until a group reaches its target size, writes may not refill 1/4 of the space that eviction frees."""
REQUEST_MS: Final = 250.0
"""How long an eviction request stays valid.  A node repeats it at every tick while over its limit."""
EXPIRY_PROGRESS_MS: Final = 1000.0
"""A node over its limit stops waiting for the removal of expired keys if it hasn't shrunk in this time."""


class Eviction:
    """Requests evictions when this node is over `maxmemory`, and runs them in the groups that it leads."""

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupGateway],
        *,
        links: Links,
        heartbeat: Heartbeat,
        health: Health,
        work: PendingWork,
        usage: KeyUsage,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._links = links
        self._heartbeat = heartbeat
        self._health = health
        self._work = work
        self._usage = usage
        self._samplers: defaultdict[int, Sampler] = defaultdict(Sampler)
        self._asked: dict[int, tuple[int, float]] = {}
        """Maps each evicting group to its latest target size in bytes and the time of that request."""
        self.shrinking: dict[int, Event[None]] = {}
        """Maps each evicting group to an event that is notified whenever the group applies entries."""
        self._over_since_ms: float | None = None
        """The wall clock when the node was first measured over its limit, or None if it has room."""
        self._progress = (0, 0.0)
        """The smallest excess in bytes since then, and its monotonic time."""
        health.awaits_expiry = self._awaits_expiry

    def ask_for_room(self) -> None:
        """Ask the groups' leaders to evict or expire keys if this node is over `maxmemory`."""
        context, limit = self._context, self._context.share.maxmemory
        if not limit or (excess := self._health.counted_bytes() - limit) <= 0:
            self._over_since_ms = None
            return
        # Once the node rejects writes, its wait is over, and deletions must not be delayed.
        if not (sizes := self._health.evictable_sizes()) and not self._health.over_memory:
            self._ask_for_expiry()
        total = sum(sizes.values())
        for group, size in sizes.items():
            request = EvictRequest(max(0, size * (total - excess) // total))
            if (route := self._gateways[group].find_route()) is None:
                continue
            if route.leader == context.node_id:
                self.on_request(context.node_id, group, request)
            elif not self._health.is_lagging:  # A lagging node's sizes are out of date.
                self._links.send(route.leader, group, request)

    def _ask_for_expiry(self) -> None:
        for group, leader in self._with_expired_keys(self._context.wall_ms()).items():
            if leader == self._context.node_id:
                self._gateways[group].expire_keys(is_urgent=True)
            else:
                self._links.send(leader, group, ExpireUrgently())

    def _awaits_expiry(self, excess: int) -> bool:
        now_ms = self._context.now_ms()
        if self._over_since_ms is None or excess < self._progress[0]:
            self._progress = excess, now_ms
        if self._over_since_ms is None:
            self._over_since_ms = self._context.wall_ms()
        least, since_ms = self._progress
        has_grown = excess - least > max(self._context.share.maxmemory * LARGE_EXCESS, GROWTH_BYTES_MAX)
        is_shrinking = now_ms - since_ms < EXPIRY_PROGRESS_MS and not has_grown
        return (
            is_shrinking
            and not self._health.evictable_sizes()
            and bool(self._with_expired_keys(self._over_since_ms))
        )

    def _with_expired_keys(self, wall_ms: float) -> dict[int, int]:
        """Return the leader of each group in which keys that expired by `wall_ms` count toward the limit."""
        context = self._context
        if not context.config.active_expire or context.role.is_standby:
            return {}
        return {
            group: route.leader
            for group, replica in context.awake.replicas.items()
            if (replica.disk is None or context.evicts)
            and replica.may_expire(int(wall_ms) + replica.applier.clock_offset_ms)
            and (route := self._gateways[group].find_route()) is not None
        }

    def on_request(self, _peer: int, group: int, message: EvictRequest) -> None:
        """Set a group's target size and start evicting keys, if this node is its leader."""
        replica = self._gateways[group].replica
        if replica is not None and replica.can_propose:
            self._asked[group] = message.stored_bytes, self._context.now_ms()
            if group not in self.shrinking:
                is_wanted = partial(self._is_wanted, group, replica, replica.raft.term, replica.disk)
                self._context.scheduler.spawn(
                    self._shrink, self._gateways[group], replica, only_while=is_wanted
                )

    def advance(self, group: int) -> None:
        """Resume a group's eviction task after the group has applied entries."""
        self.shrinking[group].notify()

    def _is_wanted(self, group: int, replica: Replica, term: int, disk: object) -> bool:
        return (
            group in self._gateways
            and self._gateways[group].replica is replica
            and replica.disk is disk
            and replica.can_propose
            and replica.raft.term == term
            and self._context.now_ms() - self._asked[group][1] < REQUEST_MS
        )

    def _shrink(self, gateway: GroupGateway, replica: Replica) -> None:
        """Propose eviction entries one at a time, until the group is down to its latest target size."""
        group, raft = gateway.group_id, replica.raft
        applied = self.shrinking[group] = Event()
        defer(partial(self._end, group, replica))
        ceiling = evictable_bytes(replica)  # Writes are delayed while the group exceeds this size.
        while True:
            self._work.touch(gateway)
            # Followers must apply evictions promptly, or they ask other groups for space that is already
            # free.
            for peer in raft.progress:
                raft.send_commit_index(peer)
            size, target = evictable_bytes(replica), self._asked[group][0]
            if size <= target or not (self._context.evicts and self._health.has_room(0)):
                return
            replica.delay_writes("eviction", delays=size > ceiling)
            if gateway.route is not None and gateway.route == gateway.find_route():
                # Propose client writes first, since they would otherwise wait for the eviction entry.
                gateway.holds.propose(replica)
            choose, prefetch = partial(self._choose, group, replica), gateway.prefetch
            keys = choose() if prefetch is None else prefetch.read_in_task(choose)
            if not (keys and replica.can_propose):
                return
            index = raft.last_index + 1
            replica.propose_eviction(self._heartbeat.group_clock_ms(replica), keys)
            self._work.touch(gateway)
            ceiling -= size * len(keys) // replica.key_count // KEPT_FREE_DIVISOR
            while replica.applier.applied_index < index:
                wait(applied, 0)

    def _choose(self, group: int, replica: Replica) -> list[bytes]:
        """Return the keys for the next entry.  The group's size may have changed during a prefetch."""
        if (excess := evictable_bytes(replica) - self._asked[group][0]) <= 0:
            return []
        config = self._context.config
        return replica.choose_evictions(self._samplers[group], excess, config, self._usage.scores)

    def _end(self, group: int, replica: Replica) -> None:
        del self.shrinking[group], self._asked[group]
        replica.delay_writes("eviction", delays=False)
        if group in self._gateways:
            self._work.touch(self._gateways[group])
