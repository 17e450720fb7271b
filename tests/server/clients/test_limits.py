"""Limits on clients and their buffers, and what happens beyond them."""

from __future__ import annotations

import gc
import random
import socket
import weakref
from contextlib import suppress

import pytest

from redraft.base.limits import REPLIES_BYTES_MAX
from redraft.server.clients import connection
from redraft.server.ports import open_files
from tests.rules import checks, request_rules
from tests.support.campaign import seeds
from tests.support.server.harness import Client, Site, request
from tests.support.server.pipelines import MIB, receive


def fill(site: Site, size: int) -> Client:
    """A client; a value of `size` bytes is stored under `big`."""
    client = site.client()
    client.send(request("SET", "big", b"x" * size))
    client.expect(b"+OK\r\n")
    return client


def test_maxclients_refuses_further_clients() -> None:
    """With Redis's error; when a client leaves, another one is accepted."""
    with Site(maxclients=2) as site:
        first = site.client()
        site.client()
        late = site.client()
        late.connection = first.connection
        late.expect(b"-ERR max number of clients reached\r\n")
        assert late.sock.recv(1) == b""
        assert site.front.counters.rejected == 1
        first.connection.close()
        assert site.client().ask("PING") == b"+PONG\r\n"


def test_clients_leave_open_files_to_the_rest_of_the_node() -> None:
    """A client whose descriptor is in the reserve is refused, however few clients there are."""
    with Site() as site:
        first = site.client()
        site.front.listeners.room.descriptor_end = first.connection.fd + 1
        late = site.client()
        late.connection = first.connection
        late.expect(b"-ERR max number of clients reached\r\n")
        assert late.sock.recv(1) == b""
        assert first.ask("PING") == b"+PONG\r\n"


def test_maxclients_stays_below_the_limit_of_open_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """CONFIG SET answers as Redis does when the operating system allows fewer."""
    monkeypatch.setattr(open_files.resource, "getrlimit", lambda _resource: (1024, 1024))
    with Site() as site:
        site.front.listeners.room.descriptor_end = (
            open_files.FILES_MAX
        )  # other tests may have left many files open
        client = site.client()
        reply = client.ask("CONFIG", "SET", "maxclients", "513")
        assert reply.startswith(b"-ERR CONFIG SET failed (possibly related to argument 'maxclients') - ")
        assert reply.endswith(b"try with 512\r\n")
        assert client.ask("CONFIG", "SET", "maxclients", "512") == b"+OK\r\n"
    assert open_files.clients_max() < open_files.descriptor_end() < open_files.limit()


def test_every_keepalive_time_that_can_be_set_is_served() -> None:
    """The kernel's own maximum is lower than Redis's."""
    with Site() as site:
        client = site.client()
        for seconds in ("1", "32768", str(2**31 - 1)):
            assert client.ask("CONFIG", "SET", "tcp-keepalive", seconds) == b"+OK\r\n"
            assert site.client().ask("PING") == b"+PONG\r\n"


def test_query_buffer_limit_disconnects_a_client() -> None:
    """An unfinished request is buffered up to the limit."""
    with Site(client_query_buffer_limit=2 * MIB, proto_max_bulk_len=MIB) as site:
        client = site.client()
        head = b"*1000\r\n"
        with suppress(ConnectionError):
            client.send(head + b"$1000000\r\n%b\r\n" % (b"x" * 1_000_000) * 3)
        assert client.closed
        assert site.front.counters.disconnected_for_input == 1
        assert site.front.memory.buffered_bytes == 0


def test_output_buffer_limit_disconnects_a_slow_client() -> None:
    """A reply larger than client-output-buffer-limit, of which the client does not read enough."""
    with Site(client_output_buffer_limit=8 * MIB) as site:
        client = fill(site, 32 * MIB)
        client.send(request("GET", "big"))
        assert client.closed
        assert site.front.counters.disconnected_for_output == 1
        assert site.front.memory.buffered_bytes == 0
        assert site.client().ask("STRLEN", "big") == b":%d\r\n" % (32 * MIB)


def test_soft_output_limit_disconnects_after_its_seconds() -> None:
    """A client that reads its replies in time stays."""
    limits = {"client_output_buffer_soft_limit": MIB, "client_output_buffer_soft_seconds": 10}
    with Site(**limits) as site:
        stuck, slow = fill(site, 16 * MIB), site.client()
        for client in (stuck, slow):
            client.send(request("GET", "big") * 2)
        for _ in range(8):
            site.tick(1000)
        assert not stuck.closed
        slow.expect(b"$%d\r\n%b\r\n" % (16 * MIB, b"x" * 16 * MIB) * 2)
        for _ in range(5):
            site.tick(1000)
        assert stuck.closed
        assert not slow.closed


