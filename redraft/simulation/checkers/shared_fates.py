"""Checks that no vote ties work within one group to the quorum of another.

Work that spans groups may share its outcome with any other such work, so the check is about the keys that
have only been in pipelines on a single group.

A yes keeps a write's keys locked for as long as any group of that write is lost.  An outage would show a
needless tie only if it hit the few milliseconds of that very commit, so every PREPARE is checked instead.
Nodes learn of new voters and owners of slots with a delay, so the check rests after such a change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence

from redraft.accel.scan import key_slot
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.group_votes import Branch, TransactionId
from redraft.topology.records import Topology

Companions = Callable[[bytes], Collection[bytes] | None]
"""Returns the keys that have been in a pipeline with a key.  None means unknown."""
STEADY_MS = 1000


class SharedFates:
    def __init__(self, cluster: Cluster, companions: Companions) -> None:
        self._cluster, self._companions = cluster, companions
        self._writes = defaultdict[tuple[TransactionId, int], tuple[set[int], list[bytes]]](
            lambda: (set(), [])
        )
        """The groups and keys of each write.  An ordinary transaction is a single write."""
        self._voters: dict[TransactionId, dict[int, frozenset[int]]] = {}
        """The voters of all groups, as each transaction's coordinator knew them at its first PREPARE."""
        self._layout = _layout_of(cluster.founding)
        self._steady_from_us = 0

    def prepares(self, group: int, name: TransactionId, branches: Sequence[Branch]) -> None:
        assert self._cluster.running is not None
        topology = self._cluster.running.node.topology
        voters = {each.group_id: frozenset(each.voters) for each in topology.current.groups}
        self._voters.setdefault(name, voters)
        if not self._is_steady():
            return
        keys_by_write: dict[int, list[bytes]] = defaultdict(list)
        for branch in branches:
            for at, key in enumerate(branch.keys):
                keys_by_write[branch.owners.keys[at] if branch.owners else 0].append(key)
        for write, own in keys_by_write.items() or [(0, [])]:
            groups, keys = self._writes[name, write]
            groups.add(group)
            keys += own
            for key in keys:
                if self.is_confined(key, topology.group_of_slot):
                    own_voters = voters.get(topology.group_of_slot[key_slot(key)])
                    needless = [each for each in groups if voters.get(each) != own_voters]
                    Checker.LOCK_RULES.require(
                        not needless,
                        f"{name} ties {key!r} to the groups {needless}, which its work doesn't use",
                    )

    def is_confined(self, key: bytes, slot_map: Sequence[int]) -> bool:
        """Return whether all work with a key is known to have stayed within one group."""
        return len({slot_map[key_slot(each)] for each in self._companions(key) or ()}) == 1

    def were_one_quorum(self, name: TransactionId, some: Collection[int], others: Collection[int]) -> bool:
        """Return whether a group of each kind had the same voters when a transaction asked for its votes."""
        voters = self._voters.get(name, {})
        return any(voters[each] in map(voters.get, others) for each in some if each in voters)

    def _is_steady(self) -> bool:
        cluster, now_us = self._cluster, self._cluster.events.now_us
        layouts = {_layout_of(process.node.topology.current) for process in cluster.processes}
        if layouts != {self._layout}:
            self._layout, self._steady_from_us = layouts.pop(), now_us + STEADY_MS * MS
        return now_us >= self._steady_from_us


def _layout_of(topology: Topology) -> object:
    return tuple((group.slots, frozenset(group.voters)) for group in topology.groups)
