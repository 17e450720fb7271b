"""Costly reads stop when their client has gone, on whichever node they run."""

from __future__ import annotations

import socket

import pytest

from redraft.base.limits import HALF_CLOSED_MS
from redraft.node.requests.read_executor import ReadExecutor
from redraft.node.runtime.scheduler import sleep
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

READS = {
    "union": ["SUNION", *["set"] * 100],
    "keys": ["KEYS", "*"],
    "query": ["FT.AGGREGATE", "i", "*", "LOAD", 1, "@n"],
}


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


@pytest.mark.parametrize("read", READS)
def test_running_and_queued_reads_stop_when_their_clients_close(site, read):
    clients = [site.client(node) for node in site.fronts for _ in range(3)]
    for client in clients:
        client.post(*READS[read])
    site.run(100)
    assert running(site) >= len(site.fronts)
    for client in clients:
        client.sock.close()
    site.run(HALF_CLOSED_MS + 200)
    assert not running(site)
    assert all(client.connection.closed for client in clients)


@pytest.mark.parametrize(("count", "unprobed"), [(1, 1), (3, 0)])
def test_half_closed_clients_get_their_replies_however_long_they_take(site, count, unprobed):
    clients = [site.client(1) for _ in range(count)]
    for client in clients:
        client.post(*READS["union"][:30])
        client.sock.shutdown(socket.SHUT_WR)
    site.run(HALF_CLOSED_MS + 100)
    assert running(site)
    assert len(site.fronts[1].clients.half_closed.unprobed) == unprobed
    assert [len(client.next()) for client in clients] == [200] * count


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
