"""The layout rule, as a pure policy on a model of a cluster and its clients."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Mapping
from itertools import dropwhile, groupby, pairwise

import pytest
from msgspec import UNSET, msgpack
from msgspec.structs import astuple, replace

from redraft.base.limits import GIB, MIB
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.facts import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.layout import describe, why_not_spread, why_together
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.plan import Decision, DecisionKind, Plan
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control.load_reporter import NEARLY_FULL
from redraft.node.startup.initial_cluster import with_gathered_slots
from redraft.topology.map_builder import build_map
from redraft.topology.records import Gathering, Topology, decode_topology, encode_topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration, EndMigration, MigrationAccepted
from redraft.topology.slots import SLOTS, slot_count
from redraft.topology.state import (
    Command,
    Drain,
    Join,
    Place,
    Refused,
    SetGathering,
    SetLocality,
    Settled,
    apply,
)
from tests.node.balancer.simulated_cluster import rotated, topology_of
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds

LAYOUT = {DecisionKind.SPREAD, DecisionKind.GATHER, DecisionKind.FOLLOW}
GATHERED = SLOTS - 2
Clients = Mapping[int, Traffic]


def at(node: int, commands: float = 1000.0) -> Clients:
    return {node: Traffic(commands)}


def everywhere(cluster: float = 0.0) -> Clients:
    return dict.fromkeys((1, 2, 3), Traffic(9000.0, cluster=9000.0 * cluster))


class Model:
    """Each second the plan is made from the topology alone, as by a new controller, and carried out."""

    def __init__(self, nodes: int = 3, groups: int = 3) -> None:
        topology = topology_of(nodes, rotated(nodes, groups, min(nodes, 3)))
        self.topology: Topology = replace(topology, next_group_id=groups + 1)
        self.thresholds = Thresholds(groups_max=1) if groups == 1 else Thresholds()
        self.clients: Clients = {}
        self.stored, self.keys, self.maxmemory = 20.0 * MIB, 200_000.0, math.inf
        self.cpu_per_command = 1 / 30_000
        """The seconds that a leader needs, so that `everywhere` saturates a single one."""
        self.cpu_of_forwarding = 0.0
        """The share of a core that every node uses besides."""
        self.silent: set[int] = set()
        self.silent_ms = 10_000.0
        self.may_gather, self.may_follow, self.leader_locality = True, True, ""
        self.keeps_spread = self.splits_by_size = False
        self.hot_slot: Callable[[int], tuple[int, int, int] | None] = lambda _node: None
        self.may_hold = True
        self.disk, self.memory, self.growth = None, None, 0.0
        """The size of each node's disk and memory, and the bytes per second that clients add."""
        self.now_ms = 1.7e12
        self.log: list[Decision] = []
        self._changed_ms: dict[int, float] = {}

    def facts(self) -> ClusterFacts:
        commands = sum(each.commands for each in self.clients.values())
        groups, cpu = {}, dict.fromkeys(range(1, self.topology.next_node_id), self.cpu_of_forwarding)
        for each in build_map(self.topology, "", {}).groups:
            share = slot_count(each.slots) / SLOTS
            steady_ms = self.now_ms - self._changed_ms.get(each.group_id, 0.0)
            load = self.keys * share, self.stored * share, commands * share
            groups[each.group_id] = GroupFacts(each.group_id, each.voters[0], *load, steady_ms, each.voters)
            cpu[each.voters[0]] += commands * share * self.cpu_per_command
        nodes = {}
        for node, used in cpu.items():
            sent, is_full = self.clients.get(node, Traffic()), self.stored > 0.9 * self.maxmemory
            part = sum(slot_count(each.slots) for each in self.topology.groups if node in each.voters) / SLOTS
            nodes[node] = NodeFacts(
                node,
                0,
                min(1, used),
                is_full,
                sent,
                sent,
                self.stored * part,
                0.0,
                min(1, used),
                hot_slot=self.hot_slot(node),
                free_bytes=self.disk and self.disk - self.stored * part,
                machine_memory=self.memory,
                growth=self.growth * part,
            )
        nodes |= {node: NodeFacts(node, self.silent_ms) for node in self.silent}
        return ClusterFacts(
            self.topology,
            nodes,
            groups,
            self.leader_locality,
            self.may_gather,
            self.may_follow,
            self.now_ms,
            maxmemory=self.maxmemory,
            keeps_spread=self.keeps_spread,
            may_hold=self.may_hold,
            splits_by_size=self.splits_by_size,
        )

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
            if decisions and decisions[0].kind in LAYOUT:
                assert self.masters()[: len(masters)] == masters, "cluster clients see other masters"
            self.log += decisions
            self.now_ms += 1000 * step_s
            self.stored += self.growth * step_s
        return [each for each in self.log[before:] if each.kind in LAYOUT]

    def _finish_changes(self) -> None:
        for each in self.topology.migrations:
            if not each.cancelled:
                self.do(MigrationAccepted(each.migration_id))
                self._changed_ms |= dict.fromkeys((each.source, each.target), self.now_ms)
            self.do(EndMigration(each.migration_id))
        for group in self.topology.groups:
            if self.keeps_spread and group.dropping:
                continue
            assert group.slots or group.group_id not in self._changed_ms, "a group has lost its last slot"
            self.do(Settled(group.group_id, group.placed))

    def masters(self) -> list[int]:
        return [each.primary or each.voters[0] for each in build_map(self.topology, "", {}).groups]

    def slots(self) -> list[int]:
        return [slot_count(each.slots) for each in self.topology.groups]

    def leaders(self) -> list[int]:
        return [each.voters[0] for each in build_map(self.topology, "", {}).groups]


