"""Exchanges monitoring statistics (*vitals*) with peers.  `redraft.server.monitoring` defines them."""

from __future__ import annotations

from collections.abc import Callable

from redraft.base.wiring import unwired
from redraft.node.peers.peer_links import Links
from redraft.node.transport.node_messages import NO_GROUP, VitalsReply, VitalsRequest


class PeerVitals:
    """Polls peers for statistics.  One request per link may be open, so none pile up for a hung peer."""

    def __init__(self, links: Links) -> None:
        self._links = links
        # Maps each peer with an open request to the ID of the link that it was sent on.
        self._asked_on: dict[int, int] = {}
        self.own: Callable[[], bytes] = unwired
        self.received: Callable[[int, bytes], None] = unwired

    def ask(self) -> None:
        """Request statistics from all peers.  Each reply is passed to `received`."""
        for peer, link in self._links.by_peer.items():
            if not self.is_awaited(peer):
                self._asked_on[peer] = link.link_id
                self._links.send(peer, NO_GROUP, VitalsRequest())

    def is_awaited(self, peer: int) -> bool:
        """Return whether a request for statistics is outstanding on the peer's current link."""
        return self._asked_on.get(peer) == self._links.link_id(peer)

    def on_request(self, peer: int, _group: int, _message: VitalsRequest) -> None:
        self._links.send(peer, NO_GROUP, VitalsReply(self.own()))

    def on_reply(self, peer: int, _group: int, message: VitalsReply) -> None:
        self._asked_on.pop(peer, None)
        self.received(peer, message.data)
