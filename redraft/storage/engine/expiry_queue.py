"""The expiry queue of the engine in memory: a heap of deadlines per slot, and one of their first entries.

When a key is deleted or its deadline changes, the old entry stays in the slot's heap; `is_current` recognises
it as stale when it comes up.  So a plain SET over an expiring key costs next to nothing here.  The stale
entries of a slot are removed once they outnumber the others.  The order depends on the state only, so every
replica removes the same keys for the same log entry.

Invariant: `_heads` contains the first entry of each slot that is not paused, and possibly entries that are no
longer the first of their slots.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import Final

STALE_MAX: Final = 32
"""Stale entries that a slot may have before they are removed, however few live ones it has."""
STALE_HEADS_MAX: Final = 1024
"""Likewise for `_heads`."""

LAZY_FREE_MAX: Final = 5000
"""Entries freed by one `lazy_free`."""

Entry = tuple[int, int, bytes]
"""(deadline, slot, key)"""


class MemoryExpiryQueue:
    """Implements `redraft.storage.engine.interface.ExpiryQueue`."""

    __slots__ = ("_garbage", "_heads", "_is_current", "_paused", "_slots", "_stale")

    def __init__(self, is_current: Callable[[int, int, bytes], bool]) -> None:
        self._slots: dict[int, list[Entry]] = {}
        self._stale: dict[int, int] = {}
        """By slot: the number of stale entries in its heap, or a few more."""
        self._heads: list[Entry] = []
        self._paused: set[int] = set()
        self._garbage: list[list[Entry]] = []
        self._is_current = is_current

    def __len__(self) -> int:
        """Return the number of entries, stale ones included."""
        return sum(map(len, self._slots.values()))

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """See `ExpiryQueue.add`."""
        heap = self._slots.get(slot)
        if heap is None:
            heap = self._slots[slot] = []
        entry = (deadline_ms, slot, key)
        heappush(heap, entry)
        if heap[0] is entry:
            self._add_head(entry)

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:  # noqa: ARG002 - it is found later
        """See `ExpiryQueue.discard`: the entry is stale from now on."""
        stale = self._stale[slot] = self._stale.get(slot, 0) + 1
        if stale > STALE_MAX and 2 * stale > len(heap := self._slots[slot]):
            self._remove_stale(slot, heap)

    def load(self, deadlines: list[Entry]) -> None:
        """See `ExpiryQueue.load`."""
        slots = {slot for _, slot, _ in deadlines}
        for entry in deadlines:
            self._slots.setdefault(entry[1], []).append(entry)
        for slot in slots:
            heap = self._slots[slot]
            heapify(heap)
            self._add_head(heap[0])

    def first(self, _until_ms: int | None = None, /) -> Entry | None:
        """See `ExpiryQueue.first`."""
        heads, slots = self._heads, self._slots
        while heads:
            entry = heads[0]
            slot = entry[1]
            heap = slots.get(slot)
            if not heap or heap[0] is not entry or slot in self._paused:
                heappop(heads)  # no longer the first of its slot, or paused
            elif self._is_current(*entry):
                return entry
            else:
                heappop(heads)
                heappop(heap)
                self._stale[slot] = max(0, self._stale.get(slot, 0) - 1)
                if heap:
                    heappush(heads, heap[0])
        return None

    def pause_slots(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.pause_slots`."""
        paused = set(slots)
        self.resume(self._paused - paused)
        self._paused = paused

    def pause(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.pause`."""
        self._paused.update(slots)

    def resume(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.resume`."""
        for slot in slots:
            self._paused.discard(slot)
            heap = self._slots.get(slot)
            if heap:
                self._add_head(heap[0])

    def drop_slots(self, slots: Iterable[int]) -> None:
        """See `ExpiryQueue.drop_slots`."""
        heaps = self._slots
        if heaps:
            for slot in slots:
                heap = heaps.pop(slot, None)
                if heap is not None:
                    self._garbage.append(heap)
                    self._stale.pop(slot, None)
            if not heaps:
                self._heads.clear()

    def lazy_free(self) -> bool:
        """See `ExpiryQueue.lazy_free`."""
        garbage, left = self._garbage, LAZY_FREE_MAX
        while garbage and left > 0:
            left -= len(garbage[-1])
            del garbage[-1][-LAZY_FREE_MAX:]
            if not garbage[-1]:
                garbage.pop()
        return bool(garbage)

    def _add_head(self, entry: Entry) -> None:
        """Add an entry that has become the first of its slot."""
        heads = self._heads
        if entry[1] in self._paused:
            return
        if len(heads) > 2 * len(self._slots) + STALE_HEADS_MAX:
            self._rebuild_heads()
        heappush(heads, entry)

    def _rebuild_heads(self) -> None:
        self._heads[:] = [heap[0] for slot, heap in self._slots.items() if heap and slot not in self._paused]
        heapify(self._heads)

    def _remove_stale(self, slot: int, heap: list[Entry]) -> None:
        heap[:] = {entry for entry in heap if self._is_current(*entry)}
        heapify(heap)
        self._stale[slot] = 0
        if heap:
            self._add_head(heap[0])
