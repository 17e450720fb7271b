"""Makes the topology and the groups agree on the owner of each slot, for `redraft recover`.

A migration is recorded in three logs: the topology's, the source's and the target's.  A survivor may have any
prefix of each, so a slot may be in a different group than the topology says, in two groups, or in none.

The group with the newest complete copy of a slot keeps it, and the others drop theirs.  A slot without a copy
is recreated empty in the group that the topology names.  Migrations that copy keys are ended.  In-place
splits continue, so their slots are left alone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from redraft.base.resp import encode_request
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.topology.group_changes import AdoptSplit, AssignSlots
from redraft.topology.records import Topology
from redraft.topology.slots import format_ranges, ranges_of, slots_in


class Holding(NamedTuple):
    """A group's slots and clock after the last entry of its log."""

    ownership: SlotOwnership
    clock_ms: int
    clock_base_ms: int


class SlotRepair(NamedTuple):
    """The commands that recovery must append to the logs so that every slot has exactly one owner."""

    command: AssignSlots
    requests: dict[int, list[bytes]]
    """Maps each group to the encoded commands to append to its log."""
    absent_groups: set[int]
    """The groups that have no surviving replica and that no pending split will create."""
    lost_slots: set[int]


def plan_repair(
    topology: Topology, holdings: Mapping[int, Holding], unborn: Collection[int], splits: Sequence[AdoptSplit]
) -> SlotRepair | None:
    """Work out how to give every slot exactly one owner, or return None if the logs already agree.

    `unborn` lists the groups that will be split off their parents at the next start.  `splits` lists the
    splits that will be added to the topology after this repair.
    """
    holdings = {group: each for group, each in holdings.items() if topology.group(group)}
    going_on = [
        each for each in topology.migrations if each.in_place or {each.source, each.target} & {*unborn}
    ]
    kept = {each.migration_id for each in going_on} | {each.migration_id for each in splits}
    left_alone = {slot for each in going_on for slot in slots_in(each.slots)}
    for group in topology.groups:
        if group.group_id in unborn and group.birth is not None:
            kept.add(group.birth.migration)
            left_alone.update(slots_in(group.slots))

    recorded = {slot: group.group_id for group in topology.groups for slot in slots_in(group.slots)}
    found = _newest_copies(holdings) | {slot: recorded[slot] for slot in left_alone}
    for split in splits:
        found |= dict.fromkeys(slots_in(split.slots), split.parent)
        left_alone.update(slots_in(split.slots))
    owned: defaultdict[int, set[int]] = defaultdict(set)
    for slot, owner in (recorded | found).items():
        owned[owner].add(slot)

    requests = {
        group: list(_requests(each.ownership, owned[group], left_alone, kept))
        for group, each in holdings.items()
    }
    ended = tuple(each.migration_id for each in topology.migrations if each.migration_id not in kept)
    next_id = max((_next_migration_id(each.ownership, kept) for each in holdings.values()), default=0)
    if found == recorded and not (ended or any(requests.values()) or next_id > topology.next_migration_id):
        return None
    slots = {group.group_id: tuple(ranges_of(sorted(owned[group.group_id]))) for group in topology.groups}
    absent = slots.keys() - {*holdings, *unborn, *(each.target for each in going_on)}
    return SlotRepair(AssignSlots(slots, ended, next_id), requests, absent, recorded.keys() - found.keys())


def _newest_copies(holdings: Mapping[int, Holding]) -> dict[int, int]:
    """Map each slot that has a surviving copy to the group that served it most recently."""
    found: dict[int, int] = {}
    for group in sorted(holdings, key=lambda group: holdings[group].clock_ms - holdings[group].clock_base_ms):
        ownership = holdings[group].ownership
        slots = set(ownership.owned)
        # Clocks alone can't decide, because a source's clock keeps running after the handover.
        for number, migration in ownership.outgoing.items():
            target = (
                holdings[migration.target].ownership if migration.target in holdings else SlotOwnership(())
            )
            if migration.split or number in target.decided or target.is_closed(number):
                slots -= set(migration.slots).intersection(target.owned)
        found |= dict.fromkeys(slots, group)
    return found


def _requests(
    ownership: SlotOwnership, wanted: set[int], left_alone: set[int], kept: set[int]
) -> Iterator[bytes]:
    """Yield the commands that end a group's migrations and leave it with the wanted slots."""
    for step, migrations in ((b"UNFREEZE", ownership.outgoing), (b"REFUSE", ownership.incoming)):
        for number in sorted(migrations.keys() - kept):
            yield encode_request([b"REDRAFT", b"MOVE", step, b"%d" % number])
    owned = set(ownership.owned)
    for step, slots in ((b"DROP", owned - wanted), (b"TAKE", wanted - owned)):
        if ranges := ranges_of(sorted(slots - left_alone)):
            yield encode_request([b"REDRAFT", b"MOVE", step, b"0", format_ranges(ranges).encode()])


def _next_migration_id(ownership: SlotOwnership, kept: set[int]) -> int:
    """Return a migration id above all that a group has seen, since the group would reject a reused id."""
    seen = {*ownership.outgoing, *ownership.incoming, *ownership.decided, *ownership.closed} - kept
    return max([ownership.closed_below, *(number + 1 for number in seen)])
