"""A subscriber gets every acknowledged message before those that are published later, or is disconnected."""

from __future__ import annotations

import sys

import pytest

from redraft.base.limits import ANSWER_MS_MAX, CHUNK_BYTES, PUBLISHED_BYTES_MAX
from redraft.node.transport.client_messages import Confirm, PeerQuestion
from redraft.node.transport.node_messages import BatchReply, Published
from redraft.server.pubsub.losses import CUT_OFF_MS_MAX, SETTLE_MS_MAX
from redraft.topology.state import Drain
from tests.rules import checks, request_rules
from tests.support.cluster.wait import wait_until
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster, call_lines, delay_frames, post_lines

PUBLISHING = {
    "plain": "PUBLISH news 1",
    "planned": "CLIENT GETNAME|PUBLISH news 1",
    "after a write": "SET b 1|PUBLISH news 1",
    "block": "MULTI|INCR b|PUBLISH news 1|EXEC",
    "block on two groups": "MULTI|INCR a|INCR b|PUBLISH news 1|EXEC",
    "script": "EVAL redis.call('incr',KEYS[1]);redis.call('publish','news',1) 1 b",
}


def listener(served, node, channel="news", port="client_port"):
    client = served.client(node, port=port)
    client.call("SUBSCRIBE", channel)
    served.run(120)
    client.session = max(served.fronts[node].connections.items())[1]
    return client


def texts(client):
    return [each[-1] for each in client.messages()]


def stall(served, node, *senders):
    """Let a node read nothing from some peers, whose links stay up, until the result is called."""
    return delay_frames(served.cluster.nodes[node], lambda peer, _message: peer in senders)


def delay_confirmations(served, node):
    def is_late(_peer, message):
        return isinstance(message, PeerQuestion) and isinstance(message.subject, Confirm)

    return delay_frames(served.cluster.nodes[node], is_late)


@pytest.mark.slow
@checks(request_rules.ACKNOWLEDGED_MESSAGES_COME_FIRST)
def test_only_a_publisher_waits_for_the_node_of_its_subscriber(served):
    subscriber, publisher, bystander = listener(served, 3), served.client(1), served.client(1)
    for name, lines in PUBLISHING.items():
        read = delay_confirmations(served, 3)
        post_lines(publisher, lines)
        post_lines(bystander, "SET b 1|PUBLISH other x")
        served.run(100)
        early = publisher.messages()
        assert len(early) <= lines.count("|"), name
        assert bystander.messages() == ["OK", 0], name
        assert read() == 1, name
        served.run(40)
        assert len(early + publisher.messages()) == lines.count("|") + 1, name
        assert texts(subscriber) == ["1"], name


def test_a_pipeline_shares_one_confirmation(served):
    subscriber, publisher = listener(served, 3), served.client(1)
    read = delay_confirmations(served, 3)
    publisher.send(request("PUBLISH", "news", "x") * 50)
    served.run(20)
    assert read() == 1
    served.run(20)
    assert (publisher.messages(), texts(subscriber)) == ([1] * 50, ["x"] * 50)


