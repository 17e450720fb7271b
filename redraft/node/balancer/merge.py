"""Merges the groups that a cluster no longer needs, by migrating their slots.

A cluster whose groups follow its machines keeps its `ClusterState.groups_kept` largest groups.  The others
are *surplus*, and their slots go to kept groups that are below the mean, so each key is copied once.  They go
in pieces that fit beside the originals, and that don't keep other changes waiting for long.  If no
placement of the kept groups gives each machine its share, slots also migrate between them.  Like a move
(`redraft.node.balancer.data_balance`), that lowers the sum of the machines' squared excesses.

Any cluster with an adaptive layout also merges groups that have become nearly empty.

Merges never undo splits.  Splits for a move or a leader stop at `groups_needed`, which is no more than
`groups_kept`.  Splits by size have a higher threshold than the merging of nearly empty groups, which also
waits while any node is under load and leaves at least as many groups as nodes.

A group that the cluster began with keeps one slot, and so does the last group of a primary.  Cluster clients
then see the same primaries as before.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import islice
from typing import Final

from redraft.base.plurals import counted
from redraft.base.units import format_duration, format_size
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.data_balance import is_uneven
from redraft.node.balancer.group_weights import format_amount, is_steady
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.slot_choice import BYTES, CUTS, weight_of
from redraft.node.balancer.split import is_sized, part_of, split_size
from redraft.topology.group_changes import MergeGroups
from redraft.topology.records import GroupRecord
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.slots import SlotRanges, merge_ranges, slot_count, subtract_ranges

MERGED_MAX: Final = 0.875
"""The largest group that a merge may create, as a fraction of the split size."""
PAIRS_TRIED: Final = 64
"""The number of sources, or of pairs of groups, for which one plan looks for a migration that fits."""


def kept_and_surplus(cluster: ClusterState) -> tuple[list[GroupRecord], list[GroupRecord]]:
    """Return the groups that stay and those that are to be merged away, each with the largest first."""
    layout = cluster.layout
    if not (cluster.follows_machines and (cluster.is_large or layout.is_together)):
        return cluster.main_groups, []
    # The home group counts double, so that a cluster usually ends as it began.
    ranked = sorted(
        cluster.main_groups,
        key=lambda each: -cluster.expected_bytes[each.group_id] * (1 + (each.group_id == layout.home)),
    )
    return ranked[: cluster.groups_kept], ranked[cluster.groups_kept :]


def merge_surplus(cluster: ClusterState) -> RuleResult:
    """Migrate the slots of surplus groups.  Migrations that share no node run at the same time."""
    kept, surplus = kept_and_surplus(cluster)
    if not surplus or cluster.is_changing:
        return RuleResult()
    if why := _why_wait(cluster) or _why_needed_again(cluster, surplus):
        return RuleResult((), [f"merging {counted(len(surplus), 'group')} waits {why}."])
    decisions: list[Decision] = []
    held: list[str] = []
    mean = sum(cluster.expected_bytes.values()) / len(kept)
    ready = (each for each in reversed(surplus) if cluster.may_change and cluster.can_change(each))
    for source in islice(ready, PAIRS_TRIED):
        share = {
            each: _share_to_fill(cluster, source, each, mean) for each in kept if cluster.can_change(each)
        }
        targets = sorted(
            (each for each in share if share[each] * CUTS >= 1),
            key=lambda each: (len({*each.voters} - {*source.voters}), cluster.sizes[each.group_id]),
        )
        why = f"{counted(len(kept), 'group')} will do, but there are {len(cluster.main_groups)}"
        steps = (_migrate(cluster, DecisionKind.MERGE, source, each, share[each], why) for each in targets)
        if step := next(filter(None, steps), None):
            decisions.append(step)
        elif targets and not held:
            held.append(
                f"group {source.group_id} is not merged: the nodes of group {targets[0].group_id} have too "
                "little memory or disk space to hold a part of it twice."
            )
    return RuleResult(decisions, () if decisions else held)


def even_out_groups(cluster: ClusterState) -> RuleResult:
    """Migrate slots away from the fullest machine, if no split or move can give it its share."""
    if not (cluster.follows_machines and cluster.is_large) or cluster.is_changing or not is_uneven(cluster):
        return RuleResult()
    if not cluster.groups_needed <= len(cluster.main_groups) <= cluster.groups_kept or _why_wait(cluster):
        return RuleResult()
    node = max(
        cluster.regular, key=lambda node: (cluster.excess(node) / cluster.share(node), cluster.load[node])
    )
    groups = [
        each for each in cluster.main_groups if cluster.can_change(each) and cluster.usable >= {*each.voters}
    ]
    shifts = [
        (*_best_shift(cluster, source, target), source, target)
        for source in groups
        for target in (groups if node in source.voters else ())
    ]
    least = cluster.thresholds.shares_apart / 4 * cluster.share(node)
    for _gain, amount, source, target in sorted(shifts, key=lambda each: -each[0])[:PAIRS_TRIED]:
        weight = cluster.weights[source.group_id]
        if min(amount, weight / 2) < least:
            continue
        share = min(amount / weight, 0.5)
        if part_of(cluster, source, share)[1] <= 1.5 * share:  # Otherwise one slot is too large to move.
            why = f"node {node} holds more than its share of the data"
            if step := _migrate(
                cluster, DecisionKind.SLOTS, source, target, share, why, least=least / weight
            ):
                return RuleResult([step])
    return RuleResult()


def _best_shift(cluster: ClusterState, source: GroupRecord, target: GroupRecord) -> tuple[float, float]:
    """Return how much a migration can lower the machines' squared excesses, and the weight that it takes."""
    losing, gaining = ({cluster.domains.processes[node] for node in each.voters} for each in (source, target))
    differing = len(losing ^ gaining)
    gap = sum(map(cluster.excess, source.voters)) - sum(map(cluster.excess, target.voters))
    return (gap * gap / differing, gap / differing) if differing and gap > 0 else (0.0, 0.0)


