"""What clients and operators see while a link between two running nodes is broken."""

from __future__ import annotations

import io
import json

import msgspec
import pytest
from rich.console import Console

from redraft.base.address import Address, Audience
from redraft.cli.client.status_view import print_report
from redraft.node.control.cluster_stats import ClusterStats
from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.peers.peer_links import Links
from redraft.node.transport.node_messages import NO_GROUP, BrokenLinks, ProbeReply, ProbeRequest
from redraft.server.monitoring.overview import overview_of
from redraft.tools.status import Report
from redraft.topology.records import Gathering
from redraft.topology.state import SetGathering
from tests.rules import checks, cluster_rules
from tests.support.node.cluster_in_memory import Cluster, Link
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site():
    """Node 2 leads all groups of keys, and node 1 is the primary of the key "b"."""
    with ServedCluster() as served:
        served.cluster.change(1, SetGathering(Gathering(leader=2)))
        served.run(2500)
        assert leaders(served) == [2, 2, 2]
        yield served


@pytest.fixture
def stuck(site, monkeypatch):
    """The link between nodes 1 and 2 is broken, and node 2 can't hand its groups over."""
    site.cluster.nodes[1].leader_balance.transfer(site.cluster.nodes[1].replicas[0].group, 3)
    monkeypatch.setattr(LeaderBalance, "transfer", lambda *_: None)
    site.cluster.partition(1, 2)
    site.run(1500)
    return site


@pytest.fixture
def sent(monkeypatch):
    kinds, send = set(), Links.send
    monkeypatch.setattr(Links, "send", lambda *args: (kinds.add(type(args[-1])), send(*args)))
    return kinds


def leaders(site):
    return [site.cluster.leader(group) for group in (1, 2, 3)]


def first_range(site, node):
    """Return the nodes that CLUSTER SLOTS lists for group 1, with the primary first."""
    return [each[1] % 10 for each in site.client(node).call("CLUSTER", "SLOTS")[0][2:]]


@checks(cluster_rules.LEADERS_AVOID_BROKEN_LINKS)
@pytest.mark.parametrize("cut", [Cluster.partition, Cluster.silence])
def test_waiting_clients_of_the_cut_off_node_are_served(site, cut):
    worker, client = site.client(1, port="primary_port"), site.client(1)
    worker.post("BLPOP", "{b}q", 0)
    site.run(100)
    cut(site.cluster, 1, 2)
    assert client.call("RPUSH", "{b}q", "job") == 1
    assert worker.next() == ["{b}q", "job"]


def test_busy_node_that_answers_another_node_first_has_no_broken_link(site):
    cluster = site.cluster
    cluster.paused.add(3)
    cluster.run(1000)
    cluster.nodes[2].on_frame(1, NO_GROUP, ProbeReply(3, {}))
    cluster.run(100)
    cluster.paused.clear()
    assert not cluster.run(2000, until=lambda: bool(cluster.nodes[2].reachability.broken))
    assert leaders(site) == [2, 2, 2]


@pytest.mark.slow
def test_leaders_return_only_when_the_link_has_stopped_flapping(site):
    for _ in range(3):
        site.cluster.partition(1, 2)
        site.cluster.run(1500)
        site.cluster.heal()
        assert not site.cluster.run(3000, until=lambda: leaders(site) != [3, 3, 3])
    assert site.cluster.run(6000, until=lambda: leaders(site) == [2, 2, 2])


@checks(cluster_rules.CLIENTS_AVOID_BROKEN_LINKS)
def test_no_node_sends_clients_to_one_that_is_cut_off_from_the_leader(stuck):
    leader = stuck.cluster.map.member(2)
    for node in (1, 2, 3):
        assert first_range(stuck, node) == [2, 3]
        lines = stuck.client(node).call("CLUSTER", "NODES").splitlines()
        [owner] = [line for line in lines if " connected 0-" in line]
        assert owner.startswith(leader.hex_id)
        assert "fail" not in owner
    for port in ("primary_port", "replica_port"):
        client = stuck.client(1, port=port)
        client.call("READONLY")
        assert str(client.call("GET", "b")) == f"MOVED 3300 127.0.0.1:{leader.primary_port}"
    assert stuck.client(2, port="primary_port").call("SET", "b", 1) == "OK"

    stuck.cluster.heal()
    stuck.run(1000)
    assert first_range(stuck, 3) == [2, 3]
    assert stuck.client(1, port="primary_port").call("GET", "b") == "1"
    stuck.cluster.run(5000)
    assert [first_range(stuck, node) for node in (1, 2, 3)] == [[1, 2, 3]] * 3


