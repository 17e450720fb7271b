"""Counts delegations and recalls, to show that a run really exercises them.

- `delegation`: a node sends jobs to a leader.
- `recall`: a node recalls such jobs through another node.  Repetitions don't count.

Both are counted again with the suffix `_in_migration` or `_in_split` while slots enter or leave their
session group.
"""

from __future__ import annotations

from collections import Counter

from redraft.node.transport.node_messages import Delegate, ForwardBatch
from redraft.replica.request_batch import batch_identity
from redraft.simulation.world.cluster import Cluster


class Delegations:
    def __init__(self, cluster: Cluster) -> None:
        self.counts = Counter[str]()
        self._cluster = cluster
        self._sent: set[tuple[int, int, int, int]] = set()
        """The group, origin, incarnation and sequence number of each delegation that wasn't recalled."""
        cluster.on_message.append(self._note)

    def _note(self, sender: int, _receiver: int, group: int, message: object) -> None:
        if isinstance(message, Delegate):
            self._sent.add((group, sender, message.incarnation, message.sequence))
            self._count("delegation", group)
        elif isinstance(message, ForwardBatch):
            name = (group, *batch_identity(message.batch))
            if name in self._sent:
                self._sent.remove(name)
                self._count("recall", group)

    def _count(self, event: str, session_group: int) -> None:
        topology = self._cluster.topology()
        moves = (
            [each for each in topology.migrations if session_group in {each.source, each.target}]
            if topology
            else []
        )
        self.counts[event] += 1
        self.counts[f"{event}_in_split"] += any(each.in_place for each in moves)
        self.counts[f"{event}_in_migration"] += any(not each.in_place for each in moves)
