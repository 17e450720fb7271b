"""Who leads each group, as far as this node knows: by its replicas, and by the claims of peers."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping

from redraft.raft.liveness import Liveness
from redraft.replica.replica import Replica

log = logging.getLogger("redraft.node")


class GroupLeaders:
    """Follows the leaders of all groups; `liveness` hears of every change before its next message leaves."""

    def __init__(self, node_id: int, incarnation: int, replicas: Mapping[int, Replica]) -> None:
        self._replicas = replicas
        self._changes = 0
        self.new_leaders = 0
        """How often a replica here has learned of a new leader."""
        self.led: dict[int, Replica] = {}
        """The replicas that lead their groups, by group."""
        self.liveness = Liveness(node_id, self._follows, incarnation=incarnation)
        self.on_elected: Callable[[Collection[int]], object] = lambda _peers: None
        """Gets the other replicas of a group that this node has begun to lead."""

    def _follows(self, peer: int, group: int, term: int) -> bool:
        """Whether this node's replica follows that peer as the group's leader in that term."""
        replica = self._replicas.get(group)
        return replica is not None and replica.raft.term == term and replica.raft.leader_id == peer

    def changed(self, replica: Replica) -> None:
        """A replica has another leader, or another term, than before."""
        raft, group = replica.raft, replica.group.group_id
        self._changes += 1
        self.liveness.changed_groups.add(group)
        self.new_leaders += bool(raft.leader_id)
        if replica.leads:
            self.led[group] = replica
            self.liveness.lead(group, raft.term)
            self.on_elected(raft.progress)
            log.info("group %d: this node leads in term %d", group, raft.term)
        else:
            self.led.pop(group, None)
            self.liveness.stop_leading(group)
            if raft.leader_id:
                log.debug("group %d: node %d leads in term %d", group, raft.leader_id, raft.term)
        self.liveness.update_support(group)

    def removed(self, group: int) -> None:
        """This node has no replica of a group any more."""
        self.liveness.changed_groups.add(group)
        self.led.pop(group, None)
        self.liveness.stop_leading(group)
        self.liveness.update_support(group)

    @property
    def version(self) -> int:
        """Another number than before when `leader_of` may have another answer for any group."""
        return self._changes + self.liveness.change_count + self.liveness.claims_heard

    def take_changed(self) -> set[int]:
        """Return the groups for which `leader_of` may have another answer than at the last call."""
        changed, self.liveness.changed_groups = self.liveness.changed_groups, set()
        return changed

    def leader_of(self, group: int) -> int:
        """Return the node that leads a group, 0 if unknown."""
        replica = self._replicas.get(group)
        return replica.raft.leader_id if replica is not None else self.liveness.claimed_leader(group)[0]

    def leads(self, group: int) -> bool:
        """Whether this node leads a group."""
        replica = self._replicas.get(group)
        return replica is not None and replica.leads
