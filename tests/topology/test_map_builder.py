"""The map of a topology: unchanged groups are the same objects as before."""

from __future__ import annotations

import random

import pytest

from redraft.topology.cluster_map import ClusterMap
from redraft.topology.group_changes import ForgetGroup, MergeGroups, SplitGroup
from redraft.topology.map_builder import MappedTopology, build_map
from redraft.topology.records import decode_topology, encode_topology
from redraft.topology.slot_migrations import EndMigration, MigrationAccepted
from redraft.topology.state import Refused, apply
from tests.support.campaign import seeds
from tests.support.topologies import command_on, new_topology


def owners(cluster: ClusterMap) -> list[tuple[int, object]]:
    """Return the groups and their slots."""
    return [(group.group_id, group.slots) for group in cluster.groups]


def test_map_is_rebuilt_when_a_group_was_replaced_by_another() -> None:
    """A node that missed all steps in between sees the same number of groups, with the same slots."""
    before = new_topology(nodes=3, groups=1)
    topology = before
    for index, command in enumerate(
        (
            SplitGroup(1),
            MigrationAccepted(2),
            EndMigration(2),
            MergeGroups(1, 2),
            MigrationAccepted(5),
            EndMigration(5),
            ForgetGroup(1),
        ),
        2,
    ):
        topology, answer = apply(topology, command, index)
        assert not isinstance(answer, Refused), answer.reason
    assert [group.group_id for group in topology.groups] == [2]
    assert build_map(topology, "c", {}, MappedTopology(before, build_map(before, "c", {}))) == build_map(
        topology, "c", {}
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 8))
def test_map_built_from_the_previous_one_equals_a_new_one(seed: int) -> None:
    """After any commands, several at once, and after a snapshot, in which all records are new objects."""
    chance, topology = random.Random(seed), new_topology(nodes=5, groups=7)
    cluster = build_map(topology, "c", {})
    for index in range(10, 410):
        before, old = topology, cluster
        for _ in range(chance.choice((1, 1, 1, 9))):
            topology, _ = apply(topology, command_on(topology, chance), index)
        if chance.random() < 0.05:
            topology = decode_topology(encode_topology(topology))
        cluster = build_map(topology, "c", {}, MappedTopology(before, old))
        assert cluster == build_map(topology, "c", {}), f"seed {seed}"
        known = dict(zip(before.groups, old.groups, strict=True))
        for record, group in zip(topology.groups, cluster.groups, strict=True):
            assert known.get(record, group) is group, f"seed {seed}"
        assert (cluster.members is old.members) == (topology.nodes == before.nodes)
        if owners(old) == owners(cluster):
            assert cluster.group_of_slot is old.group_of_slot, "a new table costs a comparison"
