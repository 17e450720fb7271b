"""The controller on real nodes: it replaces dead nodes, empties drained ones and fills new ones."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import pytest

from redraft.accel.scan import key_slot
from redraft.base.configuration.config import Config
from redraft.node.balancer.facts import ClusterFacts
from redraft.node.balancer.load_reports import NodeReport
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control import cluster_stats, fills
from redraft.node.control.cluster_stats import ClusterStats
from redraft.node.control.controller import thresholds_of
from redraft.node.control.reconciler import Reconciler
from redraft.replica.topology_applier import reason_of
from redraft.simulation.world.patching import replaced
from redraft.topology.records import Topology
from redraft.topology.slots import SLOTS
from redraft.topology.state import TOPOLOGY_GROUP, Drain, Place, Remove
from tests.support.node.cluster_in_memory import Cluster

DEAD_MS = 3000
ON: dict[str, Any] = {"controller": True, "controller_dead_node_ms": DEAD_MS}


def cluster_of(size: int, groups: int, **settings: object) -> Cluster:
    """A cluster under the controller, with its leaders elected."""
    cluster = Cluster(size, groups, settings=ON | settings)
    cluster.elect()
    return cluster


def topology_of(cluster: Cluster) -> Topology:
    """The topology as the leader of its group has it."""
    return cluster.nodes[cluster.leader(TOPOLOGY_GROUP)].topology.current


def counts(cluster: Cluster) -> Counter[int]:
    """Replicas by node, as they are placed."""
    return Counter(voter for group in topology_of(cluster).groups for voter in group.voters)


def settled(cluster: Cluster) -> bool:
    """Whether nothing is being reconfigured, and the controller would change nothing."""
    leader = cluster.leader(TOPOLOGY_GROUP)
    if not leader:
        return False
    status = cluster.nodes[leader].controller.status()
    known = status["decides"] and len(status["groups"]) == cluster.groups
    moving = any(group.reconfiguring for group in topology_of(cluster).groups)
    return known and not moving and not status["plan"]


def come_to_rest(cluster: Cluster) -> None:
    """Let time pass until the controller has nothing more to do."""
    assert cluster.run(120_000, until=lambda: settled(cluster)), "it does not come to rest"


def led_as_placed(cluster: Cluster) -> bool:
    """Whether each group is led by the first of its voters."""
    return all(cluster.leader(each.group_id) == each.voters[0] for each in topology_of(cluster).groups)


def decisions(cluster: Cluster) -> list[dict[str, Any]]:
    """Return the decisions of all running nodes, in order of time."""
    told = [each for node in cluster.nodes.values() for each in node.controller.status()["decisions"]]
    return sorted(told, key=lambda each: each["wall_ms"])


def facts_of(cluster: Cluster) -> ClusterFacts:
    """What the leader of the topology group knows."""
    node = cluster.nodes[cluster.leader(TOPOLOGY_GROUP)]
    return node.controller._stats.facts(cluster.now)


def test_replicas_of_a_dead_node_are_restored_elsewhere() -> None:
    """Five nodes, one dies for good: each group has three replicas again, on living nodes, with its keys."""
    cluster = cluster_of(5, 3)
    come_to_rest(cluster)
    for group in (1, 2, 3):
        cluster.call(1, [b"SET", b"{%d}" % group, b"v"], write=True, group=group)
    leader = cluster.leader(TOPOLOGY_GROUP)
    victim = next(node for node in (3, 4, 2, 5, 1) if node != leader and counts(cluster)[node])
    before = len(decisions(cluster))
    cluster.crash(victim)
    cluster.run(DEAD_MS - 1000)
    assert counts(cluster)[victim], "not before it has been dead for long enough"
    cluster.run(2000)
    come_to_rest(cluster)
    assert victim not in counts(cluster)
    for record in topology_of(cluster).groups:
        assert len(record.voters) == 3
        for voter in record.voters:
            replica = cluster.nodes[voter].replicas[record.group_id]
            assert set(replica.raft.configuration.voters) == set(record.voters)
            assert replica.applier.keyspace.key_count == 1
    made = decisions(cluster)[before:]
    assert {each["kind"] for each in made} <= {"restore", "replicas", "leaders"}
    assert f"node {victim} has been dead for" in made[0]["reason"]
    assert {each["outcome"] for each in made} == {"done"}


def test_next_leader_of_the_topology_group_takes_over_the_decisions() -> None:
    """It counts the time that a node is dead from when it began to watch."""
    cluster = cluster_of(5, 5)
    come_to_rest(cluster)
    victim = cluster.leader(TOPOLOGY_GROUP)
    cluster.crash(victim)
    come_to_rest(cluster)
    cluster.run(DEAD_MS + 2000)
    come_to_rest(cluster)
    assert victim not in counts(cluster)
    assert all(len(record.voters) == 3 for record in topology_of(cluster).groups)


def test_restart_of_a_node_moves_nothing() -> None:
    """A node that comes back before it counts as dead keeps its replicas."""
    cluster = cluster_of(5, 5)
    come_to_rest(cluster)
    before = topology_of(cluster).groups
    victim = next(node for node in cluster.nodes if node != cluster.leader(TOPOLOGY_GROUP))
    cluster.crash(victim)
    cluster.run(DEAD_MS - 1000)
    cluster.start(victim)
    cluster.run(3 * DEAD_MS)
    assert [set(group.voters) for group in topology_of(cluster).groups] == [
        set(group.voters) for group in before
    ]


def test_node_that_comes_back_late_gets_other_replicas() -> None:
    """Its old replicas are dropped; in the end all nodes have as many."""
    cluster = cluster_of(5, 5)
    come_to_rest(cluster)
    victim = next(node for node in cluster.nodes if node != cluster.leader(TOPOLOGY_GROUP))
    cluster.crash(victim)
    cluster.run(DEAD_MS + 2000)
    come_to_rest(cluster)
    assert victim not in counts(cluster)
    cluster.start(victim)
    cluster.run(3000)
    come_to_rest(cluster)
    assert set(counts(cluster).values()) == {3}
    assert cluster.run(30_000, until=lambda: len(cluster.nodes[victim].replicas) == 4)


def test_suspended_process_takes_no_node_for_dead() -> None:
    """All nodes stood still for a minute, so none has seen another one silent for so long."""
    cluster = cluster_of(5, 5)
    come_to_rest(cluster)
    before = topology_of(cluster).groups
    cluster.now += 60_000
    cluster.elect()
    assert all(facts.dead_ms < DEAD_MS for facts in facts_of(cluster).nodes.values())
    cluster.run(5000)
    assert [set(group.voters) for group in topology_of(cluster).groups] == [
        set(group.voters) for group in before
    ]


def test_drained_node_can_be_removed_at_once() -> None:
    """First it leads no group, then it has no replica; its removal waits for nothing."""
    cluster = cluster_of(5, 5)
    come_to_rest(cluster)
    node = next(node for node in cluster.nodes if node != cluster.leader(TOPOLOGY_GROUP))
    cluster.change(cluster.leader(TOPOLOGY_GROUP), Drain(node, draining=True))
    come_to_rest(cluster)
    assert node not in counts(cluster)
    assert cluster.run(10_000, until=lambda: list(cluster.nodes[node].replicas) == [TOPOLOGY_GROUP])
    asked = next(number for number in cluster.nodes if number != node)
    cluster.change(asked, Remove(node))
    assert cluster.run(1000, until=lambda: topology_of(cluster).was_removed(node))


def test_joined_node_gets_its_share() -> None:
    """Replicas and leaders, one after another."""
    cluster = cluster_of(3, 4)
    come_to_rest(cluster)
    new = cluster.join(1)
    cluster.run(3000)
    come_to_rest(cluster)
    assert set(counts(cluster).values()) == {3}
    leads = Counter(group.voters[0] for group in topology_of(cluster).groups)
    assert leads[new] == 1
    assert cluster.run(10_000, until=lambda: led_as_placed(cluster))


@pytest.mark.slow
@pytest.mark.parametrize("off", [{"controller": False}, {"controller_off": ("restore",)}])
def test_decisions_that_are_switched_off_are_only_shown(off: dict[str, Any]) -> None:
    """Switched on again at run time they are carried out."""
    cluster = cluster_of(5, 5, **off)
    cluster.run(3000)
    victim = next(node for node in cluster.nodes if node != cluster.leader(TOPOLOGY_GROUP))
    cluster.crash(victim)
    cluster.run(DEAD_MS + 5000)
    assert counts(cluster)[victim] == 3
    node = cluster.nodes[cluster.leader(TOPOLOGY_GROUP)]
    status = node.controller.status()
    assert bool(status["plan"]) is ("controller" in off)
    for each in cluster.nodes.values():
        each.api.reconfigure(each.context.config.changed(controller="yes", controller_off=""))
    cluster.run(2000)
    come_to_rest(cluster)
    assert victim not in counts(cluster)


@pytest.mark.slow
def test_facts_are_what_the_nodes_have() -> None:
    """Keys, bytes, rates, CPU, leaders and configurations, as of a report a second ago at most."""
    cluster = cluster_of(3, 2)
    cluster.clocks[2].busy = 0.5
    for number in range(40):
        cluster.call(1, [b"SET", b"{%d}" % number, b"v" * 100], write=True, group=1)
        cluster.call(3, [b"GET", b"{%d}" % number], write=False, group=1)
        cluster.run(1000)
    facts = facts_of(cluster)
    assert set(facts.nodes) == {1, 2, 3}
    assert facts.nodes[2].cpu == pytest.approx(0.5, abs=0.1)
    assert facts.nodes[1].cpu == 0.0
    group = facts.groups[1]
    assert group.leader == cluster.leader(1)
    assert group.keys == 40
    assert group.bytes == cluster.nodes[group.leader].replicas[1].applier.keyspace.stored_bytes
    assert group.requests == pytest.approx(2.0, rel=0.25)
    assert sorted(group.configuration) == [1, 2, 3]
    assert group.steady_ms >= 39_000
    assert facts.groups[2].requests == 0.0


def test_old_load_reports_are_ignored() -> None:
    """A node that answers, but does not report its load, is left alone; a silent one is dead."""
    cluster = cluster_of(5, 5)
    come_to_rest(cluster)
    cluster.run(5000)  # until the first of the voters leads the topology group
    other = 5
    assert cluster.leader(TOPOLOGY_GROUP) != other
    cluster.nodes[other].controller._reported_ms = float("inf")
    cluster.run(7000)
    facts = facts_of(cluster)
    assert other not in facts.nodes
    assert all(group.leader != other for group in facts.groups.values())
    cluster.crash(other)
    cluster.run(1000)
    assert facts_of(cluster).nodes[other].dead_ms > 500


@pytest.fixture
def small_groups_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """A hundred keys are worth a migration, and two seconds are enough to measure them."""

    def sooner(config: Config) -> Thresholds:
        return replace(
            thresholds_of(config), least_bytes=1000.0, steady_after_ms=2000.0, slots_per_move_max=SLOTS
        )

    monkeypatch.setattr("redraft.node.control.controller.thresholds_of", sooner)


def fill(cluster: Cluster, keys: int) -> None:
    """Write so many keys, each to its group."""
    names = [b"key:%d" % number for number in range(keys)]
    for group in range(1, cluster.groups + 1):
        owned = [name for name in names if cluster.nodes[1].topology.group_of_slot[key_slot(name)] == group]
        replies = cluster.call(1, *([b"SET", name, b"v"] for name in owned), write=True, group=group)
        assert set(replies) == {b"+OK\r\n"}


@pytest.mark.usefixtures("small_groups_count")
def test_groups_are_split_onto_nodes_that_lead_none() -> None:
    """Two nodes join a cluster of three groups: in the end all five lead, and every key is there once."""
    cluster = cluster_of(3, 3)
    fill(cluster, 1500)
    cluster.join(1)
    cluster.join(1)

    def spread() -> bool:
        return {cluster.leader(each.group_id) for each in topology_of(cluster).groups} == {1, 2, 3, 4, 5}

    assert cluster.run(300_000, until=lambda: bool(cluster.leader(TOPOLOGY_GROUP)) and spread())
    assert cluster.run(60_000, until=lambda: not topology_of(cluster).migrations)
    assert len(topology_of(cluster).groups) == 5
    led = [cluster.nodes[cluster.leader(number)].replicas[number] for number in range(1, 6)]
    assert sum(replica.applier.keyspace.key_count for replica in led) == 1500
    assert all(replica.applier.keyspace.key_count for replica in led)
    assert [each["kind"] for each in decisions(cluster)].count("split") == 2


@pytest.mark.usefixtures("small_groups_count")
@pytest.mark.parametrize("groups", [1, 2])
@pytest.mark.slow
def test_cluster_keeps_the_number_of_groups_that_was_chosen(groups: int) -> None:
    """Commands may use any keys of a group together, so a split breaks programs; a setting allows it."""
    cluster = cluster_of(3, groups)
    fill(cluster, 1500)
    cluster.run(60_000)
    assert len(topology_of(cluster).groups) == groups
    for node in cluster.nodes.values():
        node.api.reconfigure(node.context.config.changed(controller_groups_max=3))
    assert cluster.run(60_000, until=lambda: len(topology_of(cluster).groups) == 3)


def test_cluster_with_localities_survives_a_zone() -> None:
    """Nodes announce where they stand; replicas and leaders follow, and so does the topology group."""
    cluster = cluster_of(4, 3, leader_locality="zone=a")
    for node, zone in zip(cluster.nodes.values(), "aabc", strict=True):
        node.api.reconfigure(cluster.config.changed(locality=f"zone={zone}"))
    cluster.run(1000)
    come_to_rest(cluster)
    assert cluster.run(20_000, until=lambda: {cluster.leader(group) for group in (1, 2, 3)} == {1, 2})
    assert [row["locality"][-1] for row in cluster.nodes[3].api.status()["nodes"]] == list("aabc")
    cluster.crash(1)
    cluster.crash(2)
    assert cluster.run(5000, until=lambda: all(cluster.leader(group) for group in range(4)))


def test_leader_with_more_learners_than_turns_still_replaces_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has taken over a group with a learner; then both are placed elsewhere, and neither waits."""
    cluster = Cluster(3, 2, settings={"controller_sends_per_node": 1})
    cluster.elect()
    slow, other = cluster.join(1), cluster.join(1)
    caught_up = Reconciler._caught_up
    monkeypatch.setattr(Reconciler, "_caught_up", lambda *args: args[2] != slow and caught_up(*args))

    def has_learner(group: int, leader: int) -> bool:
        replica = cluster.nodes[leader].replicas[group]
        return replica.leads and replica.raft.configuration.learners == (slow,)

    for group, voters in ((1, (1, 2, slow)), (2, (2, 1, slow)), (2, (1, 2, slow))):
        assert reason_of(cluster.change(1, Place(group, voters, replacing=True))) is None
        assert cluster.run(20_000, until=partial(has_learner, group, voters[0]))
    for group in (1, 2):
        cluster.change(1, Place(group, (1, 2, other), replacing=True))
    assert cluster.run(20_000, until=lambda: not cluster.nodes[1].topology.reconfiguring)


