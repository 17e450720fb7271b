"""Runs the timers of a node's Raft cores and group clocks, and decides when they let a replica rest.

A resting replica is not ticked (`redraft.node.runtime.awake`).

- A follower rests while it supports a leader whose heartbeats keep arriving.  It wakes when that support
  ends, or `election_timeout_ms` after the last heartbeat.  Its randomized timeout is never shorter, so it
  still campaigns on time.  Its timer is stale when support ends, so it then waits for only the random part of
  a timeout.
- A leader rests while it awaits no reply, a quorum supports it (`Heartbeat.beat` keeps checking that), and
  its group clock agrees with the wall clocks.  It wakes when the wall clocks step or drift.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from redraft.node.doze import DOZE_TICK_MS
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
    __slots__ = (
        "_changes", "_context", "_followed", "_gateways", "_heard_until_ms", "_liveness",
        "_wall_offset_ms", "_work", "was_thrifty",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupGateway],
        *,
        liveness: Liveness,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._liveness = liveness
        self._work = work
        self.was_thrifty = False
        """Whether any leader was deferring entries to followers outside its quorum at the last tick."""
        self._followed: set[int] = set()
        """A superset of the nodes that lead this node's resting followers."""
        self._heard_until_ms = inf
        """The earliest time at which a resting follower's leader can have been silent for a full timeout."""
        self._changes = liveness.change_count
        self._wall_offset_ms = 0.0
        """The cluster time minus monotonic time, as of the last check of resting leaders' clocks."""
        context.awake.ask(self._due_ms)

    def tick(self, now_ms: float) -> None:
        """Tick the Raft cores whose deadlines have passed."""
        if self._is_leader_silent(now_ms) or self._changes != self._liveness.change_count:
            self._wake_followers(now_ms)
        self.was_thrifty = False
        for replica in self._context.awake.replicas.values():
            if replica.wake_ms <= now_ms:
                self._tick(replica, now_ms)

    def campaign_early(self, peer: int = 0) -> None:
        """Start the elections that needn't wait for a timeout, at startup or on a new link to `peer`.

        A sole voter becomes leader immediately.  In a new group only the preferred leader campaigns, which
        avoids split votes, and it retries whenever another voter becomes reachable.
        """
        context = self._context
        for replica in list(context.awake.replicas.values()):
            voters = replica.group.voters
            if voters[:1] == (context.node_id,) and (peer in voters if peer else len(voters) == 1):
                replica.raft.campaign_early(context.now_ms())
                self._work.stepped(replica)

    def allow_sleep(self, now_ms: float) -> bool:
        """Return whether the node can doze until its next tick without delaying a follower's election."""
        return not self._is_leader_silent(now_ms + 2 * DOZE_TICK_MS)

    def _is_leader_silent(self, at_ms: float) -> bool:
        """Return whether a resting follower's leader will time out by `at_ms` if no heartbeat arrives."""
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
        # A heartbeat from the leader doesn't count as input, so that the follower can come to rest.
        if raft.role is FOLLOWER:
            raft.consult_liveness()
            if raft.deadline_ms > now_ms:
                return
        raft.tick(now_ms)
        if not raft.leader_id:
            since_ms = now_ms - self._context.config.election_timeout_ms
            claim = self._liveness.claimed_leader(replica.group.group_id, since_ms)
            raft.leader_claimed(*claim, now_ms)
        self._work.stepped(replica)
        # The batches may have been waiting for a leadership transfer that has now timed out.
        if replica.batches:
            self._work.to_pump[self._gateways[replica.group.group_id]] = None

    def follow_clocks(self) -> None:
        """In the groups that this node leads, remove expired keys and adjust to wall clock changes."""
        awake, offset_ms = self._context.awake, self._context.cluster_time.offset_ms
        if abs(offset_ms - self._wall_offset_ms) > AGREES_MS:
            self._wall_offset_ms = offset_ms
            for replica in [each for each in awake.resting.values() if each.leads]:
                awake.wake(replica)
        for group, replica in awake.replicas.items():
            if replica.clock is not None:
                self._gateways[group].expire_keys()
                self._gateways[group].follow_steps()
            elif replica.needs_clock:
                self._gateways[group].start_clock(replica)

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
        """Monitor a leader on behalf of a resting follower.  Return False if there is no live leader."""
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
            not gateway.is_in_step(replica)
            or replica.quorum_checked != (self._liveness.change_count, raft.configuration_index)
            or raft.next_deadline_ms() < inf
            or any(each.state is ProgressState.SNAPSHOT for each in raft.progress.values())
        ):
            return ALWAYS
        return now_ms + gateway.until_expiry_ms(replica)
