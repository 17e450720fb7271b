"""Blocking commands, as clients of one node see them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import error
from redraft.commands.errors import WRONG_TYPE
from redraft.replica.request import Request
from tests.rules import checks, request_rules
from tests.support.server.harness import Site, request


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as site:
        yield site


def test_blpop_pops_an_existing_element_at_once(site: Site) -> None:
    """It does not block."""
    client = site.client()
    client.ask("RPUSH", "q", "a", "b")
    assert client.ask("BLPOP", "q", "0") == b"*2\r\n$1\r\nq\r\n$1\r\na\r\n"
    assert not len(site.node.blocked_keys)


def test_blpop_waits_for_another_clients_push(site: Site) -> None:
    """Until then there is no reply, and no more of the client's commands are read."""
    waits, pushes = site.client(), site.client()
    waits.send(request("BLPOP", "q", "0") + request("PING"))
    assert waits.read() == b""
    assert b"flags=b " in pushes.ask("CLIENT", "LIST", "ID", "100001")
    assert b"blocked_clients:1" in pushes.ask("INFO", "clients")
    assert pushes.ask("RPUSH", "q", "a") == b":1\r\n"
    waits.expect(b"*2\r\n$1\r\nq\r\n$1\r\na\r\n+PONG\r\n")
    assert pushes.ask("LLEN", "q") == b":0\r\n"
    assert b"blocked_clients:0" in pushes.ask("INFO", "clients")
    assert not len(site.node.blocked_keys)


def test_blocked_clients_are_served_first_come_first_served(site: Site) -> None:
    """As many as there are elements, the longest blocked first."""
    clients = [site.client() for _ in range(3)]
    for client in clients:
        client.send(request("BRPOP", "q", "0"))
        site.tick(1)
    site.client().ask("RPUSH", "q", "a", "b")
    assert [client.read()[-4:] for client in clients] == [b"\nb\r\n", b"\na\r\n", b""]


def test_blocked_client_gets_a_null_at_its_timeout(site: Site) -> None:
    """Not before, and with the null of its protocol."""
    two, three = site.client(), site.client()
    two.send(request("BLPOP", "q", "0.5"))
    three.ask("HELLO", "3")
    three.send(request("XREAD", "BLOCK", "600", "STREAMS", "s", "0"))
    site.tick(499)
    assert two.read() == b""
    site.tick(1)
    two.expect(b"*-1\r\n")
    assert three.read() == b""
    site.tick(100)
    three.expect(b"_\r\n")
    assert not len(site.node.blocked_keys)


@checks(request_rules.TIMEOUT_WAITS_FOR_TRY)
def test_timeout_waits_for_the_try_in_flight(site: Site) -> None:
    """What the try pops is the client's, although it has timed out."""
    waits = site.client()
    site.node.held = site.node.sent = True
    for push in (True, False):
        waits.send(request("BLMPOP", "0.1", "1", "q", "LEFT"))
        site.tick(200)
        assert waits.read() == b""
        if push:
            site.node.waiting.appendleft(Push(site))
        site.node.release()
        waits.expect(b"*2\r\n$1\r\nq\r\n*1\r\n$1\r\na\r\n" if push else b"*-1\r\n")


class Push(Request):
    """Somebody else's."""

    def __init__(self, site: Site) -> None:
        super().__init__(site.node.group_of_slot[key_slot(b"q")], request("RPUSH", "q", "a"), 1, 2, True)

    def complete(self, replies: list[bytes]) -> None:
        assert replies == [b":1\r\n"]


def test_blocked_client_is_not_idle() -> None:
    """`timeout` counts from its reply, not from its command."""
    with Site(timeout=10) as site:
        waits, pushes = site.client(), site.client()
        waits.send(request("BLPOP", "q", "0"))
        for _ in range(30):
            site.tick(1000)
            pushes.ask("PING")
        pushes.ask("RPUSH", "q", "a")
        assert waits.reply()
        for _ in range(9):
            site.tick(1000)
            assert not waits.closed


def test_blpop_waits_for_keys_of_several_groups(site: Site) -> None:
    """The first element that comes is popped, once; for existing ones the order of the keys counts."""
    keys = keys_of_all_groups(site)
    waits, pushes = site.client(), site.client()
    for key in reversed(keys):
        waits.send(request("BLPOP", *keys, "0"))
        assert waits.read() == b""
        pushes.ask("RPUSH", key, "x")
        waits.expect(b"*2\r\n$%d\r\n%b\r\n$1\r\nx\r\n" % (len(key), key))
    for key in reversed(keys):
        pushes.ask("ZADD", key, "1", "x")
    assert keys[0] in waits.ask("BZMPOP", "0", "3", *keys, "MIN")


