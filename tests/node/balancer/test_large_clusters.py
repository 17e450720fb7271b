"""Large clusters that split by size: replicas move several at a time and by bytes, and no slot migrates."""

from __future__ import annotations

import random

import msgspec
import pytest
from msgspec.structs import replace

from redraft.base.limits import GIB, MIB
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.data_balance import share_data
from redraft.node.balancer.load_reports import GroupReport, NodeReport, decode_report
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.remaining import Remaining, remaining
from redraft.node.balancer.slot_choice import cuts_of, nearest_cut
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.startup.initial_cluster import with_gathered_slots
from redraft.topology.records import MigrationRecord
from redraft.topology.slots import SLOTS
from tests.node.balancer.simulated_cluster import (
    STRIDE,
    SimulatedCluster,
    even,
    fewest_replica_moves,
    rotated,
    topology_of,
)
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds


def large(nodes: int, total: float, *, on: int = 3, groups: int = 3, **limits: int) -> SimulatedCluster:
    """Return a cluster with the btree engine, whose data is on its first nodes."""
    thresholds = Thresholds(groups_min=groups, **limits)  # type: ignore[arg-type]
    cluster = SimulatedCluster(topology_of(nodes, rotated(nodes, groups, min(3, on), on=on)), thresholds)
    cluster.adaptive = cluster.by_size = True
    cluster.load(even(total))
    return cluster


def unevenness(cluster: SimulatedCluster, nodes: range) -> float:
    stored = [cluster.stored()[node] for node in nodes]
    return max(stored) / min(stored)


def kinds(cluster: SimulatedCluster) -> list[DecisionKind]:
    return [decision.kind for decision in cluster.log]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "total", "groups"),
    [
        (3, GIB, 3),
        (3, 2 * GIB, 6),
        (3, 5 * GIB, 12),
        (3, 90 * GIB, 12),
        (3, 1024 * GIB, 192),
        (1, 5 * GIB, 12),
    ],
)
def test_number_of_groups_follows_the_data(nodes: int, total: float, groups: int) -> None:
    """Also on one node, and while the nodes are busy."""
    cluster = large(nodes, total, on=nodes)
    cluster.cpu = dict.fromkeys(range(1, nodes + 1), 1.0)
    cluster.run(200)
    cluster.check_slots()
    assert len(cluster.topology.groups) == groups
    assert not cluster.bytes_moved


def test_fixed_layout_is_split_only_at_the_largest_size() -> None:
    """And a chosen number of groups is kept; the plan says that they are too large."""
    cluster = large(3, 30 * GIB)
    cluster.adaptive = False
    cluster.run(100)
    assert len(cluster.topology.groups) == 6
    chosen = large(3, 30 * GIB, groups_max=3)
    chosen.adaptive = False
    chosen.run(100)
    assert not chosen.log
    assert any("is too large" in each and "controller-groups-max" in each for each in chosen.plan().held)


@checks(cluster_rules.CONCURRENT_SENDS_LIMITED)
@pytest.mark.parametrize("total", [5 * GIB, 200 * GIB])
def test_three_nodes_grow_to_five_lose_one_and_shrink_to_three(total: float) -> None:
    """Each time evenly, with several replicas on their way at once, and no more moves than needed."""
    cluster = large(5, total)
    cluster.thresholds = Thresholds(switched_off=frozenset({DecisionKind.REPLICAS}))
    cluster.run(200)
    cluster.thresholds = Thresholds()
    for step, nodes in (("grow", range(1, 6)), ("lose", range(1, 5)), ("shrink", range(1, 4))):
        cluster.left.clear()
        cluster.replica_moves = cluster.moving_max = 0
        if step == "lose":
            cluster.died_ms[5] = cluster.now_ms - cluster.thresholds.dead_after_ms
        cluster.draining = {4} if step == "shrink" else set()
        bound = fewest_replica_moves(cluster.topology, list(nodes))
        left = remaining(ClusterState(cluster.facts(), cluster.thresholds))
        assert abs(left.moves - bound) <= 1, "each machine's excess is rounded"
        assert left.bytes == pytest.approx(bound * total / len(cluster.topology.groups), rel=0.05)
        cluster.run(300)
        assert cluster.replica_moves <= bound + 1, "the bound counts replicas, which differ in size"
        assert cluster.moving_max >= 4
        assert unevenness(cluster, nodes) < 1.2
        assert remaining(ClusterState(cluster.facts(), cluster.thresholds)) == Remaining()
    assert not cluster.bytes_moved


