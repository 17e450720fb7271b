"""Blocked clients have their elements before other commands see them, on three nodes."""

from __future__ import annotations

import pytest

from redraft.commands import semantics
from redraft.node.awaited_slots import ANNOUNCED_MS
from tests.server.harness import request
from tests.server.served_cluster import ServedCluster


@pytest.fixture(scope="module")
def site():
    with ServedCluster() as started:
        yield started


def pipeline(client, *lines):
    client.send(b"".join(request(*line.split()) for line in lines))
    return [client.next() for _ in lines]


@pytest.mark.parametrize("first", ["GET x", "PING"], ids=["fast path", "dispatcher"])
@pytest.mark.parametrize("pusher_node", [1, 2, 3])
@pytest.mark.parametrize("others", [[], ["GET a"]], ids=["one group", "two groups"])
def test_the_rest_of_a_pipeline_finds_the_element_moved(site, first, pusher_node, others):
    """However long the client has waited, and at whichever node."""
    waiter, pusher = site.client(2), site.client(pusher_node)
    waiter.post("BLMOVE", "b", "{b}to", "LEFT", "LEFT", 0)
    site.run(int(4 * ANNOUNCED_MS) if pusher_node == 3 and others else 40)
    pusher.call("GET", "x")
    replies = pipeline(pusher, first, *others, "RPUSH b job", "LPOP b", "LPOP {b}to", *others)
    assert replies[1 + len(others) :][:3] == [1, None, "job"]
    assert waiter.next() == "job"


def test_a_pipeline_is_cut_only_where_it_could_see_an_element(site):
    """And not at all once nobody waits."""
    waiter, awaited = site.client(1), site.cluster.nodes[3].api.served_keys.awaited
    waiter.post("BLPOP", "b", 0)
    site.run(40)

    def count_before_cut(text):
        place = awaited.find_cut(b"".join(request(*line.split()) for line in text.split("|")))
        return place and place[0]

    assert count_before_cut("LLEN b|RPUSH b 1|GET c|RPUSH b 2|LLEN b") == 4
    for text in ("LLEN b|RPUSH b 1|RPUSH b 2|GET c", "RPUSH c 1|LLEN c|LLEN b", "SET b 1|GET b"):
        assert count_before_cut(text) is None
    assert pipeline(site.client(3), "MULTI", "RPUSH b job", "EXEC", "LLEN b")[2:] == [[1], 0]
    assert waiter.next() == ["b", "job"]
    site.run(int(5 * ANNOUNCED_MS))
    assert not awaited.slots


def test_nothing_is_announced_while_a_node_is_older(site, monkeypatch):
    """It would not know the message."""
    monkeypatch.setattr(semantics, "AWAITED_SLOTS", semantics.NEWEST + 1)
    assert site.client(1).call("BLPOP", "nothing", 0.1) is None
    assert not site.cluster.nodes[3].api.served_keys.awaited.slots


@pytest.mark.parametrize("last", ["SET {a}n 1", "PUBLISH c m|SET {a}n 1"], ids=["plain", "dispatcher"])
def test_a_cut_pipeline_is_executed_although_its_client_has_closed(site, last):
    """A client that waits in the same slots must not decide whether a producer's writes happen."""
    waiters = [site.client(1), site.client(2)]
    for waiter, key in zip(waiters, ("{a}idle", "{b}idle"), strict=True):
        waiter.post("BLPOP", key, 0)
    site.run(40)
    producer, reader = site.client(1), site.client(1)
    lines = f"RPUSH {{a}}j 1|SET {{a}}m 1|RPUSH {{b}}j 1|SET {{b}}m 1|{last}".split("|")
    producer.send(b"".join(request(*line.split()) for line in lines))
    producer.sock.close()
    site.run(200)
    assert reader.call("DEL", "{a}j", "{a}m", "{a}n", "{b}j", "{b}m") == 5
    for waiter in waiters:
        waiter.sock.close()