def _why_wait(cluster: ClusterState) -> str:
    """Return why no slots migrate yet, or "" if they may.  Copying them in vain would be expensive."""
    left_ms = cluster.thresholds.steady_after_ms - cluster.facts.members_ms
    if left_ms > 0:
        return f"{format_duration(left_ms / 1000)} longer, in case the members change"
    if absent := sorted(cluster.sharing.of_node.keys() - cluster.alive):
        return f"for node {absent[0]} to answer"
    if not all(is_sized(cluster, each) for each in cluster.groups):
        return "for the groups to report their sizes"
    return ""


def _why_needed_again(cluster: ClusterState, surplus: Sequence[GroupRecord]) -> str:
    """Return why merging waits for a drained node or an earlier load to return, or "" if it doesn't.

    It waits as long as it would take.  That costs at most twice as much as knowing the future would.
    """
    limits, members_ms = cluster.thresholds, cluster.facts.members_ms
    takes_ms = 1000 * sum(cluster.sizes[each.group_id] for each in surplus) / limits.merge_bytes_per_s
    if len(cluster.main_groups) > len(cluster.facts.topology.nodes):
        return ""
    if cluster.draining and members_ms < takes_ms:
        left = format_duration((takes_ms - members_ms) / 1000)
        return f"{left} longer, unless node {cluster.draining[0]} is removed"
    if cluster.layout_age_ms < min(takes_ms, members_ms - limits.steady_after_ms):
        return (
            f"{format_duration((takes_ms - cluster.layout_age_ms) / 1000)} longer, in case the load changes"
        )
    return ""


def _share_to_fill(cluster: ClusterState, source: GroupRecord, target: GroupRecord, mean: float) -> float:
    """Return the fraction of a surplus group that a kept one should take.  A small rest is taken too."""
    size, lacking = cluster.expected_bytes[source.group_id], mean - cluster.expected_bytes[target.group_id]
    if size <= lacking + cluster.thresholds.shares_apart * mean / 2:
        return 1.0
    return lacking / size if lacking > 0 else 0.0


def _migrate(
    cluster: ClusterState,
    kind: DecisionKind,
    source: GroupRecord,
    target: GroupRecord,
    share: float,
    why: str,
    *,
    least: float = 0.0,
) -> Decision | None:
    """Plan to migrate a fraction of a group, or as much of that as fits, unless that is below `least`."""
    if not cluster.usable.issuperset(target.voters):
        return None
    size = cluster.sizes[source.group_id]
    room = min(
        cluster.room_for_copy(node) if node in source.voters else cluster.room(node) for node in target.voters
    )
    share = min(share, max(1 / CUTS, cluster.thresholds.merge_bytes_max / size) if size else 1.0)
    while share >= max(least, 1 / CUTS):
        slots, part = (
            part_of(cluster, source, share) if share < 1 else (_slots_to_give_up(cluster, source), 1)
        )
        if slots and part * size <= room and cluster.headroom.reserve(source, slots, target):
            cluster.begin_change({*source.voters, *target.voters}, source.group_id, target.group_id)
            reason = (
                f"{why}: move {counted(slot_count(slots), 'slot')} with {format_size(part * size)} from "
                f"group {source.group_id} to group {target.group_id}"
            )
            if slots == source.slots:
                return Decision(kind, MergeGroups(source.group_id, target.group_id), reason)
            return Decision(kind, BeginMigration(slots, source.group_id, target.group_id), reason)
        share = math.floor(share * CUTS / 2) / CUTS
    return None


def _slots_to_give_up(cluster: ClusterState, record: GroupRecord) -> SlotRanges:
    first = record.slots[0][0]
    return (
        record.slots
        if _may_drop(cluster, record)
        else tuple(subtract_ranges(record.slots, ((first, first),)))
    )


def _may_drop(cluster: ClusterState, record: GroupRecord) -> bool:
    is_founded = record.group_id <= cluster.thresholds.groups_min
    return not is_founded and record.group_id != cluster.layout.home and cluster.leads[record.voters[0]] > 1


def merge_empty(cluster: ClusterState) -> RuleResult:
    """Merge a nearly empty group into another by migrating its few keys."""
    facts, limits = cluster.facts, cluster.thresholds
    if not facts.may_gather or cluster.is_changing or len(cluster.groups) <= len(facts.topology.nodes):
        return RuleResult()
    size = split_size(cluster)
    small = (min(limits.least_bytes, limits.merge_part * size), limits.least_requests, limits.least_keys)
    stable = [each for each in cluster.groups if each.slots and cluster.is_stable(each)]
    sources, targets = stable, stable
    if cluster.follows_machines and cluster.is_large:  # The number of the other groups must not change.
        sources = [each for each in stable if slot_count(each.slots) == 1]
        targets = [each for each in stable if slot_count(each.slots) > 1]
    for record in sorted(sources, key=lambda each: (cluster.sizes[each.group_id], slot_count(each.slots))):
        weight = weight_of(facts.groups[record.group_id])
        if (
            all(has < bound for has, bound in zip(weight, small, strict=True))
            and is_steady(cluster, record)
            and _may_drop(cluster, record)
            and max(cluster.busy.values()) <= limits.light_cpu
            and (target := _merge_target(cluster, record, targets, size))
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
