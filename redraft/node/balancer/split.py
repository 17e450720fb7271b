"""Splits large groups so that they can be moved and restored quickly, and merges nearly empty ones.

A split leaves both halves on the same nodes.  Moving replicas and leaders afterward
(`redraft.node.balancer.replica_balance`) gives them other disks and cores.  A group is split

- when it exceeds `split_size`, before any replicas other than lost ones are moved;
- when its leader is saturated, another node is idle or leads nothing, and there are few groups per node;
- when there are fewer groups than nodes, and half of its data is worth moving to another node.

The last two serve only to add leaders, so they don't apply while an adaptive layout shares its leaders.

Splitting by size terminates, because both halves must be substantial (`split_part`).  A group that is
dominated by one slot therefore stays whole.  Merges never undo splits: they use a lower threshold
(`merge_part`), create no group near the split size, wait while any node is under load, and leave at least as
many groups as nodes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import UNSET

from redraft.base.plurals import counted
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.demand import bottleneck, demand_of, why_no_gain
from redraft.node.balancer.group_weights import format_amount, is_steady
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.slot_choice import BYTES, upper_half, weight_of
from redraft.node.balancer.trials import why_not_again
from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.records import GroupRecord
from redraft.topology.slots import merge_ranges, slot_count

TOO_LARGE: Final = "is too large"
"""The phrase in a plan's messages that marks a group that should be split but can't be."""
MERGED_MAX: Final = 0.875
"""The largest group that a merge may create, as a fraction of the split size."""


def split_size(cluster: ClusterState) -> float:
    """Return the size at which a group is split."""
    facts, limits = cluster.facts, cluster.thresholds
    if not ((facts.may_gather or facts.keeps_spread) and facts.splits_in_place):
        return limits.split_bytes
    nodes = max(len(cluster.regular), cluster.replication_factor)
    per_node = cluster.total_bytes * cluster.replication_factor / nodes
    least = limits.split_bytes_min if facts.on_disk else limits.split_bytes_min_in_memory
    if cluster.has_spare_machines:
        least = min(limits.split_bytes_min, cluster.large_bytes)
    return min(limits.split_bytes, max(least, per_node / limits.replicas_per_node))


def _why_not_split(cluster: ClusterState, record: GroupRecord, size: float) -> str:
    """Return the reason that an oversized group can't be split, or "" if it can."""
    facts, limits = cluster.facts.groups[record.group_id], cluster.thresholds
    if len(cluster.groups) >= limits.groups_max:
        return f"the cluster is limited to {counted(limits.groups_max, 'group')} (controller-groups-max)"
    if drained := set(cluster.draining).intersection(record.voters):
        return f"it has a replica on node {min(drained)}, which is drained"
    slots, share = upper_half(record.slots, facts)
    if not slots or min(share, 1 - share) * facts.bytes < limits.split_part * size:
        return "nearly all of its data is in one slot"
    return ""


def split_large(cluster: ClusterState) -> RuleResult:
    """Split oversized groups, largest first.

    Other rules are blocked while a split is imminent, because the halves are easier to move.  Each node takes
    part in one split at a time: it divides groups sequentially, so a second split would only keep its slots
    frozen for longer.
    """
    decisions: list[Decision] = []
    limits, size = cluster.thresholds, split_size(cluster)
    under_way = len(cluster.facts.topology.migrations)
    room = min(limits.splits_at_once - under_way, limits.groups_max - len(cluster.groups))
    whole: dict[str, list[int]] = {}
    parents = {each.source for each in cluster.facts.topology.migrations if each.in_place}
    dividing = {node for record in cluster.groups if record.group_id in parents for node in record.voters}
    soon = False
    for record in _groups_above(cluster, size):
        if why := _why_not_split(cluster, record, size):
            whole.setdefault(why, []).append(record.group_id)
        elif not cluster.is_stable(record):
            continue
        elif cluster.facts.groups[record.group_id].steady_ms < limits.sized_after_ms or not (
            dividing.isdisjoint(record.voters)
        ):
            soon = True
        elif len(decisions) < room and cluster.can_reconfigure(record):
            dividing.update(record.voters)
            why = f"{cluster.sizes[record.group_id] / size:.2f} times the limit"
            decisions += _split(cluster, record, why)
    held = [
        f"group {groups[0]} {TOO_LARGE}, with {format_amount(cluster.sizes[groups[0]], BYTES)}"
        f"{f' ({len(groups)} such groups)' if len(groups) > 1 else ''}, but is not split: {why}."
        for why, groups in whole.items()
    ]
    return RuleResult(decisions, held, urgent=soon)


def split_for_idle_node(cluster: ClusterState) -> RuleResult:
    """Split the largest group if some node leads none, or else the busiest group of a saturated leader.

    Other rules are blocked while a split is imminent, since replicas moved now might have to move again.
    """
    if cluster.layout.leader and cluster.facts.may_gather:
        return RuleResult()
    limits, located = cluster.thresholds, cluster.domains.best(cluster.usable, ())
    idle = [
        node
        for node in cluster.unloaded.intersection(located)
        if cluster.busy[node] <= limits.light_cpu or not cluster.leads[node]
    ]
    if not idle or len(cluster.groups) >= min(limits.groups_max, limits.groups_led_max * len(located)):
        return RuleResult()
    node = min(idle, key=lambda node: (cluster.leads[node], node))
    lacks_group = not cluster.leads[node] and len(cluster.groups) < len(located)
    for record in _groups_above(cluster, 2 * limits.least_bytes) if lacks_group else ():
        if cluster.is_changing:
            return RuleResult(urgent=any(each.in_place for each in cluster.facts.topology.migrations))
        if cluster.facts.groups[record.group_id].steady_ms < limits.sized_after_ms:
            return RuleResult(urgent=True)
        if decisions := _split(cluster, record, f"and node {node} is the preferred leader of no groups"):
            return RuleResult(decisions)
    return RuleResult(_split_busiest(cluster))


