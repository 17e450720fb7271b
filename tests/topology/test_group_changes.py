"""Creating, splitting, merging and dropping groups in the topology."""

from __future__ import annotations

import random

import msgspec
import pytest
from msgspec.structs import replace

from redraft.base.apply_format import GROUP_ID_MAX, GROUPS_MAX_0_2
from redraft.node.transport.node_messages import NO_GROUP
from redraft.topology.change_checks import objection
from redraft.topology.group_changes import CreateGroup, DropGroup, ForgetGroup, MergeGroups, SplitGroup
from redraft.topology.map_builder import build_map
from redraft.topology.records import GroupRecord, Topology, decode_topology, encode_topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration, EndMigration, MigrationAccepted
from redraft.topology.slots import SLOTS, slots_in
from redraft.topology.state import (
    Command,
    Drain,
    Place,
    Recover,
    Refused,
    Remove,
    Settled,
    apply,
    decode_command,
    encode_command,
)
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds
from tests.support.topologies import new_topology


def do(topology: Topology, command: Command) -> tuple[Topology, int]:
    topology, answer = apply(topology, command, topology.epoch + 1)
    assert not isinstance(answer, Refused), answer
    return topology, answer


def refusal(topology: Topology, command: Command) -> str:
    after, answer = apply(topology, command, topology.epoch + 1)
    assert after is topology
    assert isinstance(answer, Refused)
    return answer.reason


def record(topology: Topology, group: int) -> GroupRecord:
    found = topology.group(group)
    assert found is not None
    return found


def complete_migration(topology: Topology, move: int) -> Topology:
    topology, _ = do(topology, MigrationAccepted(move))
    return do(topology, EndMigration(move))[0]


def test_group_is_created_on_the_given_nodes() -> None:
    """It has no slots, is settled, and its state begins without slots even if it gets some later."""
    topology, number = do(new_topology(nodes=4, groups=2), CreateGroup((4, 2)))
    group = record(topology, number)
    assert number == 3
    assert group.voters == group.initial_voters == (4, 2)
    assert not group.reconfiguring
    assert build_map(topology, "c", {}).groups[-1].initial_slots == []
    topology, move = do(topology, BeginMigration(((0, 9),), 1, 3))
    topology = complete_migration(topology, move)
    assert record(topology, 3).slots == ((0, 9),)
    assert build_map(topology, "c", {}).groups[-1].initial_slots == []
    assert decode_topology(encode_topology(topology)) == topology


def test_group_is_created_on_the_least_loaded_nodes() -> None:
    """The leader is the node with the fewest groups to lead. Leaving and drained nodes are excluded."""
    topology = new_topology(nodes=5, groups=3)  # led by 1, 2, 3; 3 has most, then 2 and 4
    topology, number = do(topology, CreateGroup())
    assert record(topology, number).voters == (5, 1, 2)
    topology, _ = do(topology, Drain(4, True))
    topology, number = do(topology, CreateGroup())
    assert 4 not in record(topology, number).voters
    topology, _ = do(topology, Remove(5))
    topology, number = do(topology, CreateGroup())
    assert not {4, 5}.intersection(record(topology, number).voters)


@pytest.mark.parametrize(
    ("voters", "reason"),
    [((9,), "no node 9"), ((1, 1), "twice"), ((3,), "drained"), ((2,), "being removed")],
)
def test_group_is_not_created_on_invalid_nodes(voters: tuple[int, ...], reason: str) -> None:
    topology, _ = do(new_topology(), Drain(3, True))
    topology, _ = do(topology, Remove(2))
    assert reason in refusal(topology, CreateGroup(voters))
    assert reason in refusal(topology, SplitGroup(1, (), voters))


