"""The layout rule, which uses as few groups and leaders as a cluster's data and load allow.

The rule maintains one record in the topology (`redraft.topology.records.Gathering`), which names

- the *home group*, which owns all slots of a small cluster except for one slot per other group;
- the *shared leader*, a node that leads every group of which it has a replica, and as few other leaders as
  the remaining groups need.

The rule gives up both when a leader is saturated and more leaders would help
(`redraft.node.balancer.demand`), and chooses them again when that is clearly no longer so.  Slots and leaders
then move to match the record, so a new controller finishes what its predecessor began.

Other rules share a large cluster's data among its machines, unless the record *holds* it in one group.  It
does so while standard clients span slots, until room runs short.

An operator can ask for the data to be spread whatever the load.  The rule then clears the record and makes at
least one group per node, each with a fair share of the slots.  Other rules spread their replicas and leaders.

Invariants:
- Cluster clients see the same primaries under every load: each group keeps a slot, and no placement changes.
- No steady load triggers both spreading and gathering, because each pair of thresholds has a gap.
- Alternating loads are followed with exponential backoff.  Each gathering or new shared leader doubles the
  cooldown before the next, and each `calm_ms` without a change halves it.  Spreading has no cooldown.
- This rule migrates slots only while the cluster is small.  In a large one, the record decides whether groups
  are split for more leaders (`redraft.node.balancer.split`) or merged (`redraft.node.balancer.merge`).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import accumulate, islice, pairwise
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from redraft.base.plurals import counted, plural
from redraft.base.units import format_size
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.demand import Demand, bottleneck, demand_of, why_no_gain
from redraft.node.balancer.plan import Decision, DecisionKind, Plan, RuleResult
from redraft.node.balancer.split import split_size
from redraft.topology.group_changes import CreateGroup, DropGroup, MergeGroups, SplitGroup
from redraft.topology.records import GroupRecord
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.slots import SLOTS, contiguous_ranges, ranges_of, slot_count, slots_in
from redraft.topology.state import SetGathering

MIGRATIONS_MAX: Final = 2
"""The maximum number of migrations that one plan starts.

A process's share of `maxmemory` grows only after slots have arrived, so it has no room for many migrations at
once.
"""
TINY_PART: Final = 0.001
"""The fraction of `maxmemory` that a full cache may evict to merge a group, if an operator asks to spread."""
SHARE_TOLERANCE: Final = 0.1
"""The fraction by which a small group's slots may differ from an equal share and still count as spread."""
HOLD_RENEWAL: Final = 1 / 24
"""The fraction of `hold_ms` after which the record notes again that clients span slots."""


def adapt_layout(cluster: ClusterState) -> RuleResult:
    """Choose the layout that suits the load, or take the next step toward the layout already chosen."""
    if cluster.facts.keeps_spread:
        return _keep_spread(cluster)
    if change := _release_leader(cluster) or _update_hold(cluster) or _add_leaders(cluster):
        return RuleResult([change])
    change, held = _lasting_change(cluster), []
    if change is not None:
        rest_ms = cluster.thresholds.rest_ms * (1 << _recent_changes(cluster))
        if change.kind is DecisionKind.SPREAD or cluster.layout_age_ms >= rest_ms:
            return RuleResult([change])
        held = [f"{change.reason}, but the layout changed only {cluster.layout_age_ms / 1000:.0f} s ago."]
    home = cluster.by_id.get(cluster.layout.home)
    if home is None and cluster.layout.spreading:  # An operator has dropped the group.
        return RuleResult([_end_spreading(cluster)], held)
    if home is None or not _can_move_slots(cluster):
        return RuleResult((), held)
    steps = _spread_slots(cluster, home) if cluster.layout.spreading else _gather_slots(cluster, home)
    decisions = list(islice(steps, MIGRATIONS_MAX))
    return RuleResult(
        decisions if decisions or cluster.layout.spreading else _spread_before_full(cluster), held
    )


