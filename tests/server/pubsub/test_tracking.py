"""Client-side caching: no copy is changed without an invalidation."""

from __future__ import annotations

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import TICK_MS
from redraft.server.pubsub.tracking import TrackingClient, TrackingTable
from tests.support.server.harness import request
from tests.support.server.key_events import invalidated, tracker
from tests.support.server.served_cluster import ServedCluster

EVERYTHING = ["invalidate", None]


@pytest.mark.slow
@pytest.mark.parametrize("write", [
    "SET a 2", "APPEND a 2", "MSET a 2 b 2", "RENAME a b", "MOVE a 1", "PEXPIRE a 0",
    "EVAL redis.call('del','a') 0",
])  # fmt: skip
def test_a_write_at_any_node_invalidates_once_at_every_node(write):
    """Also at nodes without a replica."""
    with ServedCluster(size=4) as served:
        writer, clients = served.client(2), [tracker(served, node) for node in served.fronts]
        writer.call("SET", "a", 1)
        assert [client.call("GET", "a") for client in clients] == ["1"] * 4
        writer.call(*write.split())
        assert [invalidated(client) for client in clients] == [[["a"]]] * 4
        writer.call("SET", "a", 3)
        served.run(200)
        assert not any(map(invalidated, clients))


def test_own_writes_are_invalidated_behind_their_replies_unless_noloop(served):
    plain, noloop = tracker(served, 1), tracker(served, 2, "NOLOOP")
    noloop.call("GET", "a")
    assert (noloop.call("SET", "a", 1), invalidated(noloop)) == ("OK", [])
    plain.send(request("GET", "a") + request("INCR", "a") + request("SET", "b", "1") + request("GET", "b"))
    assert [plain.next() for _ in range(4)] == ["1", 2, "OK", "1"]
    assert invalidated(plain) == [["a"]]


def test_expiry_flushes_and_swaps_invalidate(served):
    client, other = tracker(served, 1), served.client(2)
    other.call("SET", "a", 1, "PX", 500)
    client.call("GET", "a")
    assert client.next() == ["invalidate", ["a"]]
    for command in (["FLUSHDB"], ["SWAPDB", 0, 1]):
        other.call(*command)
        assert set(invalidated(client)) == {None}


def test_modes_choose_the_keys(served):
    optin, optout = tracker(served, 1, "OPTIN"), tracker(served, 2, "OPTOUT")
    bcast, script = tracker(served, 3, "BCAST", "PREFIX", "b", "PREFIX", "x"), tracker(served, 1)
    for client, word in ((optin, "YES"), (optout, "NO")):
        client.call("CLIENT", "CACHING", word)
        client.call("GET", "a")
        client.call("GET", "b")
    script.call("EVAL", "return redis.call('get', 'c')", 0)
    served.client().call("MSET", "a", 1, "b", 1, "c", 1)
    assert list(map(invalidated, (optin, optout, bcast, script))) == [[["a"]], [["b"]], [["b"]], [["c"]]]


def test_a_subscriber_gets_redirected_invalidations_until_it_is_gone(served):
    subscriber = served.client()
    number = subscriber.call("CLIENT", "ID")
    subscriber.call("SUBSCRIBE", "__redis__:invalidate")
    client = tracker(served, 1, "BCAST", "REDIRECT", number)
    client.call("SET", "a", 1)
    assert subscriber.next() == ["message", "__redis__:invalidate", ["a"]]
    subscriber.call("QUIT")
    served.client(2).call("SET", "a", 2)
    assert client.next() == ["tracking-redir-broken", number]


@pytest.mark.parametrize("fault", ["partition", "silence"])
def test_a_node_that_is_cut_off_invalidates_everything(served, fault):
    client = tracker(served, 1)
    client.call("GET", "a")
    for other in (2, 3):
        getattr(served.cluster, fault)(1, other)
    served.run(1200)
    assert EVERYTHING in client.messages()


def test_a_key_is_tracked_in_its_new_group(served):
    client, other = tracker(served, 1), served.client(2)
    client.call("GET", "a")
    other.call("REDRAFT", "MOVE-SLOTS", key_slot(b"a"), 1)
    served.run(1000)
    assert served.fronts[2].node.group_of_slot[key_slot(b"a")] == 1
    other.call("SET", "a", 1)
    assert invalidated(client) == [["a"]]


def test_a_blocked_client_gets_its_invalidations(served):
    client = tracker(served, 1)
    client.call("GET", "a")
    client.post("BLPOP", "b", 0)
    served.client(2).call("SET", "a", 1)
    assert client.next() == ["invalidate", ["a"]]


def test_a_full_table_invalidates_its_oldest_keys(served):
    client = tracker(served, 1)
    client.call("CONFIG", "SET", "tracking-table-max-keys", 2)
    client.call("MGET", "a", "b", "c")
    assert client.next() == ["invalidate", ["a"]]
    assert client.info("tracking_total_keys") == "2"


def test_a_change_that_overtakes_a_reply_is_invalidated_behind_it():
    table = TrackingTable(lambda: 0)
    client = table.clients[1] = TrackingClient(table, 1, None)
    client.begin()
    table.changed([b"a"], 0)
    client.read([b"a", b"b"])
    assert (table.answered(client), list(table.keys)) == ([[b"a"]], [b"b"])


def test_options_and_their_errors_are_those_of_redis(served, redis_server):
    client = served.client()
    redis_server.reset(2)
    for line in [
        "CACHING yes",
        "TRACKING on PREFIX a",
        "TRACKING on BCAST OPTIN",
        "TRACKING on OPTIN OPTOUT",
        "TRACKING x",
        "TRACKING on REDIRECT 99999999",
        "TRACKING on OPTIN NOLOOP",
        "TRACKING on OPTOUT",
        "TRACKING on BCAST",
        "CACHING no",
        "CACHING yes",
        "TRACKINGINFO",
        "GETREDIR",
        "TRACKING off",
        "TRACKING on BCAST PREFIX ab PREFIX a",
        "TRACKING on BCAST PREFIX b PREFIX a",
        "TRACKING on BCAST PREFIX ab",
        "TRACKINGINFO",
        "TRACKING off",
        "TRACKINGINFO",
    ]:
        words = [b"CLIENT", *line.encode().split()]
        client.post(*words)
        served.run(TICK_MS)
        assert client.reply() == redis_server.ask(words), line


@pytest.mark.parametrize("failing", ["NOPE", "GET"])
def test_a_failing_command_uses_up_client_caching(served, failing):
    client = tracker(served, 1, "OPTOUT")
    for words in ("CLIENT CACHING NO", failing, "GET a"):
        client.call(*words.split())
    served.client(2).call("SET", "a", 1)
    assert invalidated(client) == [["a"]]
