"""The controller adapts the layout to real clients of a cluster in memory."""

from __future__ import annotations

import json
import logging
from dataclasses import replace

import pytest
from msgspec import msgpack

from redraft.base.limits import TICK_MS
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.balancer.load_reports import Traffic, decode_report, encode_report
from redraft.node.control import controller
from redraft.node.node_api import NodeApi
from redraft.node.transport.reactor import Reactor
from redraft.server.ports.moved_slots import JUST_MOVED
from redraft.simulation.world.stand_ins import bare_front_end
from redraft.topology.slot_migrations import CancelMigration
from redraft.topology.slots import SLOTS, slot_count
from tests.rules import checks, cluster_rules
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

SECOND_MS = 100
"""Between two reports."""
ON = {"controller": True, "controller_interval_ms": SECOND_MS}
GATHERED = SLOTS - 2
EVEN = [5461, 5461, 5462]


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    original = controller.thresholds_of
    monkeypatch.setattr(controller, "REPORT_MS", SECOND_MS)
    monkeypatch.setattr(controller, "thresholds_of", lambda config: replace(original(config), rest_ms=100.0))


def founded(**facts):
    """Return a kind of cluster that was founded otherwise."""

    class Founded(Cluster):
        def standing(self, number):
            return replace(super().standing(number), **facts)

    return Founded


def slots(site):
    return [slot_count(group.slots) for group in site.cluster.nodes[1].topology.current.groups]


def use(site, clients, seconds=8, until=lambda: False):
    """Let each (client, key) send 50 commands a second; none gets an error."""
    for _ in range(seconds):
        for client, key in clients:
            for _ in range(5):
                client.post("INCR", key)
            assert all(isinstance(client.next(), int) for _ in range(5))
        site.run(SECOND_MS)
        if until():
            return True
    return False


def report(site):
    return json.loads(site.client(site.cluster.leader(0)).call("REDRAFT", "CONTROLLER"))


def leaders(site):
    return [site.cluster.leader(group) for group in (1, 2, 3)]


def masters(site, node):
    return [site.fronts[node].leaders.last_leader_id(group) for group in (1, 2, 3)]


@pytest.mark.slow
@checks(cluster_rules.GROUP_KEEPS_SLOT_AND_PRIMARY)
def test_slots_are_gathered_follow_their_clients_and_are_spread_for_cluster_clients():
    """Blocked clients, keys and the masters that cluster clients see last through all of it."""
    with ServedCluster(**ON) as site:
        worker, second, third = site.client(1), site.client(2), site.client(3)
        second.call("MSET", "a", 1, "b", 2, "c", 3)
        worker.post("BLPOP", "{a}q", "{b}q", 0)
        seen, original = set(), site.cycle
        site.cycle = lambda: (original(), seen.update(tuple(masters(site, node)) for node in (1, 2, 3)))
        assert use(site, [(second, "n")], 12, lambda: slots(site) == [GATHERED, 1, 1])
        assert "gathered in group 1 and led by node 2: the clients of node 2 send" in report(site)["layout"]
        assert use(site, [(third, "n")], 30, lambda: leaders(site) == [3, 2, 3])

        home = site.client(1, port="primary_port")
        assert not use(site, [(home, "{b}n")], 8, lambda: slots(site) != [GATHERED, 1, 1])
        for clock in site.cluster.clocks.values():
            clock.busy = 0.9
        assert use(site, [(home, "{b}n")], 20, lambda: slots(site) == EVEN)
        assert seen == {(1, 2, 3)}
        assert second.call("MGET", "a", "b", "c") == ["1", "2", "3"]
        second.call("RPUSH", "{b}q", "job")
        assert worker.next() == ["{b}q", "job"]


