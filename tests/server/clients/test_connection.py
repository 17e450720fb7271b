"""Connections: pipelines in any pieces, order of replies, protocol errors, closing."""

from __future__ import annotations

import random
import socket

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import CLIENT_READ_BYTES, COMMAND_ARGUMENTS_MAX, PIPELINES_PER_TURN
from redraft.base.long_reply import LongReply
from redraft.server.clients.connection import Connection
from tests.rules import checks, request_rules
from tests.support.campaign import seeds
from tests.support.server.harness import Client, Site, request

GROUPS = {1: b"k13", 2: b"k1", 3: b"k0"}


def keys_of(site: Site) -> dict[int, bytes]:
    """A key for each group."""
    found: dict[int, bytes] = {}
    for number in range(1000):
        key = b"k%d" % number
        found.setdefault(site.node.group_of_slot[key_slot(key)], key)
    return found


def test_pipeline_is_one_request_when_one_group_owns_all_keys() -> None:
    """With one group the read buffer itself is the request, also for keys of several slots."""
    with Site(groups=1) as site:
        client = site.client()
        site.node.submitted = []
        data = request("SET", "a", "1") + request("MSET", "b", "2", "c", "3") + request("GET", "a")
        client.send(data)
        client.expect(b"+OK\r\n+OK\r\n$1\r\n1\r\n")
        assert site.node.submitted == [(1, data, 3, True)]


@checks(request_rules.READ_STAYS_BETWEEN_WRITES)
@pytest.mark.parametrize("odd", [b"", request("PING")], ids=["plain", "with one for no group"])
def test_pipeline_is_split_by_group_in_order(site: Site, odd: bytes) -> None:
    """Each group gets its commands in one request, in the order sent; without writes it is a read."""
    keys, site.front.orders_pipelines = keys_of(site), False
    client = site.client()
    site.node.submitted = []
    first = [request("SET", keys[1], "x"), request("GET", keys[2]), request("GET", keys[1])]
    client.send(b"".join(first) + odd)
    client.expect(b"+OK\r\n$-1\r\n$1\r\nx\r\n" + (b"+PONG\r\n" if odd else b""))
    assert site.node.submitted == [(1, first[0] + first[2], 2, True), (2, first[1], 1, False)]


@checks(request_rules.REPLIES_IN_COMMAND_ORDER)
@pytest.mark.parametrize("odd", [b"", request("PING")], ids=["plain", "with one for no group"])
def test_replies_come_in_the_order_of_commands_whatever_the_groups_order(site: Site, odd: bytes) -> None:
    """Groups that reply late or in another order make no difference to the client."""
    keys = keys_of(site)
    client = site.client()
    client.send(b"".join(request("SET", keys[group], str(group)) for group in (1, 2, 3)))
    client.expect(b"+OK\r\n" * 3)
    site.node.held = True
    client.send(b"".join(request("GET", keys[group]) for group in (3, 1, 2, 1)) + odd)
    assert client.read() == b""
    site.node.release(last_first=True)
    replies = b"$1\r\n3\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n1\r\n"
    client.expect(replies + (b"+PONG\r\n" if odd else b""))


@checks(request_rules.ONE_PIPELINE_IN_FLIGHT)
@checks(request_rules.WRITE_WAITS_FOR_READ)
def test_connection_has_one_pipeline_in_flight(site: Site) -> None:
    """What arrives meanwhile is not even read; it is the next pipeline."""
    client = site.client()
    site.node.held = True
    client.send(request("INCR", "n"))
    client.send(request("INCR", "n"))
    client.send(request("INCR", "n"))
    assert len(site.node.waiting) == 1
    site.node.release()
    site.cycle()
    assert [r.count for r in site.node.waiting] == [2]
    site.node.release()
    client.expect(b":1\r\n:2\r\n:3\r\n")


