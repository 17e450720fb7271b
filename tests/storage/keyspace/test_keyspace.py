"""The keyspace: expiry, undo and counts."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.scan import key_slot
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import collection_id, string_body, with_deadline
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.commands.executors import check_counts
from tests.support.commands.oracle import context, execute_one
from tests.support.storage.python_engines import PythonHashEngine

BODY = string_body(b"v")
RECORDS = st.one_of(st.just(BODY), st.integers(1, 50).map(lambda deadline: with_deadline(BODY, deadline)))
KEYS = st.sampled_from([b"a", b"b", b"c", b"d"])
CHANGES = st.lists(st.tuples(st.integers(0, 2), KEYS, st.one_of(st.none(), RECORDS)), max_size=30)


def keyspace() -> Keyspace:
    """Return an empty keyspace for writing, at time 0."""
    made = Keyspace(HashEngine(), range(SLOTS))
    made.writing = True
    return made


def change(space: Keyspace, changes: list[tuple[int, bytes, bytes | None]]) -> None:
    """A put or a removal."""
    for slot, key, record in changes:
        if record is None:
            space.remove(slot, key)
        else:
            space.put(slot, key, record)


def contents(space: Keyspace) -> list[list[tuple[bytes, bytes]]]:
    """Return all records."""
    return [sorted(space.engine.items(slot)) for slot in range(3)]


@given(before=CHANGES, during=CHANGES)
def test_keyspace_undo_restores_contents_and_counts(
    before: list[tuple[int, bytes, bytes | None]], during: list[tuple[int, bytes, bytes | None]]
) -> None:
    """After any writes of a command."""
    space = keyspace()
    change(space, before)
    space.journal.clear()
    was, first = contents(space), space.next_deadline_ms()
    change(space, during)
    space.undo_command()
    assert contents(space) == was
    assert space.next_deadline_ms() == first
    check_counts(space)


@given(changes=CHANGES, cutoff=st.integers(0, 60), limit=st.integers(1, 5))
def test_keyspace_expires_keys_in_order(
    changes: list[tuple[int, bytes, bytes | None]], cutoff: int, limit: int
) -> None:
    """By (deadline, slot, key), up to the cutoff and the limit; returns their number."""
    space = keyspace()
    change(space, changes)
    space.journal.clear()
    due = sorted(
        (int.from_bytes(record[1:9], "big"), slot, key)
        for slot in range(3)
        for key, record in space.engine.items(slot)
        if record[0] == ord("T")
    )
    gone = [entry for entry in due if entry[0] <= cutoff][:limit]
    assert expire_due(space, cutoff, limit) == len(gone)
    left = [entry for entry in due if entry not in gone]
    assert all(space.engine.get(slot, key) is None for _, slot, key in gone)
    assert all(space.engine.get(slot, key) is not None for _, slot, key in left)
    assert space.next_deadline_ms() == (left[0][0] if left else None)
    check_counts(space)


def test_keyspace_keeps_no_stale_deadlines() -> None:
    """Changing a key's deadline repeatedly does not use up memory."""
    space = Keyspace(PythonHashEngine(), [0])
    for number in range(320):
        space.put(0, b"a", with_deadline(BODY, 1000 + number))
        space.journal.clear()
    assert len(space.engine.table._deadlines) == 1
    assert space.next_deadline_ms() == 1000 + 320 - 1


def test_keyspace_counts_the_contents_of_its_engine() -> None:
    """A keyspace over a filled engine has the keys and their deadlines."""
    engine = HashEngine()
    engine.put(1, b"a", BODY)
    engine.put(2, b"b", with_deadline(BODY, 77))
    engine.put(9, b"other", BODY)
    space = Keyspace(engine, range(3))
    assert (space.key_count, space.expiring_count, space.next_deadline_ms()) == (2, 1, 77)


def test_keyspace_clear_deletes_owned_slots_only() -> None:
    """With their counts and deadlines."""
    engine = HashEngine()
    engine.put(9, b"other", BODY)
    space = Keyspace(engine, range(3))
    space.put(1, b"a", with_deadline(BODY, 5))
    slot_deletion.clear(space)
    assert (space.key_count, space.used_bytes, space.next_deadline_ms()) == (0, 0, None)
    assert engine.get(1, b"a") is None
    assert engine.get(9, b"other") == BODY


def test_undo_does_not_keep_the_members_of_a_key_whose_removal_was_committed() -> None:
    """A delivery to a change stream commits the stream's expiry, and may then be refused."""
    ctx, slot = context(), key_slot(b"stream")
    execute_one(ctx, [b"XADD", b"stream", b"*", b"field", b"value"])
    space = ctx.keyspace
    number = collection_id(space.engine.get(slot, b"stream"))
    assert space.engine.members(slot, number).range()
    space.remove(slot, b"stream")
    space.commit_command()
    space.undo_command()
    assert not space.engine.members(slot, number).range()
