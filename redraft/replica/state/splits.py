"""The entries of a split in place, in the log of the group that is split (docs/internals/splits.md).

    BEGIN    freezes the slots for good, and fixes the first state of the new group
    END      deletes the slots; proposed once the new group has committed an entry
    DECLINE  makes sure that no BEGIN takes effect: the slots go by a migration

Always true: of BEGIN and DECLINE the first one counts; between BEGIN and END nothing changes the frozen
slots, so any state in between gives the same new group (`redraft.replica.division`).  An entry that does not
fit the state changes nothing.
"""

from __future__ import annotations

from enum import IntEnum

import msgspec

from redraft.storage.keyspace.group_votes import CLAIM_MS
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import OutgoingMigration, SlotOwnership, SplitPoint
from redraft.topology.slots import SlotRanges, slots_in


class Action(IntEnum):
    """What an entry does; the numbers are stored in the log."""

    BEGIN = 1
    END = 2
    DECLINE = 3


class SplitStep(msgspec.Struct, array_like=True, frozen=True):
    """The data of an entry, after the header of its payload."""

    action: Action
    migration: int
    child: int
    slots: SlotRanges
    counts: tuple[int, ...] = ()
    """With END, for replicas that do not know them: the keys, those with a deadline, and their bytes."""


def apply_step(keyspace: Keyspace, step: SplitStep, point: SplitPoint) -> None:
    """Apply an entry; `point` describes it."""
    ownership = keyspace.ownership or SlotOwnership(keyspace.slots)
    known = ownership.outgoing.get(step.migration)
    if step.action is Action.END:
        if known is not None and known.split is not None:
            keyspace.drop_slots(known.slots, step.counts)
            del ownership.outgoing[step.migration]
            ownership.close(step.migration)
            ownership.owned = sorted(set(ownership.owned).difference(known.slots))
            keyspace.set_ownership(ownership)
        return
    slots = sorted(slots_in(step.slots))
    free = set(ownership.owned).difference(*(each.slots for each in ownership.outgoing.values()))
    if known is not None or ownership.is_closed(step.migration) or not free.issuperset(slots):
        return
    outgoing = OutgoingMigration(slots, step.child, 0, point.index)
    if step.action is Action.BEGIN:
        if keyspace.transactions.concern(slots):
            keyspace.transactions.keep_free(slots, point.clock_ms + CLAIM_MS)
            return
        outgoing.frozen, outgoing.split = True, point
    ownership.outgoing[step.migration] = outgoing
    keyspace.set_ownership(ownership)


def outgoing_of(keyspace: Keyspace, migration: int) -> OutgoingMigration | None:
    """Return what a group knows of a split between its first entry and its last."""
    return keyspace.ownership.outgoing.get(migration) if keyspace.ownership is not None else None


def is_over(keyspace: Keyspace, migration: int) -> bool:
    """Whether a group has applied the last entry of a split."""
    return keyspace.ownership is not None and keyspace.ownership.is_closed(migration)
