"""A process's part of the limits that are set for its whole machine (`redraft server --processes`).

Clients are spread evenly over the machine's members, and keys by slots.  So a node that becomes a machine
keeps its limits until the others have joined, and its memory until its keys have moved: it evicts nothing for
processes that are still empty.  A node without a supervisor has the whole of each limit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from redraft.base.configuration.config import Config
from redraft.topology.machines import processes_of
from redraft.topology.records import NodeRecord, Topology
from redraft.topology.slots import slot_count


class MachineShare:
    """Divides the machine's limits by the present topology and settings."""

    def __init__(self, node_id: int, config: Callable[[], Config]) -> None:
        self._node_id = node_id
        self._config = config
        self._topology: Callable[[], Topology] | None = None
        self._members: tuple[NodeRecord, ...] = ()
        self._processes: dict[int, NodeRecord] = {}
        self._hosted: Collection[int] = ()
        self._counted: tuple[int, set[int]] | None = None  # the epoch and groups that `_slots` is of
        self._slots = (0, 0)
        self.room_bytes = 0
        """The memory that the system leaves for its keys and requests; its memory budget sets this."""

    def attach(self, topology: Callable[[], Topology], hosted: Collection[int]) -> None:
        """`hosted` are the groups that have a replica here, at any time."""
        self._topology, self._hosted = topology, hosted

    @property
    def processes(self) -> dict[int, NodeRecord]:
        """The members on this machine by their ids, including this one, in the order of their numbers."""
        if self._topology is not None and (topology := self._topology()).nodes is not self._members:
            self._members = topology.nodes
            self._processes = {each.node_id: each for each in processes_of(topology, self._node_id)}
        return self._processes

    @property
    def maxclients(self) -> int:
        """The clients that this process serves at most."""
        config = self._config()
        return -(-config.maxclients // max(1, min(len(self.processes), config.processes)))

    @property
    def maxmemory(self) -> int:
        """The bytes that its keys may take, at least an even part; 0 for no limit."""
        return self.by_slots(self._config().maxmemory)

    def by_slots(self, total: int) -> int:
        """Return this process's part of a machine's memory: that of its slots, and at least an even one."""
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
