"""Fills a cluster so that the controller treats it as large, and checks how its machines share the data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

from redraft.base.configuration.config import Config
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control import controller
from redraft.simulation.workloads.single_commands import read_at_leader, send
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.records import Topology
from redraft.topology.slots import SLOTS, slot_count

SETTINGS: Final[dict[str, Any]] = {
    "controller": True,
    "controller_layout": "adaptive",
    "controller_groups_max": 999,
}
KEYS: Final = 600
VALUE: Final = b"v" * 1000
SHARE_MAX: Final = 1.4
"""The most slots that a node may hold, as a multiple of the mean.  So few keys don't fill slots evenly."""


@contextmanager
def small_scale(*, report_ms: float) -> Iterator[None]:
    """Make `KEYS` keys count as large data, and let the controller wait for only a few reports."""

    def thresholds_of(config: Config) -> Thresholds:
        return replace(
            original(config),
            large_bytes=KEYS * len(VALUE) / 2,
            merge_bytes_max=KEYS * len(VALUE) / 3,
            sized_after_ms=2 * report_ms,
            settle_ms=2 * report_ms,
            steady_after_ms=2 * report_ms,
        )

    original = controller.thresholds_of
    with replaced(controller, REPORT_MS=report_ms, thresholds_of=thresholds_of):
        yield


class Ballast:
    """Keys in many slots, which are written once and must survive every split, move and merge."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._keys = [b"ballast%d" % number for number in range(KEYS)]
        self._replies: list[bytes] = []
        for key in self._keys:
            send(cluster.processes[0], [b"SET", key, VALUE], self._replies.append, write=True)

    def is_written(self) -> bool:
        return self._replies.count(b"+OK\r\n") == KEYS

    def check(self) -> None:
        """Check that every key has its value.  All groups must have leaders."""
        lost = [key for key in self._keys if VALUE not in read_at_leader(self._cluster, [b"GET", key])]
        Checker.SLOTS.require(not lost, f"the keys {lost[:5]} are lost")


def main_groups(topology: Topology) -> int:
    """Return the number of groups that have more than one slot."""
    return sum(slot_count(group.slots) > 1 for group in topology.groups)


def is_shared(topology: Topology, nodes: set[int], groups_max: int, *, zones: int = 0) -> bool:
    """Return whether exactly these nodes share the slots about evenly, in few groups that are at rest.

    With `zones`, each zone has one replica of every group, and the zones differ by at most one node.
    """
    mean = SLOTS / (len(nodes) // zones) if zones else SLOTS * topology.replication_factor / len(nodes)
    held = Counter[int]()
    for group in topology.groups:
        held.update(dict.fromkeys(group.voters, slot_count(group.slots)))
    if topology.migrations or any(group.reconfiguring or group.dropping for group in topology.groups):
        return False
    is_even = max(held.values()) <= SHARE_MAX * mean
    has_data = {node for node, count in held.items() if count > len(topology.groups)}
    return is_even and held.keys() == has_data == nodes and main_groups(topology) <= groups_max
