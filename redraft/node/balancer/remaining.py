"""How much is left to move until the cluster is at rest: an estimate, for showing progress.

Decides nothing.  It counts what has to move whatever the plans are: new replicas that are being filled,
replicas on dead and drained nodes, and what nodes have above the mean.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.replica_balance import spread_replicas


class Remaining(NamedTuple):
    """Replicas that have to move, and their bytes; those on their way count whole."""

    moves: int = 0
    bytes: int = 0


def remaining(cluster: ClusterState) -> Remaining:
    """Return what is left, given a state on which no plan was made."""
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
