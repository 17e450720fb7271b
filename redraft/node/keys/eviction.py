"""Eviction: keeps each node within `maxmemory`, by entries of its groups.

A node that is over its limit asks the leaders of its groups to shrink these, all by the same share.  The
request names a size, so it does no harm that several replicas ask, or ask again.  The leader proposes one
entry with keys after the other (`redraft.replica.state.eviction`).  Meanwhile clients may add only part of
what these free, so no load outruns eviction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from redraft.node.requests.key_usage import KeyUsage
from redraft.node.transport.keyspace_messages import EvictRequest
from redraft.replica.state.eviction import Sampler

if TYPE_CHECKING:
    from redraft.node.peers.heartbeat import Heartbeat
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.group_gateway import GroupGateway
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.node.runtime.health import Health
    from redraft.replica.replica import Replica

KEPT_FREE_SHARE: Final = 4
"""Of what an entry frees, one part in so many is not for clients, until the group has its size."""
REQUEST_MS: Final = 250.0
"""How long a request holds.  A node repeats it at every tick, until it has room or a higher limit."""


class _Shrinking(Struct):
    """A group that is led from here, on its way to `target` bytes."""

    term: int
    target: int
    ceiling: int
    """Writes wait while the group is larger."""
    index: int = 0
    """The last entry that evicts."""
    asked_ms: float = 0.0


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
        self.shrinking: dict[int, _Shrinking] = {}

    def tick(self) -> None:
        """Ask for room if this node is over its limit."""
        for group in list(self.shrinking):
            self.advance(group)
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
            begun = _Shrinking(replica.raft.term, 0, replica.stored_bytes)
            shrinking = self.shrinking.setdefault(group, begun)
            shrinking.target, shrinking.asked_ms = message.stored_bytes, self._context.now_ms()
            self.advance(group)

    def advance(self, group: int) -> None:
        """Propose a shrinking group's next eviction, once the last one is applied."""
        shrinking, gateway = self.shrinking[group], self._gateways.get(group)
        if gateway is None or (replica := gateway.replica) is None:
            del self.shrinking[group]
            return
        self._work.touch(gateway)
        leads = replica.can_propose and replica.raft.term == shrinking.term
        is_wanted = self._context.now_ms() - shrinking.asked_ms < REQUEST_MS
        if not (leads and is_wanted and self._propose(gateway, replica, shrinking)):
            del self.shrinking[group]
            replica.holds_writes = False

    def _propose(self, gateway: GroupGateway, replica: Replica, shrinking: _Shrinking) -> bool:
        """Return whether the group goes on shrinking."""
        config, keyspace = self._context.config, replica.applier.keyspace
        if replica.applier.applied_index < shrinking.index:
            return True
        for peer in replica.raft.progress:  # or they ask other groups for the room that is made already
            replica.raft.send_commit_index(peer)
        size = keyspace.stored_bytes
        if size <= shrinking.target or not (self._context.evicts and self._health.has_room(0)):
            return False
        replica.holds_writes = size > shrinking.ceiling
        if gateway.route is not None and gateway.route == gateway.find_route():
            gateway.writes.propose(replica)  # first, as they would wait for an entry in flight
        keys = self._samplers[gateway.group_id].choose(
            keyspace,
            size - shrinking.target,
            config.maxmemory_policy,
            config.maxmemory_samples,
            self._usage.scores,
        )
        if not (keys and replica.can_propose):
            return False
        replica.propose_eviction(self._heartbeat.group_clock_ms(replica), keys)
        shrinking.index = replica.raft.last_index
        shrinking.ceiling -= size * len(keys) // keyspace.key_count // KEPT_FREE_SHARE
        return True
