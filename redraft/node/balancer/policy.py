"""What the controller does next: a pure function from facts to a plan.

The rules are tried by priority, and the plan has the decisions of the first one that has any:

    restore    replace the replicas of dead nodes; rules below wait while some can't be replaced yet
    layout     use as few groups and leaders as the load allows (the kinds spread, gather and follow)
    split      split groups that are too large
    drain      move replicas off drained nodes
    localities move replicas apart that share a failure domain, and leaders to where they should be
    split      split a group that saturates its leader, and give nodes without a group one
    replicas   spread replicas evenly over the nodes
    leaders    spread preferred leaders evenly over the nodes, while no replica or slot is moving
    slots      move slots from groups with much data or load to groups with little
    merge      merge groups that have become nearly empty

A group has one change at a time: a replica that moves, a migration of slots, or a split.  Replicas move at
once as far as each node may send and receive them (`sends_per_node`, `receives_per_node`); migrations share
no node with other changes, except in a step of gathering or spreading.  While the nodes are busy,
nothing is drained or balanced.  Equal facts give equal plans, ties included.

A plan is small and soon out of date.  Whoever carries it out asks for the next one with new facts; a decision
that was lost or refused is found again.

Must not know: clocks, who gathers the facts, how an action is carried out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.base.plurals import counted
from redraft.node.balancer.cluster_state import ClusterFacts, ClusterState
from redraft.node.balancer.layout import adapt_layout
from redraft.node.balancer.load_balance import move_slots
from redraft.node.balancer.localities import follow_localities
from redraft.node.balancer.plan import DecisionKind, Plan, RuleResult
from redraft.node.balancer.repair import restore
from redraft.node.balancer.replica_balance import drain, spread_leaders, spread_replicas
from redraft.node.balancer.split import merge, split_for_idle_node, split_large
from redraft.node.balancer.thresholds import Thresholds

_Rule = Callable[[ClusterState], RuleResult]


def make_plan(facts: ClusterFacts, thresholds: Thresholds) -> Plan:
    """Return what to do now; takes time proportional to the number of replicas."""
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
            return Plan(tuple(result.decisions), tuple(held))
    return Plan((), tuple(held))


def _why_wait(cluster: ClusterState, rule: _Rule) -> str:
    """Return why a rule may not begin changes now, "" if it may."""
    if not cluster.may_change:
        return f"waiting for {counted(cluster.changes, 'change')} in progress."
    if cluster.mean_cpu >= cluster.thresholds.busy_cpu and rule not in _WHILE_BUSY:
        return f"the nodes use {cluster.mean_cpu:.0%} of their cores: draining and balancing are paused."
    return ""


_UNDO_GATHERING: Final = (DecisionKind.SLOTS, DecisionKind.SPLIT)
_WHILE_BUSY: Final = (split_large, follow_localities, adapt_layout)
_RULES: Final[tuple[tuple[DecisionKind | None, _Rule], ...]] = (
    (DecisionKind.RESTORE, restore),
    (None, adapt_layout),  # It makes decisions of three kinds, and checks which are switched off.
    (DecisionKind.SPLIT, split_large),
    (DecisionKind.DRAIN, drain),
    (DecisionKind.LOCALITIES, follow_localities),
    (DecisionKind.SPLIT, split_for_idle_node),
    (DecisionKind.REPLICAS, spread_replicas),
    (DecisionKind.LEADERS, spread_leaders),
    (DecisionKind.SLOTS, move_slots),
    (DecisionKind.MERGE, merge),
)
