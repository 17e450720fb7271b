"""Costly reads make way or stop when their client may have gone, on whichever node they run."""

from __future__ import annotations

import socket
import struct

import pytest

from redraft.base.limits import GIVEN_UP_CLIENTS_MAX, GIVEN_UP_MS, HALF_CLOSED_CLIENTS_MAX
from redraft.commands.errors import ABANDONED
from redraft.node.requests.read_executor import ReadExecutor
from redraft.node.runtime.scheduler import sleep
from redraft.server.clients.admission import CALM_MS
from tests.support.polling import has_urgent_data
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

READS = {
    "union": ["SUNION", *["set"] * 100],
    "keys": ["KEYS", "*"],
    "query": ["FT.AGGREGATE", "i", "*", "LOAD", 1, "@n"],
}
UNION = READS["union"][:16]


@pytest.fixture(scope="module")
def site():
    """Each of `READS` takes hundreds of ticks.  Each group has a leader, followers and a node without it."""
    with ServedCluster(size=4, groups=2) as site, pytest.MonkeyPatch.context() as patch:
        client = site.client()
        client.call("SADD", "set", *(f"m{number}" for number in range(200)))
        client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
        client.call("EVAL", "for n = 1, 600 do redis.call('HSET', '{set}' .. n, 'n', n) end", 0)
        for node in site.fronts:
            site.client(node).call("FT.SEARCH", "i", "*")
        for name, value in {
            "commands.collections.collection.LONG_READ_MEMBERS": 50,
            "commands.collections.member_reader.SLICE_MEMBERS": 50,
            "commands.generic.keyspace_commands.LONG_READ_MEMBERS": 50,
            "commands.generic.key_listing.SLICE_MEMBERS": 1,
            "commands.generic.key_listing.KEYS_PER_SLOT": 1,
            "node.requests.read_executor.SLICES_PER_TURN": 1,
            "search.cluster.pause.PAUSES_PER_SLICE": 4,
        }.items():
            patch.setattr(f"redraft.{name}", value)
        patch.setattr(ReadExecutor, "wait_for_turn", lambda _self: sleep())
        yield site


def running(site):
    return sum(
        each.read_queue.slow for node in site.cluster.nodes.values() for each in node.gateways.values()
    )


def begin(site, node, words, count=1):
    clients = [site.client(node) for _ in range(count)]
    for client in clients:
        client.post(*words)
    return clients


def reset(site, clients):
    for client in clients:
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.sock.close()
    site.run(200)


def stop_sending(site, clients):
    for client in clients:
        client.sock.shutdown(socket.SHUT_WR)
    site.run(2 * GIVEN_UP_MS)


def duration_ms(site, node):
    began_ms = site.cluster.now
    assert isinstance(site.client(node).call(*UNION), list)
    return site.cluster.now - began_ms


@pytest.mark.parametrize("read", READS)
def test_running_and_queued_reads_stop_when_their_connections_are_reset(site, read):
    clients = [client for node in site.fronts for client in begin(site, node, READS[read], 3)]
    site.run(100)
    assert running(site) >= len(site.fronts)
    reset(site, clients)
    assert not running(site)
    assert all(client.connection.closed for client in clients)


def test_half_closed_clients_get_their_replies_and_no_urgent_data(site):
    """A proxy that uses splice(2) can't pass urgent data."""
    clients = begin(site, 1, UNION, 3)
    stop_sending(site, clients)
    site.run(1000)
    assert running(site)
    assert not any(has_urgent_data(client.sock) for client in clients)
    assert [len(client.next()) for client in clients] == [200] * 3


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2, 3, 4])
def test_reads_of_half_closed_clients_make_way(site, node):
    alone_ms = duration_ms(site, node)
    clients = begin(site, node, UNION, 8)
    stop_sending(site, clients)
    beside_ms = duration_ms(site, node)
    reset(site, clients)
    assert beside_ms < 2.5 * alone_ms


def test_queries_of_half_closed_clients_run_one_at_a_time(site):
    clients = [client for node in site.fronts for client in begin(site, node, READS["query"], 3)]
    executors = [front.node.read_executor for front in site.fronts.values()]
    site.run(GIVEN_UP_MS)
    assert max(len(each._running) for each in executors) >= 3
    stop_sending(site, clients)
    assert max(len(each._running) for each in executors) == 1
    assert not any(client.read() for client in clients)
    reset(site, clients)


def test_other_clients_get_the_time_that_a_deferred_read_has_stalled_them(site, monkeypatch):
    """Such a read may take a second, and can't be sliced."""
    other = site.client(1)
    executor, now_ms = site.fronts[1].node.read_executor, site.cluster.now
    monkeypatch.setattr(executor, "_stall", (now_ms - 1000, now_ms, site.fronts[1].received_bytes))
    site.run(100)
    assert not executor._owes_time
    other.call("PING")
    assert executor._owes_time
    site.run(900)
    assert not executor._owes_time


def test_half_closed_clients_beyond_the_backlog_get_an_error(site):
    """The others don't hold up new connections."""
    clients = begin(site, 1, READS["keys"], HALF_CLOSED_CLIENTS_MAX + 5)
    site.run(GIVEN_UP_MS)
    stop_sending(site, clients)
    assert (
        sorted(client.read() for client in clients)
        == [b""] * HALF_CLOSED_CLIENTS_MAX + [b"-%b\r\n" % ABANDONED] * 5
    )
    assert site.client(1).call("SCARD", "set") == 200
    assert sum(not client.closed for client in clients) == HALF_CLOSED_CLIENTS_MAX
    reset(site, clients)


def test_backlog_counts_when_another_client_gives_up(site):
    """In the order of arrival, each read would start just before its client times out."""
    site.run(int(CALM_MS))
    clients = begin(site, 2, READS["keys"], GIVEN_UP_CLIENTS_MAX + 1)
    site.run(GIVEN_UP_MS)
    stop_sending(site, clients[1:])
    admission = site.fronts[2].clients.admission
    assert not admission.is_on
    stop_sending(site, clients[:1])
    assert admission.is_on
    reset(site, clients)


def test_costly_reads_with_small_replies_take_turns(site, monkeypatch):
    """They used to run in one turn, during which the node saw neither its peers nor that clients had gone."""
    monkeypatch.setattr("redraft.storage.keyspace.budget.BATCH_STEPS", 1)
    monkeypatch.setattr("redraft.node.requests.read_executor.QUEUE_MS_PER_TURN", 0)
    clients, queued, take_turn = [site.client(1) for _ in range(5)], [], ReadExecutor.take_turn
    clients[0].call("RPUSH", "numbers", *range(20))
    monkeypatch.setattr(
        ReadExecutor, "take_turn", lambda self: (queued.append(running(site)), take_turn(self))
    )
    for client in clients:
        client.sock.sendall(request("SORT_RO", "numbers", "LIMIT", "0", "1"))
    assert [client.next() for client in clients] == [["0"]] * 5
    assert {1, 2, 3} <= set(queued)
