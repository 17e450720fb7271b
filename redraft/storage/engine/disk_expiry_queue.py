"""The expiry queue of a disk engine, which keeps the expiry times of keys in the store.

The times are stored under their slot's prefix, so deleting a slot deletes them too.  Memory holds a *window*
for each slot: its next few expiry times, and then a *bound*, from which on only the store knows them.  One
seek refills a window.  It starts at the bound, so it never passes over the times that have expired before.

The windows are merged into the *front*, the queue's first items in order.  An item moves there once, however
often it is listed before its key is removed.

Invariants: every stored time before a slot's bound is in its window or in the front.  The front has no paused
slots, and precedes the windows of all other slots.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Collection, Iterable
from heapq import heapify, heappop, heappush, heapreplace
from itertools import groupby, islice
from operator import itemgetter
from typing import Final

from redraft.accel.by_slot import SlotNumbers
from redraft.base.apply_format import Local
from redraft.storage.engine.interface import ExpiryQueue
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.engine.store_format import DEADLINES
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import due_of
from redraft.storage.stores.disk_store import PageRequest, prefix_end

STALE_HEADS_MAX: Final[Local] = 1024
"""The number of stale items that the heap of the windows' first items may hold without being rebuilt."""
WINDOW_ITEMS_MAX: Final[Local] = 16
"""The usual length of a full window, including its bound."""
FRONT_ITEMS_MAX: Final[Local] = 1024
"""The length beyond which new expiry times make the front return its items to their windows."""
ITEM_BYTES: Final[Local] = 48
"""The memory of an item besides its own bytes."""
RAISED_BOUNDS_MAX: Final[Local] = 64
"""The number of bounds that one step may find to be too early, which takes about 2 ms."""

Item = bytes
"""An expiry time u64, a slot u16 and a key, which sort in the order of expiry.  C reads this layout too."""

_DEADLINE: Final = struct.Struct(">Q")
_HORIZON: Final = struct.Struct(">q")
"""An expiry time as `SlotNumbers` holds it, which C reads as unsigned again."""
_START: Final = struct.Struct(">QH")
_KEY_AT: Final[Local] = _START.size
_END: Final = b"\xff" * _KEY_AT
"""The bound of a window that has all expiry times of its slot."""


def _slot_of(item: Item) -> int:
    return item[8] << 8 | item[9]


def _name_of(item: Item) -> bytes:
    """Return an item's name among the stored expiry times of its slot."""
    return item[: _DEADLINE.size] + item[_KEY_AT:]


def _after(cutoff_ms: int | None) -> Item:
    """Return a bound that separates the items that are due by a time from all others."""
    return _END if cutoff_ms is None else _DEADLINE.pack(max(cutoff_ms + 1, 0))


def _weight(items: list[Item]) -> int:
    return sum(map(len, items)) + len(items) * ITEM_BYTES


def keys_in(items: list[Item]) -> tuple[list[int], list[bytes]]:
    """Return the slots and the keys of items."""
    return list(map(_slot_of, items)), [item[_KEY_AT:] for item in items]


