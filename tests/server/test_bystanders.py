"""A node that has nothing to do with a command gets no frame for it, and those that need one get it."""

from __future__ import annotations

from collections import Counter

import pytest

from redraft.base.limits import TICK_MS
from redraft.node.blocking.reservations import CALLER_MS
from redraft.node.peers import broadcast_budget
from redraft.node.peers.broadcast_budget import BURST_FRAMES, FRAME_BYTES, FRAMES_PER_S, BroadcastBudget
from redraft.node.requests.key_usage import MS_PER_MESSAGE
from redraft.node.transport.keyspace_messages import KeysChanged
from redraft.server.pubsub.channels import ChannelKind, Channels
from tests.rules import checks, request_rules
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


class CountingCluster(ServedCluster):
    """Counts the frames that each node gets.  The key "b" is on the nodes 1 to 3, and 1 leads it."""

    def __init__(self, size=5, **settings):
        super().__init__(size, **settings)
        assert self.cluster.nodes[1].gateways[1].group.voters == (1, 2, 3)
        assert self.cluster.leader(1) == 1
        self.frames = Counter()
        for number, node in self.cluster.nodes.items():
            node.on_frame = self._counting(number, node.on_frame)

    def _counting(self, number, on_frame):
        def count(peer, group, message):
            self.frames[type(message).__name__, number] += 1
            on_frame(peer, group, message)

        return count

    def take(self, kind):
        """Return by node how many frames of a kind have come since the last call."""
        self.run(40)
        frames, self.frames = self.frames, Counter()
        return {number: count for (name, number), count in frames.items() if name == kind}


@pytest.fixture
def no_budget(monkeypatch):
    """As on a busy node."""
    monkeypatch.setattr(BroadcastBudget, "take", lambda *_args: False)


def texts(client):
    return [each[-1] for each in client.messages()]


def test_uses_of_keys_go_to_their_replicas_only():
    with CountingCluster() as served:
        client = served.client(5)
        client.call("SET", "b", 1)
        served.run(2000)
        served.take("KeysUsed")
        client.call("GET", "b")
        assert served.take("KeysUsed") == {1: 1, 2: 1, 3: 1}
        assert [served.client(node).call("OBJECT", "IDLETIME", "b") for node in (1, 2, 4)] == [0, 0, 0]


def test_uses_of_keys_take_no_more_frames_with_more_peers():
    """And the last ones arrive when the clients are silent."""
    with CountingCluster() as served:
        client = served.client(5)
        client.call("SET", "a", 1)
        served.run(2000)
        served.take("KeysUsed")
        began_ms = served.cluster.now
        for _ in range(20):
            client.call("GET", "b")
            served.run(TICK_MS)
        client.call("GET", "a")
        frames = sum(served.take("KeysUsed").values())
        assert 0 < frames <= (served.cluster.now - began_ms) / MS_PER_MESSAGE + 4
        served.run(60)
        assert [served.client(node).call("OBJECT", "IDLETIME", "a") for node in (1, 3, 4)] == [0, 0, 0]


@pytest.mark.usefixtures("no_budget")
def test_a_message_goes_to_the_nodes_with_subscribers_for_it():
    with CountingCluster() as served:
        publisher, by_name, by_pattern, by_shard = map(served.client, (1, 2, 3, 4))
        by_name.call("SUBSCRIBE", "news")
        by_pattern.call("PSUBSCRIBE", "n*", "*s")
        by_shard.call("SSUBSCRIBE", "news")
        assert publisher.call("PUBLISH", "news", "1") == 3
        assert served.take("Ordered") == {2: 1, 3: 1}
        assert publisher.call("SPUBLISH", "news", "2") == 1
        assert served.take("Ordered") == {4: 1}
        assert [texts(each) for each in (by_name, by_pattern, by_shard)] == [["1"], [2, "1", "1"], ["2"]]
        by_name.call("UNSUBSCRIBE")
        assert [publisher.call("PUBLISH", channel, "3") for channel in ("news", "other")] == [2, 0]
        assert served.take("Ordered") == {3: 1}


def test_a_busy_channel_spares_other_nodes_and_leaves_the_budget_to_quiet_ones():
    """The subscriber of the quiet one is not known yet, as with a program that does not wait for that."""
    with CountingCluster() as served:
        publisher, subscriber = served.client(1), served.client(2)
        publisher.send(request("PUBLISH", "busy", "x") * 500)
        assert sum(served.take("Ordered").values()) == BURST_FRAMES
        publisher.send(request("PUBLISH", "busy", "x") * 500)
        assert served.take("Ordered") == {}
        served.cluster.paused.add(2)
        subscriber.post("SUBSCRIBE", "quiet")
        publisher.send(request("PUBLISH", "quiet", "early"))
        served.cluster.paused.clear()
        served.reactors[2].cycle()
        served.cycle()
        assert texts(subscriber) == [1, "early"]


