"""Creating, splitting, merging and dropping groups: their part of the topology's state machine.

    CreateGroup  adds a group without slots
    SplitGroup   adds a group and begins a migration of slots to it; in place, if all nodes know how
    SplitDecided the parent's log has begun a split in place, or has declined it: then the slots are copied
    AdoptSplit   records a split in place that only the parent's log knows of (`redraft recover`)
    AssignSlots  records the slots that the groups' own logs give them (`redraft recover`)
    MergeGroups  begins a migration of all slots to another group, and marks the source as dropping
    DropGroup    marks a group without slots as dropping
    ForgetGroup  removes a dropping group that has no slots and no migration

The log of a new group begins with its initial voters as the configuration.  Each of them creates its replica
when it learns of the group (`redraft.node.hosting.hosted_replicas`); nothing is sent for that.  The state of
the group begins without slots, and slots come by migrations only, so a replica that was created too late or
needlessly serves nothing.  A group that is split off in place has a `birth` instead: its initial voters are
the parent's, and each makes the first state from its replica of the parent (docs/internals/splits.md).

Invariants: group ids are never reused; a dropping group is given no slots; a group that is forgotten has no
slots and no migration.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from redraft.base.apply_format import GROUP_ID_MAX, GROUPS_MAX_0_2
from redraft.topology.records import (
    GROUP_ID,
    Birth,
    GroupRecord,
    MigrationRecord,
    find_group,
    position_of,
    with_groups,
)
from redraft.topology.slot_migrations import BeginMigration, MigrationAccepted, apply_migration, no_such_group
from redraft.topology.slots import SlotRanges, ranges_of, slots_in


class CreateGroup(msgspec.Struct, frozen=True, tag="create_group"):
    """Create a group without slots, and reply with its id.  Empty `voters` are chosen automatically."""

    voters: tuple[int, ...] = ()


class SplitGroup(msgspec.Struct, frozen=True, tag="split_group"):
    """Move `slots` of a group, by default its upper half, to a new group, and reply with the new id."""

    group_id: int
    slots: SlotRanges = ()
    voters: tuple[int, ...] = ()


class SplitDecided(msgspec.Struct, frozen=True, tag="split_decided"):
    """Record whether the parent group splits in place or by copying."""

    migration_id: int
    in_place: bool


class AdoptSplit(msgspec.Struct, frozen=True, tag="adopt_split"):
    """Record a split that only its parent's log knows, with the same ids."""

    migration_id: int
    slots: SlotRanges
    parent: int
    child: int


class AssignSlots(msgspec.Struct, frozen=True, tag="assign_slots"):
    """Set the slots of all groups, and forget the `ended` migrations."""

    slots: dict[int, SlotRanges]
    ended: tuple[int, ...]
    next_migration_id: int


class MergeGroups(msgspec.Struct, frozen=True, tag="merge_groups"):
    """Move all slots of a group to another, and then drop it.  The reply is the migration's id."""

    source: int
    target: int


class DropGroup(msgspec.Struct, frozen=True, tag="drop_group"):
    """Drop a group that has no slots."""

    group_id: int


class ForgetGroup(msgspec.Struct, frozen=True, tag="forget_group"):
    """Remove the record of a dropped group, once no request to it can still be in flight."""

    group_id: int


GroupCommand = (
    CreateGroup | SplitGroup | SplitDecided | AdoptSplit | AssignSlots | MergeGroups | DropGroup | ForgetGroup
)


class Groups(NamedTuple):
    """All groups, the migrations between them, the next free ids, and how many groups there may be."""

    groups: tuple[GroupRecord, ...]
    migrations: tuple[MigrationRecord, ...]
    next_id: int
    next_migration_id: int = 0
    groups_max: int = GROUPS_MAX_0_2


def apply_groups(
    known: Groups, command: GroupCommand, voters: tuple[int, ...], index: int, *, in_place: bool = False
) -> tuple[Groups, int] | str:
    """Return the groups after a command and the answer to it, or the reason why it is refused.

    `index` is the index of the command's entry, `voters` the placement of a group that it creates; `in_place`
    says whether a split avoids copying.
    """
    match command:
        case CreateGroup():
            return _create(known, voters, index)
        case SplitGroup():
            split = _split(known, command, voters, index)
            return split if isinstance(split, str) or not in_place else (_in_place(split[0], index), split[1])
        case SplitDecided():
            return _decide(known, command), index
        case AdoptSplit():
            return _adopt(known, command, index)
        case AssignSlots():
            return _assign(known, command), index
        case MergeGroups():
            return _merge(known, command, index)
        case DropGroup():
            return _drop(known, command.group_id, index)
        case ForgetGroup():
            return _forget(known, command.group_id, index)


