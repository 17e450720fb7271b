"""Locates the clients of other nodes by their ids, and sends queries and invalidations to those nodes.

The last digits of a client id are its node's id, which makes it unique in the cluster.  The first digits
count the node's restarts, because clients elsewhere may still hold ids from before a restart.

Invariant: a client that receives invalidations redirected from another node misses none.  If the link is
congested, it later gets a full invalidation instead.  If the link breaks, it is disconnected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Final

from redraft.node.peers.peer_questions import PeerQuestions, Results
from redraft.node.transport.client_messages import Invalidate, Subject
from redraft.node.transport.reactor import Reactor
from redraft.server.clients.connection import Connection
from redraft.server.clients.connection_set import ID_STEP as ID_STEP  # noqa: PLC0414
from redraft.server.pubsub.tracking import Invalidation

_IDS_PER_START: Final = 10**8
_INCARNATIONS_MAX: Final = 900
"""The number of restarts after which client ids repeat.  It keeps ids below 2^53, for JavaScript."""


def id_before_first(node_id: int, incarnation: int) -> int:
    """Return the base for a node's client ids.  The first client's id is ID_STEP higher."""
    return (incarnation - 1) % _INCARNATIONS_MAX * _IDS_PER_START * ID_STEP + node_id % ID_STEP


def cursor_ids(node_id: int, incarnation: int) -> Iterator[int]:
    """Return the ids for a node's search cursors.  Like client ids, they encode the node and incarnation."""
    return (id_before_first(node_id, incarnation) + (at % _IDS_PER_START + 1) * ID_STEP for at in count())


class PeerClients:
    """Asks peers about their clients, and passes invalidations between the nodes."""

    def __init__(self, questions: PeerQuestions, reactor: Reactor) -> None:
        self._questions, self._reactor = questions, reactor
        self._owed: set[int] = set()  # The ids of remote clients that have missed invalidations.
        # Maps a peer to the local clients that receive invalidations from it.
        self._redirected: dict[int, set[Connection]] = {}
        questions.on_link_down.append(self._link_down)

    def peers(self, connection: Connection, ids: Iterable[int]) -> list[int]:
        """Return the `nodes_of` client ids, or none on a cluster port or in a transaction."""
        return self.nodes_of(ids) if connection.may_wait and not connection.port.cluster_enabled else []

    def nodes_of(self, ids: Iterable[int]) -> list[int]:
        """Return the connected peers that issued any of these client ids."""
        wanted = {number % ID_STEP for number in ids}
        return [peer for peer in sorted(self._questions.link_ids()) if peer % ID_STEP in wanted]

    def ask(self, peers: list[int], subject: Subject, then: Callable[[list[int | bytes]], None]) -> None:
        """Send a question to the peers, and call `then` with the results of those that answer."""

        def received(results: Results) -> None:
            then([results[peer] for peer in peers if peer in results])

        self._questions.ask(dict.fromkeys(peers, subject), received)
        self._reactor.wake()

    def invalidate(self, number: int, invalidations: list[Invalidation], if_gone: Callable[[], None]) -> None:
        """Send invalidations to a peer's client, and call `if_gone` if that client no longer exists."""
        peers = self.nodes_of([number])
        if not peers:
            if_gone()
        elif not self._questions.has_room(peers[0]):
            self._owed.add(number)
        else:
            self.ask(
                peers, Invalidate(number, invalidations), lambda found: if_gone() if found == [0] else None
            )

    def send_owed(self) -> None:
        """Send a full invalidation to each remote client that missed some because of a congested link."""
        owed, self._owed = self._owed, set()
        for number in owed:
            self.invalidate(number, [None], lambda: None)

    def _link_down(self, peer: int) -> None:
        for connection in self._redirected.pop(peer, ()):
            connection.close()

    def forget(self, connection: Connection) -> None:
        for connections in self._redirected.values():
            connections.discard(connection)

    def redirected(self, peer: int, target: Connection) -> None:
        """Record that a local client gets invalidations from `peer`, and must close if the link breaks."""
        self._redirected.setdefault(peer, set()).add(target)
