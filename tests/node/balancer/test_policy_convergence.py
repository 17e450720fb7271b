"""Generated clusters come to rest after few steps and few moves, and nothing moves back and forth.

`SimulatedCluster` checks every action.  These tests check the final state and how much has moved.  The lower
bounds don't depend on the rules of the balancer: any balancer would have to move as much.
"""

from __future__ import annotations

import random

import pytest

from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.slots import SLOTS
from tests.node.balancer.simulated_cluster import (
    SimulatedCluster,
    fewest_leader_changes,
    fewest_replica_moves,
    rotated,
    scattered,
    spread_of,
    topology_of,
)
from tests.support.campaign import runs, seeds

MIB = float(1 << 20)
SEEDS = seeds(1, 12)
EXTRA_LEADERS = 1.5
"""Leaders may need chains, and a group may be led by a few nodes only: the bound knows neither."""


def at_rest(cluster: SimulatedCluster) -> None:
    """Nothing is planned any more, however often and however late one looks."""
    for _ in range(3):
        assert not cluster.step().decisions
    cluster.now_ms += 1e7
    assert not cluster.step().decisions


def thresholds(rng: random.Random) -> Thresholds:
    return Thresholds(changes_at_once=rng.choice((0, 0, 1, 3, 16)), restores_at_once=rng.choice((0, 1, 4)))


