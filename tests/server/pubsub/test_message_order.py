"""A node holds the messages of transactions until those of earlier commits have arrived."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.node.peers.publications import ORDER_WAIT_MS
from redraft.node.transport.node_messages import Ordered, Stamp
from redraft.server.pubsub import message_order
from tests.rules import checks, request_rules
from tests.support.server.harness import Client, Site, request


@pytest.fixture
def site() -> Iterator[Site]:
    with Site() as site:
        yield site


@pytest.fixture
def subscriber(site: Site) -> Client:
    client = site.client()
    client.ask("SUBSCRIBE", "news")
    return client


def arrive(site: Site, text: bytes, connection: int, index: int = 0, keys: tuple[int, ...] = (1,)) -> None:
    stamp = Stamp((9, 1, index), [((0, index, 1), list(keys))]) if index else None
    site.front.published(Ordered(False, b"news", text, connection, stamp, 0))
    site.cycle()


def messages(*texts: bytes) -> bytes:
    return b"".join(request("message", "news", each) for each in texts)


@checks(request_rules.MESSAGES_IN_COMMIT_ORDER)
def test_earlier_commit_goes_first_and_only_related_messages_wait(site: Site, subscriber: Client) -> None:
    publication = site.node.publications.begin()
    arrive(site, b"second", 1, index=6)
    arrive(site, b"third", 1)
    arrive(site, b"unrelated", 2)
    arrive(site, b"first", 3, index=5)
    subscriber.expect(messages(b"unrelated"))
    site.node.publications.end(publication)
    subscriber.expect(messages(b"first", b"second", b"third"))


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
