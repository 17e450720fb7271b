"""The twin of the C table (`native/engine/table.h`).

`redraft/accel/_engine.pyi` describes the methods.  Nothing here is optimized: a map is a sorted list, a copy
takes linear time, and memory is freed at once.  Commands don't run on these classes, but in their handlers.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from itertools import islice
from typing import Any

from sortedcontainers import SortedList

from redraft.accel.by_slot import SlotNumbers
from redraft.storage.engine.interface import KEYS, POSITION_END, KeyPage, scan_name, scan_position
from redraft.storage.engine.memtable import MISSING
from redraft.storage.engine.store_format import HEADS, WITH_HEADS, WITHOUT_HEADS, head_of, prefix_of
from redraft.storage.engine.value_record import LABEL_BYTES, due_of

Row = tuple[int, bytes, bytes | None]
"""A (sort order, name, value) tuple.  The value is None only in a memtable, for a deleted name."""
Values = list[bytes | None]


def _order(number: int, name: bytes) -> int:
    return scan_position(name) if number == KEYS else 0


class PythonTable:
    """Sorted maps by slot and id, and the deadlines of the keys in them."""

    def __init__(self) -> None:
        self._maps: defaultdict[int, dict[int, list[Row]]] = defaultdict(dict)
        self._deadlines: SortedList[tuple[int, int, bytes]] = SortedList()
        self._is_paused: dict[int, bool] = {}

    # ---- reading ----

    def _rows(self, slot: int, number: int) -> list[Row]:
        return self._maps.get(slot, {}).get(number, [])

    def rank(self, slot: int, number: int, name: bytes | None) -> int:
        rows = self._rows(slot, number)
        return len(rows) if name is None else bisect_left(rows, (_order(number, name), name))

    def position_rank(self, slot: int, position: int) -> int:
        return bisect_left(self._rows(slot, KEYS), (position,))

    def slot_size(self, slot: int) -> int:
        return len(self._rows(slot, KEYS))

    def occupied_slots(self, first: int, end: int, count_max: int) -> list[int]:
        return list(islice(filter(self.slot_size, range(first, end)), count_max))

    def locate_key(self, first: int, end: int, nth: int) -> tuple[int, int]:
        counts = SlotNumbers({slot: self.slot_size(slot) for slot in self._maps})
        return counts.locate_key(first, end, nth)

    def lookup(self, slot: int, number: int, name: bytes, default: bytes | None) -> bytes | None:
        rows, at = self._rows(slot, number), self.rank(slot, number, name)
        return rows[at][2] if at < len(rows) and rows[at][1] == name else default

    def lookup_many(self, slot: int, number: int, names: Iterable[bytes]) -> Values:
        return [self.lookup(slot, number, name, None) for name in names]

    def get(self, slot: int, key: bytes) -> bytes | None:
        return self.lookup(slot, KEYS, key, None)

    def read(
        self,
        slot: int,
        number: int,
        first: int,
        end: int,
        bytes_max: int,
        reverse: bool,
        with_values: bool,
        /,
    ) -> tuple[list[bytes], Values]:
        rows = self._rows(slot, number)[first:end]
        names, values = [], []
        for _, name, value in reversed(rows) if reverse else rows:
            if bytes_max <= 0:
                break
            names.append(name)
            bytes_max -= len(name)
            if with_values:
                values.append(value)
                bytes_max -= len(value or b"")
        return names, values

    def scan(self, slots: Iterable[int], start: int, limit: int) -> KeyPage:
        keys: list[bytes] = []
        labels: list[bytes] = []
        slot = -1
        for slot in slots:
            rows = self._rows(slot, KEYS)
            for at in range(self.position_rank(slot, start), len(rows)):
                position, key, record = rows[at]
                if len(keys) >= limit and position != rows[at - 1][0]:
                    return keys, labels, slot, position
                keys.append(key)
                labels.append((record or b"")[:LABEL_BYTES])
            if len(keys) >= limit:
                break
            start = 0
        return keys, labels, slot, POSITION_END

    def used_slots(self) -> list[int]:
        return sorted(slot for slot, maps in self._maps.items() if any(maps.values()))

    def collection_ids(self, slot: int) -> list[int]:
        return sorted(number for number, rows in self._maps[slot].items() if rows and number != KEYS)

    def first_collection(self, slot: int) -> int:
        return next((number for number, rows in self._maps[slot].items() if rows and number != KEYS), KEYS)

    # ---- writing ----

    def set_row(self, slot: int, number: int, name: bytes, value: bytes | None) -> bytes | None:
        """Replace the value of a name and return the old one.  MISSING stands for no row at all."""
        old, at = self.lookup(slot, number, name, MISSING), self.rank(slot, number, name)
        rows = self._maps[slot].setdefault(number, [])
        if old is not MISSING:
            del rows[at]
        if value is not MISSING:
            rows.insert(at, (_order(number, name), name, value))
        return old

    def write(self, slot: int, number: int, name: bytes, value: bytes | None) -> bytes | None:
        old = self.lookup(slot, number, name, None)
        self.set_row(slot, number, name, MISSING if value is None else value)
        if number == KEYS and old and (due_ms := due_of(old)) is not None:
            self._deadlines.remove((due_ms, slot, name))
        if number == KEYS and value and (due_ms := due_of(value)) is not None:
            self._deadlines.add((due_ms, slot, name))
        return old

    def write_many(self, slot: int, number: int, names: Iterable[bytes], values: Values) -> None:
        self.swap_many(slot, number, names, values)

    def swap_many(self, slot: int, number: int, names: Iterable[bytes], values: Values) -> list[bytes | None]:
        return [self.write(slot, number, name, value) for name, value in zip(names, values, strict=True)]

    def put(self, slot: int, key: bytes, record: bytes | None) -> bytes | None:
        return self.write(slot, KEYS, key, record)

    def delete(self, slot: int, key: bytes) -> bytes | None:
        return self.put(slot, key, None)

    def drop_members(self, slot: int, number: int) -> None:
        self._maps[slot].pop(number, None)

    def copy_members(self, slot: int, number: int, to_slot: int, to_number: int) -> None:
        self._maps[to_slot][to_number] = self._rows(slot, number).copy()

    # ---- deadlines ----

    def _deadlines_of(self, slot: int) -> list[tuple[int, int, bytes]]:
        times = ((due_of(record), key) for _, key, record in self._rows(slot, KEYS) if record)
        return [(due_ms, slot, key) for due_ms, key in times if due_ms is not None]

    def first_expiring(self) -> tuple[int, int, bytes] | None:
        return next((each for each in self._deadlines if not self._is_paused.get(each[1])), None)

    def pause_expiry(self, slots: Iterable[int], paused: bool) -> None:
        self._is_paused |= dict.fromkeys(slots, paused)

    # ---- whole slots and tables ----

    def delete_slot(self, slot: int) -> None:
        for deadline in self._deadlines_of(slot):
            self._deadlines.discard(deadline)
        self._maps.pop(slot, None)

    def _copy_of_slot(self, slot: int) -> dict[int, list[Row]]:
        return {number: rows.copy() for number, rows in self._maps[slot].items()}

    def share_slot(self, table: PythonTable, slot: int) -> None:
        self._maps[slot] = table._copy_of_slot(slot)
        self._deadlines.update(self._deadlines_of(slot))

    def clone(self) -> PythonTable:
        clone = PythonTable()
        clone._maps.update({slot: self._copy_of_slot(slot) for slot in self._maps})
        return clone

    def discard(self, table: PythonTable) -> None:
        table._maps.clear()
        table._deadlines.clear()

    def free_garbage(self, _limit: int) -> bool:
        return False

    def relocate(self, *_position_and_limits: int) -> None:
        """End the walk at once.  Moving blocks in memory has no effect on a table's contents."""


