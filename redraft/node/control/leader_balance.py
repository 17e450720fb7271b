"""Transfers leadership to each group's preferred voter, and away from a node that is unfit to lead.

`redraft.node.balancer.leader_choice` picks the targets.  This module starts the transfers, a few at a time,
to voters that are responsive, caught up and have disk space.  A stopping node hands over all its groups.

Among the voters that are fit to lead, the fewest broken links win.  Both ends of a broken link thus hand
their groups to a third node, through which they keep serving all keys.

A group is unavailable until its transfer completes or is abandoned.  Offers to a voter that fails to take
over, or soon loses the leadership again, therefore back off exponentially.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Final

from redraft.node.balancer.leader_choice import choose_successor, choose_transfer
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.peers.reachability import Reachability
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.raft.core import Raft, Role
from redraft.raft.liveness import Liveness
from redraft.raft.messages import (
    DISK_FULL,
    DISK_SHORT,
    LAGGING,
    RESERVE_INCOMPLETE,
    SICK,
    STOPPING,
    TimeoutNow,
)
from redraft.replica.replica import Replica
from redraft.topology.cluster_map import Group

SETTLED_MS: Final = 1500.0
"""How long this node, and its link to a voter, must have been up before leadership is rebalanced."""
URGENT_TRANSFERS: Final = 64
"""The number of groups that a sick or cut-off node hands over at a time, since requests wait for them."""
RETRY_MS: Final = 5000.0
"""The initial backoff between offers of a group's leadership to the same voter."""
RETRY_MAX_MS: Final = 40_000.0
"""The upper limit of the backoff between leadership offers to the same voter."""
BACKOFF_RESET_FACTOR: Final = 4
"""The backoff between leadership offers resets once this multiple of it has passed without an offer."""
GROUPS_PER_TRANSFER: Final = 32
"""A node may start one more leadership transfer at a time for every this many groups that it leads."""
SICK_RETRY_MS: Final = 1500.0
"""The backoff between the offers of a sick node, whose groups may be unavailable anyway."""
_UNWILLING: Final = DISK_FULL | STOPPING | SICK

log = logging.getLogger("redraft.node")