def test_sentinel_reports_a_cut_off_replica_as_down(stuck):
    for front in stuck.fronts.values():
        front.node.founding_semantics = 0  # Such a cluster lists replicas that have no port of their own.
        name = front.config.sentinel_master_name.encode()
        replicas = front.sentinel_port.execute([b"sentinel", b"replicas", name], Audience.ANNOUNCED)
        assert {each["port"]: "s_down" in each["flags"] for each in replicas} == {"7001": True, "7002": False}


def test_status_of_every_node_names_the_link(stuck):
    sentence = "The link between nodes 1 and 2 is broken."
    for number, node in stuck.cluster.nodes.items():
        status = json.loads(stuck.client(number).call("REDRAFT", "STATUS"))
        assert status["broken_links"] == [[1, 2]]
        report, out = msgspec.convert(status, Report), io.StringIO()
        report.groups[0].lags = {1: 0, 3: 0}
        print_report(report, Address("127.0.0.1", 7001), Console(file=out, width=200))
        for text in (sentence, "3/3 up", "1 cut off, 3 in sync"):
            assert text in out.getvalue()
        assert sentence in overview_of(node, {}, {}).problems
    assert overview_of(stuck.cluster.nodes[3], {}, {}).groups[0].notes == ["node 1 cut off"]


def test_node_that_dies_and_connects_again_is_no_broken_link(site, sent):
    cluster = site.cluster
    cluster.crash(2)
    cluster.run(2000)
    cluster.boot(2)
    cluster.connect(2, 3)
    cluster.run(1500)
    assert sent & {ProbeRequest, ProbeReply, BrokenLinks} == {ProbeRequest}


def test_third_node_tells_where_it_reaches_a_peer(site):
    suggested = []
    site.cluster.nodes[1].reachability.suggest_ips = lambda *arguments: suggested.append(arguments)
    site.cluster.partition(1, 2)
    site.cluster.run(1100)
    assert suggested[:1] == [(3, {2: Link.ip})]


def test_client_tells_where_peers_are(site):
    suggested, client = [], site.client(1)
    site.cluster.nodes[1].reachability.suggest_ips = lambda *arguments: suggested.append(arguments)
    for words in ((2, "two.test"), (2, "::1", 3), ("two", "::1"), (2, b"\xff")):
        assert isinstance(client.call("REDRAFT", "SUGGEST-IP", *words), Exception)
    client.call("REDRAFT", "SUGGEST-IP", 2, "10.0.0.2", 3, "fd00::3")
    assert suggested == [(1, {2: "10.0.0.2", 3: "fd00::3"})]


def test_leader_that_cannot_lead_hands_over_to_an_end_of_the_link(site, monkeypatch):
    site.cluster.partition(1, 3)
    site.cluster.run(1500)
    unfit = site.cluster.nodes[2].leader_balance
    monkeypatch.setattr(LeaderBalance, "_can_lead", property(lambda self: self is not unfit))
    assert site.cluster.run(3000, until=lambda: {1, 3}.intersection(leaders(site)))


def test_death_behind_a_broken_link_is_noticed_soon(stuck):
    known = stuck.cluster.nodes[1].reachability
    version = known.version
    assert known.is_up(2)
    stuck.cluster.crash(2)
    assert stuck.cluster.run(2100, until=lambda: not known.is_up(2))
    assert known.version > version


def test_controller_does_not_presume_a_cut_off_node_dead(stuck):
    node = stuck.cluster.nodes[1]
    stats = ClusterStats(node.topology.known_members, node.heartbeat, node.reachability.is_up)
    for _ in range(3):
        assert stats.facts(node.api.now_ms()).nodes[2].dead_ms == 1
        stuck.cluster.run(1000)
    stuck.cluster.crash(2)
    stuck.cluster.run(2100)
    assert 2000 < stats.facts(node.api.now_ms()).nodes[2].dead_ms < 4000
