"""Engines on disk against a model: checkpoints, garbage collection and restarts."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.memtable import READ_NAMES_MAX
from redraft.storage.engine.store_format import CHECKPOINT_KEY, RECLAIM_KEY, SLOT_BYTES, STATE_KEY, TOMBSTONE
from redraft.storage.engine.value_record import CollectionHeader, collection_body, string_body, with_deadline
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.expiry import expire_all, expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.storage.stores.disk_store import DiskStore
from tests.support.campaign import seeds
from tests.support.storage.python_engines import PythonDiskEngine
from tests.support.storage.python_table import PythonTable

STORES: dict[str, Callable[[Path], DiskStore]] = {kind: registry.opener(kind) for kind in registry.STORES}
SLOTS = (1, 2, 3)
OpenStore = Callable[[], DiskStore]


@pytest.fixture(params=STORES)
def open_store(request: pytest.FixtureRequest, tmp_path: Path) -> OpenStore:
    """Return a function that opens the same store of each kind again and again."""
    return lambda: STORES[request.param](tmp_path / "store")


def write_checkpoint(engine: DiskEngine, checkpoint: bytes = b"a checkpoint") -> None:
    """Write a checkpoint of the current state."""
    engine.begin_checkpoint(checkpoint)
    engine.write_checkpoint()
    engine.finish_checkpoint()


def stored_keys(engine: DiskEngine) -> list[bytes]:
    """Return all keys in an engine's store, except those of its own state."""
    view = engine.store.view()
    found = [
        key for key, _ in view.range(b"", b"\xff\xff") if key not in {CHECKPOINT_KEY, RECLAIM_KEY, STATE_KEY}
    ]
    view.close()
    return found


class Model:
    """The expected data of an engine."""

    def __init__(self) -> None:
        self.keys: dict[tuple[int, bytes], bytes] = {}
        self.members: dict[tuple[int, int], dict[bytes, bytes]] = {}
        self.made = 0

    def copy(self) -> Model:
        """Return a copy."""
        other = Model()
        other.keys = dict(self.keys)
        other.members = {of: dict(members) for of, members in self.members.items()}
        other.made = self.made
        return other

    def write(self, engine: DiskEngine, rng: random.Random) -> None:
        """Do one random write to the engine and to the model."""
        slot, name, value = rng.choice(SLOTS), rng.choice(NAMES), rng.randbytes(rng.randrange(20))
        what = rng.random()
        if what < 0.4:
            assert engine.put(slot, name, value) == self.keys.get((slot, name))
            self.keys[slot, name] = value
        elif what < 0.55:
            assert engine.delete(slot, name) == self.keys.pop((slot, name), None)
        elif what < 0.97:
            self._write_member(engine, rng, name, value)
        else:
            self._write_many(engine, rng, slot)

    def _write_member(self, engine: DiskEngine, rng: random.Random, name: bytes, value: bytes) -> None:
        if not self.members or rng.random() < 0.02:
            self.made += 1
            self.members[rng.choice(SLOTS), self.made] = {}
        of = rng.choice(list(self.members))
        members = engine.members(*of)
        if rng.random() < 0.4:
            assert members.delete(name) == self.members[of].pop(name, None)
        else:
            assert members.put(name, value) == self.members[of].get(name)
            self.members[of][name] = value

    def _write_many(self, engine: DiskEngine, rng: random.Random, slot: int) -> None:
        what = rng.random()
        if what < 0.4 and self.members:
            of = rng.choice(list(self.members))
            engine.drop_members(*of)
            del self.members[of]
        elif what < 0.8 and self.members:
            of = rng.choice(list(self.members))
            to_slot = rng.choice([each for each in SLOTS if each != of[0]])
            self.made += 1
            engine.move_members(*of, to_slot, self.made, 0)
            self.members[to_slot, self.made] = self.members.pop(of)
        elif what < 0.9:
            for of in [of for of in self.members if of[0] == slot]:
                if not any(at == slot for at, _ in self.keys):
                    engine.drop_members(*of)
                del self.members[of]
            engine.delete_slots([slot])
            self.keys = {place: record for place, record in self.keys.items() if place[0] != slot}
        elif what < 0.93:  # like FLUSHALL
            for of in list(self.members):
                engine.drop_members(*of)
            for each in SLOTS:
                engine.delete_slots([each])
            self.keys, self.members = {}, {}

    def check(self, engine: DiskEngine, rng: random.Random) -> None:
        """Check that the engine has exactly this data."""
        for slot in SLOTS:
            assert dict(engine.items(slot)) == {
                name: record for (at, name), record in self.keys.items() if at == slot
            }
            assert engine.slot_size(slot) == sum(at == slot for at, _ in self.keys)
        for of, expected in self.members.items():
            members = engine.members(*of)
            low, high = rng.choice(NAMES), rng.choice([None, *NAMES])
            between = sorted(
                (name, value)
                for name, value in expected.items()
                if low <= name and (high is None or name < high)
            )
            assert members.range(low, high) == between
            assert members.range(low, high, reverse=True, limit=3) == between[::-1][:3]
            assert members.range() == sorted(expected.items())
            assert members.count() == len(expected)