def gathered() -> Model:
    model = Model()
    model.run(15, at(1))
    assert model.slots() == [GATHERED, 1, 1]
    return model


@pytest.mark.parametrize(("nodes", "node"), [(1, 1), (2, 2), (3, 1), (3, 3)])
def test_slots_are_gathered_and_led_at_the_node_of_the_clients(nodes: int, node: int) -> None:
    model = Model(nodes)
    made = model.run(3, at(node, 100.0))
    assert (model.slots(), model.leaders()[0]) == ([GATHERED, 1, 1], node)
    assert f"the clients of node {node} send 100% of 100 commands/s" in made[0].reason
    assert decode_topology(encode_topology(model.topology)) == model.topology


def test_topology_has_the_bytes_of_older_releases_until_the_layout_changes() -> None:
    model = Model()
    assert b"gathering" not in encode_topology(model.topology)
    model.may_follow = False
    assert model.run(5, at(2))
    assert model.run(5, everywhere(cluster=1.0))
    assert b"leader" not in encode_topology(model.topology)


@pytest.mark.parametrize(
    ("clients", "facts", "why"),
    [
        ({}, {}, "below 20 commands/s"),
        (at(1, 10.0), {}, "below 20 commands/s"),
        (everywhere(cluster=0.2), {}, "20% come from cluster clients"),
        (at(1), {"may_gather": False, "may_follow": False}, "the layout is fixed"),
    ],
)
def test_nothing_comes_together_and_the_controller_says_why(clients: Clients, facts: dict, why: str) -> None:
    model = Model()
    vars(model).update(facts)
    assert not model.run(5, clients)
    assert why in describe(ClusterState(model.facts(), model.thresholds))


@pytest.mark.parametrize(
    "facts",
    [
        {"stored": 300.0 * MIB},
        {"stored": GIB},
        {"maxmemory": 70 * MIB},
        {"may_gather": False},
        {"silent": {3}},
    ],
)
def test_groups_that_cannot_be_gathered_share_a_leader(facts: dict) -> None:
    """They do so although its own clients saturate it.  With other settings, they would also be merged."""
    model = Model()
    model.thresholds = Thresholds(switched_off=frozenset({DecisionKind.MERGE}))
    vars(model).update(facts)
    model.run(300, at(2, 200_000.0), step_s=10)
    assert (len(model.log), model.slots(), model.leaders()) == (1, Model().slots(), [2, 2, 2])


@pytest.mark.parametrize(("silent_ms", "leader"), [(400.0, 2), (10_000.0, 1)])
def test_leader_leaves_a_silent_node_only_when_its_clients_must_be_gone(silent_ms, leader) -> None:
    model = Model()
    model.may_gather = False
    clients = {**at(1, 100.0), **at(2)}
    model.run(15, clients)
    model.silent, model.silent_ms = {2}, silent_ms
    model.run(1, clients)
    assert model.topology.gathering.leader == leader


def test_shared_leader_stays_until_cluster_clients_saturate_it() -> None:
    model = Model()
    model.may_gather = False
    model.run(15, at(2))
    assert not model.run(15, dict.fromkeys((1, 2, 3), Traffic(900, cluster=900)))
    made = model.run(15, everywhere(cluster=1.0))
    assert [each.reason.rpartition(": ")[2] for each in made] == ["use more leaders"]
    assert model.leaders() == [1, 2, 3]
    model.run(70, step_s=10)
    assert model.topology.gathering.leader is UNSET


@pytest.mark.parametrize("groups", [1, 3])
def test_leader_follows_only_a_clear_majority_of_the_clients(groups: int) -> None:
    model = Model(groups=groups)
    model.run(15, at(1))
    assert not model.run(15, {**at(1, 400.0), **at(3, 600.0)})
    model.log.clear()
    model.run(100, at(3), step_s=10)
    assert model.leaders()[0] == 3
    assert [each.kind for each in model.log] == [DecisionKind.FOLLOW]