def test_chosen_groups_share_a_leader_behind_their_primaries():
    """A primary forwards.  While it is down, the leader takes its clients."""
    with ServedCluster(kind=founded(groups_given=True), **ON) as site:
        assert use(site, [(site.client(2), "n")], 30, lambda: leaders(site) == [2, 2, 2])
        assert slots(site) == EVEN
        second, third = (site.client(node, port="primary_port") for node in (2, 3))
        assert third.call("SET", "a", 1) == "OK"
        assert "MOVED" in str(second.call("GET", "a"))
        assert (second.call("KEYS", "a"), third.call("KEYS", "a")) == ([], ["a"])
        assert len({each[2][1] for each in second.call("CLUSTER", "SLOTS")}) == 3

        site.cluster.crash(3)
        assert site.cluster.run(5000, until=lambda: masters(site, 2) == [1, 2, 2])
        site.run(10 * TICK_MS)
        assert str(second.call("KEYS", "a")) == JUST_MOVED
        assert (second.call("GET", "a"), second.call("KEYS", "a")) == ("1", ["a"])
        assert len({each[2][1] for each in second.call("CLUSTER", "SLOTS")}) == 2


def test_placement_of_an_operator_ends_the_sharing_even_without_a_controller():
    with ServedCluster(kind=founded(groups_given=True), **ON) as site:
        assert use(site, [(site.client(2), "n")], 30, lambda: leaders(site) == [2, 2, 2])
        for node in (1, 2, 3):
            site.client(node).call("CONFIG", "SET", "controller", "no")
        site.client(1).call("REDRAFT", "MOVE-GROUP", 1, 3, 1, 2)
        assert site.cluster.run(5000, until=lambda: leaders(site) == [3, 2, 3])


@pytest.mark.slow
@checks(cluster_rules.SPANNED_DATA_STAYS_TOGETHER)
def test_pipelines_keep_the_data_in_one_group_across_a_restart_until_room_runs_short(gathered):
    site, client = gathered, gathered.client(1)

    def main_groups():
        return sum(count > 1 for count in slots(site))

    assert client.call("CONFIG", "SET", "maxmemory", 4_000_000) == "OK"
    for _ in range(5):
        client.send(b"".join(request("INCR", f"n{key}") for key in range(20)))
        assert all(isinstance(client.next(), int) for _ in range(20))
        site.run(SECOND_MS)
    site.restart(site.cluster.leader(0))
    site.cluster.join(1)
    assert not site.cluster.run(12_000, until=lambda: main_groups() > 1)
    site.reactors[4] = Reactor()
    site.fronts[4] = bare_front_end(site.cluster.nodes[4].api, site.reactors[4])
    assert "standard clients span slots" in site.cluster.nodes[4].api.status()["why_together"]
    site.client(1).call("MSET", *(word for key in range(210) for word in (f"k{key}", "v" * 10_000)))
    assert site.cluster.run(20_000, until=lambda: main_groups() > 1)


def test_burst_moves_nothing():
    with ServedCluster(**ON) as site:
        use(site, [(site.client(1), "n")] * 20, 1)
        site.run(6 * SECOND_MS)
        assert not report(site)["decisions"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "facts", [{"groups_given": True, "founding_semantics": RELEASE_0_3}, {"founding_semantics": 0}]
)
def test_older_clusters_are_gathered_only_on_request(facts):
    with ServedCluster(kind=founded(**facts), upgrade_delay_ms=0, **ON) as site:
        client = site.client(1)
        use(site, [(client, "n")], 6)
        assert "the layout is fixed" in report(site)["layout"]
        assert slots(site) == EVEN
        assert client.call("CONFIG", "SET", "controller-layout", "adaptive") == "OK"
        assert use(site, [(client, "n")], 8, lambda: slots(site) == [GATHERED, 1, 1])


