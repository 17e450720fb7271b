"""The topology cache: changes are saved before they are used, those of slots later."""

from __future__ import annotations

import errno

import pytest
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.node.startup.topology_cache import SAVE_MS, TopologyCache
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.topology.changes import change_of
from redraft.topology.cluster_map import initial_map
from redraft.topology.group_changes import SplitGroup
from redraft.topology.records import Topology
from redraft.topology.slot_migrations import BeginMigration, EndMigration, MigrationAccepted
from redraft.topology.state import ChangeSettings, Command, Drain, Place, Refused, apply, initial_topology
from redraft.topology.users import ChangeUsers
from tests.support.node.cluster_in_memory import Cluster, member_of

FIRST = initial_topology(
    initial_map("c" * 40, [member_of(number) for number in (1, 2, 3)], groups=2, replication_factor=2), 2
)
KEYS = [b"k%d" % number for number in range(100)]
MOVE = BeginMigration(((0, 99),), 1, 2)


def owner(cluster: Cluster, key: bytes, at: int = 1) -> int:
    """The group of a key according to a node's map."""
    return cluster.nodes[at].topology.group_of_slot[key_slot(key)]


def after(*commands: Command) -> Topology:
    """The initial topology after commands."""
    topology = FIRST
    for number, command in enumerate(commands, start=2):
        topology, answer = apply(topology, command, number)
        assert not isinstance(answer, Refused), answer.reason
    return topology


def run_now(job, done):
    try:
        job()
    except OSError as error:
        done(error)
    else:
        done(None)


class Following(TopologyCache):
    """The cache of a node that begins with the initial topology."""

    def __init__(self, memory: SimulatedMetadata, node_id: int = 1, hosted: tuple[int, ...] = ()) -> None:
        super().__init__(memory, node_id, hosted, run_now)
        self.current = FIRST

    def follow(self, topology: Topology) -> None:
        if self.can_wait(self.current, change_of(self.current, topology)):
            self.defer(topology)
        else:
            self.save(topology, lambda _error: None)
        self.current = topology


@pytest.mark.parametrize(
    ("node_id", "hosted", "at_once"), [(1, (), False), (1, (2,), True), (2, (), True), (3, (), True)]
)
def test_topology_cache_delays_placements_that_do_not_concern_the_node(
    node_id: int, hosted: tuple[int, ...], at_once: bool
) -> None:
    """Group 2 goes from nodes 2 and 3 to node 2.  A former learner has a replica, and is in neither."""
    memory = SimulatedMetadata()
    remembering = Following(memory, node_id, hosted)
    placed = after(Place(2, (2,)))
    remembering.follow(placed)
    assert memory.topology == (placed if at_once else None)
    remembering.try_to_save()
    assert memory.topology == placed


def test_topology_cache_delays_changes_of_slots() -> None:
    """Only the newest topology is saved."""
    memory = SimulatedMetadata()
    remembering = Following(memory)
    moves = [
        MOVE,
        MigrationAccepted(FIRST.next_migration_id or 2),
        EndMigration(FIRST.next_migration_id or 2),
    ]
    for number in range(1, 4):
        remembering.follow(after(*moves[:number]))
    assert memory.topology is None
    remembering.try_to_save()
    assert memory.topology == after(*moves)
    assert memory.topology.group(2) != FIRST.group(2), "the slots were migrated"


def test_node_saves_a_delayed_topology_within_its_period() -> None:
    cluster = Cluster(groups=2)
    cluster.elect()
    cluster.change(1, MOVE)
    topology = cluster.nodes[1].topology
    assert cluster.run(5000, until=lambda: not topology.current.migrations)
    cluster.run(SAVE_MS + 50)
    assert cluster.memories[1].topology == topology.current


def test_topology_cache_saves_when_the_node_stops() -> None:
    """Also if there is no further tick."""
    cluster = Cluster(groups=2)
    cluster.elect()
    cluster.run(2 * SAVE_MS)
    cluster.change(1, MOVE)
    saved = cluster.memories[1].topology
    assert saved is None or not saved.migrations, "the save was not delayed"
    cluster.nodes[1].hand_over()
    assert not cluster.nodes[1].drained
    cluster.settle()
    saved = cluster.memories[1].topology
    assert saved is not None
    assert saved.migrations


def test_topology_cache_retries_on_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node continues, for an outdated map costs only a redirect."""
    memory = SimulatedMetadata()
    remembering = Following(memory)
    remembering.follow(after(MOVE))

    def full(_topology: Topology) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr(memory, "save_topology", full)
        remembering.try_to_save()
        errors = []
        remembering.save(after(MOVE), errors.append)
        assert [each.errno for each in errors] == [errno.ENOSPC]
    assert memory.topology is None
    remembering.try_to_save()
    assert memory.topology == after(MOVE)


@pytest.mark.parametrize(
    "command",
    [
        Drain(2, draining=True),
        Place(1, (2, 3)),
        Place(2, (1, 2)),
        SplitGroup(1, ((0, 99),), (1, 2)),
        SplitGroup(2, (), (2, 3)),
        ChangeSettings((("maxmemory-policy", "allkeys-lru"),)),
        ChangeUsers(0, (), (), is_open=False),
    ],
    ids=repr,
)
def test_topology_cache_saves_other_changes_at_once(command: Command) -> None:
    """Changes of members, groups and placements, also if a change of slots is still delayed."""
    memory = SimulatedMetadata()
    remembering = Following(memory)
    remembering.follow(after(MOVE))
    changed = after(replace(MOVE, slots=((100, 199),)), command)
    remembering.follow(changed)
    assert memory.topology == changed
    memory.topology = None
    remembering.try_to_save()
    assert memory.topology is None, "a topology was saved again"


def test_nodes_with_outdated_slots_find_their_owners() -> None:
    """After a power failure before it is saved, the owners are restored from the logs."""
    cluster = Cluster(groups=2)
    cluster.elect()
    for group in (1, 2):
        cluster.call(
            1, *[[b"SET", key, b"v"] for key in KEYS if owner(cluster, key) == group], write=True, group=group
        )
    cluster.change(1, BeginMigration(((0, 4095),), 1, 2))
    moved = [key for key in KEYS if key_slot(key) < 4096]
    assert cluster.run(20_000, until=lambda: not cluster.nodes[1].api.migrations)
    for number in (1, 2, 3):
        saved = cluster.memories[number].topology
        assert saved is None or saved.groups[0].slots == ((0, 8191),)
        cluster.crash(number)
    for number in (1, 2, 3):
        cluster.start(number)
    assert {owner(cluster, key, number) for key in moved for number in (1, 2, 3)} == {1}, (
        "the owners are lost"
    )
    cluster.elect()

    def all_know() -> bool:
        return {owner(cluster, key, number) for key in moved for number in (1, 2, 3)} == {2}

    assert cluster.run(20_000, until=all_know)
    for number in (1, 2, 3):
        found = cluster.call(number, *[[b"GET", key] for key in moved], write=False, group=2)
        assert set(found) == {b"$1\r\nv\r\n"}