class DiskExpiryQueue(ExpiryQueue):
    def __init__(self, store: LayeredStore, bytes_max: int) -> None:
        super().__init__()
        self._store = store
        self.bytes_max = bytes_max
        self.bytes = 0
        """The memory of the windows without their bounds.  Beyond `bytes_max`, a window gets one item."""
        self.horizons = SlotNumbers()
        """For each slot, a time after which a changed expiry time needs no `on_changed`, or 0."""
        bounds = store.state.expiry_bounds
        self._windows = {slot: [_START.pack(deadline_ms, slot)] for slot, deadline_ms in bounds.items()}
        self._heads = sorted(window[0] for window in self._windows.values())
        """A min-heap with the first item of each unpaused window.  It may also contain stale items."""
        self._front: list[Item] = []

    @property
    def bounds(self) -> dict[int, int]:
        """Maps each slot to a lower bound on its expiry times, to be saved in a checkpoint."""
        firsts = [*map(itemgetter(0), self._windows.values()), *reversed(self._front)]
        return {slot: deadline_ms for deadline_ms, slot in map(_START.unpack_from, firsts)}

    # ---- changes ----

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        self._store.table.write_uncached(slot, DEADLINES, (_DEADLINE.pack(deadline_ms) + key,), (b"",))
        self._insert(slot, _START.pack(deadline_ms, slot) + key)

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:
        self._store.table.write_uncached(slot, DEADLINES, (_DEADLINE.pack(deadline_ms) + key,), (None,))
        self._remove(slot, _START.pack(deadline_ms, slot) + key)

    def on_changed(self, slot: int, key: bytes, old_ms: int, new_ms: int) -> None:
        """Follow a change of a key's expiry time that C has written to the memtable.  0 means none."""
        if old_ms:
            self._remove(slot, _START.pack(old_ms, slot) + key)
        if new_ms:
            self._insert(slot, _START.pack(new_ms, slot) + key)

    def _insert(self, slot: int, item: Item) -> None:
        front = self._front
        if front and item <= front[-1] and slot not in self._paused:
            if front[at := bisect_left(front, item)] != item:
                front.insert(at, item)
            if len(front) > FRONT_ITEMS_MAX:
                self._return_front()
            return
        window = self._windows.setdefault(slot, [_END])
        if item >= window[-1]:
            self.horizons[slot] = _HORIZON.unpack_from(window[-1])[0]
        elif window[at := bisect_left(window, item)] != item:
            window.insert(at, item)
            self.bytes += len(item) + ITEM_BYTES
            if len(window) > WINDOW_ITEMS_MAX or (self.bytes > self.bytes_max and len(window) > 2):
                window.pop()
                self.bytes -= len(window[-1]) + ITEM_BYTES
            if not at:
                self._push_head(slot)

    def _remove(self, slot: int, item: Item) -> None:
        front = self._front
        if front and item <= front[-1] and front[at := bisect_left(front, item)] == item:
            del front[at]
        elif (window := self._windows.get(slot)) and item < window[-1]:
            if window[at := bisect_left(window, item)] == item:
                del window[at]
                self.bytes -= len(item) + ITEM_BYTES
            if not at:
                self._push_head(slot)

    def _push_head(self, slot: int) -> None:
        """Enter the new first item of a window into the heap, or forget a slot without expiry times."""
        windows = self._windows
        if windows[slot][0] is _END:
            del windows[slot]
        elif slot not in self._paused:
            heappush(self._heads, windows[slot][0])
            if len(self._heads) > 2 * len(windows) + STALE_HEADS_MAX:
                self._heads[:] = [window[0] for each, window in windows.items() if each not in self._paused]
                heapify(self._heads)

    def _return_front(self) -> None:
        items, self._front = self._front, []
        for item in items:
            self._insert(_slot_of(item), item)

    def load(self, deadlines: list[tuple[int, int, bytes]]) -> None:
        self._return_front()
        for slot, run in groupby(deadlines, itemgetter(1)):
            prefix, entries = self._store.state.prefix(slot, DEADLINES), sorted(run)
            self._store.bulk_load(
                [(prefix + _DEADLINE.pack(due_ms) + key, b"") for due_ms, _, key in entries]
            )
            first = self._windows.get(slot, [_END])[0]
            self._set_window(slot, [min(first, _START.pack(entries[0][0], slot) + entries[0][2])])

    def _set_window(self, slot: int, window: list[Item]) -> None:
        self.bytes += _weight(window[:-1]) - _weight(self._windows.get(slot, [])[:-1])
        self._windows[slot], self.horizons[slot] = window, 0
        self._push_head(slot)

    def empty_windows(self) -> None:
        """Free the memory of the windows, whose first items become their bounds."""
        for window in self._windows.values():
            del window[1:]
        self.bytes = 0

    def pause(self, slots: Collection[int]) -> None:
        super().pause(slots)
        if slots and any(map(self._paused.__contains__, map(_slot_of, self._front))):
            self._return_front()

    def resume(self, slots: Collection[int]) -> None:
        super().resume(slots)
        fewer, more = sorted((self._windows, slots), key=len)
        for slot in list(filter(more.__contains__, fewer)):
            self._push_head(slot)
            if self._front and self._windows[slot][0] <= self._front[-1]:
                self._return_front()

    def drop_slots(self, slots: Iterable[int]) -> None:
        self._return_front()
        for slot in filter(self._windows.__contains__, slots if self._windows else ()):
            self._set_window(slot, [_END])
        if not self._windows:
            self._heads.clear()

    # ---- reading ----

    def keys_of(self, slot: int, before_ms: int | None) -> list[bytes]:
        """Return the keys in a slot that are due before a time, or at any time."""
        self._return_front()
        high = None if before_ms is None else _DEADLINE.pack(before_ms)
        if self._windows.get(slot, [_END])[0] >= (high or _END):
            return []
        return [name[_DEADLINE.size :] for name, _ in self._store.iterate(slot, DEADLINES, high=high)]

    def first(self, until_ms: int | None = None, /) -> tuple[int, int, bytes] | None:
        while items := self.due(until_ms, 1):
            (deadline_ms, slot), key = _START.unpack_from(items[0]), items[0][_KEY_AT:]
            if (record := self._store.table.get(slot, key)) is not None and due_of(record) == deadline_ms:
                return deadline_ms, slot, key
            self.discard(deadline_ms, slot, key)
        return None

    def soonest_keys(self, count: int) -> list[bytes]:
        return keys_in(self.due(None, count))[1]

    def may_expire(self, cutoff_ms: int) -> bool:
        """Return whether an item or a bound is due by `cutoff_ms`, without reading the store."""
        end = _after(cutoff_ms)
        return self._front[0] < end if self._front else self._first_window(end) is not None

    def due(self, cutoff_ms: int | None, limit: int) -> list[Item]:
        """Return the first `limit` items that are due by `cutoff_ms`.  Their records are not checked."""
        while not self.advance(cutoff_ms, limit):
            pass
        return self._front[: min(limit, bisect_left(self._front, _after(cutoff_ms)))]

    def advance(self, cutoff_ms: int | None, limit: int) -> bool:
        """Do one step of the reading that `due` needs, and return whether it was the last."""
        front, end, raised = self._front, _after(cutoff_ms), 0
        while len(front) < limit and (window := self._first_window(end)) is not None:
            item = window[0]
            if len(window) == 1:
                if raised == RAISED_BOUNDS_MAX:
                    return False
                raised += self._refill(item, end, limit - len(front)) != item
                continue
            front.append(window.pop(0))
            self.bytes -= len(item) + ITEM_BYTES
            if window[0] is _END:
                del self._windows[_slot_of(item)]
            else:
                heapreplace(self._heads, window[0])
        return True

    def _first_window(self, end: Item) -> list[Item] | None:
        """Return the unpaused window with the earliest item before `end`, which is then first in the heap."""
        heads = self._heads
        while heads and (item := heads[0]) < end:
            window = self._windows.get(slot := _slot_of(item))
            if window and window[0] == item and slot not in self._paused:
                return window
            heappop(heads)
        return None

    def _refill(self, bound: Item, end: Item, wanted: int) -> Item:
        """Read the window that starts at a bound, and return its first item."""
        slot, count = _slot_of(bound), 2
        if self._front and _slot_of(self._front[-1]) == slot:  # This slot may have all the wanted items.
            count = max(wanted + 1, WINDOW_ITEMS_MAX * (self.bytes <= self.bytes_max))
        elif self.bytes <= self.bytes_max:  # Windows are half full on average.
            share = 2 * self.bytes_max // len(self._windows) // (len(bound) + ITEM_BYTES)
            count = max(count, min(share, WINDOW_ITEMS_MAX))
        self._store.reader.in_bulk = True  # These rows are about to be deleted, so no cache needs them.
        try:
            rows = list(islice(self._store.iterate(slot, DEADLINES, _name_of(bound), wanted=count), count))
        except NotCachedError as missed:
            self._add_next_pages(missed, end, wanted)
            raise
        finally:
            self._store.reader.in_bulk = False
        middle = bound[_DEADLINE.size : _KEY_AT]
        window = [name[: _DEADLINE.size] + middle + name[_DEADLINE.size :] for name, _ in rows]
        if len(window) < count:
            window.append(_END)
        self._set_window(slot, window)
        return window[0]

    def _add_next_pages(self, missed: NotCachedError, end: Item, wanted: int) -> None:
        """Add to a cache miss the pages of all other windows that the next `wanted` items may exhaust."""
        firsts: dict[Item, Item] = {}
        while len(firsts) < wanted and (window := self._first_window(end)) is not None:
            firsts[heappop(self._heads)] = window[-1]
        for item in firsts:
            heappush(self._heads, item)
        pages = []
        for bound in islice(firsts.values(), 1, None):
            if bound < end:
                prefix = self._store.state.prefix(_slot_of(bound), DEADLINES)
                low, high = prefix + _name_of(bound), prefix_end(prefix)
                pages.append(PageRequest(low, high, False, WINDOW_ITEMS_MAX, is_bulk=True))
        try:
            self._store.reader.load_pages(pages)
        except NotCachedError as more:
            missed.add(more)
