"""Mutations of change streams."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from redraft.replica import snapshot_conversion
from redraft.replica.state import change_streams
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.outbox import ChangeQueue, Outbox
from redraft.storage.snapshot.format import Item, OutboxState


@mutation("a stream skips the changes that it already has")
def changes_not_deduplicated() -> Iterator[None]:
    deliver = change_streams._deliver

    def deliver_all(ctx: Any, queue: ChangeQueue, *rest: Any) -> None:
        marks, queue.delivered = queue.delivered, {}
        try:
            deliver(ctx, queue, *rest)
        finally:
            queue.note_delivered(marks)

    with replaced(change_streams, _deliver=deliver_all):
        yield


def _handed_over(**fields: Any) -> Iterator[None]:
    inherit = ChangeQueue.inherit
    with replaced(ChangeQueue, inherit=lambda queue, other: inherit(queue, replace(other, **fields))):
        yield


@mutation("undelivered changes move with their slots")
def handover_without_changes() -> Iterator[None]:
    return _handed_over(pending=[])


@mutation("a stream's new group learns which changes the stream has")
def handover_without_marks() -> Iterator[None]:
    return _handed_over(delivered={})


@mutation("a group that gets slots follows their rules at once")
def handover_without_rules() -> Iterator[None]:
    inherit = Outbox.inherit
    with replaced(Outbox, inherit=lambda outbox, other: inherit(outbox, replace(other, version=0))):
        yield


@mutation("a snapshot has the group's outbox")
def snapshot_without_outbox() -> Iterator[None]:
    state = snapshot_conversion._state_without_keys

    def without_outbox(*args: Any) -> list[Item]:
        return [each for each in state(*args) if not isinstance(each, OutboxState)]

    with replaced(snapshot_conversion, _state_without_keys=without_outbox):
        yield


@mutation("a gap takes the place of the changes that an outbox drops")
def overflow_without_gap() -> Iterator[None]:
    with replaced(ChangeQueue, overflow=lambda queue, _unix_ms: queue._keep([])):
        yield


@mutation("CHANGES SYNC waits for prepared transactions, whose clients may have their replies")
def sync_ignores_prepared() -> Iterator[None]:
    progress = change_streams._progress
    with replaced(change_streams, _progress=lambda *args: replace(progress(*args), prepared=[])):
        yield