# ---- replies as they can be sent ----


def test_client_that_does_not_read_holds_one_reply() -> None:
    """However many it has asked for; it gets them all when it reads."""
    with Site() as site:
        client = fill(site, 8 * MIB)
        client.send(request("GET", "big") * 8)
        site.cycle()
        assert 0 < client.connection.output.waiting <= 8 * MIB + 100
        assert site.front.memory.buffered_bytes < 9 * MIB
        reply = b"$%d\r\n%b\r\n" % (8 * MIB, b"x" * 8 * MIB)
        assert receive(site, client, 8 * len(reply)) == reply * 8
        assert client.read() == b""
        assert site.front.memory.buffered_bytes == 0


@checks(request_rules.POSTPONED_IN_ORDER)
def test_client_may_send_everything_before_it_reads() -> None:
    """What it sends meanwhile is read, or both would wait for ever; nothing of it is executed."""
    with Site() as site:
        client = fill(site, 8 * MIB)
        client.send(request("GET", "big") * 2)
        client.send(request("SET", "a", b"y" * 1000) * 20_000)
        client.send(request("INCR", "count"))
        assert client.connection.reader.size > 20_000 * 1000
        assert site.client().ask("GET", "count") == b"$-1\r\n"
        reply = b"$%d\r\n%b\r\n" % (8 * MIB, b"x" * 8 * MIB)
        expected = reply * 2 + b"+OK\r\n" * 20_000 + b":1\r\n"
        assert receive(site, client, len(expected)) == expected
        assert site.front.memory.buffered_bytes == 0


def test_client_may_shut_down_its_side_before_it_reads() -> None:
    """As `nc` does at the end of its input: every command gets its reply, then the connection is closed."""
    with Site() as site:
        client = fill(site, 8 * MIB)
        client.send(request("GET", "big") * 3 + request("INCR", "count"))
        client.sock.shutdown(socket.SHUT_WR)
        site.cycle()
        expected = b"$%d\r\n%b\r\n" % (8 * MIB, b"x" * 8 * MIB) * 3 + b":1\r\n"
        assert receive(site, client, len(expected)) == expected
        assert client.closed


@pytest.mark.slow
def test_local_replies_wait_for_the_client_too() -> None:
    """A pipeline of commands that the node answers itself is cut like any other."""
    with Site() as site:
        client = site.client()
        docs = client.ask("COMMAND", "DOCS")
        client.send(request("COMMAND", "DOCS") * 20)
        site.cycle()
        assert site.front.memory.buffered_bytes < REPLIES_BYTES_MAX + 2 * len(docs)
        assert receive(site, client, 20 * len(docs)) == docs * 20


def test_subscriber_that_does_not_read_can_unsubscribe() -> None:
    """Commands wait for replies to be read, not for messages: those would go on for ever."""
    with Site() as site:
        subscriber, other = site.client(), site.client()
        subscriber.ask("SUBSCRIBE", "news")
        while not subscriber.connection.output.waiting:
            other.ask("PUBLISH", "news", b"x" * MIB)
        subscriber.send(request("UNSUBSCRIBE", "news"))
        assert other.ask("PUBLISH", "news", "more") == b":0\r\n"


def test_subscriber_has_limits_of_its_own() -> None:
    """Messages do not wait for their readers."""
    with Site(pubsub_output_buffer_limit=8 * MIB) as site:
        subscriber, other = site.client(), site.client()
        subscriber.ask("SUBSCRIBE", "news")
        for _ in range(40):
            other.ask("PUBLISH", "news", b"x" * MIB)
        assert subscriber.closed
        assert not other.closed


def test_replies_to_a_subscriber_are_not_limited_like_messages() -> None:
    """Confirmations and other replies wait for their reader."""
    long = b"x" * (8 * MIB)
    with Site(pubsub_output_buffer_limit=MIB) as site:
        subscriber = site.client()
        subscriber.send(request("SUBSCRIBE", long))
        subscriber.expect(b"*3\r\n$9\r\nsubscribe\r\n$%d\r\n%b\r\n:1\r\n" % (len(long), long))
        subscriber.send(request("PING", long))
        subscriber.expect(request("pong", long))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 12))
