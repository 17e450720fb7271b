"""A long command is copied only if the node has room for the copies."""

from __future__ import annotations

import tracemalloc

import pytest

from redraft.base.limits import LONG_REQUEST_BYTES
from redraft.server.execution import planner
from tests.support.server.harness import Site, request
from tests.support.server.served_cluster import ServedCluster

SIZE = 2 * LONG_REQUEST_BYTES
VALUE = b"x" * SIZE
REFUSED = b"-OOM This request exceeds the request budget"


def client_after(site: Site, lines: str):
    client = site.client()
    for line in filter(None, lines.split(";")):
        assert not client.ask(*line.split()).startswith(b"-")
    return client


@pytest.mark.parametrize("before", ["", "MULTI", "SELECT 1", "CLIENT NO-TOUCH ON"])
@pytest.mark.parametrize("line", ["RPUSH k", "ECHO", "CONFIG GET", "UNKNOWN"])
def test_a_refused_command_is_not_copied(site, before, line):
    site.node.request_memory = SIZE * 5 // 4
    client, data = client_after(site, before), request(*line.split(), VALUE) + request("PING")
    tracemalloc.start()
    try:
        client.send(data)
        reply = client.reply()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert reply.startswith(REFUSED)
    assert peak < 1.5 * SIZE
    assert client.reply() == (b"+QUEUED\r\n" if before == "MULTI" else b"+PONG\r\n")
    assert client.ask("EXEC").startswith(b"-EXECABORT" if before == "MULTI" else b"-ERR EXEC without")
    assert b"errorstat_OOM:count=1\r\n" in client.ask("INFO", "errorstats")


@pytest.mark.parametrize(("before", "budgets"), [("", 1), ("CLIENT NO-TOUCH ON", 1.5), ("SELECT 1", 2)])
def test_a_value_needs_room_for_the_copies_that_its_connection_causes(site, before, budgets):
    client = client_after(site, before)
    site.node.request_memory = int(SIZE * budgets * 1.01)
    assert client.ask("SET", "k", VALUE) == b"+OK\r\n"
    if before:
        site.node.request_memory = int(SIZE * budgets * 0.99)
        assert client.ask("SET", "k", VALUE).startswith(REFUSED)


@pytest.mark.parametrize("before", ["CLIENT NO-TOUCH ON", "SELECT 1"])
def test_the_commands_behind_a_long_one_cause_no_copy_of_it(site, before):
    client, command, behind = client_after(site, before), request("SET", "k", VALUE), request("STRLEN", "k")
    site.node.submitted = []
    client.send(command[:-10])
    client.send(command[-10:] + behind + behind[:5])
    client.send(behind[5:])
    client.expect(b"+OK\r\n" + b":%d\r\n" % SIZE * 2)
    assert [count for _group, data, count, _write in site.node.submitted if len(data) > SIZE] == [1]
    assert site.front.clients.memory.buffered_bytes == 0


def test_a_missing_permission_is_reported_first_if_there_is_room():
    with ServedCluster(request_memory=16 << 20) as site:
        client = site.client()
        client.call("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@read")
        client.call("AUTH", "reader", "any")
        assert client.ask("RPUSH", "k", VALUE).startswith(b"-NOPERM")


class FullBuffer(bytearray):
    """A buffer that can neither grow nor be copied."""

    def __iadd__(self, _data):
        raise MemoryError

    def __bytes__(self):
        raise MemoryError


def test_a_buffer_that_cannot_grow_costs_only_its_connection(site):
    client, data = client_after(site, "CLIENT NO-TOUCH ON"), request("SET", "k", b"x" * 1000)
    client.send(data[:500])
    (connection,) = site.front.clients.by_number.values()
    connection.reader.partial.data = FullBuffer(connection.reader.partial.data)
    client.send(data[500:])
    assert client.reply().startswith(REFUSED)
    assert client.closed
    assert site.front.clients.memory.buffered_bytes == 0
    assert site.client().ask("EXISTS", "k") == b":0\r\n"


def test_a_copy_that_fails_costs_only_its_connection(site):
    client = client_after(site, "CLIENT NO-TOUCH ON")
    (connection,) = site.front.clients.by_number.values()
    planner.execute(connection, FullBuffer(request("SET", "k", VALUE)), 0)
    assert client.reply().startswith(REFUSED)
    assert client.closed
    assert site.client().ask("EXISTS", "k") == b":0\r\n"
