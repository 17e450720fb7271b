"""REDRAFT STOPPING: nodes and machines that want to stop at the same time take turns."""

import json
import random
from dataclasses import replace
from functools import partial

import pytest

from redraft.base.checks import Check, StopStep
from redraft.commands.semantics import FLOOR
from redraft.node.peers import peer_progress
from redraft.topology.state import TOPOLOGY_GROUP, Place
from tests.support.campaign import seeds
from tests.support.node import cluster_in_memory
from tests.support.server.watched_cluster import WatchedCluster, with_a_machine

RESERVE, ANNOUNCE = ("REDRAFT", "STOPPING", "RESERVE"), ("REDRAFT", "STOPPING", "ANNOUNCE")
CHECK = ("REDRAFT", "STATUS", "CHECK", "safe-to-stop")


def reason(site, node, words):
    return json.loads(site.client(node).call(*words))["reason"]


def granted(site, nodes):
    """Let some nodes reserve in the same tick, and return those that may stop."""
    clients = {node: site.client(node) for node in nodes}
    for client in clients.values():
        client.post(*RESERVE)
    return [node for node, client in clients.items() if not json.loads(client.next())["reason"]]


def place(site, placements):
    for group, voters in placements.items():
        site.cluster.change(3, Place(group, voters))
    site.run(3000)


@pytest.fixture
def site():
    with WatchedCluster() as site:
        yield site


def test_one_of_three_nodes_that_reserve_together_may_stop(site):
    assert [reason(site, node, CHECK) for node in (1, 2, 3)] == ["", "", ""]
    assert granted(site, (3, 2, 1)) == [1]
    assert "(node 1: about to stop)" in reason(site, 2, CHECK)
    assert granted(site, (2, 3)) == []
    assert granted(site, (1,)) == [1]


def test_two_of_five_voters_may_stop():
    with WatchedCluster(size=5) as site:
        place(site, dict.fromkeys((TOPOLOGY_GROUP, 1, 2, 3), (1, 2, 3, 4, 5)))
        assert granted(site, (1, 2, 3, 4, 5)) == [1, 2]
        assert granted(site, (3,)) == []


@pytest.mark.parametrize("size", [3, 5])
def test_some_node_and_never_a_majority_may_stop_however_the_messages_cross(size):
    """Each node is also asked for an ordinary check, whose answers may still be on their way."""
    with WatchedCluster(size=size, groups=1) as site:
        cluster, nodes = site.cluster, tuple(range(1, size + 1))
        place(site, dict.fromkeys((TOPOLOGY_GROUP, 1), nodes))
        for seed in seeds(20, 200):
            rng, verdicts = random.Random(seed), {step: {} for step in (StopStep.NONE, StopStep.RESERVE)}
            calls = [(node, step) for node in nodes for step in verdicts]
            for node, step in rng.sample(calls, len(calls)):
                then = partial(verdicts[step].__setitem__, node)
                site.fronts[node].siblings.check(Check.SAFE_TO_STOP, then, step)
                for turn in rng.choices(nodes, k=rng.randrange(size)):
                    cluster._turn(turn)
            cluster.run(1000)
            reserved = verdicts[StopStep.RESERVE]
            passed = [node for node in nodes if not reserved[node].reason]
            assert 0 < len(passed) <= size // 2, f"seed {seed}"
            for node in passed:
                cluster.nodes[node].progress.take(StopStep.RELEASE)


def test_node_that_dies_with_its_reservation_holds_the_others_back_until_it_returns(site):
    assert granted(site, (2,)) == [2]
    site.crash(2)
    assert granted(site, (1, 3)) == []
    site.start(2)
    site.run(3000)
    assert granted(site, (1, 3)) == [1]


def test_nodes_take_turns_before_the_switch_of_an_upgrade(monkeypatch):
    monkeypatch.setattr(cluster_in_memory.Link, "semantics", FLOOR)
    with WatchedCluster() as site:
        assert site.cluster.nodes[1].context.semantics == FLOOR
        assert granted(site, (1, 2, 3)) == [1]


def test_reservation_outlasts_a_later_failure_until_it_expires(site, monkeypatch):
    assert granted(site, (2,)) == [2]
    assert granted(site, (1, 2)) == []
    assert "(node 2: about to stop)" in reason(site, 3, CHECK)
    monkeypatch.setattr(peer_progress, "STOP_NOTICE_MS", 2000)
    site.run(2000)
    assert granted(site, (3,)) == [3]


def test_only_a_reservation_keeps_a_node_from_being_ready(site, monkeypatch):
    def readiness():
        return [reason(site, node, ("REDRAFT", "STATUS", "CHECK", "node")) for node in (1, 2, 3)]

    assert reason(site, 3, ANNOUNCE) == ""
    assert granted(site, (1, 2)) == [1]
    assert readiness() == ["the node is about to stop", "", ""]
    monkeypatch.setattr(peer_progress, "STOP_NOTICE_MS", 2000)
    site.run(2000)
    assert readiness() == ["", "", ""]


def test_announcement_holds_nobody_back_and_shows_who_stays(site):
    def announce(node):
        answer = json.loads(site.client(node).call(*ANNOUNCE))
        return answer["reason"], answer["staying"]

    assert [announce(node) for node in (1, 2, 3)] == [("", [2, 3]), ("", [3]), ("", [])]
    assert "syntax" in str(site.client(1).call("REDRAFT", "STOPPING", "NOW"))


def test_silent_node_is_not_staying(site):
    assert json.loads(site.client(1).call(*ANNOUNCE))["staying"] == [2, 3]
    site.cluster.silence(1, 3)
    site.run(5000)
    assert json.loads(site.client(1).call(*ANNOUNCE))["staying"] == [2]


def test_machine_reserves_for_all_its_processes_or_none(monkeypatch):
    """Nodes 1 and 2 are a machine."""
    monkeypatch.setattr(cluster_in_memory, "initial_topology", with_a_machine)
    with WatchedCluster(size=5) as site:
        for node in (1, 2):
            front = site.fronts[node]
            front.reconfigure(replace(front.config, processes=2, process=node - 1))
        place(site, {TOPOLOGY_GROUP: (1, 3, 4), 1: (1, 3, 4), 2: (2, 3, 5), 3: (3, 4, 5)})
        site.cluster.partition(1, 4)
        assert reason(site, 1, RESERVE).endswith("group 1 would have no majority (node 4: no answer)")
        assert "about to stop" not in reason(site, 5, CHECK)
        site.cluster.cut.clear()
        site.cluster.connect(1, 4)
        site.run(1000)
        answer = json.loads(site.client(1).call(*RESERVE))
        assert (answer["reason"], answer["staying"]) == ("", [3, 4, 5])
        assert reason(site, 5, CHECK).endswith(
            "group 2 would have no majority (nodes 1 and 2: about to stop)"
        )
