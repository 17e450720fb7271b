"""Idle workers cost no lock and no log entry, and busy ones on several queues share their batches."""

from __future__ import annotations

import random

import pytest

from redraft.server.clients.probes import Probe
from redraft.transactions.commit.protocol import Commit
from tests.rules import checks, request_rules
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site():
    with ServedCluster(5) as started:
        yield started


def last_indexes(site):
    cluster = site.cluster
    return [cluster.nodes[cluster.leader(group)].replicas[group].raft.last_index for group in (1, 2, 3)]


def time_out(workers, text):
    for number, worker in enumerate(workers):
        worker.sock.sendall(request(*text.format(number).split()))
    assert [worker.next() for worker in workers] == [None] * len(workers)


def test_idle_workers_share_reads_and_write_nothing(site, monkeypatch):
    workers = [site.client(node) for node in site.fronts for _ in range(6)]
    time_out(workers[:1], "BLPOP a b c 0.1")
    reads, read, before = [], Probe._read, last_indexes(site)
    monkeypatch.setattr(Probe, "_read", lambda *args: (reads.append(1), read(*args))[1])
    for text in ("BLPOP b 0.1", "BRPOP a b c 0.1", "BLMOVE b to{} LEFT LEFT 0.1", "BZMPOP 0.1 2 c a MIN"):
        reads.clear()
        time_out(workers, text)
        assert 0 < len(reads) <= 2 * len(site.fronts), text
        assert last_indexes(site) == before, text


def test_idle_consumers_of_several_groups_are_seen_without_a_transaction(site, monkeypatch):
    workers = [site.client(node) for node in site.fronts]
    for key in "abc":
        workers[0].call("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
    monkeypatch.setattr(Commit, "__init__", None)
    for _ in range(2):
        site.run(500)
        time_out(workers, "XREADGROUP GROUP g c{} BLOCK 100 STREAMS a b c > > >")
    for key in "abc":
        idle_times = [each[5] for each in workers[0].call("XINFO", "CONSUMERS", key, "g")]
        assert [idle_ms < 500 for idle_ms in idle_times] == [True] * len(workers)


def test_a_lost_group_fails_only_the_workers_that_need_it(site):
    both, one = site.client(1), site.client(1)
    site.cluster.paused = {4, 5}  # These are two voters of the group of "a".
    both.post("BLPOP", "b", "a", 0.1)
    assert one.call("BLPOP", "b", 0.1) is None
    assert not both.read()
    assert str(both.next()).startswith("CLUSTERDOWN")


@checks(request_rules.PROBE_SHOWS_ONE_INSTANT)
def test_an_empty_try_counts_only_for_earlier_clients_with_no_other_keys(site):
    workers, blocked = [site.client(1) for _ in range(3)], site.fronts[1].blocked_clients
    for worker, keys in zip(workers, (["a", "b"], ["a", "{b}2"], ["a", "b"]), strict=True):
        site.cluster.now += 1
        worker.post("BLPOP", *keys, 0)
        site.cycle()
    first, *_, last = waiters = [blocked.of(each.connection) for each in workers]
    blocked.probes.found_empty(first.command, first._shares(), last.since_ms)
    assert [each._found_nothing for each in waiters] == [True, False, False]


def test_busy_workers_on_several_queues_share_batches_at_one_leader(site):
    rng, producer = random.Random(1), site.client(2)
    workers = [site.client(node) for node in site.fronts for _ in range(6)]
    for worker in workers:
        worker.post("BLPOP", *rng.sample("abc", 3), 0)
    site.run(40)
    before = sum(last_indexes(site))
    producer.send(b"".join(request("RPUSH", "abc"[job % 3], str(job)) for job in range(len(workers))))
    assert sorted(int(worker.next()[1]) for worker in workers) == list(range(len(workers)))
    assert sum(last_indexes(site)) - before <= 3 * len(workers)


def test_a_client_that_times_out_during_an_empty_try_gets_one_reply(site, monkeypatch):
    monkeypatch.setattr(Probe, "hurry", lambda _probe: None)
    worker = site.client(1)
    worker.post("BLPOP", "b", 0)
    site.cycle()
    blocked = site.fronts[1].blocked_clients.of(worker.connection)
    site.cluster.now += 1
    blocked.resume()  # This stands for a wake-up whose element has gone.
    blocked.time_out()
    site.run(100)
    assert worker.read() == b"*-1\r\n"
