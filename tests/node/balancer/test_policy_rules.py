"""Each rule of the balancer, and their priorities."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from redraft.node.balancer.facts import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.plan import DecisionKind, Plan
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.group_changes import SplitGroup
from redraft.topology.records import MigrationRecord, Topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.state import Place
from tests.node.balancer.simulated_cluster import SimulatedCluster, rotated, topology_of

MIB = float(1 << 20)
LIMITS = Thresholds()
DEAD_MS = LIMITS.dead_after_ms


def facts_of(
    topology: Topology,
    *,
    dead: dict[int, float] | None = None,
    draining: tuple[int, ...] = (),
    cpu: float = 0.1,
    sizes: dict[int, float] | None = None,
    moves: tuple[MigrationRecord, ...] = (),
) -> ClusterFacts:
    """Facts of a cluster in which nothing else is remarkable."""
    away = dead or {}
    nodes = {
        node.node_id: NodeFacts(node.node_id, away.get(node.node_id, 0.0), cpu) for node in topology.nodes
    }
    groups = {
        group.group_id: GroupFacts(
            group.group_id,
            next((voter for voter in group.voters if voter not in away), 0),
            bytes=(sizes or {}).get(group.group_id, 0.0),
            configuration=group.voters,
        )
        for group in topology.groups
    }
    drained = tuple(replace(node, draining=node.node_id in draining) for node in topology.nodes)
    return ClusterFacts(replace(topology, nodes=drained, migrations=moves), nodes, groups)


def plan_of(topology: Topology, limits: Thresholds = LIMITS, **remarkable: object) -> Plan:
    return make_plan(facts_of(topology, **remarkable), limits)  # type: ignore[arg-type]


def kinds(plan: Plan) -> set[DecisionKind]:
    return {decision.kind for decision in plan.decisions}


def placed(plan: Plan) -> dict[int, tuple[int, ...]]:
    return {
        each.action.group_id: each.action.voters for each in plan.decisions if isinstance(each.action, Place)
    }


def test_balanced_cluster_has_an_empty_plan() -> None:
    """Nothing is postponed either."""
    assert plan_of(topology_of(5, rotated(5, 10))) == Plan()


def test_restore_has_the_highest_priority() -> None:
    """With one node dead, one drained and one empty, only the dead one's replicas are replaced."""
    topology = topology_of(7, rotated(7, 12, on=6))
    plan = plan_of(topology, Thresholds(restores_at_once=4), dead={1: DEAD_MS}, draining=(2,))
    assert kinds(plan) == {DecisionKind.RESTORE}
    assert len(plan.decisions) == 4
    assert plan.held
    for group, voters in placed(plan).items():
        assert set(voters) - set(topology.groups[group - 1].voters) == {7}
        assert 1 not in voters


def test_node_is_not_replaced_before_dead_after_ms() -> None:
    """A restart moves no replicas."""
    topology = topology_of(5, rotated(5, 10))
    assert not plan_of(topology, dead={3: DEAD_MS - 1}).decisions
    assert kinds(plan_of(topology, dead={3: DEAD_MS})) == {DecisionKind.RESTORE}


def test_groups_nearest_to_losing_their_majority_are_restored_first() -> None:
    """A group that has lost one of three voters comes before those that have lost one of five."""
    placements = [(1, 2, 3, 4, 5), (1, 4, 5, 6, 7), (1, 2, 3, 6, 7)]
    topology = topology_of(9, placements)
    plan = plan_of(topology, Thresholds(restores_at_once=1), dead={1: DEAD_MS, 4: DEAD_MS})
    assert set(placed(plan)) == {1}
    fewer = replace(topology.groups[2], voters=(1, 2, 3))
    topology = replace(topology, groups=(topology.groups[0], topology.groups[1], fewer))
    plan = plan_of(topology, Thresholds(restores_at_once=1), dead={1: DEAD_MS})
    assert set(placed(plan)) == {3}


def test_group_without_a_majority_is_left_alone() -> None:
    """The data on its remaining replicas must not be given up."""
    topology = topology_of(5, [(1, 2, 3), (1, 3, 4), (3, 4, 5)])
    plan = plan_of(topology, dead={1: DEAD_MS, 2: DEAD_MS})
    assert set(placed(plan)) == {2}


def test_replica_stays_if_no_other_node_can_take_it() -> None:
    """The dead node may come back; the plan says that the replica is missing."""
    plan = plan_of(topology_of(3, rotated(3, 4)), dead={2: DEAD_MS})
    assert not plan.decisions
    assert "no spare node" in plan.held[0]