def test_node_that_must_not_lead_is_not_the_shared_leader() -> None:
    models = drained, elsewhere, fixed = gathered(), gathered(), gathered()
    for model in models:
        model.run(1, at(3))
        assert model.leaders()[0] == 3
    drained.do(Drain(3, draining=True))
    fixed.may_gather = fixed.may_follow = False
    elsewhere.leader_locality = "zone=a"
    for node, zone in enumerate("aab", start=1):
        elsewhere.do(SetLocality(node, f"zone={zone}"))
    for model in models:
        for clients in ({}, at(3)):
            model.run(30, clients, step_s=5)
            assert model.leaders()[0] in (1, 2)


def test_many_nodes_share_leaders_until_cluster_clients_come_to_all() -> None:
    """A group whose replicas move keeps its own leader, so repairs have as many senders as ever."""
    model = Model(nodes=5, groups=5)
    model.stored = GIB
    model.run(2, at(3))
    assert model.leaders() == [3, 3, 3, 1, 1]
    model.do(Place(1, (1, 3, 4)))
    assert model.leaders() == [1, 3, 3, 1, 1]
    model.run(30, dict.fromkeys((1, 2, 3), Traffic(900, cluster=900)), step_s=5)
    assert model.leaders() == [1, 2, 3, 4, 5]


def test_spreading_ends_if_its_group_was_dropped() -> None:
    model = Model()
    model.do(SetGathering(Gathering(home=9, spreading=True)))
    model.run(1, everywhere(cluster=1.0))
    assert (model.topology.gathering.home, model.topology.gathering.spreading) == (0, False)


def test_slots_are_spread_to_their_first_ranges() -> None:
    model = gathered()
    assert "node 1 is busy 90% of the time" in model.run(4, everywhere(cluster=1.0))[0].reason
    assert [each.slots for each in model.topology.groups] == [each.slots for each in Model().topology.groups]
    assert not model.topology.gathering.home


@checks(cluster_rules.LAYOUT_STORED_IN_TOPOLOGY)
@pytest.mark.parametrize("stored", [400.0 * MIB, 1.5 * GIB])
@pytest.mark.parametrize("clients", [at(1, 200_000.0), everywhere(), {1: Traffic(900, cluster=900)}, {}])
def test_gathered_slots_stay_where_more_leaders_would_not_help(clients: Clients, stored: float) -> None:
    """Not even `slots` and `split` touch them, although the group is far above the mean."""
    model = gathered()
    model.stored, before = stored, len(model.log)
    model.run(300, clients, step_s=10)
    assert len(model.log) == before


def test_nodes_that_join_a_gathered_cluster_get_a_slot_and_then_a_share_of_the_load() -> None:
    model = gathered()
    for port in (7004, 7005):
        model.do(Join(f"{port:040x}", "10.0.0.1", port, 0, 0, 0))
    model.run(10)
    assert (model.slots(), model.masters()) == ([SLOTS - 4, 1, 1, 1, 1], [1, 2, 3, 4, 5])
    model.run(10, everywhere(cluster=1.0))
    assert model.slots() == pytest.approx([SLOTS / 5] * 5, abs=3)


def grow(model: Model, nodes: int, scripts: float = 0.0) -> None:
    """Add nodes, and give each its share of plain clients that could saturate all of them."""
    for port in range(7000 + model.topology.next_node_id, 7001 + nodes):
        model.do(Join(f"{port:040x}", "10.0.0.1", port, 0, 0, 0))
    model.clients = dict.fromkeys(range(1, nodes + 1), Traffic(40_000.0, scripts=40_000.0 * scripts))


@pytest.mark.parametrize(
    ("forwarding", "scripts", "leaders"), [(0.25, 0.1, 1), (0.25, 0.9, 6), (0.5, 0.9, 1), (0.05, 0.1, 6)]
)
def test_plain_clients_get_more_leaders_only_if_the_other_nodes_can_afford_it(
    forwarding: float, scripts: float, leaders: int
) -> None:
    model = gathered()
    model.cpu_of_forwarding = forwarding
    grow(model, 6, scripts)
    model.run(120, step_s=2)
    assert sum(slots > 1 for slots in model.slots()) == leaders


def test_nodes_that_join_a_saturated_spread_cluster_get_groups() -> None:
    """They are as busy as the others, since they forward the commands of their own clients."""
    model = gathered()
    grow(model, 4)
    model.run(60, step_s=2)
    assert min(model.slots()) > 1
    model.cpu_of_forwarding = 0.9
    grow(model, 8)
    model.run(600, step_s=5)
    assert set(model.leaders()) == set(range(1, 9))
    assert min(model.slots()) > 1


