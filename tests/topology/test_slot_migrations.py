"""Migrations of slots in the topology."""

from __future__ import annotations

import random

import pytest

from redraft.topology.group_changes import SplitGroup
from redraft.topology.map_builder import build_map
from redraft.topology.records import GroupRecord, Topology, decode_topology, encode_topology
from redraft.topology.slot_migrations import (
    BeginMigration,
    CancelMigration,
    EndMigration,
    MigrationAccepted,
    apply_migration,
)
from redraft.topology.slots import SLOTS, format_ranges, parse_ranges, slots_in
from redraft.topology.state import Refused, apply
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds
from tests.support.topologies import new_topology


def do(
    topology: Topology, command: BeginMigration | CancelMigration | MigrationAccepted | EndMigration
) -> tuple[Topology, int]:
    topology, answer = apply(topology, command, topology.epoch + 1)
    assert not isinstance(answer, Refused), answer
    return topology, answer


def refusal(topology: Topology, command: BeginMigration | CancelMigration) -> str:
    after, answer = apply(topology, command, topology.epoch + 1)
    assert after is topology
    assert isinstance(answer, Refused)
    return answer.reason


def slots(topology: Topology, group: int) -> set[int]:
    record = topology.group(group)
    assert record is not None
    return slots_in(record.slots)


@checks(cluster_rules.SLOT_MAP_FOLLOWS_LOGS)
def test_migration_changes_the_map_when_the_target_has_accepted() -> None:
    """The map does not change when the migration begins or ends."""
    topology = new_topology(groups=2)
    before = slots(topology, 1)
    moving, number = do(topology, BeginMigration(((0, 99),), 1, 2))
    assert slots(moving, 1) == before
    assert moving.migration(number) is not None
    moved, _ = do(moving, MigrationAccepted(number))
    assert slots(moved, 1) == before - set(range(100))
    assert slots(moved, 2) == set(range(SLOTS)) - slots(moved, 1)
    again, _ = do(moved, MigrationAccepted(number))
    assert again is moved
    ended, _ = do(moved, EndMigration(number))
    assert ended.migrations == ()
    assert ended.groups == moved.groups
    assert build_map(ended, "c", {}).group_of_slot[0] == 2


def test_migration_keeps_the_initial_slots_of_a_group() -> None:
    """A replica that replays the whole log begins with them."""
    topology = new_topology(groups=2)
    first = topology.groups[0].slots
    topology, number = do(topology, BeginMigration(((5, 5),), 1, 2))
    topology, _ = do(topology, MigrationAccepted(number))
    assert topology.groups[0].initial_slots == first
    assert decode_topology(encode_topology(topology)) == topology
    group = build_map(topology, "c", {}).groups[0]
    assert set(group.initial_slots) == slots_in(first)


def test_migration_can_be_cancelled_until_the_target_has_accepted() -> None:
    """The map stays as it was."""
    topology, number = do(new_topology(groups=2), BeginMigration(((0, 9),), 1, 2))
    cancelled, _ = do(topology, CancelMigration(number))
    move = cancelled.migration(number)
    assert move is not None
    assert move.cancelled
    assert do(cancelled, EndMigration(number))[0].groups == topology.groups
    accepted, _ = do(topology, MigrationAccepted(number))
    assert "move them back" in refusal(accepted, CancelMigration(number))
    assert "no migration" in refusal(topology, CancelMigration(number + 1))


@pytest.mark.parametrize(
    ("command", "why"),
    [
        (BeginMigration((), 1, 2), "Slots are 0 to"),
        (BeginMigration(((9, 3),), 1, 2), "Slots are 0 to"),
        (BeginMigration(((0, SLOTS),), 1, 2), "Slots are 0 to"),
        (BeginMigration(((0, 3), (3, 4)), 1, 2), "named twice"),
        (BeginMigration(((0, 3),), 1, 1), "already owns these slots"),
        (BeginMigration(((0, 3),), 1, 7), "no group 7"),
        (BeginMigration(((0, 3),), 7, 1), "no group 7"),
        (BeginMigration(((0, 3),), 2, 1), "Group 2 does not own slots 0-3"),
    ],
)
def test_migration_of_invalid_slots_is_refused(command: BeginMigration, why: str) -> None:
    """The answer says why."""
    assert why in refusal(new_topology(groups=2), command)


