"""Compares groups by size and load: their weights, the means, and the distance from them."""

from __future__ import annotations

from typing import NamedTuple

from redraft.base.plurals import plural
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.slot_choice import BYTES, MEASURES, Weight, weight_of
from redraft.topology.records import GroupRecord


class Weights(NamedTuple):
    """The weights of all groups; `least` is the smallest difference that counts, by measure."""

    by_group: dict[int, Weight]
    means: Weight
    least: Weight
    measures: tuple[int, ...]
    """Those of which the whole cluster has so much that a difference can count."""

    def ratio(self, group: int, measure: int) -> float:
        """Return how many times the mean a group has."""
        return self.by_group[group][measure] / self.means[measure]

    def max_ratio(self, group: int) -> float:
        """Return the group's ratio in the measure in which it is highest."""
        weight, means = self.by_group[group], self.means
        return max((weight[measure] / means[measure] for measure in self.measures), default=0.0)

    def above_mean(self, group: int, measure: int) -> float:
        """Return how far a group is above the mean."""
        return self.by_group[group][measure] - self.means[measure]

    def room(self, group: int, measure: int, fill: float) -> float:
        """Return how much more a group may be given, up to `fill` times the mean.

        Where the mean is small, the limit is half of what counts above it.  Either limit is below a surplus.
        """
        mean = self.means[measure]
        full = max(fill * mean, mean + self.least[measure] / 2)
        return max(0.0, full - self.by_group[group][measure])


def weigh_groups(cluster: ClusterState) -> Weights | None:
    """Return the weights of all groups; None while one is unknown, as the means would be wrong."""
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
    """Whether a group can be changed, and has owned the same slots for so long that its weight is right."""
    return (
        cluster.can_change(record)
        and cluster.facts.groups[record.group_id].steady_ms >= cluster.thresholds.steady_after_ms
    )


def format_amount(value: float, measure: int) -> str:
    """Return an amount of a measure with its unit."""
    if measure == BYTES:
        return f"{value / (1 << 20):.1f} MiB"
    units = ("", f"{plural(round(value), 'request')}/s", plural(round(value), "key"))
    return f"{value:.0f} {units[measure]}"
