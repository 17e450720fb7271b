"""Divides machine-wide limits among a machine's processes (`redraft server --processes`).

The client limit is divided evenly among the processes that are members, and memory by their slots.  When a
single node becomes several processes, it therefore keeps its client limit until the others have joined, and
its memory until its keys have moved.  It never evicts keys for the sake of processes that are still empty.  A
node without a supervisor gets each limit in full.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from redraft.base.configuration.config import Config
from redraft.base.locality import down_to_zone
from redraft.topology.machines import processes_of
from redraft.topology.records import NodeRecord, Topology
from redraft.topology.slots import slot_count


class MachineShare:
    """Computes this process's share of the machine's limits from the current topology and settings."""

    def __init__(self, node_id: int, config: Callable[[], Config]) -> None:
        self._node_id = node_id
        self._config = config
        self._topology: Callable[[], Topology] | None = None
        self._members: tuple[NodeRecord, ...] = ()
        self._processes: dict[int, NodeRecord] = {}
        self._hosted: Collection[int] = ()
        # The slot counts are cached for this topology epoch and set of hosted groups.
        self._counted: tuple[int, set[int]] | None = None
        self._slots = (0, 0)
        self.room_bytes = 0
        """The system memory available for this process's keys and requests.  The memory budget sets it."""
        self.machine_bytes = 0
        """The memory of the whole machine or container.  The memory budget sets it too."""

    def attach(self, topology: Callable[[], Topology], hosted: Collection[int]) -> None:
        """Supply the topology, and `hosted`, a live view of the groups that have a local replica."""
        self._topology, self._hosted = topology, hosted

    @property
    def processes(self) -> dict[int, NodeRecord]:
        """The members on this machine, including this node, keyed by node ID and in process order."""
        if self._topology is not None and (topology := self._topology()).nodes is not self._members:
            self._members = topology.nodes
            self._processes = {each.node_id: each for each in processes_of(topology, self._node_id)}
        return self._processes

    def is_in_own_zone(self, peer: int) -> bool:
        """Return whether a peer has this node's zone.  A node without a label is in no zone."""
        assert self._topology is not None
        own, other = map(self._topology().node, (self._node_id, peer))
        if own is None or other is None or not own.locality:
            return False
        return down_to_zone(own.locality) == down_to_zone(other.locality)

    @property
    def maxclients(self) -> int:
        """The maximum number of clients of this process."""
        config = self._config()
        return -(-config.maxclients // max(1, min(len(self.processes), config.processes)))

    @property
    def maxmemory(self) -> int:
        """This process's share of `maxmemory`, or 0 if there is no limit."""
        return self.by_slots(self._config().maxmemory)

    def by_slots(self, total: int) -> int:
        """Return this process's share of a memory limit: proportional to its slots, but at least even."""
        config = self._config()
        if config.processes < 2 or not total or self._topology is None:
            return total
        own, machine = self._count_slots(self._topology())
        return max(config.share(total), total * own // max(1, machine))

    def _count_slots(self, topology: Topology) -> tuple[int, int]:
        """Return how many slots this process has, and how many its machine has."""
        hosted = set(self._hosted)
        if self._counted != (topology.epoch, hosted):
            own = others = 0
            for group in topology.groups:
                if group.group_id in hosted:
                    own += slot_count(group.slots)
                elif not self.processes.keys().isdisjoint(group.voters):
                    others += slot_count(group.slots)
            self._counted, self._slots = (topology.epoch, hosted), (own, own + others)
        return self._slots
