"""Gives the processes of machines equal shares of the slots, without waiting for data or load.

Whoever starts several processes wants all their cores to work.  So the cluster gets the same number of groups
for each node, all with equally many slots; `redraft.node.balancer.replica_balance` then spreads them.  First
slots migrate until each group has a whole number of shares, then groups are split.  From three groups to
four:

    5461  5461  5462   ->   4096  4096  8192   ->   4096  4096  4096  4096

The rule keeps no state.  It acts only while groups are missing, and a split is its last step.  So it ends,
and does not undo what `slots` does afterwards for data and load.  A large cluster is left to the splits by
size, which copy nothing.
"""

from __future__ import annotations

import heapq
import math

from redraft.base.locality import is_within
from redraft.base.plurals import counted, plural
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.gathering import SlotMove, begin_migrations, why_slots_stay
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.topology.group_changes import SplitGroup
from redraft.topology.slots import ranges_of, slot_count, slots_in


def share_slots(cluster: ClusterState) -> RuleResult:
    """Take the next step to equal shares; urgent while that is about to come, as groups move better then."""
    wanted = _groups_wanted(cluster)
    if wanted <= len(cluster.groups):
        return RuleResult()
    why = f"the processes need {counted(wanted, 'group')}"
    if trouble := _trouble(cluster):
        return RuleResult((), [f"{why}, but {trouble}."])
    if cluster.facts.members_steady_ms < cluster.thresholds.members_after_ms:
        return RuleResult((), [f"{why}, but more nodes may be joining."], urgent=True)
    if obstacle := why_slots_stay(cluster):
        return RuleResult((), [f"{why}, but {obstacle}."], urgent=True)
    share = sum(slot_count(record.slots) for record in cluster.groups) / wanted
    shares = _shares(cluster, share, wanted)
    moves = _moves(cluster, share, shares)
    return RuleResult(begin_migrations(cluster, DecisionKind.SPLIT, moves) or _splits(cluster, shares, why))


def _groups_wanted(cluster: ClusterState) -> int:
    """Return the next multiple of the nodes that may lead; 0 where the rule does not apply.

    Drained and dead nodes count: they are expected back.
    """
    facts, limits = cluster.facts, cluster.thresholds
    if not cluster.domains.has_shared_machines or facts.layout_is_fixed or facts.topology.gathering.home:
        return 0
    if cluster.total_bytes > limits.large_bytes:
        return 0
    members = [node for node in facts.topology.nodes if not node.leaving]
    nodes = sum(is_within(node.locality, facts.leader_locality) for node in members) or len(members)
    each = min(math.ceil(len(cluster.groups) / nodes), limits.groups_per_process)
    return min(each * nodes, limits.groups_max, sum(slot_count(record.slots) for record in cluster.groups))


def _trouble(cluster: ClusterState) -> str:
    """Return what holds the rule up and may last, "" if nothing does."""
    for node in cluster.facts.nodes.values():
        if cluster.replicas[node.node_id] or node.node_id in cluster.regular:
            if node.dead_ms:
                return f"node {node.node_id} does not answer"
            if node.memory_full or node.node_id in cluster.stalled:
                return f"node {node.node_id} is low on memory or disk space"
            if node.node_id in cluster.draining:
                return f"node {node.node_id} is drained but still has replicas"
    return ""


def _shares(cluster: ClusterState, share: float, wanted: int) -> dict[int, int]:
    """Return by group how many groups it is to become: as near as possible to what its slots are worth."""
    shares = dict.fromkeys(cluster.by_id, 1)
    lacking = [(share - slot_count(record.slots), record.group_id) for record in cluster.groups]
    heapq.heapify(lacking)
    for _ in range(wanted - len(shares)):
        lack, group = lacking[0]
        shares[group] += 1
        heapq.heapreplace(lacking, (lack + share, group))
    return shares


def _moves(cluster: ClusterState, share: float, shares: dict[int, int]) -> list[SlotMove]:
    """Return the migrations after which each group has its shares; none if all are near enough."""
    surplus = {
        record.group_id: int(slot_count(record.slots) - shares[record.group_id] * share)
        for record in cluster.groups
    }
    tolerance = cluster.thresholds.share_tolerance * share
    if all(abs(extra) <= tolerance * shares[group] for group, extra in surplus.items()):
        return []
    moves = []
    takers = sorted((group for group, extra in surplus.items() if extra < 0), key=lambda each: -surplus[each])
    for source in sorted(cluster.groups, key=lambda record: -surplus[record.group_id]):
        slots = sorted(slots_in(source.slots))
        while takers and (count := min(surplus[source.group_id], -surplus[takers[-1]])) > 0:
            moves.append(SlotMove(source, takers[-1], slots[-count:]))
            del slots[-count:]
            surplus[source.group_id] -= count
            surplus[takers[-1]] += count
            if not surplus[takers[-1]]:
                takers.pop()
    return moves


def _splits(cluster: ClusterState, shares: dict[int, int], why: str) -> list[Decision]:
    """Halve the groups with several shares.  Of those with data worth mentioning, a node divides one."""
    decisions = []
    dividing: set[int] = set()
    for record in cluster.groups:
        slots, parts = sorted(slots_in(record.slots)), shares[record.group_id]
        count = len(slots) * (parts // 2) // parts
        if not count or not cluster.can_reconfigure(record):
            continue
        if cluster.sizes[record.group_id] >= cluster.thresholds.least_bytes:
            if not dividing.isdisjoint(record.voters):
                continue
            dividing.update(record.voters)
        cluster.begin_change(record.voters, record.group_id)
        action = SplitGroup(record.group_id, tuple(ranges_of(slots[-count:])), record.voters)
        reason = f"{why}: split off {count} {plural(count, 'slot')} of group {record.group_id}"
        decisions.append(Decision(DecisionKind.SPLIT, action, reason))
    return decisions