def test_split_moves_half_of_the_slots_to_a_new_group() -> None:
    """The upper half, unless slots are given. One entry creates the group and begins the migration."""
    topology, number = do(new_topology(groups=1), SplitGroup(1))
    assert number == 2
    (move,) = topology.migrations
    assert (move.source, move.target, move.slots) == (1, 2, ((SLOTS // 2, SLOTS - 1),))
    topology = complete_migration(topology, move.migration_id)
    assert record(topology, 1).slots == ((0, SLOTS // 2 - 1),)
    topology, number = do(topology, SplitGroup(2, ((9000, 9001),), (2,)))
    assert record(topology, number).voters == (2,)
    assert record(complete_migration(topology, topology.migrations[0].migration_id), number).slots == (
        (9000, 9001),
    )


def test_split_refuses_all_slots_and_slots_of_other_groups() -> None:
    topology = new_topology(groups=2)
    assert "no slots left" in refusal(topology, SplitGroup(1, record(topology, 1).slots))
    assert "does not own slots 16383" in refusal(topology, SplitGroup(1, ((16383, 16383),)))
    assert "no group 7" in refusal(topology, SplitGroup(7))
    moving, _ = do(topology, BeginMigration(((8000, 8191),), 1, 2))
    assert "being migrated" in refusal(moving, SplitGroup(1))


@checks(cluster_rules.ONLY_UNUSED_GROUP_REMOVED)
def test_merged_group_is_forgotten_after_its_slots_have_moved() -> None:
    topology, number = do(new_topology(groups=3), MergeGroups(3, 1))
    assert record(topology, 3).dropping
    assert do(topology, ForgetGroup(3))[0] is topology, "it still has slots"
    assert "being dropped" in refusal(topology, BeginMigration(((0, 0),), 1, 3))
    topology, _ = do(topology, MigrationAccepted(number))
    assert do(topology, ForgetGroup(3))[0] is topology, "the source still has to release them"
    topology, _ = do(topology, EndMigration(number))
    topology, _ = do(topology, ForgetGroup(3))
    assert topology.group(3) is None
    assert do(topology, ForgetGroup(3))[0] is topology
    assert slots_in(record(topology, 1).slots) | slots_in(record(topology, 2).slots) == set(range(SLOTS))
    assert do(topology, CreateGroup())[1] == 4, "ids are never reused"


def test_merge_that_is_cancelled_keeps_the_group() -> None:
    topology, number = do(new_topology(groups=2), MergeGroups(2, 1))
    topology, _ = do(topology, CancelMigration(number))
    assert not record(topology, 2).dropping
    topology, _ = do(topology, EndMigration(number))
    assert do(topology, ForgetGroup(2))[0] is topology
    do(topology, MergeGroups(2, 1))


def test_group_with_slots_or_migrations_is_not_dropped() -> None:
    """The answer says what to do."""
    topology, number = do(new_topology(groups=2), CreateGroup())
    assert "group merge 1" in refusal(topology, DropGroup(1))
    assert "drop it" in refusal(topology, MergeGroups(number, 1))
    moving, move = do(topology, BeginMigration(((0, 9),), 1, number))
    assert f"migration {move}" in refusal(moving, DropGroup(number))
    assert f"migration {move}" in refusal(moving, MergeGroups(1, 2))
    assert "no group 9" in refusal(topology, DropGroup(9))
    assert "last one" in refusal(new_topology(groups=1), DropGroup(1))
    topology, _ = do(topology, DropGroup(number))
    assert do(topology, DropGroup(number))[0] is topology
    assert do(topology, ForgetGroup(number))[0].group(number) is None


def test_group_ids_and_groups_are_limited() -> None:
    """Ids have 16 bits on the wire and are never reused."""
    assert GROUP_ID_MAX < NO_GROUP
    topology = replace(new_topology(groups=1), next_group_id=GROUP_ID_MAX)
    topology, number = do(topology, CreateGroup())
    assert number == GROUP_ID_MAX
    assert "never reused" in refusal(topology, CreateGroup())
    full = replace(
        new_topology(), groups=tuple(GroupRecord(n, (), (1,)) for n in range(1, GROUPS_MAX_0_2 + 1))
    )
    assert "merge some" in refusal(full, CreateGroup())
    assert "merge some" in refusal(full, SplitGroup(1, ((0, 0),))) or "no slots" in refusal(
        full, SplitGroup(1)
    )


def test_topology_of_a_version_without_group_changes_is_read() -> None:
    """New ids follow the highest one."""
    old = msgspec.msgpack.decode(encode_topology(new_topology(groups=4)))
    del old["next_group_id"]
    for group in old["groups"]:
        del group["founders"], group["dropping"]
    read = decode_topology(msgspec.msgpack.encode(old))
    assert read == new_topology(groups=4)
    assert do(read, CreateGroup())[1] == 5


def test_group_on_a_dead_node_is_refused() -> None:
    topology = new_topology(nodes=4)
    for command in (CreateGroup((1, 3)), SplitGroup(1, (), (3,))):
        found = objection(topology, command, lambda node: node != 3)
        assert found is not None
        assert "Node 3 does not answer" in found.reason
    assert objection(topology, CreateGroup((1, 2)), lambda node: node != 3) is None


@pytest.mark.slow
@checks(cluster_rules.EMPTY_REPLICA_CREATED_ONCE)
@pytest.mark.parametrize("seed", seeds(2, 30))
def test_groups_keep_their_invariants_for_random_commands(seed: int) -> None:
    """Each slot has one owner, ids are never reused, and replicas of the topology are equal."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    topology = twin = new_topology(nodes=4, groups=2)
    given = {1, 2}
    for index in range(10, 400):
        group, other = rng.randint(0, topology.next_group_id), rng.randint(0, topology.next_group_id)
        move = rng.choice(topology.migrations).migration_id if topology.migrations else index
        low = rng.randrange(SLOTS)
        accepted = {each.migration_id for each in topology.migrations if each.accepted}
        some = ((low, min(SLOTS - 1, low + rng.choice((0, 9, 5000)))),)
        command: Command = rng.choice(
            (
                CreateGroup(rng.choice(((), (1, 2), (4,)))),
                SplitGroup(group, rng.choice(((), some))),
                MergeGroups(group, other),
                DropGroup(group),
                BeginMigration(some, group, other),
                CancelMigration(move),
                MigrationAccepted(move),
                EndMigration(move) if move in accepted else MigrationAccepted(move),
                Place(group, (2, 3)),
                Settled(group, index),
                *(ForgetGroup(each.group_id) for each in topology.groups),
            )
        )
        before = topology
        topology, _answer = apply(topology, command, index)
        twin, _answer = apply(
            decode_topology(encode_topology(twin)), decode_command(encode_command(command)), index
        )
        assert encode_topology(topology) == encode_topology(twin)
        assert topology is before or topology.epoch == index
        ids = {each.group_id for each in topology.groups}
        assert max(ids) < topology.next_group_id
        fresh = ids - {each.group_id for each in before.groups}
        assert not fresh & given
        given |= fresh
        assert 0 not in build_map(topology, "c", {}).group_of_slot
        assert all({each.source, each.target} <= ids for each in topology.migrations)


def test_lost_groups_are_replaced_by_empty_ones() -> None:
    """These own the same slots; migrations of the lost ones are cancelled; ids are never reused."""
    topology, move = do(new_topology(groups=3), BeginMigration(((0, 9),), 1, 2))
    topology = complete_migration(topology, move)
    topology, _ = do(topology, MergeGroups(2, 3))
    owned = record(topology, 2).slots
    topology, _ = do(topology, Recover(1, (2,)))
    assert topology.group(2) is None
    heir = record(topology, 4)
    assert heir.slots == owned
    assert heir.initial_slots == owned
    assert heir.voters == heir.initial_voters == (1,)
    assert not heir.dropping
    assert [(each.source, each.target, each.cancelled) for each in topology.migrations] == [(4, 3, True)]
    assert do(topology, CreateGroup())[1] == 5
