"""The client ports of all nodes behave like one server; the cluster ports stay per node."""

from __future__ import annotations

import json
import re

import pytest

from redraft.base.limits import ANSWER_MS_MAX, TICK_MS
from redraft.commands.generic.keyspace_commands import SHOWN_POSITION_BITS
from redraft.node.peers.peer_questions import SILENT_MS_MAX
from redraft.server.node_commands.keyspace import SCAN_REQUESTS_MAX
from redraft.server.pubsub.peer_subscriptions import UPDATE_BYTES_MAX
from redraft.topology.slots import SLOTS
from tests.rules import checks, request_rules
from tests.support.server.harness import Site, request


def ids(listed):
    return sorted(map(int, re.findall(r"(?m)^id=(\d+) ", listed)))


def view(client):
    return (
        client.call("PUBLISH", "news", "x"),
        client.call("SPUBLISH", "shard", "x"),
        sorted(client.call("PUBSUB", "CHANNELS")),
        client.call("PUBSUB", "NUMSUB", "news"),
        client.call("PUBSUB", "NUMPAT"),
        client.call("PUBSUB", "SHARDCHANNELS", "s*"),
        client.call("PUBSUB", "SHARDNUMSUB", "shard"),
    )


def test_subscribers_count_at_every_client_port(served):
    subscribers = [served.client(node, proto=3) for node in (1, 2, 2, 3)]
    for each in subscribers:
        for words in (("SUBSCRIBE", "news"), ("PSUBSCRIBE", "n*"), ("SSUBSCRIBE", "shard")):
            each.call(*words)
    subscribers[3].call("SUBSCRIBE", "other")
    for node in served.fronts:
        assert view(served.client(node)) == (8, 4, ["news", "other"], ["news", 4], 1, ["shard"], ["shard", 4])
    at_primary = served.client(1, port="primary_port")
    assert (at_primary.call("PUBLISH", "news", "x"), at_primary.call("PUBSUB", "CHANNELS")) == (2, ["news"])
    assert at_primary.call("PUBSUB", "NUMSUB", "news") == ["news", 1]
    client = served.client(1)
    assert [client.call(*each) for each in (["MULTI"], ["PUBLISH", "news", "x"], ["EXEC"])][-1] == [8]
    assert client.call("EVAL", "return redis.call('publish', 'news', 'x')", 0) == 8
    for each in subscribers:
        each.sock.close()
    served.run(20)
    assert view(client) == (0, 0, [], ["news", 0], 0, [], ["shard", 0])


def test_a_subscription_is_confirmed_when_the_other_nodes_know_it(served):
    """Messages keep their place behind the confirmation, and a pipeline waits only once."""
    subscriber, publisher = served.client(1), served.client(1)
    served.cluster.paused.add(2)
    subscriber.send(request("SUBSCRIBE", "a") + request("SUBSCRIBE", "b"))
    assert publisher.call("PUBLISH", "b", "x") == 1
    assert not subscriber.read()
    served.cluster.paused.clear()
    served.cycle()
    assert subscriber.messages() == [["subscribe", "a", 1], ["subscribe", "b", 2], ["message", "b", "x"]]


@checks(request_rules.SUBSCRIPTION_KNOWN_BEFORE_CONFIRMED)
@pytest.mark.parametrize(("proto", "words", "reply"), [(2, ("PING",), ["pong", ""]), (3, ("EXISTS", "b"), 0)])
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_a_later_command_waits_for_a_withheld_confirmation(served, proto, words, reply, is_pipelined):
    """Its reply would confirm a subscription for which another node sends nothing yet."""
    subscriber = served.client(1, proto=proto)
    served.cluster.paused.add(2)
    subscriber.send(request("SUBSCRIBE", "a") + request(*words) * is_pipelined)
    if not is_pipelined:
        subscriber.post(*words)
    served.run(100)
    assert not subscriber.read()
    served.cluster.paused.clear()
    served.cycle()
    assert subscriber.messages() == [["subscribe", "a", 1], reply]


def test_a_confirmation_does_not_wait_for_a_peer_whose_link_breaks(served):
    subscriber = served.client(1)
    served.cluster.paused.add(2)
    subscriber.post("SUBSCRIBE", "a")
    assert not subscriber.read()
    served.cluster.crash(2)
    served.run(20)
    assert subscriber.messages() == [["subscribe", "a", 1]]


def test_messages_do_not_pile_up_behind_a_withheld_confirmation(served, monkeypatch):
    """Sent all at once, they could exceed the output limit of a client that reads fast enough."""
    monkeypatch.setattr("redraft.server.clients.pushed_messages.WITHHELD_BYTES_MAX", 100)
    subscriber, publisher = served.client(1), served.client(1)
    served.cluster.paused.add(2)
    subscriber.post("SUBSCRIBE", "a")
    publisher.call("PUBLISH", "a", "x" * 100)
    assert [each[0] for each in subscriber.messages()] == ["subscribe", "message"]