def test_fixed_layout_is_left_to_the_other_kinds_once_there_is_a_reason_to_spread() -> None:
    model = gathered()
    model.may_gather = model.may_follow = False
    model.run(200, at(2), step_s=10)
    assert model.slots() == [GATHERED, 1, 1]
    model.log.clear()
    model.run(3, everywhere(cluster=1.0))
    assert [each.kind for each in model.log] == [DecisionKind.SPREAD] * 2 + [DecisionKind.SPLIT]
    assert not any(isinstance(each.action, BeginMigration) for each in model.log)


@pytest.mark.parametrize("kind", sorted(LAYOUT))
def test_each_kind_can_be_switched_off(kind: DecisionKind) -> None:
    model = Model()
    model.thresholds = Thresholds(switched_off=frozenset({kind}))
    made = [each for load in (at(1), at(2), everywhere(cluster=1.0)) for each in model.run(15, load)]
    assert {each.kind for each in made} == LAYOUT - {kind}


def test_slots_migrate_only_while_nodes_have_memory_for_all_keys_twice() -> None:
    """One slot may have them all, as with a queue under one {tag}."""
    model = gathered()
    model.maxmemory, model.log = 2 * model.stored / NEARLY_FULL, []
    model.run(5, everywhere(cluster=1.0))
    assert not any(isinstance(each.action, BeginMigration) for each in model.log)
    assert (model.slots()[1:3], model.topology.gathering.home) == ([1, 1], 0)


def test_all_machines_get_slots_before_data_arrives_under_maxmemory() -> None:
    """Otherwise a quick fill would be refused or evicted while two of five nodes are empty."""
    model = Model(nodes=5)
    model.topology, model.stored, model.maxmemory = with_gathered_slots(model.topology), 0.0, 256 * MIB
    for clients in ({}, at(1)):
        model.run(30, clients)
        groups = model.topology.groups
        held = [sum(slot_count(each.slots) for each in groups if node in each.voters) for node in range(1, 6)]
        assert held == pytest.approx([SLOTS * 3 / 5] * 5, rel=0.01)


@pytest.mark.parametrize("maxmemory", [math.inf, 256 * MIB])
def test_light_cluster_client_spreads_nothing(maxmemory: float) -> None:
    model = gathered()
    model.maxmemory = maxmemory
    assert not model.run(300, {1: Traffic(900, cluster=900)}, step_s=10)
    assert model.slots() == [GATHERED, 1, 1]


def test_full_cache_is_split_when_cluster_clients_saturate_its_leader() -> None:
    """A split in place needs no room."""
    model = gathered()
    model.stored = model.maxmemory = 256 * MIB
    model.cpu_per_command *= 2
    model.run(60, everywhere(cluster=1.0))
    assert sorted(main_leaders(model)) == [1, 2, 3]


@pytest.mark.parametrize("limit", [{"groups_max": 3}, {"switched_off": frozenset({DecisionKind.SPLIT})}])
def test_large_home_group_that_may_not_be_split_gives_slots_to_the_others(limit: dict) -> None:
    """It does so only once there are other machines to hold them."""
    model = gathered()
    model.thresholds, model.stored = Thresholds(groups_min=3, **limit), 4 * GIB
    model.run(1200, at(1), step_s=60)
    assert model.slots() == [GATHERED, 1, 1]
    grow(model, 6)
    model.run(1800, at(1), step_s=60)
    assert sorted(model.slots())[-2:] == pytest.approx([SLOTS / 2] * 2, rel=0.15)


@pytest.mark.parametrize("home", [1, 2, 3])
def test_gathering_and_spreading_are_finished_without_their_reasons(home: int) -> None:
    """Release 0.3 may have begun them, with any home group."""
    model = Model()
    for spreading in (False, True):
        model.do(SetGathering(Gathering(home, spreading)))
        model.run(1)
        model.do(CancelMigration(model.topology.migrations[0].migration_id))
        model.run(3)
        assert model.slots() == Model().slots() if spreading else model.slots()[home - 1] == GATHERED


def test_spreading_does_not_end_before_the_slots_have_arrived_that_are_being_gathered() -> None:
    model = Model()
    model.run(2, at(1))
    model.clients = everywhere(cluster=1.0)
    assert not model.plan().decisions
    model.run(4)
    assert model.slots() == Model().slots()


def test_slots_that_an_operator_has_spread_are_not_called_gathered() -> None:
    model = gathered()
    model.may_gather = model.may_follow = False
    model.do(BeginMigration(((6000, 8000),), 1, 2))
    model.run(1)
    assert "spread over 2 groups: the layout is fixed" in describe(ClusterState(model.facts(), Thresholds()))


