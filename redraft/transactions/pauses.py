"""Briefly locks all keys, for reads of all groups that keep meeting writes.

A pause lasts only until the reads have begun, because each group then keeps their instant by itself.  It may
end too soon, so the reads must still check that nothing has changed since the log indexes that they are
given.  The lock is a lease, which ends if the node dies.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from msgspec import Struct, field

from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Round, send_all
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica.state.stored_reads import INDEX_REQUEST, ConflictError, decode_answer
from redraft.storage.keyspace.group_votes import Branch
from redraft.topology.slots import encode_ranges
from redraft.transactions.batching.batches import Done
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.commit.protocol import Commit, Replies
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.reads.single_reads import checked
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.split_commands import for_slots
from redraft.transactions.requests.transaction import Retries

PAUSE_MS: Final = 5.0
"""How long a read's first pause lasts once the groups have the request.  It is checked only at ticks."""
PAUSE_MS_MAX: Final = 500.0

Slots = Mapping[int, Sequence[tuple[int, int]]]


def served_slots(node: NodeApi) -> Slots:
    """Return the slot ranges of each group that has any."""
    return {group.group_id: group.slots for group in node.groups if group.slots}


def ask_indexes(node: NodeApi, groups: Sequence[int]) -> tuple[dict[int, int], list[int]]:
    """Return each group's log index, and their times.  Raises AbortError, or ConflictError if one is gone."""
    answers = send_all(node.submit, dict.fromkeys(groups, INDEX_REQUEST)).result()
    replies = checked(answers)
    if not all(each.is_bulk for each in answers.values()):
        raise ConflictError
    told = list(map(decode_answer, replies.values()))
    indexes = {group: each.index for group, each in zip(replies, told, strict=True)}
    return indexes, [each.clock_ms - each.clock_base_ms for each in told]


def lock_all(commit: Commit, slots: Slots, readers: Sequence[Mapping[int, Branch]]) -> list[Replies]:
    """Lock all keys, and return the replies to each reader's branches.

    No key expires while it is locked, so each group first executes RANDOMKEY, which removes those that have
    expired by the time of the last lock.
    """
    parts = {
        group: [Branch([], [], [for_slots(own, [b"RANDOMKEY"])], whole_slots=True, ranges=encode_ranges(own))]
        for group, own in slots.items()
    }
    for branches in readers:
        for group, branch in branches.items():
            parts[group].append(branch)
    locked = commit.lock_at_one_time(parts, only_expires=not readers)
    replies = {group: iter(own[1:]) for group, own in locked.items()}
    return [
        {group: list(islice(replies[group], len(branch.requests))) for group, branch in branches.items()}
        for branches in readers
    ]


class _Reader(Struct):
    needs_ms: float
    begun: Event[dict[int, int]] = field(default_factory=Event)
    """Gets each group's log index, or none if the keys could not be locked."""
    answers: Round | None = None


class Pauses:
    """Pauses all other commands for a node's reads.  Concurrent reads share one pause."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._node, self._steps = coordinator.node, coordinator.steps
        self._batches = coordinator.new_batches(self._pause)

    def send(self, send: Callable[[dict[int, int]], Round], needs_ms: float, until_ms: float) -> Round | None:
        """Call `send` with each group's log index while all keys are locked.

        Return its result, or None if the keys stay locked by others, or no pause begins by `until_ms`.  The
        pause ends when the groups have answered, or about `needs_ms` after they received the request.
        """
        reader = _Reader(min(needs_ms, PAUSE_MS_MAX))
        self._batches.add(None, [reader])
        if wait(reader.begun, until_ms - self._node.now_ms()) and reader.begun.value:
            reader.answers = send(reader.begun.value)
        return reader.answers

    def _pause(self, readers: list[_Reader], done: Done) -> None:
        node, slots, indexes = self._node, served_slots(self._node), {}
        commit = Commit(self._steps, Retries(node))
        asked_ms, commit.until_ms = node.now_ms(), node.request_clock_ms() + LOCK_WAIT_MS_MAX
        with suppress(AbortError, ConflictError):
            lock_all(commit, slots, ())
            asked_ms = node.now_ms()
            indexes = ask_indexes(node, list(slots))[0]
        arrival_ms = node.now_ms() + (node.now_ms() - asked_ms)
        for reader in readers:
            reader.begun.set(indexes)
        for reader in readers:
            if reader.answers is not None and (left_ms := arrival_ms + reader.needs_ms - node.now_ms()) > 0:
                wait(reader.answers, left_ms)
        commit.release()
        done(len(readers))