class LeaderBalance:
    __slots__ = (
        "_context",
        "_health",
        "_heartbeat",
        "_links",
        "_liveness",
        "_offers",
        "_reachability",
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
        reachability: Reachability,
        health: Health,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._links = links
        self._liveness = liveness
        self._heartbeat = heartbeat
        self._reachability = reachability
        self._health = health
        self._work = work
        self._offers: dict[tuple[int, int], tuple[float, float]] = {}
        """Maps (group, voter) to the time of the last leadership offer and the current backoff, in ms."""
        self._was_usable = True
        """Whether this node was fit to lead at the last call of `balance`."""
        context.awake.ask(self._due_ms)
        reachability.on_change = self._health_changed

    def _health_changed(self) -> None:
        if self._context.node_id in self._reachability.impaired:
            self._context.awake.wake_all()
            self._context.scheduler.call_later(self.balance)

    def _due_ms(self, replica: Replica) -> float:
        """Keep a replica awake while it leads a group that another node should lead."""
        is_preferred = self._was_usable and replica.group.voters[0] == self._context.node_id
        # A better voter that is unfit now may recover, which would not wake the replica.
        running = filter(self._reachability.is_up, replica.group.voters)
        is_preferred = is_preferred and self._is_best_connected(self._context.node_id, running)
        return ALWAYS if replica.leads and not is_preferred else NEVER

    def transfer(self, group: Group, target: int) -> None:
        """Hand a group that this node leads to another voter."""
        replica = self._replicas[group.group_id]
        replica.raft.transfer(target, self._context.now_ms())
        self._work.stepped(replica)

    def balance(self) -> None:
        """Start a limited number of leadership transfers to preferred voters."""
        context = self._context
        if context.stopping or context.now_ms() - context.started_ms < SETTLED_MS:
            return
        was_usable, self._was_usable = self._was_usable, self._can_lead
        if was_usable and not self._was_usable:
            context.awake.wake_all()
        led = [each.group for each in context.awake.replicas.values() if self._may_offer(each)]
        count = 1 + self._liveness.led_count // GROUPS_PER_TRANSFER
        if context.node_id in self._reachability.impaired:
            count = max(count, URGENT_TRANSFERS)
        for _ in range(count):
            choice = choose_transfer(context.node_id, led, self._is_usable)
            if choice is None:
                return
            group, target = choice
            why = "the preferred leader" if target == group.voters[0] else "which is fit to lead"
            log.info("group %d: handing leadership to node %d, %s", group.group_id, target, why)
            led.remove(group)
            self._offer(group, target)

    def _may_offer(self, replica: Replica) -> bool:
        """Return whether a leader can transfer.  A sick or full one may never apply its first entry."""
        is_stuck = self._health.sickness or self._health.is_full
        is_ready = not replica.raft.transferring_to if is_stuck else replica.can_propose
        return replica.leads and is_ready

    def step_aside(self, group: Group) -> bool:
        """Hand a group to another voter because the local disk is full.  Returns False if none has room."""
        raft = self._replicas[group.group_id].raft
        if raft.transferring_to:
            return True
        voters = raft.configuration.voters  # The placement may list nodes that aren't voters yet.
        able = [voter for voter in raft.progress if voter in voters and self._has_room(voter, group)]
        if not able:
            return False
        target = max(self._ready(raft, able) or able, key=lambda voter: raft.progress[voter].match_index)
        log.info("group %d: handing leadership to node %d, which has room", group.group_id, target)
        self._offer(group, target)
        return True

    def hand_over(self) -> bool:
        """Transfer every group led here to a live voter.  Returns True once no such transfer remains."""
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
        """Tell each group's best live voter to campaign, because this node must exit without writing.

        The successors may lack unacknowledged entries, whose origin nodes will resend them.
        """
        for group, replica in self._replicas.items():
            if replica.raft.role is Role.LEADER:
                successor = self._successor(replica.raft)
                if successor:
                    log.info("group %d: handing leadership to node %d", group, successor)
                    self._links.send(successor, group, TimeoutNow(replica.raft.term))
        self._links.flush()

    def _successor(self, raft: Raft) -> int:
        """Return the live voter that should take over when this node stops, or 0 if there is none."""
        heirs = {
            voter: progress.match_index
            for voter, progress in raft.progress.items()
            if voter in raft.configuration.voters and self._heartbeat.in_touch(voter)
        }
        staying = [voter for voter in heirs if not self._liveness.peer(voter).flags & STOPPING] or heirs
        ready = self._ready(raft, staying) or staying
        return choose_successor(self._context.node_id, ready, heirs.__getitem__, heirs.__contains__)

    def _ready(self, raft: Raft, voters: Iterable[int]) -> list[int]:
        """Return the voters that could serve at once: they have all committed entries and aren't lagging."""
        return [
            voter
            for voter in voters
            if raft.progress[voter].match_index >= raft.commit_index
            and not self._liveness.peer(voter).flags & (LAGGING | SICK)
        ]

    def _offer(self, group: Group, target: int) -> None:
        now_ms, last = self._context.now_ms(), self._offers.get((group.group_id, target))
        wait_ms = RETRY_MS
        if last is not None and now_ms - last[0] < BACKOFF_RESET_FACTOR * last[1]:
            wait_ms = min(2 * last[1], RETRY_MAX_MS)
        self._offers[group.group_id, target] = (now_ms, wait_ms)
        self.transfer(group, target)

    @property
    def _can_lead(self) -> bool:
        return not (self._health.is_full or self._health.sickness) and self._is_clock_right(0.0)

    def _is_usable(self, voter: int, group: Group) -> bool:
        """Return whether a voter is fit to lead, and no other fit voter has fewer broken links.

        A voter that is using up its disk's reserve yields while another has room.  Its compactions will
        fail, and its store then delays all writes.  Nor does it get the group back from a fit leader,
        since the room of nearly full disks comes and goes with each compaction.
        """
        flags_of, own = self._heartbeat.flags_of, self._context.node_id
        if flags_of(voter) & RESERVE_INCOMPLETE and any(
            each != voter and (each == own or not flags_of(each) & DISK_SHORT) and self._is_fit(each, group)
            for each in group.voters
        ):
            return False
        fit = (each for each in group.voters if self._is_fit(each, group))
        return self._is_fit(voter, group) and self._is_best_connected(voter, fit)

    def _is_fit(self, voter: int, group: Group) -> bool:
        """Return whether a voter is fit to lead: steadily connected, caught up, and with a sound clock.

        It must also not be full, sick, stopping, or in backoff after an earlier offer.
        """
        if voter == self._context.node_id:
            return self._can_lead and group.group_id not in self._context.miscounts
        if self._links.age_ms(voter) < SETTLED_MS or not self._heartbeat.in_touch(voter):
            return False
        if self._was_offered(voter, group):
            return False
        raft = self._replicas[group.group_id].raft
        if voter not in raft.configuration.voters:
            return False  # The Raft configuration has not caught up with the placement.
        peer = self._liveness.peer(voter)
        willing = not peer.flags & _UNWILLING and self._is_clock_right(peer.wall_offset_ms)
        return willing and voter in raft.progress and bool(self._ready(raft, (voter,)))

    def _is_best_connected(self, voter: int, others: Iterable[int]) -> bool:
        """Return whether none of the other voters has fewer broken links than this one."""
        broken = self._reachability.broken
        return voter not in broken or all(len(broken.get(each, ())) >= len(broken[voter]) for each in others)

    def _has_room(self, voter: int, group: Group) -> bool:
        """Return whether a voter is responsive, can accept writes, and wasn't recently offered the group."""
        flags = self._liveness.peer(voter).flags
        return (
            self._heartbeat.in_touch(voter) and not flags & _UNWILLING and not self._was_offered(voter, group)
        )

    def _was_offered(self, voter: int, group: Group) -> bool:
        """Return whether the backoff since the last leadership offer to this voter is still running."""
        last = self._offers.get((group.group_id, voter))
        if last is None:
            return False
        offered_ms, wait_ms = last
        return self._context.now_ms() - offered_ms < (SICK_RETRY_MS if self._health.sickness else wait_ms)

    def _is_clock_right(self, wall_offset_ms: float) -> bool:
        """Return whether a node's wall clock is close enough to the cluster time for it to lead."""
        off_ms = abs(wall_offset_ms - self._heartbeat.wall_offset_ms)
        return off_ms <= self._context.config.clock_offset_max_ms
