"""Mutations of the cluster time, and of how a group's clock follows it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from redraft.node.runtime.cluster_time import ClusterTime, Reading
from redraft.replica.replica import Replica
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced


@mutation("only a majority of all machines' clocks moves the cluster time")
def median_of_linked_clocks() -> Iterator[None]:
    update = ClusterTime.update

    def by_median(self: ClusterTime, readings: Sequence[Reading], _machines: int, now_ms: float) -> None:
        update(self, [sorted(readings)[(len(readings) - 1) // 2]], 1, now_ms)

    with replaced(ClusterTime, update=by_median):
        yield


@mutation("a new leader inherits the lag of its group's clock")
def new_leader_jumps_to_cluster_time() -> Iterator[None]:
    start = Replica.start_clock
    with replaced(
        Replica, start_clock=lambda self, unix_ms, _, now_ms: start(self, unix_ms, unix_ms, now_ms)
    ):
        yield