class PythonCache(PythonTable):
    """The simplest valid cache for a disk engine (`native/engine/cache.h`), which keeps nothing."""

    def become_cache(
        self, engine: Any, sizes: SlotNumbers, memtable: PythonTable, item_bytes: int, _key_bytes_max: int
    ) -> None:
        self._engine = engine
        self._sizes = sizes
        self._item_bytes = item_bytes
        self._memtables = [memtable]
        self._dirty_bytes = 0

    def use_heads(self, kinds: SlotNumbers, bytes_min: int) -> None:
        self._kinds = kinds
        self._writes_heads = bytes_min > 0

    def set_memtables(self, memtable: PythonTable, immutable: PythonTable | None) -> None:
        if memtable is not self._memtables[0]:
            self._dirty_bytes = 0
        self._memtables = [memtable] if immutable is None else [memtable, immutable]

    def cache_bytes(self) -> tuple[int, int, int, int]:
        return self._dirty_bytes, 0, 0, 0

    def _written(self, slot: int, key: bytes, number: int = KEYS) -> bytes | None:
        records = (memtable.lookup(slot, number, key, MISSING) for memtable in self._memtables)
        return next((record for record in records if record is not MISSING), MISSING)

    def get(self, slot: int, key: bytes) -> bytes | None:
        record = self._written(slot, key) if self._sizes[slot] else None
        return record if record is not MISSING else self._engine.read_key(slot, key)

    def put(self, slot: int, key: bytes, record: bytes | None) -> bytes | None:
        old = self.get(slot, key)
        if old is not None or record is not None:
            self._sizes[slot] += (record is not None) - (old is not None)
            self.write_uncached(slot, KEYS, [key], [record])
        return old

    def write_uncached(self, slot: int, number: int, names: Iterable[bytes], values: Values) -> None:
        for name, value in zip(names, values, strict=True):
            old = self._memtables[0].set_row(slot, number, name, value)
            self._dirty_bytes += self._weight(name, value) - self._weight(name, old)
            if number == KEYS and value is not None:
                self._kinds[slot] |= WITH_HEADS if self._writes_heads and head_of(value) else WITHOUT_HEADS

    def _weight(self, name: bytes, value: bytes | None) -> int:
        return 0 if value is MISSING else self._item_bytes + len(name) + len(value or b"")

    def survey(self, requests: bytes, *_options: object) -> tuple[object, ...]:
        return [], [], [], [], {}, {}, requests

    def uncached(self, slots: list[int], keys: list[bytes]) -> tuple[list[int], list[bytes]]:
        unknown = [each for each in zip(slots, keys, strict=True) if self._written(*each) is MISSING]
        return [slot for slot, _ in unknown], [key for _, key in unknown]

    def keys_in_store(
        self, slots: list[int], keys: list[bytes], versions: dict[int, int], first_version: int
    ) -> list[bytes]:
        pairs = zip(slots, keys, strict=True)
        return [
            prefix_of(versions.get(slot, first_version), slot, KEYS) + scan_name(key) for slot, key in pairs
        ]

    def stored_keys(
        self, memtable: PythonTable, version: int, slots: list[int], at: int, _rank: int
    ) -> tuple[list[bytes], Values, list[bytes], Values, int, int]:
        rows = memtable._rows(slots[at], KEYS)
        keys = [prefix_of(version, slots[at], KEYS) + scan_name(key) for _, key, _ in rows]
        records = [record for _, _, record in rows]
        if not self._writes_heads:
            return keys, records, [], [], at + 1, 0
        heads = [head_of(record or b"") for record in records]  # None deletes an earlier record's head.
        return keys, records, [HEADS + key for key in keys], heads, at + 1, 0

    def was_written_in_part(self, _slot: int, _number: int) -> bool:
        return True

    def parts_bytes(self) -> int:
        return 0

    def known_members(self, slot: int, number: int, names: Iterable[bytes], missing: Any) -> Values:
        values = (self._written(slot, name, number) for name in names)
        return [missing if value is MISSING else value for value in values]

    def read_part(
        self, slot: int, number: int, low: bytes, high: bytes, first: int, end: int, reverse: bool
    ) -> tuple[list[bytes], list[bytes]]:
        rows = list(islice(self._engine.iterate(slot, number, low, high or None, reverse, end), first, end))
        return [name for name, _ in rows], [value for _, value in rows]

    write_in_part = write_uncached

    def _ignore(self, *_arguments: object) -> None:
        """Ignore a request that concerns what is cached, or the commands in C."""

    fill = fill_heads = forget_heads = limit_keys = evict_members = trim = stop_loading = _ignore
    store_deadlines = fill_members = limit_parts = evict_parts = drop_members = delete_slot = _ignore
