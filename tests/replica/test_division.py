"""The entries of a split in place, and the first state of the new group."""

from __future__ import annotations

from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.databases import prefix_of
from redraft.base.resp import encode_request
from redraft.commands.semantics import NEWEST
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind
from redraft.replica import division
from redraft.replica.apply import Applier
from redraft.replica.digest import DigestBuilder
from redraft.replica.request_batch import encode_batch, encode_payload, encode_split, mark
from redraft.replica.snapshot_conversion import encode_checkpoint, open_checkpoint
from redraft.replica.state.splits import Action, SplitStep
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Engine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import ranges_of
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds
from tests.support.storage.python_engines import PythonHashEngine

MIGRATION, CHILD = 7, 2
TAGS = [b"{%d}" % number for number in range(6)]
GIVEN = sorted(map(key_slot, TAGS[:3]))
VOTERS = Configuration((1,)).encode()


def empty(engine: Engine, slots: list[int]) -> Applier:
    return Applier(Keyspace(engine, slots, (0, 0, 0)), None)


def append(applier: Applier, kind: EntryKind, data: bytes) -> None:
    applier.apply_entries([Entry(1, applier.applied_index + 1, kind, data)])


def step(applier: Applier, action: Action) -> None:
    data = encode_split(
        applier.clock_ms, SplitStep(action, MIGRATION, CHILD, tuple(ranges_of(GIVEN))), NEWEST
    )
    append(applier, EntryKind.SPLIT, data)


def write(applier: Applier, rng: Random, count: int) -> None:
    """Apply entries with commands on all slots; the group refuses those that it does not serve."""
    for _ in range(count):
        key = rng.choice((b"", b"", prefix_of(3))) + b"k%d%b" % (rng.randrange(4), rng.choice(TAGS))
        members = [b"m%d" % rng.randrange(1000) for _ in range(rng.choice((1, 200)))]
        words = rng.choice(
            (
                [b"SET", key, b"v" * rng.randrange(900)],
                [b"SADD", key, *members],
                [b"PEXPIRE", key, b"90000"],
                [b"DEL", key],
            )
        )
        number = applier.applied_index + 1
        batch = encode_batch(1, 1, number, number, True, [mark(1, 2)], [encode_request(words)])
        append(applier, EntryKind.BATCHES, encode_payload(applier.clock_ms + 10, 0, False, [batch], NEWEST))


def save(applier: Applier) -> None:
    if isinstance(engine := applier.keyspace.engine, DiskEngine):
        engine.begin_checkpoint(encode_checkpoint(applier, 1, 1, VOTERS))
        engine.write_checkpoint()
        engine.finish_checkpoint()


def described(applier: Applier) -> tuple[object, ...]:
    save(applier)
    digest, keyspace = DigestBuilder(applier), applier.keyspace
    digest.open()
    while not digest.finished:
        digest.step(1000)
    weights = [keyspace.weights.of([key_slot(tag)]) for tag in TAGS]
    return digest.hexdigest, applier.applied_index, applier.semantics, weights, keyspace.expiry_queue.first()


@pytest.mark.slow
@checks(cluster_rules.BEGIN_FREEZES_SLOTS)
@checks(cluster_rules.CHILD_STATE_IS_DETERMINISTIC)
@pytest.mark.parametrize("seed", seeds(2, 50))
def test_child_is_the_same_from_any_state_and_engine(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shared in C and in its twin, copied key by key, or made of a copy of the store; then both go on."""
    print("seed", seed)
    children, parents = [], []
    for later, way in enumerate(("shared", "twin", "copied", "store")):
        store, kind = MemoryStore(), PythonHashEngine if way == "twin" else HashEngine
        monkeypatch.setattr(division, "HashEngine", kind)
        parent = empty(DiskEngine(store) if way in {"copied", "store"} else kind(), list(map(key_slot, TAGS)))
        write(parent, Random(seed), 150)
        step(parent, Action.BEGIN)
        rng = Random(seed + 1)
        write(parent, rng, 10 * later)
        if way == "store":
            save(parent)
            copy = store.view()
            division.divide_copy(DiskEngine(copy), MIGRATION, CHILD, VOTERS)
            child, _header = open_checkpoint(DiskEngine(copy), [], None)
        else:
            child = empty(kind(), [])
            division.divide(parent, MIGRATION, child)
        first = described(child)
        write(child, Random(seed + 2), 50)
        write(parent, rng, 30 - 10 * later)
        before_end = described(parent)
        step(parent, Action.END)
        children.append((first, described(child)))
        parents.append((before_end, described(parent)))
        assert child.keyspace.count(GIVEN) == child.keyspace.key_count > 0
        assert not parent.keyspace.count(GIVEN)
    assert children == children[:1] * 4
    assert parents == parents[:1] * 4


@checks(cluster_rules.PARENT_LOG_DECIDES_SPLIT)
@pytest.mark.parametrize("first", [Action.BEGIN, Action.DECLINE])
def test_first_of_begin_and_decline_counts(first: Action) -> None:
    """Repeated and late entries change nothing, and END deletes slots only after BEGIN."""
    parent = empty(HashEngine(), list(map(key_slot, TAGS)))
    write(parent, Random(1), 50)
    for action in (Action.END, first, Action.BEGIN, Action.DECLINE):
        step(parent, action)
    point = division.split_point(parent, MIGRATION)
    assert (point and point.index) == (52 if first is Action.BEGIN else None)
    for action in (Action.END, Action.BEGIN, Action.END):
        step(parent, action)
    assert all(map(parent.keyspace.serves, GIVEN)) == bool(parent.keyspace.count(GIVEN)) == (point is None)


def test_shared_memory_counts_once() -> None:
    """Otherwise a node near `maxmemory` would evict keys during a split."""
    parent, child = empty(HashEngine(), list(map(key_slot, TAGS))), empty(HashEngine(), [])
    write(parent, Random(1), 100)
    before = parent.keyspace.used_bytes
    step(parent, Action.BEGIN)
    division.divide(parent, MIGRATION, child)
    assert 0 < child.keyspace.used_bytes == before - parent.keyspace.used_bytes
