"""Applies the log entries that split a group without copying its keys (docs/internals/splits.md).

    BEGIN    freezes the slots permanently, and fixes the initial state of the new group
    END      deletes the slots; proposed once the new group has committed an entry
    DECLINE  prevents any later BEGIN from taking effect, so that a migration can move the slots instead

Whichever of BEGIN and DECLINE takes effect first wins.  Nothing changes the frozen slots between BEGIN and
END, so any state in between yields the same new group (`redraft.replica.division`).  An entry that is invalid
in the current state changes nothing.
"""

from __future__ import annotations

from enum import IntEnum

import msgspec

from redraft.base.rare_states import reached
from redraft.commands.gates import ALL_VOTES_STICK
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import OutgoingMigration, SlotOwnership, SplitPoint
from redraft.topology.slots import SlotRanges, slots_in


class Action(IntEnum):
    """The kind of a split's log entry.  The numeric values are stored in the log."""

    BEGIN = 1
    END = 2
    DECLINE = 3


class SplitStep(msgspec.Struct, array_like=True, frozen=True):
    """The contents of a SPLIT entry, which follow the payload header."""

    action: Action
    migration: int
    child: int
    slots: SlotRanges
    counts: tuple[int, ...] = ()
    """The (keys, expiring keys, bytes) that END deletes, for replicas that don't know their slot sizes."""


def apply_step(keyspace: Keyspace, step: SplitStep, point: SplitPoint) -> None:
    """Apply one step of a split.  `point` gives the entry's log position and the group's clock there."""
    ownership = keyspace.ownership or SlotOwnership(keyspace.slots)
    known = ownership.outgoing.get(step.migration)
    if step.action is Action.END:
        if known is not None and known.split is not None:
            slot_deletion.drop_slots(keyspace, known.slots, step.counts)
            del ownership.outgoing[step.migration]
            keyspace.outbox.children.pop(step.migration, None)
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
            reached("a transaction holds up a split")
            keyspace.transactions.drain(
                slots, point.clock_ms, only_mixed_stick=point.semantics < ALL_VOTES_STICK
            )
            return
        outgoing.frozen, outgoing.split = True, point
        outgoing.clock_steps_ms = keyspace.clock_steps_ms
        if keyspace.outbox.version:
            keyspace.outbox.children[step.migration] = keyspace.outbox.copy_for(step.child)
    ownership.outgoing[step.migration] = outgoing
    keyspace.set_ownership(ownership)


def outgoing_of(keyspace: Keyspace, migration: int) -> OutgoingMigration | None:
    """Return the state of an outgoing migration or split, or None if it is not in progress."""
    return keyspace.ownership.outgoing.get(migration) if keyspace.ownership is not None else None


def is_over(keyspace: Keyspace, migration: int) -> bool:
    """Return whether a group has applied the final entry of a migration or split."""
    return keyspace.ownership is not None and keyspace.ownership.is_closed(migration)