def test_subscribers_are_forgotten_with_a_link_and_told_again_on_the_next(served):
    """They need several messages."""
    names = [f"{number:01000}" for number in range(2 * UPDATE_BYTES_MAX // 1000)]
    subscriber, client = served.client(2), served.client(1)
    subscriber.call("SUBSCRIBE", *names)
    served.cluster.partition(1, 2)
    served.run(200)
    assert client.call("PUBSUB", "CHANNELS") == []
    served.cluster.heal()
    served.run(500)
    assert sorted(client.call("PUBSUB", "CHANNELS")) == names


def test_a_subscription_of_many_messages_is_confirmed_after_the_last(served):
    names = [f"{number:01000}" for number in range(8 * UPDATE_BYTES_MAX // 1000)]
    client = served.client(1)
    served.client(2).call("SUBSCRIBE", *names)
    assert len(client.call("PUBSUB", "CHANNELS")) == len(names)


def test_subscribers_are_told_when_a_link_has_room_again(served, monkeypatch):
    client, questions = served.client(1), served.fronts[2].node.questions
    with monkeypatch.context() as congested:
        congested.setattr(questions, "has_room", lambda peer: peer != 1)
        served.client(2).call("SUBSCRIBE", "news")
        assert [each.call("PUBLISH", "news", "x") for each in (client, served.client(3))] == [0, 1]
        assert 2 in served.cluster.nodes[1].publisher.take_all
    served.run(200)
    assert client.call("PUBLISH", "news", "x") == 1


def test_a_node_that_hangs_is_waited_for_briefly_and_stops_counting(served):
    served.client(2).call("SUBSCRIBE", "news")
    client, subscriber, now_ms = served.client(1), served.client(3), served.fronts[1].node.now_ms
    served.cluster.paused.add(2)
    began_ms = now_ms()
    assert client.call("PUBLISH", "news", "x") == 1
    assert now_ms() - began_ms <= ANSWER_MS_MAX + 10 * TICK_MS
    began_ms = now_ms()
    assert client.call("PUBLISH", "news", "x") == 1
    assert now_ms() == began_ms
    subscriber.post("SUBSCRIBE", "other")
    assert subscriber.next() == ["subscribe", "other", 1]
    assert now_ms() - began_ms <= ANSWER_MS_MAX + 2 * TICK_MS
    served.run(int(SILENT_MS_MAX))
    began_ms = now_ms()
    assert client.call("PUBSUB", "CHANNELS") == ["other"]
    assert str(client.call("CLIENT", "LIST")).startswith("TIMEOUT No answer from node 2,")
    assert now_ms() == began_ms


def test_a_node_that_has_missed_a_few_heartbeats_is_not_left_out(served):
    client, _other = served.client(1), served.client(2)
    served.cluster.paused.add(2)
    served.run(400)
    client.post("CLIENT", "LIST")
    served.run(400)
    served.cluster.paused.clear()
    assert len(ids(client.next())) == 2


def test_a_long_status_lets_other_clients_go_in_between(served, monkeypatch):
    client, other = served.client(1), served.client(1)
    whole = json.loads(client.call("REDRAFT", "STATUS"))
    monkeypatch.setattr("redraft.server.node_commands.info.sections.STATUS_SLICE_GROUPS", 2)
    monkeypatch.setattr("redraft.node.runtime.scheduler.SCRIPT_SLICE_MS", -1)
    client.post("REDRAFT", "STATUS")
    assert other.call("PING") == "PONG"
    assert not client.read()
    assert json.loads(client.next()) == whole


def test_client_list_covers_all_nodes(served):
    clients = [served.client(node) for node in (1, 2, 3)]
    numbers = [each.call("CLIENT", "ID") for each in clients]
    clients[2].call("SUBSCRIBE", "news")
    assert ids(clients[1].call("CLIENT", "LIST")) == numbers == [100001, 100002, 100003]
    assert ids(clients[0].call("CLIENT", "LIST", "TYPE", "pubsub")) == numbers[2:]
    assert ids(clients[0].call("CLIENT", "LIST", "ID", numbers[1], 77, 900003)) == numbers[1:2]
    assert len(ids(served.client(1, port="primary_port").call("CLIENT", "LIST"))) == 2


def test_a_list_that_is_too_long_for_a_message_is_an_error(served, monkeypatch):
    monkeypatch.setattr("redraft.node.peers.peer_questions.FORWARDED_REPLY_BYTES_MAX", 1000)
    clients = [served.client(node) for node in (1, 2, 3)]
    clients[1].call("CLIENT", "SETNAME", "x" * 1000)
    assert str(clients[0].call("CLIENT", "LIST")).startswith("TIMEOUT No answer from node 2,")


def test_an_id_from_before_a_restart_reaches_nobody(served):
    admin, number = served.client(1), served.client(2).call("CLIENT", "ID")
    served.restart(2)
    successor = served.client(2)
    assert admin.call("CLIENT", "KILL", "ID", number) == 0
    assert admin.call("CLIENT", "KILL", "ID", successor.call("CLIENT", "ID")) == 1


def test_an_id_reaches_its_client_from_any_node(served):
    admin, victim, at_primary = served.client(1), served.client(2), served.client(1, port="primary_port")
    number = victim.call("CLIENT", "ID")
    victim.post("BLPOP", "queue", 0)
    served.run(100)
    assert (
        at_primary.call("CLIENT", "UNBLOCK", number) == at_primary.call("CLIENT", "KILL", "ID", number) == 0
    )
    assert admin.call("CLIENT", "UNBLOCK", number, "ERROR") == 1
    assert str(victim.next()).startswith("UNBLOCKED")
    assert admin.call("CLIENT", "UNBLOCK", number) == 0
    assert admin.call("CLIENT", "KILL", "ID", number, "TYPE", "pubsub") == 0
    assert admin.call("CLIENT", "KILL", "ID", number) == 1
    assert victim.closed


@pytest.mark.parametrize("command", ["KILL ID", "UNBLOCK"])
def test_client_of_a_silent_node_is_not_reported_as_missing(served, command):
    """Once the node is down, it has no clients."""
    admin, number = served.client(1), served.client(2).call("CLIENT", "ID")
    served.cluster.paused.add(2)
    assert str(admin.call("CLIENT", *command.split(), number)).startswith("TIMEOUT No answer from node 2")
    served.cluster.paused.clear()
    served.crash(2)
    assert admin.call("CLIENT", *command.split(), number) == 0
    served.start(2)


@pytest.fixture
def redirected(served):
    """A client of node 1 that has read "a", and the client of node 2 that gets its invalidations."""
    reader, listener = served.client(1, proto=3), served.client(2)
    number = listener.call("CLIENT", "ID")
    listener.call("SUBSCRIBE", "__redis__:invalidate")
    assert "does not exist" in str(reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", number + 100000))
    assert reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", number) == "OK"
    reader.call("GET", "a")
    return reader, listener


def test_invalidations_are_redirected_to_another_node_until_the_client_is_gone(served, redirected):
    reader, listener = redirected
    served.client(3).call("SET", "a", 1)
    assert listener.next() == ["message", "__redis__:invalidate", ["a"]]
    reader.call("GET", "a")
    listener.sock.close()
    served.client(3).call("SET", "a", 2)
    assert reader.next()[0] == "tracking-redir-broken"


def test_dropped_invalidations_are_made_up_for(served, redirected, monkeypatch):
    with monkeypatch.context() as congested:
        congested.setattr(served.fronts[1].node.questions, "has_room", lambda _peer: False)
        served.client(3).call("SET", "a", 1)
        served.run(100)
    assert redirected[1].next() == ["message", "__redis__:invalidate", None]


def test_a_client_that_may_miss_invalidations_is_disconnected(served, redirected):
    served.cluster.partition(1, 2)
    served.run(100)
    assert redirected[1].closed


@pytest.mark.parametrize("database", [0, 3])
def test_scan_goes_on_into_the_next_group_until_it_has_count(served, database):
    client = served.client()
    client.call("SELECT", database)
    assert client.call("SCAN", 0) == ["0", []]
    client.call("MSET", "a", 1, "b", 2, "c", 3)
    assert client.call("SCAN", 0) == ["0", ["b", "c", "a"]]
    client.call("MSET", "a", 1, "b", 2, "c", 3)  # its locks outlast the reply
    assert client.call("SCAN", 0, "MATCH", "[ab]") == ["0", ["b", "a"]]
    cursor, names = client.call("SCAN", 0, "COUNT", 2)
    assert (names, client.call("SCAN", cursor)) == (["b", "c"], ["0", ["a"]])
    assert "syntax" in str(client.call("SCAN", 0, "COUNT", 0))


def test_a_call_of_scan_asks_a_limited_number_of_groups():
    """They are asked one after the other."""
    with Site(groups=2 * SCAN_REQUESTS_MAX) as site:
        client = site.client()
        assert b"%d" % (SLOTS // 2 << SHOWN_POSITION_BITS) in client.ask("SCAN", "0", "MATCH", "x*")
