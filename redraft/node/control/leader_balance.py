"""Leadership transfers: groups go to the voter that should lead them, and away from a node that should not.

`redraft.node.balancer.leader_choice` decides what is best; this gathers the facts and starts the transfers, a
few at a time, to voters that have room, have applied what is committed, and answered just now.  A node that
stops hands over all it leads.

A transfer stops the group until it is done or given up.  So a voter is not offered a group again for a while,
whether it did not take it or soon lost it, and each time for twice as long.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Final

from redraft.node.balancer.leader_choice import choose_successor, choose_transfer
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.raft.core import Raft, Role
from redraft.raft.liveness import Liveness
from redraft.raft.messages import DISK_FULL, LAGGING, STOPPING, TimeoutNow
from redraft.replica.replica import Replica
from redraft.topology.cluster_map import Group

SETTLED_MS: Final = 1500.0
"""How long a link must have been up, or this node, before leadership is moved to where it should be."""
RETRY_MS: Final = 5000.0
"""How long a voter that was offered a group by this node is not offered it again; doubles with each offer."""
RETRY_MAX_MS: Final = 40_000.0
"""The longest such time."""
KEPT: Final = 4
"""A voter that is offered a group again after this many times the last wait had kept it: it starts over."""
GROUPS_PER_TRANSFER: Final = 32
"""With so many groups led, one more is handed over at a time."""

log = logging.getLogger("redraft.node")


class LeaderBalance:
    """Gives leadership away."""

    __slots__ = (
        "_context",
        "_health",
        "_heartbeat",
        "_links",
        "_liveness",
        "_offers",
        "_replicas",
        "_was_usable",
        "_work",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        links: Links,
        liveness: Liveness,
        heartbeat: Heartbeat,
        health: Health,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._links = links
        self._liveness = liveness
        self._heartbeat = heartbeat
        self._health = health
        self._work = work
        self._offers: dict[tuple[int, int], tuple[float, float]] = {}
        """(group, voter): when it was last offered that group, and for how long it won't be again."""
        self._was_usable = True
        """Whether this node could lead at the last `balance`."""
        context.awake.ask(self._due_ms)

    def _due_ms(self, replica: Replica) -> float:
        """A leader that should not be one waits for a chance to hand over."""
        is_preferred = self._was_usable and replica.group.voters[0] == self._context.node_id
        return ALWAYS if replica.leads and not is_preferred else NEVER

    def transfer(self, group: Group, target: int) -> None:
        """Hand a group that this node leads to another voter."""
        replica = self._replicas[group.group_id]
        replica.raft.transfer(target, self._context.now_ms())
        self._work.stepped(replica)

    def balance(self) -> None:
        """Hand groups to the voters that should lead them, a few at a time."""
        context = self._context
        if context.stopping or context.now_ms() - context.started_ms < SETTLED_MS:
            return
        was_usable, self._was_usable = self._was_usable, self._can_lead
        if was_usable and not self._was_usable:
            context.awake.wake_all()
        led = [each.group for each in context.awake.replicas.values() if each.leads and each.can_propose]
        for _ in range(1 + self._liveness.led_count // GROUPS_PER_TRANSFER):
            choice = choose_transfer(context.node_id, led, self._is_usable)
            if choice is None:
                return
            group, target = choice
            log.info("group %d: handing leadership to node %d, the preferred leader", group.group_id, target)
            led.remove(group)
            self._offer(group, target)

    def step_aside(self, group: Group) -> bool:
        """Hand a group to a voter with room on its disk, for this node has none; False when nobody has."""
        raft = self._replicas[group.group_id].raft
        if raft.transferring_to:
            return True
        voters = raft.configuration.voters  # the placement may be ahead of it
        able = [voter for voter in raft.progress if voter in voters and self._has_room(voter, group)]
        if not able:
            return False
        target = max(self._ready(raft, able) or able, key=lambda voter: raft.progress[voter].match_index)
        log.info("group %d: handing leadership to node %d, which has room", group.group_id, target)
        self._offer(group, target)
        return True

    def hand_over(self) -> bool:
        """Hand every led group to a living voter; True once none is left that could be handed over."""
        done = True
        for replica in self._replicas.values():
            raft = replica.raft
            if raft.role is not Role.LEADER:
                continue
            successor = self._successor(raft)
            if successor:
                done = False
                if not raft.transferring_to:
                    self.transfer(replica.group, successor)
        return done

    def resign(self) -> None:
        """This node ends at once and can't write any more: let the best living voters campaign.

        They may lack entries that nobody has acknowledged; those are sent again by the nodes they came from.
        """
        for group, replica in self._replicas.items():
            if replica.raft.role is Role.LEADER:
                successor = self._successor(replica.raft)
                if successor:
                    log.info("group %d: handing leadership to node %d", group, successor)
                    self._links.send(successor, group, TimeoutNow(replica.raft.term))
        self._links.flush()

    def _successor(self, raft: Raft) -> int:
        """Return the living voter that should lead when this node stops, 0 if none lives."""
        heirs = {
            voter: progress.match_index
            for voter, progress in raft.progress.items()
            if voter in raft.configuration.voters and self._heartbeat.in_touch(voter)
        }
        ready = self._ready(raft, heirs) or heirs
        return choose_successor(self._context.node_id, ready, heirs.__getitem__, heirs.__contains__)

    def _ready(self, raft: Raft, voters: Iterable[int]) -> list[int]:
        """Return those that could answer clients at once: they have and have applied what is committed."""
        return [
            voter
            for voter in voters
            if raft.progress[voter].match_index >= raft.commit_index
            and not self._liveness.peer(voter).flags & LAGGING
        ]

    def _offer(self, group: Group, target: int) -> None:
        now_ms, last = self._context.now_ms(), self._offers.get((group.group_id, target))
        wait_ms = RETRY_MS
        if last is not None and now_ms - last[0] < KEPT * last[1]:
            wait_ms = min(2 * last[1], RETRY_MAX_MS)
        self._offers[group.group_id, target] = (now_ms, wait_ms)
        self.transfer(group, target)

    @property
    def _can_lead(self) -> bool:
        return not self._health.is_full and self._is_near_median(0.0)

    def _is_usable(self, voter: int, group: Group) -> bool:
        """Whether a voter may lead: in touch for a while, up to date, willing, its clock right."""
        if voter == self._context.node_id:
            return self._can_lead
        if self._links.age_ms(voter) < SETTLED_MS or not self._heartbeat.in_touch(voter):
            return False
        if self._was_offered(voter, group):
            return False
        raft = self._replicas[group.group_id].raft
        if voter not in raft.configuration.voters:
            return False  # not yet, or not any more: the placement is ahead of the configuration
        peer = self._liveness.peer(voter)
        willing = not peer.flags & (DISK_FULL | STOPPING) and self._is_near_median(peer.wall_offset_ms)
        return willing and voter in raft.progress and bool(self._ready(raft, (voter,)))

    def _has_room(self, voter: int, group: Group) -> bool:
        """Whether a voter that is in touch may take writes, and was not offered the group already."""
        flags = self._liveness.peer(voter).flags
        return (
            self._heartbeat.in_touch(voter)
            and not flags & (DISK_FULL | STOPPING)
            and not self._was_offered(voter, group)
        )

    def _was_offered(self, voter: int, group: Group) -> bool:
        """Whether a voter was offered the group a short while ago."""
        last = self._offers.get((group.group_id, voter))
        return last is not None and self._context.now_ms() - last[0] < last[1]

    def _is_near_median(self, wall_offset_ms: float) -> bool:
        """Whether a wall clock is near enough to the others for its node to lead."""
        off_ms = abs(wall_offset_ms - self._heartbeat.wall_offset_ms)
        return off_ms <= self._context.config.clock_offset_max_ms
