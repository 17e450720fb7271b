"""Lets an operator address a cluster with gathered slots as if its first groups had equal ranges.

Clusters began with equal ranges until release 0.3, and scripts rely on that: they split group 2, or move a
range that has another group's only slot in its middle.  Such a command is preceded by migrations that give
the groups these *founding ranges*.  Slots that an operator has moved out of the home group stay where they
are, unless a group that is to be split can get no others.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from redraft.topology.records import GroupRecord, Topology
from redraft.topology.slot_migrations import BeginMigration, EndMigration, MigrationAccepted
from redraft.topology.slots import SLOTS, SlotRanges, contiguous_ranges, ranges_of, slot_count, slots_in
from redraft.topology.state import Refused, apply


def after_migrations(topology: Topology) -> Topology:
    """Return the topology as it will be when its migrations have ended."""
    for each in topology.migrations:
        if not each.cancelled:
            topology, _ = apply(topology, MigrationAccepted(each.migration_id), topology.epoch + 1)
        topology, _ = apply(topology, EndMigration(each.migration_id), topology.epoch + 1)
    return topology


def with_founding_ranges(
    topology: Topology, founded: int, named: SlotRanges, to_split: int
) -> tuple[Topology, list[BeginMigration]]:
    """Return the topology with its gathered slots spread, and the migrations, if any, that lead there.

    `founded` is the number of groups at bootstrap.  The operator's command is about the slots `named`, or
    halves the group `to_split`.  The migrations must run one after another.
    """
    done: list[BeginMigration] = []

    def migrate(slots: Iterable[int], source: GroupRecord, target: GroupRecord) -> None:
        nonlocal topology
        migration = BeginMigration(tuple(ranges_of(slots)), source.group_id, target.group_id)
        topology, number = apply(topology, migration, topology.epoch + 1)
        if not isinstance(number, Refused):
            done.append(migration)
            topology = after_migrations(topology)

    home, wanted = topology.group(topology.gathering.home), slots_in(named)
    if home is None:
        return topology, done
    later = [each for each in topology.groups if is_placeholder(topology, each.group_id, founded)]
    sources = [home, *(each for each in later if each.slots[0][0] in wanted)]
    for source in sources if home.group_id <= founded else ():
        owned = slots_in(source.slots)
        for target, slots in _ranges(topology, founded):
            migrate(owned.intersection(slots), source, target)
    for group in topology.groups:
        if slot_count(group.slots) == 1 and (group.group_id <= founded or group.group_id == to_split):
            largest = max(topology.groups, key=lambda each: slot_count(each.slots))
            migrate(sorted(slots_in(largest.slots))[(slot_count(largest.slots) + 1) // 2 :], largest, group)
    return topology, done


def is_placeholder(topology: Topology, group_id: int, founded: int) -> bool:
    """Return whether a group has only one of the last slots, as those that are added for new nodes do."""
    group = topology.group(group_id)
    if group is None or group_id <= founded or slot_count(group.slots) != 1:
        return False
    return group.slots[0][0] >= SLOTS - len(topology.groups)


def _ranges(topology: Topology, founded: int) -> Iterator[tuple[GroupRecord, range]]:
    """Yield each founding range with its group, or with the group into which that was merged."""
    for number, (first, last) in enumerate(contiguous_ranges(founded), start=1):
        group, kept = topology.group(number), (first + last) // 2
        if group is None or group.dropping:
            group = next(
                each for each in topology.groups if any(low <= kept <= high for low, high in each.slots)
            )
        yield group, range(first, last + 1)