@checks(request_rules.SUBSCRIPTION_KNOWN_BEFORE_CONFIRMED)
@pytest.mark.usefixtures("no_budget")
def test_a_peer_gets_all_messages_until_it_has_named_its_subscribers_on_a_new_link():
    with CountingCluster(3) as served:
        publisher, subscriber = served.client(1), served.client(2)
        subscriber.call("SUBSCRIBE", "news")
        served.cluster.partition(1, 2)
        served.run(200)
        served.cluster.heal()
        publisher.call("PUBLISH", "news", "x")
        served.run(200)
        assert texts(subscriber) == ["x"]
        served.take("Ordered")
        publisher.call("PUBLISH", "other", "x")
        assert served.take("Ordered") == {}


@pytest.mark.usefixtures("no_budget")
def test_a_node_that_serves_a_redis_replica_gets_all_messages():
    with CountingCluster(3) as served:
        publisher, replica = served.client(1), served.client(2)
        (connection,) = served.fronts[2].connections.values()
        served.fronts[2].rdb_sync.replicas.add(connection)
        served.run(200)
        publisher.call("PUBLISH", "news", "x")
        assert served.take("Ordered") == {2: 1}
        replica.sock.close()
        served.run(200)
        publisher.call("PUBLISH", "news", "x")
        assert served.take("Ordered") == {}


@pytest.mark.usefixtures("no_budget")
def test_changes_go_to_the_nodes_with_subscribers_or_tracking_clients():
    """A subscriber gets no event from before its time."""
    with CountingCluster(notify_keyspace_events="E$") as served:
        writer, other, subscriber, cache = map(served.client, (1, 3, 4, 5))
        other.call("PSUBSCRIBE", "news.*")
        writer.call("SET", "{b}1", 1)
        assert served.take("KeysChanged") == {}
        subscriber.call("PSUBSCRIBE", "*")
        cache.call("HELLO", 3)
        cache.call("CLIENT", "TRACKING", "ON")
        cache.call("GET", "{b}2")
        served.take("KeysChanged")
        writer.call("SET", "{b}2", 1)
        assert served.take("KeysChanged") == {4: 1, 5: 1}
        assert (texts(subscriber), texts(cache)) == (["{b}2"], [["{b}2"]])
        subscriber.call("PUNSUBSCRIBE")
        writer.call("SET", "{b}3", 1)
        assert served.take("KeysChanged") == {5: 1}
        subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        writer.call("SET", "{b}4", 1)
        served.run(40)
        assert texts(subscriber) == ["{b}4"]


@pytest.mark.usefixtures("no_budget")
def test_a_subscriber_gets_the_events_of_a_leader_that_it_never_heard_from_the_next_one():
    with CountingCluster(notify_keyspace_events="E$") as served:
        writer, subscriber = served.client(2), served.client(5)
        writer.call("SET", "{b}1", 1)
        served.run(100)
        served.cluster.partition(1, 5)
        subscriber.call("PSUBSCRIBE", "__key*")
        served.run(20)
        writer.call("SET", "{b}2", 1)
        served.cluster.crash(1)
        writer.call("SET", "{b}3", 1)
        served.run(300)
        assert texts(subscriber) == ["{b}2", "{b}3"]


def test_a_subscriber_gets_the_events_of_a_broken_link_although_a_write_follows_at_once():
    """The leader applies the second write before it learns that the node still asks."""
    with CountingCluster(notify_keyspace_events="E$") as served:
        writer, subscriber, leader = served.client(1), served.client(5), served.cluster.nodes[1]
        subscriber.call("PSUBSCRIBE", "__key*")
        served.run(200)
        served.cluster.partition(1, 5)
        writer.call("SET", "{b}1", 1)
        on_frame, late = leader.on_frame, []
        leader.on_frame = lambda *frame: late.append(frame) if frame[0] == 5 else on_frame(*frame)
        served.cluster.heal()
        writer.call("SET", "{b}2", 1)
        leader.on_frame = on_frame
        for frame in late:
            on_frame(*frame)
        served.run(200)
        assert texts(subscriber) == ["{b}1", "{b}2"]


def test_a_quiet_leader_sends_events_to_a_subscriber_that_it_does_not_know_yet():
    with CountingCluster(notify_keyspace_events="E$") as served:
        writer, subscriber = served.client(1), served.client(5)
        served.cluster.paused.add(5)
        subscriber.post("PSUBSCRIBE", "__key*")
        writer.call("SET", "b", 1)
        served.cluster.paused.clear()
        served.reactors[5].cycle()
        served.run(40)
        assert texts(subscriber) == [1, "b"]


