"""By default, the number of groups follows the machines and the load, and not the size of the data."""

from __future__ import annotations

import random
from fractions import Fraction

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from redraft.base.limits import GIB, MIB
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.remaining import Remaining, remaining
from redraft.node.balancer.repair import fits_in_parts
from redraft.node.balancer.shares import fair_shares
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.startup.initial_cluster import with_gathered_slots
from redraft.topology.group_changes import SplitGroup
from redraft.topology.records import NodeRecord
from redraft.topology.slots import SLOTS, slot_count
from redraft.topology.state import ChangeSettings, apply
from tests.node.balancer.simulated_cluster import SimulatedCluster, even, rotated, topology_of
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds

STEPS = 1500
DAY_MS = 86_400_000
TOTAL = 12 * GIB


def node_record(node: int, zone: str, machine: int = 0) -> NodeRecord:
    """A zone of "-" is none."""
    locality = UNSET if zone == "-" else ",".join(f"tier{at}={each}" for at, each in enumerate(zone))
    record = NodeRecord(node, f"{node:040x}", "10.0.0.1", 7000 + node, stored_locality=locality)
    return replace(record, stored_machine=f"{machine:040x}", stored_process=node) if machine else record


def new_cluster(zones: str = "abc", total: float = TOTAL) -> SimulatedCluster:
    """Return three nodes with default settings, and the data in their first group."""
    topology = with_gathered_slots(topology_of(3, rotated(3, 3)))
    nodes = tuple(node_record(node, zone) for node, zone in enumerate(zones, start=1))
    cluster = SimulatedCluster(replace(topology, nodes=nodes), Thresholds(groups_min=3))
    cluster.adaptive = True
    cluster.cuts_by = 0
    cluster.load(even(total))
    return cluster


def join(cluster: SimulatedCluster, zones: str, *, beside: int = 0) -> None:
    for zone in zones:
        topology = cluster.topology
        nodes = (*topology.nodes, node_record(topology.next_node_id, zone, beside))
        cluster.topology = replace(topology, nodes=nodes, next_node_id=topology.next_node_id + 1)
    cluster.joined_ms = cluster.now_ms


def settle(cluster: SimulatedCluster) -> None:
    """Run until the cluster is at rest, and check that it stays so."""
    cluster.left.clear()
    cluster.log.clear()
    cluster.bytes_moved = cluster.replica_bytes = 0.0
    for _ in range(STEPS):
        done = len(cluster.log)
        cluster.run(STEPS)
        cluster.now_ms += DAY_MS
        cluster.run(STEPS)
        if len(cluster.log) == done:
            break
    assert len(cluster.log) == done, cluster.log[-3:]
    cluster.check_slots()


def grown(zones: str, total: float = TOTAL) -> SimulatedCluster:
    cluster = new_cluster(zones[:3], total)
    join(cluster, zones[3:])
    settle(cluster)
    return cluster


def state(cluster: SimulatedCluster) -> ClusterState:
    return ClusterState(cluster.facts(), cluster.thresholds)


def main_groups(cluster: SimulatedCluster) -> int:
    return sum(slot_count(each.slots) > 1 for each in cluster.topology.groups)


def fullest(cluster: SimulatedCluster) -> float:
    """Return the most that a machine holds, as a multiple of its share."""
    known = state(cluster)
    return max(known.machine_load(node) / known.share(node) for node in known.regular)


def splits(cluster: SimulatedCluster) -> int:
    return sum(isinstance(each.action, SplitGroup) for each in cluster.log)


def change_by_hand(cluster: SimulatedCluster) -> None:
    fix = ChangeSettings((("controller_layout", "fixed"),), keeps_groups=True)
    cluster.topology, cluster.adaptive = apply(cluster.topology, fix, cluster.topology.epoch + 1)[0], False


@pytest.mark.parametrize("total", [GIB, 20 * GIB])
def test_after_a_manual_change_a_large_group_is_split_only_for_new_machines(total: int) -> None:
    cluster = grown("abc", total)
    change_by_hand(cluster)
    settle(cluster)
    assert (splits(cluster), cluster.bytes_moved, main_groups(cluster)) == (0, 0, 1)
    join(cluster, "abc")
    settle(cluster)
    assert (splits(cluster), cluster.bytes_moved, fullest(cluster) < 1.1) == (1, 0, True)


def test_a_manual_change_splits_no_large_group_for_nodes_that_lead_none() -> None:
    cluster = grown("abcabc", 20 * GIB)
    change_by_hand(cluster)
    settle(cluster)
    assert (splits(cluster), cluster.bytes_moved) == (0, 0)