def keys_of_all_groups(site: Site) -> list[bytes]:
    """A key of each group."""
    found: dict[int, bytes] = {}
    scanner = site.front.client_port.scanner
    for number in range(100):
        found.setdefault(scanner.locate([b"key%d" % number])[1], b"key%d" % number)
    assert len(found) == 3
    return list(found.values())


@pytest.mark.parametrize("words", ["BLMOVE %b %b RIGHT LEFT 1", "BRPOPLPUSH %b %b 1"])
def test_blmove_between_groups(site: Site, words: str) -> None:
    """It waits for the source, and moves the element in one transaction; or times out."""
    one, other, _ = keys_of_all_groups(site)
    waits, pushes = site.client(), site.client()
    waits.send(request(*(words.encode() % (one, other)).split()))
    assert waits.read() == b""
    assert pushes.ask("RPUSH", other, "first") == b":1\r\n"
    assert waits.read() == b""
    pushes.ask("RPUSH", one, "a")
    waits.expect(b"$1\r\na\r\n")
    assert pushes.ask("LRANGE", other, "0", "-1") == b"*2\r\n$1\r\na\r\n$5\r\nfirst\r\n"
    assert pushes.ask("EXISTS", one) == b":0\r\n"
    waits.send(request(*(words.encode() % (one, other)).split()))
    site.tick(1000)
    waits.expect(b"*-1\r\n")
    assert not len(site.node.blocked_keys)


def test_blmove_between_groups_to_a_wrong_type(site: Site) -> None:
    """The element stays where it is."""
    one, other, _ = keys_of_all_groups(site)
    waits, pushes = site.client(), site.client()
    pushes.ask("SET", other, "no list")
    waits.send(request("BLMOVE", one, other, "LEFT", "LEFT", "0"))
    pushes.ask("RPUSH", one, "a")
    waits.expect(error(WRONG_TYPE))
    assert pushes.ask("LLEN", one) == b":1\r\n"


@pytest.mark.parametrize("grouped", [False, True])
def test_streams_of_several_groups(site: Site, grouped: bool) -> None:
    """The first reply has all streams with entries; after waiting it is the one that has got some."""
    one, other, _ = keys_of_all_groups(site)
    reader, writer = site.client(), site.client()
    for key in (one, other):
        writer.ask("XGROUP", "CREATE", key, "g", "0", "MKSTREAM")
    command = ["XREADGROUP", "GROUP", "g", "me"] if grouped else ["XREAD"]
    ids = [">", ">"] if grouped else ["$", "$"]
    reader.send(request(*command, "BLOCK", "0", "STREAMS", one, other, *ids))
    assert reader.read() == b""
    writer.ask("XADD", other, "1-1", "f", "v")
    entry = b"*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n"
    replies = {key: b"*2\r\n$%d\r\n%b\r\n" % (len(key), key) + entry for key in (one, other)}
    reader.expect(b"*1\r\n" + replies[other])
    writer.ask("XADD", one, "1-1", "f", "v")
    if grouped:
        writer.ask("XADD", other, "1-2", "f", "v")
        replies[other] = replies[other].replace(b"1-1", b"1-2")
    ids = [">", ">"] if grouped else ["0", "0"]
    reply = reader.ask(*command, "BLOCK", "0", "STREAMS", one, other, *ids)
    assert reply == b"*2\r\n" + replies[one] + replies[other]
    assert not len(site.node.blocked_keys)


def test_stream_that_is_named_twice_beside_one_of_another_group(site: Site) -> None:
    """Each time it is named it has an ID of its own."""
    one, other, _ = keys_of_all_groups(site)
    reader, writer = site.client(), site.client()
    reader.send(request("XREAD", "BLOCK", "0", "STREAMS", one, other, one, "7", "0", "0"))
    assert reader.read() == b""
    writer.ask("XADD", one, "1-1", "f", "v")
    entry = b"*2\r\n$%d\r\n%b\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n" % (len(one), one)
    reader.expect(b"*1\r\n" + entry)


def test_blmove_waits_for_its_source_only(site: Site) -> None:
    """The element that it pushes may wake another client."""
    moves, pops, pushes = site.client(), site.client(), site.client()
    moves.send(request("BLMOVE", "{q}1", "{q}2", "LEFT", "RIGHT", "0"))
    pops.send(request("BLPOP", "{q}2", "0"))
    pushes.ask("RPUSH", "{q}1", "a")
    moves.expect(b"$1\r\na\r\n")
    pops.expect(b"*2\r\n$4\r\n{q}2\r\n$1\r\na\r\n")


