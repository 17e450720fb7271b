"""Eviction: keeps each node within `maxmemory`, by entries of its groups.

A node that is over its limit asks the leaders of its groups to shrink these, all by the same share.  The
request names a size, so it does no harm that several replicas ask, or ask again.  The leader proposes one
entry with keys after the other (`redraft.replica.state.eviction`).  Meanwhile clients may add only part of
what these free, so no load outruns eviction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Final

from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.key_usage import KeyUsage
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.runtime.scheduler import Event, defer, wait
from redraft.node.transport.keyspace_messages import EvictRequest
from redraft.replica.replica import Replica
from redraft.replica.state.eviction import Sampler

KEPT_FREE_SHARE: Final = 4
"""Clients may not use a quarter of what an entry frees, until the group has reached its size."""
REQUEST_MS: Final = 250.0
"""How long a request holds.  A node repeats it at every tick, until it has room or a higher limit."""


class Eviction:
    """One node's requests for room, and the evictions of the groups that it leads."""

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
        """By shrinking group, the size in its last request, and the time of that request."""
        self.shrinking: dict[int, Event[None]] = {}
        """By group, the event that is notified when it has applied entries."""

    def ask_for_room(self) -> None:
        """Ask the groups to shrink if this node is over its limit."""
        context, limit = self._context, self._context.share.maxmemory
        if not (limit and context.evicts) or (excess := self._health.used_bytes() - limit) <= 0:
            return
        sizes = self._health.evictable_sizes()
        total = sum(sizes.values())
        for group, size in sizes.items():
            request = EvictRequest(max(0, size * (total - excess) // total))
            if (route := self._gateways[group].find_route()) is None:
                continue
            if route[0] == context.node_id:
                self.on_request(context.node_id, group, request)
            elif not self._health.is_lagging:  # else its sizes are of the past
                self._links.send(route[0], group, request)

    def on_request(self, _peer: int, group: int, message: EvictRequest) -> None:
        """A replica asks for room."""
        replica = self._gateways[group].replica
        if replica is not None and replica.can_propose:
            self._asked[group] = message.stored_bytes, self._context.now_ms()
            if group not in self.shrinking:
                is_wanted = partial(self._is_wanted, group, replica, replica.raft.term)
                self._context.scheduler.spawn(
                    self._shrink, self._gateways[group], replica, only_while=is_wanted
                )

    def advance(self, group: int) -> None:
        """Go on with a shrinking group, which has applied entries."""
        self.shrinking[group].notify()

    def _is_wanted(self, group: int, replica: Replica, term: int) -> bool:
        return (
            group in self._gateways
            and self._gateways[group].replica is replica
            and replica.can_propose
            and replica.raft.term == term
            and self._context.now_ms() - self._asked[group][1] < REQUEST_MS
        )

    def _shrink(self, gateway: GroupGateway, replica: Replica) -> None:
        """Propose one eviction after another, until the group has the size that was last asked for."""
        group, raft = gateway.group_id, replica.raft
        applied = self.shrinking[group] = Event()
        defer(partial(self._end, group, replica))
        ceiling = replica.stored_bytes  # Writes wait while the group is larger.
        while True:
            self._work.touch(gateway)
            for peer in raft.progress:  # Otherwise they ask other groups for room that is made already.
                raft.send_commit_index(peer)
            size, target = replica.stored_bytes, self._asked[group][0]
            if size <= target or not (self._context.evicts and self._health.has_room(0)):
                return
            replica.delays_writes = size > ceiling
            if gateway.route is not None and gateway.route == gateway.find_route():
                gateway.writes.propose(replica)  # They go first, as they would wait for an entry in flight.
            index = raft.last_index + 1
            if not (count := self._propose(group, replica, size - target)):
                return
            ceiling -= size * count // replica.key_count // KEPT_FREE_SHARE
            while replica.applier.applied_index < index:
                wait(applied, 0)

    def _propose(self, group: int, replica: Replica, excess: int) -> int:
        """Propose an entry that evicts up to about `excess` bytes, and return the number of its keys."""
        keys = replica.choose_evictions(
            self._samplers[group], excess, self._context.config, self._usage.scores
        )
        if not (keys and replica.can_propose):
            return 0
        replica.propose_eviction(self._heartbeat.group_clock_ms(replica), keys)
        return len(keys)

    def _end(self, group: int, replica: Replica) -> None:
        del self.shrinking[group], self._asked[group]
        replica.delays_writes = False
        if group in self._gateways:
            self._work.touch(self._gateways[group])
