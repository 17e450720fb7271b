"""Counts contention between clients, to show that a run really exercises locks and reservations.

- `reservation`: an entry reserves a key for a blocked client.
- `shared_lock`: two transactions lock the same key.
- `locks_on_one_tag`: two transactions lock different keys in the same slot.
"""

from __future__ import annotations

from collections import Counter

from redraft.simulation.world.machine import Process
from redraft.storage.keyspace.group_votes import LOCKING, TransactionId


class Contention:
    def __init__(self) -> None:
        self.counts = Counter[str]()
        self._applied: dict[int, int] = {}
        self._counted: set[tuple[str, int, TransactionId]] = set()

    def turned(self, process: Process) -> None:
        """Count new key reservations and overlapping locks in the groups that `process` leads."""
        for group, replica in process.node.leaders.led.items():
            if self._applied.get(group) == replica.applier.applied_index:
                continue
            self._applied[group] = replica.applier.applied_index
            keyspace = replica.applier.keyspace
            if keyspace.reserved is not None:
                self.counts["reservation"] += 1
            keys, slots = set[bytes](), set[int]()
            for name, vote in keyspace.transactions.votes.items():
                if vote.phase not in LOCKING:
                    continue
                if not slots.isdisjoint(vote.slot_set):
                    kind = "locks_on_one_tag" if keys.isdisjoint(vote.keys or ()) else "shared_lock"
                    self.counts[kind] += (kind, group, name) not in self._counted
                    self._counted.add((kind, group, name))
                keys.update(vote.keys or ())
                slots.update(vote.slot_set)
