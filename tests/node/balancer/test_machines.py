"""Machines with several processes: one replica on each at most, and equal shares when the load needs them."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace

import msgspec
import pytest

from redraft.base.limits import GIB, MIB
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.startup.initial_cluster import with_gathered_slots
from redraft.topology.group_changes import CreateGroup, SplitGroup
from redraft.topology.machines import by_machine, machine_of, processes_of
from redraft.topology.records import Topology, decode_topology, encode_topology
from redraft.topology.slots import SLOTS, slot_count
from redraft.topology.state import (
    Command,
    Drain,
    Forget,
    Place,
    Refused,
    Remove,
    SetLocality,
    apply,
    topology_group_placement,
)
from tests.node.balancer.simulated_cluster import SimulatedCluster
from tests.rules import checks, cluster_rules
from tests.support.topologies import join, new_topology


def after(topology: Topology, command: Command) -> Topology:
    topology, answer = apply(topology, command, topology.epoch + 1)
    assert not isinstance(answer, Refused), answer
    return topology


def with_process(topology: Topology, beside: int) -> Topology:
    machine, process = machine_of(topology, beside), len(processes_of(topology, beside))
    command = msgspec.structs.replace(join(topology.next_node_id), machine=machine, process=process)
    return after(topology, command)


def machines(*processes: int) -> Topology:
    """Return a new cluster; the processes 0 are nodes 1, 2, ..."""
    topology = with_gathered_slots(new_topology(len(processes)))
    for first, count in enumerate(processes, start=1):
        for _ in range(count - 1):
            topology = with_process(topology, first)
    return topology


def cluster_of(*processes: int) -> SimulatedCluster:
    cluster = SimulatedCluster(machines(*processes), Thresholds(groups_min=3))
    cluster.adaptive = True
    cluster.strict = False
    cluster.weigh()
    return cluster


def check_apart(topology: Topology) -> None:
    staying = by_machine(node for node in topology.nodes if not node.leaving)
    for group in topology.groups:
        assert len({machine_of(topology, voter) for voter in group.voters}) == len(group.voters)
        assert len(group.voters) == min(topology.replication_factor, len(staying))
    voters = topology_group_placement(topology)[0]
    assert len({machine_of(topology, voter) for voter in voters}) == len(voters) == min(5, len(staying))


def check_equal_shares(cluster: SimulatedCluster) -> None:
    led = Counter[int]()
    for group in cluster.topology.groups:
        led[group.voters[0]] += slot_count(group.slots)
    assert len(led) == len(cluster.topology.nodes)
    assert max(led.values()) <= 1.07 * SLOTS / len(led)
    for processes in by_machine(cluster.topology.nodes).values():
        counts = [cluster.counts()[node.node_id] for node in processes]
        assert max(counts) - min(counts) <= 1
    cluster.check_slots()
    check_apart(cluster.topology)


def test_record_names_a_machine_only_if_it_is_another_nodes() -> None:
    """So a cluster without such machines has the bytes that older releases know."""
    assert b"machine" not in encode_topology(after(new_topology(), join(4)))
    topology = decode_topology(encode_topology(machines(2, 1)))
    assert [(node.node_id, node.process) for node in processes_of(topology, 3)] == [(1, 0), (3, 1)]
    assert machine_of(topology, 3) == topology.nodes[0].hex_id != machine_of(topology, 2)
    assert processes_of(topology, 9) == []


def test_process_has_the_locality_of_its_machine_at_once() -> None:
    topology = with_process(after(new_topology(), SetLocality(2, "zone=b")), 2)
    assert topology.nodes[-1].locality == "zone=b"


@checks(cluster_rules.ONE_VOTER_PER_MACHINE)
@pytest.mark.parametrize("seed", range(20))
def test_commands_never_put_two_replicas_on_a_machine(seed: int) -> None:
    rng, topology = random.Random(seed), new_topology(1)
    for _ in range(40):
        staying = [node.node_id for node in topology.nodes if not node.leaving]
        node = rng.choice(staying)
        command = rng.choice(
            [
                join(topology.next_node_id),
                Remove(node, avoid=tuple(rng.sample(staying, rng.randrange(len(staying))))),
                Remove(node, together=tuple(each.node_id for each in processes_of(topology, node))),
                CreateGroup(),
                SplitGroup(rng.choice(topology.groups).group_id),
                Place(1, tuple(rng.sample(staying, len(topology.groups[0].voters))), replacing=True),
            ]
        )
        topology = apply(topology, command, topology.epoch + 1)[0]
        check_apart(topology)
        if rng.random() < 0.5:
            topology = with_process(
                topology, rng.choice([n.node_id for n in topology.nodes if not n.leaving])
            )
            check_apart(topology)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (Place(1, (1, 3)), "Nodes 1 and 3 are processes of one machine"),
        (CreateGroup((3, 2, 1)), "Nodes 3 and 1 are processes of one machine"),
        (Remove(1, together=(2, 3)), "Nodes 1, 2, 3 are the last ones"),
        (Drain(1, draining=True, together=(9,)), "There is no node 9"),
    ],
)
def test_command_against_machines_is_refused(command: Command, reason: str) -> None:
    answer = apply(machines(2, 1), command, 9)[1]
    assert isinstance(answer, Refused)
    assert reason in answer.reason


@pytest.mark.parametrize("staying", [1, 2, 3, 4])
def test_machines_that_are_removed_together_get_nothing_from_each_other(staying: int) -> None:
    before = machines(1, 1, 1, 1, 1, 2)
    for _ in range(8):
        before = after(before, CreateGroup())
    first, *others = (node.node_id for node in before.nodes[staying:])
    topology = after(before, Remove(first, together=tuple(others)))
    assert {voter for group in topology.groups for voter in group.voters} == set(range(1, staying + 1))
    check_apart(topology)


def test_last_machine_is_not_removed() -> None:
    answer = apply(machines(2), Remove(1, together=(2,)), 9)[1]
    assert answer == Refused("Nodes 1, 2 are the last ones: a cluster needs at least one node.")


@pytest.mark.slow
@pytest.mark.parametrize(
    "processes", [(2,), (3,), (4,), (7,), (16,), (2, 2), (4, 4, 4), (4, 1, 2), (2, 3, 2, 2)]
)
@pytest.mark.parametrize("cpu", [0.1, 1.0])
def test_processes_get_one_slot_each_until_the_leader_is_saturated(
    processes: tuple[int, ...], cpu: float
) -> None:
    """All are primaries before the slots are spread, even if clients keep them busy from the start."""
    cluster, nodes = cluster_of(*processes), range(1, sum(processes) + 1)
    cluster.cpu, cluster.traffic = dict.fromkeys(nodes, cpu), Traffic(9000)
    cluster.run(100)
    assert [slot_count(each.slots) for each in cluster.topology.groups[1:]] == [1] * max(2, len(nodes) - 1)
    assert set(cluster.leads()) == set(nodes)
    cluster.cpu, cluster.traffic = dict.fromkeys(nodes, 1.0), Traffic(9000, cluster=9000)
    cluster.run(100)
    assert not cluster.topology.gathering.home
    cluster.cpu = {}
    cluster.run(100)
    check_equal_shares(cluster)


@pytest.mark.parametrize(("processes", "spreads"), [(2, False), (4, True)])
def test_plain_clients_spread_the_slots_only_if_the_leader_works_for_idle_processes(
    processes: int, spreads: bool
) -> None:
    cluster = cluster_of(processes)
    cluster.run(100)
    cluster.cpu, cluster.traffic = {1: 0.9}, Traffic(9000)
    for _ in range(10):
        cluster.step()
    assert (not cluster.topology.gathering.home) == spreads


def test_primaries_follow_the_number_of_processes() -> None:
    cluster = cluster_of(4, 4, 4)
    cluster.run(100)
    before = cluster.topology.groups
    cluster.topology = after(cluster.topology, Remove(11, together=(12,)))
    for old, new in zip(before, cluster.topology.groups, strict=True):
        assert set(new.voters) - set(old.voters) <= {3, 10}
    cluster.run(100)
    cluster.topology = after(after(cluster.topology, Forget(11)), Forget(12))
    cluster.run(100)
    assert list(cluster.leads().values()) == [1] * 10
    for _ in range(4):
        cluster.topology = with_process(cluster.topology, 3)
    cluster.run(100)
    assert list(cluster.leads().values()) == [1] * 14


def test_processes_get_no_groups_against_the_operator() -> None:
    cluster = cluster_of(4)
    facts, limits = cluster.facts(), cluster.thresholds
    for plan in (
        make_plan(msgspec.structs.replace(facts, may_gather=False), limits),
        make_plan(facts, replace(limits, groups_max=3)),
    ):
        assert {decision.kind for decision in plan.decisions} == {DecisionKind.REPLICAS}


@pytest.mark.parametrize(("megabytes", "fits"), [(30, True), (60, False)])
def test_process_can_take_more_than_an_even_share_of_maxmemory(megabytes: int, fits: bool) -> None:
    """Its machine must have the room."""
    cluster = cluster_of(10)
    cluster.maxmemory = 100 * MIB
    cluster.load({0: [megabytes * MIB, 0.0, 100.0]})
    facts = cluster.facts()
    nodes = {node: msgspec.structs.replace(each, free_memory=10 * MIB) for node, each in facts.nodes.items()}
    state = ClusterState(msgspec.structs.replace(facts, nodes=nodes), cluster.thresholds)
    assert state.has_space(2, state.by_id[1]) == fits


def test_replicas_of_a_dead_process_stay_on_its_machine_and_of_a_dead_machine_wait() -> None:
    cluster = cluster_of(2, 2, 2)
    cluster.run(100)
    cluster.died_ms[4] = -1e9
    cluster.run(100)
    assert cluster.counts()[1] == len(cluster.topology.groups)
    moves = cluster.replica_moves
    cluster.died_ms[1] = -1e9
    cluster.run(100)
    assert cluster.replica_moves == moves
    check_apart(cluster.topology)


def test_drained_machine_gives_nothing_to_its_own_processes() -> None:
    cluster = cluster_of(2, 2, 2, 2)
    cluster.run(100)
    drained = after(cluster.topology, Drain(1, draining=True, together=(5,)))
    cluster.draining = {node.node_id for node in drained.nodes if node.draining}
    moves, had = cluster.replica_moves, cluster.counts()[1] + cluster.counts()[5]
    cluster.run(100)
    assert cluster.counts()[1] == cluster.counts()[5] == 0
    assert cluster.replica_moves == moves + had
    check_apart(cluster.topology)


def test_full_disk_is_not_relieved_by_another_process_on_it() -> None:
    cluster = cluster_of(2)
    cluster.load({slot: [GIB, 0.0, 100.0] for slot in (0, 6000, 12000)})
    cluster.thresholds = replace(cluster.thresholds, groups_max=3)
    facts = cluster.facts()
    nodes = {node: msgspec.structs.replace(each, free_bytes=0.1 * GIB) for node, each in facts.nodes.items()}
    assert not make_plan(msgspec.structs.replace(facts, nodes=nodes), cluster.thresholds).decisions
