"""The contract of all engines (redraft.storage.engine.interface)."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.storage.engine.interface import POSITION_END, Engine, scan_position
from redraft.storage.engine.value_record import string_body, with_deadline
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.campaign import seeds
from tests.support.storage.engines import ENGINES, write_checkpoint

MANY = 512


@pytest.fixture(params=ENGINES)
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    """An empty engine of each kind."""
    made = ENGINES[request.param](tmp_path)
    yield made
    made.close()


def test_engine_writes_return_the_old_record(engine: Engine) -> None:
    """Writes return the record that they replace, and slots are independent."""
    assert engine.get(5, b"k") is None
    assert engine.delete(5, b"k") is None
    assert engine.put(5, b"k", b"1") is None
    assert engine.put(5, b"k", b"2") == b"1"
    assert engine.get(5, b"k") == b"2"
    assert engine.get(6, b"k") is None
    assert (engine.slot_size(5), engine.slot_size(6)) == (1, 0)
    assert engine.delete(5, b"k") == b"2"
    assert engine.get(5, b"k") is None
    assert engine.slot_size(5) == 0


def test_engine_deletes_one_slot(engine: Engine) -> None:
    """Other slots keep their keys."""
    for slot in (4, 5, 6):
        engine.put(slot, b"k", b"v")
    engine.delete_slots([5])
    assert [engine.slot_size(slot) for slot in (4, 5, 6)] == [1, 0, 1]
    assert list(engine.items(5)) == []


@pytest.mark.parametrize("size", [0, 1, 20, MANY + 50])
@pytest.mark.parametrize("limit", [1, 7, 10_000])
def test_engine_scan_returns_a_slot_in_order(engine: Engine, size: int, limit: int) -> None:
    """A scan returns all keys in the order (position, key), and at least `limit` per call."""
    names = [b"key:%d" % number for number in range(size)]
    for name in names:
        engine.put(3, name, b"v")
    found: list[bytes] = []
    start = 0
    while start != POSITION_END:
        keys, start = engine.scan(3, start, limit)
        assert len(keys) >= limit or start == POSITION_END
        found += keys
    assert found == sorted(names, key=lambda name: (scan_position(name), name))


def test_engine_scan_returns_keys_of_one_position_together(engine: Engine) -> None:
    """Keys with the same CRC-32 are not separated, since a cursor could not name the second."""
    first, second = b"plumless", b"buckeroo"
    assert scan_position(first) == scan_position(second)
    engine.put(1, first, b"v")
    engine.put(1, second, b"v")
    assert engine.scan(1, 0, 1) == ([second, first], POSITION_END)


@pytest.mark.slow
def test_engine_scan_sees_changes_between_calls(engine: Engine) -> None:
    """Each call returns the keys of a model from its position on."""
    seed = random.randrange(2**32)
    print("seed", seed)
    chance = random.Random(seed)
    model: set[bytes] = set()
    for number in range(MANY * 2):
        model.add(b"%d" % number)
        engine.put(0, b"%d" % number, b"v")
    start = 0
    for _ in range(500):
        name = b"%d" % chance.randrange(MANY * 3)
        if chance.random() < 0.5:
            engine.put(0, name, b"v")
            model.add(name)
        else:
            engine.delete(0, name)
            model.discard(name)
        keys, following = engine.scan(0, start, 5)
        rest = sorted((scan_position(key), key) for key in model if scan_position(key) >= start)
        assert keys == [key for _, key in rest[: len(keys)]]
        start = 0 if following == POSITION_END else following


@pytest.mark.parametrize("seed", seeds(2, 10))
def test_engine_members_are_an_ordered_map(engine: Engine, seed: int) -> None:
    """Random writes, ranges from both ends, counts and reads agree with a model."""
    print("seed", seed)
    rng = random.Random(seed)
    members = engine.members(7, 1)
    other = engine.members(7, 2)
    other.put(b"n", b"another's")
    model: dict[bytes, bytes] = {}
    names = [rng.randbytes(rng.randrange(4)) for _ in range(rng.choice((5, 2000)))]
    for number in range(3000):
        name = rng.choice(names)
        if rng.random() < 0.03:
            several = rng.sample(sorted(set(names)), rng.choice((1, min(1000, len(set(names))))))
            members.store_many(several, [b"%d" % number] * len(several))
            model.update(dict.fromkeys(several, b"%d" % number))
        elif rng.random() < 0.03:
            several = rng.sample(sorted(model), rng.randrange(len(model) + 1))
            members.delete_many(several)
            for each in several:
                del model[each]
        elif rng.random() < 0.3:
            assert members.delete(name) == model.pop(name, None)
        else:
            assert members.put(name, b"%d" % number) == model.get(name)
            model[name] = b"%d" % number
        if number % 50:
            continue
        low, high = rng.choice(names), rng.choice([None, *names[:5]])
        rest = sorted((name, model[name]) for name in model if low <= name and (high is None or name < high))
        offset, limit = rng.randrange(4), rng.choice((None, 0, 1, 10))
        end = None if limit is None else offset + limit
        assert members.range(low, high) == rest
        assert members.range(low, high, offset=offset, limit=limit) == rest[offset:end]
        assert members.range(low, high, offset=offset, limit=limit, reverse=True) == rest[::-1][offset:end]
        chosen = members.columns(low, high, offset=offset, limit=limit)
        assert list(zip(*chosen, strict=True)) == rest[offset:end]
        assert members.names(low, high, offset=offset, limit=limit) == chosen[0]
        assert members.count(low, high) == len(rest)
        assert members.get_many([low, b"none"]) == [model.get(low), model.get(b"none")]
    assert members.range() == sorted(model.items())
    assert members.count() == len(model)
    copy = engine.members(8, 3)
    copy.copy_from(members)
    members.put(b"later", b"")
    assert copy.range() == sorted(model.items())
    engine.drop_members(7, 1)
    assert engine.members(7, 1).range() == []
    assert engine.members(7, 2).get(b"n") == b"another's"


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_engine_large_batches_of_members_agree_with_a_model(engine: Engine, seed: int) -> None:
    """A batch is scattered, or is a run in either direction.  A copy that shares members stays as it is."""
    print("seed", seed)
    rng = random.Random(seed)
    members = engine.members(7, 1)
    model: dict[bytes, bytes] = {}
    prefixes = rng.sample([b"", b"m", b"\xff" * 8, b"the same first bytes"], 2)
    names = sorted({rng.choice(prefixes) + rng.randbytes(rng.choice((2, 9))) for _ in range(9000)})
    for number in range(2, 14):
        copy, copied = engine.members(7, number), sorted(model.items())
        if number % 2:
            copy.copy_from(members)
        count, first = rng.choice((100, 3000, len(names))), rng.choice((0, rng.randrange(len(names))))
        run = names[first : first + count]
        batch = rng.choice((run, run[::-1], rng.choices(names, k=count)))
        assert members.get_many(batch) == list(map(model.get, batch))
        written: dict[bytes, bytes | None] = dict.fromkeys(
            batch, value := rng.choice((None, b"", b"v" * 600))
        )
        if rng.random() < 0.5:
            changed = [name for name in written if model.get(name) != value]
            assert members.assign_many(batch, value) == (changed, list(map(model.get, changed)))
        else:
            written = {name: None if name in model and rng.random() < 0.7 else name for name in batch}
            members.store_many(list(written), list(written.values()))
        model = {name: each for name, each in (model | written).items() if each is not None}
        assert members.range() == sorted(model.items())
        for rank, name in list(enumerate(sorted(model)))[::97]:
            assert (members.count(b"", name), members.get(name)) == (rank, model[name])
        assert copy.range() == (copied if number % 2 else [])


@pytest.mark.parametrize("seed", seeds(2, 20))
def test_engine_read_view_does_not_show_later_writes(engine: Engine, seed: int) -> None:
    """Every key and record is returned once and unchanged, also if it is deleted meanwhile."""
    print("seed", seed)
    rng = random.Random(seed)
    names = [b"key:%d" % number for number in range(3 * MANY)]
    slots: dict[int, int] = {}  # the slot of each collection

    def write_member(number: int) -> None:
        of = abs(rng.choice([*slots, len(slots) + 1, 1, 1, 1]))
        if -of in slots:
            return
        slot = slots.setdefault(of, rng.randrange(5))
        if not slot:
            new = len(slots) + 1
            slots[new] = rng.randrange(1, 5)
            engine.move_members(slot, of, slots[new], new, 0)
            del slots[of]
            slots[-of] = 0  # ids are not reused
        elif rng.random() < 0.4:
            engine.members(slot, of).delete(rng.choice(names))
        elif rng.random() < 0.05:
            several = rng.sample(names, rng.choice((3, 600)))
            engine.members(slot, of).store_many(several, [b"%d" % number] * len(several))
        elif rng.random() < 0.05:
            engine.members(slot, of).delete_many(engine.members(slot, of).names(limit=rng.choice((3, 600))))
        elif rng.random() < 0.002:
            engine.drop_members(slot, of)
            del slots[of]
            slots[-of] = 0
        else:
            engine.members(slot, of).put(rng.choice(names), b"%d" % number)

    def write(number: int) -> None:
        slot = rng.choice((1, 1, 1, 1, 2, 3))
        if rng.random() < 0.5:
            write_member(number)
        elif rng.random() < 0.4:
            engine.delete(slot, rng.choice(names))
        elif rng.random() < 0.001:
            engine.delete_slots([slot])
        else:
            engine.put(slot, rng.choice(names), b"%d" % number)

    for number in range(rng.choice((100, 3000))):
        write(number)
    expected = {(slot, key, 0): record for slot in range(5) for key, record in engine.items(slot)}
    for of, slot in [(of, slot) for of, slot in slots.items() if of > 0]:
        expected |= {(slot, name, of): value for name, value in engine.members(slot, of).range()}
    write_checkpoint(engine)
    view = engine.open_read_view()
    found: list[tuple[tuple[int, bytes, int], bytes]] = []
    while True:
        runs = view.read(rng.choice((1, 10, 300)))
        if not runs:
            break
        for run in runs:
            pairs = zip(run.keys, run.records, strict=True)
            found += (((run.slot, key, run.id), record) for key, record in pairs)
        for number in range(rng.choice((0, 3, 200))):
            write(-number)
        if rng.random() < 0.3:
            engine.lazy_free()
    engine.close_read_view()
    while engine.lazy_free():
        pass
    assert len(found) == len(expected)
    assert dict(found) == expected
    write_checkpoint(engine)
    again = engine.open_read_view()
    engine.close_read_view()
    assert again is not view


MANY_NAMES = [b"%04d" % number for number in range(MANY + 100)]


def load_large_slot(engine: Engine) -> dict[tuple[int, int, bytes], bytes]:
    """Give slot 1 many keys, and two large collections; return all by slot, collection and name."""
    records = [string_body(name) for name in MANY_NAMES]
    engine.load(1, MANY_NAMES, records)
    for number in (1, 2):
        engine.load_members(1, number, MANY_NAMES, records)
    write_checkpoint(engine)
    return {(1, number, name): string_body(name) for number in range(3) for name in MANY_NAMES}


def change_large_slot(engine: Engine, then: str) -> None:
    """Overwrite, delete and add keys and members; `then` says what happens to all of them."""
    new = string_body(b"new")
    for name in MANY_NAMES[::40]:
        engine.put(1, name, new)
        engine.put(1, name + b"+", new)
        for number in (1, 2):
            engine.members(1, number).store_many([name, name + b"+"], [new, new])
    for name in MANY_NAMES[::60]:
        engine.delete(1, name)
        for number in (1, 2):
            engine.members(1, number).delete(name)
    for number in (1, 2):
        if then == "drop":
            engine.drop_members(1, number)
        elif then == "move":
            engine.move_members(1, number, 2, number + 2, 0)
    if then == "flush":
        engine.delete_slots([1])


@pytest.mark.slow
@pytest.mark.parametrize("then", ["keep", "drop", "move", "flush"])
@pytest.mark.parametrize("reads_before", [0, 1, 3])
def test_engine_read_view_keeps_what_it_reads_in_steps(engine: Engine, reads_before: int, then: str) -> None:
    """Changes come before the first step, in the middle of the keys, or in the middle of a collection."""
    expected = load_large_slot(engine)
    view = engine.open_read_view()
    chunks = [chunk for _ in range(reads_before) for chunk in view.read(300)]
    change_large_slot(engine, then)
    while more := view.read(300):
        chunks += more
        engine.lazy_free()
    engine.close_read_view()
    found = [
        ((chunk.slot, chunk.id, name), record)
        for chunk in chunks
        for name, record in zip(chunk.keys, chunk.records, strict=True)
    ]
    assert sorted(found) == sorted(expected.items())


def test_engine_expiry_queue_skips_paused_and_dropped_slots(engine: Engine) -> None:
    """The first deadline is the earliest of all other slots."""
    queue = Keyspace(engine, range(4)).expiry_queue
    deadlines = [(10 + slot, slot, b"k") for slot in range(4)]
    for deadline_ms, slot, key in deadlines:
        engine.load(slot, [key], [with_deadline(string_body(b"v"), deadline_ms)])
    queue.load(deadlines)
    assert queue.first() == deadlines[0]
    queue.pause_slots([0, 1])
    assert queue.first() == deadlines[2]
    queue.pause_slots([0])
    assert queue.first() == deadlines[1]
    queue.pause([1, 2, 3])
    assert queue.first() is None
    queue.resume([2, 3])
    queue.drop_slots([2])
    engine.delete_slots([2])
    while engine.lazy_free():
        pass
    assert queue.first() == deadlines[3]


def test_engine_commit_remembers_the_entry(engine: Engine) -> None:
    """The engine stores the index of the last applied entry."""
    assert engine.last_applied == 0
    engine.commit(42)
    assert engine.last_applied == 42


@pytest.mark.parametrize("engine", ["hash"], indirect=True)
def test_memory_of_long_values_is_freed_in_smaller_steps(engine: Engine) -> None:
    """Freeing 300 MB at once would be a pause; a step frees at most 5000 short values, or as much work."""
    members = engine.members(1, 1)
    piece = bytes(64 * 1024)
    references = sys.getrefcount(piece)
    for number in range(2000):
        members.put(b"%d" % number, piece)
    engine.drop_members(1, 1)
    assert engine.lazy_free()
    assert 1500 < sys.getrefcount(piece) - references < 2000
    while engine.lazy_free():
        pass
    assert sys.getrefcount(piece) == references


@pytest.mark.parametrize("seed", seeds(3, 20))
def test_engine_finds_occupied_slots_and_keys_by_rank(engine: Engine, seed: int) -> None:
    """The result is that of visiting every slot."""
    rng = random.Random(seed)
    for number in range(150):
        engine.put(rng.choice((0, 127, 128, SLOTS - 1, rng.randrange(SLOTS))), b"%d" % number, b"$")
    for first, end in [(0, SLOTS), (128, 128), *(sorted(rng.sample(range(SLOTS), 2)) for _ in range(3))]:
        slots = list(filter(engine.slot_size, range(first, end)))
        assert list(engine.occupied([range(first, end)])) == slots
        places = [(slot, nth) for slot in slots for nth in range(engine.slot_size(slot))]
        found = [engine.sizes.locate_key(first, end, nth) for nth in range(len(places) + 2)]
        assert found == [*places, (end, 0), (end, 1)]
