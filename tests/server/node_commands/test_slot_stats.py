"""CLUSTER SLOT-STATS and CLUSTERSCAN, which ask the groups for some of their slots."""

from __future__ import annotations

import pytest

from redraft.accel.scan import key_slot
from redraft.topology.slots import SLOTS
from tests.support.server.served_cluster import ServedCluster

A, B, C = (key_slot(key) for key in (b"a", b"b", b"c"))


def stats(client, *words):
    return client.call("CLUSTER", "SLOT-STATS", *words)


@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_figures_are_the_keys_of_all_databases_and_their_bytes(engine):
    with ServedCluster(engine=engine) as served:
        client = served.client(proto=3)
        client.call("MSET", "a", 1, "{a}2", 1, "b", "x" * 5000, "c", 1)
        client.call("SELECT", 1)
        client.call("RPUSH", "{a}3", "x")
        by_keys = stats(client, "ORDERBY", "key-count", "LIMIT", 4)
        assert [(slot, each["key-count"]) for slot, each in by_keys] == [(A, 3), (B, 1), (C, 1), (0, 0)]
        by_bytes = stats(client, "ORDERBY", "MEMORY-BYTES", "DESC", "LIMIT", 3)
        assert [slot for slot, _ in by_bytes] == [B, A, C]
        counted = sum(
            served.fronts[1].node.replicas[group].applier.keyspace.data_bytes for group in (1, 2, 3)
        )
        assert sum(each["memory-bytes"] for _, each in by_bytes) == counted > 5000
        client.call("FLUSHALL")
        assert stats(served.client(2), "SLOTSRANGE", B, B) == [[B, ["key-count", 0, "memory-bytes", 0]]]


@pytest.mark.slow
def test_ports_report_their_own_slots_once_and_in_order(served):
    client = served.client(proto=3)
    assert [slot for slot, _ in stats(client, "ORDERBY", "key-count", "ASC")] == list(range(SLOTS))
    for port, times in (("primary_port", 1), ("replica_port", 2)):
        rows = [stats(served.client(node, port=port), "SLOTSRANGE", 5450, 5470) for node in served.fronts]
        assert sorted(slot for each in rows for slot, _ in each) == sorted([*range(5450, 5471)] * times)


def test_slots_are_reported_once_while_they_migrate(served):
    client = served.client(proto=3)
    client.call("SET", "b", 1)
    served.client(2).post("REDRAFT", "MOVE-SLOTS", f"{B}-{B + 1}", 2)
    while served.fronts[1].node.group_of_slot[B] != 2:
        rows = stats(client, "SLOTSRANGE", B - 1, B + 2)
        assert [(slot - B, each["key-count"]) for slot, each in rows] == [(-1, 0), (0, 1), (1, 0), (2, 0)]
        served.run(20)


def test_bytes_are_left_out_while_they_are_not_known(served):
    """As in a store that release 0.2 has written."""
    for front in served.fronts.values():
        front.node.replicas[1].applier.keyspace.weights.known = False
    assert stats(served.client(proto=3), "SLOTSRANGE", 0, 0) == [[0, {"key-count": 0}]]


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("SLOTSRANGE 9 3", "Start slot number 9 is greater than end slot number 3"),
        ("SLOTSRANGE 0 16384", "Invalid or out of range slot"),
        ("SLOTSRANGE 1 2 3", "unknown subcommand or wrong number"),
        ("ORDERBY cpu-usec", "Unrecognized sort metric"),
        ("ORDERBY key-count LIMIT 0", "Limit has to lie in between 1 and 16384"),
        ("ORDERBY key-count LIMIT", "syntax error"),
        ("ORDERBY key-count ASC DESC", "Multiple filters of the same type"),
    ],
)
def test_bad_arguments_are_refused(site, line, text):
    assert site.client().ask("CLUSTER", "SLOT-STATS", *line.split()).startswith(b"-ERR " + text.encode())


def scanned(clients, *options):
    """Return the keys of a whole iteration that goes from client to client."""
    cursor, found = "0", []
    for turn in range(1000):
        cursor, keys = clients[turn % len(clients)].call("CLUSTERSCAN", cursor, *options)
        found += keys
        if cursor == "0":
            break
    return sorted(found)


def test_clusterscan_covers_the_cluster_from_any_port(served):
    client = served.client()
    keys = [f"{tag}{number}" for tag in ("{a}", "{b}", "k") for number in range(12)]
    client.call("MSET", *[word for key in keys for word in (key, 1)])
    client.call("SADD", "set", 1)
    ports = [served.client(1, port="primary_port"), served.client(2, port="replica_port"), client]
    assert scanned(ports, "COUNT", 5) == sorted([*keys, "set"])
    assert scanned(ports, "TYPE", "set") == ["set"]
    assert scanned(ports, "SLOT", B, "COUNT", 5) == sorted(keys[12:24])
    assert scanned(ports, "MATCH", "*1", "SLOT", A) == ["{a}1", "{a}11"]
    assert scanned(ports, "SLOT", SLOTS - 1) == []
    for words in (["x"], [0, "SLOT"], [0, "SLOT", SLOTS], [0, "COUNT", 0], [0, "NO", 1], [1, "SLOT", 1]):
        assert isinstance(client.call("CLUSTERSCAN", *words), Exception), words
    assert "only be specified once" in str(client.call("CLUSTERSCAN", 0, "SLOT", 1, "SLOT", 1))
    client.call("SELECT", 1)
    client.call("SET", "{a}other", 1)
    assert scanned([client]) == scanned([client], "SLOT", A) == ["{a}other"]
