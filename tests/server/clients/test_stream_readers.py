"""The newer options of streams in a cluster: blocking with CLAIM and `+`, events, and the upgrade."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.server.served_cluster import ServedCluster

ENTRY = ["1-0", ["f", "v"]]


@pytest.fixture
def served() -> Iterator[ServedCluster]:
    """With an entry of the stream "a" that is pending for x."""
    with ServedCluster(notify_keyspace_events="EAn") as cluster:
        client = cluster.client()
        for key in "ab":
            client.call("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
        client.call("XADD", "a", 1, "f", "v")
        client.call("XREADGROUP", "GROUP", "g", "x", "STREAMS", "a", ">")
        yield cluster


def blocked(served, node, options, streams="a >"):
    client = served.client(node)
    client.post(*f"XREADGROUP GROUP g at{node} BLOCK 0 {options} STREAMS {streams}".split())
    served.run(100)
    return client


def test_client_wakes_when_a_pending_entry_has_been_idle_for_its_time(served):
    """One at a time, also with keys in two groups; a client without CLAIM waits for a new entry."""
    plain, slow = blocked(served, 1, ""), blocked(served, 2, "CLAIM 5000")
    quick = blocked(served, 3, "CLAIM 3000", "b a > >")
    served.run(2500)
    assert [client.messages() for client in (plain, slow, quick)] == [[], [], []]
    served.run(400)
    (((key, ((*entry, idle_ms, deliveries),)),),) = quick.messages()
    assert (key, entry, idle_ms // 100, deliveries) == ("a", ENTRY, 30, 1)
    served.run(4600)
    assert not slow.messages()
    assert slow.next()[0][1][0][-1] == 2
    quick.call("XADD", "a", 2, "f", "v")
    assert plain.next() == [["a", [["2-0", ["f", "v"]]]]]


@pytest.mark.parametrize("form", ["alone", "script"])
def test_client_wakes_for_a_released_entry(served, form):
    """The one that has waited longest."""
    first, second = blocked(served, 2, "CLAIM 9999999"), blocked(served, 3, "CLAIM 9999999")
    script = ["EVAL", "return redis.call(unpack(ARGV))", 0] * (form == "script")
    assert served.client().call(*script, "XNACK", "a", "g", "SILENT", "IDS", 1, 1) == 1
    served.run(200)
    ((_, ((*entry, _, deliveries),)),) = first.messages()[0]
    assert (entry, deliveries, second.messages()) == (ENTRY, 0, [])


def test_claim_waits_through_a_change_of_leader_and_past_deleted_entries(served):
    """It neither replies nor writes again and again for a pending entry that is gone."""
    admin = served.client()
    admin.call("XDEL", "a", 1)
    leader = next(number for number, node in served.cluster.nodes.items() if node.replicas[3].leads)
    client = blocked(served, leader % 3 + 1, "CLAIM 4000")
    served.restart(leader)
    served.run(4000)
    applier = served.cluster.nodes[leader].replicas[3].applier
    index = applier.applied_index
    served.run(500)
    assert (client.messages(), applier.applied_index) == ([], index)
    admin = served.client()
    for line in ("MULTI", "XADD a 2 f v", "XREADGROUP GROUP g x STREAMS a >", "EXEC"):
        admin.call(*line.split())
    reply = client.next()
    assert reply[0][1][0][0] == "2-0"


def test_blocked_read_of_the_last_entry(served):
    """It replies at once if there is one, else with the last of those that come together."""
    client, writer = served.client(2), served.client(3)
    assert client.call("XREAD", "BLOCK", 0, "STREAMS", "a", "b", "+", "+") == [["a", [ENTRY]]]
    client.post("XREAD", "BLOCK", 0, "STREAMS", "a", "b", "c", "$", "+", "+")
    served.run(200)
    assert not client.messages()
    for line in ("MULTI", "XADD c 1 f v", "XADD c 2 g w", "EXEC"):
        writer.call(*line.split())
    assert client.next() == [["c", [["2-0", ["g", "w"]]]]]


@pytest.mark.parametrize("form", ["alone", "script"])
def test_newer_commands_have_the_events_of_redis_8(served, form):
    """Only adding and deleting entries are events."""
    client, listener = served.client(), served.client(2)
    listener.call("PSUBSCRIBE", "__keyevent*")
    script = ["EVAL", "return redis.call(unpack(ARGV))", 0] * (form == "script")
    for line, expected in {
        "XADD c IDMP p 1 * f v": "new xadd",
        "XADD c IDMP p 1 * g w": "",
        "XADD c MAXLEN 0 DELREF IDMPAUTO p * f v": "xadd xtrim",
        "XADD c * idmp v": "xadd",
        "XCFGSET a IDMP-MAXSIZE 5": "",
        "XIDMPRECORD a p 1 1": "",
        "XNACK a g FAIL IDS 1 1": "",
        "XDELEX a ACKED IDS 1 1": "",
        "XACKDEL a g IDS 1 1": "xdel",
        "XADD a 2 f v": "xadd",
        "XDELEX a IDS 1 2": "xdel",
    }.items():
        client.call(*script, *line.split())
        served.run(60)
        assert [channel.partition(":")[2] for _, _, channel, _ in listener.messages()] == expected.split(), (
            line
        )


def test_info_counts_the_keys_whose_deletion_would_unblock_a_client(served):
    client = served.client()
    served.client().post("BLPOP", "list", 0)
    served.client().post("XREAD", "BLOCK", 0, "STREAMS", "b", "$")
    blocked(served, 1, "")
    blocked(served, 1, "")
    assert [client.info("total_blocking_keys"), client.info("total_blocking_keys_on_nokey")] == ["3", "1"]
    client.call("DEL", "a")
    served.run(100)
    assert [client.info("total_blocking_keys"), client.info("total_blocking_keys_on_nokey")] == ["2", "0"]
