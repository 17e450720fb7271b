"""The expiry queue of a disk engine, which keeps the expiry times of keys in the store.

The times are stored under their slot's prefix, so deleting a slot deletes them too.  Memory holds only a
*bound* for each slot, before which none of its keys expires.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Iterator
from heapq import heapify, heappop, heappush
from itertools import groupby, islice
from operator import itemgetter
from typing import Final

from redraft.base.apply_format import Local
from redraft.storage.engine.interface import ExpiryQueue
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.engine.store_format import DEADLINES
from redraft.storage.engine.store_reader import PAGE_ROWS_MIN
from redraft.storage.engine.value_record import due_of
from redraft.storage.stores.disk_store import PageRequest, prefix_end

_DEADLINE: Final = struct.Struct(">Q")
STALE_BOUNDS_MAX: Final[Local] = 1024
"""The number of stale items that the heap of expiry bounds may always hold without being rebuilt."""

LOADED_BOUNDS_MIN: Final[Local] = 20
RAISED_BOUNDS_MAX: Final[Local] = 64
"""The number of slots whose expiry bound is refreshed in one step, which takes about 4 ms."""

Entry = tuple[int, int, bytes]
"""An item of the expiry queue: (expiry time in ms, slot, key)."""


class DiskExpiryQueue(ExpiryQueue):
    def __init__(self, store: LayeredStore) -> None:
        super().__init__()
        self._store = store
        bounds = store.state.expiry_bounds
        self._bounds = {slot: (deadline_ms, slot, b"") for slot, deadline_ms in bounds.items()}
        self._heads = sorted(self._bounds.values())
        """A min-heap with the expiry bound of each unpaused slot.  It may also contain stale bounds."""
        self._outdated = dict.fromkeys(bounds)
        """The slots whose expiry bound may be too early, because it was restored or its key has changed."""

    @property
    def bounds(self) -> dict[int, int]:
        """Maps each slot to a lower bound on its expiry times, to be saved in a checkpoint."""
        return {slot: entry[0] for slot, entry in self._bounds.items()}

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        self._store.table.write_uncached(slot, DEADLINES, (_DEADLINE.pack(deadline_ms) + key,), (b"",))
        self._lower_bound((deadline_ms, slot, key))

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:
        self._store.table.write_uncached(slot, DEADLINES, (_DEADLINE.pack(deadline_ms) + key,), (None,))
        if self._bounds.get(slot) == (deadline_ms, slot, key):
            self._outdated[slot] = None

    def load(self, deadlines: list[Entry]) -> None:
        for slot, run in groupby(deadlines, itemgetter(1)):
            prefix, entries = self._store.state.prefix(slot, DEADLINES), sorted(run)
            self._store.bulk_load(
                [(prefix + _DEADLINE.pack(due_ms) + key, b"") for due_ms, _, key in entries]
            )
            self._lower_bound(entries[0])

    def keys_of(self, slot: int, before_ms: int | None) -> list[bytes]:
        """Return the keys in a slot that are due before a time, or at any time."""
        if slot not in self._bounds or (before_ms is not None and self._bounds[slot][0] >= before_ms):
            return []
        high = None if before_ms is None else _DEADLINE.pack(before_ms)
        return [name[_DEADLINE.size :] for name, _ in self._store.iterate(slot, DEADLINES, high=high)]

    def first(self, until_ms: int | None = None, /) -> Entry | None:
        heads = self._heads
        while heads and (until_ms is None or heads[0][0] <= until_ms):
            entry = heads[0]
            if self._bounds.get(entry[1]) != entry or entry[1] in self._paused:
                heappop(heads)
            elif self._is_current(*entry):
                return entry
            else:
                self.advance_bound(entry)
        return None

    def due_bounds(self, cutoff_ms: int, limit: int) -> list[Entry]:
        """Return the earliest `limit` expiry bounds of unpaused slots, up to `cutoff_ms`."""
        heads, found = self._heads, dict[Entry, None]()
        while heads and heads[0][0] <= cutoff_ms and len(found) < limit:
            if self._bounds.get((entry := heappop(heads))[1]) == entry and entry[1] not in self._paused:
                found[entry] = None
        for entry in found:
            heappush(heads, entry)
        return list(found)

    def outdated_bounds(self, cutoff_ms: int) -> list[Entry]:
        """Return a few due expiry bounds that may be stale, so that `first` need not refresh all at once."""
        bounds = (self._bounds.get(slot) for slot in self._outdated if slot not in self._paused)
        return list(islice((each for each in bounds if each and each[0] <= cutoff_ms), RAISED_BOUNDS_MAX))

    def keys_to_read(self, due: list[Entry], cutoff_ms: int, limit: int) -> tuple[list[int], list[bytes]]:
        """Return the slots and keys needed to refresh the `due` bounds and expire `limit` keys."""
        rows_max = max(PAGE_ROWS_MIN, 2 * limit // max(1, len(due)))
        loaded = 0  # Load the slots' ranges in growing batches, since the first few may be enough.
        rests: dict[int, Iterator[Entry]] = {}
        due.sort()
        heads, seen = due.copy(), list[Entry]()
        while heads and len(seen) - len(rests) < limit:
            slot = (head := heappop(heads))[1]
            if slot not in rests:  # A slot's first heap item is its bound, not a stored expiry time.
                if len(rests) == loaded:
                    loaded = 4 * loaded + LOADED_BOUNDS_MIN
                    ranges = map(self._range_from, due[len(rests) : loaded])
                    self._store.reader.load_pages(PageRequest(*each, False, rows_max) for each in ranges)
                rests[slot] = self._entries_from(head)
            if (entry := next(rests[slot], None)) is not None:
                seen.append(entry)
                if entry[0] <= cutoff_ms:
                    heappush(heads, entry)
        return [entry[1] for entry in seen], [entry[2] for entry in seen]

    def _range_from(self, bound: Entry) -> tuple[bytes, bytes]:
        prefix = self._store.state.prefix(bound[1], DEADLINES)
        return prefix + _DEADLINE.pack(bound[0]) + bound[2], prefix_end(prefix)

    def _entries_from(self, bound: Entry) -> Iterator[Entry]:
        deadline_ms, slot, key = bound
        for name, _ in self._store.iterate(slot, DEADLINES, _DEADLINE.pack(deadline_ms) + key):
            yield _DEADLINE.unpack_from(name)[0], slot, name[_DEADLINE.size :]

    def _is_current(self, deadline_ms: int, slot: int, key: bytes) -> bool:
        record = self._store.table.get(slot, key)
        return record is not None and due_of(record) == deadline_ms

    def resume(self, slots: Collection[int]) -> None:
        super().resume(slots)
        fewer, more = sorted((self._bounds, slots), key=len)
        for slot in filter(more.__contains__, fewer):
            heappush(self._heads, self._bounds[slot])

    def drop_slots(self, slots: Iterable[int]) -> None:
        bounds = self._bounds
        if bounds:
            for slot in slots:
                bounds.pop(slot, None)
                self._outdated.pop(slot, None)
            if not bounds:
                self._heads.clear()

    def _lower_bound(self, entry: Entry) -> None:
        """Lower a slot's bound on its expiry times, if a new expiry time is earlier."""
        slot = entry[1]
        bound = self._bounds.get(slot)
        if bound is None or entry < bound:
            self._bounds[slot] = entry
            if slot not in self._paused:
                heappush(self._heads, entry)
                if len(self._heads) > 2 * len(self._bounds) + STALE_BOUNDS_MAX:
                    self._rebuild_heads()

    def _rebuild_heads(self) -> None:
        self._heads[:] = [entry for slot, entry in self._bounds.items() if slot not in self._paused]
        heapify(self._heads)

    def advance_bound(self, bound: Entry) -> None:
        """Raise a slot's bound to its earliest valid expiry time.

        All reads precede the changes, because they may raise NotCachedError.
        """
        slot, following = bound[1], None
        stale: list[Entry] = []
        for entry in self._entries_from(bound):
            if self._is_current(*entry):
                following = entry
                break
            stale.append(entry)
        del self._bounds[slot]
        self._outdated.pop(slot, None)
        if following is not None:
            self._lower_bound(following)
        for entry in stale:
            self.discard(*entry)
