"""Splits groups.  A split leaves both halves on the same nodes, and other rules then move them.

More groups mean smaller batches and more distributed transactions, so by default a group is split only

- when a part of it is about to move to another machine (`redraft.node.balancer.data_balance`);
- when a replica must leave a node, and only several nodes together have room for it (`split_to_fit`);
- when its leader is saturated, and more leaders would relieve it.

Groups are also split by size if an operator has set a size or the layout `fixed`, or an engine can't split in
place.  That terminates, because both halves must be substantial (`split_part`), so a group that is dominated
by one slot stays whole.  Such clusters, and small ones, also split a group for a node that leads none.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from msgspec import UNSET

from redraft.base.plurals import counted
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.demand import bottleneck, demand_of, why_no_gain
from redraft.node.balancer.group_weights import format_amount, is_steady
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.slot_choice import BYTES, CUTS, upper_part
from redraft.topology.group_changes import SplitGroup
from redraft.topology.records import GroupRecord
from redraft.topology.slots import SlotRanges, slot_count

TOO_LARGE: Final = "is too large"
"""The phrase in a plan's messages that marks a group that should be split but can't be."""
HALF: Final = 0.5
FITTED_PART_MIN: Final = 1 / 32
"""The smallest fraction of a group that is split off because no more fits on a node."""


def split_size(cluster: ClusterState) -> float:
    """Return the size at which a group is split, or infinity if its size is no reason."""
    facts, limits = cluster.facts, cluster.thresholds
    if not (cluster.grows_freely or facts.keeps_spread):
        return limits.split_bytes
    if not facts.splits_by_size:
        return math.inf
    nodes = max(len(cluster.regular), cluster.replication_factor)
    per_node = cluster.total_bytes * cluster.replication_factor / nodes
    least = min(limits.split_bytes_min, cluster.large_bytes if cluster.has_spare_machines else math.inf)
    return min(limits.split_bytes, max(least, per_node / limits.replicas_per_node))


def is_sized(cluster: ClusterState, record: GroupRecord) -> bool:
    """Return whether a group's reported size is that of its present slots."""
    known = cluster.facts.groups.get(record.group_id)
    if known is None or (known.leader and record.group_id in cluster.migrations_of):
        return False
    return known.steady_ms >= cluster.thresholds.sized_after_ms


def part_of(cluster: ClusterState, record: GroupRecord, share: float) -> tuple[SlotRanges, float]:
    """Return a group's highest slots with about this fraction of its data, and their actual fraction.

    If most of the data is yet to come, all slots count the same.
    """
    known = cluster.facts.groups.get(record.group_id)
    is_filled = 2 * cluster.sizes[record.group_id] >= cluster.expected_bytes[record.group_id]
    return upper_part(record.slots, known.cuts if known and is_filled else (), share)


def split_off(cluster: ClusterState, record: GroupRecord, share: float, why: str) -> Decision | None:
    """Plan to split a fraction off a group, or return None if it has only one slot.

    If a voter is not yet the primary of any multi-slot group, it becomes the new group's primary.
    """
    slots, share = part_of(cluster, record, share)
    if not slots:
        return None
    unused = (cluster.may_lead & cluster.alive).difference(each.voters[0] for each in cluster.main_groups)
    voters = cluster.prefer(record.voters, min(unused.intersection(record.voters), default=record.voters[0]))
    reason = (
        f"group {record.group_id} has {format_amount(cluster.sizes[record.group_id], BYTES)}, {why}: "
        f"split off {counted(slot_count(slots), 'slot')} with {share:.0%} of the group"
    )
    cluster.begin_change(record.voters, record.group_id)
    return Decision(DecisionKind.SPLIT, SplitGroup(record.group_id, slots, voters), reason)


