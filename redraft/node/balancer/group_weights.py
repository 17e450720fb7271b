"""Compares the size and load of each group with the cluster's mean."""

from __future__ import annotations

from typing import NamedTuple

from redraft.base.plurals import plural
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.slot_choice import BYTES, MEASURES, Weight, weight_of
from redraft.topology.records import GroupRecord


class Weights(NamedTuple):
    """The bytes, request rates and key counts of all groups.

    `least` is the smallest difference in each measure that is worth balancing.
    """

    by_group: dict[int, Weight]
    means: Weight
    least: Weight
    measures: tuple[int, ...]
    """The indexes of the measures whose cluster-wide total is large enough to be worth balancing."""

    def ratio(self, group: int, measure: int) -> float:
        """Return a group's value in one measure as a multiple of the mean."""
        return self.by_group[group][measure] / self.means[measure]

    def max_ratio(self, group: int) -> float:
        """Return a group's highest ratio to the mean among the significant measures."""
        weight, means = self.by_group[group], self.means
        return max((weight[measure] / means[measure] for measure in self.measures), default=0.0)

    def above_mean(self, group: int, measure: int) -> float:
        return self.by_group[group][measure] - self.means[measure]

    def room(self, group: int, measure: int, fill: float) -> float:
        """Return how much a group may grow in one measure before it reaches `fill` times the mean.

        If the mean is small, the limit is instead the mean plus half of the smallest significant difference.
        Neither limit lets the group grow enough to have to give slots away again.
        """
        mean = self.means[measure]
        full = max(fill * mean, mean + self.least[measure] / 2)
        return max(0.0, full - self.by_group[group][measure])


def weigh_groups(cluster: ClusterState) -> Weights | None:
    """Return the size and load of all groups, or None if any is unknown, which would skew the means."""
    known = cluster.facts.groups
    if any(record.group_id not in known for record in cluster.groups):
        return None
    limits = cluster.thresholds
    by_group = {record.group_id: weight_of(known[record.group_id]) for record in cluster.groups}
    count = max(1, len(by_group))
    sums = [sum(weight[at] for weight in by_group.values()) for at in range(len(MEASURES))]
    least = (limits.least_bytes, limits.least_requests, limits.least_keys)
    counting = tuple(at for at in range(len(MEASURES)) if sums[at] > 0 and sums[at] >= least[at])
    return Weights(by_group, (sums[0] / count, sums[1] / count, sums[2] / count), least, counting)


def is_steady(cluster: ClusterState, record: GroupRecord) -> bool:
    """Return whether a group can be changed and has kept its slots long enough for reliable statistics."""
    return (
        cluster.can_change(record)
        and cluster.facts.groups[record.group_id].steady_ms >= cluster.thresholds.steady_after_ms
    )


def format_amount(value: float, measure: int) -> str:
    """Format a size, request rate or key count with its unit."""
    if measure == BYTES:
        return f"{value / (1 << 20):.1f} MiB"
    units = ("", f"{plural(round(value), 'request')}/s", plural(round(value), "key"))
    return f"{value:.0f} {units[measure]}"
