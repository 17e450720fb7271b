"""Mutations of the order of messages, and of the news of their loss."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from redraft.node.peers.publications import Publications
from redraft.server.pubsub.confirmations import Confirmations
from redraft.server.pubsub.message_order import EarlyCommits, MessageOrder
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.transactions.jobs.attempt import Attempt


@mutation("a node answers a round only after its open publications have ended")
def publications_not_awaited() -> Iterator[None]:
    with replaced(Publications, after_open=lambda _self, then: then()):
        yield


@mutation("a plain message waits for the held messages of its subscribers")
def plain_message_overtakes() -> Iterator[None]:
    with replaced(MessageOrder, _is_delayed=lambda _self, _topic: False):
        yield


@mutation("a publisher's reply waits until the subscribers' nodes have its message")
def messages_unconfirmed() -> Iterator[None]:
    with replaced(Confirmations, sent=lambda *_arguments: None):
        yield


@mutation("other nodes relay the notice of a message that a subscriber's node hasn't confirmed")
def notices_not_relayed() -> Iterator[None]:
    with replaced(Confirmations, relay=lambda _self, _notice: None):
        yield


@mutation("a node says that its transactions publish before they commit")
def publisher_unannounced() -> Iterator[None]:
    with replaced(Confirmations, expect=lambda _self, _origin: None):
        yield


@mutation("a message that comes after those of later commits disconnects their subscribers")
def late_commit_delivered() -> Iterator[None]:
    with replaced(EarlyCommits, after=lambda *_arguments: []):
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
