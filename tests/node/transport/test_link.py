"""Links over a socket pair, driven one reactor cycle at a time."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from redraft.node.transport.frames import Message
from redraft.node.transport.link import CYCLE_BYTES_MAX, Link, limit_queues
from redraft.node.transport.node_messages import ExpireRequest, ForwardBatch
from redraft.node.transport.reactor import Reactor
from redraft.raft.messages import Ping


class Pair:
    """Two connected links, with the messages that they delivered."""

    def __init__(self, *, queue_bytes_max: int = 1 << 30) -> None:
        self.reactor = Reactor()
        self.received: dict[int, list[Message]] = {1: [], 2: []}
        self.closed: list[tuple[int, str]] = []
        left, right = socket.socketpair()
        self.a, self.b = (
            Link(
                connection,
                node_id=peer,
                incarnation=1,
                semantics=1,
                reactor=self.reactor,
                on_message=lambda sender, group, message: self.received[sender].append(message),
                on_close=lambda link, reason: self.closed.append((link.node_id, reason)),
                queue_bytes_max=queue_bytes_max,
            )
            for connection, peer in ((left, 2), (right, 1))
        )
        self.reactor.add_flush(self.flush)

    def flush(self) -> None:
        self.a.flush()
        self.b.flush()

    def settle(self) -> None:
        """Run cycles until nothing is left to do."""
        self.reactor.wake()
        while self.reactor.cycle():
            pass


@pytest.fixture
def pair() -> Iterator[Pair]:
    pair = Pair()
    yield pair
    pair.a.close("test over")
    pair.b.close("test over")
    pair.reactor.close()


def test_link_delivers_both_ways_in_order(pair: Pair) -> None:
    """Messages arrive in order, and only after a flush."""
    for number in range(100):
        pair.a.send(1, ExpireRequest(number))
        pair.b.send(1, ForwardBatch(b"%d" % number))
    assert not pair.received[1]
    pair.settle()
    assert pair.received[1] == [ExpireRequest(number) for number in range(100)]
    assert pair.received[2] == [ForwardBatch(b"%d" % number) for number in range(100)]
    assert pair.a.queued_bytes == 0
    assert pair.a.bytes_sent == pair.b.bytes_received


def test_link_sends_the_rest_of_small_frames_before_an_urgent_one(pair: Pair) -> None:
    """The socket may take only a part of a frame, which nothing may interrupt."""
    sent = []
    while not pair.a.queued_bytes:
        sent.append(ForwardBatch(bytes([len(sent)]) * 60_001))
        pair.a.send(1, sent[-1])
        pair.a.flush()
    pair.a.send(1, Ping(1, 2, 3, 4))
    pair.settle()
    assert pair.received[1] == [*sent, Ping(1, 2, 3, 4)]


def test_link_transfers_very_large_frames(pair: Pair) -> None:
    """A frame larger than all buffers arrives complete.  A later liveness message overtakes it."""
    large = ForwardBatch(b"0123456789abcdef" * (4 << 20))
    pair.a.send(1, large)
    pair.a.flush()
    pair.a.send(0, Ping(1, 1, 1, 0))
    pair.a.send(0, ExpireRequest(1))
    pair.settle()
    kinds = [type(message) for message in pair.received[1]]
    assert kinds == [Ping, ForwardBatch, ExpireRequest]
    assert pair.received[1][1] == large


def test_link_reads_a_limited_amount_per_cycle(pair: Pair) -> None:
    """The next cycle continues where the limit was reached."""
    pair.a.send(1, ForwardBatch(bytes(16 << 20)))
    pair.reactor.wake()
    before = 0
    while pair.reactor.cycle():
        assert pair.b.bytes_received - before <= CYCLE_BYTES_MAX + (1 << 20)
        before = pair.b.bytes_received
    assert len(pair.received[1]) == 1


def test_link_reports_closing_once(pair: Pair) -> None:
    """The peer's last messages are delivered, then closing is reported once with a reason."""
    pair.a.send(1, ExpireRequest(1))
    pair.a.flush()
    pair.a.close("done here")
    pair.settle()
    assert pair.received[1] == [ExpireRequest(1)]
    assert pair.closed == [(2, "done here"), (1, "the peer closed the connection")]
    pair.b.send(1, ExpireRequest(2))
    pair.settle()
    assert len(pair.closed) == 2


def test_link_closes_on_invalid_bytes() -> None:
    """The link is closed with a reason, and nothing is delivered."""
    reactor = Reactor()
    closed: list[str] = []
    left, right = socket.socketpair()
    link = Link(
        left,
        node_id=2,
        incarnation=1,
        semantics=1,
        reactor=reactor,
        on_message=lambda sender, group, message: pytest.fail("an invalid message was delivered"),
        on_close=lambda link, reason: closed.append(reason),
        queue_bytes_max=1000,
    )
    with right:
        right.send(b"\x01\x00\x00\x00\xee\x00\x00\x00?")
        reactor.cycle()
    reactor.close()
    assert link.closed
    assert closed == ["the peer broke the protocol: frame type 0xee is unknown"]


def test_link_closes_if_the_peer_does_not_read() -> None:
    """Above the limit of its queue the link is closed, which is reported after `send` has returned."""
    pair = Pair(queue_bytes_max=1 << 20)
    pair.reactor.unregister(pair.b._socket.fileno())
    sends = 0
    while not pair.a.closed:
        assert pair.a.queued_bytes < 3 << 20
        pair.a.send(1, ForwardBatch(bytes(1 << 19)))
        pair.a.send(1, ForwardBatch(bytes(1 << 19)))
        pair.a.flush()
        sends += 1
        assert sends < 100
    assert not pair.closed
    assert pair.reactor.cycle()
    assert pair.closed[0][1].startswith("the peer reads too slowly")
    pair.b._socket.close()
    pair.reactor.close()


def test_queues_of_all_links_have_one_limit() -> None:
    """Together above it, the link with the most unsent bytes is closed; the largest frame of each is free."""
    pairs = [Pair(), Pair(), Pair()]
    links = [pair.a for pair in pairs]
    for number, link in enumerate(links, 1):
        for _ in range(1 + number):
            link.send(1, ForwardBatch(bytes(1 << 20)))
    limit = sum(link.counted_bytes for link in links)
    assert 6 << 20 <= limit < 7 << 20
    limit_queues(links, limit)
    assert not any(link.closed for link in links)
    limit_queues(links, limit - 1)
    assert [link.closed for link in links] == [False, False, True]
    for pair in pairs:
        pair.a.close("test over")
        pair.b.close("test over")
        pair.reactor.close()


def test_link_stays_open_for_one_large_frame() -> None:
    """A message above the limit is sent, and those after it.  Otherwise the next link would close too."""
    pair = Pair(queue_bytes_max=1 << 20)
    messages = [ForwardBatch(bytes(8 << 20)), *[ForwardBatch(b"more")] * 10]
    for message in messages:
        pair.a.send(1, message)
    pair.settle()
    assert pair.received[1] == messages
    pair.a.close("test over")
    pair.b.close("test over")
    pair.reactor.close()


def test_link_closed_by_a_callback_delivers_nothing_more() -> None:
    """If a message makes the node close the link, later messages are not delivered."""
    pair = Pair()
    seen: list[Message] = []

    def closes(sender: int, group: int, message: Message) -> None:
        seen.append(message)
        pair.b.close("enough")

    pair.b._on_message = closes
    for number in range(3):
        pair.a.send(1, ExpireRequest(number))
    pair.settle()
    assert seen == [ExpireRequest(0)]
    assert pair.a.closed
    pair.reactor.close()
