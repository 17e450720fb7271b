"""The topology in a group's log: executed once, answered in RESP, and whole in a snapshot."""

from __future__ import annotations

import random

import pytest

from redraft.commands.semantics import OLDEST, RELEASE_0_2, RELEASE_0_3, RELEASE_0_5, RELEASE_0_6
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import BatchResult
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import SnapshotBuilder, SnapshotLoader
from redraft.replica.topology_applier import (
    CHANGE_KEY,
    KEY,
    SLOT,
    TopologyApplier,
    reason_of,
    topology_of,
    topology_request,
)
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.value_record import payload
from redraft.storage.snapshot.format import Decoder
from redraft.topology.group_changes import CreateGroup
from redraft.topology.records import Topology, encode_topology
from redraft.topology.state import Command, Drain, Place, Remove
from tests.support.campaign import seeds
from tests.support.topologies import command_on, join, new_topology


class Machine:
    """An applier, its log, and one origin node that sends batches."""

    def __init__(self, initial: Topology, version: int = OLDEST) -> None:
        self.initial, self.version = initial, version
        self.log = MemoryLog()
        self.applier = TopologyApplier(initial, self.log)
        self.sequence = 0

    def batch(self, *commands: Command) -> bytes:
        self.sequence += 1
        data = b"".join(map(topology_request, commands))
        return encode_batch(1, 1, self.sequence, 1, True, [mark(len(commands), 2)], [data])

    def log_entry(self, *batches: bytes) -> list[BatchResult]:
        index = self.log.last_index + 1
        self.log.append(
            [
                Entry(
                    1,
                    index,
                    EntryKind.BATCHES,
                    encode_payload(index, 0, False, batches, version=self.version),
                )
            ]
        )
        return self.applier.apply_slice(index, 1 << 20)

    def do(self, *commands: Command) -> list[bytes]:
        (result,) = self.log_entry(self.batch(*commands))
        return result.replies


def load(builder: SnapshotBuilder, machine: Machine) -> TopologyApplier:
    """Return another applier of the same log, with the state of a snapshot."""
    loader = SnapshotLoader(TopologyApplier(machine.initial, machine.log))
    decoder = Decoder()
    while not builder.finished:
        for block in builder.step(100, 1 << 20):
            for item in decoder.feed(block):
                loader.take(item)
    assert isinstance(loader.applier, TopologyApplier)
    return loader.applier


def stored(applier: TopologyApplier) -> list[bytes]:
    """Return the whole topology in a keyspace, and the changes after it; there are no other keys."""
    keys = [KEY, *(CHANGE_KEY % number for number in range(1, applier.keyspace.key_count))]
    records = [applier.keyspace.engine.get(SLOT, key) for key in keys]
    assert all(records)
    return [payload(record) for record in records if record]


def test_applier_answers_each_command() -> None:
    """Join is answered with the topology, others with the epoch, or a sentence."""
    machine = Machine(new_topology())
    (joined,) = machine.do(join(11))
    assert reason_of(joined) is None
    assert topology_of(joined) == machine.applier.topology
    assert topology_of(joined).epoch == 1, "the entry's index"
    assert machine.do(Place(1, (1, 2, 4))) == [b":2\r\n"]
    refused, removed = machine.do(Place(1, (9,)), Remove(4))
    assert reason_of(refused) == "There is no node 9: the members are 1, 2, 3, 4."
    assert removed == b":3\r\n"


@pytest.mark.parametrize(("version", "is_moving"), [(RELEASE_0_5, False), (RELEASE_0_6, True)])
def test_group_that_loses_a_voter_in_the_entry_that_creates_it_is_moving(
    version: int, is_moving: bool
) -> None:
    """It starts on its first voters, so the node must stay until the group has moved."""
    machine = Machine(new_topology(4), version)
    machine.do(CreateGroup((1, 2, 4)), Remove(4))
    *_, group = machine.applier.topology.groups
    assert 4 in set(group.initial_voters) - set(group.voters)
    assert group.reconfiguring is is_moving


def test_applier_decodes_a_topology_once() -> None:
    """Also a short one, of which the engine returns a new copy each time."""
    machine = Machine(new_topology(1, 1))
    machine.do(Drain(1, True))
    first = machine.applier.topology
    assert first.nodes[0].draining
    assert machine.applier.topology is first


def test_applier_executes_a_batch_once() -> None:
    """A batch that comes again is answered as before: no second id is given."""
    machine = Machine(new_topology())
    batch = machine.batch(join(11))
    (first,) = machine.log_entry(batch)
    (again,) = machine.log_entry(batch)
    assert first.replies == again.replies
    assert machine.applier.topology.next_node_id == 5


@pytest.mark.parametrize("data", [b"", b"\xc0", b"\x81\xa4type\xa3fly"])
def test_applier_answers_unknown_commands_with_an_error(data: bytes) -> None:
    """A command of a newer version, or garbage, is an error for its client, the same on every replica."""
    machine = Machine(new_topology())
    framed = len(data).to_bytes(4, "little") + data
    batch = encode_batch(1, 1, 1, 1, True, [mark(1, 2)], [framed])
    (result,) = machine.log_entry(batch)
    assert "is no command on the topology" in str(reason_of(result.replies[0]))
    assert machine.applier.topology == new_topology()


def test_applier_is_whole_in_a_snapshot() -> None:
    """Loaded from a snapshot, the topology and the sessions are those of the node that made it."""
    machine = Machine(new_topology())
    batch = machine.batch(join(11))
    machine.log_entry(batch)
    builder = SnapshotBuilder(machine.applier, 0, 1, b"")
    machine.do(Remove(4))
    loaded = load(builder, machine)
    assert loaded.applied_index == 1
    assert [node.leaving for node in loaded.topology.nodes] == [False] * 4
    loaded.apply_slice(2, 1 << 20)
    assert loaded.topology == machine.applier.topology


@pytest.mark.parametrize(("version", "keys"), [(RELEASE_0_2, 1), (RELEASE_0_3, 3)])
def test_applier_stores_changes_from_release_0_3_on(version: int, keys: int) -> None:
    """An older entry must give the same state as it did in its release."""
    machine = Machine(new_topology(5, 100), version)
    machine.do(Drain(1, True), Drain(2, True), Place(1, (3, 4, 5)))
    whole, *changes = records = stored(machine.applier)
    assert len(records) == keys
    assert (whole == encode_topology(machine.applier.topology)) == (not changes)
    assert all(len(change) < 400 for change in changes)


@pytest.mark.parametrize("seed", seeds(2, 8))
def test_applier_from_any_snapshot_stores_the_same_as_one_from_the_log(seed: int) -> None:
    """Replicas share no records after a snapshot, and still agree on each change and each whole topology."""
    chance, machine = random.Random(seed), Machine(new_topology(5, 20), RELEASE_0_3)
    machine.do(Drain(1, True))
    other, counts = load(SnapshotBuilder(machine.applier, 0, 1, b""), machine), set()
    for _ in range(200):
        machine.do(command_on(machine.applier.topology, chance))
        other.apply_slice(machine.log.last_index, 1 << 20)
        assert other.topology == machine.applier.topology, f"seed {seed}"
        assert stored(other) == stored(machine.applier), f"seed {seed}"
        whole, *changes = stored(other)
        assert sum(map(len, changes)) <= len(whole)
        counts.add(len(changes))
        if chance.random() < 0.2:
            other = load(SnapshotBuilder(other, 0, 1, b""), machine)
    assert {0, 1, 5} <= counts