def test_migration_refuses_slots_of_another_migration() -> None:
    """A slot is in one migration at most."""
    topology, _ = do(new_topology(groups=3), BeginMigration(((0, 9),), 1, 2))
    assert "Slots 9 are being migrated" in refusal(topology, BeginMigration(((9, 20),), 1, 3))


@checks(cluster_rules.SLOT_MAP_FOLLOWS_LOGS)
@pytest.mark.parametrize("seed", seeds(3, 20))
def test_migrations_keep_one_owner_for_each_slot(seed: int) -> None:
    """Random commands, with reports in any order."""
    rng = random.Random(seed)
    topology = new_topology(groups=4)
    for _ in range(60):
        move = rng.randrange(topology.epoch + 2)
        low = rng.randrange(SLOTS)
        ranges = ((low, min(SLOTS - 1, low + rng.randrange(3000))),)
        begun = BeginMigration(ranges, rng.randint(1, 4), rng.randint(1, 4))
        command = rng.choice([begun, CancelMigration(move), MigrationAccepted(move), EndMigration(move)])
        if isinstance(command, EndMigration):
            record = topology.migration(move)
            if record is not None and not (record.accepted or record.cancelled):
                continue
        topology, _ = apply(topology, command, topology.epoch + 1)
        owned = [slot for group in topology.groups for slot in slots_in(group.slots)]
        assert sorted(owned) == list(range(SLOTS)), f"{seed=}"
        under_way = [slot for each in topology.migrations for slot in slots_in(each.slots)]
        assert len(under_way) == len(set(under_way)), f"{seed=}"


def test_migrations_begun_by_one_entry_have_different_ids() -> None:
    """An entry can have several commands, and the groups' logs refer to migrations by id."""
    topology, first = apply(new_topology(groups=3), BeginMigration(((0, 9),), 1, 2), 7)
    topology, second = apply(topology, BeginMigration(((10, 19),), 1, 2), 7)
    assert first == 7
    assert second == 8
    topology, _ = apply(topology, CancelMigration(8), 8)
    topology, _ = apply(topology, EndMigration(8), 8)
    topology, third = apply(topology, BeginMigration(((10, 19),), 1, 2), 8)
    assert third == 9
    topology, _ = apply(topology, SplitGroup(1, ((20, 29),)), 9)
    topology, _ = apply(topology, SplitGroup(1, ((30, 39),)), 9)
    assert [move.migration_id for move in topology.migrations] == [7, 9, 10, 11]


def test_migration_keeps_the_records_of_other_groups() -> None:
    """They are the same objects afterwards."""
    groups = tuple(GroupRecord(n, ((n * 10, n * 10 + 9),), (1,)) for n in (1, 2, 3))
    _, moves, _ = apply_migration(groups, (), BeginMigration(((10, 12),), 1, 2), 7)
    after, _, refused = apply_migration(groups, moves, MigrationAccepted(7), 8)
    assert not refused
    assert [group.slots for group in after] == [((13, 19),), ((10, 12), (20, 29)), ((30, 39),)]
    assert after[2] is groups[2]


def test_ranges_are_formatted_and_parsed() -> None:
    """As users write them."""
    assert parse_ranges("0-99, 200") == ((0, 99), (200, 200))
    assert parse_ranges("5,3-4") == ((3, 5),)
    assert format_ranges(((0, 99), (200, 200))) == "0-99,200"
    for text in ("", "a", "9-3", "16384", "0--1", "-1", "0-99999999999"):
        with pytest.raises(ValueError, match=r".*"):
            parse_ranges(text)
