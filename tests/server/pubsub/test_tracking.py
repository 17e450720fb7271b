"""Client-side caching: no copy is changed without an invalidation."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import LONG_REQUEST_BYTES, TICK_MS
from redraft.node.peers.broadcast_budget import BroadcastBudget
from redraft.node.transport.keyspace_messages import KeysChanged, Listen
from redraft.node.transport.node_messages import BatchReply, Delegate, ForwardBatch
from redraft.server.pubsub import tracking
from redraft.server.pubsub.tracking import TrackingClient, TrackingTable
from redraft.transactions.requests.authors import Authors
from tests.support.server.harness import request
from tests.support.server.key_events import invalidated, tracker
from tests.support.server.served_cluster import ServedCluster, call_lines, delay_frames, post_lines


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
    plain.send(request("GET", "a") + request("INCR", "a") + request("SET", "b", "1") + request("GET", "c"))
    assert [plain.next() for _ in range(4)] == ["1", 2, "OK", None]
    assert invalidated(plain) == [["a"]]


def test_expiry_flushes_and_swaps_invalidate(served):
    client, other = tracker(served, 1), served.client(2)
    other.call("SET", "a", 1, "PX", 500)
    client.call("GET", "a")
    assert client.next() == ["invalidate", ["a"]]
    for command in (["FLUSHDB"], ["SWAPDB", 0, 1]):
        client.call("GET", "a")
        other.call(*command)
        served.run(100)
        assert set(invalidated(client)) == {None}  # As in Redis, no names follow.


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
    """It also names the keys, because Lettuce ignores the null."""
    client = tracker(served, 1)
    client.call("GET", "a")
    for other in (2, 3):
        getattr(served.cluster, fault)(1, other)
    served.run(1200)
    assert invalidated(client)[:2] == [None, ["a"]]


def test_doubted_keys_are_named_in_steps(monkeypatch):
    monkeypatch.setattr(tracking, "TRIMMED_ITEMS_MAX", 4)
    table, sent = TrackingTable(lambda: 0), {1: [], 2: []}

    def read(client, *keys):
        client.begin()
        client.read(keys)
        assert table.answered(client) == []

    for number, messages in sent.items():
        receiver = SimpleNamespace(is_busy=False, send=messages.extend)
        table.clients[number] = TrackingClient(table, number, receiver)
        read(table.clients[number], b"a", b"b", b"c")
    first, second, last = ([key] for key in table.keys)
    table.doubt_all()
    table.doubt_all()
    assert sent[1] == sent[2] == [None, first, second, None]
    read(table.clients[1], b"later")
    table.trim()
    table.trim()
    assert (sent[1][4:], sent[2][4:], list(table.keys)) == ([last], [last], [b"later"])


def test_a_write_in_a_hidden_database_leaves_a_key_in_doubt():
    table, sent = TrackingTable(lambda: 0), []
    client = table.clients[1] = TrackingClient(table, 1, SimpleNamespace(is_busy=False, send=sent.extend))
    client.databases = frozenset([1])

    def read(key):
        client.begin()
        client.read([key])
        sent.extend(table.answered(client))

    read(b"doubted")
    table.invalidate_client(client)
    read(b"later")
    table.changed([b"doubted"], 0)
    table.trim()
    assert [b"doubted"] in sent


def test_a_doubt_during_a_read_keeps_the_names_that_follow_its_reply():
    table = TrackingTable(lambda: 0)
    client = table.clients[1] = TrackingClient(table, 1, SimpleNamespace(is_busy=True))
    for key in (b"earlier", b"now"):
        assert table.answered(client) == []
        client.begin()
        client.read([key])
    table.doubt_all()
    table.doubt_all()
    assert table.answered(client) == [None, [b"earlier"], [b"now"]]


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


# ---- tracking that starts while a write is in flight ----


def delay(served, node, *kinds):
    return delay_frames(served.cluster.nodes[node], lambda _peer, message: isinstance(message, kinds))


def test_a_broadcast_does_not_show_that_a_leader_reports_all_changes(monkeypatch):
    """The write reaches the leader before the request for reports, and after the budget is used up."""
    with ServedCluster(4, notify_keyspace_events="E$") as served:
        writer, client = served.client(4), served.client(4, proto=3)
        delay(served, served.cluster.leader(1), Listen)
        client.post("CLIENT", "TRACKING", "ON")
        for key in "abc":
            writer.call("SET", key, 1)
        assert (client.next(), client.call("GET", "b"), invalidated(client)) == ("OK", "1", [])
        monkeypatch.setattr(BroadcastBudget, "take", lambda *_args: False)
        writer.call("SET", "b", 2)
        assert invalidated(client) == [None, ["b"]]


def test_a_follower_without_any_report_invalidates_before_it_answers(served):
    node = served.cluster.leader(1) % 3 + 1
    writer = served.client(node)
    delay(served, node, KeysChanged, BatchReply)
    client = tracker(served, node)
    served.run(100)
    client.call("GET", "b")
    writer.call("SET", "b", 1)
    assert invalidated(client) == [None, ["b"]]


def test_a_job_that_was_delegated_before_tracking_began_invalidates_before_its_reply(served):
    """The delegate answers before COMMIT, and so before the reports."""
    sequencer = served.cluster.leader(1)
    node = sequencer % 3 + 1
    writer, read = served.client(node), delay(served, sequencer, Delegate)
    writer.call("DEL", "b")  # A node delegates only once it has a session with the group.
    served.fronts[node].coordinator.contended.note_spanning()
    writer.post("MSET", "a", 1, "b", 1)
    served.run(20)
    client = tracker(served, node)
    assert client.call("GET", "a") is None
    delay(served, node, KeysChanged)
    assert read() == 1
    assert (writer.next(), None in invalidated(client)) == ("OK", True)


def test_a_write_that_began_before_tracking_is_answered_only_after_its_commit(served):
    node = served.cluster.leader(2)
    others = [each for number, each in served.cluster.nodes.items() if number != node]
    writer, reads = served.client(node), [delay_frames(each, has_step(b"PREPARE")) for each in others]
    writer.post("MSET", "a", 1, "b", 1)
    served.run(20)
    client = tracker(served, node)
    assert (client.call("GET", "a"), sum(read() for read in reads) > 0) == (None, True)
    reads = [delay_frames(each, has_step(b"COMMIT")) for each in others]
    served.run(100)
    assert not writer.read()
    assert sum(read() for read in reads) > 0
    assert (writer.next(), invalidated(client)) == ("OK", [["a"]])


def has_step(name):
    return lambda _peer, message: isinstance(message, ForwardBatch) and name in bytes(message.batch)


# ---- NOLOOP ----

SET = "EVAL return(redis.call('set',KEYS[1],1)) 1"


def watchers(served):
    """Return a client with NOLOOP and another at the same node, which are told of all keys."""
    return tracker(served, 2, "BCAST", "NOLOOP"), tracker(served, 2, "BCAST")


def told(served, client):
    served.run(100)
    messages = [each for each in client.messages() if isinstance(each, list) and each[0] == "invalidate"]
    return {key for _, keys in messages for key in keys or [None]}


@pytest.mark.parametrize("is_contended", [False, True])
def test_noloop_covers_writes_over_groups_and_pipelines(served, is_contended):
    own, other = watchers(served)
    call_lines(served.client(2), "DEL a|DEL b|DEL c")  # The node can now delegate.
    for lines, keys in {
        "MSET a 1 b 1": "ab",
        "RENAME a c": "ac",
        "MULTI|INCR a|INCR b|EXEC": "ab",
        "MSET a 1 b 1|MSET b 1 c 1|DEL a c": "abc",
        f"{SET} a|{SET} a|{SET} b": "ab",
        f"{SET} a|INCR b|{SET} c|DEL a b|{SET} c": "abc",
        "RPUSH b 1|BLMOVE b a LEFT LEFT 0|BLPOP b a 0": "ab",
    }.items():
        served.fronts[2].coordinator.contended.add([b"a", b"b", b"c"] * is_contended)
        post_lines(own, lines)
        assert (told(served, own), told(served, other)) == (set(), set(keys)), lines


@pytest.mark.parametrize("blocking", ["BLMOVE b {b}to LEFT LEFT 0", "BLMOVE b a LEFT LEFT 0"])
def test_noloop_covers_a_blocking_command_that_has_waited(served, blocking):
    own, other = watchers(served)
    own.post(*blocking.split())
    served.run(100)
    served.client().call("RPUSH", "b", 1)
    assert (told(served, own), told(served, other)) == ({"b"}, {"b", blocking.split()[2]})


def test_noloop_covers_an_uploaded_value(served):
    own, other = watchers(served)
    assert own.call("SET", "a", b"x" * LONG_REQUEST_BYTES) == "OK"
    assert ("a" in told(served, own), "a" in told(served, other)) == (False, True)


def test_noloop_covers_a_write_whose_slot_has_just_moved(served):
    own, other = watchers(served)
    admin, source = served.client(3), served.cluster.nodes[served.cluster.leader(1)]
    read = delay_frames(source, has_step(b"INCR"))
    own.post("INCR", "b")
    served.run(20)
    admin.call("REDRAFT", "MOVE-SLOTS", key_slot(b"b"), 3)
    served.run(1000)
    assert (served.fronts[2].node.group_of_slot[key_slot(b"b")], read() > 0) == (3, True)
    assert ("b" in told(served, own), "b" in told(served, other)) == (False, True)


@pytest.mark.parametrize(
    ("write", "read"),
    [
        ("EVAL redis.call('mset',KEYS[1],1,KEYS[2],1) 2 {} {}", "EVAL redis.call('get',KEYS[1]) 1 {}"),
        ("MSET {} 1 {} 1 a 1", "MULTI|GET {}|SET a 1|EXEC"),
    ],
    ids=["scripts", "divided"],
)
@pytest.mark.parametrize("own_at", [0, 1, 2])
def test_noloop_hides_no_write_of_another_client_in_the_same_batch(served, monkeypatch, write, read, own_at):
    own = tracker(served, 1, "BCAST", "PREFIX", "{b}", "NOLOOP")
    sent = [
        (served.client(1), write.format("{b}both", "{b}other")),
        (served.client(1), read.format("{b}own")),
    ]
    sent.insert(own_at, (own, write.format("{b}both", "{b}own")))
    authors, of_commit = [], Authors.of_commit
    monkeypatch.setattr(Authors, "of_commit", lambda self: (authors.append(self._seen), of_commit(self))[1])
    for client, lines in sent:
        client.sock.sendall(b"".join(request(*line.split()) for line in lines.split("|")))
    assert told(served, own) == {"{b}both", "{b}other"}
    assert authors == [{0, own.connection.number}]
