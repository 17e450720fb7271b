"""The links to this node's peers, as the node's logic sees them.

There is at most one link per peer, and it loses no messages until it closes.  Messages arrive in order, with
the exceptions described in `redraft.node.transport.send_queue`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any, Protocol

from redraft.base.limits import DEFERRED_BYTES_MAX
from redraft.base.timing import Timing


class PeerLink(Protocol):
    """An established link to a peer.  `link_id` is unique within this process."""

    link_id: int

    @property
    def ip(self) -> str:
        """The IP address at which the peer seems to accept connections."""
        ...

    @property
    def release(self) -> str:
        """The version of redraft that the peer runs."""
        ...

    @property
    def semantics(self) -> int:
        """The newest semantics version that the peer knows (`redraft.commands.semantics`)."""
        ...

    @property
    def incarnation(self) -> int:
        """How many times the peer has started."""
        ...

    @property
    def timing(self) -> Timing:
        """The timing that the peer has stated for this link."""
        ...

    @property
    def queued_bytes(self) -> int: ...
    def send(self, group: int, message: Any) -> None: ...
    def flush(self) -> None: ...


class Links:
    """A node's current links, with a record of which ones need flushing."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self.by_peer: dict[int, PeerLink] = {}
        self._now_ms = now_ms
        self._since_ms: dict[int, float] = {}
        self.role_epochs: defaultdict[int, int] = defaultdict(int)
        """The epoch of the cluster's role that each peer has last reported."""
        self.due: set[int] = set()
        """The peers whose queued messages will be sent by the next flush."""
        self._deferred: set[int] = set()
        """The peers whose queued messages can wait until the next tick."""
        self.has_deferred = False
        """Whether the last tick found any deferred messages to send."""

    def add(self, peer: int, link: PeerLink) -> None:
        self.by_peer[peer] = link
        self._since_ms[peer] = self._now_ms()

    def remove(self, peer: int) -> bool:
        """Forget the link to a peer, and return whether there was a link."""
        return self.by_peer.pop(peer, None) is not None

    def send(self, peer: int, group: int, message: Any) -> None:
        """Queue a message for a peer, or silently drop it if the peer is not connected."""
        link = self.by_peer.get(peer)
        if link is not None:
            link.send(group, message)
            self.due.add(peer)

    def defer(self, peer: int, group: int, message: Any) -> None:
        """Queue a message to be sent along with the next message to the peer, or after the next tick."""
        link = self.by_peer.get(peer)
        if link is not None:
            link.send(group, message)
            if link.queued_bytes > DEFERRED_BYTES_MAX:
                self.due.add(peer)
            else:
                self._deferred.add(peer)

    def release_deferred(self) -> None:
        """Schedule all deferred messages for the next flush."""
        self.has_deferred = bool(self._deferred)
        self.due |= self._deferred
        self._deferred.clear()

    def link_id(self, peer: int) -> int:
        """Return the ID of the link to a peer, or 0 if there is none.  Reconnecting changes the ID."""
        link = self.by_peer.get(peer)
        return link.link_id if link is not None else 0

    def semantics(self, peer: int) -> int:
        """Return the newest semantics version that a peer supports, or 0 if it is not connected."""
        link = self.by_peer.get(peer)
        return link.semantics if link is not None else 0

    def queued_bytes(self, peer: int) -> int:
        """Return the number of bytes queued for a peer and not yet written to its socket."""
        link = self.by_peer.get(peer)
        return link.queued_bytes if link is not None else 0

    def age_ms(self, peer: int) -> float:
        """Return how long the link to a peer has been up, or 0 if there is no link."""
        return self._now_ms() - self._since_ms[peer] if peer in self.by_peer else 0.0

    def flush(self) -> None:
        """Write queued messages to the network, except for peers that have only deferred messages."""
        due = self.due
        while due:
            link = self.by_peer.get(due.pop())
            if link is not None:
                link.flush()