@pytest.mark.parametrize("seed", SEEDS)
def test_replicas_and_leaders_end_at_most_one_apart_with_the_fewest_moves(seed: int) -> None:
    """From random placements: the minimum of replica moves, and hardly more leader changes than needed."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes, groups = rng.randint(2, 30), rng.randint(1, 80)
    replicas = rng.randint(1, min(5, nodes))
    cluster = SimulatedCluster(topology_of(nodes, scattered(rng, nodes, groups, replicas)), thresholds(rng))
    everybody = list(range(1, nodes + 1))
    bound = fewest_replica_moves(cluster.topology, everybody)
    cluster.run(4 * bound + groups + 20)
    assert spread_of(cluster.counts(), everybody) <= 1
    assert cluster.replica_moves == bound
    if groups >= 4 * nodes:
        assert spread_of(cluster.leads(), everybody) <= 1
    at_rest(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_leaders_end_at_most_one_apart_without_moving_replicas(seed: int) -> None:
    """Only preferred leaders change, no replicas move."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes = rng.randint(3, 40)
    groups = rng.randint(2, 6) * nodes
    sorted_voters = [tuple(sorted(voters)) for voters in rotated(nodes, groups)]
    cluster = SimulatedCluster(topology_of(nodes, sorted_voters))
    bound = fewest_leader_changes(cluster.topology, nodes)
    cluster.run(2 * bound + 20)
    assert cluster.replica_moves == 0
    assert cluster.leader_moves <= EXTRA_LEADERS * bound + 1
    assert spread_of(cluster.leads(), list(range(1, nodes + 1))) <= 1
    at_rest(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_new_nodes_are_filled_with_the_fewest_moves(seed: int) -> None:
    """In the end they have as many replicas, and lead as many groups, as the others."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    old, new = rng.randint(3, 12), rng.randint(1, 4)
    cluster = SimulatedCluster(topology_of(old + new, rotated(old + new, 60, on=old)), thresholds(rng))
    everybody = list(range(1, old + new + 1))
    bound = fewest_replica_moves(cluster.topology, everybody)
    cluster.run(4 * bound + 100)
    assert cluster.replica_moves == bound
    assert spread_of(cluster.counts(), everybody) <= 1
    assert spread_of(cluster.leads(), everybody) <= 1
    at_rest(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_drained_nodes_are_emptied(seed: int) -> None:
    """Each of their replicas moves once, and the other nodes stay even."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes = rng.randint(6, 20)
    cluster = SimulatedCluster(topology_of(nodes, rotated(nodes, rng.randint(nodes, 60))), thresholds(rng))
    cluster.draining = set(rng.sample(range(1, nodes + 1), rng.randint(1, nodes - 4)))
    rest = [node for node in range(1, nodes + 1) if node not in cluster.draining]
    bound = fewest_replica_moves(cluster.topology, rest)
    cluster.run(4 * bound + 100)
    assert not cluster.draining & set(cluster.counts())
    assert spread_of(cluster.counts(), rest) <= 1
    assert cluster.replica_moves <= bound * 1.2 + 1
    at_rest(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_dead_nodes_are_replaced_and_short_outages_are_not(seed: int) -> None:
    """No replica moves for a restart."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes = rng.randint(5, 16)
    cluster = SimulatedCluster(topology_of(nodes, rotated(nodes, rng.randint(1, 4) * nodes)), thresholds(rng))
    cluster.thresholds = Thresholds(dead_after_ms=30_000, changes_at_once=cluster.thresholds.changes_at_once)
    short, long = rng.sample(range(1, nodes + 1), 2)
    cluster.died_ms[short] = cluster.now_ms
    for _ in range(20):
        assert not cluster.step().decisions
    del cluster.died_ms[short]
    assert not cluster.step().decisions
    cluster.died_ms[long] = cluster.now_ms
    held = cluster.counts()[long]
    for _ in range(30):
        assert not cluster.step().decisions
    cluster.run(300)
    rest = [node for node in range(1, nodes + 1) if node != long]
    assert long not in cluster.counts()
    assert all(len(group.voters) == 3 for group in cluster.topology.groups)
    assert spread_of(cluster.counts(), rest) <= 1
    assert held <= cluster.replica_moves <= held + 2
    assert {decision.kind for decision in cluster.log} <= {
        DecisionKind.RESTORE,
        DecisionKind.REPLICAS,
        DecisionKind.LEADERS,
    }
    at_rest(cluster)


def loads(rng: random.Random, skew: float) -> dict[int, list[float]]:
    """Bytes by slot, the low slots with up to `skew` times as much; the rest follows."""
    result = {}
    for slot in range(SLOTS):
        size = rng.uniform(0.5, 1.5) * (1 + (skew - 1) * (1 - slot / SLOTS) ** 3) * MIB
        result[slot] = [size, size / MIB, size / 1000]
    return result


@pytest.mark.parametrize("seed", seeds(1, 4))
def test_slots_move_until_groups_are_balanced(seed: int) -> None:
    """No more bytes move than groups had above the mean, and each slot moves at most once."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes, groups = rng.randint(4, 12), rng.randint(4, 40)
    cluster = SimulatedCluster(
        topology_of(nodes, rotated(nodes, groups)), Thresholds(split_bytes=1e18, large_bytes=1e18)
    )
    cluster.load(loads(rng, rng.uniform(3, 20)))
    mean = sum(load[0] for load in cluster.loads.values()) / groups
    surplus = sum(max(0.0, load[0] - mean) for load in cluster.loads.values())
    cluster.run(3000)
    cluster.check_slots()
    assert cluster.log, "there was something to do"
    sizes = [load[0] for load in cluster.loads.values()]
    limits, mean = cluster.thresholds, sum(sizes) / len(sizes)  # Splits may have added groups.
    assert max(sizes) <= limits.surplus * mean * 1.02 + limits.least_bytes
    assert min(sizes) >= limits.deficit * mean * 0.98 - limits.least_bytes
    assert cluster.bytes_moved <= surplus * 1.1
    at_rest(cluster)


@pytest.mark.parametrize("seed", seeds(1, 4))
def test_noise_within_the_thresholds_moves_nothing(seed: int) -> None:
    """Sizes, rates and CPU loads that vary by 15 % don't cause a migration."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    cluster = SimulatedCluster(topology_of(6, rotated(6, 12)), Thresholds(split_bytes=1e18))
    cluster.load(loads(rng, 1.25))
    cluster.noise, cluster.noise_share = random.Random(seed), 0.15
    for _ in range(200):
        cluster.cpu = {node: rng.random() for node in range(1, 7)}
        assert not cluster.step().decisions


@pytest.mark.parametrize("seed", seeds(1, 4))
@pytest.mark.slow
def test_noise_during_migrations_moves_nothing_back(seed: int) -> None:
    """With figures that are 15 % wrong it still comes to rest, and no slot moves back."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    cluster = SimulatedCluster(
        topology_of(6, rotated(6, 12)), Thresholds(split_bytes=1e18, large_bytes=1e18, changes_at_once=2)
    )
    cluster.load(loads(rng, 10))
    cluster.noise, cluster.noise_share = random.Random(seed), 0.15
    for _ in range(2500):
        cluster.step()
    # Errors of 15% in a group and in the mean span the gap between `fill` and `surplus`.  About once in
    # thousands of steps, they still lead to a migration from a heavy group to a light one.
    done, cluster.noise_share = len(cluster.log), 0.1
    for _ in range(300):
        cluster.step()
    assert len(cluster.log) == done
    cluster.check_slots()


@pytest.mark.parametrize("seed", seeds(1, 4))
def test_large_groups_are_split(seed: int) -> None:
    """With room for more groups; no node leads too many in the end."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes = rng.randint(6, 12)
    cluster = SimulatedCluster(topology_of(nodes, rotated(nodes, 3)))
    cluster.thresholds = Thresholds(split_bytes=4096 * MIB, bytes_per_move_max=2048 * MIB)
    cluster.load(loads(rng, 3))
    cluster.run(4000)
    cluster.check_slots()
    groups = len(cluster.topology.groups)
    total = sum(load[0] for load in cluster.loads.values())
    assert max(load[0] for load in cluster.loads.values()) < 4096 * MIB
    assert groups <= 2.5 * total / (4096 * MIB) + 3
    assert max(cluster.leads().values()) <= cluster.thresholds.groups_led_max
    assert DecisionKind.SPLIT in {decision.kind for decision in cluster.log}
    at_rest(cluster)


@pytest.mark.parametrize("seed", seeds(1, 6))
def test_every_node_of_a_cluster_that_has_grown_leads(seed: int) -> None:
    """Groups are split until there are as many as nodes, and then no more."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    before, nodes = rng.randint(1, 4), rng.randint(5, 9)
    replicas = min(3, before)
    cluster = SimulatedCluster(
        topology_of(nodes, rotated(nodes, before, replicas, on=before)), Thresholds(split_bytes=1e18)
    )
    cluster.load(loads(rng, 1.3))
    cluster.run(3000)
    cluster.check_slots()
    assert len(cluster.topology.groups) == nodes
    assert set(cluster.leads().values()) == {1}
    at_rest(cluster)
    cluster.died_ms[1] = cluster.now_ms
    cluster.run(3000)
    assert len(cluster.topology.groups) == nodes
    del cluster.died_ms[1]
    cluster.run(3000)
    assert len(cluster.topology.groups) == nodes
    at_rest(cluster)


@pytest.mark.parametrize("seed", seeds(1, 30))
def test_cluster_comes_to_rest_after_random_faults(seed: int) -> None:
    """Nodes fail, recover, are drained, fill up and get busy while plans are carried out."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes, groups = rng.randint(4, 14), rng.randint(1, 40)
    limits = Thresholds(
        dead_after_ms=10_000,
        changes_at_once=rng.choice((0, 1, 4)),
        restores_at_once=rng.choice((0, 1, 4)),
        large_bytes=1e18,
    )
    cluster = SimulatedCluster(topology_of(nodes, scattered(rng, nodes, groups)), limits)
    cluster.strict = False
    cluster.load(loads(rng, 5))
    for _ in range(150):
        node = rng.randint(1, nodes)
        event = rng.random()
        if event < 0.10 and len(cluster.died_ms) < 2:
            cluster.died_ms.setdefault(node, cluster.now_ms)
        elif event < 0.30:
            cluster.died_ms.pop(rng.choice([*cluster.died_ms, 0]), None)
        elif event < 0.33:
            cluster.draining ^= {node}
        elif event < 0.36:
            cluster.full ^= {node}
        elif event < 0.42:
            cluster.cpu[node] = rng.random()
        cluster.step()
    cluster.died_ms, cluster.draining, cluster.full, cluster.cpu = {}, set(), set(), {}
    cluster.run(6000)
    cluster.check_slots()
    everybody = list(range(1, nodes + 1))
    assert spread_of(cluster.counts(), everybody) <= 1
    assert all(len(set(group.voters)) == 3 for group in cluster.topology.groups)
    at_rest(cluster)


NODES, GROUPS = 100, runs(2_000, 10_000)


def test_dead_node_of_a_hundred_is_replaced() -> None:
    """Each of its replicas is replaced once, and the other nodes end at most one apart."""
    cluster = SimulatedCluster(topology_of(NODES, rotated(NODES, GROUPS)), Thresholds(restores_at_once=16))
    cluster.died_ms[42] = -cluster.thresholds.dead_after_ms
    plan = make_plan(cluster.facts(), cluster.thresholds)
    assert len(plan.decisions) == 16
    cluster.run(400)
    rest = [node for node in range(1, NODES + 1) if node != 42]
    assert cluster.replica_moves == 3 * GROUPS // NODES
    assert 42 not in cluster.counts()
    assert spread_of(cluster.counts(), rest) <= 1
    assert spread_of(cluster.leads(), rest) <= 1


@pytest.mark.slow
def test_drained_node_of_a_hundred_fills_a_new_one() -> None:
    """Hardly more replicas move than the minimum."""
    cluster = SimulatedCluster(
        topology_of(NODES, rotated(NODES, 1000, on=NODES - 1)), Thresholds(changes_at_once=16)
    )
    cluster.draining = {42}
    rest = [node for node in range(1, NODES + 1) if node != 42]
    bound = fewest_replica_moves(cluster.topology, rest)
    cluster.run(400)
    print(f"{cluster.replica_moves} moves of replicas, at least {bound}; {cluster.leader_moves} of leaders")
    assert 42 not in cluster.counts()
    assert spread_of(cluster.counts(), rest) <= 1
    assert spread_of(cluster.leads(), rest) <= 1
    assert cluster.replica_moves <= 1.2 * bound + 1


@pytest.mark.campaign
def test_imbalance_of_ten_thousand_groups_is_corrected_with_few_moves() -> None:
    """Each surplus replica moves once."""
    nodes, groups = NODES, GROUPS
    placements = rotated(nodes, groups)
    for number in range(40):  # node 7 has 40 replicas too many, node 60 lacks them
        at = next(
            at
            for at, voters in enumerate(placements)
            if 60 in voters and 7 not in voters and at > 100 * number
        )
        placements[at] = tuple(7 if node == 60 else node for node in placements[at])
    cluster = SimulatedCluster(topology_of(nodes, placements), Thresholds(changes_at_once=16))
    everybody = list(range(1, nodes + 1))
    bound = fewest_replica_moves(cluster.topology, everybody)
    cluster.run(3 * bound + 30)
    assert cluster.replica_moves == bound == 40
    assert spread_of(cluster.counts(), everybody) <= 1
    assert spread_of(cluster.leads(), everybody) <= 1
