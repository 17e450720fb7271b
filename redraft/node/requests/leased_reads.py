"""Local reads (`read_mode = "local"`): a follower that has readers holds a lease, and answers them itself.

`redraft.raft.read_leases` has the protocol, and `redraft.replica.unapplied_writes` picks the reads that the
lease can serve.  All others use ReadIndex, which is always right.

A holder reads at a time that the group's clock can't have passed, so no key outlives its expiry.  None
expires early either, because a read that finds an expired key waits until the leader has removed it.
"""

from __future__ import annotations

from math import ceil, inf
from typing import Final, NamedTuple

from redraft.base.rare_states import reached
from redraft.node.requests.pending_work import GroupQueues, PathServices
from redraft.node.runtime.health import has_backlog
from redraft.raft.core import FOLLOWER
from redraft.raft.messages import LeaseRequest
from redraft.replica.group_clock import SLEW
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.replica.unapplied_writes import Scope, UnappliedWrites, position_of, scope_of
from redraft.topology.state import TOPOLOGY_GROUP

READERS_STAY_MS: Final = 1000.0
"""A follower renews its lease for this long after its last read."""


class LeasedView(NamedTuple):
    """What a holder knows of its group at one moment."""

    unapplied: UnappliedWrites
    clock_ms: int
    """An upper bound of the group's time."""


def keeps_up(replica: Replica, node: PathServices) -> bool:
    """Return whether a follower is a healthy voter, and so should answer reads from its own state."""
    return (
        replica.is_voter
        and not (replica.applier.guard.set_aside or has_backlog(replica) or node.health.sickness)
        and node.health.has_room(0)
    )


class LeasedReads:
    """Grants one group's leases while this node leads it, and holds one while it follows and has readers."""

    __slots__ = ("_drift", "_gateway", "_is_renewing", "_node", "_read_ms", "_unapplied")

    def __init__(self, gateway: GroupQueues, node: PathServices) -> None:
        self._gateway = gateway
        self._node = node
        self._drift = node.context.config.clock_drift_percent_max / 100
        self._read_ms = -inf
        self._is_renewing = False
        self._unapplied: UnappliedWrites | None = None

    # ---- at the leader ----

    def on_request(self, peer: int, message: LeaseRequest) -> None:
        """Share this leader's lease with a follower.  A standby doesn't, because its clocks jump."""
        replica, node = self._gateway.replica, self._node
        if replica is not None and replica.can_propose and not node.context.role.is_standby:
            until_ms, clock_ms = node.heartbeat.lease_end_ms(replica), node.heartbeat.group_clock_ms(replica)
            replica.raft.offer_lease(peer, message, until_ms, clock_ms, node.context.now_ms())
            node.work.stepped(replica)

    # ---- at a follower ----

    def want(self) -> None:
        """Note a reader that a lease can serve, and ask for one if necessary."""
        self._read_ms = self._node.context.now_ms()
        if not self._is_renewing:
            self._renew()

    def view(self, replica: Replica) -> LeasedView | None:
        """Return what a reader that has already arrived may rely on, or None without a lease."""
        raft, now_ms = replica.raft, self._node.context.now_ms()
        if (
            raft.lease is None
            or now_ms >= raft.lease_end_ms(self._drift)
            or not keeps_up(replica, self._node)
        ):
            return None
        if (ownership := replica.ownership) is not None and ownership.clock_ms > raft.lease.clock_ms:
            reached("imported slots are ahead of a lease")
            return None  # Imported slots have advanced the group's clock since the grant.
        if self._unapplied is None or self._unapplied.position != position_of(replica):
            self._unapplied = UnappliedWrites(replica, self._unapplied)
        passed_ms = (now_ms - raft.lease.asked_ms) * (1 + SLEW) / (1 - self._drift)
        # A transaction may have advanced the group's clock since the grant.
        clock_ms = max(raft.lease.clock_ms + 1 + ceil(passed_ms), replica.applier.clock_ms)
        return LeasedView(self._unapplied, clock_ms)

    def take_settled(self, replica: Replica) -> tuple[list[Request], int]:
        """Remove the pending reads that need no read index.  Return them, and the time for running them."""
        queue = self._gateway.read_queue
        if (view := self.view(replica)) is None:
            # A lease costs the writers something, so reads that always need the leader don't get one.
            if any(scope_of(each.data, are_reads=True) is not Scope.LEADER for each in queue.pending):
                self.want()
            return [], 0
        unapplied, clock_ms = view
        pending, queue.pending, settled = queue.pending, [], []
        for request in pending:
            if unapplied.are_settled(replica, request.data, clock_ms):
                settled.append(request)
            elif request.connections > 1:
                others, apart = request.partition(
                    lambda reads: not unapplied.are_settled(replica, reads, clock_ms), True
                )
                settled += others
                queue.pending += apart
            else:
                queue.pending.append(request)
        if settled:
            self.want()
        return settled, clock_ms

    def _renew(self) -> None:
        """Ask for a lease once per heartbeat, and release it when it is no longer of use."""
        replica, node = self._gateway.replica, self._node
        was_renewing, self._is_renewing = self._is_renewing, False
        if replica is None:
            return
        raft, context, now_ms = replica.raft, node.context, node.context.now_ms()
        if (
            now_ms - self._read_ms < READERS_STAY_MS
            and raft.role is FOLLOWER
            and raft.leader_id in node.links.by_peer
            and keeps_up(replica, node)
            and not (context.stopping or context.role.is_standby)
        ):
            if raft.lease is not None and now_ms >= raft.lease.asked_ms + raft.lease.length_ms:
                reached("a lease runs out while it has readers")
                raft.release_lease()  # The leader no longer needs to hear of each entry.
            raft.request_lease(now_ms)
            self._is_renewing = True
            context.scheduler.call_later(self._renew, node.heartbeat.interval_ms)
        elif was_renewing:
            raft.release_lease()
            self._unapplied = None
        node.work.to_collect[replica] = None


def leased_reads_for(gateway: GroupQueues, node: PathServices) -> LeasedReads | None:
    """Return the leases of a group, or None if it has none.  The topology's reads are too rare for them."""
    is_local = node.context.config.read_mode == "local" and gateway.group_id != TOPOLOGY_GROUP
    return LeasedReads(gateway, node) if is_local else None
