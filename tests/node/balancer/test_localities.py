"""Whatever chooses nodes keeps the replicas of a group in different failure domains."""

from __future__ import annotations

import random
from itertools import combinations

import pytest
from msgspec.structs import replace

from redraft.base.errors import ConfigError
from redraft.base.locality import parse_locality
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.group_changes import CreateGroup, SplitGroup
from redraft.topology.records import Topology
from redraft.topology.state import Remove, SetLocality, apply, topology_group_placement
from tests.node.balancer.simulated_cluster import SimulatedCluster, rotated, scattered, spread_of, topology_of

ONLY_OTHER_RULES = Thresholds(switched_off=frozenset({DecisionKind.LOCALITIES}))
APART = [(1, 3, 5), (3, 5, 2), (5, 1, 3), (6, 1, 3), (1, 6, 3)]
"""For zones aabbcc.  Node 4 has the fewest replicas, and is the wrong choice for any but those of node 3."""


def in_zones(zones: str, placements: list[tuple[int, ...]]) -> Topology:
    """A node for each letter; zones a to c are in region eu."""
    topology = topology_of(len(zones), placements)
    for node, zone in enumerate(zones, start=1):
        locality = f"region={'eu' if zone <= 'c' else 'us'},zone={zone}"
        topology, _ = apply(topology, SetLocality(node, locality), 1)
    return topology


def zones_used(topology: Topology) -> set[str]:
    return {
        "".join(sorted(topology.node(voter).locality[-1] for voter in group.voters))
        for group in topology.groups
    }


@pytest.mark.parametrize("seed", range(25))
def test_localities_end_in_the_best_placement(seed: int) -> None:
    """No other set of nodes shares fewer zones, then regions; leaders are where they should be."""
    rng = random.Random(seed)
    zones, replicas = "".join(rng.choices("abcde", k=rng.randint(5, 9))), rng.choice((3, 5))
    nodes = range(1, len(zones) + 1)
    cluster = SimulatedCluster(in_zones(zones, scattered(rng, len(zones), 8, replicas)))
    cluster.strict = False
    cluster.leader_locality = f"zone={zones[0]}" if seed % 2 else ""
    cluster.run(500)

    def shared(voters: tuple[int, ...]) -> tuple[int, int]:
        pairs = list(combinations([zones[voter - 1] for voter in voters], 2))
        return sum(a == b for a, b in pairs), sum((a <= "c") == (b <= "c") for a, b in pairs)

    least = min(map(shared, combinations(nodes, replicas)))
    assert {shared(group.voters) for group in cluster.topology.groups} == {least}
    for zone in zones:
        assert spread_of(cluster.counts(), [node for node in nodes if zones[node - 1] == zone]) <= 1
    if cluster.leader_locality:
        assert {zones[node - 1] for node in cluster.leads()} == {zones[0]}


@pytest.mark.parametrize("kind", ["restore", "drain", "replicas", "split"])
def test_other_rules_keep_replicas_apart(kind: str) -> None:
    """At every step, and without the rule that would mend their choice."""
    cluster = SimulatedCluster(in_zones("aabbcc", APART), ONLY_OTHER_RULES)
    cluster.died_ms = {5: -1e9} if kind == "restore" else {}
    cluster.draining = {5} if kind == "drain" else set()
    if kind == "split":
        cluster.thresholds = Thresholds(switched_off=frozenset(DecisionKind) - {DecisionKind.SPLIT})
        cluster.load({slot: [1e8, 0, 0] for slot in range(0, 16384, 20)})
    for _ in range(12):
        cluster.step()
        assert zones_used(cluster.topology) == {"abc"}
    assert kind in {decision.kind for decision in cluster.log}


def test_commands_keep_replicas_apart() -> None:
    """Those that leave the choice of nodes to the state machine."""
    topology = in_zones("aabbcc", [(1, 3, 5), (2, 3, 6), (1, 3, 6), (2, 3, 5)])
    topology = replace(topology, next_group_id=5)
    for command in (Remove(5), CreateGroup(), SplitGroup(1), CreateGroup()):
        topology, answer = apply(topology, command, topology.epoch + 1)
        assert isinstance(answer, int)
        assert zones_used(topology) == {"abc"}


def test_replicas_return_to_a_zone_that_was_dead() -> None:
    """Also while all nodes are busy."""
    cluster = SimulatedCluster(in_zones("aabbcc", APART))
    cluster.strict, cluster.cpu = False, dict.fromkeys(range(1, 7), 0.99)
    cluster.died_ms = {5: -1e9, 6: -1e9}
    cluster.run(100)
    assert zones_used(cluster.topology) <= {"aab", "abb"}
    cluster.died_ms = {}
    cluster.run(100)
    assert zones_used(cluster.topology) == {"abc"}


@pytest.mark.parametrize(
    ("zones", "voting"), [("aaabbbccc", "abcab"), ("aabc", "abc"), ("aaaabc", "abc"), ("aaaaaa", "aaaaa")]
)
def test_topology_group_survives_a_zone(zones: str, voting: str) -> None:
    """With as many voters as that allows."""
    voters, _learners = topology_group_placement(in_zones(zones, rotated(3, 1)))
    assert "".join(zones[voter - 1] for voter in voters) == voting


def test_plan_names_mistakes_in_localities() -> None:
    """A preference that no node meets, and keys in another order."""
    topology, _ = apply(in_zones("abc", rotated(3, 3)), SetLocality(1, "zone=a,region=eu"), 2)
    cluster = SimulatedCluster(topology)
    cluster.leader_locality = "zone=x"
    unmet, keys = cluster.plan().held
    assert "zone=x" in unmet
    assert "region,zone; zone,region" in keys


def test_locality_is_normalized_or_refused() -> None:
    """Case and spaces do not make another zone."""
    assert parse_locality(" Region = EU, zone=a ") == "region=eu,zone=a"
    for text in ("eu", "zone=", "zone=a,zone=b", "zone=a=b", "zone=\x1b[0m", "zone=" + "a" * 64):
        with pytest.raises(ConfigError, match="not a locality"):
            parse_locality(text)