def test_dead_node_that_comes_back_is_filled_again() -> None:
    """It gets as many replicas as the others have, with as many moves."""
    cluster = SimulatedCluster(topology_of(5, rotated(5, 10)), Thresholds(dead_after_ms=5000))
    cluster.strict = False
    cluster.died_ms[2] = cluster.now_ms
    cluster.run(100)
    assert 2 not in cluster.counts()
    restored = cluster.replica_moves
    assert restored == 6
    del cluster.died_ms[2]
    cluster.run(100)
    assert cluster.counts()[2] == 6
    assert cluster.replica_moves == restored + 6
    assert cluster.leads()[2] == 2


def test_node_that_comes_back_keeps_replicas_not_yet_replaced() -> None:
    """Moves in progress finish; no others begin."""
    cluster = SimulatedCluster(
        topology_of(5, rotated(5, 10)), Thresholds(dead_after_ms=5000, restores_at_once=1, changes_at_once=1)
    )
    cluster.died_ms[2] = cluster.now_ms
    while not cluster.replica_moves:
        cluster.step()
    del cluster.died_ms[2]
    cluster.strict = False
    plan = cluster.step()
    assert not plan.decisions
    assert plan.held
    cluster.run(50)
    assert cluster.replica_moves == 2
    assert cluster.counts()[2] == 6


def test_drained_node_loses_its_replicas_one_by_one() -> None:
    """If an operator says so.  In the end it is empty and the others are even."""
    topology = topology_of(5, rotated(5, 10))
    plan = plan_of(topology, Thresholds(changes_at_once=1), draining=(3,))
    assert kinds(plan) == {DecisionKind.DRAIN}
    assert len(plan.decisions) == 1
    cluster = SimulatedCluster(topology)
    cluster.draining = {3}
    cluster.run(200)
    assert 3 not in cluster.counts()
    assert cluster.replica_moves == 6


def test_drained_node_gives_up_leading_if_its_replicas_must_stay() -> None:
    """With three nodes and three replicas it keeps the replicas, leads no group, and the plan says so."""
    cluster = SimulatedCluster(topology_of(3, rotated(3, 6)))
    cluster.draining = {1}
    cluster.run(50)
    assert cluster.leads()[1] == 0
    assert cluster.replica_moves == 0
    assert any("Node 1 is drained, but keeps" in reason for reason in cluster.plan().held)


def test_change_in_progress_postpones_the_next() -> None:
    """Replicas are balanced after a migration of slots has ended."""
    topology = topology_of(6, rotated(6, 10, on=5))
    move = MigrationRecord(7, ((0, 99),), 1, 2)
    plan = plan_of(topology, Thresholds(changes_at_once=1), moves=(move,))
    assert not plan.decisions
    assert "1 change in progress" in plan.held[0]
    several = Thresholds(changes_at_once=8)
    for group, voters in placed(plan_of(topology, several, moves=(move,))).items():
        assert group not in (1, 2)
        assert not {1, 2, 3, 4} & {*voters, *topology.groups[group - 1].voters}


def test_migration_is_cancelled_to_restore_its_group() -> None:
    """A group has one change at a time, and the lost replica comes first."""
    topology = topology_of(5, [(1, 2, 3), (3, 4, 5)])
    move = MigrationRecord(9, ((0, 9),), 1, 2)
    plan = plan_of(topology, dead={1: DEAD_MS}, moves=(move,))
    assert [each.action for each in plan.decisions] == [CancelMigration(9)]
    given_up = replace(move, cancelled=True)
    assert not plan_of(topology, dead={1: DEAD_MS}, moves=(given_up,)).decisions
    accepted = replace(move, accepted=True)
    assert not plan_of(topology, dead={1: DEAD_MS}, moves=(accepted,)).decisions


def test_busy_nodes_only_restore_replicas() -> None:
    """Clients need the CPU time that balancing would take, unless there is little data to move."""
    topology = topology_of(6, rotated(6, 10, on=5))
    assert kinds(plan_of(topology, cpu=0.9)) == {DecisionKind.REPLICAS}
    sizes = {group.group_id: 100 * MIB for group in topology.groups}
    assert kinds(plan_of(topology, sizes=sizes)) == {DecisionKind.REPLICAS}
    busy = plan_of(topology, cpu=0.9, sizes=sizes)
    assert not busy.decisions
    assert "90%" in busy.held[0]
    assert kinds(plan_of(topology, cpu=0.9, sizes=sizes, dead={1: DEAD_MS})) == {DecisionKind.RESTORE}


