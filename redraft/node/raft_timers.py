"""The timers of a node's Raft cores and group clocks, and when those let a replica rest (`runtime.awake`).

- A follower rests while it supports a leader whose heartbeats arrive.  It wakes when the support ends, or an
  election timeout after the last heartbeat: its own timeout is never shorter, so it campaigns on time.  Its
  timer has not been kept, so when the support ends it gets the random part of a timeout from then on.
- A leader rests while it waits for no reply, a quorum supports it (`Heartbeat.beat` goes on checking that),
  and its clock agrees with the wall clocks.  It wakes when those step or drift.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from redraft.node.doze import DOZE_TICK_MS
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.raft.core import FOLLOWER, NEVER_MS
from redraft.raft.liveness import Liveness
from redraft.raft.progress import ProgressState
from redraft.replica.group_clock import AGREES_MS
from redraft.replica.replica import Replica


class RaftTimers:
    """One node's."""

    __slots__ = (
        "_changes", "_context", "_followed", "_gateways", "_heard_until_ms", "_heartbeat", "_liveness",
        "_wall_offset_ms", "_work", "was_thrifty",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupGateway],
        *,
        liveness: Liveness,
        heartbeat: Heartbeat,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._liveness = liveness
        self._heartbeat = heartbeat
        self._work = work
        self.was_thrifty = False
        """Whether spare replicas waited for the last tick."""
        self._followed: set[int] = set()
        """Includes the leaders of all resting followers."""
        self._heard_until_ms = inf
        """Until then none of these is silent for an election timeout."""
        self._changes = liveness.change_count
        self._wall_offset_ms = 0.0
        """The median wall clock minus monotonic time, when the clocks of resting leaders agreed with it."""
        context.awake.ask(self._due_ms)

    def tick(self, now_ms: float) -> None:
        """Let the cores act whose time has come."""
        if self._is_leader_silent(now_ms) or self._changes != self._liveness.change_count:
            self._wake_followers(now_ms)
        self.was_thrifty = False
        for replica in self._context.awake.replicas.values():
            if replica.wake_ms <= now_ms:
                self._tick(replica, now_ms)

    def campaign_early(self, peer: int = 0) -> None:
        """At the start, or with a new link to `peer`: hold the elections that need not wait for a timeout.

        A sole voter leads at once.  In a new group only the preferred leader campaigns, so no vote is split,
        and it asks again whenever it can reach one more voter.
        """
        context = self._context
        for replica in list(context.awake.replicas.values()):
            voters = replica.group.voters
            if voters[:1] == (context.node_id,) and (peer in voters if peer else len(voters) == 1):
                replica.raft.campaign_early(context.now_ms())
                self._work.stepped(replica)

    def allow_sleep(self, now_ms: float) -> bool:
        """Whether no resting follower will have to wake before a dozing node has ticked again."""
        return not self._is_leader_silent(now_ms + 2 * DOZE_TICK_MS)

    def _is_leader_silent(self, at_ms: float) -> bool:
        """Whether a resting follower's leader is silent for too long by then, unless it is heard before."""
        if at_ms >= self._heard_until_ms:
            heard_ms = min(map(self._liveness.heard_ms, self._followed), default=inf)
            self._heard_until_ms = heard_ms + self._context.config.election_timeout_ms
        return at_ms >= self._heard_until_ms

    def _tick(self, replica: Replica, now_ms: float) -> None:
        raft = replica.raft
        if raft.spare:
            self.was_thrifty = True
        if raft.next_deadline_ms() > now_ms:
            replica.wake_ms = raft.next_deadline_ms()
            return
        if raft.role is FOLLOWER:  # a leader that is heard from is no input: the follower may go on to rest
            raft.consult_liveness()
            if raft.deadline_ms > now_ms:
                return
        raft.tick(now_ms)
        if not raft.leader_id:
            since_ms = now_ms - self._context.config.election_timeout_ms
            claim = self._liveness.claimed_leader(replica.group.group_id, since_ms)
            raft.leader_claimed(*claim, now_ms)
        self._work.stepped(replica)
        if replica.batches:  # they may have waited for a transfer that was given up
            self._work.to_pump[self._gateways[replica.group.group_id]] = None

    def follow_clocks(self) -> None:
        """At the leaders: remove the keys that have expired, and follow the wall clocks."""
        awake, now_ms = self._context.awake, self._context.now_ms()
        offset_ms = self._heartbeat.wall_ms() - now_ms
        if abs(offset_ms - self._wall_offset_ms) > AGREES_MS:
            self._wall_offset_ms = offset_ms
            for replica in [each for each in awake.resting.values() if each.leads]:
                awake.wake(replica)
        for group, replica in awake.replicas.items():
            if replica.clock is not None:
                self._gateways[group].expire_keys()
                self._gateways[group].follow_wall_clocks()

    # ---- rest ----

    def _wake_followers(self, now_ms: float) -> None:
        self._changes, self._followed, self._heard_until_ms = self._liveness.change_count, set(), inf
        awake = self._context.awake
        for replica in list(awake.resting.values()):
            if not replica.leads and not self._watch_leader(replica, now_ms):
                awake.wake(replica)
                raft = replica.raft
                if (
                    self._liveness.leader_contact_ms(raft.leader_id, replica.group.group_id, raft.term)
                    == NEVER_MS
                ):
                    raft.leader_heard(now_ms - self._context.config.election_timeout_ms)

    def _watch_leader(self, replica: Replica, now_ms: float) -> bool:
        """Watch a follower's leader in its place; False if it has none that is heard from."""
        raft = replica.raft
        heard_ms = self._liveness.leader_contact_ms(raft.leader_id, replica.group.group_id, raft.term)
        until_ms = heard_ms + self._context.config.election_timeout_ms
        if raft.role is not FOLLOWER or until_ms <= now_ms:
            return False
        self._followed.add(raft.leader_id)
        self._heard_until_ms = min(self._heard_until_ms, until_ms)
        return True

    def _due_ms(self, replica: Replica) -> float:
        raft, now_ms = replica.raft, self._context.now_ms()
        gateway = self._gateways[replica.group.group_id]
        if (
            replica.applier.applied_index < raft.commit_index
            or not gateway.idle
            or gateway in self._work.to_free
        ):
            return ALWAYS
        if not replica.leads:
            return NEVER if self._watch_leader(replica, now_ms) else ALWAYS
        if (
            replica.clock is None
            or replica.quorum_checked != (self._liveness.change_count, raft.configuration_index)
            or raft.next_deadline_ms() < inf
            or any(each.state is ProgressState.SNAPSHOT for each in raft.progress.values())
            or not (self._context.role.is_standby or replica.clock.agrees(self._heartbeat.wall_ms(), now_ms))
        ):
            return ALWAYS
        return now_ms + gateway.until_expiry_ms(replica)