@pytest.mark.slow
@pytest.mark.parametrize("is_restore", [False, True])
def test_learners_on_a_full_disk_hold_up_no_others(monkeypatch: pytest.MonkeyPatch, is_restore: bool) -> None:
    """They have both turns of the node that leads all groups, and end once there is room."""
    monkeypatch.setattr(fills, "STALLED_MS", 1000)
    cluster = Cluster(3, 3, settings={"controller_dead_node_ms": DEAD_MS})
    cluster.elect()
    full, other = cluster.join(1), cluster.join(1)
    for group in (2, 3):
        cluster.change(1, Place(group, (1, 2, 3)))
    assert cluster.run(20_000, until=lambda: {cluster.leader(group) for group in (1, 2, 3)} == {1})
    cluster.run(500)
    files, leader = cluster.snapshot_files[full], cluster.nodes[1]
    capacity, files.capacity = files.capacity, 0
    for group in (1, 2):
        cluster.change(1, Place(group, (1, 2, full)))
    assert cluster.run(5000, until=lambda: leader.replicas[2].raft.configuration.learners == (full,))
    if is_restore:
        cluster.crash(3)
        for node in cluster.nodes.values():
            node.api.reconfigure(node.context.config.changed(controller=True))
    else:
        cluster.change(1, Place(3, (1, 2, other)))
    assert cluster.run(20_000, until=lambda: other in leader.replicas[3].raft.configuration.voters)
    assert {1, 2} <= set(leader.topology.reconfiguring)
    files.capacity = capacity
    assert cluster.run(20_000, until=lambda: {1, 2}.isdisjoint(leader.topology.reconfiguring))