@pytest.mark.parametrize("kind", [DecisionKind.RESTORE, DecisionKind.REPLICAS, DecisionKind.SLOTS])
def test_kind_that_is_switched_off_is_skipped(kind: DecisionKind) -> None:
    """The other kinds are still decided."""
    limits = Thresholds(switched_off=frozenset({kind}), large_bytes=1e18)
    topology = topology_of(6, rotated(6, 10, on=5))
    sizes = {group.group_id: 4096 * MIB if group.group_id == 1 else MIB for group in topology.groups}
    plan = plan_of(topology, limits, dead={1: DEAD_MS} if kind is DecisionKind.RESTORE else None, sizes=sizes)
    assert kind not in kinds(plan)
    assert plan.decisions


def test_large_group_gives_slots_to_a_small_one() -> None:
    """Down to the mean, in migrations of limited size."""
    topology = topology_of(4, rotated(4, 4))
    sizes = {1: 3000 * MIB, 2: 200 * MIB, 3: 200 * MIB, 4: 200 * MIB}
    (decision,) = plan_of(topology, sizes=sizes).decisions
    assert isinstance(decision.action, BeginMigration)
    assert (decision.action.source, decision.kind) == (1, DecisionKind.SLOTS)
    assert sum(last - first + 1 for first, last in decision.action.slots) <= LIMITS.slots_per_move_max
    assert "times the mean" in decision.reason


def test_nodes_and_groups_without_facts_are_left_alone() -> None:
    """No replica moves to a node without facts, and none of a group without facts moves."""
    topology = topology_of(6, rotated(6, 10, on=5))
    known = facts_of(topology)
    without_node = ClusterFacts(
        known.topology, {key: each for key, each in known.nodes.items() if key != 6}, known.groups
    )
    assert not make_plan(without_node, LIMITS).decisions
    without_groups = ClusterFacts(known.topology, known.nodes, {})
    assert not make_plan(without_groups, LIMITS).decisions


def test_equal_facts_give_equal_plans() -> None:
    """In whatever order the facts are."""
    topology = topology_of(6, rotated(6, 10, on=5))
    facts = facts_of(topology, draining=(2,))
    turned = ClusterFacts(
        replace(facts.topology, groups=topology.groups[::-1]),
        dict(reversed(facts.nodes.items())),
        dict(reversed(facts.groups.items())),
    )
    assert make_plan(facts, LIMITS) == make_plan(turned, LIMITS)


def test_thresholds_that_would_never_come_to_rest_are_refused() -> None:
    """The error says why."""
    with pytest.raises(ValueError, match="fill must be between 1 and surplus"):
        Thresholds(fill=1.6)
    with pytest.raises(ValueError, match="switch it off"):
        Thresholds(sends_per_node=0)
    with pytest.raises(ValueError, match="would move forever"):
        Thresholds(replicas_apart=1)


def test_node_without_a_group_gets_half_of_the_largest() -> None:
    """If there are fewer groups than nodes, and half is worth a migration."""
    topology = topology_of(4, rotated(4, 3))
    sizes = {1: 200 * MIB, 2: 210 * MIB, 3: 190 * MIB}
    (decision,) = plan_of(topology, sizes=sizes).decisions
    assert decision.kind is DecisionKind.SPLIT
    assert isinstance(decision.action, SplitGroup)
    assert decision.action.group_id == 2
    assert decision.action.voters == (4, 2, 3)
    assert "node 4 is the preferred leader of no groups" in decision.reason
    small = dict.fromkeys(sizes, 2 * LIMITS.least_bytes - 1)
    assert not plan_of(topology, sizes=small).decisions
    assert not plan_of(topology_of(4, rotated(4, 4)), sizes=sizes | {4: 200 * MIB}).decisions


def test_node_that_cannot_lead_is_no_reason_to_split() -> None:
    """It is drained, dead or busy."""
    topology = topology_of(4, rotated(3, 3))
    sizes = dict.fromkeys((1, 2, 3), 200 * MIB)
    assert not plan_of(topology, sizes=sizes, draining=(4,)).decisions
    assert not plan_of(topology, sizes=sizes, dead={4: 1000.0}).decisions
    assert not plan_of(topology, sizes=sizes, cpu=0.9).decisions


def test_group_that_is_about_to_be_forgotten_is_ignored() -> None:
    """It is given no slots or replicas and does not count."""
    topology = topology_of(3, rotated(3, 3), [((0, 5999),), ((6000, 16383),), ()])
    going = tuple(
        replace(group, voters=group.voters[:2], dropping=True) if group.group_id == 3 else group
        for group in topology.groups
    )
    sizes = {1: 500 * MIB, 2: 500 * MIB}
    assert plan_of(topology, sizes=sizes).decisions
    assert not [
        each
        for each in plan_of(replace(topology, groups=going), sizes=sizes).decisions
        if each.kind is not DecisionKind.SPLIT
    ]
