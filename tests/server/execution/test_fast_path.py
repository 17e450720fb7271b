"""The fast path: clients share requests, and nobody can tell, however a connection leaves it."""

from __future__ import annotations

import random
import re
import socket
from unittest.mock import patch

import pytest

from redraft.base.limits import CLIENT_READ_BYTES, FAST_PATH_REPLY_BYTES_MAX
from redraft.commands.reply import OK, POSTPONED, REFUSED, bulk
from redraft.replica.request import Request, deliver, refuse_all
from redraft.server.clients.connection import FAST_PATH
from redraft.server.execution import planner
from redraft.server.sessions.session import Session
from tests.rules import checks, request_rules
from tests.support.server.harness import Client, Site, request
from tests.support.server.pipelines import NIL, QUEUED, attached

RESET_RULES = ("clearselectors", "resetkeys", "resetchannels", "+@all")


def held_bundle(site: Site, clients: list[Client]) -> Request:
    """Let each client send two INCRs in the same cycle; return the one request that they become."""
    site.node.held = True
    for number, client in enumerate(clients):
        client.sock.send(request("INCR", f"{{a}}{number}") * 2)
    site.cycle()
    (bundle,) = site.node.waiting
    site.node.waiting.clear()
    return bundle


def test_a_push_does_not_overtake_a_blocking_pop_of_the_same_cycle(site: Site) -> None:
    """The pop would find the element at its first try, before a client that has waited longer."""
    first, second, pusher = attached(site, 3)
    first.send(request("BLPOP", "a", "0"))
    site.node.held = True
    second.sock.send(request("BLPOP", "a", "0"))
    pusher.sock.send(request("LPUSH", "a", "job"))
    site.cycle()
    assert [each.data.split()[2] for each in site.node.waiting] == [b"BLPOP", b"LPUSH"]


def test_fast_path_joins_clients_into_one_request(site: Site) -> None:
    """Each gets its own replies, and stays attached."""
    clients = attached(site, 3)
    bundle = held_bundle(site, clients)
    assert (bundle.connections, bundle.count, bundle.write) == (3, 6, True)
    bundle.complete([b":%d\r\n" % number for number in range(6)])
    for number, client in enumerate(clients):
        client.expect(b":%d\r\n:%d\r\n" % (2 * number, 2 * number + 1))
        assert client.connection.state is FAST_PATH


@pytest.mark.parametrize("placeholder", [REFUSED, POSTPONED])
def test_fast_path_splits_a_bundle_that_is_executed_in_part(site: Site, placeholder: bytes) -> None:
    """Clients behind a refused command do not wait for its slot; each command is executed once."""
    first, second, third = clients = attached(site, 3)
    bundle = held_bundle(site, clients)
    (untouched,) = deliver([bundle], [b":7\r\n"] * 3 + [placeholder] * 3, site.front.refused)
    site.node.held = False
    site.node.submit(untouched)
    first.expect(b":7\r\n:7\r\n")
    third.expect(b":1\r\n:2\r\n")
    site.tick()
    second.expect(b":7\r\n:1\r\n")


def test_fast_path_redirects_all_clients_of_a_group_that_is_gone(site: Site) -> None:
    """None of them is left to that group as postponed."""
    clients = attached(site, 3)
    refuse_all([held_bundle(site, clients)], site.front.refused)
    site.node.held = False
    site.tick()
    for client in clients:
        client.expect(b":1\r\n:2\r\n")


def test_fast_path_drops_the_replies_of_a_closed_connection(site: Site) -> None:
    """They do not reach a client that came in its place, and nothing is kept for them."""
    killed, other = clients = attached(site, 2)
    bundle = held_bundle(site, clients)
    killed.connection.close()
    site.node.held = False
    (newcomer,) = attached(site, 1)
    site.node.execute(bundle)
    other.expect(b":1\r\n:2\r\n")
    assert newcomer.read() == b""
    assert not site.front.fast_path._continued


