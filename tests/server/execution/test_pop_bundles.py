"""A blocking pop that finds an element is an ordinary write, and one that doesn't still waits."""

from __future__ import annotations

import socket

import pytest

from redraft.server.clients.blocked_clients import BlockedClient
from redraft.server.execution.pop_bundles import PopBundle
from redraft.simulation.world.thresholds import scaled_down
from tests.rules import checks, request_rules
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site():
    with ServedCluster(4, groups=1) as started:
        yield started


def send(client, text):
    client.sock.sendall(b"".join(request(*line.split()) for line in text.split("|")))


def test_the_pipelines_of_many_workers_share_an_entry(site, monkeypatch):
    monkeypatch.setattr(BlockedClient, "__init__", None)
    raft = site.cluster.nodes[site.cluster.leader(1)].replicas[1].raft
    for node in site.fronts:
        workers = [site.client(node) for _ in range(5)]
        workers[0].call("SET", "session", 1)
        before = raft.last_index
        for worker in workers:
            send(worker, "LPUSH q job|BRPOPLPUSH q active 0|LREM active 1 job|GET nothing")
        assert [[worker.next() for _ in range(4)] for worker in workers] == [[1, "job", 1, None]] * 5
        assert raft.last_index == before + 1


@checks(request_rules.PIPELINE_ENDS_AT_EMPTY_POP)
@pytest.mark.parametrize(("node", "database", "proto"), [(1, 0, 2), (2, 3, 3), (4, 0, 3)])
def test_the_rest_of_a_pipeline_waits_behind_an_empty_pop(site, node, database, proto):
    worker, neighbor, other = clients = [site.client(node, proto=proto) for _ in range(3)]
    for client in clients:
        client.call("SELECT", database)
    send(worker, "RPUSH q 1|BLPOP q 0|BLPOP q 0|BLPOP q 0|INCR done")
    worker.sock.sendall(request("GET", "done")[:9])
    send(neighbor, "ZADD z 1 m|BZPOPMIN z 0")
    assert [worker.next(), worker.next(), neighbor.next(), neighbor.next()[1]] == [1, ["q", "1"], 1, "m"]
    site.run(100)
    assert (worker.read(), other.call("GET", "done")) == (b"", None)
    other.call("RPUSH", "q", 2, 3)
    worker.send(request("GET", "done")[9:])
    assert [worker.next() for _ in range(4)] == [["q", "2"], ["q", "3"], 1, "1"]
    totals = site.fronts[node].stats.totals
    assert [totals[name].calls for name in (b"blpop", b"rpush", b"incr", b"zadd")] == [3, 2, 1, 1]


@pytest.mark.parametrize("node", [1, 4])
def test_pops_that_large_replies_have_postponed_get_their_elements(site, monkeypatch, node):
    """Their timeouts don't end before they have had a try."""
    parts, complete_part = [], PopBundle.complete_part
    monkeypatch.setattr(PopBundle, "complete_part", lambda *own: parts.append(complete_part(*own)))
    worker = site.client(node)
    with scaled_down(["large replies"]):
        send(worker, f"RPUSH q {'x' * 70} y z" + "|BLPOP q 0.001" * 3 + "|LLEN q")
        assert [worker.next() for _ in range(5)] == [3, ["q", "x" * 70], ["q", "y"], ["q", "z"], 0]
    assert parts


def test_workers_that_come_too_late_wait_in_order(site):
    producer, *workers = (site.client(site.cluster.leader(1)) for _ in range(4))
    producer.call("RPUSH", "q", 1)
    for worker in workers:
        send(worker, "BLPOP q 0")
    site.run(40)
    assert [bool(worker.read()) for worker in workers] == [True, False, False]
    producer.call("RPUSH", "q", 2, 3)
    assert [worker.next()[1] for worker in workers] == ["1", "2", "3"]


@checks(request_rules.UNSENT_TRY_WITHDRAWN)
def test_nothing_is_popped_for_a_worker_that_left_while_there_was_no_leader(site):
    gone, staying = site.client(1), site.client(1)
    staying.call("RPUSH", "q", 1, 2)
    site.run(100)
    site.cluster.paused = {2, 3}
    while site.fronts[1].node.has_leader(1):
        site.run(100)
    for worker in (gone, staying):
        send(worker, "BLPOP q 0")
    site.run(40)
    assert len(site.fronts[1].fast_path._pops) == 2
    gone.sock.close()
    site.run(100)
    site.cluster.paused = set()
    assert (staying.next(), staying.call("LLEN", "q")) == (["q", "1"], 1)


