"""Estimates how much data must still move before the cluster is balanced, for progress reports.

The estimate affects no decision.  It counts what must move under any plan: replicas in transit, replicas on
dead and drained nodes, and each node's excess over its share.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.data_balance import share_data
from redraft.node.balancer.merge import kept_and_surplus
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.replica_balance import spread_replicas


class Remaining(NamedTuple):
    """The replicas still to move, and the groups still to merge.  Those under way count in full."""

    moves: int = 0
    bytes: int = 0
    merges: int = 0
    merge_bytes: int = 0
    merge_keys: int = 0


def remaining(cluster: ClusterState) -> Remaining:
    """Estimate the outstanding work.  `cluster` must not have been modified by planning."""
    is_off = DecisionKind.MERGE in cluster.thresholds.switched_off
    surplus = [] if is_off else [each.group_id for each in kept_and_surplus(cluster)[1]]
    known = [cluster.facts.groups[group] for group in surplus if group in cluster.facts.groups]
    size, keys = sum(each.bytes for each in known), sum(each.keys for each in known)
    return Remaining(*_remaining_moves(cluster), len(surplus), round(size), round(keys))


def _remaining_moves(cluster: ClusterState) -> tuple[int, int]:
    off = cluster.thresholds.switched_off
    leaving = {
        *(() if DecisionKind.RESTORE in off else cluster.dead),
        *(() if DecisionKind.DRAIN in off else cluster.draining),
    }
    forced = [
        record.group_id
        for node in leaving
        for record in cluster.hosted.get(node, ())
        if not cluster.usable <= cluster.domains.occupied(set(record.voters) - {node})
    ]
    moves = cluster.receiving.total() + len(forced)
    size = sum(cluster.incoming_bytes.values()) + sum(cluster.sizes[group] for group in forced)
    if DecisionKind.REPLICAS in off or not cluster.usable:
        return moves, round(size)
    rule = share_data if cluster.is_large else spread_replicas
    if moves or rule(ClusterState(cluster.facts, cluster.thresholds)).decisions:
        count, weight = _above_shares(cluster) if cluster.is_large else _above_mean(cluster, len(forced))
        least = int(not moves)
        moves += max(count, least)
        size += (weight or least) * cluster.total_bytes / (cluster.total_weight or 1)
    return moves, round(size)


def _above_shares(cluster: ClusterState) -> tuple[int, float]:
    """Return the number and the weight of the replicas that machines hold beyond their shares."""
    part = cluster.thresholds.shares_apart / 2
    excesses = {
        cluster.domains.processes[node]: excess
        for node in cluster.regular
        if (excess := cluster.excess(node)) > min(1.0, part * cluster.share(node))
    }
    return sum(max(1, round(each)) for each in excesses.values()), sum(excesses.values())


def _above_mean(cluster: ClusterState, coming: int) -> tuple[int, float]:
    """Return the same for a small cluster, to whose nodes `coming` other replicas must move."""
    loads = [round(cluster.load[node]) for node in cluster.usable]
    mean = (sum(loads) + coming) / len(loads)
    surplus = sum(max(0, load - math.ceil(mean)) for load in loads)
    deficit = sum(max(0, math.floor(mean) - load) for load in loads) - coming
    count = max(surplus, deficit) if cluster.domains.are_alike else 0
    return count, count