@pytest.mark.parametrize("step", [1, 2, 3, 7, 50])
def test_requests_may_be_split_anywhere(site: Site, step: int) -> None:
    """Plain, local, split, unknown and inline commands have the same replies in pieces of any size."""
    stream = b"".join(
        (
            request("SET", "a", "1"),
            request("PING"),
            b"SET inline 'x y'\r\n",
            request("DEL", "a", "b", "c", "d", "inline"),
            b"\r\n*0\r\n",
            request("NOPE", "x"),
            request("SET", "big", "v" * 300),
            request("STRLEN", "big"),
            request("DBSIZE"),
            request("HELLO", "9"),
            request("ECHO", "end"),
        )
    )
    expected = (
        b"+OK\r\n+PONG\r\n+OK\r\n:2\r\n-ERR unknown command 'NOPE', with args beginning with: 'x' \r\n"
        b"+OK\r\n:300\r\n:1\r\n-NOPROTO unsupported protocol version\r\n$3\r\nend\r\n"
    )
    client = site.client()
    for at in range(0, len(stream), step):
        client.send(stream[at : at + step])
    client.expect(expected)


def test_requests_after_inline_commands_are_executed(site: Site) -> None:
    """Blank and inline lines, and requests of either kind after them in the same packet."""
    client = site.client()
    client.send(b"\r\n" + request("PING") + b"\r\n\r\nPING\r\n*0\r\n" + request("PING") + b"ECHO x\nPI")
    client.expect(b"+PONG\r\n+PONG\r\n+PONG\r\n$1\r\nx\r\n")
    client.send(b"NG\r\n")
    client.expect(b"+PONG\r\n")


def test_large_values_arrive_in_pieces_and_leave_in_pieces(site: Site) -> None:
    """A value of some megabytes, with many commands after it in the same stream."""
    value = random.Random(7).randbytes(5_000_000)
    client = site.client()
    client.send(request("SET", "big", value) + request("STRLEN", "big") * 3)
    client.expect(b"+OK\r\n" + b":5000000\r\n" * 3)
    assert site.front.memory.buffered_bytes == 0
    client.send(request("GET", "big"))
    client.expect(b"$5000000\r\n" + value + b"\r\n")
    assert site.front.memory.buffered_bytes == 0


