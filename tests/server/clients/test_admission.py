"""New connections need admission while clients give up.  Node 1 leads the group of the key "b"."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest

from redraft.base.limits import GIVEN_UP_CLIENTS_MAX, GIVEN_UP_MS, OVERLOAD_ACCEPTS_PER_TURN, TICK_MS
from redraft.node.transport.node_messages import ForwardBatch
from redraft.server.clients.admission import CALM_MS, REFUSAL
from redraft.server.clients.waiting import BlockedOn
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site():
    with ServedCluster() as served:
        yield served


def pile_up(site, count=GIVEN_UP_CLIENTS_MAX + 1, patience_ms=2 * GIVEN_UP_MS):
    """Let clients of node 3 hang up while their writes are stuck."""
    link = site.cluster.links[3, 1]
    send, clients = link.send, [site.client(3) for _ in range(count)]
    link.send = lambda group, each: isinstance(each, ForwardBatch) or send(group, each)
    for client in clients:
        client.post("INCR", "b")
    site.run(patience_ms)
    for client in clients:
        client.sock.close()
    site.cycle()


def is_held(site):
    client = site.client(3)
    client.post("GET", "a")
    site.run(50)
    return client.connection.blocked_on is BlockedOn.ADMISSION


def test_new_connections_wait_and_those_that_give_up_cost_nothing(site):
    old = site.client(3)
    pile_up(site)
    gone, *patient = (site.client(3) for _ in range(4))
    assert gone.call("PING") == "PONG"
    for number, client in enumerate((gone, *patient)):
        client.post("RPUSH", "a", number)
    site.run(2 * GIVEN_UP_MS)
    gone.sock.shutdown(socket.SHUT_WR)
    assert gone.reply() == b"-%b\r\n" % REFUSAL
    assert old.call("LLEN", "a") == 0
    site.cluster.disconnect(1, 3)
    site.cluster.connect(1, 3)
    assert [client.next() for client in patient] == [3, 2, 1]
    assert old.call("GET", "b") == str(GIVEN_UP_CLIENTS_MAX + 1)
    site.run(int(CALM_MS))
    assert not site.client(3).connection.needs_admission


@pytest.mark.parametrize("case", [{"count": GIVEN_UP_CLIENTS_MAX}, {"patience_ms": 0}])
def test_few_clients_and_those_that_never_wait_hold_up_nobody(site, case):
    pile_up(site, **case)
    assert not is_held(site)


def test_nobody_waits_while_a_leader_is_out_of_reach(site):
    pile_up(site)
    assert is_held(site)
    site.cluster.disconnect(1, 3)
    assert not is_held(site)
    assert not site.fronts[3].clients.admission.waiting


def test_write_of_a_new_connection_that_waits_for_no_reply_is_executed(site):
    pile_up(site)
    client = site.client(3)
    client.post("SET", "a", "kept")
    client.sock.close()
    site.run(2 * GIVEN_UP_MS)
    assert client.connection.blocked_on is BlockedOn.ADMISSION
    site.run(2 * int(CALM_MS))
    assert site.client(1).call("GET", "a") == "kept"
    assert not site.fronts[3].clients.admission.is_on


@pytest.mark.parametrize(
    "lines",
    [
        "MULTI|INCR a|INCR c|EXEC|MULTI|INCR a|INCR c|EXEC|PING",
        "SET a 1|GET a|PUBLISH news 1",
        "WATCH a|MULTI|INCR a|EXEC",
        "MULTI|INCR a",
        "SELECT 0|RPUSH a 1|BLPOP a 0",
        "EVAL return(1) 1 a",
    ],
)
def test_admitted_connection_gets_the_replies_that_other_clients_get(site, lines):
    """The first read ends in the middle of a command."""
    requests = [request(*line.split()) for line in f"{lines}|DISCARD|DEL a c".split("|")]
    old, replies = site.client(3), []
    site.fronts[3].clients.admission._prolong()
    new = site.client(3)
    assert new.connection.needs_admission
    for client in (old, new):
        client.send(b"".join(requests[:-2]) + requests[-2][:6])
        client.send(requests[-2][6:] + requests[-1])
        replies.append([client.reply() for _ in requests])
    assert replies[0] == replies[1]


def test_long_turn_accepts_more_connections(site):
    """Otherwise the kernel's queue grows, and only clients that are about to give up get out of it."""
    pile_up(site)
    front = site.fronts[3]
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.setblocking(False)
        front.listeners.add(listener, front.client_port)
        for _ in range(5 * OVERLOAD_ACCEPTS_PER_TURN):
            stack.enter_context(socket.create_connection(listener.getsockname()))
        accepted = []
        for turn_ms in (0, 3 * TICK_MS):
            site.cluster.now += turn_ms
            before = front.counters.accepted
            front.reactor.cycle()
            accepted.append(front.counters.accepted - before)
        front.listeners.close()
    assert accepted == [OVERLOAD_ACCEPTS_PER_TURN, 3 * OVERLOAD_ACCEPTS_PER_TURN]