@pytest.mark.parametrize("held", [False, True])
def test_pipelines_come_in_parts_and_in_order(seed: int, held: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands for several groups, local ones, writes: each gets the reply that it gets alone."""
    monkeypatch.setattr("tests.support.server.fake_node.REPLIES_BYTES_MAX", 3000)
    monkeypatch.setattr("redraft.server.execution.planner.REPLIES_BYTES_MAX", 3000)
    monkeypatch.setattr("redraft.server.protocol.output_buffer.LARGE_REPLY_BYTES", 600)
    rng = random.Random(seed)
    keys = [f"key{number}" for number in range(9)]  # in all three groups
    kinds = rng.choice(
        ("GET", "GET STRLEN", "GET PING", "GET MGET PING", "GET INCR", "GET INCR MGET PING")
    ).split()
    commands = []
    for _ in range(400):
        kind = rng.choice(kinds)
        if kind == "PING":
            commands.append(request("PING", "x" * rng.choice((1, 700))))
        elif kind == "INCR":
            commands.append(request("INCR", f"count{rng.randrange(5)}"))
        else:
            commands.append(request(kind, *rng.sample(keys, 3 if kind == "MGET" else 1)))
    replies = b""
    for pipelined in (False, True):
        with Site() as site:
            client = site.client()
            for number, key in enumerate(keys):
                client.ask("SET", key, "v" * (1 + 300 * number))
            site.prompt = site.node.held = pipelined and held
            if pipelined:
                client.send(b"".join(commands))
                while site.node.waiting:  # A read across groups sends its requests after the flush.
                    site.node.release()
                    client.read()
                client.expect(replies)
            else:
                for command in commands:
                    client.send(command)
                    replies += client.reply()
            assert site.front.memory.buffered_bytes == 0
            assert not client.connection.blocked_on


# ---- the memory of all clients together ----


def test_total_limit_disconnects_clients_that_do_not_read() -> None:
    """Over maxmemory-clients: the others wait meanwhile, and one that reads stays, however much it reads."""
    with Site(maxmemory_clients=24 * MIB) as site:
        reader = fill(site, 16 * MIB)
        stuck = [site.client() for _ in range(5)]
        reader.send(request("GET", "big"))
        for client in stuck:
            client.send(request("GET", "big") * 2)
        assert site.front.over_memory
        other = site.client()
        other.sock.send(request("PING"))
        assert other.read() == b""
        receive(site, stuck[0], 16 * MIB)
        assert site.front.over_memory
        assert not stuck[0].connection.output.waiting, "it gets its next reply when there is room"
        site.tick(1000)
        while not reader.connection.output.drained:
            reader.sock.recv(MIB)
            site.cycle()
        site.tick(1000)
        assert other.read() == b"+PONG\r\n"
        assert not reader.closed
        assert reader.connection.output.waiting
        evicted = sum(client.closed for client in stuck)
        assert evicted
        assert b"evicted_clients:%d\r" % evicted in site.client().ask("INFO", "stats")


@pytest.mark.parametrize("held", ["reply", "message", "request"])
def test_total_limit_spares_a_client_with_no_evict(held: str) -> None:
    with Site(maxmemory_clients=4 * MIB) as site:
        spared, other = site.client(), site.client()
        assert spared.ask("CLIENT", "NO-EVICT", "ON") == b"+OK\r\n"
        if held == "reply":
            other.ask("SETRANGE", "big", str(8 * MIB), "x")
            spared.send(request("GET", "big"))
        elif held == "message":
            spared.ask("SUBSCRIBE", "news")
            while not (site.front.over_memory or spared.connection.closed):
                other.ask("PUBLISH", "news", bytes(MIB // 32))
        else:
            spared.sock.send(b"*2\r\n$4\r\nECHO\r\n$%d\r\n" % (16 * MIB))
            while not site.front.over_memory:
                spared.sock.send(bytes(MIB // 32))
                site.cycle()
        for _ in range(3):
            site.tick(1000)
        assert site.front.over_memory
        assert (spared.connection.closed, other.connection.closed) == (False, False)


def test_unfinished_requests_have_a_limit_together() -> None:
    """Over maxmemory-clients the client goes that has sent most, and the others can go on."""
    with Site(maxmemory_clients=24 * MIB) as site:
        clients = [site.client() for _ in range(4)]
        head = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % (16 * MIB)
        for client, size in zip(clients, (7, 8, 7, 4), strict=True):
            with suppress(AssertionError):
                client.sock.send(head)
                for _ in range(size * 4):
                    client.sock.send(b"x" * (MIB // 4))
                    site.cycle()
        assert site.front.over_memory
        assert site.front.memory.buffered_bytes < 30 * MIB
        site.tick(1000)
        assert [client.closed for client in clients] == [False, True, False, False]
        assert site.client().ask("PING") == b"+PONG\r\n"


@checks(request_rules.OVERLOAD_STOPS_READING)
def test_overloaded_node_stops_reading_until_it_is_not(site: Site) -> None:
    """Backpressure: no client's socket is read, and nothing is lost."""
    client = site.client()
    site.node.overloaded = True
    site.tick()
    client.sock.send(request("SET", "a", "1"))
    site.cycle()
    assert client.read() == b""
    site.node.overloaded = False
    site.tick()
    client.expect(b"+OK\r\n")


def test_one_turn_reads_a_limited_amount_from_all_clients(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So the node can say in time that it is overloaded; the others get the next turns."""
    monkeypatch.setattr(connection, "CLIENTS_READ_BYTES_PER_TURN", 50_000)
    clients = [site.client() for _ in range(10)]
    data = request("SET", "k", b"v" * 1_000_000)
    for client in clients:
        client.send(data[:10_000])
    before = site.front.counters.bytes_in
    for client in clients:
        client.sock.sendall(data[10_000:40_000])
    site.node.overloaded = True
    site.cycle()
    assert 50_000 < site.front.counters.bytes_in - before < 100_000
    site.node.overloaded = False
    for _ in clients:
        site.tick()
        site.cycle()
    assert site.front.counters.bytes_in - before == 300_000


def test_a_client_that_a_turn_has_no_room_for_is_first_in_the_next(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It does not wait for the end of another client's long value."""
    monkeypatch.setattr(connection, "CLIENTS_READ_BYTES_PER_TURN", 10_000)
    monkeypatch.setattr(connection, "CLIENT_BULK_READ_BYTES", 10_001)
    uploader, other = site.client(), site.client()
    uploader.send(request("SET", "k", b"v" * 1_000_000)[:1000])
    site.node.overloaded = True
    site.tick()
    uploader.send(b"v" * 80_000)
    other.send(request("PING"))
    site.node.overloaded = False
    for _ in range(3):
        site.reactor.wake()
        site.reactor.cycle()
    assert site.front.counters.bytes_in < 50_000
    assert other.sock.recv(7) == b"+PONG\r\n"


def test_idle_client_is_closed_after_timeout() -> None:
    """After `timeout` seconds without a command; a client with commands in flight is not idle."""
    with Site(timeout=5) as site:
        idle, busy = site.client(), site.client()
        site.node.held = True
        busy.send(request("GET", "a"))
        for _ in range(7):
            site.tick(1000)
        assert idle.closed
        assert not busy.closed


def test_busy_connection_leaves_turns_to_others(site: Site) -> None:
    """One whose input never ends gets its turns between those of others."""
    greedy, other = site.client(), site.client()
    greedy.sock.send(request("HELLO", "2") * 2000)
    other.sock.send(request("PING"))
    site.reactor.cycle()
    site.reactor.cycle()
    assert other.sock.recv(100) == b"+PONG\r\n"
    assert site.front.connections[greedy.connection.number].reader.size or greedy.connection.rest_of_scan
    site.cycle()


def test_small_requests_go_on_while_others_hold_too_much() -> None:
    """A long one waits until there is memory for it."""
    with Site(maxmemory_clients=16 * MIB) as site:
        stuck, small, long = site.client(), site.client(), site.client()
        stuck.ask("SETRANGE", "big", str(32 * MIB), "x")
        stuck.send(request("GET", "big"))
        long.sock.sendall(request("SET", "long", bytes(150_000))[:-100])
        assert small.ask("INCR", "n") == b":1\r\n"
        long.sock.sendall(bytes(98) + b"\r\n")
        assert site.front.over_memory
        assert long.read() == b""
        stuck.connection.close()
        site.tick()
        long.expect(b"+OK\r\n")


@pytest.mark.parametrize("line", ["GET big", "PING", "BLPOP nothing 0", "SUBSCRIBE news", "MULTI"])
def test_closed_connection_is_freed_at_once(line: str) -> None:
    """With its unread replies: the garbage collector comes late, and never to what a node has frozen."""
    with Site() as site:
        client, admin = fill(site, 8 * MIB), site.client()
        client.send(request(*line.split()) * 2)
        number, connection = client.connection.number, weakref.ref(client.connection)
        del client.connection
        gc.disable()
        try:
            assert admin.ask("CLIENT", "KILL", "ID", str(number)) == b":1\r\n"
            site.tick()
            assert connection() is None
        finally:
            gc.enable()
