"""The gateways and replicas of a node that have something to do, so that nothing has to look at all of them.

A large node has thousands of groups, and few of them are busy.  Whoever changes something says here what
follows from it; `flush_cycle` and the node's ticks carry it out, in the order that the promises need.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from redraft.node.runtime.timers import Timers
from redraft.raft.core import FOLLOWER

if TYPE_CHECKING:
    from redraft.node.peers.group_leaders import GroupLeaders
    from redraft.node.requests.group_gateway import GroupGateway
    from redraft.replica.replica import Replica


class PendingWork:
    """One node's; every set is emptied by who does the work.

    The sets are dictionaries, whose order does not depend on addresses: a run from a seed is always the same.
    """

    __slots__ = (
        "_gateways",
        "_leaders",
        "timers",
        "to_apply",
        "to_apply_later",
        "to_collect",
        "to_free",
        "to_pump",
        "unanswered",
    )  # fmt: skip

    def __init__(self, gateways: Mapping[int, GroupGateway], leaders: GroupLeaders) -> None:
        self._gateways = gateways
        self._leaders = leaders
        self.timers = Timers()
        self.to_pump: dict[GroupGateway, None] = {}
        """Gateways that may be able to send requests on."""
        self.to_collect: dict[Replica, None] = {}
        """Replicas whose core may have output."""
        self.to_apply: dict[GroupGateway, None] = {}
        """Gateways whose replica has committed entries that are not applied."""
        self.to_apply_later: dict[GroupGateway, None] = {}
        """Those of busy followers, which apply several small entries together, after the next tick."""
        self.to_free: dict[GroupGateway, None] = {}
        """Gateways whose replica has memory to free, a bit in each tick."""
        self.unanswered: dict[GroupGateway, None] = {}
        """Gateways with unanswered requests, which may time out."""

    def touch(self, gateway: GroupGateway) -> None:
        """Let the next flush pump a gateway, and collect what its replica has to send."""
        self.to_pump[gateway] = None

    def wake(self, gateway: GroupGateway) -> None:
        """Let the next flush apply entries and execute reads that have waited, unless the replica is gone."""
        if gateway.replica is not None:
            self.to_apply[gateway] = None

    def stepped(self, replica: Replica) -> None:
        """A replica's core took an input: see what that changed of its leader and its commit index."""
        gateway = self._gateways[replica.group.group_id]
        self.to_collect[replica] = None
        raft = replica.raft
        if (raft.term, raft.leader_id) != replica.known_leadership and replica.leadership_changed():
            self._leaders.changed(replica)
            self.to_pump[gateway] = None
        if replica.applier.applied_index < raft.commit_index:
            self.committed(gateway, replica)
            if replica.batches or gateway.writes.proposals.pending:
                self.to_pump[gateway] = None  # there may be room for another entry

    def committed(self, gateway: GroupGateway, replica: Replica) -> None:
        """A replica has entries to apply."""
        if replica.raft.role is FOLLOWER and replica.may_apply_later() and not gateway.reads.waits_for_apply:
            self.to_apply_later[gateway] = None
        else:
            self.to_apply[gateway] = None

    def tick(self) -> None:
        """Let the next flush apply what was left for later."""
        self.to_apply |= self.to_apply_later
        self.to_apply_later.clear()

    def has_garbage(self, replica: Replica) -> None:
        """A replica has memory to free, although it has applied nothing."""
        self.to_free[self._gateways[replica.group.group_id]] = None

    def discard_replica(self, replica: Replica, gateway: GroupGateway) -> None:
        """A replica is dropped."""
        self.to_collect.pop(replica, None)
        self.to_apply.pop(gateway, None)
        self.to_apply_later.pop(gateway, None)

    def discard(self, gateway: GroupGateway) -> None:
        """A group is gone, and its gateway with it."""
        self.to_apply_later.pop(gateway, None)
        for gateways in (self.to_pump, self.to_apply, self.to_free, self.unanswered):
            gateways.pop(gateway, None)