def can_forget_group(group: GroupRecord, migrations: Sequence[MigrationRecord]) -> bool:
    """Return whether a dropping group has no slots or migrations left, ignoring requests in flight."""
    return group.dropping and not group.slots and not _migrations_of(group.group_id, migrations)


def replace_lost_groups(known: Groups, lost: Sequence[int]) -> Groups:
    """Replace groups whose data is lost by new, empty ones that own the same slots.

    Their migrations are cancelled, and refer to the new groups from now on.
    """
    groups, next_id, replacements = [], known.next_id, dict[int, int]()
    for group in known.groups:
        if group.group_id in lost:
            replacements[group.group_id] = next_id
            groups.append(GroupRecord(next_id, group.slots, group.voters, initial=group.slots))
            next_id += 1
        else:
            groups.append(group)
    migrations = tuple(
        replace(
            each,
            source=replacements.get(each.source, each.source),
            target=replacements.get(each.target, each.target),
            cancelled=each.cancelled or not replacements.keys().isdisjoint((each.source, each.target)),
            stored_in_place=msgspec.UNSET if {each.source, each.target} & {*lost} else each.stored_in_place,
        )
        for each in known.migrations
    )
    return Groups(tuple(groups), migrations, next_id)


def _create(known: Groups, voters: tuple[int, ...], index: int) -> tuple[Groups, int] | str:
    if len(known.groups) >= known.groups_max:
        return f"The cluster has {known.groups_max} groups, which is the maximum: merge some first."
    number = known.next_id
    if number > GROUP_ID_MAX:
        return (
            f"All {GROUP_ID_MAX} group ids have been used, and ids are never reused: "
            "no group can be created in this cluster any more."
        )
    created = GroupRecord(number, (), voters, index, index, initial=(), initial_voters=voters)
    return known._replace(groups=(*known.groups, created), next_id=number + 1), number


def _split(
    known: Groups, command: SplitGroup, voters: tuple[int, ...], index: int
) -> tuple[Groups, int] | str:
    source = find_group(known.groups, command.group_id)
    if source is None:
        return no_such_group(known.groups, command.group_id)
    slots = command.slots or _upper_half(source.slots)
    if not slots or slots_in(slots) >= slots_in(source.slots):
        return f"Group {source.group_id} would have no slots left: a split must leave it at least one."
    created = _create(known, voters, index)
    if isinstance(created, str):
        return created
    grown, number = created
    begun = _begin_migration(grown, BeginMigration(slots, source.group_id, number), index)
    return begun if isinstance(begun, str) else (begun[0], number)


def _in_place(known: Groups, index: int) -> Groups:
    """Turn the split that was just begun into a split in place, which starts on the parent's nodes."""
    child, migration = known.groups[-1], known.migrations[-1]
    parent = find_group(known.groups, migration.source)
    assert parent is not None
    born = replace(
        child,
        initial_voters=parent.voters,
        settled=index if set(child.voters) == set(parent.voters) else index - 1,
        stored_birth=Birth(parent.group_id, migration.migration_id),
    )
    migrations = (*known.migrations[:-1], replace(migration, stored_in_place=True))
    return _with_group(known, born)._replace(migrations=migrations)


def _adopt(known: Groups, command: AdoptSplit, index: int) -> tuple[Groups, int] | str:
    parent = find_group(known.groups, command.parent)
    if parent is None or command.child < known.next_id:
        return known, index
    created = _create(known._replace(next_id=command.child), parent.voters, index)
    if isinstance(created, str):
        return created
    grown, begin = created[0], BeginMigration(command.slots, command.parent, command.child)
    groups, migrations, refused = apply_migration(grown.groups, grown.migrations, begin, command.migration_id)
    next_migration_id = max(known.next_migration_id, command.migration_id + 1)
    return refused or (_in_place(Groups(groups, migrations, grown.next_id, next_migration_id), index), index)