def _split_busiest(cluster: ClusterState) -> list[Decision]:
    """Split the busiest group of a saturated leader.  If no node lacks one, the load must settle first."""
    demand = demand_of(cluster, lasting=True)
    if demand is None or why_no_gain(cluster, demand) or why_not_again(cluster, demand, spreads=True):
        return []
    node, known = bottleneck(cluster, demand), cluster.facts.groups
    limits, led = cluster.thresholds, [each for each in cluster.main_groups if each.voters[0] == node]
    if not led or cluster.busy[node] < limits.busy_cpu or cluster.layout.leader:
        return []
    if cluster.needs_more_groups:
        is_due = all(
            each.group_id in known and known[each.group_id].steady_ms >= limits.sized_after_ms for each in led
        )
    else:
        is_due = cluster.layout.leader is UNSET and all(is_steady(cluster, each) for each in led)
    if not is_due:
        return []
    record = max(led, key=lambda each: known[each.group_id].requests)
    return _split(cluster, record, f"and node {node} is busy {cluster.busy[node]:.0%} of the time")


def _groups_above(cluster: ClusterState, size: float) -> list[GroupRecord]:
    """Return the groups whose leaders report at least this many bytes, the largest first."""
    known = cluster.facts.groups
    found = sorted(
        (-each.bytes, group) for group, each in known.items() if each.leader and each.bytes >= size
    )
    return [cluster.by_id[group] for _size, group in found if group in cluster.by_id]


def _split(cluster: ClusterState, record: GroupRecord, why: str) -> list[Decision]:
    """Plan to split off the upper half of a group.

    If a voter is not yet the primary of any multi-slot group, it becomes the new group's primary.
    """
    slots, share = upper_half(record.slots, cluster.facts.groups[record.group_id])
    if not slots or not cluster.is_stable(record) or not set(cluster.draining).isdisjoint(record.voters):
        return []
    unused = cluster.may_lead.difference(each.voters[0] for each in cluster.main_groups)
    voters = cluster.prefer(record.voters, min(unused.intersection(record.voters), default=record.voters[0]))
    reason = (
        f"group {record.group_id} has {format_amount(cluster.sizes[record.group_id], BYTES)}, {why}: "
        f"split off {counted(slot_count(slots), 'slot')} with {share:.0%} of the group"
    )
    cluster.begin_change(record.voters, record.group_id)
    return [Decision(DecisionKind.SPLIT, SplitGroup(record.group_id, slots, voters), reason)]


def merge(cluster: ClusterState) -> RuleResult:
    """Merge a nearly empty group into another by migrating its few keys.

    The cluster's initial groups are never merged away, nor is the last group of a primary.
    """
    facts, limits = cluster.facts, cluster.thresholds
    if not facts.may_gather or cluster.is_changing or len(cluster.groups) <= len(facts.topology.nodes):
        return RuleResult()
    size = split_size(cluster)
    small = (min(limits.least_bytes, limits.merge_part * size), limits.least_requests, limits.least_keys)
    stable = [each for each in cluster.groups if each.slots and cluster.is_stable(each)]
    for record in sorted(stable, key=lambda each: (cluster.sizes[each.group_id], slot_count(each.slots))):
        weight = weight_of(facts.groups[record.group_id])
        if (
            all(has < bound for has, bound in zip(weight, small, strict=True))
            and is_steady(cluster, record)
            and limits.groups_min < record.group_id != cluster.layout.home
            and cluster.leads[record.voters[0]] > 1
            and max(cluster.busy.values()) <= limits.light_cpu
            and (target := _merge_target(cluster, record, stable, size))
            and cluster.headroom.reserve(record, record.slots, cluster.by_id[target])
        ):
            has = format_amount(weight[BYTES], BYTES)
            reason = f"group {record.group_id} has only {has}: merge it into group {target}"
            return RuleResult([Decision(DecisionKind.MERGE, MergeGroups(record.group_id, target), reason)])
    return RuleResult()


def _merge_target(
    cluster: ClusterState, source: GroupRecord, others: Sequence[GroupRecord], size: float
) -> int:
    """Return the smallest group that can absorb `source`, preferring adjacent slots, or 0 if none can."""
    known, limits = cluster.facts.groups, cluster.thresholds
    added = known[source.group_id]

    def fits(record: GroupRecord) -> bool:
        facts = known[record.group_id]
        return (
            record is not source
            and cluster.usable.issuperset(record.voters)
            and facts.steady_ms >= limits.sized_after_ms
            and facts.bytes + added.bytes <= MERGED_MAX * size
        )

    def cost(record: GroupRecord) -> tuple[bool, float, int]:
        both = (*record.slots, *source.slots)
        return len(merge_ranges(both)) == len(both), known[record.group_id].bytes, slot_count(record.slots)

    best = min(filter(fits, others), key=cost, default=None)
    return best.group_id if best else 0