def test_own_message_follows_a_reply_that_is_held(served):
    listener(served, 3)
    client = served.client(1, proto=3)
    client.call("SUBSCRIBE", "news")
    read = delay_confirmations(served, 3)
    client.post("PUBLISH", "news", "x")
    served.run(40)
    read()
    assert [client.next(), client.next()[-1]] == [2, "x"]


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_a_frozen_node_delays_one_reply_and_disconnects_only_those_who_lose_messages(served):
    news, images, publisher = listener(served, 3), listener(served, 3, "images"), served.client(1)
    read = stall(served, 3, 1, 2)
    served.cluster.paused.add(3)
    publisher.post("PUBLISH", "news", "1")
    served.run(int(ANSWER_MS_MAX) + 300)
    assert publisher.messages() == [1]
    served.cluster.links[1, 3].queued_bytes = PUBLISHED_BYTES_MAX
    publisher.post("PUBLISH", "news", "2")
    served.run(20)
    assert publisher.messages() == [1]
    served.fronts[1].connections[publisher.call("CLIENT", "ID")].publish(
        Published(False, b"images", bytes(CHUNK_BYTES))
    )
    served.cluster.links[1, 3].queued_bytes = 0
    served.cluster.paused.clear()
    read()
    served.run(int(SETTLE_MS_MAX) + 500)
    assert (texts(news), news.session.closed, images.session.closed) == (["1", "2"], False, True)


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_a_subscriber_is_disconnected_if_a_local_message_has_overtaken_another(served):
    subscriber, read = listener(served, 3), stall(served, 3, 1, 2)
    served.client(1).call("PUBLISH", "news", "1")
    other = served.client(3)
    other.post("PUBLISH", "news", "2")
    served.run(20)
    read()
    served.run(200)
    assert subscriber.session.closed


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_the_news_of_a_loss_outlives_the_publisher(served):
    subscriber, bystander = listener(served, 3), listener(served, 3, "other")
    served.cluster.partition(1, 3)
    served.cluster.partition(2, 3)
    served.client(1).call("PUBLISH", "news", "1")
    served.crash(1)
    served.start(1)
    served.cluster.heal()
    served.run(200)
    assert (subscriber.session.closed, bystander.session.closed) == (True, False)


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_a_peer_that_restores_the_majority_gets_the_notices_first(served):
    subscriber, publisher = listener(served, 3), served.client(1)
    served.cluster.partition(1, 2)
    served.cluster.partition(1, 3)
    publisher.post("PUBLISH", "news", "1")
    served.run(200)
    served.cluster.cut.remove(frozenset((1, 2)))
    served.cluster.connect(1, 2)
    publisher.next()
    served.crash(1)
    served.start(1)
    served.run(int(SETTLE_MS_MAX) + 500)
    assert subscriber.session.closed


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_a_node_without_a_majority_neither_keeps_subscribers_nor_acknowledges_messages(served):
    subscriber, publisher, later = listener(served, 3), served.client(3), served.client(3)
    session = served.fronts[3].connections[publisher.call("CLIENT", "ID")]
    served.cluster.partition(1, 3)
    served.cluster.partition(2, 3)
    publisher.post("PUBLISH", "other", "1")
    served.run(int(CUT_OFF_MS_MAX) + 1500)
    assert (subscriber.session.closed, session.closed, publisher.read()) == (True, True, b"")
    assert str(later.call("PUBLISH", "other", "2")).startswith("CLUSTERDOWN")


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
@pytest.mark.parametrize(
    ("way", "is_graceful", "is_lost"),
    [("plain", False, False), ("block", False, True), ("script", False, True), ("script", True, False)],
)
def test_only_a_crash_after_publishing_transactions_disconnects(served, way, is_graceful, is_lost):
    subscriber, events = listener(served, 3), listener(served, 3, "__keyevent@0__:set")
    call_lines(served.client(2), PUBLISHING[way])
    node = served.cluster.nodes[2]
    for _ in range(100):
        if not is_graceful or (node.hand_over() and node.drained):
            break
        served.run(20)
    served.crash(2)
    served.start(2)
    served.run(200)
    assert (subscriber.session.closed, events.session.closed) == (is_lost, False)


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
@pytest.mark.parametrize(("way", "is_busy"), [("script", False), ("script", True), ("block", True)])
def test_a_drained_node_is_missed_only_while_a_transaction_may_publish(served, way, is_busy):
    """Its removal ends its links as abruptly as a crash."""
    subscriber, publisher = listener(served, 3), served.client(2)
    call_lines(publisher, PUBLISHING[way])
    served.cluster.change(1, Drain(2, draining=True))
    served.run(300)
    if is_busy:
        delay_frames(served.cluster.nodes[2], lambda _peer, _message: True)
        post_lines(publisher, PUBLISHING[way])
        served.run(300)
    served.crash(2)
    served.start(2)
    served.run(200)
    assert subscriber.session.closed == is_busy