def describe(cluster: ClusterState) -> str:
    """Describe the current layout and client load for operators."""
    groups, leaders = cluster.main_groups, cluster.layout.leaders
    slots = f"spread over {counted(len(groups), 'group')}"
    if len(groups) == 1:
        slots = f"gathered in group {groups[0].group_id}"
    demand = demand_of(cluster, lasting=False)
    load = demand or (
        f"the load is below {cluster.thresholds.least_commands:.0f} commands/s, "
        "or some nodes have not reported it"
    )
    if not cluster.facts.may_gather and not cluster.facts.may_follow:
        load = f"the layout is {'spread' if cluster.facts.keeps_spread else 'fixed'} (controller-layout)"
    elif demand and bottleneck(cluster, demand) and (why := why_no_gain(cluster, demand)):
        load = f"{load}; more leaders would not help, since {why}"
    led = f" and led by {plural(len(leaders), 'node')} {', '.join(map(str, leaders))}" if leaders else ""
    return f"slots are {slots}{led}: {load}"


def why_together(cluster: ClusterState, group: int, *, is_on: bool) -> str:
    """Tell operators why one group has nearly all keys, when that will change, and how to change it now."""
    limits, start = cluster.thresholds, f"Group {group} holds nearly all keys because"
    command = "`redraft slots spread`"
    if len(cluster.groups) == limits.groups_max == 1:
        return f"{start} the cluster is limited to one group; raise controller-groups-max and run {command}."
    if not is_on or DecisionKind.SPREAD in limits.switched_off:
        return f"{start} the controller or its spreading is off; switch it on and run {command}."
    if cluster.facts.keeps_spread or cluster.layout.spreading:
        return f"{start} spreading has only begun; {command} shows its progress."
    if not cluster.facts.may_gather:
        return f"{start} the layout is fixed (controller-layout); {command} spreads them now."
    if not cluster.has_spare_machines:
        why = "one group is faster while every machine holds all the data"
    elif cluster.is_held:
        why = "standard clients span slots, which is faster in one group"
    else:
        why = "one group is faster for a small cluster"
    when = " or ".join(_moments_to_spread(cluster)) or "when more nodes are needed"
    return f"{start} {why}; they spread {when}, or now with {command}."


def _moments_to_spread(cluster: ClusterState) -> Iterator[str]:
    limits = cluster.thresholds
    if cluster.will_fill:
        yield "as soon as all nodes are ready"
        return
    if DecisionKind.SPLIT not in limits.switched_off and len(cluster.groups) < limits.groups_max:
        if cluster.follows_machines and cluster.has_spare_machines:
            short = f"when they fill {limits.short_room:.0%} of a node's maxmemory, memory or disk"
            yield short if cluster.is_held else f"at {format_size(cluster.large_bytes)}"
        elif (size := split_size(cluster)) < math.inf:
            yield f"at {format_size(size)}"
    if len(cluster.facts.topology.nodes) > 1:
        yield f"when cluster clients keep its leader {limits.spread_cpu:.0%} busy"


# ---- spreading at an operator's request ----


def why_not_spread(cluster: ClusterState, plan: Plan) -> str:
    """Return the next step of spreading or what it waits for, or "" if it is done."""
    if plan.decisions:
        return plan.decisions[0].reason
    if silent := [each.node_id for each in cluster.facts.topology.nodes if each.node_id not in cluster.alive]:
        return f"node {silent[0]} does not report to the controller"
    if cluster.changes:
        return "slots or replicas are moving"
    for record in cluster.groups:
        known = cluster.facts.groups.get(record.group_id)
        if known is None or known.leader != record.voters[0]:
            return f"node {record.voters[0]} does not lead group {record.group_id} yet"
    if plan.urgent:
        return "a group must be split or repaired first"
    if held := _keep_spread(cluster).held or cluster.headroom.held():
        return held[0]
    idle = [node for node in sorted(cluster.may_lead) if not cluster.replicas[node]]
    if idle and len(cluster.groups) >= len(cluster.may_lead):
        return f"node {idle[0]} has no replica yet, and may lack the room for one"
    return ""


