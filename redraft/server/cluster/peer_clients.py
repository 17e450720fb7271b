"""The clients of other nodes: finds one by its id, and asks its node about it.

A client's id ends with its node's, so it is unique in the cluster.  It begins with the number of the node's
start, since other nodes' clients may still hold the ids of the last one.  The clients of a node that does not
answer do not exist.

Always true: a client that gets the invalidations of another node's client misses none.  It is sent a full
invalidation for those that there was no room for, and is disconnected when the link between the nodes breaks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Final

from redraft.node.peers.peer_questions import PeerQuestions, Results
from redraft.node.transport.client_messages import Invalidate, Subject
from redraft.node.transport.reactor import Reactor
from redraft.server.clients.connection import Connection
from redraft.server.pubsub.tracking import Invalidation

ID_STEP: Final = 100_000
"""Between the ids of one node's clients; the remainder is the node's id."""
_IDS_PER_START: Final = 10**8
_STARTS: Final = 900
"""Then the ids repeat: they stay below 2^53, for JavaScript."""


def id_before_first(node_id: int, incarnation: int) -> int:
    """Return the id from which a node counts its clients."""
    return (incarnation - 1) % _STARTS * _IDS_PER_START * ID_STEP + node_id % ID_STEP


def cursor_ids(node_id: int, incarnation: int) -> Iterator[int]:
    """Return the ids for a node's search cursors, which name the node and its start as clients' ids do."""
    return (id_before_first(node_id, incarnation) + (at % _IDS_PER_START + 1) * ID_STEP for at in count())


class PeerClients:
    """Asks peers about their clients, and passes invalidations between the nodes."""

    def __init__(self, questions: PeerQuestions, reactor: Reactor) -> None:
        self._questions, self._reactor = questions, reactor
        self._owed: set[int] = set()  # clients of peers that have missed invalidations
        self._redirected: dict[int, set[Connection]] = {}  # by the peer that sends them invalidations
        questions.on_link_down.append(self._link_down)

    def peers(self, connection: Connection, ids: Iterable[int] | None = None) -> list[int]:
        """Return the peers that a client's command concerns: all, or those of the clients with these ids."""
        if connection.port.cluster_enabled or not connection.may_wait:
            return []
        return self.nodes_of(ids) if ids is not None else sorted(self._questions.link_ids())

    def nodes_of(self, ids: Iterable[int]) -> list[int]:
        """Return the linked peers that have given out any of these ids."""
        wanted = {number % ID_STEP for number in ids}
        return [peer for peer in sorted(self._questions.link_ids()) if peer % ID_STEP in wanted]

    def ask(self, peers: list[int], subject: Subject, then: Callable[[list[int | bytes]], None]) -> None:
        """Ask peers; `then` gets the results of those that answer."""

        def received(results: Results) -> None:
            then([results[peer] for peer in peers if peer in results])

        self._questions.ask(dict.fromkeys(peers, subject), received)
        self._reactor.wake()

    def invalidate(self, number: int, invalidations: list[Invalidation], if_gone: Callable[[], None]) -> None:
        """Send invalidations to a peer's client."""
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
        """Make up for the invalidations that a congested link had no room for."""
        owed, self._owed = self._owed, set()
        for number in owed:
            self.invalidate(number, [None], lambda: None)

    def _link_down(self, peer: int) -> None:
        for connection in self._redirected.pop(peer, ()):
            connection.close()

    def forget(self, connection: Connection) -> None:
        """A connection has been closed."""
        for connections in self._redirected.values():
            connections.discard(connection)

    def redirected(self, peer: int, target: Connection) -> None:
        """A client of this node gets invalidations from a peer."""
        self._redirected.setdefault(peer, set()).add(target)