def split_to_fit(
    cluster: ClusterState, record: GroupRecord, nodes: Iterable[int], *, or_partly: bool = False
) -> RuleResult:
    """Split a group whose replica fits on none of these nodes, but on all of them together.

    With `or_partly`, it is enough that a part fits.  The result is urgent if a split is due, even if it has
    to wait.
    """
    size, rooms = cluster.sizes[record.group_id], cluster.rooms_of(nodes)
    if not (cluster.may_split and rooms and max(rooms) < size and (or_partly or size <= sum(rooms))):
        return RuleResult()
    # The nearest cut may be half a step too high.
    share = min(max(rooms) / sum(rooms), max(rooms) / size - HALF / CUTS)
    if (
        share < FITTED_PART_MIN
        or not FITTED_PART_MIN / 2 <= part_of(cluster, record, share)[1] <= max(rooms) / size
    ):
        return RuleResult()
    is_ready = is_sized(cluster, record) and record.group_id not in cluster.changing_groups
    split = split_off(cluster, record, share, "which no single node has room for") if is_ready else None
    return RuleResult([split] if split else [], urgent=True)


def _why_not_split(cluster: ClusterState, record: GroupRecord, size: float) -> str:
    """Return the reason that an oversized group can't be split, or "" if it can."""
    facts, limits = cluster.facts.groups[record.group_id], cluster.thresholds
    if len(cluster.groups) >= limits.groups_max:
        return f"the cluster is limited to {counted(limits.groups_max, 'group')} (controller-groups-max)"
    if drained := set(cluster.draining).intersection(record.voters):
        return f"it has a replica on node {min(drained)}, which is drained"
    slots, share = part_of(cluster, record, HALF)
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
    if (cluster.layout.leader and cluster.facts.may_gather) or (
        cluster.follows_machines and cluster.is_large
    ):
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
    if cluster.splits_for_machines and cluster.is_large:
        lacks_group = False
    for record in _groups_above(cluster, 2 * limits.least_bytes) if lacks_group else ():
        if cluster.is_changing:
            return RuleResult(urgent=any(each.in_place for each in cluster.facts.topology.migrations))
        if cluster.facts.groups[record.group_id].steady_ms < limits.sized_after_ms:
            return RuleResult(urgent=True)
        if decisions := _split(cluster, record, f"and node {node} is the preferred leader of no groups"):
            return RuleResult(decisions)
    return RuleResult(_split_busiest(cluster))


def split_for_leader(cluster: ClusterState) -> RuleResult:
    """Split a node's share off a saturated leader's group, once the layout of a large cluster is spread."""
    if (
        not (cluster.follows_machines and cluster.is_large and cluster.may_split)
        or cluster.layout.is_together
    ):
        return RuleResult()
    node, led = _saturated_leader(cluster)
    if not led or len(cluster.main_groups) >= len(cluster.may_lead):
        return RuleResult()
    record = max(led, key=lambda each: cluster.weights[each.group_id])
    if not is_sized(cluster, record):
        return RuleResult()
    shares = round(len(cluster.may_lead) * cluster.weights[record.group_id] / cluster.total_weight)
    why = f"and node {node} is busy {cluster.busy[node]:.0%} of the time"
    return RuleResult(_split(cluster, record, why, 1 / max(2, shares)))


def _saturated_leader(cluster: ClusterState) -> tuple[int, list[GroupRecord]]:
    """Return the node that more leaders would relieve, or 0, and the groups of which it is the primary."""
    demand = demand_of(cluster, lasting=True)
    if demand is None or why_no_gain(cluster, demand):
        return 0, []
    node = bottleneck(cluster, demand)
    return node, [each for each in cluster.main_groups if each.voters[0] == node]


def _split_busiest(cluster: ClusterState) -> list[Decision]:
    """Split the busiest group of a saturated leader.  If no node lacks one, the load must settle first."""
    (node, led), known, limits = _saturated_leader(cluster), cluster.facts.groups, cluster.thresholds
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


def _split(cluster: ClusterState, record: GroupRecord, why: str, share: float = HALF) -> list[Decision]:
    """Plan a split that can wait until a group is stable and has no drained voter."""
    is_calm = cluster.is_stable(record) and set(cluster.draining).isdisjoint(record.voters)
    split = split_off(cluster, record, share, why) if is_calm else None
    return [split] if split else []
