"""Asks all other nodes a question on behalf of a client, and decides which nodes may be left out.

Invariant: a node is left out only if it is *down*.  That means that it has no link, has been silent for
`SILENT_MS_MAX` and answers no other node, while this node is in touch with the topology's leader.  A process
that merely hangs keeps its link, so it isn't down.  Nor is the majority, as seen from a node that is cut off.

A node that seems down may only be cut off, and then still has clients.  It can be *owed* a question, which it
gets as soon as it is connected again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from typing import Final

from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import Results
from redraft.node.runtime.scheduler import Event, sleep
from redraft.node.transport.client_messages import Subject
from redraft.node.transport.reactor import Reactor
from redraft.topology.state import TOPOLOGY_GROUP

OWED_MAX: Final = 1024
"""How many questions a node keeps for peers that have missed them.  It forgets the oldest first."""


class AllNodes:
    """The other members of the cluster, as seen by a command that must cover all of them."""

    def __init__(self, node: NodeApi, reactor: Reactor) -> None:
        self._node, self._questions, self._reactor = node, node.questions, reactor
        self._owed: deque[tuple[set[int], Callable[[], Subject | None]]] = deque(maxlen=OWED_MAX)
        node.questions.on_link_up.append(self._send_owed)

    def is_down(self, peer: int) -> bool:
        is_gone = self._questions.is_silent(peer) and not self._is_running(peer)
        return is_gone and self._node.has_leader(TOPOLOGY_GROUP)

    def running(self) -> list[int]:
        """Return the peers that have a link to this node, or that answer other nodes."""
        return list(filter(self._is_running, self._node.peers))

    def out_of_reach(self) -> list[int]:
        """Return the silent peers that answer other nodes, or all of them if this node may be cut off."""
        node, silent = self._node, filter(self._questions.is_silent, self._node.peers)
        return [
            peer for peer in silent if node.reachability.is_up(peer) or not node.has_leader(TOPOLOGY_GROUP)
        ]

    def _is_running(self, peer: int) -> bool:
        return bool(self._questions.link_id(peer)) or self._node.reachability.is_up(peer)

    def ask(self, peers: Collection[int], subject: Subject, within_ms: float) -> Results:
        """Ask the peers from a task, and return the answers that arrive in time.

        A peer that has just lost its link is waited for, until it either is back or has been silent for long.
        """
        questions, now_ms = self._questions, self._node.now_ms
        end_ms, results, asked_over = now_ms() + within_ms, Results(), dict[int, int]()
        while now_ms() < end_ms:
            links = questions.link_ids()
            awaited = [
                peer
                for peer in peers
                if peer not in results
                and asked_over.get(peer, 0) != links.get(peer)
                and (peer in links or not questions.is_silent(peer))
            ]
            if not awaited:
                break
            if ready := [peer for peer in awaited if peer in links and questions.has_room(peer)]:
                asked_over |= {peer: links[peer] for peer in ready}
                answered = Event[Results]()
                questions.ask(dict.fromkeys(ready, subject), answered.set, end_ms - now_ms())
                self._reactor.wake()
                results |= answered.result()
            else:
                sleep()
        return results

    def owe(self, peers: Collection[int], question: Callable[[], Subject | None]) -> None:
        """Send each peer `question()` over its next link, unless that returns None by then."""
        self._owed.append((set(peers), question))

    def _send_owed(self, peer: int) -> None:
        for peers, question in self._owed:
            if peer in peers:
                peers.remove(peer)
                if (subject := question()) is not None:
                    self._questions.ask({peer: subject}, lambda _results: None, insists=True)