def _keep_spread(cluster: ClusterState) -> RuleResult:
    """Take the next step toward at least one group per node, each with a fair share of the slots."""
    kind = DecisionKind.SPREAD
    if release := _release_leader(cluster):
        return RuleResult([release])
    if kind in cluster.thresholds.switched_off or not cluster.may_lead or not _can_move_slots(cluster):
        return RuleResult()
    if cluster.layout.home or cluster.layout.spanned_ms:
        cleared = {"home": 0, "spreading": False, "spanned_ms": UNSET}
        return RuleResult([_change(cluster, kind, "controller-layout is spread", **cleared)])
    wanted = min(len(cluster.may_lead), cluster.thresholds.groups_max)
    if cluster.total_bytes > cluster.large_bytes:
        return _split_evenly(cluster, wanted)
    if len(cluster.groups) < wanted and cluster.alive >= cluster.may_lead:
        return RuleResult(
            [Decision(kind, CreateGroup(), f"each of {wanted} nodes needs a group: create one")]
        )
    return _migrate_evenly(cluster)


def _migrate_evenly(cluster: ClusterState) -> RuleResult:
    """Move slots from the group that has most to the one that has fewest, preferring whole ranges."""
    shares = {
        record: range(first, last + 1)
        for record, (first, last) in zip(cluster.groups, contiguous_ranges(len(cluster.groups)), strict=True)
    }
    excess = {record: slot_count(record.slots) - len(share) for record, share in shares.items()}
    source, target = max(excess, key=excess.__getitem__), min(excess, key=excess.__getitem__)
    if max(excess[source], -excess[target]) <= SHARE_TOLERANCE * len(shares[target]):
        return RuleResult()
    count, kept, wanted = min(excess[source], -excess[target]), shares[source], shares[target]
    size = cluster.sizes[source.group_id] * count / slot_count(source.slots)
    if not _has_room(cluster) or size > cluster.room_of(target):
        return RuleResult(
            (), [f"the nodes have too little memory or disk space to move slots to group {target.group_id}"]
        )
    slots = sorted(slots_in(source.slots), key=lambda slot: (slot not in wanted, slot in kept, -slot))
    return RuleResult(_migration(cluster, DecisionKind.SPREAD, slots[:count], source, target))


