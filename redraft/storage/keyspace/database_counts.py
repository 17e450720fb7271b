"""Counts the keys of each database per slot, except for database 0, whose count is the remainder.

Hashes with fields that expire are counted for every database.  The hidden keys of uploads are part of
the remainder, and are also counted on their own, so that commands can leave them out.

The counts match the engine's contents, also in slots that are being imported.  They are part of snapshots and
checkpoints, so that startup need not read any keys.  Zero counts and empty databases are omitted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Sequence
from typing import Final

from redraft.accel.scan import key_slot
from redraft.base.databases import COUNTED_UPLOAD_PREFIX, MARK, UPLOAD_PREFIX, database_of
from redraft.storage.engine.value_record import deadline_of

BySlot = dict[int, dict[int, int]]
"""Maps a database number to its count in each slot."""
COUNTED_PREFIXES: Final = MARK, COUNTED_UPLOAD_PREFIX
"""`DatabaseCounts.add` ignores a key that starts with neither of these."""


class DatabaseCounts:
    __slots__ = ("expiring", "keys", "only_fields", "uploads", "with_fields")

    def __init__(self) -> None:
        self.keys: BySlot = {}
        self.expiring: BySlot = {}
        """The counts of keys that are in the expiry queue."""
        self.with_fields: BySlot = {}
        """The counts of hashes with expiring fields."""
        self.only_fields: BySlot = {}
        """The counts of hashes that have expiring fields but no expiry time of their own."""
        self.uploads: BySlot = {}
        """The counts of unfinished uploads, all of which are in database 0 and have an expiry time."""

    @property
    def _all(self) -> tuple[BySlot, ...]:
        return self.keys, self.expiring, self.with_fields, self.only_fields, self.uploads

    def add(self, slot: int, key: bytes, keys: int, expiring: int) -> None:
        """Add the deltas `keys` and `expiring` to the counts of the database that `key` belongs to."""
        if database := database_of(key):
            if keys:
                _add(self.keys, database, slot, keys)
            if expiring:
                _add(self.expiring, database, slot, expiring)
        elif keys and is_counted_upload(slot, key):
            _add(self.uploads, 0, slot, keys)

    def add_hash(self, slot: int, key: bytes, record: bytes, change: int) -> None:
        """Count a hash with expiring fields as stored (`change` is 1) or deleted (-1)."""
        _add(self.with_fields, database_of(key), slot, change)
        if deadline_of(record) is None:
            _add(self.only_fields, database_of(key), slot, change)

    def drop_slots(self, slots: Sequence[int]) -> None:
        """Remove the counts of slots whose keys have all been deleted."""
        for counts in self._all:
            for database, by_slot in list(counts.items()):
                for slot in by_slot.keys() & slots:
                    _add(counts, database, slot, -by_slot[slot])

    def of_slots(self, slots: Sequence[int]) -> DatabaseCounts:
        """Return a copy of the counts of some slots."""
        copy = DatabaseCounts()
        for counts, copied in zip(self._all, copy._all, strict=True):
            for database, by_slot in counts.items():
                for slot in sorted(by_slot.keys() & slots):
                    _add(copied, database, slot, by_slot[slot])
        return copy

    def in_slot(self, database: int, slot: int, size: int) -> int:
        """Return how many of a slot's `size` keys are in a database."""
        if database:
            return self.keys[database].get(slot, 0) if database in self.keys else 0
        return size - sum([by_slot.get(slot, 0) for by_slot in self.keys.values()])

    def uploads_in(self, slots: Container[int]) -> int:
        """Return how many keys of these slots are hidden, because they hold unfinished uploads."""
        return sum([count for slot, count in self.uploads[0].items() if slot in slots]) if self.uploads else 0


def is_upload(slot: int, key: bytes) -> bool:
    """Return whether a stored key holds an upload.  A client's key is always in the slot of its name."""
    return key.startswith(UPLOAD_PREFIX) and key_slot(key) != slot


def is_counted_upload(slot: int, key: bytes) -> bool:
    return key.startswith(COUNTED_UPLOAD_PREFIX) and is_upload(slot, key)


def totals(counts: BySlot, without: Collection[int]) -> Counter[int]:
    """Sum the counts of each database over all slots except those in `without`."""
    return Counter(
        {
            database: sum(by_slot.values()) - sum([by_slot.get(slot, 0) for slot in without])
            for database, by_slot in counts.items()
        }
    )


def _add(counts: BySlot, database: int, slot: int, change: int) -> None:
    by_slot = counts.setdefault(database, {})
    by_slot[slot] = by_slot.get(slot, 0) + change
    if not by_slot[slot]:
        del by_slot[slot]
        if not by_slot:
            del counts[database]