def test_a_resent_event_is_dropped_although_the_node_has_begun_tracking_meanwhile():
    """A leader resends its latest changes to a node that begins to ask, because it may have missed them."""
    with CountingCluster(notify_keyspace_events="E$") as served:
        writer, subscriber, cache = served.client(1), served.client(5), served.client(5, proto=3)
        node, held = served.cluster.nodes[5], []
        on_frame = node.on_frame
        node.on_frame = lambda *frame: (
            held.append(frame) if type(frame[2]) is KeysChanged else on_frame(*frame)
        )
        subscriber.call("PSUBSCRIBE", "__key*")
        writer.call("SET", "{b}1", 1)
        (event,) = (frame for frame in held if frame[2].changes)
        on_frame(*event)
        served.run(40)
        assert texts(subscriber) == ["{b}1"]
        subscriber.call("PUNSUBSCRIBE")
        cache.post("CLIENT", "TRACKING", "ON")
        served.run(40)
        subscriber.call("PSUBSCRIBE", "__key*")
        on_frame(*event)
        node.on_frame = on_frame
        writer.call("SET", "{b}2", 1)
        served.run(40)
        assert texts(subscriber) == ["{b}2"]


@checks(request_rules.MULTI_KEY_HOLD_BROADCAST)
def test_a_hold_goes_to_the_nodes_that_use_the_group_unless_it_has_several_keys():
    with CountingCluster(6) as served:
        pusher, waiter = served.client(2), served.client(4)
        served.client(5).call("GET", "b")
        for words, pause_ms, nodes in (
            (("BLPOP", "b", 0), 200, (2, 3, 4, 5)),
            (("BLPOP", "b", 0), int(CALLER_MS), (2, 3, 4)),
            (("BLPOP", "{b}other", "b", 0), 200, (2, 3, 4, 5, 6)),
            (("BLMOVE", "b", "a", "LEFT", "LEFT", 0), 200, (2, 3, 4, 5, 6)),
        ):
            waiter.post(*words)
            served.run(pause_ms)
            pusher.call("RPUSH", "b", "job")
            assert waiter.next() in ("job", ["b", "job"])
            holds = 2 if words[0] == "BLMOVE" else 1  # The destination has a hold of its own.
            assert served.take("Hold") == dict.fromkeys(nodes, 2 * holds)


@pytest.mark.parametrize(("command", "reply"), [("LLEN", 0), ("LPOP", None)])
def test_a_node_without_the_hold_gets_it_with_its_first_request_and_waits(command, reply):
    with CountingCluster() as served:
        pusher, waiter, stranger = map(served.client, (2, 4, 5))
        waiter.post("BLPOP", "b", 0)
        served.run(200)
        served.cluster.paused.add(4)
        pusher.call("RPUSH", "b", "job")
        assert 5 not in served.take("Hold")
        stranger.post(command, "b")
        assert served.take("Hold")[5] == 1
        assert not stranger.read()
        served.cluster.paused.clear()
        assert (waiter.next(), stranger.next()) == (["b", "job"], reply)
        served.run(40)
        assert not any(front.node.reservations.holds for front in served.fronts.values())


def test_calls_of_scripts_and_functions_concern_no_learner_of_the_topology():
    """Time stands still, so there are no heartbeats."""
    with CountingCluster(7, thrifty_delay_ms=0) as served:
        client = served.client(1)
        client.call("FUNCTION", "LOAD", LIBRARY)
        sha = client.call("SCRIPT", "LOAD", "return 1")
        learners = served.cluster.nodes[1].replicas[0].raft.configuration.learners
        served.run(200)
        served.take("Ping")
        for words in (("FCALL", "one", 0), ("EVALSHA", sha, 0), ("EVAL", "return 1", 0)):
            client.post(*words)
            served.cycle()
            assert client.reply() == b":1\r\n"
        assert len(learners) == 2
        assert {number for _kind, number in served.frames}.isdisjoint(learners)


@pytest.mark.parametrize(
    ("kind", "name", "wants"),
    [
        *((ChannelKind.PATTERN, name, True) for name in (b"*", b"_?key*", b"[_]_*", b"\\__key*", b"__keys*")),
        *((ChannelKind.PATTERN, name, False) for name in (b"", b"a*", b"__k", b"__x*", b"news.*")),
        (ChannelKind.CHANNEL, b"__keyspace@0__:a", True),
        (ChannelKind.CHANNEL, b"*", False),
        (ChannelKind.SHARD, b"__keyspace@0__:a", False),
    ],
)
def test_names_that_notifications_may_reach_are_recognised(kind, name, wants):
    channels, told = Channels(), []
    channels.wants_key_events = told.append
    for change in (channels.add, channels.remove):
        for subscriber in "ab":
            change(kind, [name], subscriber)
    assert told == [True, False] * wants


@pytest.mark.parametrize(("peers", "size"), [(2, 0), (1000, 0), (2, 50 * FRAME_BYTES)])
def test_the_budget_holds_for_any_number_of_topics_peers_and_bytes(peers, size):
    now_ms, frames, each = 0.0, 0, peers * (1 + size // FRAME_BYTES)
    budget = BroadcastBudget(lambda: now_ms)
    for topic in range(10_000):
        now_ms += 0.3
        frames += each * budget.take(topic, peers, size)
        assert len(budget._busy) <= broadcast_budget.BUSY_TOPICS_MAX
    assert 3 * FRAMES_PER_S - each <= frames <= 3 * FRAMES_PER_S + max(BURST_FRAMES, each)
