"""What a node says of itself: its version, its modules, and why it lacks a command."""

from __future__ import annotations

import dataclasses

import hiredis
import pytest

from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.table.unsupported import UNSUPPORTED
from redraft.topology.slots import SLOTS
from tests.support.server.cluster_maps import node_of, put, show
from tests.support.server.harness import Site
from tests.support.server.served_cluster import ServedCluster


def call(client, *words):
    reader = hiredis.Reader(encoding="latin-1")
    reader.feed(client.ask(*words))
    return reader.gets()


@pytest.mark.parametrize(
    ("founded", "setting", "in_hello", "shards"),
    [
        (RELEASE_0_3, "auto", "8.4.0", 7),
        (RELEASE_0_3, "7.4.0", "7.4.0", 20),
        (0, "auto", "7.4.0", 20),
        (0, "10.0.0", "10.0.0", 7),
    ],
)
def test_hello_follows_the_founding_release_and_shards_follow_hello(founded, setting, in_hello, shards):
    with Site(node_of(20)) as site:
        site.front.reconfigure(site.front.config.changed(hello_version=setting))
        site.node.founding_semantics = founded
        client = site.client()
        assert call(client, "HELLO", "3")["version"] == in_hello
        assert "redis_version:8.4.0\r\n" in call(client, "INFO", "server")
        assert len(call(client, "CLUSTER", "SHARDS")) == shards


def test_a_primary_has_one_shard_with_all_its_slots_and_the_replicas_that_have_them_all():
    """A client that keeps one shard for each address, as rueidis does, knows every slot."""
    node = node_of(20)
    moved = dataclasses.replace(node.map.groups[0], voters=(1, 3, 7))
    show(node, dataclasses.replace(node.map, groups=put(node, 0, moved)))
    with Site(node) as site:
        client = site.client()
        call(client, "HELLO", "3")
        ports_of = {}
        for first, last, *nodes in call(client, "CLUSTER", "SLOTS"):
            ports_of |= dict.fromkeys(range(first, last + 1), tuple(each[1] for each in nodes))
        by_primary = {shard["nodes"][0]["port"]: shard for shard in call(client, "CLUSTER", "SHARDS")}
    covered = []
    for primary, shard in by_primary.items():
        bounds = shard["slots"]
        assert bounds == sorted(bounds)
        slots = [
            slot
            for first, last in zip(bounds[::2], bounds[1::2], strict=True)
            for slot in range(first, last + 1)
        ]
        assert {ports_of[slot][0] for slot in slots} == {primary}
        assert {each["port"] for each in shard["nodes"]} == set.intersection(
            *(set(ports_of[slot]) for slot in slots)
        )
        covered += slots
    assert sorted(covered) == list(range(SLOTS))


def test_modules_are_listed_alike_everywhere(site):
    client, names = site.client(), ["ReJSON", "bf", "search"]
    listed = call(client, "HELLO", "3")["modules"]
    assert [each["name"] for each in listed] == names
    assert call(client, "MODULE", "LIST") == listed
    lines = call(client, "INFO", "modules").split()[2:]
    assert [line.split(",")[:2] for line in lines] == [[f"module:name={name}", "ver=80400"] for name in names]
    assert "json.set" in call(client, "COMMAND", "LIST", "FILTERBY", "MODULE", "ReJSON")
    assert "bf.add" in call(client, "COMMAND", "LIST", "FILTERBY", "MODULE", "bf")
    assert "ft.search" in call(client, "COMMAND", "LIST", "FILTERBY", "MODULE", "search")


def test_scripts_know_the_server_and_have_a_clock(served):
    client = served.client()
    facts = "server.SERVER_NAME, redis.REDIS_VERSION, server.REDIS_VERSION_NUM, server.VALKEY_VERSION_NUM"
    expected = ["redraft", "8.4.0", 0x080400, 0x090100]
    assert client.call("EVAL", f"return {{{facts}}}", 0) == expected
    library = (
        f"#!lua name=l\nlocal facts = {{{facts}}} server.register_function('f', function() return facts end)"
    )
    assert (client.call("FUNCTION", "LOAD", library), client.call("FCALL", "f", 0)) == ("l", expected)
    assert client.call("EVAL", "local t = os.clock() while os.clock() <= t do end return 1", 0) == 1


def test_scripts_see_the_version():
    with ServedCluster() as served:
        assert served.client().call("EVAL", "return redis.REDIS_VERSION", 0) == "8.4.0"


def test_script_show_returns_the_source_at_any_node(served):
    source = "#!lua flags=no-writes\nreturn 1"
    sha, other = served.client(1).call("SCRIPT", "LOAD", source), served.client(2)
    assert other.call("SCRIPT", "SHOW", sha) == other.call("SCRIPT", "SHOW", sha.upper()) == source
    other.call("MULTI")
    other.call("SCRIPT", "SHOW", sha)
    assert other.call("EXEC") == [source]
    served.client(3).call("SCRIPT", "FLUSH")
    for unknown in (sha, "abc"):
        assert str(other.call("SCRIPT", "SHOW", unknown)) == "NOSCRIPT No matching script."


def test_missing_commands_are_unknown_and_say_why(served):
    client = served.client()
    for names, reason in UNSUPPORTED:
        for name in names.split():
            words = name.upper().replace("*", "INFO").split("|")
            text = str(client.call(*words, "k"))
            assert text.startswith(
                (f"ERR unknown command '{words[0]}', ", f"ERR unknown subcommand '{words[-1]}'")
            )
            assert text.endswith(f" ({reason.replace('`', '')})")
    assert str(client.call("FTX", "k")).endswith("'k' ")
    assert "time series are not part" in str(client.call("EVAL", "return redis.call('ts.get', 'k')", 0))
    client.call("ACL", "SETUSER", "u", "on", "nopass", "+multi")
    for words in (["PING"], ["AUTH", "u", "x"]):
        client.call(*words)
        client.call("MULTI")
        assert "vector sets are not part" in str(client.call("VADD", "k"))
        client.call("DISCARD")
