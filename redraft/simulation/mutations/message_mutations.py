"""Mutations of the order of messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from redraft.node.peers.publications import Publications
from redraft.node.transport.node_messages import Ordered
from redraft.server.pubsub.message_order import MessageOrder
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.transactions.jobs.attempt import Attempt


@mutation("a node answers a round only after its open publications have ended")
def publications_not_awaited() -> Iterator[None]:
    with replaced(Publications, after_open=lambda _self, then: then()):
        yield


@mutation("a plain message waits for the held messages of its connection")
def plain_message_overtakes() -> Iterator[None]:
    add = MessageOrder.add

    def add_stamped(self: MessageOrder, message: Ordered) -> None:
        if message.stamp is None:
            self._deliver(message)
        else:
            add(self, message)

    with replaced(MessageOrder, add=add_stamped):
        yield


@mutation("a script's stamp has the position of its commit, not of its reads")
def stamp_of_view() -> Iterator[None]:
    stamp = Attempt.stamp

    def estimate(self: Attempt, *arguments: Any) -> object:
        self._positions = {}
        return stamp(self, *arguments)

    with replaced(Attempt, stamp=estimate):
        yield


@mutation("a slot's positions ascend when it moves to another group")
def positions_without_era() -> Iterator[None]:
    with replaced(Keyspace, era=0):
        yield
