"""How many keys the databases other than 0 have in each slot; database 0 has the rest.

The counts match the engine's contents, also in slots that are being imported.  They are part of snapshots
and checkpoints, so that a start reads no keys.  No count is 0, and no database is empty.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from redraft.base.databases import database_of

BySlot = dict[int, dict[int, int]]
"""By database, then by slot."""


class DatabaseCounts:
    """Those of one keyspace."""

    __slots__ = ("expiring", "keys")

    def __init__(self) -> None:
        self.keys: BySlot = {}
        self.expiring: BySlot = {}

    def add(self, slot: int, key: bytes, keys: int, expiring: int) -> None:
        """Change the counts of a stored key's database."""
        if database := database_of(key):
            if keys:
                _add(self.keys, database, slot, keys)
            if expiring:
                _add(self.expiring, database, slot, expiring)

    def drop_slots(self, slots: Sequence[int]) -> None:
        """All keys of these slots were deleted."""
        for counts in (self.keys, self.expiring):
            for database, by_slot in list(counts.items()):
                for slot in by_slot.keys() & slots:
                    _add(counts, database, slot, -by_slot[slot])

    def of_slots(self, slots: Sequence[int]) -> DatabaseCounts:
        """Return a copy of the counts of some slots."""
        copy = DatabaseCounts()
        for counts, copied in ((self.keys, copy.keys), (self.expiring, copy.expiring)):
            for database, by_slot in counts.items():
                for slot in sorted(by_slot.keys() & slots):
                    _add(copied, database, slot, by_slot[slot])
        return copy

    def in_slot(self, database: int, slot: int, size: int) -> int:
        """Return how many of a slot's `size` keys are in a database."""
        if database:
            return self.keys[database].get(slot, 0) if database in self.keys else 0
        return size - sum([by_slot.get(slot, 0) for by_slot in self.keys.values()])

    def totals(self, without: Collection[int]) -> dict[int, tuple[int, int]]:
        """Return by database the keys, and those with a deadline, in all slots but some."""

        def total(by_slot: dict[int, int]) -> int:
            return sum(by_slot.values()) - sum([by_slot.get(slot, 0) for slot in without])

        return {each: (total(keys), total(self.expiring.get(each, {}))) for each, keys in self.keys.items()}


def _add(counts: BySlot, database: int, slot: int, change: int) -> None:
    by_slot = counts.setdefault(database, {})
    by_slot[slot] = by_slot.get(slot, 0) + change
    if not by_slot[slot]:
        del by_slot[slot]
        if not by_slot:
            del counts[database]