@pytest.mark.parametrize(
    ("zones", "replicas", "shares", "groups"),
    [
        ("- - -", 3, "1 1 1", 1),
        ("- -", 3, "1 1", 1),
        ("- - - - -", 5, "1 1 1 1 1", 1),
        ("- - - - -", 3, "3/5 3/5 3/5 3/5 3/5", 5),
        ("a b c a b c", 3, "1/2 1/2 1/2 1/2 1/2 1/2", 2),
        ("a b c a", 3, "1/2 1 1 1/2", 2),
        ("a b c d", 3, "3/4 3/4 3/4 3/4", 4),
        ("a b b b b b", 3, "1 2/5 2/5 2/5 2/5 2/5", 6),
        ("a a b b b", 3, "3/5 3/5 3/5 3/5 3/5", 5),
        ("a a a a b c d", 3, "1/4 1/4 1/4 1/4 2/3 2/3 2/3", 7),
        ("xa xb ya ya za", 3, "1/2 1/2 1/2 1/2 1", 2),
        ("a b c d " * 3, 3, "1/4 " * 12, 12),
        ("- " * 15, 3, "1/5 " * 15, 15),
    ],
)
def test_shares_follow_the_failure_domains(zones: str, replicas: int, shares: str, groups: int) -> None:
    nodes = tuple(node_record(node, zone) for node, zone in enumerate(zones.split(), start=1))
    found = fair_shares(nodes, replicas)
    assert (list(found.of_node.values()), found.groups) == (list(map(Fraction, shares.split())), groups)


