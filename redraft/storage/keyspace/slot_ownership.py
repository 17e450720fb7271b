"""The slots that a group owns and its part in slot migrations.  Replicated state, changed by entries only.

    owned     the slots whose keys belong to this group
    outgoing  migrations of owned slots to other groups; `frozen`: no reads or writes any more
    incoming  migrations of other groups' slots to this one; their keys are stored here, but not visible yet
    decided   this group's decisions, as a target, to accept or refuse a migration; the first one counts
    closed    migrations that are over for this group, so that a late request cannot start them again

A group that has never taken part in a migration has none of this (`Keyspace.ownership` is None): it serves
the slots that it was created with.  Invariants: a slot is in at most one outgoing or incoming migration.
Outgoing slots are owned, incoming ones are not.  No migration is in more than one of outgoing, incoming,
decided and closed.

`redraft.replica.state.migration.migration_commands` has the rules of a migration,
`redraft.replica.state.migration.imported_keys` handles the keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

import msgspec
from msgspec.structs import astuple

from redraft.accel.by_slot import SlotSet
from redraft.topology.slots import ranges_of, slots_in

Ranges = list[tuple[int, int]]


class SplitPoint(msgspec.Struct, frozen=True, array_like=True):
    """The log entry that begins a split in place, and the state that the new group inherits at that entry."""

    index: int
    term: int
    clock_ms: int
    clock_offset_ms: int
    semantics: int
    collections_made: int


class OutgoingMigration(msgspec.Struct):
    """A migration of this group's slots to another group."""

    slots: list[int]
    target: int
    attempt: int
    """The current attempt to copy the slots.  Each new leader starts another attempt."""
    index: int
    """The index of the log entry that started the migration."""
    frozen: bool = False
    split: SplitPoint | None = None
    """The starting point if this is a split in place (`replica.state.splits`), whose slots never unfreeze."""
    clock_steps_ms: int = 0
    """The steps in the clock's offset at that point."""


class IncomingMigration(msgspec.Struct):
    """A migration of slots to this group."""

    slots: list[int]
    attempt: int
    index: int
    number: int = 0
    """The sequence number of the last import that was applied in the current attempt."""
    counts: dict[int, list[int]] = {}
    """Maps each slot that has received keys to [number of expiring keys, total bytes]."""
    progress: bytes = b""
    """The position of the copy after the last import, from which the source's next leader resumes."""


class ImportDecision(msgspec.Struct, frozen=True, array_like=True):
    """The target group's decision about a migration, with the totals of the imported keys if accepted."""

    accepted: bool
    keys: int = 0
    expiring: int = 0
    bytes: int = 0


class _StoredIncoming(msgspec.Struct, array_like=True, frozen=True):
    migration: int
    slots: Ranges
    attempt: int
    index: int
    number: int
    counts: list[tuple[int, int, int]]
    progress: bytes = b""


class _Stored(msgspec.Struct, array_like=True, frozen=True):
    """The slot ownership in snapshots and digests, sorted so that equal states have equal bytes."""

    owned: Ranges
    outgoing: list[tuple[int, Ranges, int, int, int, bool]]
    incoming: list[_StoredIncoming]
    decided: list[tuple[int, ImportDecision]]
    closed: list[int]
    closed_below: int
    clock_ms: int
    splits: list[tuple[int, SplitPoint]] = []
    clock_steps: list[tuple[int, int]] = []


def _trimmed(stored: _Stored | _StoredIncoming) -> Any:
    """Return a struct's fields, without the empty optional ones that older releases lack."""
    fields = astuple(stored)
    required = len(fields) - len(stored.__struct_defaults__)
    while len(fields) > required and not fields[-1]:
        fields = fields[:-1]
    return fields


class SlotOwnership:
    """The slots and migrations of one group."""

    __slots__ = ("clock_ms", "closed", "closed_below", "decided", "incoming", "outgoing", "owned")

    def __init__(self, owned: Iterable[int]) -> None:
        self.owned = sorted(owned)
        self.outgoing: dict[int, OutgoingMigration] = {}
        self.incoming: dict[int, IncomingMigration] = {}
        self.decided: dict[int, ImportDecision] = {}
        self.closed: set[int] = set()
        self.closed_below = 0
        """The id below which all migrations are over."""
        self.clock_ms = 0
        """A lower bound on the clock of later entries, since imported keys were already read at that time."""

    @property
    def frozen(self) -> frozenset[int]:
        """The owned slots that are not served, because a migration has frozen them."""
        return frozenset().union(
            *[migration.slots for migration in self.outgoing.values() if migration.frozen]
        )

    @property
    def importing(self) -> frozenset[int]:
        """The slots that are not owned but may have imported keys."""
        return frozenset().union(*[migration.slots for migration in self.incoming.values()])

    @property
    def unserved(self) -> SlotSet:
        """The slots that the group does not own, or has frozen for a migration."""
        unserved = SlotSet(self.owned).complement()
        unserved.update(self.frozen)
        return unserved

    def is_closed(self, migration: int) -> bool:
        return migration in self.closed or migration < self.closed_below

    def close(self, migration: int) -> None:
        """Mark a migration as over, so that a late request cannot restart it."""
        if migration >= self.closed_below:
            self.closed.add(migration)

    def close_below(self, migration: int) -> None:
        """Mark all migrations below an id as over.

        The topology decides this: a group cannot, because it may not have heard of a migration yet.
        """
        self.closed_below = max(self.closed_below, migration)
        self.closed = {each for each in self.closed if each >= self.closed_below}

    def encode(self) -> bytes:
        """Serialize the slot ownership for snapshots and digests."""
        outgoing = sorted(self.outgoing.items())
        incoming = [
            _StoredIncoming(
                migration,
                ranges_of(of.slots),
                of.attempt,
                of.index,
                of.number,
                [(slot, expiring, size) for slot, (expiring, size) in sorted(of.counts.items())],
                of.progress,
            )
            for migration, of in sorted(self.incoming.items())
        ]
        stored = _Stored(
            ranges_of(self.owned),
            [
                (each, ranges_of(of.slots), of.target, of.attempt, of.index, of.frozen)
                for each, of in outgoing
            ],
            list(map(_trimmed, incoming)),
            sorted(self.decided.items(), key=lambda item: item[0]),
            sorted(self.closed),
            self.closed_below,
            self.clock_ms,
            [(each, of.split) for each, of in outgoing if of.split is not None],
            [(each, of.clock_steps_ms) for each, of in outgoing if of.clock_steps_ms],
        )
        return msgspec.msgpack.encode(_trimmed(stored))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Deserialize the slot ownership, or raise msgspec.MsgspecError."""
        stored = msgspec.msgpack.decode(data, type=_Stored)
        ownership = cls(sorted(slots_in(stored.owned)))
        for migration, slots, target, attempt, index, frozen in stored.outgoing:
            ownership.outgoing[migration] = OutgoingMigration(
                sorted(slots_in(slots)), target, attempt, index, frozen
            )
        for each in stored.incoming:
            by_slot = {slot: [expiring, size] for slot, expiring, size in each.counts}
            ownership.incoming[each.migration] = IncomingMigration(
                sorted(slots_in(each.slots)), each.attempt, each.index, each.number, by_slot, each.progress
            )
        for migration, split in stored.splits:
            ownership.outgoing[migration].split = split
        for migration, steps_ms in stored.clock_steps:
            ownership.outgoing[migration].clock_steps_ms = steps_ms
        ownership.decided = dict(stored.decided)
        ownership.closed = set(stored.closed)
        ownership.closed_below = stored.closed_below
        ownership.clock_ms = stored.clock_ms
        return ownership