NAMES = [b"%02d" % number * (number % 5) for number in range(60)]


def read_view(engine: DiskEngine, rng: random.Random) -> tuple[dict[tuple[int, bytes], bytes], Model]:
    """Read a read view of the current state to its end."""
    found = Model()
    capture = engine.open_read_view()
    while runs := capture.read(rng.choice((1, 7, 1000))):
        for run in runs:
            where = found.members.setdefault((run.slot, run.id), {}) if run.id else None
            for name, record in zip(run.keys, run.records, strict=True):
                if where is None:
                    found.keys[run.slot, name] = record
                else:
                    where[name] = record
    engine.close_read_view()
    return found.keys, found


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 25))
def test_disk_engine_has_its_newest_checkpoint_after_a_restart(open_store: OpenStore, seed: int) -> None:
    """After random writes and checkpoints a restart finds the newest checkpoint."""
    print("seed", seed)
    rng = random.Random(seed)
    memory_bytes = (1000, 1 << 20)[seed % 2]  # with the first, most is evicted
    engine, model = DiskEngine(open_store(), memory_bytes), Model()
    durable, frozen = model.copy(), model.copy()
    written = False
    for step in range(4000):
        model.write(engine, rng)
        what = rng.random()
        if what < 0.02:
            model.check(engine, rng)
        elif what < 0.04 and not engine.checkpointing:
            frozen, written = model.copy(), False
            engine.begin_checkpoint(b"%d" % step)
        elif what < 0.06 and engine.checkpointing and not written:
            engine.write_checkpoint()
            durable, written = frozen, True
        elif what < 0.08 and engine.checkpointing and written:
            engine.finish_checkpoint()
            keys, found = read_view(engine, rng)
            assert keys == durable.keys
            assert found.members == {of: members for of, members in durable.members.items() if members}
        elif what < 0.1 and not engine.checkpointing:
            engine.collect_garbage()
        elif what < 0.105:
            engine.close()
            engine, model = DiskEngine(open_store(), memory_bytes), durable.copy()
            model.check(engine, rng)
    if engine.checkpointing:
        engine.write_checkpoint()
        engine.finish_checkpoint()
    model.check(engine, rng)
    write_checkpoint(engine)
    while engine.collect_garbage():
        pass
    expected = len(model.keys) + sum(map(len, model.members.values()))
    assert len(stored_keys(engine)) == expected, "deleted data takes no space"
    engine.close()
    engine = DiskEngine(open_store())
    model.check(engine, rng)
    engine.close()


def test_disk_engine_returns_the_metadata_of_its_newest_checkpoint(open_store: OpenStore) -> None:
    """A new engine has none; later it is the newest one that was written."""
    engine = DiskEngine(open_store())
    assert engine.checkpoint is None
    engine.put(1, b"k", b"1")
    write_checkpoint(engine, b"first")
    engine.put(1, b"k", b"2")
    engine.begin_checkpoint(b"second")
    assert engine.checkpoint == b"first"
    engine.close()
    engine = DiskEngine(open_store())
    assert (engine.checkpoint, engine.get(1, b"k")) == (b"first", b"1")
    engine.close()


def test_garbage_collection_removes_many_collections_in_one_step(open_store: OpenStore) -> None:
    """However many collections were dropped, they are removed in one or two steps."""
    engine = DiskEngine(open_store())
    for number in range(1, 3001):
        engine.members(1, number).put(b"n", b"v")
    engine.put(1, b"k", b"v")
    write_checkpoint(engine)
    for number in range(1, 3001):
        engine.drop_members(1, number)
    write_checkpoint(engine)
    assert not engine.collect_garbage()
    assert len(stored_keys(engine)) == 1
    engine.close()