def test_long_reply_is_sent_in_several_turns(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The others get theirs, however fast a client reads; and the socket makes no event of its own."""
    monkeypatch.setattr("redraft.server.protocol.output_buffer.CLIENT_SEND_BYTES", 1000)
    monkeypatch.setattr("redraft.server.protocol.output_buffer.CLIENT_SEND_REPLIES", 2)
    client = site.client()
    pieces = [b"%d" % (number % 10) * 10_000 for number in range(50)]
    before = site.reactor.cycles
    client.connection.leave_fast_path()
    client.connection.send_replies([LongReply.of(pieces[0], pieces[1:])], None)
    client.expect(b"".join(pieces))
    assert site.reactor.cycles - before >= 20
    assert client.ask("PING") == b"+PONG\r\n"


@pytest.mark.parametrize("size", [CLIENT_READ_BYTES, 2 * CLIENT_READ_BYTES, 3 * CLIENT_READ_BYTES - 1])
def test_request_larger_than_one_read_needs_no_second_event(site: Site, size: int) -> None:
    """It arrived whole, so the reactor reports the socket only once."""
    client = site.client()
    client.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
    client.sock.sendall(request("SET", "big", bytes(size)))
    client.expect(b"+OK\r\n")


def test_command_of_very_many_arguments_is_scanned_in_linear_time(site: Site) -> None:
    """300,000 arguments that arrive in many packets."""
    client = site.client()
    client.send(request("EXISTS", *[b"k" for _ in range(300_000)]))
    client.expect(b":0\r\n")


def test_command_has_a_maximum_of_arguments(site: Site) -> None:
    """The connection waits for the arguments of a command that has as many, and ends with one more."""
    client = site.client()
    client.send(b"*%d\r\n" % COMMAND_ARGUMENTS_MAX)
    assert not client.closed
    client = site.client()
    client.send(b"*%d\r\n" % (COMMAND_ARGUMENTS_MAX + 1))
    client.expect(b"-ERR Protocol error: invalid multibulk length\r\n")
    assert client.closed


def test_long_pipeline_is_executed_in_parts(site: Site) -> None:
    """One longer than PIPELINE_COMMANDS_MAX is answered completely and in order."""
    client = site.client()
    client.send(request("INCR", "n") * 20_000)
    client.expect(b"".join(b":%d\r\n" % n for n in range(1, 20_001)))


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"*x\r\n", b"invalid multibulk length"),
        (b"*2000000000\r\n", b"invalid multibulk length"),
        (b"*1\r\n:5\r\n", b"expected '$', got ':'"),
        (b"*1\r\n$-2\r\n", b"invalid bulk length"),
        (b"*1\r\n$600000000\r\n", b"invalid bulk length"),
        (b"*" + b"1" * 70_000, b"too big mbulk count string"),
        (b"*1\r\n$" + b"1" * 70_000, b"too big bulk count string"),
        (b"x" * 70_000, b"too big inline request"),
        (b"GET 'a\r\n", b"unbalanced quotes in request"),
        (b'GET "a"b\r\n', b"unbalanced quotes in request"),
    ],
)
def test_protocol_error_closes_the_connection(site: Site, data: bytes, error: bytes) -> None:
    """After the replies to earlier commands and Redis's error."""
    client = site.client()
    client.send(request("PING") + data)
    client.expect(b"+PONG\r\n-ERR Protocol error: " + error + b"\r\n")
    assert client.closed


def test_commands_after_quit_are_not_executed(site: Site) -> None:
    """QUIT is the last command of a connection."""
    client = site.client()
    client.send(request("SET", "a", "1") + request("QUIT") + request("SET", "a", "2"))
    client.expect(b"+OK\r\n+OK\r\n")
    assert client.closed
    assert site.client().ask("GET", "a") == b"$1\r\n1\r\n"


def test_reply_to_quit_leaves_with_the_end_of_the_stream(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection pool that has read the reply must see that the connection can't be used any more."""
    held_back = []
    finish = Connection._finish

    def watched(connection: Connection) -> None:
        held_back.append(connection.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CORK))
        finish(connection)

    monkeypatch.setattr(Connection, "_finish", watched)
    client = site.client()
    client.send(request("QUIT"))
    client.expect(b"+OK\r\n")
    assert client.closed
    assert held_back == [1]


@pytest.mark.parametrize("name", ["client_port", "primary_port", "replica_port"])
@pytest.mark.parametrize("line", ["POST / HTTP/1.1", "PUT / HTTP/1.1\r\nhost: 127.0.0.1:6379"])
def test_http_request_ends_the_connection(
    site: Site, name: str, line: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A web page can have a browser send any body to any port; no line of it is executed."""
    for _ in range(2):
        client = site.client(getattr(site.front, name))
        client.send(f"{line}\r\nContent-Type: text/plain\r\n\r\nSET written 1\r\n".encode())
        assert client.closed
        assert b"Content-Type" not in client.read()
    assert site.client().ask("EXISTS", "written") == b":0\r\n"
    assert caplog.text.count("possible cross-protocol attack") == 1


def test_commands_after_quit_are_not_executed_while_replies_are_buffered(site: Site) -> None:
    """Even when the client does not read its replies."""
    client = site.client()
    client.send(request("SET", "big", b"x" * 4_000_000))
    client.expect(b"+OK\r\n")
    client.send(request("GET", "big") * 4 + request("QUIT"))
    assert not client.closed
    client.send(request("DEL", "big"))
    client.expect(b"$4000000\r\n%b\r\n" % (b"x" * 4_000_000) * 4 + b"+OK\r\n")
    assert client.closed
    assert site.client().ask("EXISTS", "big") == b":1\r\n"


def test_commands_before_a_half_close_are_answered(site: Site) -> None:
    """A client that shuts down its sending side still gets its replies (`... | nc`)."""
    import socket

    client = site.client()
    site.node.held = True
    client.send(request("SET", "a", "1"))
    client.sock.shutdown(socket.SHUT_WR)
    site.cycle()
    assert not client.closed
    site.node.release()
    client.expect(b"+OK\r\n")
    assert client.closed


def test_pipeline_of_a_closed_connection_completes(site: Site) -> None:
    """Its replies are dropped."""
    client = site.client()
    site.node.held = True
    client.send(request("SET", "a", "1"))
    client.connection.close()
    site.node.release()
    site.cycle()
    assert not site.front.connections
    site.node.held = False
    assert site.client().ask("GET", "a") == b"$1\r\n1\r\n"


def test_client_reply_off_and_skip_suppress_replies(site: Site) -> None:
    """OFF until ON, which has a reply; SKIP for the next command."""
    client = site.client()
    client.send(request("CLIENT", "REPLY", "OFF") + request("SET", "a", "1") + request("NOPE"))
    client.send(request("PING") + request("CLIENT", "REPLY", "ON") + request("GET", "a"))
    client.expect(b"+OK\r\n$1\r\n1\r\n")
    client.send(request("CLIENT", "REPLY", "SKIP") + request("GET", "a") + request("GET", "a"))
    client.expect(b"$1\r\n1\r\n")
    client.send(request("CLIENT", "REPLY", "SKIP") + request("PING") + request("ECHO", "x"))
    client.expect(b"$1\r\nx\r\n")


def test_hello_in_a_pipeline_affects_later_replies_only(site: Site) -> None:
    """The protocol changes between two commands."""
    client = site.client()
    client.send(request("GET", "nil") + request("HELLO", "3") + request("GET", "nil"))
    data = client.read()
    assert data.startswith(b"$-1\r\n%7\r\n")
    assert data.endswith(b"_\r\n")


@pytest.mark.parametrize("seed", seeds(3, 8))
def test_garbage_affects_only_its_own_connection(site: Site, seed: int) -> None:
    """Random bytes never raise, never leave a connection without a reply or an end, never leak buffers."""
    source = random.Random(seed)
    bystander = site.client()
    pieces = [
        request("SET", "a", "1"),
        request("DEL", "a", "b", "c"),
        b"*3\r\n$3\r\n",
        b"PING\r\n",
        b"\x00\xff",
    ]
    pieces += [
        b"*-1\r\n",
        b"$5\r\nhello\r\n",
        b"\r\n",
        request("HELLO", "3"),
        request("SCAN", "5"),
        b"*1\r\n$0\r\n\r\n",
    ]
    for _ in range(60):
        client = Client(
            site, source.choice([site.front.client_port, site.front.primary_port, site.front.replica_port])
        )
        site.clients.append(client)
        data = b"".join(source.choice(pieces) for _ in range(source.randrange(1, 9)))
        data = bytearray(data)
        for _ in range(source.randrange(3)):
            data[source.randrange(len(data))] = source.randrange(256)
        client.sock.setblocking(True)
        client.sock.sendall(data)
        client.sock.setblocking(False)
        client.read()
        client.sock.close()
        site.cycle()
        assert client.closed
    assert site.front.memory.buffered_bytes == 0
    assert list(site.front.connections.values()) == [bystander.connection]
    assert bystander.ask("PING") == b"+PONG\r\n"


@pytest.mark.parametrize(
    "rounds", [0, 1, PIPELINES_PER_TURN, PIPELINES_PER_TURN + 1, 3 * PIPELINES_PER_TURN + 1]
)
def test_commands_submitted_in_a_flush_do_not_wait_for_a_tick(site: Site, rounds: int) -> None:
    """Local commands that take a turn each, then one for a group: the node gets it in the next cycle."""
    site.node.held = site.prompt = True
    client = site.client()
    client.send(request("CONFIG", "GET", "maxmemory") * rounds + request("SET", "a", "1"))
    for _ in range(rounds):
        assert b"maxmemory" in client.reply()
    client.expect(b"+OK\r\n")


@pytest.mark.parametrize(("behind", "reply"), [("PING", b"+PONG\r\n"), ("STRLEN b", b":0\r\n")])
def test_long_write_is_not_copied_whatever_follows_it(
    site: Site, monkeypatch: pytest.MonkeyPatch, behind: str, reply: bytes
) -> None:
    """Its group gets the buffer that it was read into."""
    monkeypatch.setattr("redraft.server.protocol.partial_command.LONG_REQUEST_BYTES", 1000)
    monkeypatch.setattr("redraft.server.execution.planner.LONG_REQUEST_BYTES", 1000)
    client = site.client()
    submitted: list[type] = []
    submit = site.node.submit
    monkeypatch.setattr(site.node, "submit", lambda each: (submitted.append(type(each.data)), submit(each)))
    data = request("SET", "a", b"x" * 2000) + request(*behind.split())
    client.send(data[:500])
    client.send(data[500:])
    client.expect(b"+OK\r\n" + reply)
    assert submitted[0] is bytearray
