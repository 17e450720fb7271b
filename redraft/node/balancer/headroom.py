"""Keeps the moves that repair nothing within `maxmemory`, where they neither evict keys nor stop writes.

Load reports lag behind, so a node counts as holding at least the groups that are placed on it, and all that
may be on its way there.  What leaves a node frees nothing until the node reports it.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from redraft.base.plurals import listed
from redraft.node.balancer.facts import ClusterFacts
from redraft.topology.failure_domains import failure_domains
from redraft.topology.records import GroupRecord
from redraft.topology.slots import SlotRanges, slot_count

REPORTED_AFTER_MS: Final = 2000.0
"""How long the keys of a finished migration may be missing from the reports of their new nodes."""


class Headroom:
    """The memory that each node has left, during one plan."""

    def __init__(
        self,
        facts: ClusterFacts,
        groups: Mapping[int, GroupRecord],
        sizes: Mapping[int, float],
        incoming_bytes: Mapping[int, float],
    ) -> None:
        self._facts = facts
        self._sizes, self._processes = sizes, failure_domains(facts.topology.nodes).processes
        self._refused: set[int] = set()
        """The nodes that had too little memory for a move."""
        self._limits: dict[int, float] = {}
        self._bytes: defaultdict[int, float] = defaultdict(float)
        self._slots: Counter[int] = Counter()
        for node, known in facts.nodes.items():
            free = known.evicts_after if known.free_memory is None else known.free_memory
            if free is not None:
                self._limits[node] = known.stored_bytes + free
        self._unreported = max(
            (each.bytes for each in facts.groups.values() if each.steady_ms < REPORTED_AFTER_MS), default=0.0
        )
        if self._limits:
            self._count(groups, incoming_bytes)

    def _count(self, groups: Mapping[int, GroupRecord], incoming_bytes: Mapping[int, float]) -> None:
        facts = self._facts
        for record in groups.values():
            group = facts.groups.get(record.group_id)
            self._slots.update(dict.fromkeys(record.voters, slot_count(record.slots)))
            for node in {*record.voters, *(group.configuration if group else ())}:
                self._bytes[node] += self._sizes[record.group_id]
        for node, known in facts.nodes.items():
            self._bytes[node] = max(self._bytes[node], known.stored_bytes + incoming_bytes.get(node, 0.0))
        for each in facts.topology.migrations:
            if not each.in_place and each.target in groups:
                for node in groups[each.target].voters:
                    self._bytes[node] += self._bytes_max(each.source, each.slots)

    def fits(self, record: GroupRecord, source: int, target: int) -> bool:
        """Return whether a replica can move between two nodes."""
        if not self._limits:
            return True
        is_ordered = self._facts.keeps_spread and self._facts.nodes[target].evicts_after is not None
        if is_ordered and source in self._processes[target] and not self._slots[target]:
            return True  # A cache stays full, so an idle process of the same machine would never get room.
        size, slots = self._sizes[record.group_id], slot_count(record.slots)
        if size <= self.room(target) and self._keeps_shares(source, target, size, slots):
            return True
        self._refused.add(target)
        return False

    def place(self, record: GroupRecord, voters: Sequence[int]) -> None:
        """Count a planned move of a group's replicas."""
        self._slots.subtract(dict.fromkeys(record.voters, slot_count(record.slots)))
        self._slots.update(dict.fromkeys(voters, slot_count(record.slots)))
        for node in set(voters).difference(record.voters):
            self._bytes[node] += self._sizes[record.group_id]

    def reserve(self, source: GroupRecord, slots: SlotRanges, target: GroupRecord) -> bool:
        """Count a migration if it fits, and return whether it does.  Both groups hold its keys at the end."""
        size = self._bytes_max(source.group_id, slots)
        # A process's share grows only when the slots have arrived.
        likely = self._sizes[source.group_id] * slot_count(slots) / slot_count(source.slots)
        full = [
            node
            for node in target.voters
            if size > self.room(node)
            or self._bytes[node] + min(size, likely) > self._limits.get(node, math.inf)
        ]
        self._refused.update(full)
        for node in () if full else target.voters:
            self._bytes[node] += size
        return not full

    @property
    def awaits_reports(self) -> bool:
        """Whether a migration has just ended, so that the nodes may have more room than is assumed."""
        return bool(self._unreported)

    def held(self) -> list[str]:
        """Return a message for operators if some move didn't fit."""
        if not self._refused:
            return []
        if self.awaits_reports:
            return ["moves wait for the nodes to report their memory."]
        return [f"a move to {listed('node', sorted(self._refused))} could exceed maxmemory."]

    def _bytes_max(self, group: int, slots: SlotRanges) -> float:
        """Return the most that some slots of a group can hold.  One hash tag may have nearly all keys."""
        known, size = self._facts.groups.get(group), self._sizes.get(group, 0.0)
        cuts = known.cuts if known is not None else ()
        from_first = min((share for slot, share in cuts if slot <= slots[0][0]), default=1.0)
        return size * (from_first - max((share for slot, share in cuts if slot > slots[-1][1]), default=0.0))

    def room(self, node: int) -> float:
        """Return how many more bytes fit on a node.  A process can count on its machine's free memory."""
        room, processes = self._limits.get(node, math.inf) - self._bytes[node], self._processes[node]
        if len(processes) > 1 and self._facts.maxmemory < math.inf:
            room = max(room, self._facts.maxmemory - sum([self._bytes[each] for each in processes]))
        return room - self._unreported

    def _keeps_shares(self, source: int, target: int, size: float, slots: int) -> bool:
        """Return whether the processes of both machines stay within their shares, which follow the slots."""
        for processes in {self._processes[source], self._processes[target]}:
            gains = {node: (node == target) - (node == source) for node in processes}
            total = sum([self._slots[node] + gain * slots for node, gain in gains.items()]) or 1
            for node, gain in gains.items() if len(processes) > 1 else ():
                share = max(1 / len(processes), (self._slots[node] + gain * slots) / total)
                if self._bytes[node] + gain * size > share * self._facts.maxmemory:
                    return False
        return True
