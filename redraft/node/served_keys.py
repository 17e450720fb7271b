"""Keys from which woken clients are about to take elements: new commands on them wait for that, at all nodes.

A leader that wakes BLPOP, BLMOVE or the like tells all nodes the keys, together with the reply to the push.
So whoever knows of the push finds the element taken or moved, as in Redis.  This only orders commands:
nothing is lost if a message is, and nobody waits for more than SERVING_MS_MAX.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from redraft.base.databases import name_of
from redraft.commands import semantics
from redraft.node.awaited_slots import AwaitedSlots
from redraft.replica.wait_queue import Ticket
from redraft.transport.keyspace_messages import Serving
from redraft.transport.node_messages import NO_GROUP

if TYPE_CHECKING:
    from redraft.node.context import NodeContext
    from redraft.node.peer_links import Links

SERVING_MS_MAX: Final = 250.0
SEARCHED_BYTES_MAX: Final = 256 * 1024

_Round = tuple[int, int]
"""The leader that has woken clients, and its number for them."""


class ServedKeys:
    """One node's; `rounds` is empty while no command has to wait."""

    def __init__(self, context: NodeContext, links: Links) -> None:
        self._context = context
        self._links = links
        self.rounds: dict[_Round, tuple[float, frozenset[bytes]]] = {}
        """Since when, and the first line of each key."""
        self._waiting: list[tuple[list[_Round], Callable[[], None]]] = []
        self._woken: dict[int, set[Ticket]] = {}
        """The requests of this node's rounds that are not served yet."""
        self._last_number = 0
        self.awaited = AwaitedSlots(context, links)

    # ---- at a leader ----

    def begin(self, requests: Mapping[Ticket, Sequence[bytes]]) -> None:
        """Requests are woken that will write these keys."""
        keys = {key[:SEARCHED_BYTES_MAX] for own in requests.values() for key in own}
        if keys and self._context.semantics >= semantics.CACHING:
            self._last_number += 1
            self._woken[self._last_number] = set(requests)
            self._tell_all(Serving(self._last_number, sorted(keys)))

    def end(self, ticket: Ticket) -> None:
        """A request was served, waits again, or is gone."""
        for number, tickets in list(self._woken.items()):
            tickets.discard(ticket)
            if not tickets and self._woken.pop(number, None) is not None:
                self._tell_all(Serving(number, []))

    def _tell_all(self, message: Serving) -> None:
        for peer in self._links.by_peer:
            self._links.send(peer, NO_GROUP, message)
        self.on_serving(self._context.node_id, NO_GROUP, message)

    # ---- at every node ----

    def concerning(self, data: bytes) -> list[_Round]:
        """Return the rounds for which requests have to wait; any word that equals a key counts."""
        lines = set(data[:SEARCHED_BYTES_MAX].split(b"\r\n"))
        return [each for each, (_, keys) in self.rounds.items() if not keys.isdisjoint(lines)]

    def after(self, rounds: list[_Round], then: Callable[[], None]) -> None:
        """Call `then` when these rounds have ended; later ones do not count, so nobody starves."""
        if self.rounds.keys().isdisjoint(rounds):
            then()
        else:
            self._waiting.append((rounds, then))

    def on_serving(self, peer: int, _group: int, message: Serving) -> None:
        """A round begins or ends."""
        if message.keys:
            names = (*message.keys, *map(name_of, message.keys))
            lines = frozenset([name.partition(b"\r\n")[0] for name in names])
            self.rounds[peer, message.number] = self._context.now_ms(), lines
            return
        self.rounds.pop((peer, message.number), None)
        waiting, self._waiting = self._waiting, []
        for rounds, then in waiting:
            self.after(rounds, then)

    def tick(self, now_ms: float) -> None:
        """End the rounds that take too long."""
        for (leader, number), (since_ms, _) in list(self.rounds.items()):
            if now_ms - since_ms > SERVING_MS_MAX:
                if leader == self._context.node_id:
                    self._woken.pop(number, None)
                self.on_serving(leader, NO_GROUP, Serving(number, []))
