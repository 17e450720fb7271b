"""Commands and options that nodes of an older release don't know, during a rolling upgrade.

Here SETRANGE is such a command, XINFO GROUPS such a subcommand, and OVERFLOW such an option of BITFIELD.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.base.limits import CLIENT_READ_BYTES
from redraft.commands.command import CommandKind
from redraft.commands.newer_options import NewerOptions, options_from
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.commands.table import version_gate
from redraft.commands.table.all_commands import COMMANDS, ROWS, scan_table
from redraft.replica.state.execute import execute_batch
from redraft.server.clients.connection import FAST_PATH
from redraft.server.execution.fast_path import FastPath
from redraft.server.scripts import host
from tests.rules import checks, storage_rules
from tests.support.commands.executors import new_context
from tests.support.node.cluster_in_memory import Link
from tests.support.server.harness import Site, request
from tests.support.server.served_cluster import ServedCluster

CHANGES = (
    (b"setrange", "semantics", NEWEST),
    (b"xinfo|groups", "semantics", NEWEST),
    (b"bitfield", "newer_options", NewerOptions(b"overflow", options_from(2, b"get"), NEWEST)),
)
REFUSED = {
    "SETRANGE a 0 2": b"SETRANGE",
    "xinfo groups x": b"XINFO GROUPS",
    "BITFIELD a Overflow SAT": b"BITFIELD WITH OVERFLOW",
}


@pytest.fixture(autouse=True)
def _newer() -> Iterator[None]:
    def change(changes: tuple[tuple[bytes, str, object], ...]) -> None:
        for name, field, value in changes:
            object.__setattr__(ROWS[name], field, value)
        version_gate.screen.cache_clear()
        host._plain.cache_clear()

    before = tuple((name, field, getattr(ROWS[name], field)) for name, field, _ in CHANGES)
    change(CHANGES)
    yield
    change(before)


def refusal(name: bytes) -> bytes:
    return b"-ERR %b works once the upgrade of the cluster is complete" % name


@checks(storage_rules.NEW_COMMANDS_WAIT_FOR_UPGRADE)
@pytest.mark.parametrize("line", REFUSED)
def test_newer_request_is_refused_until_all_nodes_know_it(site: Site, line: str) -> None:
    """Alone, in a pipeline, in a transaction and in a script; afterwards it works like any other."""
    site.node.semantics = FLOOR
    client, words = site.client(), line.split()
    client.ask("SET", "a", "1")
    client.ask("XADD", "x", "1", "f", "v")
    refused = client.ask(*words)
    assert refused.startswith(refusal(REFUSED[line]))
    client.send(request("GET", "a") + request(*words) + request("GET", "b"))
    client.expect(b"$1\r\n1\r\n" + refused + b"$-1\r\n")
    queued = [request("MULTI"), request("INCR", "a"), request(*words), request("EXEC")]
    for parts in (queued, [b"".join(queued)]):
        for part in parts:
            client.send(part)
        assert [client.reply()[:10] for _ in queued] == [
            b"+OK\r\n",
            b"+QUEUED\r\n",
            refused[:10],
            b"-EXECABORT",
        ]
    script = "EVAL", "return redis.pcall(unpack(ARGV))", "0", *words
    assert client.ask(*script) == refused
    assert client.ask("GET", "a") == b"$1\r\n1\r\n"
    site.node.semantics = NEWEST
    assert client.ask(*words)[:1] == client.ask(*script)[:1] != b"-"


@pytest.mark.parametrize("size", [1, 10 * CLIENT_READ_BYTES], ids=["short", "long"])
def test_key_or_value_with_a_newer_name_is_no_option(site: Site, size: int) -> None:
    """Also among the long requests, which have a way of their own."""
    site.node.semantics = FLOOR
    client, value = site.client(), "x" * size
    assert client.ask("SET", "setrange", value) == b"+OK\r\n"
    assert client.ask("BITFIELD", "overflow", "GET", "overflow", "0").startswith(
        b"-ERR Invalid bitfield type"
    )
    client.send(request("SETRANGE", "a", "0", value) + request("STRLEN", "setrange"))
    assert client.reply().startswith(refusal(b"SETRANGE"))
    assert client.reply() == b":%d\r\n" % size


def test_only_suspects_leave_the_fast_path(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Older commands keep it during the upgrade, and newer ones have it afterwards."""
    site.node.semantics = FLOOR
    client = site.client()
    client.ask("SETRANGE", "a", "0", "1")
    detached = []
    monkeypatch.setattr(FastPath, "detach", lambda _self, connection: detached.append(connection))
    assert client.ask("BITFIELD", "a", "GET", "u8", "0") == b"*1\r\n:0\r\n"
    site.node.semantics = NEWEST
    assert client.ask("SETRANGE", "a", "0", "1") == b":1\r\n"
    assert client.connection.state is FAST_PATH
    assert not detached
    monkeypatch.undo()


def test_version_of_a_command_does_not_change_its_kind_in_the_scan() -> None:
    for command, (_, kind, *_) in zip(COMMANDS, scan_table(), strict=True):
        if not (command.all_groups or command.is_blocking or command.databases or command.name == b"object"):
            assert CommandKind(kind) is command.kind, command.name


@checks(storage_rules.NEW_COMMANDS_WAIT_FOR_UPGRADE)
def test_newer_command_in_an_older_entry_has_the_reply_of_older_releases() -> None:
    """A leader that lags behind may have stamped it so: all replicas must stay equal."""
    context = new_context()
    for version, reply in (
        (FLOOR, b"-ERR unknown command 'SETRANGE', with args beginning with: 'a' '0' '2' \r\n"),
        (NEWEST, b":1\r\n"),
    ):
        context.begin(now_ms=1, write=True, version=version)
        replies = execute_batch(
            context, request("SET", "a", "1") + request("SETRANGE", "a", "0", "2"), [(2, 2)]
        )
        assert replies == [b"+OK\r\n", reply]


def test_newer_read_works_in_a_group_without_a_write_since_the_upgrade(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its last entry has the older version."""
    monkeypatch.setattr(Link, "semantics", FLOOR)
    with ServedCluster(upgrade_delay_ms=0) as served:
        clients = [served.client(node) for node in served.fronts]
        clients[0].call("XADD", "a", "1", "f", "v")
        assert "upgrade" in str(clients[0].call("XINFO", "GROUPS", "a"))
        monkeypatch.setattr(Link, "semantics", NEWEST)
        served.run(1000)
        assert [client.call("XINFO", "GROUPS", "a") for client in clients] == [[], [], []]
        assert served.cluster.nodes[1].replicas[3].applier.semantics == FLOOR
