"""How many keys the databases other than 0 have in each slot; database 0 has the rest.

Hashes with fields that expire are counted for every database.

The counts match the engine's contents, also in slots that are being imported.  They are part of snapshots
and checkpoints, so that a start reads no keys.  No count is 0, and no database is empty.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from redraft.base.databases import database_of
from redraft.storage.engine.value_record import deadline_of

BySlot = dict[int, dict[int, int]]
"""By database, then by slot."""


class DatabaseCounts:
    """Those of one keyspace."""

    __slots__ = ("expiring", "keys", "only_fields", "with_fields")

    def __init__(self) -> None:
        self.keys: BySlot = {}
        self.expiring: BySlot = {}
        """The keys in the expiry queue."""
        self.with_fields: BySlot = {}
        """The hashes with fields that expire."""
        self.only_fields: BySlot = {}
        """Those of them whose key does not expire."""

    @property
    def _all(self) -> tuple[BySlot, ...]:
        return self.keys, self.expiring, self.with_fields, self.only_fields

    def add(self, slot: int, key: bytes, keys: int, expiring: int) -> None:
        """Change the counts of a stored key's database."""
        if database := database_of(key):
            if keys:
                _add(self.keys, database, slot, keys)
            if expiring:
                _add(self.expiring, database, slot, expiring)

    def add_hash(self, slot: int, key: bytes, record: bytes, change: int) -> None:
        """A hash with fields that expire was stored (1) or deleted (-1)."""
        _add(self.with_fields, database_of(key), slot, change)
        if deadline_of(record) is None:
            _add(self.only_fields, database_of(key), slot, change)

    def drop_slots(self, slots: Sequence[int]) -> None:
        """All keys of these slots were deleted."""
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


def totals(counts: BySlot, without: Collection[int]) -> Counter[int]:
    """Return counts by database, for all slots but some."""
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
