"""Checks that a run leaves only one store directory per replica on each node's disk."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.simulation.world.disk_tree import ENGINES
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker

if TYPE_CHECKING:
    from redraft.simulation.world.cluster import Cluster

KEEP_MS = 3000.0
"""How long a simulated node keeps the files of an interrupted transfer.  In production it is minutes."""
REMOVED_MS = 8000


def check_leftovers(cluster: Cluster) -> None:
    """Raise ViolationError if unneeded store copies, received files or old generations aren't removed."""
    is_clean = not _leftovers(cluster) or cluster.events.run(
        REMOVED_MS * MS, lambda: not _leftovers(cluster), every_us=200 * MS
    )
    Checker.LEFTOVERS.require(is_clean, f"directories are left over: {', '.join(_leftovers(cluster))}")


def _leftovers(cluster: Cluster) -> list[str]:
    found = []
    for process in cluster.processes:
        expected = set(map(str, process.node.replicas))
        for path in process.machine.files.walk():
            if len(parts := path.relative_to(ENGINES).parts) == 3:
                if parts[1] not in expected:
                    found.append(f"{path} of node {process.number}")
                expected.discard(parts[1])
    return found
