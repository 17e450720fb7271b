"""The slot copier and the write tracker: bounded steps, and each key only as often as needed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.accel.scan import key_slot
from redraft.replica.state.migration.imported_keys import Operation, item_count, key_by_key
from redraft.replica.state.migration.slot_copier import READ_KEYS_MAX, STEP_SLOTS_MAX, Cursor, SlotCopier
from redraft.replica.state.migration.slot_copy import Progress, SlotCopy
from redraft.replica.state.migration.write_history import WriteHistory, observe
from redraft.replica.state.migration.write_tracker import MEMBER_BATCH_MAX, WriteTracker
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Engine
from redraft.storage.engine.layered_store import SCAN_NAMES_MAX
from redraft.storage.engine.value_record import STRING
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.recent_writes import Precision
from redraft.storage.keyspace.slot_ownership import OutgoingMigration, SlotOwnership
from redraft.storage.stores import registry
from redraft.topology.slots import SLOTS, ranges_of
from tests.rules import checks, cluster_rules
from tests.support.commands.executors import without_packing
from tests.support.commands.migrations import Group
from tests.support.storage.python_engines import PythonDiskEngine

A, B = key_slot(b"{a}"), key_slot(b"{b}")


@pytest.fixture(params=["hash", *registry.STORES])
def group(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Group]:
    """A group that owns all slots, on an engine of each kind."""
    engine: Engine = HashEngine()
    if request.param == "uncached":
        engine = PythonDiskEngine(registry.opener("btree")(tmp_path))
    elif request.param != "hash":
        engine = DiskEngine(registry.opener(request.param)(tmp_path))
    with without_packing():  # a packed collection is copied like a string
        yield Group(range(SLOTS), engine)
    engine.close()


def write_checkpoint(group: Group) -> None:
    """Write a checkpoint, if the engine is on disk, so that all data is in the store."""
    engine = group.keyspace.engine
    if isinstance(engine, DiskEngine):
        engine.begin_checkpoint(b"")
        engine.write_checkpoint()
        engine.finish_checkpoint()


def begin(group: Group, *slots: int) -> tuple[WriteTracker, SlotCopier]:
    """Start to copy slots."""
    keyspace = group.keyspace
    observe(keyspace, 1, slots, keyspace.index).tracker = tracker = WriteTracker(keyspace)
    return tracker, SlotCopier(keyspace, tracker, Cursor(ranges_of(slots)))


def steps(copier: SlotCopier, keys_max: int, bytes_max: int) -> list[list[Operation]]:
    """Return the operations of all steps."""
    results = []
    while not copier.finished:
        results.append(list(key_by_key(copier.step(keys_max, bytes_max))))
        assert len(results) < 100_000
    return results


def copy_all(group: Group, *slots: int) -> tuple[WriteTracker, SlotCopier]:
    """Copy slots completely."""
    tracker, copier = begin(group, *slots)
    steps(copier, 1000, 1 << 20)
    assert not tracker.remaining
    return tracker, copier


def size(operation: Operation) -> int:
    """Return the bytes of keys, names and values in an operation."""
    if operation[0] == "m":
        return sum(map(len, operation[3])) + sum(map(len, operation[4]))
    return sum(len(each) for each in operation[2:] if isinstance(each, bytes))


def copied(results: list[list[Operation]]) -> tuple[dict[bytes, bytes], dict[tuple[int, bytes], bytes], int]:
    """Return the copied keys and members, and their number including repetitions."""
    keys: dict[bytes, bytes] = {}
    members: dict[tuple[int, bytes], bytes] = {}
    count = 0
    for operation in (each for step in results for each in step):
        count += item_count(operation)
        if operation[0] == "k":
            keys[operation[2]] = operation[3]
        else:
            assert operation[0] == "m"
            for name, value in zip(operation[3], operation[4], strict=True):
                members[operation[2], name] = value
    return keys, members, count


@pytest.mark.parametrize("settled", [False, True])
def test_copier_copies_each_key_once_in_small_steps(group: Group, *, settled: bool) -> None:
    """No step exceeds its limits by more than one value."""
    for number in range(0, 3000, 100):
        words = [b"%b{a}%d" % (word, n) for n in range(number, number + 100) for word in (b"", b"value ")]
        group.entry([[b"MSET", *[word.replace(b"value {a}", b"v") for word in words]]])
    group.entry([[b"RPUSH", b"{a}list", *(b"%d" % n for n in range(2000))]])
    group.entry([[b"SADD", b"{a}set", b"x", b"y"]])
    group.ask("SET {b}other v")
    if settled:
        write_checkpoint(group)
    tracker, copier = begin(group, A)
    results = steps(copier, 70, 1000)
    assert max(sum(map(item_count, step)) for step in results) <= 70
    assert max(sum(map(size, step)) for step in results) <= 1000 + 100
    keys, members, count = copied(results)
    assert count == len(keys) + len(members) == 3002 + 2002
    assert keys == dict(group.keyspace.engine.items(A))
    assert not tracker.remaining


def test_copier_passes_empty_slots_in_steps(group: Group) -> None:
    """The number of slots per step is limited too."""
    group.ask("SET {a}1 v")
    _, copier = begin(group, *range(SLOTS))
    results = steps(copier, 100, 1000)
    assert len(results) >= SLOTS // STEP_SLOTS_MAX
    assert copied(results)[2] == 1


def test_large_values_are_copied_one_per_step(group: Group) -> None:
    """Large keys, large members, and those written again."""
    large = b"v" * 5000
    group.entry([[b"HSET", b"{a}hash", *(word for n in range(50) for word in (b"%d" % n, large))]])
    for number in range(20):
        group.entry([[b"SET", b"{a}%d" % number, large]])
    tracker, copier = begin(group, A)
    results = steps(copier, 1000, 6000)
    assert max(sum(map(size, step)) for step in results) <= 6000 + 5100
    assert copied(results)[2] == 71
    group.entry([[b"HSET", b"{a}hash", *(word for n in range(50) for word in (b"%d" % n, large))]])
    assert tracker.remaining == 51, "the members and the record of their key"
    given = 0
    while operations := tracker.take(1000, 6000):
        assert sum(map(size, operations)) <= 6000 + 5100
        given += sum(map(item_count, operations))
    assert (given, tracker.remaining) == (51, 0)


@pytest.mark.parametrize("group", ["hash", "uncached"], indirect=True)
def test_recently_deleted_keys_are_skipped_in_bounded_steps(group: Group) -> None:
    """For example the deleted head of a queue, on disk engines."""
    count = 4 * SCAN_NAMES_MAX
    group.entry([[b"RPUSH", b"{a}list", *(b"%d" % n for n in range(count))]])
    write_checkpoint(group)
    group.entry([[b"LPOP", b"{a}list", b"%d" % (count - 1)]])
    _, copier = begin(group, A)
    results = steps(copier, READ_KEYS_MAX, 100_000)
    assert copied(results)[2] == 2
    if group.keyspace.engine.on_disk:
        assert len(results) > 4


@pytest.mark.parametrize("group", ["hash", "uncached"], indirect=True)
def test_recently_written_keys_are_copied_in_bounded_steps(group: Group) -> None:
    """Writes between the steps do not prevent the end."""
    for number in range(0, 2 * SCAN_NAMES_MAX, 500):
        group.entry([[b"MSET", *(b"{a}%d" % (n // 2) for n in range(2 * number, 2 * number + 1000))]])
    _, copier = begin(group, A)
    results = []
    while not copier.finished:
        results.append(list(key_by_key(copier.step(10_000, 1 << 20))))
        group.entry([[b"SET", b"{a}new%d" % len(results), b"v"]])
    assert copied(results)[2] >= 2 * SCAN_NAMES_MAX


def test_tracker_returns_written_keys_only(group: Group) -> None:
    """Written keys and members are returned once, with their current values."""
    group.entry(
        [[b"HSET", b"{a}hash", b"f", b"1", b"g", b"2"], [b"SET", b"{a}1", b"v"], [b"SET", b"{a}2", b"v"]]
    )
    tracker, _ = copy_all(group, A)
    group.entry(
        [[b"SET", b"{a}1", b"x"], [b"SET", b"{a}1", b"y"], [b"DEL", b"{a}2"], [b"SET", b"{b}1", b"v"]]
    )
    group.entry(
        [[b"HSET", b"{a}hash", b"f", b"3"], [b"HDEL", b"{a}hash", b"g"], [b"HSET", b"{a}hash", b"f", b"4"]]
    )
    assert tracker.remaining == 5
    operations = tracker.take(100, 10_000)
    engine = group.keyspace.engine
    record = engine.get(A, b"{a}hash")
    found = {(each[0], *each[2:3]): each[3:] for each in operations}
    assert found["k", b"{a}1"] == (b"$1\r\ny\r\n",)
    assert found["d", b"{a}2"] == ()
    assert found["k", b"{a}hash"] == (record,)
    assert [item_count(each) for each in operations if each[0] in {"m", "r"}] == [1, 1]
    assert not tracker.remaining
    assert tracker.take(100, 10_000) == []


def test_short_lived_collections_are_not_tracked(group: Group) -> None:
    """A queue that is often empty creates a new collection each time."""
    group.entry([[b"RPUSH", b"{a}old", b"x"]])
    tracker, _ = copy_all(group, A)
    for _ in range(50):
        group.entry([[b"RPUSH", b"{a}queue", b"x"], [b"LPOP", b"{a}queue"]])
    assert tracker.remaining == 1
    assert tracker.take(10, 1000) == [("d", A, b"{a}queue")]
    group.entry([[b"RPUSH", b"{a}queue", b"x"]])
    assert len(tracker.take(10, 1000)) == 2
    group.ask("DEL {a}queue {a}old")
    assert [each[0] for each in tracker.take(10, 1000)] == ["x", "x", "d", "d"]
    assert not tracker.remaining


@pytest.mark.parametrize("command", ["RENAME {a}big {a}new", "COPY {a}big {a}new", "RENAME {b}big {a}new"])
def test_replaced_collection_counts_all_members(group: Group, command: str) -> None:
    """They are also copied in limited steps, because `remaining` decides when slots are frozen."""
    count = 3 * MEMBER_BATCH_MAX
    for key in (b"{a}big", b"{b}big"):
        group.entry([[b"SADD", key, *(b"%d" % n for n in range(count))]])
    tracker, _ = copy_all(group, A)
    group.ask(command)
    assert count < tracker.remaining <= count + 3
    given: set[bytes] = set()
    before = tracker.remaining + 1
    while tracker.remaining:
        assert tracker.remaining < before
        before = tracker.remaining
        operations = tracker.take(50, 100_000)
        assert sum(map(item_count, operations)) <= 50
        given.update(name for each in operations if each[0] == "m" for name in each[3])
    assert len(given) == count


def test_flushed_slots_are_emptied_first(group: Group) -> None:
    """FLUSHALL replaces earlier changes; later ones follow it."""
    group.entry([[b"SADD", b"{a}set", b"x"], [b"SET", b"{a}1", b"v"]])
    tracker, _ = copy_all(group, A, B)
    group.entry([[b"SADD", b"{a}set", b"y", b"z"], [b"FLUSHALL"], [b"SET", b"{a}2", b"v"]])
    assert tracker.remaining == 2
    assert tracker.take(10, 1000) == [("e", A), ("k", A, b"{a}2", b"$1\r\nv\r\n")]
    assert not tracker.remaining


def test_expired_keys_are_tracked(group: Group) -> None:
    """Whether an entry or a command removes them."""
    group.entry([[b"SET", b"{a}1", b"v", b"PX", b"5"], [b"SET", b"{a}2", b"v", b"PX", b"5"]])
    tracker, _ = copy_all(group, A)
    group.now_ms += 10
    assert group.entry([[b"GET", b"{a}1"]]) == [b"$-1\r\n"]
    assert tracker.remaining == 1
    assert expire_due(group.keyspace, group.now_ms, 10) == 1
    assert sorted(tracker.take(10, 1000)) == [("d", A, b"{a}1"), ("d", A, b"{a}2")]


def test_undone_writes_are_not_tracked(group: Group) -> None:
    """A command that fails halfway has changed nothing."""
    group.entry([[b"RPUSH", b"{a}list", b"x"]])
    tracker, _ = copy_all(group, A)
    assert group.ask("LSET {a}list 5 y").startswith(b"-ERR")
    assert group.ask("INCR {a}list").startswith(b"-WRONGTYPE")
    assert not tracker.remaining


def test_copied_collections_are_deleted_again(group: Group) -> None:
    """A collection created and copied after the start of the copy can be deleted again."""
    group.entry([[b"SET", b"{a}1", b"v"]])
    tracker, copier = begin(group, A)
    group.entry([[b"RPUSH", b"{a}list", b"x"]])
    steps(copier, 10, 1000)
    group.ask("DEL {a}list")
    assert sorted(tracker.take(10, 1000)) == [("d", A, b"{a}list"), ("x", A, 1)]


def test_replaced_collection_is_not_continued(group: Group) -> None:
    """The key is replaced or deleted while its collection is being copied."""
    for replaced in (True, False):
        group.entry([[b"SADD", b"{a}set", *(b"%d" % n for n in range(100))]])
        write_checkpoint(group)
        tracker, copier = begin(group, A)
        copier.step(20, 1000)
        group.ask("DEL {a}set")
        if replaced:
            group.ask("SADD {a}set x")
        assert copied(steps(copier, 1000, 100_000))[2] == 0
        while tracker.remaining:
            tracker.take(100, 1000)
        group.ask("DEL {a}set")
        engine = group.keyspace.engine
        assert not isinstance(engine, HashEngine) or A not in engine.table.used_slots()


@checks(cluster_rules.WRITES_DURING_COPY_RESENT)
def test_member_written_after_the_copy_is_sent_again(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if the engine has dropped the member map that a client used before."""
    names = [b"{a}%d" % number for number in range(20)]
    group.entry([[b"HSET", name, b"f", b"old"] for name in names])
    write_checkpoint(group)
    assert group.read([[b"HGET", name, b"f"] for name in names]) == [b"$3\r\nold\r\n"] * 20
    tracker, copier = begin(group, A)
    steps(copier, 5, 10_000)
    group.entry([[b"HSET", name, b"f", b"new"] for name in names])
    values = []
    while tracker.remaining:
        for operation in tracker.take(100, 10_000):
            if operation[0] == "m":
                values += operation[4]
    assert len(values) == 20
    assert set(values) == {values[0]}
    assert b"new" in values[0]


def test_resumed_copy_repeats_a_slot_with_an_unseen_write_from_before_the_switch() -> None:
    """By the rules of 0.2 a part of an upload does not count as a change of its slot."""
    keyspace = Keyspace(HashEngine(), [A])
    keyspace.raise_precision(Precision.BUCKET)
    ownership = SlotOwnership([A])
    ownership.outgoing[1] = OutgoingMigration([A], target=2, attempt=1, index=1)
    keyspace.set_ownership(ownership)
    keyspace.index = 3
    keyspace.put(A, b"{a}upload", bytes([STRING]) + b"part")
    keyspace.commit_unseen()
    keyspace.index = 4
    keyspace.raise_precision(Precision.KEY)

    def repeated_slots(copied_until: int) -> int:
        history = WriteHistory(keyspace, 1, [A], applied_index=5)
        return SlotCopy(keyspace, history, Progress(copied_until, Cursor([]), 0)).repeated_slots

    assert repeated_slots(2) == 1
    assert repeated_slots(4) == 0
