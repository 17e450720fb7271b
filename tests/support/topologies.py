"""Topologies for tests."""

from __future__ import annotations

import random

from redraft.topology.cluster_map import Member, initial_map
from redraft.topology.group_changes import CreateGroup, DropGroup, ForgetGroup, MergeGroups, SplitGroup
from redraft.topology.records import Topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration, EndMigration, MigrationAccepted
from redraft.topology.slots import ranges_of
from redraft.topology.state import Announce, Command, Join, Place, Remove, Settled, initial_topology


def member(number: int, primary_port: int = 8000) -> Member:
    return Member(number, f"{number:040x}", "10.0.0.1", 7000 + number, primary_port, 9000, 17000)


def new_topology(nodes: int = 3, groups: int = 3, replication_factor: int = 3) -> Topology:
    first = initial_map(
        "c", [member(n) for n in range(1, nodes + 1)], groups=groups, replication_factor=replication_factor
    )
    return initial_topology(first, replication_factor)


def join(number: int, port: int = 0) -> Join:
    return Join(f"{number:040x}", "10.0.0.1", port or 7000 + number, 1, 2, 3)


def command_on(topology: Topology, chance: random.Random) -> Command:
    """Return a random command."""
    group = chance.choice(topology.groups)
    nodes = [node.node_id for node in topology.nodes]
    move = chance.choice(topology.migrations).migration_id if topology.migrations else 0
    slots = [slot for low, high in group.slots for slot in range(low, high + 1)]
    taken = chance.sample(slots, min(len(slots), chance.randrange(1, 9))) or [0]
    return chance.choice([
        join(chance.randrange(10, 16)),
        Announce(chance.choice(nodes), chance.randrange(5000, 5003), 5001, 5002),
        Place(group.group_id, tuple(chance.sample(nodes, min(3, len(nodes)))), replacing=True),
        Settled(group.group_id, group.placed),
        Remove(chance.choice(nodes)),
        BeginMigration(tuple(ranges_of(taken)), group.group_id, chance.choice(topology.groups).group_id),
        MigrationAccepted(move),
        CancelMigration(move),
        EndMigration(move),
        CreateGroup(tuple(nodes[:3])),
        SplitGroup(group.group_id),
        MergeGroups(group.group_id, chance.choice(topology.groups).group_id),
        DropGroup(group.group_id),
        ForgetGroup(group.group_id),
    ])  # fmt: skip