def _split_evenly(cluster: ClusterState, wanted: int) -> RuleResult:
    """Split a node's share off the group with most slots, and finally remove the groups without data.

    Filling those would copy keys one by one, and keeping them would let a node lead nothing else.  At the
    maximum number of groups, one of them is removed before each split.
    """
    kind, limits = DecisionKind.SPREAD, cluster.thresholds
    largest = max(cluster.groups, key=lambda each: slot_count(each.slots))
    slots = sorted(slots_in(largest.slots))
    shares = round(len(slots) * wanted / SLOTS)
    is_uneven = shares > 1 or len(cluster.main_groups) < wanted
    if is_uneven and len(cluster.groups) < limits.groups_max:
        part = slots[-(len(slots) // max(2, shares)) :]
        reason = f"split {counted(len(part), 'slot')} off group {largest.group_id}"
        split = SplitGroup(largest.group_id, tuple(ranges_of(part)), largest.voters)
        return RuleResult([Decision(kind, split, reason)])
    small = min(limits.least_bytes, limits.merge_part * split_size(cluster))
    for record in cluster.groups:
        group = record.group_id
        if not record.slots:
            return RuleResult([Decision(kind, DropGroup(group), f"group {group} has no slots: drop it")])
        if slot_count(record.slots) == 1 and cluster.sizes[group] < small:
            slot = record.slots[0][0]
            near = min(cluster.main_groups, key=lambda each: min(abs(last - slot) for _, last in each.slots))
            reason = f"group {group} has only one slot: merge it into group {near.group_id}"
            if _may_merge(cluster, record, near):
                return RuleResult([Decision(kind, MergeGroups(group, near.group_id), reason)])
    if not is_uneven:
        return RuleResult()
    why = "no group is small enough" if _has_room(cluster) else "there is too little memory or disk space"
    held = f"group {largest.group_id} can't be split at controller-groups-max, and {why} for a merge"
    return RuleResult((), [held])


def _may_merge(cluster: ClusterState, record: GroupRecord, target: GroupRecord) -> bool:
    """Return whether a group fits into another.  A cache stays full, so it makes room for a tiny one."""
    size, facts = cluster.sizes[record.group_id], cluster.facts
    if size <= TINY_PART * facts.maxmemory and all(
        each.evicts_after is not None for each in facts.nodes.values()
    ):
        return size <= cluster.room_of(target)
    return _has_room(cluster) and cluster.headroom.reserve(record, record.slots, target)


# ---- holding the data together ----


def _update_hold(cluster: ClusterState) -> Decision | None:
    """Begin or renew the hold on data that is in one group, or end it.

    A hold expires only under a load that doesn't span slots, so it outlasts any pause of the clients.
    """
    limits, layout, now_ms = cluster.thresholds, cluster.layout, round(cluster.facts.wall_ms)
    if cluster.is_held and (why := _why_short_of_room(cluster, _steady_growth(cluster))):
        return _end_hold(cluster, why)
    if (demand := demand_of(cluster, lasting=False)) is None:
        return None
    age_ms = abs(now_ms - (layout.spanned_ms or 0))
    if not _spans_slots(cluster, demand):
        has_expired = cluster.is_held and age_ms >= limits.hold_ms
        return _end_hold(cluster, "standard clients no longer span slots") if has_expired else None
    if cluster.is_held:
        is_due = age_ms >= HOLD_RENEWAL * limits.hold_ms
    else:
        is_due = len(cluster.main_groups) == 1 and layout.is_together and _may_hold(cluster)
    if not is_due or DecisionKind.GATHER in limits.switched_off:
        return None
    reason = f"{demand}: keep the data in one group"
    return Decision(DecisionKind.GATHER, SetGathering(replace(layout, spanned_ms=now_ms)), reason)


def _end_hold(cluster: ClusterState, why: str) -> Decision | None:
    if DecisionKind.SPLIT in cluster.thresholds.switched_off:
        return None
    return _change(cluster, DecisionKind.SPLIT, f"{why}: the machines may share the data", spanned_ms=UNSET)


def _spans_slots(cluster: ClusterState, demand: Demand) -> bool:
    """Return whether more than a few of the standard clients' commands span slots."""
    return demand.span_share > cluster.thresholds.hold_span_share * (1 - demand.cluster_share) > 0


def _may_hold(cluster: ClusterState) -> bool:
    """Return whether a hold may begin.  It must last even if the data grows twice as fast as it does now."""
    facts = cluster.facts
    growth = sum(each.growth for each in facts.nodes.values()) / cluster.replication_factor
    return facts.may_gather and facts.may_hold and not _why_short_of_room(cluster, 2 * growth)


def _steady_growth(cluster: ClusterState) -> float:
    """Return the bytes per second that clients add, or 0 if arriving slots may be the cause.

    The node that grows least counts, because any other may only be catching up.
    """
    known = cluster.facts.groups.values()
    if cluster.changes or any(each.steady_ms < cluster.thresholds.settle_ms for each in known):
        return 0.0
    return min((cluster.facts.nodes[node].growth for node in _hosts(cluster)), default=0.0)


def _why_short_of_room(cluster: ClusterState, growth: float) -> str:
    """Return which machine needs the room of spare ones, given the bytes added per second, or ""."""
    limits = cluster.thresholds
    for node in _hosts(cluster) if cluster.has_spare_machines else ():
        used, capacity = cluster.on_machine[node], cluster.capacity(node)
        is_filling = used + growth * limits.short_ms / 1000 >= capacity
        if is_filling or used >= limits.short_room * capacity:
            rate = f", and gains {format_size(growth)}/s" if is_filling else ""
            return f"node {node} has {format_size(used)} of the {format_size(capacity)} that fit{rate}"
    return ""


def _hosts(cluster: ClusterState) -> list[int]:
    return sorted(cluster.alive.intersection(voter for each in cluster.main_groups for voter in each.voters))


# ---- choosing the layout ----


def _release_leader(cluster: ClusterState) -> Decision | None:
    """Stop sharing a leader that is no longer eligible, regardless of the load.

    Some time after sharing has ended for any reason, also remove the `leader` field from the layout record.
    """
    leader, facts = cluster.layout.leader, cluster.facts
    is_unreported = leader and leader not in facts.nodes and facts.topology.node(leader) is not None
    if leader and not (facts.may_follow and (leader in cluster.may_lead or is_unreported)):
        return _change(cluster, DecisionKind.SPREAD, f"node {leader} may no longer lead all groups", leader=0)
    if leader == 0 and cluster.layout_age_ms >= cluster.thresholds.steady_after_ms:
        tidy = SetGathering(replace(cluster.layout, leader=UNSET, other_leaders=UNSET))
        return Decision(DecisionKind.SPREAD, tidy, "the leaders are spread")
    return None


def _add_leaders(cluster: ClusterState) -> Decision | None:
    """Choose few nodes to lead the groups of which the shared leader has no replica (a greedy set cover)."""
    layout, facts = cluster.layout, cluster.facts
    if not layout.leader or len(facts.nodes) < len(facts.topology.nodes):
        return None
    present, chosen = layout.leaders[1:], list[int]()
    if cluster.may_lead.issuperset(present) and (
        cluster.is_changing or DecisionKind.FOLLOW in cluster.thresholds.switched_off
    ):
        return None
    left = {
        each.group_id: voters
        for each in cluster.main_groups
        if layout.leader not in each.voters and (voters := sorted(cluster.may_lead.intersection(each.voters)))
    }
    is_covered = not any(map(set(present).isdisjoint, left.values()))
    counts = Counter(node for voters in left.values() for node in voters)
    while left:
        chosen.append(max(counts, key=lambda node: (counts[node], node in present)))
        for record in cluster.hosted[chosen[-1]]:
            counts.subtract(left.pop(record.group_id, ()))
    if is_covered and cluster.may_lead.issuperset(present) and len(present) <= len(chosen):
        return None
    reason = f"{counted(1 + len(chosen), 'node')} can lead all groups"
    return Decision(DecisionKind.FOLLOW, SetGathering(replace(layout, other_leaders=tuple(chosen))), reason)


def _lasting_change(cluster: ClusterState) -> Decision | None:
    """Return the layout change that both the mean and the median of the recent load call for, if any.

    The mean alone would react to bursts.  The median alone would attribute a load that starts on all nodes at
    once to whichever node reports first.
    """
    by_mean, by_median = (
        _spread(cluster, demand) or _come_together(cluster, demand) if demand else None
        for demand in (demand_of(cluster, lasting=False), demand_of(cluster, lasting=True))
    )
    return by_mean if by_mean and by_median and by_mean.action == by_median.action else None


def _spread(cluster: ClusterState, demand: Demand) -> Decision | None:
    """Decide to spread slots and leaders if one leader is a bottleneck or no longer an advantage."""
    layout, limits, kind = cluster.layout, cluster.thresholds, DecisionKind.SPREAD
    if kind in limits.switched_off or not layout.is_together or why_no_gain(cluster, demand):
        return None
    if node := bottleneck(cluster, demand):
        home = cluster.by_id.get(layout.home)
        if demand.cluster_share < limits.spread_cluster_share and home and any(_gather_slots(cluster, home)):
            return None  # Nodes that have just joined first get their groups, and then their share.
        reason = f"node {node} is busy {cluster.busy[node]:.0%} of the time, {demand}: use more leaders"
        leader = 0 if layout.leader else layout.leader
        return _change(cluster, kind, reason, spreading=bool(layout.home), leader=leader, spanned_ms=UNSET)
    is_scattered = demand.shares[demand.top_node] <= limits.spread_node_share
    is_direct = demand.cluster_share >= limits.spread_cluster_share
    if layout.leader and cluster.has_spare_nodes and is_scattered and is_direct:
        return _change(cluster, kind, f"{demand}: no node is a better leader than the others", leader=0)
    return None


def _spread_before_full(cluster: ClusterState) -> list[Decision]:
    """Decide to spread slots before `maxmemory` is reached, unless groups are split for the machines."""
    kind, is_split = DecisionKind.SPREAD, cluster.follows_machines and cluster.is_large
    if not (cluster.will_fill and cluster.facts.may_gather) or is_split:
        return []
    reason = "spread the slots before the nodes reach maxmemory"
    return [] if kind in cluster.thresholds.switched_off else [_change(cluster, kind, reason, spreading=True)]


def _come_together(cluster: ClusterState, demand: Demand) -> Decision | None:
    """Decide to concentrate slots in one group, or leaders on one node, if spreading brings no benefit."""
    layout, limits = cluster.layout, cluster.thresholds
    is_plain = demand.cluster_share <= limits.gather_cluster_share
    one_is_best = not cluster.has_spare_nodes or demand.shares[demand.top_node] >= limits.gather_node_share
    is_light = sum(cluster.busy.values()) <= limits.light_cpu
    is_divided = len(cluster.main_groups) > 1 and not layout.leader
    # Only its data can have divided a cluster that is still meant to be together.
    few_are_enough = is_divided and (layout.is_together or is_light)
    leaders = (one_is_best and (is_plain or bool(layout.leader))) or (is_plain and few_are_enough)
    leader = (leaders and _shared_leader(cluster, demand)) or layout.leader
    mostly_spans = demand.span_share >= limits.gather_span_share and _may_gather(cluster)
    if is_plain and (one_is_best or is_light or mostly_spans) and (step := _gather(cluster, demand, leader)):
        return step
    if leader == layout.leader:
        return None
    reason, home = f"{demand}: let node {leader} lead", layout.home
    if cluster.is_gathered and not layout.spreading and leader not in cluster.by_id[home].voters:
        # Gathering into the present home group would leave this node nothing to lead.
        home = _home_for(cluster, leader)
        reason = f"{reason}, and gather the slots in group {home}"
    return _change(cluster, DecisionKind.FOLLOW, reason, leader=leader, home=home)


def _gather(cluster: ClusterState, demand: Demand, leader: object) -> Decision | None:
    """Choose a home group if there is none, or hold a small cluster that `maxmemory` has divided."""
    fields: dict[str, object] = {"leader": leader, "spreading": False}
    is_small = _may_gather(cluster)
    may_have_home = (is_small and not cluster.will_fill) or _may_merge_all(cluster)
    if cluster.will_fill and is_small and _spans_slots(cluster, demand) and _may_hold(cluster):
        fields["spanned_ms"] = round(cluster.facts.wall_ms)
    elif cluster.layout.home in cluster.by_id or not may_have_home:
        return None
    home = _home_for(cluster, leader)
    reason = f"{demand}: gather the slots in group {home}"
    return _change(cluster, DecisionKind.GATHER, reason, home=home, **fields)


def _home_for(cluster: ClusterState, leader: object) -> int:
    """Return the group in which to gather the slots, preferring one of which the leader has a replica."""
    return max(cluster.main_groups, key=lambda each: (leader in each.voters, -each.group_id)).group_id


def _shared_leader(cluster: ClusterState, demand: Demand) -> int:
    """Return the eligible voter that receives the most commands, favoring the current leader, or 0."""
    limits, groups = cluster.thresholds, cluster.main_groups
    voters = {voter for each in groups if len(each.voters) > 1 for voter in each.voters}
    if not voters or not cluster.facts.may_follow or DecisionKind.FOLLOW in limits.switched_off:
        return 0
    present = cluster.layout.leader or groups[0].voters[0]
    return max(
        sorted(voters & cluster.may_lead & cluster.alive),
        key=lambda node: demand.shares[node] + limits.follow_margin * (node == present),
        default=0,
    )


def _change(cluster: ClusterState, kind: DecisionKind, reason: str, **fields: object) -> Decision:
    changes = _recent_changes(cluster) + (kind in (DecisionKind.GATHER, DecisionKind.FOLLOW))
    now_ms = round(cluster.facts.wall_ms)
    layout = replace(cluster.layout, changed_ms=now_ms, changes=changes, trial=UNSET, **fields)
    return Decision(kind, SetGathering(layout), reason)


def _recent_changes(cluster: ClusterState) -> int:
    return max(0, cluster.layout.changes - int(cluster.layout_age_ms / cluster.thresholds.calm_ms))


# ---- moving the slots ----


def _can_move_slots(cluster: ClusterState) -> bool:
    """Return whether no change is in progress and every group has a leader and responsive voters."""
    return not cluster.changes and all(map(cluster.is_stable, cluster.groups))


def _has_room(cluster: ClusterState) -> bool:
    return not any(node.memory_full for node in cluster.facts.nodes.values())


def _may_gather(cluster: ClusterState) -> bool:
    """Return whether slots may be gathered now.  The cluster must be well below the size limit."""
    return (
        cluster.facts.may_gather
        and DecisionKind.GATHER not in cluster.thresholds.switched_off
        and len(cluster.groups) > 1
        and bool(cluster.main_groups)
        and cluster.total_bytes <= cluster.large_bytes / 2
        and _has_room(cluster)
        and _can_move_slots(cluster)
    )


def _may_merge_all(cluster: ClusterState) -> bool:
    """Return whether a cluster that is too large to be gathered would be merged if it had a home group."""
    return (
        cluster.follows_machines
        and (cluster.is_large or cluster.total_bytes > cluster.large_bytes / 2)
        and cluster.thresholds.switched_off.isdisjoint((DecisionKind.GATHER, DecisionKind.MERGE))
        and len(cluster.main_groups) > 1
    )


def _gather_slots(cluster: ClusterState, home: GroupRecord) -> Iterator[Decision]:
    """Yield the decisions that give each node a group and leave all but the home group with one slot.

    A node without a slot would appear as a new primary when the slots are spread, which makes
    `redis-benchmark --cluster` exit.
    """
    if not _may_gather(cluster):
        return
    kind, nodes = DecisionKind.GATHER, cluster.may_lead
    for record in () if cluster.is_large else cluster.main_groups:
        if record is not home:
            slots = sorted(slots_in(record.slots))
            del slots[(len(slots) - 1) // 2]
            yield from _migration(cluster, kind, slots, record, home)
    empty = [record for record in cluster.groups if not record.slots]
    for record, slot in zip(empty, sorted(slots_in(home.slots))[:0:-1] if empty else (), strict=False):
        yield from _migration(cluster, kind, [slot], home, record)
    are_all_up = len(cluster.usable) == len(cluster.facts.topology.nodes)
    if are_all_up and len(cluster.groups) < min(len(nodes), cluster.thresholds.groups_max):
        yield Decision(kind, CreateGroup(), f"each of {len(nodes)} nodes needs a slot: create a group")


def _spread_slots(cluster: ClusterState, home: GroupRecord) -> Iterator[Decision]:
    """Yield the migrations that divide the home group's slots equally among the primaries.

    If nothing can or needs to migrate, clear the home group so that the other rules take over.
    """
    owned, kind = slots_in(home.slots), DecisionKind.SPREAD
    sums = list(accumulate((1 / cluster.leads[record.voters[0]] for record in cluster.groups), initial=0.0))
    bounds = pairwise(int(each / sums[-1] * SLOTS) for each in sums)
    shares = {
        record: slots
        for record, (first, end) in zip(cluster.groups, bounds, strict=True)
        if (slots := owned.intersection(range(first, end)))
    }
    keeps_slots = shares.pop(home, None)
    if not (keeps_slots and cluster.facts.may_gather and not cluster.is_large and _has_room(cluster)):
        shares.clear()
    steps = (
        each for record, slots in shares.items() for each in _migration(cluster, kind, slots, home, record)
    )
    if (first := next(steps, None)) is not None:
        yield first
        yield from steps
    elif not (shares and cluster.headroom.awaits_reports):
        yield _end_spreading(cluster)


def _end_spreading(cluster: ClusterState) -> Decision:
    ended = SetGathering(replace(cluster.layout, home=0, spreading=False))
    return Decision(
        DecisionKind.SPREAD, ended, f"the slots are no longer kept in group {cluster.layout.home}"
    )


def _migration(
    cluster: ClusterState, kind: DecisionKind, slots: Iterable[int], source: GroupRecord, target: GroupRecord
) -> list[Decision]:
    """Plan a migration, unless the target's nodes may lack the memory."""
    action = BeginMigration(tuple(ranges_of(slots)), source.group_id, target.group_id)
    if not cluster.headroom.reserve(source, action.slots, target):
        return []
    moved = counted(slot_count(action.slots), "slot")
    return [Decision(kind, action, f"move {moved} from group {action.source} to group {action.target}")]