@pytest.mark.slow
def test_messages_survive_the_loss_of_a_zone_with_most_nodes():
    with ServedCluster(5) as served:
        for node, zone in enumerate("aaabc", start=1):
            served.cluster.nodes[node].api.reconfigure(served.cluster.config.changed(locality=f"zone={zone}"))
        served.run(1500)
        subscriber, publisher = listener(served, 4), served.client(5)
        for node in (1, 2, 3):
            served.crash(node)
            del served.fronts[node], served.reactors[node]
        served.run(int(CUT_OFF_MS_MAX) + 1500)
        assert publisher.call("PUBLISH", "news", "1") == 1
        assert (texts(subscriber), subscriber.session.closed) == (["1"], False)


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_a_redis_replica_is_disconnected_if_it_may_have_missed_a_message(served):
    sync = served.fronts[3].rdb_sync
    sync.command = [sys.executable, "-c", "input()"]
    served.client(3).post("PSYNC", "?", -1)
    served.run(300)
    [replica] = sync.replicas
    served.cluster.partition(1, 3)
    served.run(200)
    assert not replica.closed
    served.client(1).call("PUBLISH", "news", "1")
    served.cluster.heal()
    served.run(200)
    assert replica.closed
    wait_until(lambda: served.run(20) or not sync._relays, timeout_s=20, what="the end of the process")


@pytest.mark.slow
def test_a_message_waits_for_the_first_links_of_a_node_that_has_just_started(served):
    subscriber = listener(served, 3)
    served.crash(2)
    served.start(2)
    served.cluster.partition(2, 3)
    served.fronts[2].confirmations._behind.clear()  # The link counts as one that was never up.
    publisher = served.client(2)
    publisher.post("PUBLISH", "news", "1")
    served.run(200)
    assert not publisher.read()
    served.cluster.heal()
    publisher.next()
    served.run(200)
    assert (texts(subscriber), subscriber.session.closed) == (["1"], False)


@pytest.mark.slow
@checks(request_rules.LOST_MESSAGES_DISCONNECT)
def test_a_block_with_an_unknown_outcome_disconnects_the_subscribers_of_its_channels():
    with ServedCluster(4, request_timeout_ms=2000, leader_wait_ms=1000) as served:
        subscriber, bystander = listener(served, 2), listener(served, 2, "other")
        delay_frames(served.cluster.nodes[4], lambda _peer, each: isinstance(each, BatchReply))
        assert str(call_lines(served.client(4), PUBLISHING["block"])[-1]).startswith("TIMEOUT")
        served.run(200)
        assert (subscriber.session.closed, bystander.session.closed) == (True, False)


@pytest.mark.slow
@checks(request_rules.EVENTS_AT_ONE_MASTER)
def test_each_event_comes_from_one_master_and_its_replicas_until_the_masters_change():
    with ServedCluster(notify_keyspace_events="E$m") as served:
        ports = ("primary_port", "replica_port", "client_port")
        subscribers = {port: [listener(served, node, "x", port) for node in (1, 2, 3)] for port in ports}
        for each in (each for own in subscribers.values() for each in own):
            each.call("PSUBSCRIBE", "__keyevent@0__:*")
        call_lines(served.client(1), "SET a 1|SET b 1|SET c 1|GET d")
        served.run(200)
        heard = {
            port: sorted(text for each in own for text in texts(each)) for port, own in subscribers.items()
        }
        assert list(heard.values()) == [sorted("abcd" * count) for count in (1, 2, 3)]
        old = served.cluster.leader(1)
        served.cluster.nodes[old].hand_over(keeps_serving=True)
        served.run(500)
        assert subscribers["primary_port"][old - 1].session.closed
        assert not any(each.session.closed for each in subscribers["client_port"])
