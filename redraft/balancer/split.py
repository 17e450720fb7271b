"""Splits groups that are too large for one leader, onto nodes that lead few groups.

A split gives load another core and other disks, so it needs nodes with room for one more group; the new group
gets half of what made the old one too large.  The groups are balanced first
(`redraft.balancer.load_balance`): where slots can move to a lighter group, no new one is needed.

Where there are fewer groups than nodes that could lead one, a node that leads none is given half of the
largest group, if that half is worth a migration.  This creates no more groups than there are nodes, and the
controller never merges groups, so it ends.
"""

from __future__ import annotations

from collections.abc import Mapping

from redraft.balancer.cluster_state import ClusterState
from redraft.balancer.group_weights import format_amount, is_steady
from redraft.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.balancer.slot_choice import BYTES, NO_CAPS, REQUESTS, choose_for_migration, weight_of
from redraft.topology.group_changes import SplitGroup
from redraft.topology.records import GroupRecord
from redraft.topology.slots import slot_count


def split(cluster: ClusterState) -> RuleResult:
    """Split the groups that are the furthest above the limits, while nodes have room for more groups."""
    decisions: list[Decision] = []
    limits = cluster.thresholds
    bounds = {BYTES: limits.split_bytes, REQUESTS: limits.split_requests}
    for ratio, record, measure in _groups_above(cluster, bounds):
        if _can_split(cluster, record, len(decisions)):
            has = weight_of(cluster.facts.groups[record.group_id])[measure]
            why = f"{format_amount(has, measure)}, {ratio:.2f} times the limit"
            decisions += _split(cluster, record, measure, _new_voters(cluster), why)
    return RuleResult(decisions or _split_for_idle_node(cluster))


def _split_for_idle_node(cluster: ClusterState) -> list[Decision]:
    """Give half of the largest group to a node that is no group's preferred leader."""
    limits = cluster.thresholds
    least = (limits.least_bytes, limits.least_requests, limits.least_keys)
    voters = _new_voters(cluster)
    if not voters or cluster.leads[voters[0]] or len(cluster.groups) >= len(cluster.usable):
        return []
    bounds = {at: 2 * worth for at, worth in enumerate(least)}
    for _ratio, record, measure in _groups_above(cluster, bounds):
        if _can_split(cluster, record, 0):
            why = format_amount(weight_of(cluster.facts.groups[record.group_id])[measure], measure)
            return _split(cluster, record, measure, voters, why)
    return []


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


def _can_split(cluster: ClusterState, record: GroupRecord, created: int) -> bool:
    room = cluster.changes_left > 0 and len(cluster.groups) + created < cluster.thresholds.groups_max
    return room and is_steady(cluster, record) and slot_count(record.slots) > 1


def _split(
    cluster: ClusterState, record: GroupRecord, measure: int, voters: tuple[int, ...], why: str
) -> list[Decision]:
    facts = cluster.facts.groups[record.group_id]
    half = weight_of(facts)[measure] / 2
    choice = choose_for_migration(record.slots, facts, measure, half, NO_CAPS, cluster.thresholds)
    if not voters or not choice.slots:
        return []
    reason = (
        f"group {record.group_id} has {why}: split off {slot_count(choice.slots)} slots with "
        f"{format_amount(choice.weight[measure], measure)} as a new group on node {voters[0]}, which is the "
        f"preferred leader of {cluster.leads[voters[0]] or 'no'} groups"
    )
    cluster.replicas.update(voters)
    cluster.leads[voters[0]] += 1
    cluster.begin_change({*record.voters, *voters}, record.group_id)
    return [Decision(DecisionKind.SPLIT, SplitGroup(record.group_id, choice.slots, voters), reason)]


def _new_voters(cluster: ClusterState) -> tuple[int, ...]:
    """Return the voters for a new group, the leader first; () if too few nodes have room for one."""
    limits, wanted = cluster.thresholds, min(cluster.replication_factor, len(cluster.regular))
    ready = cluster.usable - cluster.changing_nodes
    located = ready.intersection(cluster.domains.best(cluster.usable, ()))
    leaders = [node for node in located & cluster.unloaded if cluster.leads[node] < limits.groups_led_max]
    replicas_max = limits.groups_led_max * wanted
    others = [node for node in ready if cluster.replicas[node] < replicas_max]
    if not leaders:
        return ()
    leader = min(leaders, key=lambda node: (cluster.leads[node], cluster.replicas[node], node))
    followers = sorted(
        (node for node in others if node != leader),
        key=lambda node: (node not in cluster.unloaded, cluster.replicas[node], node),
    )
    voters = cluster.domains.extend((leader,), followers, wanted)
    is_crowded = any(cluster.domains.substitutes(voters, voter) & cluster.usable for voter in voters)
    return voters if len(voters) == wanted and not is_crowded else ()