def test_splits_under_way_postpone_others() -> None:
    """They may be migrations of gigabytes."""
    cluster = large(30, 600 * GIB, on=30, groups=30)
    assert len(cluster.plan().decisions) == cluster.thresholds.splits_at_once
    cluster.migrations[1] = (MigrationRecord(1, ((0, 9),), 1, 2), 0.0)
    assert len(cluster.plan().decisions) == cluster.thresholds.splits_at_once - 1


def test_node_divides_one_group_at_a_time() -> None:
    """The slots of a second one would stay frozen until the first is done."""
    cluster = large(3, 200 * GIB, groups=12)
    assert len(cluster.plan().decisions) == 1
    cluster.migrations[1] = (MigrationRecord(1, ((0, 9),), 1, 2, stored_in_place=True), 0.0)
    assert not cluster.plan().decisions


def test_many_nodes_repair_a_loss_together() -> None:
    """More nodes than one could send to at a time have a replica on its way."""
    cluster = SimulatedCluster(topology_of(20, rotated(20, 200)))
    cluster.died_ms[7] = -cluster.thresholds.dead_after_ms
    assert len(cluster.step().decisions) >= 6
    cluster.run(100)
    assert 7 not in cluster.counts()


@pytest.mark.parametrize("seed", seeds(1, 4))
def test_skewed_data_is_balanced_by_bytes_without_migrations(seed: int) -> None:
    """No replica moves back."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    nodes = rng.randint(4, 9)
    cluster = large(nodes, 0)
    skew = {slot: (1 + 20 * (slot / SLOTS) ** 4) for slot in range(0, SLOTS, STRIDE)}
    cluster.load({slot: [each * skew[slot] for each in load] for slot, load in even(10 * GIB, seed).items()})
    cluster.run(600)
    assert unevenness(cluster, range(1, nodes + 1)) < 1.25
    assert DecisionKind.SLOTS not in kinds(cluster)


def test_no_replica_moves_for_balance_while_a_size_is_unknown() -> None:
    """A busy leader's report can be missing for a moment, and a move on a guess would have to be undone."""
    cluster = large(5, 4 * GIB, groups=12)
    facts = cluster.facts()
    assert share_data(ClusterState(facts, cluster.thresholds)).decisions
    facts = replace(facts, groups={group: each for group, each in facts.groups.items() if group != 1})
    result = share_data(ClusterState(facts, cluster.thresholds))
    assert not result.decisions
    assert result.held == ["balancing waits for group 1 to report its size."]


def test_leaderless_group_holds_up_no_others() -> None:
    """Replicas and leaders are balanced around it, even if it was in the middle of a move."""
    cluster = large(5, 4 * GIB, groups=12)
    facts = cluster.facts()
    first, *others = facts.topology.groups
    facts = replace(
        facts,
        groups={**facts.groups, 1: replace(facts.groups[1], leader=0, configuration=())},
        topology=replace(facts.topology, groups=(replace(first, placed=first.placed + 1), *others)),
    )
    state = ClusterState(facts, cluster.thresholds)
    assert (state.changes, state.is_changing) == (1, False)
    assert share_data(state).decisions
    assert state.is_changing
    assert state.by_id[1].voters == first.voters


