"""Keeps clients that time out and reconnect from sustaining an overload.

A connection has one pipeline in flight, so only new connections can lengthen the queues.  The rules are:

1. A client has *given up* if it waited for a reply and then hung up.  Its writes still run to their end.
2. While such clients pile up, new connections are *newcomers*, whose first command on data needs a place.
   Clients that have given up fill places too.  Other connections and other commands never wait.
3. The newest newcomer goes first, because it has the most time left.  One that hangs up is refused.
4. The places halve when a client gives up, and grow while newcomers are served quickly and others wait.
5. Nobody waits while a group has no leader, because its clients would take the places of all others.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Container
from typing import Final, Protocol

from redraft.base.limits import GIVEN_UP_CLIENTS_MAX, GIVEN_UP_MS
from redraft.node.node_api import NodeApi
from redraft.server.clients.waiting import BlockedOn, Wait

REFUSAL: Final = b"TRYAGAIN The node is overloaded, and the client has stopped sending. Not executed"
PLACES_MIN: Final = 2.0
PLACES_PER_SUCCESS: Final = 0.25
PLACE_MS: Final = 1000.0
"""The longest that a patient client keeps its place."""
CALM_MS: Final = 5000.0
"""How long new connections stay newcomers after the last sign of an overload."""
_EXECUTING: Final = (BlockedOn.GROUPS, BlockedOn.SCRIPT)

log = logging.getLogger("redraft.server")


class Client(Protocol):
    """The part of a `Connection` that admission uses."""

    active_ms: float
    blocked_on: BlockedOn | None

    @property
    def hung_up(self) -> bool: ...
    def block(self, reason: BlockedOn, wait: Wait) -> None: ...
    def unblock(self) -> None: ...
    def reply_and_close(self, text: bytes) -> None: ...


class Admission:
    """A node's newcomers and their places.  `scheduled` has the clients that are about to go on."""

    def __init__(self, node: NodeApi, scheduled: Container[Client]) -> None:
        self._node, self._scheduled = node, scheduled
        self._places = PLACES_MIN
        self._until_ms = -math.inf
        self._given_up: set[Client] = set()
        self._admitted_ms: dict[Client, float] = {}
        self.waiting: dict[Client, None] = {}

    @property
    def is_on(self) -> bool:
        """Whether a new connection is a newcomer."""
        return len(self._given_up) > GIVEN_UP_CLIENTS_MAX or self._node.now_ms() < self._until_ms

    def on_hang_up(self, client: Client) -> None:
        if client.blocked_on in _EXECUTING and self._node.now_ms() - client.active_ms >= GIVEN_UP_MS:
            self._admitted_ms.pop(client, None)
            self._given_up.add(client)
            self._places = max(PLACES_MIN, self._places / 2)

    def on_close(self, client: Client) -> None:
        self._given_up.discard(client)
        self._admitted_ms.pop(client, None)

    def enqueue(self, client: Client) -> None:
        """Block a newcomer until it has a place."""
        self.waiting[client] = None
        wait = Wait(hang_up=lambda: client.reply_and_close(REFUSAL), end=lambda: self.waiting.pop(client))
        client.block(BlockedOn.ADMISSION, wait)
        self.admit()
        if client.hung_up and client in self.waiting:
            client.reply_and_close(REFUSAL)

    def admit(self) -> None:
        """Give the free places to newcomers.  Call this in each flush cycle while some wait."""
        now_ms = self._node.now_ms()
        for client, since_ms in list(self._admitted_ms.items()):
            if now_ms - since_ms > PLACE_MS:
                del self._admitted_ms[client]
            elif client.blocked_on not in _EXECUTING and client not in self._scheduled:
                del self._admitted_ms[client]
                self._places += PLACES_PER_SUCCESS * (len(self.waiting) > 1)
        while self.waiting and self._has_place():
            client = next(reversed(self.waiting))
            self._admitted_ms[client] = now_ms
            client.unblock()
        if self.waiting:
            if now_ms >= self._until_ms:
                log.warning("clients give up waiting for their replies: new connections must take turns")
            self._until_ms = now_ms + CALM_MS

    def _has_place(self) -> bool:
        taken = len(self._given_up) + len(self._admitted_ms)
        return taken < self._places or not self.is_on or not self._node.reaches_all_leaders
