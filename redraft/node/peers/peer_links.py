"""The links to this node's peers: one for each peer at most, in order and without loss until it closes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any, Protocol

from redraft.base.limits import DEFERRED_BYTES_MAX


class PeerLink(Protocol):
    """An established link to one peer; `link_id` is a number that no other link of this process has."""

    link_id: int

    @property
    def semantics(self) -> int:
        """The newest semantics version that the peer knows (`redraft.commands.semantics`)."""
        ...

    @property
    def queued_bytes(self) -> int: ...
    def send(self, group: int, message: Any) -> None: ...
    def flush(self) -> None: ...


class Links:
    """One node's links, by peer."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self.by_peer: dict[int, PeerLink] = {}
        self._now_ms = now_ms
        self._since_ms: dict[int, float] = {}
        self.role_epochs: defaultdict[int, int] = defaultdict(int)
        """The epoch of the cluster's role that each peer has last reported."""
        self.due: set[int] = set()
        """Peers whose messages leave with the next flush."""
        self._deferred: set[int] = set()
        """Peers whose messages may wait for the next tick."""
        self.has_deferred = False
        """Whether messages waited for the last tick."""

    def add(self, peer: int, link: PeerLink) -> None:
        """A link to `peer` is established."""
        self.by_peer[peer] = link
        self._since_ms[peer] = self._now_ms()

    def remove(self, peer: int) -> bool:
        """The link to `peer` broke; False when there was none."""
        return self.by_peer.pop(peer, None) is not None

    def send(self, peer: int, group: int, message: Any) -> None:
        """Queue a message for a peer; without a link it is lost, as on any network."""
        link = self.by_peer.get(peer)
        if link is not None:
            link.send(group, message)
            self.due.add(peer)

    def defer(self, peer: int, group: int, message: Any) -> None:
        """Queue a message that leaves with the next one that is sent to the peer, or after the next tick."""
        link = self.by_peer.get(peer)
        if link is not None:
            link.send(group, message)
            if link.queued_bytes > DEFERRED_BYTES_MAX:
                self.due.add(peer)
            else:
                self._deferred.add(peer)

    def release_deferred(self) -> None:
        """Let all deferred messages leave with the next flush."""
        self.has_deferred = bool(self._deferred)
        self.due |= self._deferred
        self._deferred.clear()

    def link_id(self, peer: int) -> int:
        """Return the id of the link to a peer, 0 when there is none; a new link has another."""
        link = self.by_peer.get(peer)
        return link.link_id if link is not None else 0

    def semantics(self, peer: int) -> int:
        """Return the newest semantics version that a peer knows, 0 when there is no link to it."""
        link = self.by_peer.get(peer)
        return link.semantics if link is not None else 0

    def queued_bytes(self, peer: int) -> int:
        """Return how much is queued for a peer and not yet passed to the network."""
        link = self.by_peer.get(peer)
        return link.queued_bytes if link is not None else 0

    def age_ms(self, peer: int) -> float:
        """Return for how long the link to a peer has been up, 0 when there is none."""
        return self._now_ms() - self._since_ms[peer] if peer in self.by_peer else 0.0

    def flush(self) -> None:
        """Hand what is queued to the network, except for peers that have only deferred messages."""
        due = self.due
        while due:
            link = self.by_peer.get(due.pop())
            if link is not None:
                link.flush()
