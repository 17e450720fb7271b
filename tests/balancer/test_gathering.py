"""Gathering, following and spreading, as a pure policy on a model of a cluster and its clients."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import replace as changed
from itertools import pairwise

import pytest
from msgspec.structs import replace

from redraft.base.limits import GIB, MIB
from redraft.node.balancer.cluster_state import ClusterFacts, ClusterState, GroupFacts, NodeFacts
from redraft.node.balancer.gathering import describe
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.plan import Decision, DecisionKind, Plan
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control.load_reporter import NEARLY_FULL
from redraft.topology.records import Topology, decode_topology, encode_topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration, EndMigration, MigrationAccepted
from redraft.topology.slots import SLOTS, slot_count, slots_in
from redraft.topology.state import Command, Drain, Join, Refused, SetLocality, Settled, apply
from tests.balancer.simulated_cluster import rotated, topology_of
from tests.campaign import seeds

LAYOUT = {DecisionKind.SPREAD, DecisionKind.GATHER, DecisionKind.FOLLOW}
GATHERED = SLOTS - 2
Clients = Mapping[int, Traffic]


def at(node: int, commands: float = 1000.0) -> Clients:
    return {node: Traffic(commands)}


def everywhere(compound: float = 0.0, cluster: float = 0.0) -> Clients:
    return dict.fromkeys((1, 2, 3), Traffic(9000.0, 9000.0 * compound, 9000.0 * cluster))


class Model:
    """Each second the plan is made from the topology alone, as by a new controller, and carried out."""

    def __init__(self, nodes: int = 3, groups: int = 3) -> None:
        topology = topology_of(nodes, rotated(nodes, groups, min(nodes, 3)))
        self.topology: Topology = replace(topology, next_group_id=groups + 1)
        self.thresholds = Thresholds(groups_max=1) if groups == 1 else Thresholds()
        self.clients: Clients = {}
        self.stored, self.keys, self.memory = 20.0 * MIB, 200_000.0, 0.0
        self.cpu_per_command = 0.0
        """Of a leader."""
        self.hot_slot: int | None = None
        self.keyspace_requests = 0.0
        """Those that every group gets, like DBSIZE and SCAN."""
        self.silent: set[int] = set()
        self.is_adaptive, self.leader_locality = True, ""
        self.now_ms = 1.7e12
        self.log: list[Decision] = []
        self._changed_ms: dict[int, float] = {}

    def facts(self) -> ClusterFacts:
        commands = sum(each.commands for each in self.clients.values())
        groups, cpu = {}, dict.fromkeys(range(1, self.topology.next_node_id), 0.0)
        for each in self.topology.groups:
            share = used = slot_count(each.slots) / SLOTS
            if self.hot_slot is not None:
                used = (share + (self.hot_slot in slots_in(each.slots))) / 2
            steady_ms = self.now_ms - self._changed_ms.get(each.group_id, 0.0)
            load = self.keys * share, self.stored * share, commands * used + self.keyspace_requests
            groups[each.group_id] = GroupFacts(
                each.group_id, each.voters[0], *load, steady_ms, (), each.voters
            )
            cpu[each.voters[0]] += commands * used * self.cpu_per_command
        nodes = {}
        for node, used in cpu.items():
            sent, is_full = self.clients.get(node, Traffic()), self.memory > 0.9
            nodes[node] = NodeFacts(
                node, 0, min(1, used), is_full, sent, sent, self.stored, self.memory, used
            )
        nodes |= {node: NodeFacts(node, 1000.0) for node in self.silent}
        may = self.is_adaptive
        return ClusterFacts(self.topology, nodes, groups, self.leader_locality, may, may, self.now_ms)

    def plan(self) -> Plan:
        return make_plan(self.facts(), self.thresholds)

    def do(self, command: Command) -> None:
        self.topology, answer = apply(self.topology, command, self.topology.epoch + 1)
        assert not isinstance(answer, Refused), answer

    def run(self, seconds: int, clients: Clients | None = None, step_s: int = 1) -> list[Decision]:
        """Return the decisions on the layout; migrations take one step."""
        self.clients, before = self.clients if clients is None else clients, len(self.log)
        for _ in range(0, seconds, step_s):
            self._finish_changes()
            masters = self.masters()
            decisions = self.plan().decisions
            for decision in decisions:
                self.do(decision.action)
            if len(self.topology.groups) > 1 and decisions and decisions[0].kind in LAYOUT:
                assert self.masters() == masters, "cluster clients see other masters"
            self.log += decisions
            self.now_ms += 1000 * step_s
        return [each for each in self.log[before:] if each.kind in LAYOUT]

    def _finish_changes(self) -> None:
        for each in self.topology.migrations:
            if not each.cancelled:
                self.do(MigrationAccepted(each.migration_id))
                self._changed_ms |= dict.fromkeys((each.source, each.target), self.now_ms)
            self.do(EndMigration(each.migration_id))
        for group in self.topology.groups:
            assert group.slots, "a group has lost its last slot"
            self.do(Settled(group.group_id, group.placed))

    def masters(self) -> list[int]:
        return sorted(each.voters[0] for each in self.topology.groups)

    def slots(self) -> list[int]:
        return [slot_count(each.slots) for each in self.topology.groups]

    def leader(self) -> int:
        """The node that leads the gathered slots, 0 if they are not gathered."""
        groups = self.topology.groups
        return next((each.voters[0] for each in groups if slot_count(each.slots) > SLOTS - len(groups)), 0)


def gathered() -> Model:
    model = Model()
    model.run(15, at(1))
    assert model.slots() == [GATHERED, 1, 1]
    return model


@pytest.mark.parametrize("node", [1, 2, 3])
def test_slots_are_gathered_in_one_step_in_the_group_that_the_clients_node_leads(node: int) -> None:
    model = Model()
    made = model.run(2, at(node, 100.0))
    assert model.leader() == node
    assert f"the clients of node {node} send 100% of 100 commands/s" in made[0].reason
    assert [each.voters for each in model.topology.groups] == rotated(3, 3)
    assert decode_topology(encode_topology(model.topology)) == model.topology


def test_topology_has_the_bytes_of_older_releases_until_slots_are_gathered() -> None:
    assert b"gathering" not in encode_topology(Model().topology)


def test_keys_that_are_used_together_are_gathered_wherever_the_clients_are() -> None:
    model = Model()
    assert "use several keys together" in model.run(2, everywhere(compound=0.3))[0].reason
    assert model.leader()


@pytest.mark.parametrize(
    ("clients", "facts", "why"),
    [
        ({}, {}, "below 20 commands/s"),
        (at(1, 10.0), {}, "below 20 commands/s"),
        (everywhere(), {}, "0.0% use several keys"),
        (everywhere(compound=0.5, cluster=0.2), {}, "20% come from cluster clients"),
        (at(1), {"stored": 600.0 * MIB}, "600.0 MiB of data"),
        (at(1), {"keys": 3e6}, "3000000 keys"),
        (at(1), {"memory": 0.3}, "30% of maxmemory"),
        (at(1), {"is_adaptive": False}, "the layout is fixed"),
        (at(1), {"silent": {3}}, "some nodes have not reported"),
    ],
)
def test_nothing_is_gathered_and_the_controller_says_why(clients: Clients, facts: dict, why: str) -> None:
    model = Model()
    vars(model).update(facts)
    assert not model.run(5, clients)
    assert why in describe(ClusterState(model.facts(), model.thresholds))


def test_cluster_with_more_nodes_than_replicas_is_not_gathered() -> None:
    assert not Model(nodes=5, groups=5).run(5, at(1))


@pytest.mark.parametrize("nodes", [1, 2])
def test_clusters_of_fewer_nodes_are_gathered(nodes: int) -> None:
    model = Model(nodes)
    model.run(2, at(nodes))
    assert model.leader() == nodes


@pytest.mark.parametrize("groups", [1, 3])
def test_leader_follows_the_clients_and_no_slot_moves(groups: int) -> None:
    model = Model(groups=groups)
    model.run(15, at(1))
    made = model.run(100, at(3))
    assert model.leader() == 3
    assert made == model.log[-len(made) :], "no other kind undoes it"
    assert {each.kind for each in made} == {DecisionKind.FOLLOW}


def test_leader_follows_to_no_node_that_must_not_lead() -> None:
    drained, elsewhere = gathered(), gathered()
    drained.do(Drain(3, draining=True))
    elsewhere.leader_locality = "zone=a"
    for node, zone in enumerate("aab", start=1):
        elsewhere.do(SetLocality(node, f"zone={zone}"))
    for model in (drained, elsewhere):
        assert not model.run(30, at(3))
        assert model.leader() in (1, 2)


@pytest.mark.parametrize(
    ("clients", "facts", "why"),
    [
        (everywhere(cluster=1.0), {}, "cluster clients send 100%"),
        (everywhere(), {"cpu_per_command": 1 / 30_000}, "node 1 uses 90% of its core"),
        ({}, {"stored": 1.5 * GIB}, "1536.0 MiB of data"),
        (at(1), {"keys": 5e6}, "5000000 keys"),
        (at(1), {"memory": 0.6}, "60% of maxmemory"),
    ],
)
def test_slots_are_spread_to_their_first_ranges(clients: Clients, facts: dict, why: str) -> None:
    model = gathered()
    vars(model).update(facts)
    assert why in model.run(8, clients)[0].reason
    assert [each.slots for each in model.topology.groups] == [each.slots for each in Model().topology.groups]
    assert not model.topology.gathering.home


@pytest.mark.parametrize("clients", [at(1, 200_000.0), everywhere(compound=0.3), {}])
def test_gathered_slots_stay_where_more_leaders_would_not_help(clients: Clients) -> None:
    """Not even `slots` and `split` touch them, although the group is far beyond their thresholds."""
    model = gathered()
    model.cpu_per_command, model.stored, before = 1.0, 900.0 * MIB, len(model.log)
    model.run(300, clients, step_s=10)
    assert len(model.log) == before


def test_gathered_cluster_scales_out_when_nodes_join() -> None:
    model = gathered()
    model.keys, model.thresholds = 1e6, changed(model.thresholds, slots_per_move_max=SLOTS)
    for port in (7004, 7005):
        model.do(Join(f"{port:040x}", "10.0.0.1", port, 0, 0, 0))
    assert "the cluster has 5 nodes" in model.run(3)[0].reason
    model.run(900, step_s=20)
    assert model.masters() == [1, 2, 3, 4, 5]


def test_fixed_layout_is_left_to_the_other_kinds_once_there_is_a_reason_to_spread() -> None:
    model = gathered()
    model.is_adaptive, before = False, len(model.log)
    model.run(200, at(2), step_s=10)
    assert len(model.log) == before
    assert not model.run(10, everywhere(cluster=1.0))
    assert {each.kind for each in model.log[before:]} == {DecisionKind.SLOTS}


@pytest.mark.parametrize("kind", sorted(LAYOUT))
def test_each_kind_can_be_switched_off(kind: DecisionKind) -> None:
    model = Model()
    model.thresholds = Thresholds(switched_off=frozenset({kind}))
    made = [each for load in (at(1), at(2), everywhere(cluster=1.0)) for each in model.run(15, load)]
    assert {each.kind for each in made} == (set() if kind is DecisionKind.GATHER else LAYOUT - {kind})


def test_steps_fit_into_memory() -> None:
    """Nodes hold the keys of migrating slots twice."""
    model = gathered()
    model.memory = 0.8
    model.run(1)
    moving = sum(slot_count(each.slots) for each in model.topology.migrations)
    assert 0.8 < model.memory * (1 + moving / SLOTS) <= 0.9
    model.memory = 0.95
    assert not model.run(5)
    assert "nearly full" in model.plan().held[0]


def test_gathering_and_spreading_are_finished_without_their_reasons() -> None:
    model = Model()
    for clients, slots in ((at(1), [GATHERED, 1, 1]), (everywhere(cluster=1.0), Model().slots())):
        model.run(1, clients)
        model.do(CancelMigration(model.topology.migrations[0].migration_id))
        model.run(3, {})
        assert model.slots() == slots


def test_spreading_does_not_end_before_the_slots_have_arrived_that_are_being_gathered() -> None:
    model = Model()
    model.thresholds = Thresholds(changes_at_once=3)
    model.run(1, at(1))
    model.clients = everywhere(cluster=1.0)
    for decision in model.plan().decisions:
        model.do(decision.action)
    model.run(4)
    assert model.slots() == Model().slots()


def test_growing_cluster_is_spread_while_it_has_memory_for_all_keys_twice() -> None:
    """One slot may have them all, as with a queue under one {tag}."""
    model = gathered()
    while not model.run(1):
        model.memory += 0.01
    assert 2 * model.memory <= NEARLY_FULL


def test_slots_that_an_operator_has_spread_are_not_called_gathered() -> None:
    model = gathered()
    model.is_adaptive = False
    model.do(BeginMigration(((6000, 8000),), 1, 2))
    model.run(1)
    assert "spread over 3 groups: the layout is fixed" in describe(ClusterState(model.facts(), Thresholds()))


def test_requests_that_every_group_gets_exchange_no_kept_slot() -> None:
    model = gathered()
    model.keyspace_requests = 200.0
    assert not model.run(300, step_s=10)


@pytest.mark.parametrize("keyspace_requests", [0.0, 200.0])
def test_kept_slot_is_exchanged_if_it_is_much_used(keyspace_requests: float) -> None:
    model = gathered()
    model.keyspace_requests = keyspace_requests
    model.hot_slot = model.topology.groups[1].slots[0][0]
    assert len(model.run(300, step_s=10)) == 2
    assert model.slots() == [GATHERED, 1, 1]
    assert model.hot_slot in slots_in(model.topology.groups[0].slots)


@pytest.mark.parametrize("other", [at(2), everywhere(cluster=1.0)])
def test_loads_that_take_turns_are_followed_more_and_more_slowly(other: Clients) -> None:
    model = Model()
    times = [model.now_ms for load in [at(1), other] * 30 if model.run(10, load, step_s=2) and load != other]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps[0] == 20_000
    assert min(gaps[-2:]) >= 120_000
    model.run(1000, {}, step_s=100)
    model.run(2, at(3))
    assert (model.leader(), model.topology.gathering.changes) == (3, 1)


def random_load(rng: random.Random, model: Model) -> None:
    compound, cluster = rng.choice((0, 0.004, 0.01, 0.03, 0.5)), rng.choice((0, 0, 0.1, 0.3, 0.5, 1))
    rates = {node: rng.choice((0, 10, 1000, 2000, 3000, 30_000)) for node in (1, 2, 3)}
    model.clients = {node: Traffic(rate, rate * compound, rate * cluster) for node, rate in rates.items()}
    model.cpu_per_command = rng.choice((0, 1e-5, 1e-4, 1e-3))
    model.stored = rng.choice((1, 1, 1, 500, 600, 1000, 1100)) * MIB


@pytest.mark.parametrize("seed", seeds(10, 200))
def test_any_steady_load_comes_to_rest_in_one_direction(seed: int) -> None:
    """From whichever layout earlier loads have left, and although each measurement is a tenth off."""
    rng, model = random.Random(seed), Model()
    model.thresholds = Thresholds(switched_off=frozenset({DecisionKind.SPLIT}))
    for _ in range(6):
        random_load(rng, model)
        model.run(rng.choice((1, 2, 5)))
        model.run(6, {} if model.topology.gathering.spreading else model.clients)
        random_load(rng, model)
        steady, made = model.clients, []
        for _ in range(30):
            noisy = {node: scaled(each, rng.uniform(0.9, 1.1)) for node, each in steady.items()}
            made += model.run(30, noisy, step_s=30)
        begun = [each.kind for each in made if "commands/s" in each.reason or "MiB" in each.reason]
        assert len(begun) == len(set(begun)), made
        assert not {DecisionKind.GATHER, DecisionKind.SPREAD} <= set(begun), made


def scaled(sent: Traffic, factor: float) -> Traffic:
    return Traffic(sent.commands * factor, sent.compound * factor, sent.cluster * factor)


@pytest.mark.parametrize(
    "given", [{"gather_cluster_share": 0.5}, {"spread_node_share": 0.8}, {"spread_compound_share": 0.02}]
)
def test_thresholds_without_a_gap_are_refused(given: dict) -> None:
    with pytest.raises(ValueError, match="must leave a gap"):
        Thresholds(**given)
