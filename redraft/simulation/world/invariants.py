"""The invariants of a cluster's replicas, which are checked after every turn along with `raft_invariants`.

- A node applies only committed entries, and its applied index never decreases.
- No two voters of a group run on one machine.  Each half of a joint configuration is checked separately.
- No two groups serve the same slot.
- A node supports the semantics version of every entry that it applies.
"""

from __future__ import annotations

from collections.abc import Iterable

from redraft.accel.by_slot import SlotSet
from redraft.raft.configuration import Configuration
from redraft.raft.core import Raft
from redraft.replica.replica import Replica
from redraft.simulation.world.log_invariants import EMPTY
from redraft.simulation.world.raft_invariants import RaftInvariants, is_quorum
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.state import TOPOLOGY_GROUP


class Invariants(RaftInvariants):
    def __init__(self) -> None:
        super().__init__()
        self._splits: dict[int, dict[int, int]] = {}
        """The log index of the BEGIN entry of each unfinished split, keyed by parent and then child."""
        self.first_process: dict[int, int] = {}
        """Maps each node that joined as an additional process to the first node on its machine."""
        self._replicas: dict[tuple[int, int], tuple[Raft, int, Configuration]] = {}
        """Maps (node, group) to the core, applied index and configuration that were last seen."""
        self._served: dict[int, tuple[int, SlotSet | None, frozenset[int]]] = {}
        """Maps each group to (applied index, unserved slots, served slots) as of their latest change."""
        self._server_of: dict[int, int] = {}
        """Maps each slot to the group that serves it."""

    def after_turn(self, number: int, semantics: int, replicas: Iterable[tuple[int, Replica]]) -> None:
        """Check the replicas of a node after its turn; `semantics` is the newest version that it knows."""
        for group, replica in replicas:
            raft, applier = replica.raft, replica.applier
            if applier.semantics > semantics:
                raise ViolationError(
                    Checker.SEMANTICS,
                    f"node {number} does not know the semantics of an entry of group {group}",
                )
            if group not in self.committed and raft.log.first_index > 1 and not raft.is_uninitialized:
                self._begin_split_off(group, raft)
            self.check_core(group, raft)
            index = applier.applied_index
            before, now = self._replicas.get((number, group)), (raft, index, raft.configuration)
            if now == before or raft.is_uninitialized:  # Most turns change nothing.
                continue
            self._replicas[number, group] = now
            who = f"node {number} in group {group}"
            Checker.COMMITS.require(
                index <= raft.commit_index, f"{who} applied an entry that is not committed"
            )
            if before is not None and before[0] is raft:
                Checker.COMMITS.require(index >= before[1], f"{who}: applied_index decreased")
            if self.first_process and (before is None or before[2] != raft.configuration):
                self._check_machines(who, raft.configuration)
            if group != TOPOLOGY_GROUP:
                self._check_served_slots(group, replica)

    def _check_machines(self, who: str, configuration: Configuration) -> None:
        for voters in (configuration.voters, configuration.outgoing):
            Checker.MEMBERSHIP.require(
                len({self.first_process.get(voter, voter) for voter in voters}) == len(voters),
                f"{who} has two voters on one machine: {configuration}",
            )

    def _begin_split_off(self, group: int, raft: Raft) -> None:
        """Start tracking a group created by a split, whose log must begin after a committed entry."""
        index = self.first_indexes[group] = raft.log.first_index - 1
        term = raft.log.term(index)
        Checker.COMMITS.require(
            any(terms[index - 1 : index] == [term] for terms in self.committed.values()),
            f"group {group} begins after entry {index} of term {term}, which no group has committed",
        )
        self.committed[group], self._committed_in[group] = [term] * index, [term] * index

    def _check_served_slots(self, group: int, replica: Replica) -> None:
        """Check that no two groups serve a slot, by the newest state that a replica of each has applied."""
        keyspace, index = replica.applier.keyspace, replica.applier.applied_index
        foreign = keyspace.foreign
        known = self._served.get(group)
        if known is not None and (known[0] >= index or known[1] is foreign):
            return
        slots = frozenset(slot for slot in keyspace.slots if slot not in foreign)
        self._served[group] = index, foreign, slots
        self._check_splits(group, keyspace, replica.raft.configuration_at(index))
        before = known[2] if known is not None else frozenset()
        for slot in before - slots:
            del self._server_of[slot]
        for slot in slots - before:
            if (other := self._server_of.setdefault(slot, group)) != group:
                at, _foreign, theirs = self._served[other]
                raise ViolationError(
                    Checker.SLOTS,
                    f"slots {sorted(slots & theirs)} are served by group {group} as of its entry {index},"
                    f" and by group {other} as of its entry {at}",
                )

    def _check_splits(self, group: int, keyspace: Keyspace, configuration: Configuration) -> None:
        """Check that a group deletes the slots of a split only when a majority of the new group has them."""
        outgoing = keyspace.ownership.outgoing.values() if keyspace.ownership is not None else ()
        splits = {each.target: each.index for each in outgoing if each.split is not None}
        for child, index in self._splits.get(group, {}).items():
            # The child's leader may have crashed in the turn of its first commit, which was then not seen.
            logs = {number: node.durable.get(child, EMPTY) for number, node in self._nodes.items()}
            is_stored = is_quorum(
                configuration, {number for number, log in logs.items() if log.last_index > index}
            )
            Checker.SLOTS.require(
                child in splits or len(self.committed.get(child, ())) > index or is_stored,
                f"group {group} has deleted the slots of group {child}, which has committed nothing",
            )
        self._splits[group] = splits
