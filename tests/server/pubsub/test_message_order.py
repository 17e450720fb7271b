"""A node holds the messages of transactions until those of earlier commits have arrived."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.accel.scan import key_slot
from redraft.node.peers.publications import ORDER_WAIT_MS
from redraft.node.runtime.scheduler import wait_until
from redraft.node.transport.client_messages import PeerAnswer, PeerQuestion
from redraft.node.transport.node_messages import Delegate, ForwardBatch, Ordered, Stamp
from redraft.server.pubsub import message_order
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.commit.step_results import Result, StepAnswer
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.requests.delegation import Delegation
from tests.rules import checks, request_rules
from tests.support.server.harness import Client, Site, request
from tests.support.server.served_cluster import ServedCluster, call_lines, delay_frames, post_lines


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as site:
        yield site


@pytest.fixture
def subscriber(site: Site) -> Client:
    client = site.client()
    client.ask("SUBSCRIBE", "news")
    return client


def arrive(
    site: Site,
    text: bytes,
    connection: int,
    index: int = 0,
    keys: tuple[int, ...] = (1,),
    channel: bytes = b"news",
) -> None:
    stamp = Stamp((9, 1, index), [((0, index, 1), list(keys))]) if index else None
    site.front.published(Ordered(False, channel, text, connection, stamp, 0))
    site.cycle()


def messages(*texts: bytes) -> bytes:
    return b"".join(request("message", "news", each) for each in texts)


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
@checks(request_rules.ACKNOWLEDGED_MESSAGES_COME_FIRST)
def test_earlier_commit_goes_first_and_only_its_subscribers_wait(site: Site, subscriber: Client) -> None:
    subscriber.ask("SUBSCRIBE", "more")
    bystander = site.client()
    bystander.ask("SUBSCRIBE", "other")
    publication = site.node.publications.begin()
    arrive(site, b"third", 1, index=6)
    arrive(site, b"fourth", 2, channel=b"more")
    arrive(site, b"unrelated", 1, channel=b"other")
    arrive(site, b"first", 3)
    arrive(site, b"second", 3, index=5)
    bystander.expect(request("message", "other", "unrelated"))
    site.node.publications.end(publication)
    subscriber.expect(messages(b"first", b"second", b"third") + request("message", "more", "fourth"))


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
def test_connection_keeps_its_order_against_wrong_stamps(site: Site, subscriber: Client) -> None:
    publication = site.node.publications.begin()
    arrive(site, b"first", 1, index=6)
    arrive(site, b"second", 1, index=5)
    site.node.publications.end(publication)
    subscriber.expect(messages(b"first", b"second"))


def test_overdue_publication_is_not_awaited(site: Site, subscriber: Client) -> None:
    site.node.publications.begin()
    arrive(site, b"held", 1, index=5)
    assert subscriber.read() == b""
    site.node.clock_ms += ORDER_WAIT_MS + 1
    site.node.publications.end_overdue()
    subscriber.expect(messages(b"held"))


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
@pytest.mark.parametrize(("index", "key", "is_late"), [(7, 1, False), (5, 2, False), (5, 1, True)])
def test_only_a_message_that_comes_too_late_disconnects(site, subscriber, index, key, is_late):
    site.node.publications.begin()
    site.node.clock_ms += ORDER_WAIT_MS + 1
    site.node.publications.end_overdue()
    arrive(site, b"first", 1, index=6)
    subscriber.expect(messages(b"first"))
    arrive(site, b"next", 2, index=index, keys=(key,))
    assert (subscriber.read(), bool(site.front.connections)) == (
        messages(b"next") * (not is_late),
        not is_late,
    )


def test_full_buffer_is_delivered(site: Site, subscriber: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(message_order, "HELD_MESSAGES_BYTES_MAX", 2000)
    site.node.publications.begin()
    arrive(site, b"small", 1, index=6)
    arrive(site, b"x" * 2000, 2, index=5)
    subscriber.expect(messages(b"x" * 2000, b"small"))


def test_unsubscribe_follows_the_held_messages(site: Site, subscriber: Client) -> None:
    publication = site.node.publications.begin()
    arrive(site, b"first", 1, index=5)
    arrive(site, b"second", 1, index=6)
    subscriber.send(request("UNSUBSCRIBE"))
    assert subscriber.read() == b""
    site.node.publications.end(publication)
    subscriber.expect(messages(b"first", b"second") + b"*3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0\r\n")


@pytest.mark.parametrize("keys", [("a", "a"), ("a", "b")], ids=["one group", "two groups"])
def test_own_message_follows_the_reply_to_exec(site: Site, keys: tuple[str, str]) -> None:
    client = site.client()
    client.ask("HELLO", "3")
    client.ask("SUBSCRIBE", "news")
    for command in (["MULTI"], ["SET", keys[0], "1"], ["PUBLISH", "news", "x"], ["SET", keys[1], "1"]):
        client.ask(*command)
    client.send(request("EXEC"))
    client.expect(b"*3\r\n+OK\r\n:1\r\n+OK\r\n>" + messages(b"x")[1:])


@pytest.mark.parametrize("first", ["PING", "SET a 1", "EVAL return 0"])
@pytest.mark.parametrize("subscribe", ["SUBSCRIBE news", "PSUBSCRIBE n*"])
def test_own_message_follows_its_reply_in_a_pipeline(served, first, subscribe):
    client = served.client(proto=3)
    client.call(*subscribe.split())
    post_lines(client, f"{first}|PUBLISH news x|ECHO 2|PUBLISH other y|PUBLISH news z|SET a 1")
    served.run(100)
    found = [each[-1] if isinstance(each, list) else each for each in client.messages()]
    assert found[1:] == [1, "x", "2", 0, 1, "z", "OK"]


def test_own_message_does_not_precede_the_reply_to_its_script(served):
    client = served.client(proto=3)
    client.call("SUBSCRIBE", "news")
    replies = call_lines(client, "EVAL return(7) 0|EVAL return(redis.call('publish','news','x')) 0")
    assert (replies, client.next()[-1]) == ([7, 1], "x")


# ---- commits whose positions don't come with the first reply ----


def listener(served, node):
    client = served.client(node)
    client.call("SUBSCRIBE", "news")
    return client


def heard(served, client):
    served.run(200)
    return [text for _, _, text in client.messages()]


def read_before_commit(served, monkeypatch, send_writes):
    """Let a rival read "b" after the next batch has run, but before its commit.  Return the messages."""
    subscriber, rival, has_run, may_commit = listener(served, 3), served.client(3), [], []
    expect_messages = Attempt.expect_messages

    def pause(attempt, workspace):
        has_run.append(True)
        wait_until(lambda: bool(may_commit))
        expect_messages(attempt, workspace)

    monkeypatch.setattr(Attempt, "expect_messages", pause)
    send_writes()
    served.run(40)
    assert has_run
    rival.call("SET", "{b}other", 1)
    call_lines(rival, "MULTI|GET b|PUBLISH news read|EXEC")
    may_commit.append(True)
    return heard(served, subscriber)


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
def test_a_commit_has_its_positions_although_the_replies_to_its_votes_are_lost(served, monkeypatch):
    ask, writer = Commit._ask, served.client(1)
    monkeypatch.setattr(
        Commit, "_ask", lambda *args: dict.fromkeys(ask(*args), StepAnswer(Result.UNKNOWN, b""))
    )
    block = "MULTI|INCR b|INCR a|PUBLISH news written|EXEC"
    assert read_before_commit(served, monkeypatch, lambda: post_lines(writer, block)) == ["read", "written"]


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
def test_a_recalled_job_has_the_position_of_its_write_set(served, monkeypatch):
    call = ["EVAL", "redis.call('incr', KEYS[1]) redis.call('publish', 'news', 'written')", 1, "b"]
    writer, jobs = served.client(2), served.fronts[2].coordinator.jobs
    writer.call(*call)
    monkeypatch.setattr(Delegation, "confirm", Delegation.ask_for_recall)
    assert read_before_commit(served, monkeypatch, lambda: writer.post(*call)) == ["read", "written"]
    assert jobs.delegated_jobs == 1


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
@pytest.mark.parametrize("ending", ["coordinator", "recovery"])
@pytest.mark.parametrize("others", [[], ["INCR {b}2|INCR c"]], ids=["alone", "shared"])
def test_a_recalled_job_has_the_stamp_of_its_votes(monkeypatch, others, ending):
    """That is the stamp which the delegate would have sent."""
    exact = []

    def confirm(delegation):
        exact.append(delegation.stamp)
        delegation.ask_for_recall()

    def vanish(commit, *_arguments, **_options):
        commit.steps.active.remove(commit.id)
        wait_until(lambda: False)

    monkeypatch.setattr(Delegation, "confirm", confirm)
    if ending == "recovery":
        monkeypatch.setattr(Commit, "finish", vanish)
    with ServedCluster(5) as served:
        stamps, writers = [], [served.client(node) for node in (2, 3)]
        for writer in writers:
            writer.call("DEL", "b")  # A node delegates only once it has a session with the group.
        for front in served.fronts.values():
            front.coordinator.contended.add([b"b", b"{b}2"])
            front.coordinator.recovery.slow_ms = 100
            front.node.publisher.publish = lambda message, _peers: stamps.append(message.stamp) or ((), ())
        read = delay_frames(served.cluster.nodes[1], lambda _peer, each: isinstance(each, Delegate))
        for writer, lines in zip(writers, ["INCR b|INCR a", *others], strict=False):
            post_lines(writer, f"MULTI|{lines}|PUBLISH news x|EXEC")
        served.run(20)
        assert read() == 1 + len(others)
        served.run(1500)
        assert len(exact) == 1 + len(others)
        assert sorted(stamps, key=repr) == sorted(exact, key=repr)


def publish_slowly(served):
    """Publish in a transaction on "b" at node 1, which node 2 hears only once the result is called."""

    def is_late(peer, message):
        return peer == 1 and isinstance(message, Ordered | PeerQuestion | PeerAnswer)

    read = delay_frames(served.cluster.nodes[2], is_late)
    post_lines(served.client(1), "MULTI|INCR b|PUBLISH news first|EXEC")
    served.run(100)
    return read


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
@pytest.mark.parametrize("lines", ["FLUSHDB|SET b 1", "SWAPDB 0 1|INCR b", "DBSIZE|INCR b", "KEYS *|GET b"])
def test_a_block_with_a_command_on_all_keys_has_a_stamp(served, lines):
    subscriber, writer = listener(served, 2), served.client(2)
    read = publish_slowly(served)
    assert call_lines(writer, f"MULTI|{lines}|PUBLISH news second|EXEC")[-1][-1] == 1
    read()
    assert heard(served, subscriber) == ["first", "second"]


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
@pytest.mark.parametrize("lines", ["INCR b|INCR f", "INCR b|PING|INCR f", "INCR f|RENAME f b"])
def test_a_block_that_a_slot_move_divides_has_a_stamp(served, lines):
    subscriber, writer, admin = listener(served, 2), served.client(2), served.client(3)
    send = delay_frames(
        served.cluster.nodes[1], lambda peer, each: peer == 2 and isinstance(each, ForwardBatch)
    )
    post_lines(writer, f"MULTI|{lines}|PUBLISH news second|EXEC")
    admin.call("REDRAFT", "MOVE-SLOTS", key_slot(b"f"), 3)
    served.run(1000)
    assert served.fronts[2].node.group_of_slot[key_slot(b"f")] == 3
    read = publish_slowly(served)
    assert send() > 0
    served.run(200)
    assert len(writer.messages()[-1]) == lines.count("|") + 2
    read()
    assert heard(served, subscriber) == ["first", "second"]