def test_garbage_collection_of_btree_removes_a_large_slot_in_steps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each step has a limit, and the next one continues after a restart."""
    monkeypatch.setattr("redraft.storage.stores.btree.DELETED_KEYS_MAX", 40)
    open_store = partial(STORES["btree"], tmp_path)
    engine = DiskEngine(open_store())
    for number in range(500):
        engine.put(1, b"%d" % number, b"v")
    write_checkpoint(engine)
    engine.delete_slots([1])
    engine.put(1, b"new", b"v")
    write_checkpoint(engine)
    visits = 0
    while engine.collect_garbage():
        visits += 1
        if visits == 5:
            engine.close()
            engine = DiskEngine(open_store())
            assert [name for name, _ in engine.items(1)] == [b"new"]
    assert 10 < visits < 20
    assert len(stored_keys(engine)) == 1
    engine.close()


def test_disk_engine_writes_no_tombstones_for_collections_in_the_memtable(open_store: OpenStore) -> None:
    """A queue that is filled and emptied between two checkpoints costs the store nothing."""
    engine = DiskEngine(open_store())
    engine.put(1, b"k", b"v")
    for number in range(1, 100):
        engine.members(1, number).put(b"n", b"v")
        engine.drop_members(1, number)
    write_checkpoint(engine)
    assert len(stored_keys(engine)) == 1
    engine.members(1, 100).put(b"n", b"v")
    write_checkpoint(engine)
    engine.close()
    engine = DiskEngine(open_store())
    engine.drop_members(1, 100)
    write_checkpoint(engine)
    assert [key[: len(TOMBSTONE)] for key in stored_keys(engine)].count(TOMBSTONE) == 1
    engine.collect_garbage()
    assert len(stored_keys(engine)) == 1
    engine.close()


@pytest.mark.slow
def test_disk_engine_deletes_slots_without_reading_the_memtable(
    open_store: OpenStore,
) -> None:
    """FLUSHALL of all slots does not iterate over the memtable, and deleted data is not written to disk."""
    engine = PythonDiskEngine(open_store())
    for slot in range(4000):
        engine.put(slot, b"k", b"v")
        engine.members(slot, slot + 1).put(b"n", b"v")
    with patch.multiple(PythonTable, read=None, used_slots=None):
        for slot in range(4000):
            engine.delete_slots([slot])
    write_checkpoint(engine)
    assert all(key.startswith(TOMBSTONE) for key in stored_keys(engine))
    engine.close()


@pytest.mark.parametrize("first", ["get", "get_many", "put", "delete"])
def test_member_maps_of_one_collection_see_each_others_writes(open_store: OpenStore, first: str) -> None:
    """An older object of a collection sees writes through a newer one, and the other way round."""
    engine = PythonDiskEngine(open_store())
    engine.members(1, 7).put(b"n", b"old")
    write_checkpoint(engine)
    kept = engine.members(1, 7)
    assert kept.get(b"n") == b"old"
    other = engine.members(1, 7)
    assert other is not kept
    assert other.get_many([b"n"]) == [b"old"]
    kept.put(b"n", b"new")
    if first == "get":
        assert other.get(b"n") == b"new"
    elif first == "get_many":
        assert other.get_many([b"m", b"n"]) == [None, b"new"]
    elif first == "put":
        assert other.put(b"n", b"newer") == b"new"
        assert kept.get_many([b"n"]) == [b"newer"]
    else:
        assert other.delete(b"n") == b"new"
        assert kept.get_many([b"n"]) == [None]
    engine.close()


def test_disk_engine_range_reads_only_the_requested_members(open_store: OpenStore) -> None:
    """LPOP of a long list must not take time for the whole list."""
    engine = PythonDiskEngine(open_store())
    members = engine.members(1, 1)
    for number in range(5000):
        members.put(b"%06d" % number, b"v")
    with patch.object(engine._memtable, "read", wraps=engine._memtable.read) as read:
        assert members.range(limit=2) == [(b"000000", b"v"), (b"000001", b"v")]
    assert [call.args[2:4] for call in read.call_args_list] == [(0, READ_NAMES_MAX)]
    engine.close()


def test_disk_read_view_limits_the_bytes_it_returns(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Chunks of large records have few of them: thousands would need too much memory."""
    monkeypatch.setattr("redraft.storage.engine.store_format.VIEW_BYTES_MAX", 1000)
    engine = DiskEngine(open_store())
    for number in range(20):
        engine.put(1, b"%d" % number, b"x" * 400)
    write_checkpoint(engine)
    capture = engine.open_read_view()
    taken = []
    while runs := capture.read(3000):
        taken.append(sum(len(run.keys) for run in runs))
    assert sum(taken) == 20
    assert max(taken) <= 3
    engine.close_read_view()
    engine.close()


