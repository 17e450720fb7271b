"""A connection is blocked for a reason, and there is one way to end that."""

from __future__ import annotations

import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from redraft.base.limits import CLIENT_READ_BYTES, KIB, LOGIN_FAILURES_FREE, MIB
from redraft.server.clients.connection import Connection
from redraft.server.clients.waiting import BlockedOn, Wait
from tests.rules import checks, request_rules
from tests.support.server.harness import Client, Site, request


def shown(site: Site, client: Client) -> tuple[str, str]:
    """Its reason and its flags in CLIENT LIST."""
    line = site.client().ask("CLIENT", "LIST", "ID", str(client.connection.number)).decode()
    fields = dict(field.split("=") for field in line.split()[1:])
    return fields.get("blocked-on", ""), fields["flags"]


@pytest.mark.parametrize(
    ("lines", "reason", "flags"),
    [
        (["PING"], "", "N"),
        (["BLPOP queue 0"], "keys", "b"),
        (["CLIENT PAUSE 1000 WRITE", "SET a 1"], "pause", "b"),
        (["AUTH nobody x"] * (LOGIN_FAILURES_FREE + 2), "login", "N"),
    ],
)
def test_client_list_tells_the_reason(site: Site, lines: list[str], reason: str, flags: str) -> None:
    """Only those that Redis has set its flag."""
    client = site.client()
    for line in lines:
        client.send(request(*line.split()))
    site.tick(0)
    assert shown(site, client) == (reason, flags)


def test_commands_in_flight_are_a_reason(site: Site) -> None:
    """Also on the fast path, until the reply."""
    client = site.client()
    client.ask("SET", "a", "1")
    site.node.held = True
    client.send(request("SET", "a", "2"))
    assert shown(site, client) == ("groups", "N")
    site.node.release()
    client.expect(b"+OK\r\n")
    assert shown(site, client) == ("", "N")


def test_large_command_waits_for_memory_and_outlives_a_hang_up() -> None:
    """The client has sent all of it, so it is executed when there is room."""
    with Site(maxmemory_clients=MIB) as site:
        client, data = site.client(), request("SET", "a", b"x" * (CLIENT_READ_BYTES + 2 * KIB))
        client.send(data[:-KIB])
        site.front.memory.buffered_bytes += MIB
        client.send(data[-KIB:])
        client.sock.shutdown(socket.SHUT_WR)
        assert shown(site, client) == ("memory", "N")
        site.front.memory.buffered_bytes -= MIB
        site.tick()
        client.expect(b"+OK\r\n")


@checks(request_rules.UNBLOCKING_CANCELS_TIMEOUT)
@pytest.mark.parametrize(
    "end",
    [
        lambda client: client.connection.reply(b"+OK\r\n"),
        lambda client: client.connection.unblock(),
        lambda client: client.connection.close(),
        lambda client: client.sock.shutdown(socket.SHUT_WR),
    ],
    ids=["reply", "unblock", "close", "hang-up"],
)
def test_every_end_of_a_block_cancels_its_wait(site: Site, end: Callable[[Client], None]) -> None:
    """The cleanup runs once, and neither the deadline nor the condition has an effect afterwards."""
    client, events = site.client(), []
    then, ended = partial(events.append, "then"), partial(events.append, "end")
    client.connection.block(BlockedOn.SAVE, Wait(then, site.front.now_ms + 50, lambda: True, end=ended))
    end(client)
    site.cycle()
    site.tick(100)
    assert events == ["end"]
    client.connection.close()
    assert events == ["end"]
    assert not site.front.clients.waiting


@pytest.mark.parametrize("leave", [Connection.close, lambda each: setattr(each.reader, "hung_up", True)])
def test_client_that_is_gone_does_not_begin_to_wait(site: Site, leave: Callable[[Connection], None]) -> None:
    """No later event would end its block."""
    connection, events = site.client().connection, []
    leave(connection)
    connection.block(BlockedOn.SAVE, Wait(end=partial(events.append, "end")))
    assert (connection.closed, events, site.front.clients.waiting) == (True, ["end"], {})


def test_timeouts_come_once_by_deadline(site: Site) -> None:
    """A connection takes its next command only when it is unblocked."""
    clients, fired, now_ms = [site.client() for _ in range(4)], [], site.front.now_ms
    for at, after_ms in enumerate([30, 20, 10, 500]):
        wait = Wait(partial(fired.append, at), now_ms + after_ms)
        clients[at].connection.block(BlockedOn.LOGIN, wait)
    clients[0].send(request("PING"))
    site.tick(100)
    site.tick(100)
    assert (fired, clients[0].read()) == ([2, 1, 0], b"")
    clients[0].connection.unblock()
    clients[0].expect(b"+PONG\r\n")


def test_every_reason_is_documented() -> None:
    """Operators read them in CLIENT LIST."""
    page = (Path(__file__).parents[3] / "docs/operating/diagnostics.md").read_text()
    assert [reason for reason in BlockedOn if f"\n| `{reason.value}` |" not in page] == []
