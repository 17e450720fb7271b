"""Migrations of slots between groups: their part of the topology's state machine.

    BeginMigration     begins a migration; the groups' own logs carry it out (`replica.state.migration`)
    MigrationAccepted  the target's log has accepted the slots: the target owns them from this epoch on
    CancelMigration    asks for the migration to be cancelled; the target's log decides whether it is
    EndMigration       the source's log has released the slots, or unfrozen them after a refusal

Invariants: each slot is owned by one group and is in one migration at most.  The slots of a migration are
owned by the source until the target has accepted, and by the target from then on.

The topology only determines where requests are routed.  A group's own log decides whether it owns a slot
(`redraft.storage.keyspace.slot_ownership`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec
from msgspec import field
from msgspec.structs import replace

from redraft.base.apply_format import GROUPS_MAX_0_2
from redraft.topology.records import GroupRecord, MigrationRecord, find_group, with_groups
from redraft.topology.slots import SLOTS, SlotRanges, format_ranges, merge_ranges, slot_count, subtract_ranges


class BeginMigration(msgspec.Struct, frozen=True, tag="move_slots"):
    """Begin a migration of slots from one group to another, and reply with its id."""

    slots: SlotRanges
    source: int
    target: int


class CancelMigration(msgspec.Struct, frozen=True, tag="cancel_move"):
    """Cancel a migration unless the target has accepted the slots."""

    migration_id: int = field(name="move_id")


class MigrationAccepted(msgspec.Struct, frozen=True, tag="moved"):
    """Record that the target group has accepted a migration's slots, and now owns them."""

    migration_id: int = field(name="move_id")


class EndMigration(msgspec.Struct, frozen=True, tag="end_move"):
    """Forget a migration that the source group has finished."""

    migration_id: int = field(name="move_id")


MigrationCommand = BeginMigration | CancelMigration | MigrationAccepted | EndMigration


class MigrationChange(NamedTuple):
    """The groups and migrations after a command; `refused` is the reason if it changed nothing."""

    groups: tuple[GroupRecord, ...]
    migrations: tuple[MigrationRecord, ...]
    refused: str = ""


def apply_migration(
    groups: tuple[GroupRecord, ...],
    migrations: tuple[MigrationRecord, ...],
    command: MigrationCommand,
    next_id: int,
) -> MigrationChange:
    """Return the groups and migrations after a command; `next_id` is for the migration that it begins."""
    if isinstance(command, BeginMigration):
        why = _why_not(groups, migrations, command)
        if why:
            return MigrationChange(groups, migrations, why)
        begun = MigrationRecord(next_id, command.slots, command.source, command.target)
        return MigrationChange(groups, (*migrations, begun))
    migration = next((each for each in migrations if each.migration_id == command.migration_id), None)
    if isinstance(command, CancelMigration):
        if migration is None:
            why = f"There is no migration {command.migration_id}: it has ended, or never existed."
            return MigrationChange(groups, migrations, why)
        if migration.accepted:
            why = (
                f"Group {migration.target} already owns the slots of migration {migration.migration_id}: "
                "to undo it, move them back."
            )
            return MigrationChange(groups, migrations, why)
        cancelled = replace(migration, cancelled=True)
        return MigrationChange(_keep_group(groups, migration.source), _with_migration(migrations, cancelled))
    if migration is None:
        return MigrationChange(groups, migrations)  # The report is stale or a duplicate.
    if isinstance(command, EndMigration):
        return MigrationChange(groups, tuple(each for each in migrations if each is not migration))
    if migration.accepted:
        return MigrationChange(groups, migrations)
    accepted = replace(migration, accepted=True)
    return MigrationChange(_change_owner(groups, migration), _with_migration(migrations, accepted))


def _why_not(
    groups: Sequence[GroupRecord], migrations: Sequence[MigrationRecord], command: BeginMigration
) -> str:
    """Return why slots can't be moved now, "" if they can."""
    if not command.slots or any(not 0 <= low <= high < SLOTS for low, high in command.slots):
        return f"Slots are 0 to {SLOTS - 1}, written as in 0-99,200."
    if command.target == command.source:
        return f"Group {command.target} already owns these slots."
    source, target = find_group(groups, command.source), find_group(groups, command.target)
    if source is None or target is None:
        return no_such_group(groups, command.source if source is None else command.target)
    if target.dropping:
        return f"Group {command.target} is being dropped: it can't be given slots."
    wanted = command.slots
    if slot_count(wanted) != slot_count(merge_ranges(wanted)):
        return "A slot is named twice."
    foreign = subtract_ranges(wanted, source.slots)
    if foreign:
        return f"Group {command.source} does not own slots {format_ranges(foreign)}."
    for migration in migrations:
        free = subtract_ranges(wanted, migration.slots)
        if slot_count(free) != slot_count(wanted):
            return (
                f"Slots {format_ranges(subtract_ranges(wanted, free))} are being migrated from group "
                f"{migration.source} to group {migration.target} (migration {migration.migration_id}): "
                "wait until it has ended, or cancel it."
            )
    return ""


def no_such_group(groups: Sequence[GroupRecord], group_id: int) -> str:
    """Return the refusal of a command that names a group that does not exist."""
    if len(groups) > GROUPS_MAX_0_2:
        return f"There is no group {group_id}: redraft status lists the groups."
    known = ", ".join(str(group.group_id) for group in groups)
    return f"There is no group {group_id}: the groups are {known}."


def _keep_group(groups: tuple[GroupRecord, ...], group_id: int) -> tuple[GroupRecord, ...]:
    """Return the groups with `group_id` no longer being dropped, because its merge was cancelled."""
    group = find_group(groups, group_id)
    if group is None or not group.dropping:
        return groups
    return with_groups(groups, replace(group, dropping=False))


def _change_owner(groups: tuple[GroupRecord, ...], migration: MigrationRecord) -> tuple[GroupRecord, ...]:
    both = find_group(groups, migration.source), find_group(groups, migration.target)
    return with_groups(groups, *(_with_slots(group, migration) for group in both if group is not None))


def _with_slots(group: GroupRecord, migration: MigrationRecord) -> GroupRecord:
    if group.group_id == migration.source:
        assert not subtract_ranges(migration.slots, group.slots), "the source owns the slots of a migration"
        slots = subtract_ranges(group.slots, migration.slots)
    else:
        slots = merge_ranges((*group.slots, *migration.slots))
    return replace(group, slots=tuple(slots), initial=group.initial_slots)


def _with_migration(
    migrations: Iterable[MigrationRecord], changed: MigrationRecord
) -> tuple[MigrationRecord, ...]:
    return tuple(changed if each.migration_id == changed.migration_id else each for each in migrations)
