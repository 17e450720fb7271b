"""Keeps the real heap size near the memory budget, by withholding untracked memory from the budget.

Untracked memory is mostly free space that the allocators can't return, as when large values replace small
ones.  Eviction may not shrink such a heap, but it does stop its growth.  Only growth beyond the limit is
therefore withheld.  It is released quickly when the heap has room again, and slowly otherwise.
"""

from __future__ import annotations

from typing import Final, Protocol

from redraft.base.limits import MIB

INTERPRETER_BYTES: Final = 64 * MIB
"""The allowance for the Python interpreter, by which the heap may exceed the memory budget."""
CHECK_MS: Final = 100.0
WITHHELD_PERCENT_MAX: Final = 50
RETURNED_SHARE: Final = 256
"""Each heap check returns 1/256 of the withheld memory to the budget."""
ROOM_SHARE: Final = 8
"""While the heap is below its limit, each check also returns 1/8 of that headroom to the budget."""
TRIM_SHARE: Final = 16
"""Free pages are returned to the OS when the heap exceeds its limit by 1/16 of the budget."""
TRIM_MS: Final = 1000.0
"""The minimum interval between returning free pages to the OS, which blocks the node."""


class Heap(Protocol):
    """Measures and trims the memory of the process, excluding mapped files."""

    def resident_bytes(self) -> int: ...
    def trim(self) -> None: ...


class HeapFeedback:
    def __init__(self, heap: Heap) -> None:
        self._heap = heap
        self._last_bytes = 0
        self._next_trim_ms = 0.0
        self.withheld_bytes = 0

    def check(self, now_ms: float, budget_bytes: int) -> bool:
        """Measure the heap, and return whether `withheld_bytes` has grown.  Call this every `CHECK_MS`."""
        limit, resident = budget_bytes + INTERPRETER_BYTES, self._heap.resident_bytes()
        if resident > limit + budget_bytes // TRIM_SHARE and now_ms >= self._next_trim_ms:
            self._next_trim_ms = now_ms + TRIM_MS
            self._heap.trim()
            resident = self._heap.resident_bytes()
        before = self.withheld_bytes
        withheld = before - -(-before // RETURNED_SHARE)
        if resident > limit:
            withheld += max(resident - max(limit, self._last_bytes), 0)
        else:
            withheld -= (limit - resident) // ROOM_SHARE
        self._last_bytes = resident
        self.withheld_bytes = min(max(withheld, 0), budget_bytes * WITHHELD_PERCENT_MAX // 100)
        return self.withheld_bytes > before
