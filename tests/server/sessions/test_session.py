"""Commands on the connection itself, compared with redis-server."""

from __future__ import annotations

import re

import pytest

from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import COMMANDS
from redraft.server.execution.script_calls import CALLS
from redraft.server.node_commands import HANDLERS
from tests.rules import checks, request_rules
from tests.support.commands.oracle import Oracle
from tests.support.server.harness import Site


@pytest.mark.parametrize(
    "line",
    [
        "PING",
        "PING hello",
        "PING a b",
        "ECHO x",
        "ECHO",
        "echo a b",
        "NOPE",
        "nope a b c",
        "GET",
        "GET a b",
        "SET a",
        "SELECT 0",
        "SELECT 1",
        "SELECT x",
        "AUTH x",
        "AUTH default x",
        "AUTH nobody x",
        "AUTH a b c",
        "HELLO 1",
        "HELLO 4",
        "HELLO x",
        "HELLO 2 FOO",
        "HELLO 2 AUTH nobody x",
        "HELLO 2 AUTH default",
        "HELLO 2 SETNAME",
        "CLIENT",
        "CLIENT FOO",
        "CLIENT ID x",
        "CLIENT GETNAME",
        "CLIENT SETNAME x",
        "CLIENT REPLY x",
        "CLIENT NO-EVICT x",
        "CLIENT NO-EVICT on",
        "CLIENT KILL 1.2.3.4:5",
        "CLIENT KILL ID 0",
        "CLIENT KILL ID x",
        "CLIENT KILL TYPE foo",
        "CLIENT KILL USER nobody",
        "CLIENT KILL ADDR 1.2.3.4:5",
        "CLIENT KILL SKIPME maybe",
        "CLIENT KILL ID 999999 SKIPME yes",
        "CLIENT LIST TYPE foo",
        "CLIENT LIST TYPE pubsub",
        "CLIENT LIST FOO",
        "CLIENT LIST ID x",
        "CLIENT LIST ID 999999",
        "OBJECT",
        "OBJECT FOO",
        "CONFIG",
        "CONFIG FOO",
        "CONFIG GET",
        "CONFIG SET",
        "CONFIG SET maxmemory",
        "CONFIG SET nope 1",
        "CONFIG SET databases 5",
        "CONFIG GET nope",
        "CONFIG GET maxmemor[y]",
        "CONFIG GET maxmemory*olicy",
        "CONFIG GET save",
        "COMMAND FOO",
        "COMMAND COUNT x",
        "COMMAND GETKEYS GET",
        "COMMAND GETKEYS GET a",
        "COMMAND GETKEYS MSET a b c d",
        "COMMAND GETKEYS PING",
        "COMMAND GETKEYS NOPE a",
        "COMMAND GETKEYSANDFLAGS MSET a b c d",
        "COMMAND INFO nope",
        "COMMAND DOCS nope",
        "COMMAND LIST FILTERBY FOO x",
        "COMMAND LIST FILTERBY MODULE x",
        "CLUSTER",
        "CLUSTER FOO",
        "SCAN x",
        "FLUSHALL FOO",
        "DBSIZE x",
        "RANDOMKEY",
        "KEYS",
        "RESET",
        "QUIT",
    ],
)
def test_replies_are_redis_servers(site: Site, redis_7_0: Oracle, line: str) -> None:
    """Errors and simple replies are those of redis-server, byte for byte."""
    redis_7_0.ask([b"FLUSHALL"])  # other tests use the server, too
    theirs = redis_7_0.ask_anew(line.encode().split(b" "))
    assert site.client().ask(*line.split(" ")) == theirs


@pytest.mark.parametrize("proto", [2, 3])
def test_hello_describes_the_server(site: Site, proto: int) -> None:
    """With Redis's fields; an error leaves the name unset."""
    client = site.client()
    sign = b"*14" if proto == 2 else b"%7"
    reply = client.ask("HELLO", str(proto), "AUTH", "default", "any", "SETNAME", "me")
    assert reply.startswith(sign + b"\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n")
    assert b"$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n" in reply
    assert client.ask("CLIENT", "GETNAME") == b"$2\r\nme\r\n"
    assert client.ask("HELLO", "2", "SETNAME", "a b").startswith(b"-ERR Client names cannot contain spaces")
    assert client.connection.proto == proto
    assert client.ask("RESET") == b"+RESET\r\n"
    assert (client.connection.proto, client.connection.name) == (2, b"")


