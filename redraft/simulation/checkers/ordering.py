"""Says which commands of a connection must take effect in the order in which it has sent them.

All must, except in a cluster whose slots are spread.  Workloads check the order, and leave that one exception
to this module.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.accel.scan import key_slot
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.topology.records import Topology
from redraft.topology.slots import slot_count

KeepsOrder = Callable[[bytes, bytes], bool]
"""Returns whether commands on two keys must have kept their order so far."""


class Ordering:
    def __init__(self, cluster: Cluster) -> None:
        self._topologies: dict[int, Topology] = {}
        """All that any node has had, by epoch."""
        cluster.on_turn.append(self._note_topology)

    def _note_topology(self, process: Process) -> None:
        topology = process.node.topology.current
        self._topologies[topology.epoch] = topology

    def of_pipeline(self, process: Process) -> KeepsOrder:
        """Return the rule for a pipeline that is about to be sent to a node."""
        self._note_topology(process)
        first = process.node.topology.current.epoch

        def keeps_order(key: bytes, other: bytes) -> bool:
            slots = {key_slot(key), key_slot(other)}
            since = (each for epoch, each in self._topologies.items() if epoch >= first)
            return process.node.context.config.ordered_pipelines or not any(
                _may_reorder(each, slots) for each in since
            )

        return keeps_order


def _may_reorder(topology: Topology, slots: set[int]) -> bool:
    """Spread slots keep their order only within a group, and only within a slot during a migration."""
    if len(slots) == 1 or sum(slot_count(each.slots) > 1 for each in topology.groups) <= 1:
        return False
    return bool(topology.migrations) or not any(
        all(any(low <= slot <= high for low, high in group.slots) for slot in slots)
        for group in topology.groups
    )