@pytest.mark.parametrize("seed", seeds(1, 20))
def test_shares_add_up_to_the_replicas(seed: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    zones = [rng.choice(["-", "a", "a", "b", "ax", "ay", "cx", "d"]) for _ in range(rng.randint(1, 20))]
    replicas = rng.choice((1, 3, 5, 7))
    shares = fair_shares(tuple(node_record(node, zone) for node, zone in enumerate(zones, start=1)), replicas)
    assert sum(shares.of_node.values()) == min(replicas, len(zones))
    assert all(0 < share <= 1 for share in shares.of_node.values())


@pytest.mark.parametrize("total", [GIB, 4 * GIB, 2048 * GIB])
@pytest.mark.parametrize("processes", [1, 3])
def test_data_stays_in_one_group_while_every_machine_holds_all_of_it(total: float, processes: int) -> None:
    """Busy nodes are no reason either."""
    cluster = new_cluster(total=total)
    for machine, zone in enumerate("abc", start=1):
        join(cluster, zone * (processes - 1), beside=machine)
    cluster.cpu, cluster.traffic = {1: 0.95}, Traffic(90_000) if processes == 1 else None
    settle(cluster)
    assert not cluster.log


@pytest.mark.parametrize(
    ("zones", "groups"),
    [("abcabc", 2), ("------", 2), ("abca", 2), ("abcab", 2), ("----", 4), ("-----", 5), ("abcabcabc", 3)],
)
def test_new_machines_get_their_shares_in_the_fewest_groups(zones: str, groups: int) -> None:
    """Only what they end up with is copied, and no key migrates."""
    cluster = grown(zones)
    assert 1 < main_groups(cluster) <= groups
    assert fullest(cluster) < 1.1
    assert cluster.replica_bytes == pytest.approx(sum(list(cluster.stored().values())[3:]), rel=0.01)
    assert not cluster.bytes_moved
    assert remaining(state(cluster)) == Remaining()


def test_split_waits_for_nodes_that_join_together() -> None:
    cluster = new_cluster("---")
    for _ in range(3):
        join(cluster, "-")
        for _ in range(5):
            assert not cluster.step().decisions
    assert "more nodes" in cluster.plan().held[0]
    settle(cluster)
    assert (main_groups(cluster), cluster.bytes_moved) == (2, 0)


@pytest.mark.parametrize("zones", ["abcabc", "------"])
def test_six_nodes_have_two_groups_even_if_they_came_one_by_one(zones: str) -> None:
    cluster = new_cluster(zones[:3])
    cluster.strict = False
    for zone in zones[3:]:
        join(cluster, zone)
        settle(cluster)
    assert main_groups(cluster) == 2
    assert fullest(cluster) <= 1.13


def test_cluster_grows_to_six_loses_one_and_shrinks_to_one_group() -> None:
    """The merge copies half of the data once, and cluster clients keep their three primaries."""
    cluster = grown("abcabc")
    cluster.died_ms[5] = cluster.now_ms - cluster.thresholds.dead_after_ms
    settle(cluster)
    assert (splits(cluster), cluster.replica_bytes) == (0, pytest.approx(TOTAL / 2, rel=0.05))
    cluster.draining = {4, 6}
    settle(cluster)
    assert main_groups(cluster) == 1
    assert cluster.bytes_moved == pytest.approx(TOTAL / 2, rel=0.05)
    assert set(cluster.leads()) == {1, 2, 3}


def split_by_size(zones: str, total: float = TOTAL) -> SimulatedCluster:
    """Return a cluster as an earlier release has left it."""
    cluster = new_cluster(zones[:3], total)
    cluster.by_size = True
    join(cluster, zones[3:])
    settle(cluster)
    assert main_groups(cluster) >= 10
    cluster.by_size = False
    return cluster


@pytest.mark.parametrize(("zones", "groups"), [("abc", 1), ("abcabc", 2), ("-----", 5)])
def test_groups_of_an_earlier_release_are_merged(zones: str, groups: int) -> None:
    """Also while the nodes are busy, which those groups may have caused."""
    cluster = split_by_size(zones)
    left = remaining(state(cluster))
    assert left.merges == main_groups(cluster) - groups
    cluster.cpu, cluster.strict = dict.fromkeys(range(1, len(zones) + 1), 0.9), False
    settle(cluster)
    assert main_groups(cluster) == groups
    assert cluster.bytes_moved == pytest.approx(left.merge_bytes, rel=0.01)
    cluster.cpu = {}
    settle(cluster)
    assert main_groups(cluster) == groups
    assert fullest(cluster) <= 1.25


@pytest.mark.parametrize(
    "facts",
    [{"splits_by_size": True}, {"may_gather": False}, {"members_ms": 0}],
    ids=["btree or a set size", "fixed layout", "new members"],
)
def test_groups_are_not_merged_against_other_rules(facts: dict[str, object]) -> None:
    cluster = split_by_size("abc")
    assert cluster.plan().decisions[0].kind is DecisionKind.MERGE
    plan = make_plan(replace(cluster.facts(), **facts), cluster.thresholds)
    assert DecisionKind.MERGE not in {each.kind for each in plan.decisions}


def test_nodes_that_have_not_reported_keep_their_shares() -> None:
    cluster = grown("abcabc")
    facts = cluster.facts()
    facts = replace(facts, nodes={node: facts.nodes[node] for node in (1, 2, 3)})
    assert not make_plan(facts, cluster.thresholds).decisions
    assert remaining(ClusterState(facts, cluster.thresholds)) == Remaining()


def test_merge_takes_steps_that_fit_on_the_disks() -> None:
    """A tenth of the data is free.  With nothing free, the plan says why it waits."""
    cluster = grown("abcabc")
    cluster.draining = {4, 5, 6}
    cluster.thresholds = Thresholds(groups_min=3, switched_off=frozenset({DecisionKind.MERGE}))
    settle(cluster)
    cluster.thresholds, cluster.disks = Thresholds(groups_min=3), dict.fromkeys(range(1, 7), 1.05 * TOTAL)
    assert not cluster.plan().decisions
    assert any("too little memory or disk space" in each for each in cluster.plan().held)
    cluster.disks = dict.fromkeys(range(1, 7), 1.1 * TOTAL)
    settle(cluster)
    assert main_groups(cluster) == 1


@pytest.mark.parametrize("how", ["dead", "drained"])
@pytest.mark.parametrize(("room", "count"), [(0.6, 1), (0.8, 0)])
def test_repair_splits_only_a_group_that_fits_on_no_node(how: str, room: float, count: int) -> None:
    """The parts stay in their zone, and are merged again when a new node has taken them."""
    cluster = grown("abcabcabc")
    cluster.disks = dict.fromkeys(range(1, 11), room * TOTAL)
    cluster.thresholds = Thresholds(groups_min=3, switched_off=frozenset({DecisionKind.REPLICAS}))
    assert fits_in_parts(state(cluster), [9])
    if how == "dead":
        cluster.died_ms[9] = cluster.now_ms - cluster.thresholds.dead_after_ms
    else:
        cluster.draining = {9}
    settle(cluster)
    assert splits(cluster) == count
    assert cluster.stored()[3] + cluster.stored()[6] == pytest.approx(TOTAL, rel=0.01)
    cluster.thresholds, cluster.strict = Thresholds(groups_min=3), False
    join(cluster, "c")
    settle(cluster)
    assert main_groups(cluster) == 3


def test_node_is_not_removed_if_its_zone_lacks_the_room() -> None:
    cluster = grown("abcabcabc")
    cluster.disks = dict.fromkeys(range(1, 10), 0.5 * TOTAL)
    assert not fits_in_parts(state(cluster), [9])


def test_removal_is_refused_if_one_slot_fits_nowhere() -> None:
    cluster = new_cluster("---", 0)
    cluster.load({100: [TOTAL, 0.0, 1.0]})
    join(cluster, "--")
    cluster.disks = dict.fromkeys(range(1, 6), 0.8 * TOTAL)
    assert not fits_in_parts(state(cluster), [3])


@pytest.mark.parametrize("how", ["dead", "drained"])
def test_other_data_makes_room_for_a_repair(how: str) -> None:
    """Five nodes can hold the data, but the three that lack the lost replica's group can't hold all of it."""
    cluster = grown("------")
    cluster.disks, cluster.strict = dict.fromkeys(range(1, 7), 0.7 * TOTAL), False
    assert fits_in_parts(state(cluster), [6])
    if how == "dead":
        cluster.died_ms[6] = cluster.now_ms - cluster.thresholds.dead_after_ms
    else:
        cluster.draining = {6}
    settle(cluster)
    assert not cluster.counts()[6]


def test_groups_are_not_merged_at_once_for_a_node_that_is_only_drained() -> None:
    cluster = grown("----")
    cluster.draining, cluster.joined_ms, cluster.strict = {4}, cluster.now_ms, False
    assert DecisionKind.MERGE not in {each.kind for _ in range(300) for each in cluster.step().decisions}
    assert "unless node 4 is removed" in cluster.plan().held[0]


def test_empty_disk_that_just_holds_the_data_takes_a_whole_replica() -> None:
    cluster = new_cluster()
    cluster.died_ms[3] = -cluster.thresholds.dead_after_ms
    join(cluster, "c")
    cluster.disks = dict.fromkeys(range(1, 5), 1.15 * TOTAL)
    settle(cluster)
    assert (main_groups(cluster), cluster.stored()[4]) == (1, cluster.stored()[1])


def test_new_zone_of_small_nodes_shares_a_replica() -> None:
    cluster = new_cluster("aab")
    join(cluster, "cc")
    cluster.disks = dict.fromkeys((1, 2, 3), 2.0 * TOTAL) | dict.fromkeys((4, 5), 0.7 * TOTAL)
    cluster.strict = False
    settle(cluster)
    assert cluster.stored()[4] + cluster.stored()[5] == pytest.approx(TOTAL, rel=0.01)


def test_small_disk_gets_a_part_and_gives_some_back_when_it_fills_up() -> None:
    cluster = new_cluster()
    join(cluster, "abc")
    cluster.disks = dict.fromkeys(range(1, 6), 3.0 * TOTAL) | {6: 0.3 * TOTAL}
    settle(cluster)
    had = cluster.stored()[6]
    assert 0.15 * TOTAL < had < 0.28 * TOTAL
    cluster.disks[6], cluster.strict = had * 1.02, False
    settle(cluster)
    assert 0 < cluster.stored()[6] < 0.95 * had


def test_machines_share_the_data_before_it_reaches_maxmemory() -> None:
    cluster = new_cluster(total=0)
    cluster.maxmemory, cluster.strict = 100 * MIB, False
    join(cluster, "abc")
    settle(cluster)
    cluster.load(even(170 * MIB))
    assert main_groups(cluster) == 2
    assert max(cluster.stored().values()) < 90 * MIB


@pytest.mark.parametrize("huge", [0, 8000, SLOTS - 1])
def test_one_huge_slot_causes_no_endless_splits(huge: int) -> None:
    cluster = new_cluster(total=GIB)
    cluster.load(cluster.slot_load | {huge: [20.0 * GIB, 0.0, 1.0]})
    join(cluster, "---")
    cluster.strict = False
    settle(cluster)
    assert main_groups(cluster) <= 2


def test_saturated_leader_is_split_for_cluster_clients_and_merged_when_they_have_left() -> None:
    cluster = new_cluster()
    cluster.traffic = Traffic(9000, cluster=9000)
    for _ in range(20):
        led = max(cluster.topology.groups, key=lambda each: slot_count(each.slots)).voters[0]
        cluster.cpu = {1: 0.8, 2: 0.8, 3: 0.8, led: 0.95}
        cluster.step()
    sizes = {each.voters[0]: cluster.loads[each.group_id][0] for each in state(cluster).main_groups}
    assert sizes == pytest.approx(dict.fromkeys((1, 2, 3), TOTAL / 3), rel=0.05)
    cluster.cpu, cluster.traffic = {}, None
    settle(cluster)
    assert main_groups(cluster) == 3
    cluster.traffic, cluster.now_ms = Traffic(100), cluster.now_ms + DAY_MS
    assert [each.kind for _ in range(600) for each in cluster.step().decisions] == [DecisionKind.GATHER]
    assert "in case the load changes" in cluster.plan().held[0]
    settle(cluster)
    assert main_groups(cluster) == 1


@pytest.mark.parametrize(("cpu", "count"), [(0.2, 0), (0.9, 1)])
def test_plain_clients_get_a_split_only_from_a_leader_that_uses_its_core(cpu: float, count: int) -> None:
    """The leader's event loop is busy in both cases, but in the first it mostly waits for a core."""
    cluster = grown("abcabc")
    cluster.topology, cluster.traffic = replace(cluster.topology, stored_gathering=UNSET), Traffic(9000)
    facts, leader = cluster.facts(), state(cluster).main_groups[0].voters[0]
    nodes = {**facts.nodes, leader: replace(facts.nodes[leader], cpu=cpu, recent_cpu=0.9)}
    plan = make_plan(replace(facts, nodes=nodes), cluster.thresholds)
    assert sum(isinstance(each.action, SplitGroup) for each in plan.decisions) == count


def test_machines_with_several_processes_get_equal_shares() -> None:
    """A machine counts once, and its groups go to different processes."""
    cluster = new_cluster("---")
    join(cluster, "-")
    for machine in (1, 1, 2, 4):
        join(cluster, "-", beside=machine)
    settle(cluster)
    assert fullest(cluster) < 1.1
    assert all(cluster.stored()[node] for node in range(1, 9))


@checks(cluster_rules.SPLITS_AND_MERGES_CONVERGE)
@pytest.mark.parametrize("seed", seeds(3, 60))
def test_changing_cluster_comes_to_rest_with_about_a_group_per_machine(seed: int) -> None:
    """Machines in any zones, with any disks and processes, join, die and are drained, and the data changes.

    Once at rest, sizes that are reported 3 % wrong change little, and nothing back and forth.
    """
    print(f"seed {seed}")
    rng = random.Random(seed)
    zones = rng.choice(["-", "abc", "abc", "abcd", "ab"])
    cluster, is_uneven = new_cluster((zones * 3)[:3]), rng.random() < 0.5
    cluster.strict = False
    cluster.disks = dict.fromkeys((1, 2, 3), 4.0 * TOTAL)
    for _ in range(6):
        known, event = state(cluster), rng.random()
        others = [node for node in known.regular if node > 3]
        if event < 0.5 or not others:
            for _ in range(rng.choice((1, 1, 2, 3, 6))):
                machine, zone = cluster.topology.next_node_id, rng.choice(zones)
                join(cluster, zone)
                cluster.disks[machine] = TOTAL * (rng.uniform(0.1, 1.0) if is_uneven else 4)
        elif event < 0.65:
            cluster.died_ms[rng.choice(others)] = cluster.now_ms - cluster.thresholds.dead_after_ms
        elif event < 0.85:
            cluster.draining.update(rng.sample(others, min(len(others), rng.randint(1, 3))))
        else:
            skew = rng.uniform(0, 0.9)
            loads = cluster.slot_load.items()
            cluster.load({slot: [each * (1 - skew * slot / SLOTS) for each in load] for slot, load in loads})
        settle(cluster)
        known = state(cluster)
        assert not any(cluster.counts()[node] for node in (*known.dead, *known.draining))
        assert main_groups(cluster) <= len(known.regular) + is_uneven * 2
        assert is_uneven or fullest(cluster) < 1.4
    cluster.noise, cluster.noise_share = random.Random(seed), 0.03
    cluster.strict = True
    cluster.left.clear()
    cluster.log.clear()
    for _ in range(100):
        cluster.step()
    assert sum(each.kind is not DecisionKind.LEADERS for each in cluster.log) <= 5


@pytest.mark.slow
def test_hundred_machines_end_with_a_group_each() -> None:
    """An earlier release has left ten replicas on each."""
    cluster = SimulatedCluster(topology_of(100, rotated(100, 333)), Thresholds(groups_min=3))
    cluster.adaptive = True
    cluster.strict = False
    cluster.load({slot: [GIB / 10, 0.0, 1000.0] for slot in range(SLOTS)})
    settle(cluster)
    assert main_groups(cluster) == 100
    assert fullest(cluster) < 1.25
    assert cluster.bytes_moved < 0.8 * SLOTS * GIB / 10