@checks(cluster_rules.LAYOUT_STORED_IN_TOPOLOGY)
@pytest.mark.parametrize(
    ("port", "command"),
    [
        ("client_port", ("REDRAFT", "MOVE-SLOTS", "0-9", 2)),
        ("client_port", ("REDRAFT", "MOVE-GROUP", 1, 1, 3, 2)),
        ("primary_port", ("CLUSTER", "MIGRATION", "IMPORT", 0, 9)),
    ],
)
def test_placement_of_an_operator_fixes_the_layout_at_all_nodes(port, command):
    with ServedCluster(**ON) as site:
        assert int(site.client(2, port=port).call(*command)) > 0
        client = site.client(3)
        use(site, [(client, "n")], 6)
        assert not report(site)["decisions"]
        assert client.call("CONFIG", "GET", "controller-layout") == ["controller-layout", "fixed"]
        assert client.call("CONFIG", "SET", "maxmemory-policy", "volatile-ttl") == "OK"
        assert not report(site)["split_size"]
        assert client.call("CONFIG", "SET", "controller-layout", "fixed") == "OK"
        assert report(site)["split_size"] == 8 << 30


def test_traffic_counts_commands_on_keys_by_port():
    with ServedCluster() as site:
        client, meter = site.client(1), site.fronts[1].stats.traffic
        take = meter.take
        site.cluster.nodes[1].controller.take_traffic = Traffic
        for line in (
            "PING",
            "INFO",
            "PUBLISH news x",
            "GET a",
            "DEL a",
            "MSET a 1 b 2",
            "MULTI",
            "INCR a",
            "EXEC",
        ):
            client.call(*line.split())
        client.call("EVAL", "return redis.call('get', KEYS[1])", 1, "a")
        assert take() == Traffic(6, scripts=1, sampled=6, cross_writes=1)  # The script counts once.
        client.call("CONFIG", "RESETSTAT")
        site.run(2 * TICK_MS)
        site.client(1, port="primary_port").call("GET", "b")
        assert take() == Traffic(1, 0, 1, sampled=1)
        for each in [client] * 9 + [site.client(1, port="primary_port")]:
            each.call("GET", "b")
        assert take() == Traffic(10, 0, 1, sampled=10)


def test_load_report_includes_the_traffic():
    with ServedCluster() as site:
        node = site.cluster.nodes[1]
        new = node.controller._load.measure(site.cluster.now + 1000, Traffic(5))
        assert decode_report(encode_report(new)).traffic.commands > 0


def test_load_report_of_release_0_9_is_understood():
    report = decode_report(msgpack.encode([0.5, False, [], [9, 0, 1, 2, 9, 3, 4, 500.0]]))
    assert (report.traffic, report.machine_memory) == (Traffic(9, 0, 1, 2, 9, 3, 4), None)


@pytest.fixture
def gathered():
    with ServedCluster(ordered_pipelines=True, **ON) as site:
        site.client(1).call("MSET", "a", 1, "b", 2, "c", 3)
        assert use(site, [(site.client(1), "n")], 12, lambda: slots(site) == [GATHERED, 1, 1])
        finish_migrations(site)
        yield site


def finish_migrations(site):
    nodes = site.cluster.nodes.values()
    assert site.cluster.run(10_000, until=lambda: not any(node.topology.current.migrations for node in nodes))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("REDRAFT SPLIT-GROUP 2", [5461, 2731, 5462, 2730]),
        ("REDRAFT SPLIT-GROUP 2 SLOTS 6000-6099", [5461, 5361, 5462, 100]),
        ("REDRAFT MOVE-SLOTS 6000-6099 1", [5561, 5361, 5462]),
        ("REDRAFT MOVE-SLOTS 8000-8999 3", [5461, 4461, 6462]),
        ("CLUSTER MIGRATION IMPORT 6000 6099", [5561, 5361, 5462]),
        ("REDRAFT MOVE-SLOTS 0-99 2; REDRAFT SPLIT-GROUP 3", [5361, 5561, 2731, 2731]),
        ("REDRAFT MERGE-GROUPS 3 2; REDRAFT MOVE-SLOTS 12000-12099 1", [5561, 10823, 0]),
        ("REDRAFT SPLIT-GROUP 1; REDRAFT SPLIT-GROUP 3", [5461, 2731, 2048, 4096, 2048]),
        ("REDRAFT SPLIT-GROUP 1 SLOTS 0-99", [GATHERED - 100, 1, 1, 100]),
    ],
)
def test_gathered_slots_are_spread_if_a_command_needs_equal_groups(gathered, commands, expected):
    operator = gathered.client(1, port="primary_port")
    for command in commands.split(";"):
        assert int(operator.call(*command.split())) > 0
        finish_migrations(gathered)
    use(gathered, [(gathered.client(2), "n")], 6)
    assert slots(gathered) == expected
    assert gathered.client(3).call("MGET", "a", "b", "c") == ["1", "2", "3"]