@pytest.mark.slow
@checks(cluster_rules.LAYOUT_DOES_NOT_OSCILLATE)
@pytest.mark.parametrize("other", [at(2), everywhere(cluster=1.0)])
def test_loads_that_take_turns_are_followed_more_and_more_slowly(other: Clients) -> None:
    model, times = Model(), []
    for _ in range(30):
        before = model.topology.gathering.changed_ms
        model.run(10, at(1), step_s=2)
        times += [model.now_ms] * (model.topology.gathering.changed_ms != before)
        model.run(10, other, step_s=2)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps[0] == 20_000
    assert min(gaps[-2:]) >= 120_000
    model.run(1000, {}, step_s=100)
    model.run(2, at(3))
    assert (model.leaders()[0], model.topology.gathering.changes) == (3, 1)


@checks(cluster_rules.LAYOUT_DOES_NOT_OSCILLATE)
def test_home_group_changes_if_a_new_leader_has_no_replica_of_it() -> None:
    model = Model(5, 5)
    model.do(SetGathering(Gathering(home=1, leader=1)))
    model.run(300, at(5), step_s=10)
    home = model.topology.group(model.topology.gathering.home)
    assert (model.topology.gathering.leader, slot_count(home.slots)) == (5, SLOTS - 4)
    assert 5 in home.voters


def random_load(rng: random.Random, model: Model) -> None:
    cluster = rng.choice((0, 0, 0, 0.1, 0.3, 0.5, 1))
    rates = {each.node_id: rng.choice((0, 10, 1000, 2000, 3000, 30_000)) for each in model.topology.nodes}
    spans = (1 - cluster) * rng.choice((0, 0, 0.1, 0.3, 1))
    model.clients = {
        node: Traffic(rate, cluster=rate * cluster, cross_writes=rate * spans) for node, rate in rates.items()
    }
    model.cpu_per_command = rng.choice((0, 1e-5, 1e-4, 1e-3))
    model.stored = rng.choice((1, 1, 1, 250, 300, 500, 600)) * MIB


@pytest.mark.slow
@checks(cluster_rules.LAYOUT_DOES_NOT_OSCILLATE)
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", seeds(5, 200))
def test_any_steady_load_comes_to_rest(seed: int, nodes: int) -> None:
    """It does so from any earlier layout and although each measurement is a tenth off, and undoes nothing."""
    rng, model = random.Random(seed), Model(nodes, nodes)
    model.thresholds = Thresholds(switched_off=frozenset({DecisionKind.SPLIT}))
    for _ in range(6):
        random_load(rng, model)
        model.run(rng.choice((1, 2, 5)))
        model.run(6, {})
        random_load(rng, model)
        steady, layouts = model.clients, [model.topology.gathering]
        # A leader that the earlier loads have left without data must resign, and may return once it has some.
        with_data = {
            voter for each in model.topology.groups if slot_count(each.slots) > 1 for voter in each.voters
        }
        resigning = {layouts[0].leader} - with_data - {0}
        for _ in range(30):
            model.run(30, {node: scaled(each, rng.uniform(0.9, 1.1)) for node, each in steady.items()}, 30)
            layouts.append(model.topology.gathering)
        gathered = (each for each in layouts if each.home and not each.spreading)  # Only these have a leader.
        leaders = dropwhile(resigning.__contains__, (each.leader or 0 for each in gathered))
        for values in ([each.home for each in layouts], leaders):
            visited = [value for value, _ in groupby(values)]
            assert len(visited) == len(set(visited)), layouts


def scaled(sent: Traffic, factor: float) -> Traffic:
    return Traffic(*(each * factor for each in astuple(sent)))


@pytest.mark.parametrize(
    "given",
    [
        {"gather_cluster_share": 0.5},
        {"spread_node_share": 0.8},
        {"light_cpu": 0.8},
        {"spread_span_share": 0.5},
    ],
)
def test_thresholds_without_a_gap_are_refused(given: dict) -> None:
    with pytest.raises(ValueError, match="must leave a gap"):
        Thresholds(**given)


# ---- a saturated leader ----

TAGGED = Traffic(9000, scripts=9000)
QUEUE = replace(TAGGED, cross_writes=9000)


def six_nodes() -> Model:
    model = grown(6)
    model.run(20, {}, step_s=2)
    return model


def is_spread(model: Model) -> bool:
    return sum(slots > 1 for slots in model.slots()) > 1


def main_leaders(model: Model) -> list[int]:
    return [node for node, slots in zip(model.leaders(), model.slots(), strict=True) if slots > 1]


def serve(model: Model, seconds: int, sent: Traffic, step_s: int = 4) -> str:
    """Give every node a load, and return the reasons of all decisions."""
    before = len(model.log)
    for _ in range(0, seconds, step_s):
        model.run(step_s, {each.node_id: sent for each in model.topology.nodes}, step_s)
        model.topology = decode_topology(encode_topology(model.topology))
    return "\n".join(each.reason for each in model.log[before:])


def described(model: Model) -> str:
    return describe(ClusterState(model.facts(), model.thresholds))


