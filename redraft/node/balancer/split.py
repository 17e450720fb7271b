"""Keeps groups small enough to be moved and restored quickly: splits large ones, merges nearly empty ones.

A split leaves both groups on the nodes of the old one, and copies nothing.  Moving replicas and leaders
(`redraft.node.balancer.replica_balance`) then gives them other disks and cores.  A group is split

- when it is larger than `split_size`, before anything but lost replicas is moved;
- when it gets more requests than one leader can serve, while there are few groups for each node;
- when there are fewer groups than nodes, and half of it is worth another leader.

It ends: each split by size leaves both groups a good part (`split_part`), so a slot that is too large by
itself is left alone.  No merge undoes a split: it takes a smaller part (`merge_part`), makes no group that
is near a reason for a split, and leaves as many groups as nodes; more where `redraft.node.balancer.processes`
would split them again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from redraft.base.plurals import counted, plural
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.group_weights import format_amount, is_steady
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.slot_choice import BYTES, REQUESTS, upper_half, weight_of
from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.records import GroupRecord
from redraft.topology.slots import merge_ranges, slot_count

TOO_LARGE: Final = "is too large"
"""What a plan says of a group that should be split and can't be."""
MERGED_MAX: Final = 0.875
"""A merge makes no group with more than this share of the size or the requests at which it would be split."""


def split_size(cluster: ClusterState) -> float:
    """Return the size at which a group is split."""
    facts, limits = cluster.facts, cluster.thresholds
    if not (facts.may_gather and facts.splits_in_place):
        return limits.split_bytes
    nodes = max(len(cluster.regular), cluster.replication_factor)
    per_node = cluster.total_bytes * cluster.replication_factor / nodes
    has_use = facts.on_disk or nodes > cluster.replication_factor
    least = limits.split_bytes_min if has_use else limits.split_bytes_min_in_memory
    return min(limits.split_bytes, max(least, per_node / limits.replicas_per_node))


def is_too_large(cluster: ClusterState, record: GroupRecord) -> bool:
    """Whether a group should be split for its size, and can be."""
    facts, size = cluster.facts.groups.get(record.group_id), split_size(cluster)
    return facts is not None and facts.bytes >= size and not _why_whole(cluster, record, size)


def _why_whole(cluster: ClusterState, record: GroupRecord, size: float) -> str:
    """Return why a group of at least this size is not split, "" if it is."""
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
    """Split the largest groups; urgent while some will be split in a moment, as the halves move better.

    A node divides one group after the other, so a second split there would only keep its slots frozen longer.
    """
    decisions: list[Decision] = []
    limits, size = cluster.thresholds, split_size(cluster)
    under_way = len(cluster.facts.topology.migrations)
    room = min(limits.splits_at_once - under_way, limits.groups_max - len(cluster.groups))
    whole: dict[str, list[int]] = {}
    parents = {each.source for each in cluster.facts.topology.migrations if each.in_place}
    dividing = {node for record in cluster.groups if record.group_id in parents for node in record.voters}
    soon = False
    for ratio, record, _measure in _groups_above(cluster, {BYTES: size}):
        if why := _why_whole(cluster, record, size):
            whole.setdefault(why, []).append(record.group_id)
        elif cluster.facts.topology.gathering.home or not cluster.is_stable(record):
            continue
        elif cluster.facts.groups[record.group_id].steady_ms < limits.sized_after_ms or not (
            dividing.isdisjoint(record.voters)
        ):
            soon = True
        elif len(decisions) < room and cluster.can_reconfigure(record):
            dividing.update(record.voters)
            has = format_amount(cluster.sizes[record.group_id], BYTES)
            decisions += _split(cluster, record, f"{has}, {ratio:.2f} times the limit")
    held = [
        f"group {groups[0]} {TOO_LARGE}, with {format_amount(cluster.sizes[groups[0]], BYTES)}"
        f"{f' ({len(groups)} such groups)' if len(groups) > 1 else ''}, but is not split: {why}."
        for why, groups in whole.items()
    ]
    return RuleResult(decisions, held, urgent=soon)


