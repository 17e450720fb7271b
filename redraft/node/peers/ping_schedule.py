"""Chooses the peers to ping, so that heartbeat traffic doesn't grow with the size of the cluster.

Each heartbeat goes to:

1. The replicas of the groups that this node leads, and any other peer that still supports it as leader.
2. A leader that this node follows, if the leader's own heartbeat is late.  Also a peer whose replies on a new
   link all came too late to be timed (`ROUNDS_KEPT`), since it counts as silent until a reply is timed.
3. The *watched* peers.  A peer is watched while this node waits for it because of a late answer to a request,
   a question, a transaction or a tracking client, or when the topology's leader reports it as silent.
4. One of the remaining, *quiet* peers, in rotation.  The rotation is faster while the topology has no leader
   to report silent nodes, and for one pass after a wall clock has stepped.
5. All peers, when this node's health flags have changed.

Elections, reads and leases depend only on rule 1.  An omitted Ping promises and confirms nothing, so safety
doesn't depend on this module.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.raft.state import NEVER_MS
from redraft.topology.state import TOPOLOGY_GROUP

LATE_HEARTBEATS: Final = 1.5
"""A follower pings its leader after this many heartbeat periods without a Ping from the leader."""
FAST_ROTATION_PEERS: Final = 16
"""The number of otherwise unused peers that each heartbeat pings when the rotation is sped up."""


class PingSchedule:
    """Chooses the recipients of a node's heartbeats.  Call `take` once per heartbeat."""

    def __init__(self, context: NodeContext, links: Links, leaders: GroupLeaders) -> None:
        self._context = context
        self._links = links
        self._leaders = leaders
        self.watched: set[int] = set()
        """Extra recipients of the next heartbeat only.  A caller that still waits must add its peer again."""
        self._resting_followers: set[int] = set()
        """A cache of the nodes that follow this node's resting (idle) leaders."""
        self._resting_as_of = (0, 0)
        self.has_news = False
        """Whether the next heartbeat must go to all peers, because this node's health flags changed."""
        self._rotation: list[int] = []
        """The peers that haven't yet been pinged in the current rotation, in reverse order."""
        self._hurried = 0
        """The number of peers still to be pinged at the faster rate after a wall clock step."""

    def take(self, now_ms: float) -> Collection[int]:
        """Return the peers for the next heartbeat."""
        peers, self.watched = self.watched, set()
        has_news, self.has_news = self.has_news, False
        if has_news:
            return self._links.by_peer
        peers |= self._partners(now_ms)
        quiet = self._links.by_peer.keys() - peers
        if quiet:
            peers.update(self._next_in_rotation(quiet))
        return peers

    def _partners(self, now_ms: float) -> set[int]:
        """Return this node's followers, its overdue leaders, and peers whose replies came too late to time.

        A removed replica counts as a follower until its node drops it.
        """
        awake = self._context.awake
        if (as_of := (awake.rested, len(awake.resting))) != self._resting_as_of:
            self._resting_as_of = as_of
            self._resting_followers = {peer for each in awake.resting.values() for peer in each.raft.progress}
        late_ms = now_ms - LATE_HEARTBEATS * self._context.config.heartbeat_ms
        return {
            peer
            for peer, state in self._leaders.liveness.peers.items()
            if state.supporters
            or (state.supporting and state.heard_ms < late_ms)
            or (state.contact_ms == NEVER_MS and state.acked_round)
        }.union(self._resting_followers, *[replica.raft.progress for replica in awake.replicas.values()])

    def _next_in_rotation(self, quiet: set[int]) -> list[int]:
        if self._leaders.liveness.take_clock_step():
            self._hurried = len(quiet)
        is_hurried = self._hurried > 0 or not self._leaders.leader_of(TOPOLOGY_GROUP)
        count = min(len(quiet), FAST_ROTATION_PEERS) if is_hurried else 1
        self._hurried = max(0, self._hurried - count)
        taken: list[int] = []
        while len(taken) < count:
            # Each node starts after its own ID, so that the nodes don't all ping the same peer at once.
            if not self._rotation:
                own = self._context.node_id
                self._rotation = sorted(quiet, key=lambda peer: (peer > own, -peer))
            peer = self._rotation.pop()
            if peer in quiet:
                taken.append(peer)
        return taken