@pytest.mark.parametrize(
    ("sent", "facts", "why_not"),
    [
        (TAGGED, {"hot_slot": lambda node: (node, 9, 9)}, ""),
        (TAGGED, {"hot_slot": lambda _node: (7, 9, 9)}, "the busiest slot gets 100%"),
        (QUEUE, {}, "100% of the commands span slots"),
        (replace(TAGGED, cross_writes=900, cross_reads=900), {}, "20% of the commands span slots"),
        (replace(TAGGED, cross_writes=800), {}, ""),
        (replace(TAGGED, cluster=5000, cross_writes=4000), {}, ""),
    ],
)
def test_saturated_cluster_is_spread_only_if_that_should_help(
    sent: Traffic, facts: dict, why_not: str
) -> None:
    model = six_nodes()
    vars(model).update(facts)
    serve(model, 16, sent)
    assert is_spread(model) == (not why_not)
    assert why_not in described(model)


@checks(cluster_rules.LAYOUT_DOES_NOT_OSCILLATE)
@pytest.mark.parametrize(("spanning", "is_gathered"), [(0.4, False), (0.6, True)])
def test_busy_small_cluster_is_gathered_once_most_commands_span_slots(
    spanning: float, is_gathered: bool
) -> None:
    model = six_nodes()
    serve(model, 40, TAGGED)
    assert is_spread(model)
    reasons = serve(model, 300, replace(TAGGED, cross_writes=9000 * spanning), step_s=10)
    assert (reasons.count("gather the slots"), is_spread(model)) == (is_gathered, not is_gathered)


def test_spreading_by_an_operator_is_not_undone() -> None:
    model = held()
    model.keeps_spread, model.may_gather, model.may_follow = True, False, False
    assert "gather" not in serve(model, 100, QUEUE)
    assert (len(main_leaders(model)), model.topology.gathering.spanned_ms) == (6, UNSET)


def test_trial_of_release_0_9_keeps_its_bytes_until_the_layout_changes() -> None:
    model = gathered()
    trial = {"spreads": True, "since_ms": 1, "nodes": 3, "mix": [1.0], "commands": 9.0, "waiting": 1.0}
    fields = msgpack.decode(encode_topology(model.topology))
    fields["gathering"]["trial"] = trial | {"failures": 1, "undone_at": 3.0}
    model.topology = decode_topology(stored := msgpack.encode(fields))
    assert encode_topology(model.topology) == stored
    model.run(5, everywhere(cluster=1.0))
    assert is_spread(model)
    assert b"trial" not in encode_topology(model.topology)


@pytest.mark.parametrize("founders", [3, 6])
def test_data_gets_only_the_groups_and_leaders_that_it_needs(founders: int) -> None:
    model = gathered() if founders == 3 else Model(6, 6)
    if founders == 6:
        model.topology = with_gathered_slots(model.topology)
    model.stored, model.memory = 1.5 * GIB, 2.9 * GIB
    grow(model, 6)
    serve(model, 300, QUEUE, step_s=10)
    hosts = {node for each in model.topology.groups if slot_count(each.slots) > 1 for node in each.voters}
    assert (len(hosts), len(main_leaders(model)), len(set(main_leaders(model)))) == (6, 2, 2)
    drained = model.topology.gathering.leaders[1]
    model.do(Drain(drained, draining=True))
    serve(model, 4, QUEUE)
    assert drained not in main_leaders(model)
    serve(model, 200, TAGGED, step_s=10)
    assert len(set(main_leaders(model))) >= 4


def test_no_group_is_split_for_a_new_node_while_leaders_are_shared() -> None:
    model = gathered()
    model.stored, model.memory = 600 * MIB, GIB
    grow(model, 6)
    serve(model, 100, scaled(QUEUE, 0.1), step_s=10)
    assert sum(slots > 1 for slots in model.slots()) == 2


# ---- standard clients that span slots ----

LIGHT = Traffic(100)
SPANNING = Traffic(100, cross_writes=10)
HOUR_S = 3600


def held(**facts: object) -> Model:
    """Return a cluster whose clients spanned slots before it grew to six nodes."""
    model = gathered()
    vars(model).update(facts)
    serve(model, 4, SPANNING)
    grow(model, 6)
    model.run(30, {}, step_s=2)
    assert not is_spread(model)
    return model


@checks(cluster_rules.SPANNED_DATA_STAYS_TOGETHER)
@pytest.mark.parametrize("maxmemory", [math.inf, 100 * GIB])
@pytest.mark.parametrize(
    ("sent", "is_held"),
    [
        (SPANNING, True),
        (Traffic(100, cross_reads=10), True),
        (Traffic(100, cluster=90, cross_writes=1), True),
        (Traffic(100, cross_writes=4), False),
        (Traffic(100, cluster=100), False),
        (Traffic(), False),
    ],
)
def test_size_is_a_reason_only_if_standard_clients_span_no_slots(
    sent: Traffic, is_held: bool, maxmemory: float
) -> None:
    model = gathered()
    model.maxmemory = maxmemory
    serve(model, 4, sent)
    grow(model, 6)
    model.stored = 20 * GIB
    serve(model, 200, sent, step_s=10)
    assert is_spread(model) != is_held