@checks(request_rules.ONLY_OWN_NODE_POPS)
def test_client_that_hangs_up_pops_nothing(site: Site) -> None:
    """Elements that are pushed later are for others."""
    waits, pushes = site.client(), site.client()
    waits.send(request("BLPOP", "q", "0"))
    assert waits.read() == b""
    waits.sock.close()
    assert waits.closed
    assert not len(site.node.blocked_keys)
    pushes.ask("RPUSH", "q", "a")
    assert pushes.ask("LLEN", "q") == b":1\r\n"


def test_client_unblock_ends_the_blocking(site: Site) -> None:
    """With a null, or an error if requested; clients that are not blocked are not affected."""
    waits, other = site.client(), site.client()
    for reason, told in (
        ((), b"*-1\r\n"),
        (("ERROR",), b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"),
    ):
        waits.send(request("BZPOPMIN", "z", "0"))
        assert other.ask("CLIENT", "UNBLOCK", "100001", *reason) == b":1\r\n"
        waits.expect(told)
        assert other.ask("CLIENT", "UNBLOCK", "100001") == b":0\r\n"
    assert other.ask("CLIENT", "UNBLOCK", "100001", "NOW") == (
        b"-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR\r\n"
    )


def test_xread_waits_for_entries_after_its_call(site: Site) -> None:
    """`$` is the last ID at that time, whatever was added and deleted before."""
    reads, writes = site.client(), site.client()
    writes.ask("XADD", "s", "5-1", "a", "1")
    reads.send(request("XREAD", "BLOCK", "0", "STREAMS", "s", "$"))
    assert reads.read() == b""
    writes.ask("XADD", "s", "6-1", "a", "2")
    reads.expect(b"*1\r\n*2\r\n$1\r\ns\r\n*1\r\n*2\r\n$3\r\n6-1\r\n*2\r\n$1\r\na\r\n$1\r\n2\r\n")


def test_stream_entry_wakes_all_readers_and_one_consumer_of_a_group(site: Site) -> None:
    """XREAD consumes nothing; a group delivers an entry once."""
    readers = [site.client() for _ in range(2)]
    consumers = [site.client() for _ in range(2)]
    writes = site.client()
    writes.ask("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    for client in readers:
        client.send(request("XREAD", "BLOCK", "0", "STREAMS", "s", "$"))
    for number, client in enumerate(consumers):
        client.send(request("XREADGROUP", "GROUP", "g", f"c{number}", "BLOCK", "0", "STREAMS", "s", ">"))
    writes.ask("XADD", "s", "6-1", "a", "2")
    assert [b"6-1" in client.read() for client in (*readers, *consumers)] == [True, True, True, False]
    writes.ask("XGROUP", "DESTROY", "s", "g")
    assert consumers[1].reply().startswith(b"-NOGROUP")


def test_blocking_commands_do_not_block_in_a_transaction(site: Site) -> None:
    """As in Redis, EXEC replies at once."""
    client = site.client()
    client.ask("MULTI")
    for words in (
        ("BLPOP", "{q}a", "0"),
        ("BLMOVE", "{q}a", "{q}b", "LEFT", "LEFT", "0"),
        ("BLMPOP", "0", "1", "{q}a", "LEFT"),
        ("XREAD", "BLOCK", "0", "STREAMS", "{q}a", "$"),
    ):
        assert client.ask(*words) == b"+QUEUED\r\n"
    assert client.ask("EXEC") == b"*4\r\n*-1\r\n$-1\r\n*-1\r\n*-1\r\n"


@pytest.mark.parametrize(
    ("words", "wrong"),
    [
        ("BLPOP q x", b"-ERR timeout is not a float or out of range\r\n"),
        ("BLPOP q -1", b"-ERR timeout is negative\r\n"),
        ("BLPOP q", b"-ERR wrong number of arguments for 'blpop' command\r\n"),
        ("BLMPOP 0 x q LEFT", b"-ERR numkeys should be greater than 0\r\n"),
        ("BZMPOP 0 1 q LEFT", b"-ERR syntax error\r\n"),
        ("XREAD BLOCK -1 STREAMS s 0", b"-ERR timeout is negative\r\n"),
        ("BLPOP string 0", error(WRONG_TYPE)),
        ("XREAD BLOCK 0 STREAMS string $", error(WRONG_TYPE)),
    ],
)
def test_wrong_blocking_command_does_not_block(site: Site, words: str, wrong: bytes) -> None:
    """The client gets Redis's error at once."""
    client = site.client()
    client.ask("SET", "string", "1")
    assert client.ask(*words.split()) == wrong


def test_a_pop_whose_keys_include_its_direction_is_a_syntax_error(site):
    for name, direction in (("BZMPOP", "MIN"), ("BLMPOP", "LEFT")):
        assert site.client().ask(name, "0", "3", "a", "c", direction) == b"-ERR syntax error\r\n"
