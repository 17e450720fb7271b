"""Fills a keyspace with the chunks of a snapshot.

Loading maintains the counts and the expiry queue.  It is no command's write, so it has no journal, and
neither observers nor WATCH learn of it.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

from redraft.storage.engine.interface import Chunk
from redraft.storage.engine.value_record import (
    BODY_AT,
    EXPIRING,
    SELF_CONTAINED,
    STRINGS,
    letters_of,
    memory_bytes,
)
from redraft.storage.keyspace.keyspace import Keyspace


def load_chunk(keyspace: Keyspace, chunk: Chunk) -> None:
    """Store keys or members.  The size of members is accounted for by their collection's record."""
    if chunk.id:
        keyspace.engine.load_members(chunk.slot, chunk.id, chunk.keys, chunk.records)
    else:
        load_keys(keyspace, chunk.slot, chunk.keys, chunk.records)


def load_keys(keyspace: Keyspace, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
    """Store new keys, even if they have expired."""
    keyspace.engine.load(slot, keys, records)
    is_owned = slot not in keyspace.importing
    keyspace.key_count += len(keys) * is_owned
    if STRINGS.issuperset(map(itemgetter(0), records)):  # Plain strings have no members or expiry.
        keyspace.count_bytes(slot, sum(map(len, keys)) + sum(map(len, records)))
        return
    size_of = len if SELF_CONTAINED.issuperset(letters_of(records)) else memory_bytes
    keyspace.count_bytes(slot, sum(map(len, keys)) + sum(map(size_of, records)))
    expiring = [
        (int.from_bytes(record[1:BODY_AT], "big"), slot, key)
        for key, record in zip(keys, records, strict=True)
        if record[0] == EXPIRING
    ]
    if expiring:
        keyspace.expiring_count += len(expiring) * is_owned
        keyspace.weights.add(slot, len(expiring), 0)
        keyspace.expiry_queue.load(expiring)
