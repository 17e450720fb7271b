"""Asks the peers how they do, and answers them.  What vitals contain is up to `redraft.server.monitoring`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands import semantics
from redraft.node.peers.peer_links import Links
from redraft.node.transport.node_messages import NO_GROUP, VitalsReply, VitalsRequest


class PeerVitals:
    """A link has at most one unanswered request, so nothing piles up for a peer that hangs."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._asked_on: dict[int, int] = {}  # the link's id, by peer
        self.own: Callable[[], bytes] = bytes
        self.received: Callable[[int, bytes], None] = lambda _peer, _data: None

    def ask(self) -> None:
        """Let `received` be called for each peer that answers."""
        for peer, link in self._links.by_peer.items():
            if link.semantics >= semantics.RELEASE_0_2 and not self.is_awaited(peer):
                self._asked_on[peer] = link.link_id
                self._links.send(peer, NO_GROUP, VitalsRequest())

    def is_awaited(self, peer: int) -> bool:
        """Whether an answer may still come."""
        return self._asked_on.get(peer) == self._links.link_id(peer)

    def on_request(self, peer: int, _group: int, _message: VitalsRequest) -> None:
        """A peer asks."""
        self._links.send(peer, NO_GROUP, VitalsReply(self.own()))

    def on_reply(self, peer: int, _group: int, message: VitalsReply) -> None:
        """A peer answers."""
        self._asked_on.pop(peer, None)
        self.received(peer, message.data)
