"""SET with a comparison, DELEX, MSETEX and INCREX in a cluster: events, WATCH, tracking, limits, upgrades."""

from __future__ import annotations

import pytest

from tests.support.server.harness import Site
from tests.support.server.key_events import EVENT
from tests.support.server.served_cluster import ServedCluster

EVENTS = {
    "SET a keepttl IFNE 1": "new a|set a",
    "SET a 1 IFEQ keepttl EX 99": "set a|expire a",
    "SET a 2 IFEQ 1 KEEPTTL": "set a",
    "SET a 2 IFEQ 1": "",
    "MSETEX 2 a 1 b 1 KEEPTTL": "set a|new b|set b",
    "MSETEX 2 a keepttl b 1 EX 99": "set a|expire a|set b|expire b",
    "MSETEX 2 b 1 c 1 NX": "",
    "DELEX a IFEQ 1": "",
    "DELEX a": "del a",
    "DELIFEQ b 1": "del b",
    "INCREX c EX 99": "new c|incrby c|expire c",
    "INCREX c BYFLOAT 1 EX 99 ENX": "incrbyfloat c",
    "INCREX c UBOUND 2 PERSIST": "",
    "INCREX c PERSIST": "incrby c|persist c",
    "INCREX c BYINT 0 PERSIST": "incrby c",
    "BITOP ONE a c": "new a|set a",
    "INCREX c PXAT 1": "del c",
}
"""Those of Redis 8; of MSETEX in the order of Valkey 9."""


@pytest.mark.parametrize("script", [(), ("EVAL", "return redis.call(unpack(ARGV))", "0")])
@pytest.mark.parametrize("groups", [1, 3])
def test_events(groups: int, script: tuple[str, ...]) -> None:
    """Between groups only the order for each key is defined."""
    with Site(groups=groups, notify_keyspace_events="EAn") as site:
        client, listener = site.client(), site.client()
        listener.ask("PSUBSCRIBE", "*")
        for line, expected in EVENTS.items():
            assert not client.ask(*script, *line.split()).startswith(b"-"), line
            found, listener.received = EVENT.findall(listener.read()), b""
            found.sort(key=lambda each: each[2])
            assert b"|".join(b"%b %b" % each[1:] for each in found).decode() == expected, line


def test_only_a_write_that_happens_fails_watch_and_invalidates() -> None:
    cases = [
        ("SET a 2 IFEQ 0", "SET a 2 IFEQ 1"),
        ("MSETEX 2 b 2 a 2 NX", "MSETEX 2 b 2 a 2 EX 99"),
        ("INCREX a UBOUND 1 EX 99", "INCREX a UBOUND 2"),
        ("DELEX a IFNE 1", "DELIFEQ a 1"),
    ]
    with ServedCluster() as served:
        writer, watcher, cache = served.client(1), served.client(2), served.client(3, proto=3)
        cache.call("CLIENT", "TRACKING", "ON")
        for lines in cases:
            writer.call("SET", "a", 1)
            for line, writes in zip(lines, (False, True), strict=True):
                served.run(100)
                cache.messages()
                cache.call("DIGEST", "a")
                watcher.call("WATCH", "a")
                writer.call(*line.split())
                served.run(100)
                assert cache.messages() == [["invalidate", ["a"]]] * writes, line
                watcher.call("MULTI")
                assert watcher.call("EXEC") == (None if writes else []), line


def test_of_two_msetex_nx_over_all_groups_one_wins_whole() -> None:
    with ServedCluster() as served:
        clients = [served.client(node) for node in served.fronts]
        for number, client in enumerate(clients):
            client.post("MSETEX", 3, "a", number, "b", number, "c", number, "NX", "PX", 5000)
        replies = [client.next() for client in clients]
        assert sorted(replies) == [0, 0, 1]
        assert clients[0].call("MGET", "a", "b", "c") == [str(replies.index(1))] * 3
        served.run(5100)
        assert clients[1].call("EXISTS", "a", "b", "c") == 0


def test_keys_can_be_deleted_but_not_set_without_memory() -> None:
    with ServedCluster() as served:
        client = served.client()
        client.call("MSET", "a", 1, "b", 1, "c", 1)
        client.call("CONFIG", "SET", "maxmemory", 1)
        served.run(1000)
        for line in ("SET a 2 IFEQ 1", "INCREX a", "MSETEX 1 a 2", "MSETEX 2 a 2 b 2"):
            assert str(client.call(*line.split())).startswith("OOM"), line
        assert (client.call("DELEX", "a", "IFEQ", 1), client.call("DELIFEQ", "b", 1)) == (1, 1)


def test_msetex_needs_permission_for_its_keys_but_not_its_values(site: Site) -> None:
    client = site.client()
    client.ask("ACL", "SETUSER", "app", "on", "nopass", "~app:*", "+@string")
    client.ask("AUTH", "app", "any")
    assert client.ask("MSETEX", "2", "app:a", "x", "app:b", "y", "EX", "9") == b":1\r\n"
    assert client.ask("MSETEX", "2", "app:a", "x", "other", "y").startswith(b"-NOPERM")
