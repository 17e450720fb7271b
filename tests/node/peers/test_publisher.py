"""Published messages between nodes: to all that can be reached, and never at the cost of a link."""

from __future__ import annotations

from msgspec import msgpack

from redraft.base.limits import MIB, PUBLISHED_BYTES_MAX
from redraft.node.node import Node
from redraft.node.runtime.context import NoClients
from redraft.node.transport.frames import encode
from redraft.node.transport.node_messages import Ordered, Published, Stamp
from tests.support.node.cluster_in_memory import Cluster

MESSAGE = Published(False, b"channel", b"message")


class Listening(NoClients):
    """A front end that keeps the messages it got."""

    def __init__(self) -> None:
        self.heard: list[Published] = []

    def published(self, message: Published) -> int:
        self.heard.append(message)
        return 1


def listening(cluster: Cluster) -> dict[int, Listening]:
    """Give every node such a front end."""
    sides = {number: Listening() for number in cluster.nodes}
    for number, node in cluster.nodes.items():
        node.api.clients = sides[number]
    return sides


def test_publishing_reaches_all_linked_peers_once() -> None:
    """In the order sent; the front end itself serves the subscribers of its own node."""
    cluster = Cluster()
    cluster.elect()
    sides = listening(cluster)
    cluster.partition(1, 3)
    cluster.nodes[1].publisher.publish(MESSAGE, ())
    cluster.settle()
    cluster.heal()
    other = Published(True, b"", b"")
    cluster.nodes[1].publisher.publish(other, ())
    cluster.settle()
    assert sides[1].heard == []
    assert sides[2].heard == [MESSAGE, other]
    assert sides[3].heard == [other]


def test_publishing_drops_messages_for_a_peer_that_is_behind() -> None:
    """The groups need the link, too: beyond the limit messages are only counted; other peers get them."""
    cluster = Cluster()
    cluster.elect()
    sides = listening(cluster)
    node = cluster.nodes[1]
    fill(node, 2, PUBLISHED_BYTES_MAX)
    node.publisher.publish(MESSAGE, ())
    fill(node, 2, PUBLISHED_BYTES_MAX + 1)
    node.publisher.publish(MESSAGE, ())
    cluster.settle()
    assert len(sides[2].heard) == 1
    assert len(sides[3].heard) == 2
    assert node.publisher.missed == 1


def test_publishing_uses_half_of_small_queues() -> None:
    """Where peers' queues are smaller than the limit, half of a queue is the limit."""
    cluster = Cluster()
    cluster.elect()
    sides = listening(cluster)
    node = cluster.nodes[1]
    node.api.reconfigure(
        node.context.config.changed(peer_queue_bytes_max=32 * MIB, inflight_bytes_max=16 * MIB)
    )
    fill(node, 2, 17 * MIB)
    node.publisher.publish(MESSAGE, ())
    cluster.settle()
    assert (len(sides[2].heard), len(sides[3].heard)) == (0, 1)


def fill(node: Node, peer: int, size: int) -> None:
    """Let so many bytes wait for a peer."""
    node.links.by_peer[peer].queued_bytes = size  # type: ignore[misc]


def test_a_long_payload_is_shared_and_encoded_like_a_short_one() -> None:
    message = Ordered(True, b"channel", bytes(MIB), 7, Stamp((1, 2, 3), [((4, 5, 6), [7])]), 8)
    _header, *pieces = encode(0, message)
    assert any(each is message.message for each in pieces)
    assert b"".join(pieces) == msgpack.encode(message)