def test_fast_path_hands_a_full_socket_to_the_output_buffer(site: Site) -> None:
    """What the socket does not take counts as memory of clients."""
    value = b"v" * (FAST_PATH_REPLY_BYTES_MAX - 100)
    assert site.client().ask("SET", "a", value) == OK
    (client,) = attached(site, 1)
    client.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    sent = 0
    while client.connection.state is FAST_PATH:
        client.send(request("GET", "a"))
        sent += 1
    assert site.front.memory.buffered_bytes == client.connection.output.waiting > 0
    client.expect(bulk(value) * sent)
    assert site.front.memory.buffered_bytes == 0


def test_fast_path_drops_the_unsent_replies_of_a_client_that_its_neighbor_has_evicted(site: Site) -> None:
    """The first client's full socket may take the memory of clients over its limit."""
    value = b"v" * (FAST_PATH_REPLY_BYTES_MAX - 100)
    assert site.client().ask("SET", "a", value) == OK
    first, second = clients = attached(site, 2)
    for client in clients:
        client.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        client.sock.sendall(request("GET", "a"))
    send_replies = Session.send_replies

    def evicting(connection: Session, replies: list[bytes]) -> None:
        second.connection.close()
        send_replies(connection, replies)

    with patch.object(Session, "send_replies", evicting):
        site.cycle()
    first.expect(bulk(value))
    assert site.front.memory.buffered_bytes == 0


def test_fast_path_counts_as_activity() -> None:
    """For `timeout` and for CLIENT LIST."""
    with Site(timeout=5) as site:
        active, idle = attached(site, 2)
        for _ in range(4):
            site.tick(2000)
            assert active.ask("GET", "a") == NIL
        assert idle.closed
        site.tick(2000)
        assert active.ask("INCR", "a") == b":1\r\n"
        line = site.client().ask("CLIENT", "LIST", "ID", str(active.connection.number))
        assert b" idle=0 " in line
        assert b" cmd=incr " in line


def test_fast_path_reads_nothing_while_the_node_is_overloaded(site: Site) -> None:
    """The command is executed afterwards."""
    (client,) = attached(site, 1)
    site.node.overloaded = True
    site.tick()
    client.send(request("INCR", "a"))
    assert client.read() == b""
    site.node.overloaded = False
    site.tick()
    client.expect(b":1\r\n")


def test_fast_path_joins_transactions_into_one_request(site: Site) -> None:
    """Also one that is sent command by command, and one with a watch, which ends."""
    whole, stepwise, watching = clients = attached(site, 3)
    assert [stepwise.ask("MULTI"), stepwise.ask("INCR", "{a}1")] == [OK, QUEUED]
    assert [watching.ask("WATCH", "{a}1"), watching.ask("GET", "{a}1")] == [OK, NIL]
    site.node.held = True
    transaction = request("MULTI") + request("INCR", "a") + request("EXEC")
    for client, data in ((whole, transaction), (stepwise, request("EXEC")), (watching, transaction)):
        client.sock.send(data)
    site.cycle()
    assert [(each.connections, each.count) for each in site.node.waiting] == [(3, 3)]
    site.node.release()
    whole.expect(OK + QUEUED + b"*1\r\n:1\r\n")
    stepwise.expect(b"*1\r\n:1\r\n")
    watching.expect(OK + QUEUED + b"*-1\r\n")
    assert all(client.connection.state is FAST_PATH for client in clients)
    assert site.front.memory.buffered_bytes == 0


@checks(request_rules.PUBLISH_AFTER_EARLIER_COMMANDS)
@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize("is_transaction", [False, True])
def test_message_is_published_after_the_write_before_it(
    site: Site, is_transaction: bool, is_split: bool
) -> None:
    """Once, also if the group refuses the write at first."""
    subscriber, (client,) = site.client(), attached(site, 1)
    subscriber.ask("SUBSCRIBE", "done")
    site.node.held = True
    commands = request("SET", "a", "1") + request("PUBLISH", "done", "a")
    client.send(request("MULTI") + commands + request("EXEC") if is_transaction else commands)
    bundle = site.node.waiting.pop()
    assert (bundle.is_bundle, subscriber.read()) == (True, b"")
    site.node.held = False
    if is_split:
        refuse_all([bundle], site.front.refused)
        site.tick()
    else:
        site.node.execute(bundle)
    client.expect((OK + QUEUED * 2 + b"*2\r\n") * is_transaction + OK + b":1\r\n")
    subscriber.expect(request("message", "done", "a"))


