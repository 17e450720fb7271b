"""An overloaded node submits the commands of its clients in waves.  The key "b" is in group 1."""

from __future__ import annotations

import pytest

from redraft.node.requests.batch_delay import CLIENTS_MIN
from tests.support.server.harness import Site, request

WAVE_MS = 30.0


@pytest.fixture
def site():
    with Site() as site:
        site.node.overload.wave_ms, site.node.held = WAVE_MS, True
        yield site


def send_together(site, count, *words):
    clients = [site.client() for _ in range(count)]
    for client in clients:
        client.sock.sendall(request(*words))
    site.cycle()
    return clients


def run_timers(site, passed_ms=0.0):
    site.node.clock_ms += passed_ms
    site.node.timers.run(site.node.clock_ms)


def sizes(site):
    return [each.count for each in site.node.waiting]


def test_clients_that_arrive_one_by_one_share_the_next_bundle(site):
    send_together(site, 10, "SET", "b", "1")
    later = [send_together(site, 1, "INCR", "b")[0] for _ in range(5)]
    assert sizes(site) == [10]
    assert site.front.waiting, "a stopping node and a change of the role must wait for them"
    site.node.release()
    run_timers(site, WAVE_MS / 8)
    assert sizes(site) == [5]
    assert not site.front.waiting
    site.node.release()
    assert [client.reply() for client in later] == [b":%d\r\n" % number for number in range(2, 7)]


def test_clients_that_were_answered_together_send_together(site):
    clients = send_together(site, 6, "GET", "b")
    site.node.release()
    for client in clients:
        assert sizes(site) == []
        client.send(request("GET", "b"))
    assert sizes(site) == [6]


def test_node_that_keeps_up_submits_at_once(site):
    site.node.overload.wave_ms = 0
    send_together(site, 10, "GET", "b")
    send_together(site, 1, "GET", "b")
    assert sizes(site) == [10, 1]


def test_nobody_waits_for_a_few_slow_clients(site):
    send_together(site, CLIENTS_MIN - 1, "GET", "b")
    send_together(site, 1, "GET", "b")
    assert sizes(site) == [CLIENTS_MIN - 1, 1]


def test_nobody_waits_twice_for_a_silent_group(site):
    send_together(site, 10, "GET", "b")
    send_together(site, 1, "GET", "c")
    run_timers(site, WAVE_MS - 1)
    assert sizes(site) == [10]
    run_timers(site, 1)
    send_together(site, 1, "GET", "c")
    assert sizes(site) == [10, 1, 1]


def test_large_wave_does_not_wait(site):
    send_together(site, 10, "GET", "b")
    send_together(site, 20, "SET", "c", "x" * 8000)
    assert sum(sizes(site)) > 10


def test_local_commands_do_not_wait(site):
    send_together(site, 10, "GET", "b")
    assert site.client().ask("PING") == b"+PONG\r\n"


def test_client_may_leave_the_fast_path_while_it_waits(site):
    send_together(site, 10, "SET", "b", "1")
    (client,) = send_together(site, 1, "INCR", "b")
    client.connection.leave_fast_path()
    client.send(request("INCR", "b"))
    run_timers(site, WAVE_MS)
    site.prompt = True
    site.node.release()
    client.expect(b":2\r\n:3\r\n")


def test_no_wave_starts_after_client_pause(site):
    send_together(site, 10, "SET", "b", "1")
    [client] = send_together(site, 1, "INCR", "b")
    (admin := site.client()).send(request("CLIENT", "PAUSE", "10000", "WRITE"))
    started = sizes(site)
    run_timers(site, WAVE_MS)
    assert sizes(site) == started
    site.node.release()
    assert client.reply() == b":2\r\n"
    site.tick()
    admin.expect(b"+OK\r\n")


def test_transaction_publishes_although_its_client_was_killed_in_the_wave(site):
    subscriber = site.client()
    subscriber.ask("SUBSCRIBE", "news")
    send_together(site, 10, "SET", "b", "1")
    client = site.client()
    client.send(request("MULTI") + request("INCR", "b") + request("PUBLISH", "news", "2") + request("EXEC"))
    client.connection.close()
    run_timers(site, WAVE_MS)
    site.node.release()
    site.tick()
    assert subscriber.reply() == request("message", "news", "2")


def test_script_is_refused_if_its_permission_ends_in_the_wave(site):
    operator = site.client()
    send_together(site, 10, "SET", "b", "1")
    (client,) = send_together(site, 1, "EVAL", "return 1", "1", "b")
    assert operator.ask("ACL", "SETUSER", "default", "resetkeys") == b"+OK\r\n"
    run_timers(site, WAVE_MS)
    site.node.release()
    site.tick()
    assert client.reply().startswith(b"-NOPERM")
