"""The share of commands that span slots, on a cluster with a single group."""

import pytest

from redraft.node.balancer.load_reports import Traffic
from redraft.server.diagnostics.cross_slot import SAMPLES, CrossSlot, CrossSlotMeter
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

JOB = "redis.call('set','job:'..redis.call('incr',KEYS[1]),1)"
MANY = " ".join(f"k{number}" for number in range(100))


@pytest.fixture
def site():
    with ServedCluster(groups=1, ordered_pipelines=True) as served:
        served.cluster.nodes[1].controller.take_traffic = Traffic
        yield served


@pytest.mark.parametrize("is_fast", [True, False])
def test_requests_count_by_the_slots_of_their_keys(site, is_fast):
    client, meter = site.client(1), site.fronts[1].stats.traffic.cross_slot
    client.call("SELECT", 3)
    if not is_fast:
        client.call("CLIENT", "TRACKING", "ON", "OPTIN")
    for lines, expected in {
        "SET a 1; DEL a; MSET {a}1 1 {a}2 2": CrossSlot(3),
        "MSET u:a 1 u:b 2": CrossSlot(1, 1, 0, "mset", "u:"),
        f"MGET {MANY}": CrossSlot(1, 0, 1, "mget", "k"),
        f"MSET a {'x' * 2_000_000} b 1": CrossSlot(1, 1, 0, "mset", "a"),
        "ZUNION 2 z1 z2": CrossSlot(1, 0, 1, "zunion", "z"),
        "MULTI; INCR n; INCR n; EXEC": CrossSlot(3),
        "MULTI; GET k1; INCR k2; EXEC": CrossSlot(3, 3, 0, "multi", "k"),
        "MULTI; GET k1; GET k2; EXEC": CrossSlot(3, 0, 3, "multi", "k"),
        f"EVAL {JOB} 1 job:id": CrossSlot(1, 1, 0, "eval", "job:"),
        "EVAL redis.call('mget','k1','k2') 0": CrossSlot(1, 0, 1, "eval", "k"),
        "MULTI; EVAL redis.call('get','k1') 0; INCR k2; EXEC": CrossSlot(3, 3, 0, "multi", "k"),
    }.items():
        site.fronts[1].stats.traffic.take()
        for line in lines.split(";"):
            client.call(*line.split())
        assert meter.take() == expected, lines[:80]


def pipeline(client, lines):
    client.send(b"".join(request(*line.split()) for line in lines.split(";")))
    return [client.next() for _ in lines.split(";")]


@pytest.mark.parametrize("is_fast", [True, False])
def test_ordered_pipelines_count_by_the_slots_of_all_their_keys(site, is_fast):
    client, traffic = site.client(1), site.fronts[1].stats.traffic
    if not is_fast:
        client.call("CLIENT", "TRACKING", "ON", "OPTIN")
    for lines, expected in {
        "SET {a}1 1; GET {a}2; DEL {a}3": CrossSlot(3),
        "SET u:a 1; SET u:b 2": CrossSlot(2, 2, 0, "pipeline", "u:"),
        "SET u:a 1; GET u:b": CrossSlot(2, 2, 0, "pipeline", "u:"),
        "GET u:a; SET u:b 1": CrossSlot(2, 2, 0, "pipeline", "u:"),
        "GET k1; GET k2; GET k1": CrossSlot(3, 0, 3, "pipeline", "k"),
    }.items():
        traffic.take()
        pipeline(client, lines)
        assert traffic.cross_slot.take() == expected, lines
    for _ in range(8):
        pipeline(client, "MULTI; INCR k1; INCR k2; EXEC")
    assert traffic.cross_slot.take().command == "multi"


@pytest.mark.parametrize(("is_ordered", "port"), [(False, "client_port"), (True, "primary_port")])
def test_pipelines_without_order_or_of_cluster_clients_span_nothing(is_ordered, port):
    with ServedCluster(size=1, groups=1, ordered_pipelines=is_ordered) as site:
        site.cluster.nodes[1].controller.take_traffic = Traffic
        client, traffic = site.client(1, port=port), site.fronts[1].stats.traffic
        traffic.take()
        assert pipeline(client, "SET a 1; SET b 2") == ["OK", "OK"]
        assert traffic.cross_slot.take() == CrossSlot(2)


def test_commands_of_different_clients_are_no_pipeline(site):
    clients = [site.client(1) for _ in range(4)]
    site.fronts[1].stats.traffic.take()
    for number, client in enumerate(clients):
        client.sock.sendall(request("SET", f"k{number}", "1"))
    assert [client.next() for client in clients] == ["OK"] * 4
    assert site.fronts[1].stats.traffic.cross_slot.take() == CrossSlot(4)


def test_scripts_of_one_batch_count_apart(site):
    client = site.client(1)
    for key in ("k1", "k2", "k1"):
        client.post("EVAL", "return redis.call('incr',ARGV[1])", 0, key)
    client.post("EVAL", "return redis.call('mget','k1','k2')", 0)
    assert [client.next() for _ in range(4)][-1] == ["2", "1"]
    assert site.fronts[1].stats.traffic.cross_slot.take() == CrossSlot(4, 0, 1, "eval", "k")


@pytest.mark.parametrize("size", [1, 40, 4000])
def test_few_jobs_stand_for_batches_of_any_size(size):
    meter, weights = CrossSlotMeter(), []
    for _ in range(10):
        for _ in range(4000 // size):
            weights += meter.draw_among(range(size)).values()
        meter.take()
    assert len(weights) < 20 * SAMPLES
    assert sum(weights) == pytest.approx(40_000, rel=0.2)


def test_few_samples_estimate_a_periodic_load():
    meter = CrossSlotMeter()
    for _ in range(6):
        samples = 0
        for number in range(8000):
            if weight := meter.draw(1):
                samples += 1
                meter.add(b"del", [b"a", b"a" if number % 4 else b"b"], weight, is_write=True)
        meter.take()
    recent = meter.recent()
    assert samples < 2 * SAMPLES
    assert recent.commands == pytest.approx(8000, rel=0.3)
    assert recent.share(recent.writes) == pytest.approx(0.25, abs=0.12)
