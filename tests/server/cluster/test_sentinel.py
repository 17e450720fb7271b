"""What clients check of a Sentinel's answers.  `tests/programs/sentinel_clients.py` has real clients."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from dataclasses import replace

import pytest

from redraft.base.address import Address, AnnouncedAddress
from redraft.base.configuration.config_loader import load_config
from redraft.commands.semantics import NEWEST, RELEASE_0_3
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.server.harness import Site
from tests.support.server.sentinel import instances
from tests.support.server.served_cluster import ServedCluster, WaitingClient

ADDRESS = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")


@pytest.fixture
def served():
    with ServedCluster(sentinel_port=26379) as served:
        for number, front in served.fronts.items():
            ports = {"sentinel_port": 26000 + number, "sentinel_replica_port": 10000 + number}
            front.reconfigure(replace(front.config, **ports))
        served.run(1200)
        yield served


def test_replicas_are_named_with_a_port_that_says_slave(served):
    master = served.cluster.leader(0)
    sentinel, others = served.client(port="sentinel_port"), sorted(served.fronts.keys() - {master})
    ports = [int(each["port"]) for each in instances(sentinel, "REPLICAS")]
    assert ports == [10000 + node for node in others]
    replica, plain = served.client(others[0], port="sentinel_replica_port"), served.client(others[0])
    host, port = sentinel.call(*ADDRESS)
    assert replica.call("ROLE") == ["slave", host, int(port), "connected", 0]
    assert (replica.info("role"), replica.info("master_link_status")) == ("slave", "up")
    assert "replica" in replica.call("HELLO")
    assert (plain.call("ROLE")[0], plain.call("MSET", "a", 1, "b", 2)) == ("master", "OK")
    assert replica.call("MGET", "a", "b") == ["1", "2"]


def test_announced_addresses_go_only_to_the_host():
    with ServedCluster(sentinel_port=26379, sentinel_replica_port=9379, announce_to="host") as served:
        for number, front in served.fronts.items():
            told = AnnouncedAddress("published", front.config.port + number)
            front.reconfigure(replace(front.config, announce=told))
        served.run(1200)
        master = served.cluster.leader(0)
        asked, other = sorted(served.fronts.keys() - {master})
        served.front = front = served.fronts[asked]
        inside, outside = (WaitingClient(served, front.sentinel_port, at) for at in ("", "192.0.2.7:5000"))
        for client, shift in ((inside, 1), (outside, 0)):
            served.clients.append(client)
            for kind, port, nodes in (
                ("REPLICAS", 9379, (asked, other)),
                ("SENTINELS", 26379, (master, other)),
            ):
                shown = sorted(int(each["port"]) for each in instances(client, kind))
                assert shown == sorted(port + shift * node for node in nodes)
            client.call("SUBSCRIBE", "+slave")
        served.cluster.paused.add(master)
        served.run(3000)
        assert {each[2].split()[3] == "9379" for each in inside.messages()} == {False}
        assert {each[2].split()[3] == "9379" for each in outside.messages()} == {True}


def test_the_default_replica_port_gives_way_to_another_port():
    def default(**flags):
        return load_config({"sentinel_port": "26379", **flags}).default_sentinel_replica_port

    assert default() == 9379
    assert default(sentinel_port="9379") == 0
    assert default(cluster="127.0.0.1:6379,127.0.0.1:8379") == 0
    assert default(listen="127.0.0.1:63000", peer_port="7000") == 0


@pytest.mark.parametrize(
    ("founded_with", "is_taken"), [(RELEASE_0_3, False), (NEWEST, False), (NEWEST, True), (0, False)]
)
def test_the_default_replica_port_is_opened_if_it_is_free_and_the_cluster_is_new(founded_with, is_taken):
    port = free_client_port(2)
    with Site(listen=Address(HOST, port), sentinel_port=port + 1) as site, ExitStack() as stack:
        site.node.founding_semantics = founded_with
        if is_taken:
            stack.enter_context(socket.create_server((HOST, port + 3000)))
        site.front.listen()
        is_open = founded_with and not is_taken
        assert site.node.config.sentinel_replica_port == (port + 3000 if is_open else 0)
        if is_open:
            socket.create_connection((HOST, port + 3000)).close()


def test_a_node_without_a_replica_port_is_named_only_in_a_cluster_of_an_earlier_release(served):
    for front in served.fronts.values():
        front.reconfigure(replace(front.config, sentinel_replica_port=0))
    served.run(1200)
    sentinel, node = served.client(port="sentinel_port"), served.fronts[1].node
    assert instances(sentinel, "REPLICAS") == []
    node.founding_semantics = 0
    others = [each.client_port for each in node.members if each.node_id != served.cluster.leader(0)]
    assert [int(each["port"]) for each in instances(sentinel, "REPLICAS")] == others


def test_without_a_leader_the_last_master_is_named(served):
    """A nil would tell go-redis that the key of its command is missing."""
    master = served.cluster.leader(0)
    survivor, other = served.fronts.keys() - {master}
    client = served.client(survivor, port="sentinel_port")
    before = client.call(*ADDRESS)
    served.cluster.crash(master)
    served.cluster.crash(other)
    served.run(200)
    assert client.call(*ADDRESS) == before
    assert "s_down" in client.call("SENTINEL", "MASTER", "mymaster")[9]
    assert str(client.call("SENTINEL", "CKQUORUM", "mymaster")).startswith("NOQUORUM")
    assert [("s-down-time" in each) for each in instances(client, "REPLICAS")].count(True) == 1


def test_a_master_that_hangs_is_announced_as_down_and_later_as_a_replica(served):
    master = served.cluster.leader(0)
    client, subscriber = (
        served.client(node, port="sentinel_port") for node in served.fronts.keys() - {master}
    )
    subscriber.call("PSUBSCRIBE", "*")
    old = " ".join(client.call(*ADDRESS))
    served.cluster.paused.add(master)
    served.run(3000)
    events = [tuple(each[2:]) for each in subscriber.messages()]
    new = " ".join(client.call(*ADDRESS))
    switch = events.index(("+switch-master", f"mymaster {old} {new}"))
    assert ("+sdown", f"master mymaster {old}") in events[:switch]
    assert [name for name, _ in events[switch:]].count("+slave") == 2
    served.cluster.paused.clear()
    assert subscriber.next()[2] == "-sdown"


def test_sentinel_auth_off_opens_only_what_sentinel_clients_need(served):
    admin = served.client()
    assert admin.call("CONFIG", "SET", "requirepass", "secret") == "OK"
    client, plain = served.client(port="sentinel_port"), served.client()
    assert str(client.call(*ADDRESS)).startswith("NOAUTH")
    assert admin.call("CONFIG", "SET", "sentinel-auth", "no") == "OK"
    assert len(client.call(*ADDRESS)) == 2
    assert "sentinel" in client.call("HELLO", 2)
    assert client.call("CLIENT", "SETINFO", "LIB-NAME", "x") == "OK"
    for refused in (client.call("CLIENT", "LIST"), client.call("CLIENT", "KILL", "TYPE", "normal")):
        assert str(refused).startswith("NOAUTH")
    for refused in (plain.call("PING"), plain.call("HELLO", 3), plain.call("SUBSCRIBE", "a")):
        assert str(refused).startswith("NOAUTH")
    assert str(client.call("AUTH", "wrong")).startswith("WRONGPASS")
    assert client.call("SUBSCRIBE", "+sdown") == ["subscribe", "+sdown", 1]