def _assign(known: Groups, command: AssignSlots) -> Groups:
    groups = tuple(
        replace(group, slots=slots, initial=group.initial_slots, dropping=group.dropping and not slots)
        for group in known.groups
        for slots in [command.slots[group.group_id]]
    )
    migrations = tuple(each for each in known.migrations if each.migration_id not in command.ended)
    return Groups(groups, migrations, known.next_id, max(known.next_migration_id, command.next_migration_id))


def _decide(known: Groups, command: SplitDecided) -> Groups:
    migration = next((each for each in known.migrations if each.migration_id == command.migration_id), None)
    if migration is None or not migration.in_place or migration.accepted:
        return known  # The report is stale or a duplicate.
    if command.in_place:
        accepted = MigrationAccepted(migration.migration_id)
        groups, migrations, _ = apply_migration(known.groups, known.migrations, accepted, 0)
        return known._replace(groups=groups, migrations=migrations)
    child = find_group(known.groups, migration.target)
    assert child is not None
    empty = replace(child, initial_voters=child.voters, settled=child.placed, stored_birth=msgspec.UNSET)
    copied = replace(migration, stored_in_place=msgspec.UNSET)
    migrations = tuple(copied if each is migration else each for each in known.migrations)
    return _with_group(known, empty)._replace(migrations=migrations)


def _upper_half(ranges: SlotRanges) -> SlotRanges:
    slots = sorted(slots_in(ranges))
    return tuple(ranges_of(slots[(len(slots) + 1) // 2 :]))


def _merge(known: Groups, command: MergeGroups, index: int) -> tuple[Groups, int] | str:
    source = find_group(known.groups, command.source)
    if source is None:
        return no_such_group(known.groups, command.source)
    if source.dropping:
        return f"Group {source.group_id} is already being dropped."
    if not source.slots:
        return f"Group {source.group_id} has no slots to merge into another group: drop it instead."
    migrations = _migrations_of(source.group_id, known.migrations)
    if migrations:
        return _in_migration(source.group_id, migrations[0])
    begun = _begin_migration(known, BeginMigration(source.slots, source.group_id, command.target), index)
    if isinstance(begun, str):
        return begun
    after, number = begun
    return _with_group(after, replace(source, dropping=True)), number


def _drop(known: Groups, group_id: int, index: int) -> tuple[Groups, int] | str:
    group = find_group(known.groups, group_id)
    if group is None:
        return no_such_group(known.groups, group_id)
    if group.dropping:
        return known, index
    if len(known.groups) == 1:
        return f"Group {group_id} is the last one: a cluster needs at least one group."
    if group.slots:
        return (
            f"Group {group_id} owns slots: move them to another group first "
            f"(redraft group merge {group_id} --into GROUP does both)."
        )
    migrations = _migrations_of(group_id, known.migrations)
    if migrations:
        return _in_migration(group_id, migrations[0])
    return _with_group(known, replace(group, dropping=True)), index


def _forget(known: Groups, group_id: int, index: int) -> tuple[Groups, int] | str:
    group = find_group(known.groups, group_id)
    if group is None or not can_forget_group(group, known.migrations):
        return known, index  # The command is stale or a duplicate.
    at = position_of(known.groups, GROUP_ID, group_id)
    return known._replace(groups=known.groups[:at] + known.groups[at + 1 :]), index


def _begin_migration(known: Groups, command: BeginMigration, index: int) -> tuple[Groups, int] | str:
    number = max(index, known.next_migration_id)
    groups, migrations, refused = apply_migration(known.groups, known.migrations, command, number)
    return refused or (Groups(groups, migrations, known.next_id, number + 1), number)


def _with_group(known: Groups, changed: GroupRecord) -> Groups:
    return known._replace(groups=with_groups(known.groups, changed))


def _migrations_of(group_id: int, migrations: Sequence[MigrationRecord]) -> list[MigrationRecord]:
    return [each for each in migrations if group_id in (each.source, each.target)]


def _in_migration(group_id: int, migration: MigrationRecord) -> str:
    return (
        f"Slots are being migrated from group {migration.source} to group {migration.target} "
        f"(migration {migration.migration_id}): wait until that has ended, or cancel it, before group "
        f"{group_id} is dropped."
    )