def test_group_is_split_at_the_median_of_its_data() -> None:
    """All of it is in an eighth of the slots, and one split is enough."""
    cluster = large(3, 0, groups=1)
    cluster.cuts_by = 2
    cluster.load({slot: load for slot, load in even(6 * GIB).items() if slot < SLOTS // 8})
    cluster.step()
    assert [load[0] for load in cluster.loads.values()] == pytest.approx([384 * MIB] * 2, rel=0.05)


@checks(cluster_rules.SPLITS_AND_MERGES_CONVERGE)
@pytest.mark.parametrize("keys", [1, 10_000_000], ids=["one key", "many keys"])
def test_one_huge_slot_does_not_cause_endless_splits(keys: int) -> None:
    """If its keys don't show where it is, splits close in on it, and merges remove the empty halves."""
    cluster = large(3, 30 * MIB)
    cluster.cuts_by = 2
    cluster.load(cluster.slot_load | {4000: [20.0 * GIB, 0.0, keys]})
    cluster.run(300)
    cluster.check_slots()
    assert kinds(cluster).count(DecisionKind.SPLIT) <= (14 if keys == 1 else 0)
    assert len(cluster.topology.groups) <= (5 if keys == 1 else 3), "the first ones, and a primary's last"
    assert any("in one slot" in each for each in cluster.plan().held)


def test_emptied_groups_are_merged_down_to_the_first_number() -> None:
    """Not if operators lay out the groups."""
    cluster = large(3, 5 * GIB)
    cluster.run(100)
    cluster.load(even(10 * MIB))
    cluster.adaptive = False
    cluster.run(100)
    assert len(cluster.topology.groups) == 12
    cluster.adaptive = True
    cluster.run(300)
    cluster.check_slots()
    assert len(cluster.topology.groups) == 3


def gathered(nodes: int, total: float) -> SimulatedCluster:
    cluster = large(nodes, 0)
    cluster.topology = with_gathered_slots(cluster.topology)
    cluster.load(even(total))
    return cluster


def test_gathered_slots_that_outgrow_their_group_are_split_not_migrated() -> None:
    """The first groups remain, and each node becomes the primary of some data."""
    cluster = gathered(3, 1.2 * GIB)
    cluster.run(100)
    sizes = [load[0] / GIB for load in cluster.loads.values()]
    assert sizes == pytest.approx([0.3, 0, 0, 0.3, 0.3, 0.3], rel=0.05)
    assert {each.voters[0] for each in cluster.topology.groups if cluster.loads[each.group_id][0]} == {
        1,
        2,
        3,
    }
    assert not cluster.bytes_moved


@pytest.mark.parametrize("first", [0, 55])
def test_added_nodes_take_data_before_maxmemory_is_reached(first: int) -> None:
    """Six nodes hold more than one could, and no slot with data migrates."""
    cluster = gathered(6, 0)
    cluster.by_size, cluster.maxmemory, cluster.strict = False, 100 * MIB, False
    for megabytes in range(first, 170, 15):
        cluster.load(even(megabytes * MIB))
        cluster.run(100)
        assert max(cluster.stored().values()) < cluster.maxmemory
    assert not cluster.bytes_moved


def test_small_disk_gets_only_what_fits() -> None:
    """When it fills up all the same, it gives replicas away."""
    cluster = large(5, 20 * GIB)
    cluster.disks = dict.fromkeys(range(1, 5), 100.0 * GIB) | {5: 6.0 * GIB}
    cluster.run(300)
    had = cluster.stored()[5]
    assert 3 * GIB < had < 5.5 * GIB
    assert unevenness(cluster, range(1, 5)) < 1.2
    cluster.disks[5] = had * 1.01
    cluster.strict = False
    cluster.run(300)
    assert 0 < cluster.stored()[5] < had


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [([1, 1, 1, 1], (2, 0.5)), ([0, 0, 1, 1], (3, 0.5)), ([8, 1, 1, 0], (1, 0.2)), ([1, 1, 0, 8], (2, 0.8)),
     ([0, 0, 0, 0], (0, 0.0)), ([5], (0, 0.0))],
)  # fmt: skip
def test_median_divides_as_evenly_as_slots_allow(sizes: list[int], expected: tuple[int, float]) -> None:
    """Both halves have a slot."""
    assert nearest_cut(cuts_of(range(len(sizes)), sizes), 0.5) == pytest.approx(expected)


def test_first_reports_of_a_new_node_of_release_0_9_are_understood() -> None:
    """They end before the traffic."""
    short = msgspec.msgpack.encode((0.5, False, [(1, 2, 3, 4, 5.0, 6.0, (1, 2))]))
    assert decode_report(short) == NodeReport(0.5, False, (GroupReport(1, 2, 3, 4, 5.0, 6.0, (1, 2)),))
