"""Decides what the controller does next, as a pure function from facts to a plan.

The rules are tried in priority order, and the plan contains the decisions of the first rule that makes any:

    restore    replace the replicas of dead nodes; later rules wait while any replacement is queued
    layout     use as few groups and leaders as the load allows (the kinds spread, gather and follow)
    split      split groups that are too large, where their size is limited
    drain      move replicas off drained nodes, and remove the nodes that were drained for that
    localities separate replicas that share a failure domain, and move leaders to their locality
    split      split a group that saturates its leader, or to give an idle node a group
    replicas   spread replicas evenly over the nodes, and split off the parts that a large cluster must move
    leaders    spread preferred leaders evenly over the nodes, while no replica or slot is moving
    slots      move slots from large or busy groups to small or idle ones
    merge      merge groups that are no longer needed, or have become nearly empty

A group undergoes one change at a time: a replica move, a slot migration or a split.  Replicas move
concurrently, up to `sends_per_node` and `receives_per_node`.  A migration shares no node with another change,
except when the layout rule gathers or spreads slots.  While the nodes are busy, nothing is drained or
balanced, but surplus groups are merged, since they may be the cause.  Equal facts give equal plans, even when
there are ties.

Plans are small and short-lived.  The caller plans again from fresh facts, which also rediscovers any decision
that was lost or rejected.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.base.plurals import counted
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.data_balance import share_data
from redraft.node.balancer.facts import ClusterFacts
from redraft.node.balancer.layout import adapt_layout
from redraft.node.balancer.load_balance import move_slots
from redraft.node.balancer.localities import follow_localities
from redraft.node.balancer.merge import even_out_groups, merge_empty, merge_surplus
from redraft.node.balancer.plan import DecisionKind, Plan, RuleResult
from redraft.node.balancer.repair import restore
from redraft.node.balancer.replica_balance import drain, remove_drained, spread_leaders, spread_replicas
from redraft.node.balancer.split import split_for_idle_node, split_for_leader, split_large
from redraft.node.balancer.thresholds import Thresholds

_Rule = Callable[[ClusterState], RuleResult]


def make_plan(facts: ClusterFacts, thresholds: Thresholds) -> Plan:
    """Return the controller's next actions, in time linear in the number of replicas."""
    cluster = ClusterState(facts, thresholds)
    held: list[str] = []
    for kind, rule in _RULES:
        if kind in thresholds.switched_off or (kind in _UNDO_GATHERING and cluster.is_gathered):
            continue
        reason = "" if kind is DecisionKind.RESTORE else _why_wait(cluster, rule)
        if reason:
            held += [] if reason in held else [reason]
            continue
        result = rule(cluster)
        held += result.held
        if result.decisions or result.urgent:
            return Plan(tuple(result.decisions), tuple(held), result.urgent)
    return Plan((), (*held, *cluster.headroom.held()))


def _why_wait(cluster: ClusterState, rule: _Rule) -> str:
    """Return the reason that a rule may not start changes now, or "" if it may."""
    if not cluster.may_change:
        return f"waiting for {counted(cluster.changes, 'change')} in progress."
    if cluster.mean_cpu >= cluster.thresholds.busy_cpu and rule not in _WHILE_BUSY:
        return f"the nodes use {cluster.mean_cpu:.0%} of their cores: draining and balancing are paused."
    return ""


_UNDO_GATHERING: Final = (DecisionKind.SLOTS, DecisionKind.SPLIT)
_WHILE_BUSY: Final = (
    adapt_layout,
    split_large,
    remove_drained,
    follow_localities,
    split_for_leader,
    merge_surplus,
)
_RULES: Final[tuple[tuple[DecisionKind | None, _Rule], ...]] = (
    (DecisionKind.RESTORE, restore),
    # The layout rule makes three kinds of decisions, and checks for itself which are disabled.
    (None, adapt_layout),
    (DecisionKind.SPLIT, split_large),
    (DecisionKind.DRAIN, drain),
    (DecisionKind.DRAIN, remove_drained),
    (DecisionKind.LOCALITIES, follow_localities),
    (DecisionKind.SPLIT, split_for_idle_node),
    (DecisionKind.SPLIT, split_for_leader),
    (DecisionKind.REPLICAS, spread_replicas),
    (DecisionKind.REPLICAS, share_data),
    (DecisionKind.LEADERS, spread_leaders),
    (DecisionKind.SLOTS, move_slots),
    (DecisionKind.SLOTS, even_out_groups),
    (DecisionKind.MERGE, merge_surplus),
    (DecisionKind.MERGE, merge_empty),
)
