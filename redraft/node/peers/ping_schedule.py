"""Which peers a heartbeat goes to: a node's traffic follows those it works with, not the size of the cluster.

A heartbeat goes to

1. the replicas of the groups that this node leads, and whoever else supports it in one;
2. a leader that this node follows, if that leader's own heartbeat is late, and a peer whose answers on a new
   link were all too late to be timed (`ROUNDS_KEPT`), as it counts as silent until one is;
3. the peers that are *watched*: something here waits for them, or the topology's leader misses them;
4. one of the others, the *quiet* peers, in turn.  More take their turn while the topology has no leader to
   say who is silent, and once around after a wall clock has stepped;
5. all peers if this node's flags have changed, and while the cluster may have nodes of release 0.2.

Always true: only rule 1 matters to elections, reads and leases.  A Ping that is left out promises nothing and
confirms nothing, so safety does not depend on anything here.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from redraft.commands.semantics import RELEASE_0_3
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.raft.state import NEVER_MS
from redraft.topology.state import TOPOLOGY_GROUP

LATE_HEARTBEATS: Final = 1.5
"""A leader that has sent no Ping for this number of heartbeats is asked for a sign of life."""
HURRIED_TURNS: Final = 16
"""How many quiet peers a heartbeat goes to when one is not enough."""


class PingSchedule:
    """Chooses the peers of a node's heartbeats.  Call `take` once for each heartbeat."""

    def __init__(self, context: NodeContext, links: Links, leaders: GroupLeaders) -> None:
        self._context = context
        self._links = links
        self._leaders = leaders
        self.watched: set[int] = set()
        """The next heartbeat goes to these peers.  Whoever still waits for one then adds it again."""
        self._resting_followers: set[int] = set()
        """The replicas of the groups whose leaders rest here."""
        self._resting_as_of = (0, 0)
        self.has_news = False
        """Whether the next heartbeat goes to all peers, for what they know of this node is outdated."""
        self._turns: list[int] = []
        """The quiet peers that are yet to have their turn, the next one last."""
        self._hurried = 0
        """The number of turns that are still to be taken in a hurry."""

    def take(self, now_ms: float) -> Collection[int]:
        """Return the peers for the next heartbeat."""
        peers, self.watched = self.watched, set()
        has_news, self.has_news = self.has_news, False
        if has_news or self._context.semantics < RELEASE_0_3:
            return self._links.by_peer
        peers |= self._partners(now_ms)
        quiet = self._links.by_peer.keys() - peers
        if quiet:
            peers.update(self._take_turns(quiet))
        return peers

    def _partners(self, now_ms: float) -> set[int]:
        """Return those of rules 1 and 2.  A removed replica still supports its leader until it is dropped."""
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

    def _take_turns(self, quiet: set[int]) -> list[int]:
        if self._leaders.liveness.take_clock_step():
            self._hurried = len(quiet)
        is_hurried = self._hurried > 0 or not self._leaders.leader_of(TOPOLOGY_GROUP)
        count = min(len(quiet), HURRIED_TURNS) if is_hurried else 1
        self._hurried = max(0, self._hurried - count)
        taken: list[int] = []
        while len(taken) < count:
            if not self._turns:  # each node begins behind itself, or all would ask the same peer at once
                own = self._context.node_id
                self._turns = sorted(quiet, key=lambda peer: (peer > own, -peer))
            peer = self._turns.pop()
            if peer in quiet:
                taken.append(peer)
        return taken
