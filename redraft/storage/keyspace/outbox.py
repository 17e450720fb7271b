"""A group's outbox: the changes that wait for their streams.  Replicated state, changed by entries only.

Invariants of each rule's queue:

- A mark in `delivered` is a fact that stays true, so two groups' marks merge by taking the higher one.  The
  group that serves the stream has the highest marks, and the highest `last_id`.
- Of each group, `pending` has consecutive batches in order, and all earlier ones have been delivered.
- `pending` has every undelivered change of the slots that the group serves, in the order of their commits.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from redraft.base.apply_format import CHANGE_BATCH_OVERHEAD_BYTES
from redraft.base.rare_states import reached
from redraft.topology.change_rules import ChangeRule, RuleSet

Marks = dict[int, int]
"""Maps groups to indexes in their logs."""


class ChangeBatch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The changes that one log entry has made under one rule."""

    group: int
    index: int
    unix_ms: int
    changes: bytes = b""
    """A MessagePack list with the fields and values of each stream entry, or nothing."""
    gap: bytes = b""
    """The reason why changes up to this index are missing, if any are."""

    @property
    def size(self) -> int:
        return len(self.changes) + CHANGE_BATCH_OVERHEAD_BYTES


def marks_of(batches: Iterable[ChangeBatch]) -> Marks:
    """Return the index of each group's last batch."""
    return {batch.group: batch.index for batch in batches}


class ChangeQueue(msgspec.Struct):
    """One rule's part of an outbox."""

    rule: ChangeRule
    pending: list[ChangeBatch] = []
    size: int = 0
    """The total size of `pending`."""
    delivered: Marks = {}
    last_id: tuple[int, int] = (0, 0)
    """The ID of the last stream entry that the rule is known to have added."""
    flushed_id: tuple[int, int] = (0, 0)
    """The `last_id` at which a flush of the rule's keys deleted the stream too, which needs no gap."""
    trimmed_ms: int = 0
    """The Unix time at which this group last had the stream trimmed because it was out of memory."""
    overflow_ms: int = 0
    """The Unix time at which changes were last dropped for lack of room, or 0."""
    warnings: dict[bytes, int] | msgspec.UnsetType = msgspec.UNSET
    """Maps each consumer group that trimming has passed to the number of the stream entry that tells it.

    A number above that of `last_id` means that the entry is yet to be added.
    """

    def append(self, batch: ChangeBatch) -> None:
        self.pending.append(batch)
        self.size += batch.size

    def undelivered(self, batches: Iterable[ChangeBatch]) -> list[ChangeBatch]:
        return [batch for batch in batches if batch.index > self.delivered.get(batch.group, 0)]

    def note_delivered(self, marks: Mapping[int, int]) -> None:
        """Raise the marks, and drop the batches that they cover."""
        for group, index in marks.items():
            self.delivered[group] = max(index, self.delivered.get(group, 0))
        self._keep(self.undelivered(self.pending))

    def overflow(self, unix_ms: int) -> None:
        """Replace each group's batches by one gap."""
        reached("an outbox overflows")
        marks, first_ms, self.overflow_ms = marks_of(self.pending), self.pending[0].unix_ms, unix_ms
        self._keep([ChangeBatch(group, index, first_ms, gap=b"overflow") for group, index in marks.items()])

    def inherit(self, other: ChangeQueue) -> None:
        """Add what the previous owner of some slots knew, and had yet to deliver."""
        queued = marks_of(self.pending)
        if batches := [batch for batch in other.pending if batch.index > queued.get(batch.group, 0)]:
            reached("undelivered changes move with their slots")
            self.pending += batches
        self.last_id = max(self.last_id, other.last_id)
        self.flushed_id = max(self.flushed_id, other.flushed_id)
        self.overflow_ms = max(self.overflow_ms, other.overflow_ms)
        for name, number in (other.warnings or {}).items():
            known = self.warnings or {}
            self.warnings = known | {name: max(number, known.get(name, 0))}
        self.note_delivered(other.delivered)

    def _keep(self, batches: list[ChangeBatch]) -> None:
        self.pending, self.size = batches, sum(batch.size for batch in batches)


class Outbox(msgspec.Struct):
    """The rules that a group follows, with a queue for each."""

    group: int = 0
    version: int = 0
    """The version of the installed `RuleSet`, or 0 if the group has never had a rule."""
    queues: dict[int, ChangeQueue] = {}
    """The queues, by the IDs of their rules."""
    children: dict[int, Outbox] = {}
    """The first outbox of the new group of each split in progress, by migration ID."""

    @property
    def rule_set(self) -> RuleSet:
        return RuleSet(self.version, tuple(queue.rule for queue in self.queues.values()))

    @property
    def size(self) -> int:
        return sum(queue.size for queue in self.queues.values())

    def install(self, group: int, wanted: RuleSet) -> None:
        """Follow a set of rules, unless a newer one is installed."""
        if wanted.version > self.version:
            self.group, self.version, old = group, wanted.version, self.queues
            self.queues = {
                rule.id: replace(old[rule.id], rule=rule) if rule.id in old else ChangeQueue(rule)
                for rule in wanted.rules
            }

    def copy_for(self, group: int) -> Outbox:
        """Return what a group inherits together with some of this group's slots."""
        queues = {
            number: replace(queue, pending=queue.pending.copy(), delivered=queue.delivered.copy())
            for number, queue in self.queues.items()
        }
        return Outbox(group, self.version, queues)

    def inherit(self, other: Outbox) -> None:
        """Merge the result of another group's `copy_for` into this outbox."""
        self.install(other.group, other.rule_set)
        for number, queue in other.queues.items():
            if number in self.queues:
                self.queues[number].inherit(queue)

    def shrink(self, bytes_max: int, unix_ms: int, waited_ms: float = -inf) -> None:
        """Give up the longest of the queues that have waited for some time, until those fit."""
        due = [
            each
            for each in self.queues.values()
            if each.pending and unix_ms - each.pending[0].unix_ms >= waited_ms
        ]
        for queue in sorted(due, key=attrgetter("size"), reverse=True):
            if sum(each.size for each in due) > bytes_max:
                queue.overflow(unix_ms)