@pytest.mark.parametrize(("is_remote", "reason"), [(False, "TIMEOUT"), (False, "ERROR"), (True, "ERROR")])
@pytest.mark.parametrize("is_fast", [True, False])
@pytest.mark.parametrize("line", ["BLPOP q 0", "LPOP q|BLPOP q 0"])
def test_unblock_waits_for_a_pop_in_flight_and_says_what_happened(site, is_remote, reason, is_fast, line):
    """The client's first entry can't commit for a while, and takes the only element."""
    leader = site.cluster.leader(1)
    worker, admin = site.client(leader), site.client(4 if is_remote else leader)
    number = worker.call("CLIENT", "ID")
    if not is_fast:
        worker.call("CLIENT", "NO-TOUCH", "ON")
    worker.call("RPUSH", "q", "job")
    site.cluster.paused = {1, 2, 3} - {leader}
    send(worker, line)
    site.run(40)
    assert (number in site.fronts[leader].fast_path._pops) == is_fast
    send(admin, f"CLIENT UNBLOCK {number} {reason}")
    site.run(100)
    site.cluster.paused = set()
    if line.startswith("BLPOP"):
        assert (worker.next(), admin.next()) == (["q", "job"], 0)
    else:
        assert (worker.next(), admin.next()) == ("job", 1)
        assert str(worker.next()).startswith("UNBLOCKED" if reason == "ERROR" else "None")


def test_unblock_waits_for_a_script_that_is_ahead_of_a_pop(site):
    leader = site.cluster.leader(1)
    worker, admin = site.client(leader), site.client(leader)
    number = worker.call("CLIENT", "ID")
    site.cluster.paused = {1, 2, 3} - {leader}
    send(worker, "EVAL return(redis.call('incr',KEYS[1])) 1 done|BLPOP q 0")
    site.run(40)
    send(admin, f"CLIENT UNBLOCK {number}")
    site.run(40)
    site.cluster.paused = set()
    assert admin.next() == 1
    assert [worker.next(), worker.next()] == [1, None]


def test_clients_that_unblock_each_other_do_not_wait_for_each_other(site):
    one, other = site.client(1), site.client(1)
    numbers = one.call("CLIENT", "ID"), other.call("CLIENT", "ID")
    began_ms = site.cluster.now
    send(other, f"SET a 1|CLIENT UNBLOCK {numbers[0]}")
    send(one, f"CLIENT UNBLOCK {numbers[1]}")
    assert [one.next(), other.next(), other.next()] == [0, "OK", 0]
    assert site.cluster.now - began_ms < 500


def test_a_neighbors_empty_pop_does_not_drop_the_pipeline_of_a_half_closed_client(site):
    neighbor, worker = site.client(2), site.client(2)
    neighbor.call("RPUSH", "q", 1)
    site.run(100)
    send(neighbor, "SET x 1|BLPOP empty 0")
    send(worker, "BLPOP q 0|SET y 1")
    site.reactors[2].cycle()
    site.cluster.paused = {1, 3}
    site.run(40)
    worker.sock.shutdown(socket.SHUT_WR)
    site.reactors[2].cycle()
    site.cluster.paused = set()
    site.run(2000)
    assert site.client(1).call("GET", "y") == "1"


def test_a_move_from_an_empty_list_fails_over_maxmemory(site):
    client = site.client(1)
    client.call("SET", "x", "y" * 1000)
    client.call("CONFIG", "SET", "maxmemory", 1)
    site.run(2000)
    assert "OOM" in str(client.call("SET", "y", 1))
    assert "OOM" in str(client.call("BLMOVE", "q", "r", "LEFT", "LEFT", 0.3))


def test_a_stopping_node_waits_for_the_report_on_a_slow_pop(site):
    client = site.client(1)
    client.call("RPUSH", "q", 1)
    site.run(50)
    site.cluster.paused = {2, 3}
    client.post("BLPOP", "q", 0)
    site.run(1200)
    front = site.fronts[1]
    assert not client.read()
    assert front.blocked_clients.stop_popping(front.clients.now_ms)