def test_command_that_is_wrong_in_both_layouts_spreads_nothing(gathered):
    for command in ("SPLIT-GROUP 9", "SPLIT-GROUP 2 NODES 7", "MOVE-SLOTS 0-99 1", "DROP-GROUP 2"):
        assert str(gathered.client(1).call("REDRAFT", *command.split())).startswith("ERR")
    assert slots(gathered) == [GATHERED, 1, 1]
    assert gathered.cluster.nodes[1].controller.adapts


@pytest.mark.slow
def test_new_node_explains_the_layout_and_its_group_is_not_in_the_way(gathered, caplog):
    with caplog.at_level(logging.INFO, "redraft.node"):
        gathered.cluster.join(1)
        gathered.cluster.run(4000)
    assert slots(gathered) == [GATHERED - 1, 1, 1, 1]
    sentence = gathered.cluster.nodes[2].api.status()["why_together"]
    assert "redraft slots spread" in sentence
    assert caplog.messages.count(sentence) == 1
    gathered.reactors[4] = Reactor()
    gathered.fronts[4] = bare_front_end(gathered.cluster.nodes[4].api, gathered.reactors[4])
    assert gathered.client(1).call("REDRAFT", "MOVE-SLOTS", "16284-16383", 1) > 0
    finish_migrations(gathered)
    assert slots(gathered) == [5561, 5461, 5362, 0]


@pytest.mark.slow
def test_spreading_outlasts_its_controller_and_plain_clients_until_it_is_handed_back(gathered):
    site = gathered
    assert site.client(2).call("CONFIG", "SET", "controller-layout", "spread") == "OK"
    assert site.cluster.catch(2000, lambda: site.cluster.nodes[1].topology.current.migrations)
    site.restart(1)
    clients = [(site.client(2), "n")]
    assert use(site, clients, 80, lambda: (slots(site), leaders(site)) == (EVEN, [1, 2, 3]))
    assert not use(site, clients, 12, lambda: (slots(site), leaders(site)) != (EVEN, [1, 2, 3]))
    site.client(2).call("CONFIG", "SET", "controller-layout", "adaptive")
    assert use(site, clients, 30, lambda: slots(site) == [GATHERED, 1, 1])


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["was cancelled", "has no leader", "is over maxmemory"])
def test_command_fails_if_the_slots_cannot_be_spread_first(gathered, monkeypatch, problem):
    cluster, operator = gathered.cluster, gathered.client(1)
    node = cluster.nodes[1].api
    operator.post("REDRAFT", "SPLIT-GROUP", 2)
    assert cluster.catch(2000, lambda: node.topology.migrations)
    if problem == "was cancelled":
        cluster.change(1, CancelMigration(node.topology.migrations[0].migration_id))
    elif problem == "has no leader":
        cluster.partition(1, 2)
        cluster.partition(1, 3)
        gathered.run(node.config.request_timeout_ms)
    else:
        monkeypatch.setattr(NodeApi, "is_over_memory", True)
    assert f"{problem}: repeat the command" in str(operator.next())
    assert node.topology.gathering.home == 1
