"""A move that is no repair stays within maxmemory.  Each group has 30 MB, and node 4 is the target."""

import pytest
from msgspec.structs import replace

from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.facts import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.group_changes import MergeGroups
from redraft.topology.records import MigrationRecord
from tests.node.balancer.simulated_cluster import rotated, topology_of
from tests.support.server.served_cluster import ServedCluster

MB = 1e6
LIMITS = Thresholds(receives_per_node=9, sends_per_node=9)


def facts_of(placements, **target):
    topology = topology_of(4, placements)
    nodes = {node: NodeFacts(node) for node in (1, 2, 3)} | {4: NodeFacts(4, **target)}
    groups = {
        each.group_id: GroupFacts(each.group_id, each.voters[0], bytes=30 * MB) for each in topology.groups
    }
    return ClusterFacts(topology, nodes, groups)


def with_nodes(facts, field, values):
    nodes = (
        replace(node, **{field: value}) for node, value in zip(facts.topology.nodes, values, strict=True)
    )
    return replace(facts, topology=replace(facts.topology, nodes=tuple(nodes)))


@pytest.mark.parametrize("field", ["evicts_after", "free_memory"])
@pytest.mark.parametrize("kind", ["replicas", "localities", "drain"])
@pytest.mark.parametrize("moves", [0, 2])
def test_only_as_many_replicas_move_as_fit(field, kind, moves):
    facts = facts_of(rotated(4, 6, on=3), **{field: (30 * moves + 29) * MB})
    if kind == "localities":
        facts = with_nodes(facts, "stored_locality", [f"zone={each}" for each in "aabc"])
    plan = make_plan(with_nodes(facts, "draining", [kind == "drain", False, False, False]), LIMITS)
    if (kind, field) == ("drain", "evicts_after"):  # An operator can drain a node of a full cache.
        assert sum(4 in each.action.voters for each in plan.decisions) >= max(moves, 1)
        return
    assert [each.kind for each in plan.decisions if 4 in each.action.voters] == [kind] * moves
    why = {"replicas": "maxmemory", "localities": "no room", "drain": "no other node"}[kind]
    assert moves or why in plan.held[0]


def test_a_repair_may_evict_keys():
    facts = facts_of([(1, 2, 3)], evicts_after=MB)
    plan = make_plan(replace(facts, nodes={**facts.nodes, 3: NodeFacts(3, LIMITS.dead_after_ms)}), LIMITS)
    assert plan.decisions[0].action.voters == (1, 2, 4)


@pytest.mark.parametrize(
    ("free", "migrates", "fits"), [(59, False, False), (89, False, True), (89, True, False)]
)
def test_unreported_replicas_and_migrations_take_room(free, migrates, fits):
    facts = facts_of([(1, 2, 3), (2, 3, 4), (3, 1, 2)], evicts_after=free * MB)
    topology = replace(facts.topology, migrations=(MigrationRecord(1, ((0, 0),), 1, 2),) * migrates)
    headroom, (_, target, source) = (
        ClusterState(replace(facts, topology=topology), LIMITS).headroom,
        topology.groups,
    )
    assert headroom.fits(source, 1, 4) == fits
    assert headroom.reserve(source, ((16383, 16383),), target) == fits
    assert not headroom.reserve(source, ((16382, 16382),), target)


@pytest.mark.parametrize(("stored", "fits"), [(45, True), (55, False)])
def test_a_move_leaves_the_other_processes_of_the_machine_their_keys(stored, fits):
    """Node 3's share of maxmemory would fall to a half."""
    facts = with_nodes(facts_of([(1,), (3,)]), "stored_machine", "abcc")
    holder = NodeFacts(3, stored_bytes=stored * MB, free_memory=(100 - stored) * MB)
    facts = replace(facts, maxmemory=100 * MB, nodes={**facts.nodes, 3: holder})
    assert ClusterState(facts, LIMITS).headroom.fits(facts.topology.groups[0], 1, 4) == fits


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl"])
def test_a_move_to_another_zone_waits_for_room(policy):
    with ServedCluster(
        size=4, groups=1, controller=True, controller_groups_max=1, maxmemory_policy=policy
    ) as served:
        client, small = served.client(), served.fronts[4]
        for key in range(20):
            client.call("SET", key, "x" * 10_000, "EX", 999)
        small.reconfigure(small.config.changed(maxmemory=100_000))
        served.run(3000)
        for front, zone in zip(served.fronts.values(), "aabc", strict=True):
            front.reconfigure(front.config.changed(locality=f"zone={zone}"))
        served.run(5000)
        assert client.call("DBSIZE") == 20
        assert "no room" in served.client(served.cluster.leader(0)).call("REDRAFT", "STATUS")
        small.reconfigure(small.config.changed(maxmemory=300_000))
        served.run(5000)
        assert served.cluster.nodes[4].replicas[1].key_count == 20


def test_splitting_a_full_cache_evicts_nothing():
    with ServedCluster(groups=1, maxmemory=250_000, maxmemory_policy="allkeys-lru") as served:
        client = served.client()
        for key in range(20):
            client.call("SET", key, "x" * 10_000)
        client.call("REDRAFT", "SPLIT-GROUP", 1)
        served.run(3000)
        assert served.cluster.nodes[1].replicas[2].key_count
        assert client.call("DBSIZE") == 20


@pytest.mark.parametrize(("size", "merges"), [(MB / 100, True), (MB, False)])
def test_spreading_a_full_cache_merges_only_a_tiny_group(size, merges):
    facts = facts_of([(1, 2, 3)] * 5)
    ranges = [(0, 4095), (4096, 8191), (8192, 12287), (12288, 16382), (16383, 16383)]
    groups = (
        replace(each, slots=(slots,)) for each, slots in zip(facts.topology.groups, ranges, strict=True)
    )
    facts = ClusterFacts(
        replace(facts.topology, groups=tuple(groups)),
        {node: NodeFacts(node, memory_full=True, evicts_after=0) for node in facts.nodes},
        {**facts.groups, 5: GroupFacts(5, 1, bytes=size)},
        maxmemory=120 * MB,
        keeps_spread=True,
    )
    assert (MergeGroups(5, 4) in [each.action for each in make_plan(facts, LIMITS).decisions]) == merges


@pytest.mark.parametrize("is_ordered", [False, True])
def test_a_full_cache_uses_an_idle_process_only_when_told_to_spread(is_ordered):
    facts = with_nodes(facts_of([(3,), (3,)], evicts_after=29 * MB), "stored_machine", "abcc")
    facts = replace(facts, maxmemory=58 * MB, keeps_spread=is_ordered)
    assert ClusterState(facts, LIMITS).headroom.fits(facts.topology.groups[0], 3, 4) == is_ordered


def test_leaders_are_spread_over_full_caches():
    nodes = {node: NodeFacts(node, memory_full=True, evicts_after=0) for node in (1, 2, 3, 4)}
    plan = make_plan(replace(facts_of([(1, 2, 3)] * 4), nodes=nodes), LIMITS)
    assert {each.kind for each in plan.decisions} == {"leaders"}
