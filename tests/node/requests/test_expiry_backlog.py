"""Removal of expired data keeps pace with writers, or slows them."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from redraft.base.limits import TICK_MS
from redraft.node.requests import expiry
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Mixed
from tests.support.node.snapshots import led_where_it_belongs


@pytest.fixture(autouse=True)
def small_entries(monkeypatch):
    """Background removal takes 10 keys every five ticks."""
    for name in ("node.requests.expiry", "replica.replica", "replica.request_batch"):
        monkeypatch.setattr(f"redraft.{name}.EXPIRE_KEYS_MAX", 10)
    monkeypatch.setattr("redraft.replica.replica.EXPIRE_KEYS_ON_DISK", 10)
    monkeypatch.setattr(expiry, "GROWTH_BYTES_MAX", 4000, raising=False)


def started(cluster):
    cluster.elect()
    led_where_it_belongs(cluster)
    cluster.run(2000)
    return cluster


def pairs(prefix, count):
    return b" ".join(b"%d:%d v" % (prefix, number) for number in range(count))


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "writer"), [("hash", 1), ("hash", 2), ("btree", 2), ("rocksdb", 1)])
@pytest.mark.parametrize(
    "command", [b"MSETEX 20 %(pairs)b PX 20", b"HSETEX %(key)d PX 20 FIELDS 20 %(pairs)b"]
)
def test_expiry_keeps_pace_with_writers(tmp_path, engine, writer, command):
    with closing(Mixed(path=tmp_path, engines=(engine,))) as cluster:
        started(cluster)
        for step in range(60):
            words = (command % {b"key": step, b"pairs": pairs(step, 20)}).split()
            kept = [b"HSET", b"%d" % step, b"kept", b"v" * 100]  # Or the hash would be dropped in one step.
            assert cluster.call(writer, kept, words, write=True, within_ms=2 * TICK_MS) == [b":1\r\n"] * 2
        assert cluster.nodes[1].replicas[1].expired_count > 45 * 20


def test_deletion_passes_although_an_urgent_removal_takes_long(monkeypatch):
    cluster = started(Cluster())
    monkeypatch.setattr(expiry.Expiry, "_load_and_propose", lambda *_: None)
    monkeypatch.setattr(expiry, "URGENT_MS", 60_000)
    cluster.call(1, (b"MSETEX 50 %b PX 20" % pairs(1, 50)).split(), write=True)
    cluster.run(100)
    gateway = cluster.nodes[1].gateways[1]
    gateway.expiry.propose()
    cluster.run(20)
    gateway.expire_keys(is_urgent=True)
    assert gateway.replica.delays_writes
    assert cluster.call(1, [b"DEL", b"k"], write=True, within_ms=1300) == [b":0\r\n"]


def test_mass_expiry_stays_paced_beside_writers_of_permanent_keys():
    cluster = started(Cluster())
    cluster.call(1, (b"MSETEX 500 %b PX 20" % pairs(-1, 500)).split(), write=True)
    for step in range(20):
        cluster.call(1, [b"MSET", *pairs(step, 20).split()], write=True)
    assert 0 < cluster.nodes[1].replicas[1].expired_count <= 50


@pytest.mark.slow
@pytest.mark.parametrize("full", [1, 2])
@pytest.mark.parametrize(("permanent", "reply"), [(1, b"+OK"), (400, b"-OOM")])
def test_only_live_data_makes_writes_fail(full, permanent, reply):
    cluster = started(Cluster())
    cluster.call(1, [b"MSET", *pairs(0, permanent).split()], write=True)
    cluster.call(1, (b"MSETEX 900 %b PX 20" % pairs(1, 900)).split(), write=True)
    cluster.run(200)
    node = cluster.nodes[full]
    node.context.config = replace(node.context.config, maxmemory=40_000)
    node.settings_changed()
    replies = [cluster.call(3, [b"SET", b"k", b"v"], write=True)[0] for _ in range(20)]
    assert replies[0] == b"+OK\r\n"
    assert replies[-1].startswith(reply)
    assert cluster.nodes[1].replicas[1].expired_count == 900