@checks(cluster_rules.SPANNED_DATA_STAYS_TOGETHER)
@pytest.mark.parametrize("maxmemory", [math.inf, 100 * GIB])
def test_light_cluster_client_spreads_nothing_while_the_application_rests(maxmemory: float) -> None:
    model = held(maxmemory=maxmemory)
    model.stored = GIB
    serve(model, 12 * HOUR_S, Traffic(100, cluster=100), step_s=HOUR_S)
    assert not is_spread(model)


@checks(cluster_rules.SPANNED_DATA_STAYS_TOGETHER)
def test_hold_lasts_for_a_day_after_the_last_spanning_command_and_through_any_pause() -> None:
    model = held()
    model.stored = GIB
    assert serve(model, HOUR_S // 2, SPANNING, step_s=60).count("keep the data") == 0
    for hours, sent in ((30, SPANNING), (72, Traffic()), (1, SPANNING), (23, LIGHT)):
        serve(model, hours * HOUR_S, sent, step_s=HOUR_S)
        assert not is_spread(model)
    assert "standard clients no longer span slots" in serve(model, 60, LIGHT)
    assert is_spread(model)


@checks(cluster_rules.SPANNED_DATA_STAYS_TOGETHER)
@pytest.mark.parametrize("size", [200 * MIB, 10 * GIB])
@pytest.mark.parametrize("limit", ["maxmemory", "memory", "disk"])
def test_held_data_is_shared_at_half_of_the_room_and_stays_so(limit: str, size: float) -> None:
    model = held(**{limit: size})
    model.stored = 0.49 * size
    serve(model, 100, SPANNING, step_s=10)
    assert not is_spread(model)
    model.stored = 0.51 * size
    assert "that fit: the machines may share the data" in serve(model, 100, SPANNING, step_s=10)
    assert max(each.stored_bytes for each in model.facts().nodes.values()) < 0.3 * size
    model.stored = 0.25 * size
    serve(model, 600, SPANNING, step_s=30)
    assert len(main_leaders(model)) == 2


@pytest.mark.parametrize(("seconds_left", "is_early"), [(40, True), (300, False)])
def test_held_data_is_shared_early_for_a_fast_writer(seconds_left: int, is_early: bool) -> None:
    model = held(maxmemory=GIB)
    model.growth = GIB / seconds_left
    serve(model, 8, SPANNING, step_s=1)
    assert model.stored < 0.25 * GIB
    assert is_spread(model) == is_early


def test_data_that_arrives_with_slots_or_at_one_node_is_no_fast_writer() -> None:
    model = held(maxmemory=GIB)
    facts = model.facts()
    host = model.topology.groups[0].voters[1]
    one = {**facts.nodes, host: replace(facts.nodes[host], growth=GIB)}
    assert not make_plan(replace(facts, nodes=one), model.thresholds).decisions
    every = {node: replace(each, growth=GIB) for node, each in facts.nodes.items()}
    assert make_plan(replace(facts, nodes=every), model.thresholds).decisions
    fresh = {**facts.groups, 1: replace(facts.groups[1], steady_ms=1000)}
    assert not make_plan(replace(facts, nodes=every, groups=fresh), model.thresholds).decisions


def test_full_machines_keep_one_group_until_another_machine_joins() -> None:
    model = gathered()
    model.stored, model.maxmemory = 0.8 * GIB, GIB
    serve(model, 100, SPANNING, step_s=10)
    assert not is_spread(model)
    grow(model, 6)
    serve(model, 100, SPANNING, step_s=10)
    assert is_spread(model)


@checks(cluster_rules.SPANNED_DATA_STAYS_TOGETHER)
@pytest.mark.parametrize("by_size", [False, True])
@pytest.mark.parametrize(("growth", "is_gathered"), [(0, True), (10 * MIB, False)])
def test_cluster_that_was_spread_for_maxmemory_is_gathered_unless_it_fills_quickly(
    growth: float, is_gathered: bool, by_size: bool
) -> None:
    model = Model(nodes=5)
    model.topology, model.stored, model.maxmemory = with_gathered_slots(model.topology), 0.0, GIB
    model.splits_by_size = by_size
    model.run(30)
    assert is_spread(model)
    model.growth = growth
    serve(model, 16, SPANNING, step_s=1)
    assert is_spread(model) != is_gathered


def test_held_data_is_spread_for_cluster_clients_that_saturate_its_leader() -> None:
    model = held()
    model.stored = GIB
    serve(model, 200, Traffic(9000, cluster=8000, cross_writes=1000), step_s=5)
    assert len(set(main_leaders(model))) > 2


def test_held_data_is_still_split_by_a_size_that_the_operator_has_set() -> None:
    model = held(splits_by_size=True)
    model.stored = GIB
    serve(model, 40, SPANNING)
    assert is_spread(model)


def test_size_stays_a_reason_until_all_members_can_read_the_hold() -> None:
    model = six_nodes()
    model.may_hold, model.stored = False, GIB
    serve(model, 40, SPANNING)
    assert is_spread(model)
    assert b"spanned_ms" not in encode_topology(model.topology)


def test_explanation_says_that_clients_span_slots_and_what_would_spread_the_data() -> None:
    facts = replace(held(maxmemory=GIB).facts(), nodes={}, groups={})
    assert why_together(ClusterState(facts, Thresholds()), 1, is_on=True) == (
        "Group 1 holds nearly all keys because standard clients span slots, which is faster in one group; "
        "they spread when they fill 50% of a node's maxmemory, memory or disk or when cluster clients keep "
        "its leader 50% busy, or now with `redraft slots spread`."
    )


# ---- spreading at an operator's request ----


def grown(nodes: int) -> Model:
    """Return a cluster that has grown from three nodes while its slots were gathered."""
    model = gathered()
    for node in range(4, nodes + 1):
        model.do(Join(f"{node:040x}", "10.0.0.1", 7000 + node, 0, 0, 0))
    return model


def ask_to_spread(model: Model) -> str:
    """Let the controller spread the data under a saturating plain load, and return what remains to do."""
    model.keeps_spread, model.may_gather, model.may_follow = True, False, False
    model.run(400, at(1, 500_000), step_s=5)
    assert not model.plan().decisions
    return why_not_spread(ClusterState(model.facts(), model.thresholds), model.plan())


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 4, 6, 11])
@pytest.mark.parametrize("stored", [0, 20 * MIB, 1 * GIB])
@pytest.mark.parametrize("settles_s", [0, 30])
def test_spreading_gives_each_node_its_share(nodes: int, stored: int, settles_s: int) -> None:
    model = grown(nodes)
    model.run(settles_s)
    model.stored = stored
    assert ask_to_spread(model) == ""
    led, hosted = Counter[int](), Counter[int]()
    for group, leader in zip(model.topology.groups, model.leaders(), strict=True):
        led[leader] += slot_count(group.slots)
        hosted.update(dict.fromkeys(group.voters, slot_count(group.slots)))
    for node in range(1, nodes + 1):
        assert led[node] == pytest.approx(SLOTS / nodes, rel=0.1)
        assert hosted[node] == pytest.approx(3 * SLOTS / nodes, rel=0.1)


