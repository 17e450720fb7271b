"""Moves slots from groups with much data or load to groups with little.

A group gives slots when it has a *surplus*: more than `surplus` times the mean in some measure.  It gives
down to the mean, to groups that stay below `fill` times the mean in every measure.  A *light* group, below
`deficit` times the mean in every measure (a new one, for example), is filled by the heaviest groups, which
keep at least `lean` times the mean.  So no migration creates a surplus or a light group: slots never move
back, and changes of load between the thresholds move nothing.

A large cluster is balanced by splits and by moving replicas instead, which copy no single keys.  Only where
operators lay out the groups is a light one still filled: they may have created it for that.

Groups are compared only while all of them are known; groups whose slots have just changed are left alone.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.base.plurals import plural
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.group_weights import Weights, format_amount, is_steady, weigh_groups
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.slot_choice import NO_CAPS, Choice, Weight, choose_for_migration, smallest_slot
from redraft.topology.records import GroupRecord
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.slots import slot_count

TARGETS_TRIED: Final = 8
"""Groups, the lightest first, that are considered as targets for the slots of one group."""


class Transfer(NamedTuple):
    """An amount of one measure that should move from one group to another."""

    source: int
    target: int
    measure: int
    amount: float


def move_slots(cluster: ClusterState) -> RuleResult:
    """Move slots from the groups with the largest surplus, or to light groups."""
    if cluster.is_large and cluster.facts.may_gather:
        return RuleResult()
    weights = weigh_groups(cluster)
    if weights is None:
        return RuleResult((), ["groups can't be compared yet: the size and load of some are unknown."])
    decisions = []
    while cluster.may_change:
        found = (None if cluster.is_large else _from_surplus(cluster, weights)) or _to_light(cluster, weights)
        if found is None:
            break
        transfer, choice = found
        decisions.append(_decision(weights, transfer, choice))
        weights.move(transfer.source, transfer.target, choice.weight)
        nodes = {*cluster.by_id[transfer.source].voters, *cluster.by_id[transfer.target].voters}
        cluster.begin_change(nodes, transfer.source, transfer.target)
    return RuleResult(decisions)


def _from_surplus(cluster: ClusterState, weights: Weights) -> tuple[Transfer, Choice] | None:
    limits = cluster.thresholds
    over = [
        (weights.ratio(group, measure), -measure, -group)
        for group in weights.by_group
        for measure in weights.measures
        if weights.ratio(group, measure) > limits.surplus
        and weights.above_mean(group, measure) >= weights.least[measure]
    ]
    targets = _targets(cluster, weights) if over else []
    for _ratio, minus_measure, minus_group in sorted(over, reverse=True):
        source, measure = -minus_group, -minus_measure
        spare = weights.above_mean(source, measure)
        found = _first_fit(cluster, weights, source, measure, spare, limits.fill, targets)
        if found is not None:
            return found
    return None


def _to_light(cluster: ClusterState, weights: Weights) -> tuple[Transfer, Choice] | None:
    limits = cluster.thresholds
    light = [
        group
        for group in _targets(cluster, weights)
        if weights.max_ratio(group) < limits.deficit
        and any(-weights.above_mean(group, measure) >= weights.least[measure] for measure in weights.measures)
    ]
    if not light:
        return None
    heavy = sorted(
        (
            (weights.ratio(group, measure), -measure, -group)
            for group in weights.by_group
            for measure in weights.measures
        ),
        reverse=True,
    )
    for ratio, minus_measure, minus_group in heavy:
        source, measure = -minus_group, -minus_measure
        if ratio <= 1:
            break
        spare = weights.by_group[source][measure] - limits.lean * weights.means[measure]
        found = _first_fit(cluster, weights, source, measure, spare, 1.0, light)
        if found is not None:
            return found
    return None


def _targets(cluster: ClusterState, weights: Weights) -> list[int]:
    """Return the groups that can be given slots, the lightest first."""
    fit = [record.group_id for record in cluster.groups if _can_receive(cluster, record)]
    return sorted(fit, key=lambda group: (weights.max_ratio(group), group))


def _can_receive(cluster: ClusterState, record: GroupRecord) -> bool:
    if not is_steady(cluster, record) or not cluster.usable.issuperset(record.voters):
        return False
    leader = cluster.facts.groups[record.group_id].leader
    return record.voters[0] in cluster.unloaded and leader in cluster.unloaded


def _first_fit(
    cluster: ClusterState,
    weights: Weights,
    source: int,
    measure: int,
    spare: float,
    fill: float,
    targets: list[int],
) -> tuple[Transfer, Choice] | None:
    """Return the first target that can take an amount worth a migration, and the slots to move.

    Only some of the lightest are tried: if those have no room for a slot of the source, others have less.
    """
    record = cluster.by_id[source]
    facts = cluster.facts.groups[source]
    if not is_steady(cluster, record) or spare < smallest_slot(record.slots, facts, measure):
        return None
    for target in targets[:TARGETS_TRIED]:
        amount = min(spare, weights.room(target, measure, fill))
        if target == source or amount < weights.least[measure] / 2:
            continue
        caps = _caps(cluster, weights, target)
        choice = choose_for_migration(record.slots, facts, measure, amount, caps, cluster.thresholds)
        if choice.weight[measure] >= weights.least[measure] / 4:
            return Transfer(source, target, measure, amount), choice
    return None


def _caps(cluster: ClusterState, weights: Weights, target: int) -> Weight:
    """Return how much more the target may have in each measure that counts."""
    caps = [*NO_CAPS]
    for measure in weights.measures:
        caps[measure] = weights.room(target, measure, cluster.thresholds.fill)
    return caps[0], caps[1], caps[2]


def _decision(weights: Weights, transfer: Transfer, choice: Choice) -> Decision:
    measure, source, target = transfer.measure, transfer.source, transfer.target
    mean = weights.means[measure]
    count = slot_count(choice.slots)
    moved = f"{count} {plural(count, 'slot')} with {format_amount(choice.weight[measure], measure)}"
    reason = (
        f"group {source} has {format_amount(weights.by_group[source][measure], measure)}, "
        f"{weights.ratio(source, measure):.2f} times the mean of {format_amount(mean, measure)}: "
        f"move {moved} to group {target}, which has "
        f"{format_amount(weights.by_group[target][measure], measure)}"
    )
    return Decision(DecisionKind.SLOTS, BeginMigration(choice.slots, source, target), reason)
