"""Summarizes the client load, and decides whether more leaders would serve it better.

Every replica applies every write, so more leaders on the same nodes add little capacity.  They also make
batches smaller: the node of a plain client must then forward to several others, which multiplies the cost of
a cheap command by about five.  More leaders therefore help in only four cases:

- Cluster clients connect to them directly.
- Most commands are scripts, which only the leader runs, and which cost the same to forward anywhere.
- Most nodes are nearly idle, because the commands cost the leader far more than forwarding costs them.
- The requests are scattered already, and some node leads nothing.

The last three also require that few commands span slots, and that no single slot has most of the load.

Commands are counted as clients send them, so changing the layout does not change the measured demand.
"""

from __future__ import annotations

from collections import Counter
from statistics import median_low
from typing import Final, NamedTuple

from redraft.node.balancer.cluster_state import ClusterState

CLIENTS_STAY_MS: Final = 5000.0
"""A node that has been silent for less than this may only be busy, so its load is unknown and not zero."""


class Demand(NamedTuple):
    """A summary of the commands on keys that clients sent to all live nodes in the last few seconds."""

    commands: float
    """The number of commands per second."""
    cluster_share: float
    """The fraction of commands that came from cluster clients."""
    script_share: float
    """The fraction of commands that are scripts."""
    shares: dict[int, float]
    """The fraction of commands that each node received."""
    top_node: int
    """The node that received the most commands."""
    span_share: float
    """The fraction of commands that span slots, alone or with their transaction or pipeline."""
    hot_share: float
    """The fraction of key accesses that go to the busiest slot."""

    def __str__(self) -> str:
        share = self.span_share
        return (
            f"the clients of node {self.top_node} send {self.shares[self.top_node]:.0%} of "
            f"{self.commands:.0f} commands/s, {f'{share:.0%} span slots, ' if share else ''}"
            f"and {self.cluster_share:.0%} come from cluster clients"
        )


def demand_of(cluster: ClusterState, *, lasting: bool, least: float = 0.0) -> Demand | None:
    """Return the mean client load, or the median if `lasting`.

    Return None if some node has not reported it, or it is below `least`, by default `least_commands`.
    """
    if any(0 < node.dead_ms < CLIENTS_STAY_MS for node in cluster.facts.nodes.values()):
        return None
    sent = {
        node.node_id: traffic
        for node in cluster.facts.nodes.values()
        if (traffic := node.lasting if lasting else node.traffic) is not None
    }
    commands = sum(each.commands for each in sent.values())
    is_known = sent.keys() == cluster.alive and len(cluster.facts.nodes) == len(cluster.facts.topology.nodes)
    if not is_known or commands < (least or cluster.thresholds.least_commands):
        return None
    shares = {node: sent[node].commands / commands for node in sorted(sent)}
    sampled = sum(each.sampled for each in sent.values()) or commands
    uses, all_uses = Counter[int](), 0
    for slot, count, total in filter(None, (node.hot_slot for node in cluster.facts.nodes.values())):
        uses[slot] += count
        all_uses += total
    return Demand(
        commands,
        cluster_share=sum(each.cluster for each in sent.values()) / commands,
        script_share=sum(each.scripts for each in sent.values()) / commands,
        shares=shares,
        top_node=max(shares, key=shares.__getitem__),
        span_share=sum(each.cross_writes + each.cross_reads for each in sent.values()) / sampled,
        hot_share=max(uses.values()) / all_uses if all_uses else 0.0,
    )


def why_no_gain(cluster: ClusterState, demand: Demand) -> str:
    """Return why more leaders would not serve these commands faster, or "" if they may."""
    limits = cluster.thresholds
    if demand.cluster_share >= limits.spread_cluster_share:
        return ""
    if demand.span_share > limits.spread_span_share:
        return f"{demand.span_share:.0%} of the commands span slots"
    if demand.hot_share > limits.spread_hot_share:
        return f"the busiest slot gets {demand.hot_share:.0%} of the accesses"
    return ""


def bottleneck(cluster: ClusterState, demand: Demand | None) -> int:
    """Return the busiest leader if it is saturated and other nodes could relieve it, otherwise 0.

    Moving data keeps nodes busy too, so no node counts as saturated during a change.
    """
    limits, busy, known = cluster.thresholds, cluster.busy, cluster.facts.groups
    leaders = {known[each.group_id].leader for each in cluster.main_groups if each.group_id in known} - {0}
    node = max(sorted(leaders & busy.keys()), key=busy.__getitem__, default=0)
    if demand is None or cluster.is_changing or len(cluster.may_lead) < 2 or not node:
        return 0
    is_scattered = len(leaders) > 1
    costs_no_more = is_scattered or demand.script_share >= limits.spread_script_share
    others_have_time = median_low(busy.values()) <= (limits.light_cpu if costs_no_more else limits.idle_cpu)
    works_for_others = demand.shares[node] <= limits.spread_own_share and (
        others_have_time or (is_scattered and cluster.needs_more_groups and not cluster.is_large)
    )
    works_for_idle_nodes = (
        cluster.has_spare_nodes
        and busy[node] >= limits.busy_cpu
        and _is_busy_beyond_doubt(cluster, node)
        and demand.shares[demand.top_node] <= limits.spread_node_share
        and (works_for_others or (len(cluster.main_groups) > 1 and cluster.layout.leader))
    )
    delays_cluster_clients = (
        demand.cluster_share >= limits.spread_cluster_share and busy[node] >= limits.spread_cpu
    )
    return node if delays_cluster_clients or works_for_idle_nodes else 0


def _is_busy_beyond_doubt(cluster: ClusterState, node: int) -> bool:
    """Return False if a node may only be waiting for a core or compacting, and an error would be costly."""
    if not (cluster.follows_machines and cluster.is_large):
        return True
    limits, known = cluster.thresholds, cluster.facts.groups.values()
    is_steady = all(each.steady_ms >= limits.steady_after_ms for each in known if each.leader == node)
    return is_steady and cluster.facts.nodes[node].cpu >= limits.busy_cpu