def test_spreading_says_what_it_waits_for() -> None:
    model = gathered()
    model.silent = {3}
    assert ask_to_spread(model) == "node 3 does not report to the controller"
    model.silent, model.maxmemory, model.thresholds = set(), model.stored, Thresholds(groups_max=3)
    assert "too little memory or disk space" in ask_to_spread(model)
    assert model.slots() == [GATHERED, 1, 1]


@pytest.mark.parametrize(
    ("nodes", "facts", "text"),
    [
        (3, {}, "holds all the data; they spread when cluster clients keep its leader 50% busy"),
        (3, {"splits_by_size": True}, "at 537 MB or when cluster clients"),
        (6, {}, "at 537 MB"),
        (3, {"maxmemory": GIB}, "they spread when cluster clients keep its leader 50% busy"),
        (6, {"maxmemory": GIB}, "as soon as all nodes are ready"),
        (3, {"may_gather": False}, "the layout is fixed"),
    ],
)
def test_explanation_has_the_thresholds_that_apply(nodes: int, facts: dict[str, object], text: str) -> None:
    cluster = ClusterState(replace(grown(nodes).facts(), **facts), Thresholds())
    assert text in why_together(cluster, 1, is_on=True)


@pytest.mark.parametrize(("nodes", "limit"), [(3, 3), (3, 4), (6, 3), (6, 6)])
def test_large_cluster_at_its_group_limit_is_spread_by_splits(nodes: int, limit: int) -> None:
    model = grown(nodes)
    model.stored, model.thresholds, model.log = GIB, Thresholds(groups_max=limit), []
    assert ask_to_spread(model) == ""
    assert not any(isinstance(each.action, BeginMigration) for each in model.log)
    count = min(nodes, limit)
    assert list(filter(None, model.slots())) == pytest.approx([SLOTS / count] * count, rel=0.1)


def test_spreading_is_not_done_while_a_split_is_imminent() -> None:
    model = Model()
    assert ask_to_spread(model) == ""
    model.splits_by_size = True
    model.stored, model.thresholds = 30 * GIB, Thresholds(sized_after_ms=math.inf)
    assert "must be split" in ask_to_spread(model)