@pytest.mark.slow
@pytest.mark.parametrize("has_reported", [False, True])
def test_leaderless_group_counts_with_its_last_size_or_the_mean(has_reported: bool) -> None:
    cluster = cluster_of(3, 2, controller=False)
    cluster.call(1, [b"SET", b"{b}", b"v" * 1000], write=True, group=1)
    cluster.run(3000)
    controller = cluster.nodes[cluster.leader(TOPOLOGY_GROUP)].controller
    stats, sizes = controller._stats, {group: each.bytes for group, each in facts_of(cluster).groups.items()}
    assert sizes[1] > sizes[2]
    add_report = stats.add_report

    def without_group(_stats: ClusterStats, node: int, report: NodeReport, now_ms: float) -> None:
        groups = [each for each in report.groups if each.group_id != 2]
        add_report(node, msgspec.structs.replace(report, groups=groups), now_ms)

    with replaced(ClusterStats, add_report=without_group):
        cluster.run(3000)
        assert 2 not in facts_of(cluster).groups
        cluster.run(6000)
        if not has_reported:
            stats.stop_watching()
            assert 2 not in facts_of(cluster).groups
            cluster.run(cluster_stats.UNREPORTED_MS + 1000)
        group = facts_of(cluster).groups[2]
    assert (group.leader, group.bytes) == (0, sizes[2 if has_reported else 1])