@pytest.mark.parametrize(
    ("change", "is_transaction"), [("DELUSER u", True), ("DELUSER u", False), ("SETUSER u -publish", False)]
)
def test_waiting_message_is_dropped_with_its_permission(
    site: Site, change: str, is_transaction: bool
) -> None:
    """The user changes while the write before the PUBLISH is in flight."""
    subscriber, admin, client = attached(site, 3)
    subscriber.ask("SUBSCRIBE", "done")
    admin.ask("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*", "&*")
    assert client.ask("AUTH", "u", "any") == OK
    site.node.held = True
    commands = request("SET", "a", "1") + request("PUBLISH", "done", "a")
    client.send(request("MULTI") + commands + request("EXEC") if is_transaction else commands)
    bundle = site.node.waiting.pop()
    site.node.held = False
    assert not admin.ask("ACL", *change.split()).startswith(b"-")
    site.node.execute(bundle)
    assert (bundle.is_bundle, subscriber.read()) == (True, b"")
    assert client.closed or client.read().startswith(OK + b"-NOPERM")


@checks(request_rules.COMMANDS_WAIT_FOR_WATCH)
@pytest.mark.parametrize("is_split", [False, True])
def test_commands_after_a_watch_wait_for_its_reply(site: Site, is_split: bool) -> None:
    """A change between the two makes the transaction fail, also if the group refuses the WATCH at first."""
    client, other = attached(site, 2)
    site.node.held = True
    client.send(request("WATCH", "a") + request("MULTI") + request("INCR", "a") + request("EXEC"))
    (bundle,) = site.node.waiting
    assert (bundle.is_bundle, bundle.count, bundle.write) == (True, 1, False)
    if is_split:
        refuse_all([site.node.waiting.pop()], site.front.refused)
        site.tick()
    site.node.release()
    client.expect(OK)
    transaction = site.node.waiting.pop()
    site.node.held = False
    assert other.ask("SET", "a", "5") == OK
    site.node.execute(transaction)
    client.expect(OK + QUEUED + b"*-1\r\n")
    assert transaction.is_bundle != is_split


def test_message_does_not_overtake_a_subscription_of_the_same_cycle(site: Site) -> None:
    """Clients subscribe, and publish without waiting for the confirmation."""
    subscriber, publisher = attached(site, 2)
    subscriber.sock.send(request("SUBSCRIBE", "news"))
    publisher.sock.send(request("PUBLISH", "news", "1"))
    publisher.expect(b":1\r\n")


def test_fast_path_keeps_a_client_that_does_not_wait_for_replies(site: Site) -> None:
    """What it sends meanwhile is read after them."""
    (client,) = attached(site, 1)
    bundle = held_bundle(site, [client])
    client.send(request("GET", "{a}0"))
    assert not site.node.waiting
    site.node.execute(bundle)
    site.cycle()
    assert [each.is_bundle for each in site.node.waiting] == [True]
    site.node.release()
    client.expect(b":1\r\n:2\r\n" + bulk(b"2"))


def test_fast_path_takes_a_pipeline_of_many_reads(site: Site) -> None:
    """Each read ends in a command or a transaction, whose start waits for the next one."""
    (client,) = attached(site, 1)
    assert client.ask("SELECT", "1") == OK
    transaction = request("MULTI") + request("SET", "a", "v" * 171) + request("EXEC")
    count = 3 * CLIENT_READ_BYTES // len(transaction)
    with patch.object(planner, "Planner", side_effect=AssertionError):
        client.send(transaction * count)
        client.expect((OK + QUEUED + b"*1\r\n" + OK) * count)


def random_command(rng: random.Random, client: int) -> bytes:
    key, other = (
        f"{rng.choice('rrrrww')}{{{client}:{rng.choice('0001')}}}{rng.randrange(3)}" for _ in range(2)
    )
    usual = [("GET", key), ("INCR", key)] * 12 + [
        ("PUBLISH", f"r{client}", key),
        ("PING",),
        ("DEL", key, other),
        ("MGET", key, other, key),
        ("EXISTS", key, other),
        ("MSET", key, "1", other, "2"),
    ] * 2
    rare = [
        ("GET",), ("ECHO", key), ("PING", "a", "b"), ("LPOP", key), ("PUBLISH", f"w{client}", key), ("EXEC",),
        ("MSET", key, "1", other), ("OBJECT", "ENCODING", key), ("EVAL", "return KEYS[1]", "1", key),
    ]  # fmt: skip
    return request(*rng.choice(usual + rare))