class Pair:
    """A keyspace on the engine in memory and one on disk, which get the same commands."""

    def __init__(self, open_store: OpenStore) -> None:
        self.open_store = open_store
        self.memory = Keyspace(HashEngine(), SLOTS)
        self.disk = Keyspace(DiskEngine(open_store()), SLOTS, (0, 0, 0))

    @property
    def both(self) -> tuple[Keyspace, Keyspace]:
        """Both keyspaces."""
        return self.memory, self.disk

    def reopen(self) -> None:
        """Write a checkpoint and reopen the engine on disk."""
        engine, counts = self.disk.engine, self.disk.counts
        assert isinstance(engine, DiskEngine)
        write_checkpoint(engine)
        while engine.collect_garbage():
            pass
        engine.close()
        now_ms = self.disk.now_ms
        self.disk = Keyspace(DiskEngine(self.open_store()), SLOTS, counts)
        self.disk.now_ms, self.disk.writing = now_ms, True


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 15))
def test_expiry_queue_on_disk_agrees_with_the_one_in_memory(open_store: OpenStore, seed: int) -> None:
    """After the same random commands, undone ones too, the same keys expire in the same order."""
    print("seed", seed)
    rng = random.Random(seed)
    pair = Pair(open_store)
    for keyspace in pair.both:
        keyspace.writing = True
    for number in range(2000):
        slot, key = rng.choice(SLOTS), b"%d" % rng.randrange(60)
        now_ms = 1000 + number
        what, deadline_ms, undone = rng.random(), now_ms + rng.randrange(-2, 500), rng.random() < 0.2
        record = string_body(b"%d" % number)
        if rng.random() < 0.3:
            record = collection_body(CollectionHeader(ord("h"), 0, number + 1, 1, 2))
        results = []
        for keyspace in pair.both:
            keyspace.now_ms = keyspace.index = now_ms
            done: object = None
            if what < 0.55:
                keyspace.put(slot, key, with_deadline(record, deadline_ms))
            elif what < 0.65:
                keyspace.put(slot, key, record)
            elif what < 0.8:
                done = keyspace.remove(slot, key)
            elif what < 0.81:
                slot_deletion.clear(keyspace)
            elif what < 0.87:
                expire_all(keyspace)
            if undone:
                keyspace.undo_command()
            else:
                keyspace.commit_command()
                keyspace.free_dropped()
            if what > 0.87:
                done = expire_due(keyspace, now_ms - 5, 3)
            results.append((done, keyspace.next_deadline_ms(), keyspace.counts, keyspace.find(slot, key)))
            keyspace.commit_command()
            keyspace.free_dropped()
        assert results[0] == results[1]
        if rng.random() < 0.02:
            pair.reopen()
            assert pair.disk.next_deadline_ms() == pair.memory.next_deadline_ms()
    pair.reopen()
    engine = pair.disk.engine
    assert isinstance(engine, DiskEngine)
    engine.collect_garbage()
    due = [key for key in stored_keys(engine) if key[SLOT_BYTES:][:1] == b"e"]
    assert len(due) == pair.disk.expiring_count, "replaced deadlines take no space"
    engine.close()


def test_garbage_does_not_pile_up_under_constant_checkpoints(open_store: OpenStore) -> None:
    engine = DiskEngine(open_store())
    for number in range(1, 9):
        engine.members(1, number).put(b"n", b"v")
        if number > 1:
            engine.drop_members(1, number - 1)
        write_checkpoint(engine)
    assert engine.written_tombstones - engine.collected_tombstones == 1
    engine.close()


def test_read_view_jumps_over_a_large_deleted_slot(open_store: OpenStore) -> None:
    """A backup receives nothing while its view passes hidden rows."""
    engine, keys = DiskEngine(open_store()), [b"%03d" % number for number in range(200)]
    for slot in SLOTS:
        engine.insert(slot, keys, [string_body(b"v")] * len(keys))
    write_checkpoint(engine)
    engine.delete_slots([2])
    write_checkpoint(engine)
    steps = list(iter(partial(engine.open_read_view().read, 10), []))
    found = sorted((chunk.slot, key) for step in steps for chunk in step for key in chunk.keys)
    assert found == [(slot, key) for slot in (1, 3) for key in keys]
    assert len(steps) == 20 + 1 + 20
    engine.close()
