"""Changes between topologies: they lead from one to the other, and are as small as what has changed."""

from __future__ import annotations

import random

import msgspec
import pytest

from redraft.base.apply_format import TOPOLOGY_CHANGES_MAX
from redraft.topology.changes import (
    ChangeAllowance,
    change_of,
    decode_change,
    edit_of,
    encode_change,
    patched,
)
from redraft.topology.records import decode_topology, encode_topology
from redraft.topology.state import ChangeSettings, Command, Place, Recover, apply
from redraft.topology.users import ChangeUsers
from tests.support.campaign import seeds
from tests.support.topologies import command_on, new_topology

Pair = tuple[int, int]


def first(pair: Pair) -> int:
    return pair[0]


@pytest.mark.parametrize("seed", seeds(3, 20))
def test_edit_leads_from_any_list_to_any_other(seed: int) -> None:
    """While the order stays, it has just what differs."""
    chance = random.Random(seed)
    for _ in range(60):
        size, rate = chance.choice((0, 1, 5, 255, 256, 257, 700)), chance.choice((0.002, 0.1, 0.9))
        before = tuple((number, 0) for number in range(size))
        after = [(number, int(chance.random() < rate)) for number in range(size) if chance.random() > rate]
        after += [(size + number, 0) for number in range(chance.randrange(3))]
        is_shuffled = chance.random() < 0.2
        if is_shuffled:
            chance.shuffle(after)
        edit, records = edit_of(before, tuple(after), first), list(before)
        edit.apply(records)
        assert records == after, f"seed {seed}"
        assert edit.gone(before, first) == sorted({*range(size)} - {*map(first, after)})
        if not is_shuffled:
            assert edit.written == sorted({*after} - {*before})


@pytest.mark.parametrize("seed", seeds(3, 12))
def test_changes_lead_from_one_topology_to_the_next(seed: int) -> None:
    """One by one and all together, also over several commands; shared objects make no difference."""
    chance = random.Random(seed)
    initial = topology = new_topology(nodes=5, groups=7)
    changes = []
    for index in range(10, 210):
        before = topology
        for _ in range(chance.choice((1, 1, 9))):
            rare: list[Command] = [
                ChangeUsers(topology.acl.version, (), (), is_open=False),
                ChangeSettings((("name", str(index)),)),
                Recover(topology.nodes[0].node_id, (topology.groups[0].group_id,)),
            ]
            command = chance.choice(rare) if chance.random() < 0.05 else command_on(topology, chance)
            topology, _ = apply(topology, command, index, release_0_3=True)
        encoded = encode_change(change_of(before, topology))
        assert encoded == encode_change(change_of(decode_topology(encode_topology(before)), topology))
        changes.append(decode_change(encoded))
        assert patched(before, changes[-1:]) == topology, f"seed {seed}"
    assert encode_topology(patched(initial, changes)) == encode_topology(topology)


def test_change_has_these_bytes_whatever_the_size_of_the_cluster() -> None:
    for groups in (3, 3000):
        before, _ = apply(new_topology(3, groups), ChangeUsers(0, (), (), is_open=False), 2)
        after, _ = apply(before, Place(2, (1, 2)), 3)
        rest, nodes, edit, migrations, has_other_users = msgspec.msgpack.decode(
            encode_change(change_of(before, after))
        )
        assert (rest["epoch"], rest["nodes"], rest["groups"], "acl" in rest) == (3, [], [], False)
        assert nodes == migrations == [[], [], []]
        assert edit == [[[1, msgspec.msgpack.decode(msgspec.msgpack.encode(after.groups[1]))]], [], []]
        assert not has_other_users


def test_allowance_limits_the_number_and_the_bytes_of_changes() -> None:
    small, large = ChangeAllowance(100), ChangeAllowance(10**9)
    assert [small.take(size) for size in (60, 41, 40, 1)] == [True, False, True, False]
    assert sum(large.take(1) for _ in range(2 * TOPOLOGY_CHANGES_MAX)) == TOPOLOGY_CHANGES_MAX == 1024