def random_commands(rng: random.Random, client: int) -> list[bytes]:
    key = f"r{{{client}:0}}0"
    if rng.random() < 0.6:
        return [random_command(rng, client)]
    if rng.random() < 0.6:
        queued = [random_command(rng, client) for _ in range(rng.choice((0, 1, 1, 2, 2, 3)))]
        watch = [request("WATCH", key), random_command(rng, client)] * (rng.random() < 0.3)
        return [*watch, request("MULTI"), *queued, request(rng.choice(("EXEC",) * 9 + ("DISCARD",)))]
    rules = rng.choice(("allkeys allchannels", "~r* %R~w* &r*", "%W~* (+get ~w*) &r*", "~* -ping -publish"))
    return rng.choice(
        (
            [b"PING\r\n"],
            [request("HELLO", rng.choice("23"))],
            [request("SELECT", rng.choice("01"))],
            [request("WATCH", key)],
            [request("CLIENT", "REPLY", "SKIP")],
            [request("ACL", "SETUSER", f"u{client}", *RESET_RULES, *re.findall(r"\(.*\)|\S+", rules))],
            [request("SETRANGE", key, str(FAST_PATH_REPLY_BYTES_MAX), "x"), request("GETDEL", key)],
        )
    )


def random_run(seed: int) -> list[object]:
    """Return what each client has received, what was published, and the counters of INFO and ACL LOG."""
    rng, order = random.Random(seed), random.Random(seed)
    with Site(groups=(1, 3)[seed % 2], ordered_pipelines=seed % 4 == 3) as site:
        clients, subscriber, node = [site.client() for _ in range(5)], site.client(), site.node
        subscriber.ask("PSUBSCRIBE", "*")
        for at, client in enumerate(clients):
            client.ask("ACL", "SETUSER", f"u{at}", "on", "nopass", "+@all", "~*", "&*")
            assert client.ask("AUTH", f"u{at}", "any") == OK
        unsent: list[list[bytes]] = [[] for _ in clients]
        node.held = True
        for _ in range(200):
            for at in rng.sample(range(len(clients)), 3):
                requests = unsent[at]
                for _ in range(0 if requests else rng.choice((1, 1, 2, 3))):
                    requests += random_commands(rng, at)
                count = rng.choice((1, len(requests), len(requests)))
                data, requests[:count] = b"".join(requests[:count]), []
                if rng.random() < 0.05:
                    cut = rng.randrange(len(data))
                    data, requests[:0] = data[:cut], [data[cut:]]
                clients[at].sock.sendall(data)
            site.cycle()
            while node.waiting and order.random() < 0.95:
                node.release(1, last_first=order.random() < 0.5)
                site.cycle()
            for client in clients:
                client.read()
        node.held = False
        node.release()
        for client, requests in zip(clients, unsent, strict=True):
            client.send(b"".join(requests) + request("UNWATCH") * 2 + request("ECHO", "end"))
            while not client.read().endswith(bulk(b"end")):
                site.tick()
        front = site.front
        messages = re.findall(rb"\$2\r\n(\w\d)\r\n\$\d+\r\n(\S+)", subscriber.read())
        return [
            *(client.received for client in clients),
            sorted(messages, key=lambda message: message[0]),
            {name: (t.calls, t.failed_calls, t.rejected_calls) for name, t in front.stats.totals.items()},
            dict(front.stats.errors),
            (front.counters.bytes_in, front.counters.bytes_out, front.memory.buffered_bytes),
            dict(front.logins.denials.totals),
        ]


@pytest.mark.slow
@checks(request_rules.PUBLISH_AFTER_EARLIER_COMMANDS)
@pytest.mark.parametrize("seed", range(4))
def test_fast_path_changes_no_reply_and_no_counter(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients send anything at any time, also while only some of their groups have replied."""
    with_fast_path = random_run(seed)
    monkeypatch.setattr(Session, "_attach", lambda _self: False)
    for found, wanted in zip(with_fast_path, random_run(seed), strict=True):
        assert found == wanted