@checks(request_rules.CLUSTER_MODE_PER_PORT)
def test_hello_on_the_cluster_ports_says_cluster(site: Site) -> None:
    """Mode and role depend on the port; INFO says on all ports that CLUSTER is supported."""
    primary, replica = site.client(site.front.primary_port), site.client(site.front.replica_port)
    assert b"$4\r\nmode\r\n$7\r\ncluster\r\n$4\r\nrole\r\n$6\r\nmaster\r\n" in primary.ask("HELLO", "2")
    assert b"$4\r\nrole\r\n$7\r\nreplica\r\n" in replica.ask("HELLO", "2")
    assert b"cluster_enabled:1" in primary.ask("INFO", "cluster")
    assert b"cluster_enabled:1" in site.client().ask("INFO", "cluster")
    assert b"role:slave" in replica.ask("INFO", "replication")


def test_client_list_describes_connections_as_redis_does(site: Site, redis_7_0: Oracle) -> None:
    """With the fields of Redis 7.0 in its order, 7.2's library name and version, and 7.4's watch."""
    client = site.client()
    client.ask("CLIENT", "SETNAME", "me")
    client.ask("CLIENT", "SETINFO", "LIB-NAME", "lib")
    client.ask("CLIENT", "SETINFO", "LIB-VER", "1.2")
    text = client.ask("CLIENT", "INFO").split(b"\r\n")[1].decode()
    listed = client.ask("CLIENT", "LIST").split(b"\r\n")[1].decode()
    assert listed == text.replace("cmd=client|info", "cmd=client|list")
    theirs = redis_7_0.ask_anew([b"CLIENT", b"INFO"]).split(b"\r\n")[1].decode()
    names = [field.partition("=")[0] for field in text.split()]
    assert names.pop() == "watch"
    assert names == [field.partition("=")[0] for field in theirs.split()] + ["lib-name", "lib-ver"]
    fields = dict(field.partition("=")[::2] for field in text.split())
    assert (fields["name"], fields["lib-name"], fields["lib-ver"], fields["cmd"]) == (
        "me",
        "lib",
        "1.2",
        "client|info",
    )
    assert re.fullmatch(r"127\.0\.0\.1:\d+", fields["addr"])


def test_client_kill_closes_the_connections_its_filters_select(site: Site) -> None:
    """By address, id and type; the caller only with SKIPME no, and after its reply."""
    me, one, two = site.client(), site.client(), site.client()
    assert me.ask("CLIENT", "KILL", one.connection.address) == b"+OK\r\n"
    assert one.closed
    assert me.ask("CLIENT", "KILL", "ID", str(two.connection.number)) == b":1\r\n"
    assert two.closed
    assert me.ask("CLIENT", "KILL", "TYPE", "normal") == b":0\r\n"
    assert me.ask("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no") == b":1\r\n"
    assert me.closed


def test_time_is_seconds_and_microseconds(site: Site) -> None:
    """TIME has two bulk strings."""
    assert re.fullmatch(rb"\*2\r\n\$10\r\n\d{10}\r\n\$\d\r\n\d+\r\n", site.client().ask("TIME"))


def test_every_local_command_has_a_handler() -> None:
    """Handlers exist for exactly the local and whole-keyspace commands; scripts have their own way."""
    rows = {row.name for row in COMMANDS if row.kind == CommandKind.LOCAL or row.all_groups}
    assert rows | {b"memory"} == {*HANDLERS, *(COMMANDS[number].name for number in CALLS)}


def test_reset_keeps_the_name_and_version_of_the_library(site: Site) -> None:
    client = site.client()
    client.ask("CLIENT", "SETINFO", "LIB-NAME", "lib")
    client.ask("CLIENT", "SETINFO", "LIB-VER", "1.2")
    client.ask("RESET")
    assert b" lib-name=lib lib-ver=1.2 " in client.ask("CLIENT", "INFO")
