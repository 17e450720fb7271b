"""Moves or copies a key to another name, together with the members of its collection.

The engine stores members by slot and collection id.  They therefore stay where they are if a key is renamed
within its slot, and get a new id otherwise.  The journal has only the records.
"""

from __future__ import annotations

from collections.abc import Mapping

from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.engine.value_record import collection_id, collection_size, memory_bytes, with_id
from redraft.storage.keyspace.keyspace import Keyspace


def rename(keyspace: Keyspace, slot: int, key: bytes, to_slot: int, to_key: bytes) -> None:
    """Move a key and its collection to another name; this cannot be undone."""
    record = keyspace.delete_record(slot, key)
    assert record is not None
    keyspace.journal.append((slot, key, record))
    number = collection_id(record)
    if number:
        keyspace.dropped.pop()
        if to_slot != slot:  # The engine stores members by slot and id.
            new_number = keyspace.new_collection()
            keyspace.engine.move_members(slot, number, to_slot, new_number, memory_bytes(record))
            record = with_id(record, new_number)
            if keyspace.tracker is not None:
                keyspace.tracker.on_collection_dropped(slot, number)
            number = new_number
        if keyspace.tracker is not None:
            keyspace.tracker.on_collection_replaced(to_slot, number, collection_size(record)[0])
    keyspace.put(to_slot, to_key, record)


def rename_all(keyspace: Keyspace, slot: int, names: Mapping[bytes, bytes]) -> None:
    """Rename several keys of a slot simultaneously, which cannot be undone.

    Each new name must be unused once all the old names are removed.
    """
    records = {key: record for key in names if (record := keyspace.find(slot, key)) is not None}
    dropped = len(keyspace.dropped)
    for key in records:
        keyspace.remove(slot, key)
    del keyspace.dropped[dropped:]
    for key, record in records.items():
        if keyspace.tracker is not None and (number := collection_id(record)):
            keyspace.tracker.on_collection_replaced(slot, number, collection_size(record)[0])
        keyspace.put(slot, names[key], record)


def release(keyspace: Keyspace, slot: int, key: bytes) -> None:
    """Delete a key but keep its members, which now belong to another key in the same slot."""
    record = keyspace.delete_record(slot, key)
    assert record is not None
    keyspace.journal.append((slot, key, record))
    keyspace.dropped.pop()


def copy(keyspace: Keyspace, slot: int, key: bytes, to_slot: int, to_key: bytes) -> None:
    """Copy a key and its collection to another name."""
    record = keyspace.engine.get(slot, key)
    assert record is not None
    number = collection_id(record)
    if number:
        new_number = keyspace.new_collection()
        count_copy(keyspace, record)
        keyspace.engine.copy_members(slot, number, to_slot, new_number, memory_bytes(record))
        record = with_id(record, new_number)
        keyspace.filled(keyspace.engine.members(to_slot, new_number), collection_size(record)[0])
    keyspace.put(to_slot, to_key, record)


def count_copy(keyspace: Keyspace, record: bytes) -> None:
    """Charge the request budget for copying a collection.  Only an overlay has to read the members."""
    keyspace.budget.visit(collection_size(record)[0])
    if isinstance(keyspace.engine, OverlayEngine):
        keyspace.budget.build(memory_bytes(record))
