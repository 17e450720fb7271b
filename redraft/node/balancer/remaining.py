"""Estimates how much data must still move before the cluster is balanced, for progress reports.

The estimate affects no decision.  It counts what must move under any plan: replicas in transit, replicas on
dead and drained nodes, and each node's excess over the mean.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.replica_balance import spread_replicas


class Remaining(NamedTuple):
    """The number and total size of the replicas that must still move.  Those in transit count in full."""

    moves: int = 0
    bytes: int = 0


def remaining(cluster: ClusterState) -> Remaining:
    """Estimate the outstanding replica moves.  `cluster` must not have been modified by planning."""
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
        return Remaining(moves, round(size))
    if moves or spread_replicas(ClusterState(cluster.facts, cluster.thresholds)).decisions:
        loads = [round(cluster.load[node]) for node in cluster.usable]
        coming = round(sum(cluster.weights[group] for group in forced))
        mean = (sum(loads) + coming) / len(loads)
        surplus = sum(max(0, load - math.ceil(mean)) for load in loads)
        deficit = sum(max(0, math.floor(mean) - load) for load in loads) - coming
        uneven = max(max(surplus, deficit) if cluster.domains.are_alike else 0, int(not moves))
        moves += uneven
        size += uneven * cluster.total_bytes / (sum(cluster.weights.values()) or 1)
    return Remaining(moves, round(size))