def split_for_leaders(cluster: ClusterState) -> RuleResult:
    """Split a group that is too busy for one leader, or the largest one if a node has none to lead.

    Urgent like `split_large`: replicas that move before a split may have to move again after it.
    """
    limits, located = cluster.thresholds, cluster.domains.best(cluster.usable, ())
    node = min(
        cluster.unloaded.intersection(located), key=lambda node: (cluster.leads[node], node), default=0
    )
    if not node or len(cluster.groups) >= limits.groups_max or cluster.facts.topology.gathering.home:
        return RuleResult()
    found = []
    if len(cluster.groups) < limits.groups_led_max * len(located) and len(located) > 1:
        found += _groups_above(cluster, {REQUESTS: limits.split_requests})
    if not cluster.leads[node] and len(cluster.groups) < len(located):
        least = (limits.least_bytes, limits.least_requests, limits.least_keys)
        found += _groups_above(cluster, {at: 2 * worth for at, worth in enumerate(least)})
    if cluster.changes:
        return RuleResult(
            urgent=bool(found) and any(each.in_place for each in cluster.facts.topology.migrations)
        )
    for _ratio, record, measure in found:
        facts = cluster.facts.groups[record.group_id]
        if not cluster.is_stable(record) or (measure == REQUESTS and not is_steady(cluster, record)):
            continue
        if facts.steady_ms < limits.sized_after_ms:
            return RuleResult(urgent=True)
        has = format_amount(weight_of(facts)[measure], measure)
        leads = cluster.leads[node]
        why = f"{has}, and node {node} is the preferred leader of {leads or 'no'} {plural(leads, 'group')}"
        if decisions := _split(cluster, record, why):
            return RuleResult(decisions)
    return RuleResult()


def _groups_above(cluster: ClusterState, bounds: Mapping[int, float]) -> list[tuple[float, GroupRecord, int]]:
    """Return (ratio, group, measure) for groups at or above a measure's bound, the highest ratio first."""
    found = [
        (weight_of(facts)[measure] / bound, record, measure)
        for record in cluster.groups
        if (facts := cluster.facts.groups.get(record.group_id)) is not None
        for measure, bound in bounds.items()
        if weight_of(facts)[measure] >= bound
    ]
    return sorted(found, key=lambda each: (-each[0], each[1].group_id, each[2]))


def _split(cluster: ClusterState, record: GroupRecord, why: str) -> list[Decision]:
    slots, share = upper_half(record.slots, cluster.facts.groups[record.group_id])
    if not slots or not set(cluster.draining).isdisjoint(record.voters):
        return []
    count = slot_count(slots)
    part = f"{count} {plural(count, 'slot')} with {share:.0%} of the group"
    reason = f"group {record.group_id} has {why}: split off {part}"
    cluster.begin_change(record.voters, record.group_id)
    return [Decision(DecisionKind.SPLIT, SplitGroup(record.group_id, slots, record.voters), reason)]


def merge(cluster: ClusterState) -> RuleResult:
    """Merge a nearly empty group into another one, by a migration of the few keys that it has."""
    facts, limits = cluster.facts, cluster.thresholds
    per_node = limits.groups_led_max if cluster.domains.has_shared_machines else 1
    fewest = max(limits.groups_min, per_node * len(facts.topology.nodes))
    if not facts.may_gather or cluster.changes or len(cluster.groups) <= fewest:
        return RuleResult()
    size = split_size(cluster)
    small = (min(limits.least_bytes, limits.merge_part * size), limits.least_requests, limits.least_keys)
    stable = [each for each in cluster.groups if each.slots and cluster.is_stable(each)]
    for record in sorted(stable, key=lambda each: (cluster.sizes[each.group_id], slot_count(each.slots))):
        weight = weight_of(facts.groups[record.group_id])
        if (
            all(has < bound for has, bound in zip(weight, small, strict=True))
            and is_steady(cluster, record)
            and record.group_id != facts.topology.gathering.home
            and (target := _merge_target(cluster, record, stable, size))
        ):
            has = format_amount(weight[BYTES], BYTES)
            reason = f"group {record.group_id} has only {has}: merge it into group {target}"
            return RuleResult([Decision(DecisionKind.MERGE, MergeGroups(record.group_id, target), reason)])
    return RuleResult()


def _merge_target(
    cluster: ClusterState, source: GroupRecord, others: Sequence[GroupRecord], size: float
) -> int:
    """Return the smallest group that can take another, one with adjacent slots if any; 0 if none can."""
    known, limits = cluster.facts.groups, cluster.thresholds
    added = known[source.group_id]

    def fits(record: GroupRecord) -> bool:
        facts = known[record.group_id]
        return (
            record is not source
            and cluster.usable.issuperset(record.voters)
            and facts.steady_ms >= limits.sized_after_ms
            and facts.bytes + added.bytes <= MERGED_MAX * size
            and facts.requests + added.requests <= MERGED_MAX * limits.split_requests
        )

    def cost(record: GroupRecord) -> tuple[bool, float, int]:
        both = (*record.slots, *source.slots)
        return len(merge_ranges(both)) == len(both), known[record.group_id].bytes, slot_count(record.slots)

    best = min(filter(fits, others), key=cost, default=None)
    return best.group_id if best else 0
