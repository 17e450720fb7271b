"""Where a run sends its password, and how it goes on after errors, with servers that follow a script."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import hiredis
import pytest

from redraft.base.address import Address
from redraft.base.local_login import LOCAL_LOGIN
from redraft.cli.data.verify import _endpoints, verify
from redraft.tools.client import Endpoint, TransferError
from redraft.tools.verify.connection import Connection
from redraft.tools.verify.rounds import Round
from redraft.tools.verify.run import DELETED_ROUNDS_MAX, Options, Run
from redraft.tools.verify.servers import Server, Servers
from tests.support.cluster.ports import HOST
from tests.tools.verify.relay import serving

LOGIN = ("default", "secret")


def bulk(text: str) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(text), text.encode())


@contextmanager
def scripted(**replies: Callable[[], bytes]) -> Iterator[tuple[Address, list[list[bytes]]]]:
    """Yield the address of a server, and the commands that it has got."""
    received = []

    def handle(client) -> None:
        reader = hiredis.Reader()
        while data := client.recv(65536):
            reader.feed(data)
            while words := reader.gets():
                received.append(words)
                client.sendall(replies.get(words[0].decode(), lambda: bulk(""))())

    with serving(handle) as port:
        yield Address(HOST, port), received


def status(members: dict[str, Address]) -> bytes:
    return bulk(
        json.dumps(
            {"nodes": [{"id": 1, "hex_id": name, "address": at.client} for name, at in members.items()]}
        )
    )


def discover(servers: Servers) -> list[Server]:
    with closing(Connection(servers.all[0].endpoint, "p:", time.monotonic)) as connection:
        return servers.discover(servers.all[0], connection)


def greet(servers: Servers, server: Server) -> None:
    with closing(Connection(server.endpoint, "p:", time.monotonic)) as connection:
        servers.greet(server, connection)


@pytest.mark.parametrize("answer", [b"+OK\r\n", b"-WRONGPASS no\r\n"])
def test_stranger_gets_the_password_once_and_a_new_member_at_its_address_is_used(answer: bytes) -> None:
    members = {}
    with (
        scripted(REDRAFT=lambda: status(members)) as (given, _),
        scripted(AUTH=lambda: answer, INFO=lambda: bulk("run_id:new\r\n")) as (other, received),
    ):
        members.update(a=given, old=other)
        servers = Servers([Endpoint(given, LOGIN)], time.monotonic)
        (found,) = discover(servers)
        for _ in range(3):
            with pytest.raises(TransferError):
                greet(servers, found)
            discover(servers)
        assert [words[0] for words in received].count(b"AUTH") == 1
        members["new"], answer = members.pop("old"), b"+OK\r\n"
        discover(servers)
        greet(servers, found)
        assert found.run_id == "new"


def test_loopback_addresses_behind_a_tunnel_are_not_discovered() -> None:
    with scripted() as (other, _), scripted(REDRAFT=lambda: status({"a": other})) as (tunnel, _):
        assert discover(Servers([Endpoint(tunnel, LOGIN)], time.monotonic)) == []


def test_password_of_the_local_user_is_read_for_each_connection(tmp_path: Path) -> None:
    (tmp_path / LOCAL_LOGIN).write_text("first")
    with scripted() as (address, received):
        with verify.make_context("verify", ["--at", address.client, "--node-dir", str(tmp_path)]):
            servers = Servers(_endpoints([address.client], 20), time.monotonic)
        greet(servers, servers.all[0])
        (tmp_path / LOCAL_LOGIN).write_text("second")
        greet(servers, servers.all[0])
    assert [words[-1] for words in received if words[0] == b"AUTH"] == [b"first", b"second"]


def test_removal_goes_on_where_an_error_has_stopped_it() -> None:
    """No connection lasts for all the deletions."""
    per_pipeline = DELETED_ROUNDS_MAX * len(Round("", 0).keys)
    replies = iter(([b":1\r\n"] * (2 * per_pipeline - 1) + [b"-TIMEOUT\r\n"]) * 2)
    with scripted(DEL=lambda: next(replies, b":1\r\n")) as (address, received):
        run = Run([Endpoint(address)], Options())
        run._rounds.count = 3 * DELETED_ROUNDS_MAX
        run._remove_keys()
    deleted = [words[1] for words in received if words[0] == b"DEL"]
    assert run.result.cleanup.endswith("were removed.")
    assert len(set(deleted)) == 3 * per_pipeline + len(run._markers.keys)
    assert len(deleted) - len(set(deleted)) == 2 * per_pipeline
