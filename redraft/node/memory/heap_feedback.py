"""Holds the real size of the heap near the budget: what the budget does not count is taken off it.

That is mostly free memory that the allocators can't return, as when small values make way for large ones.
Evicting may not shrink such a heap, but it stops its growth.  So only growth beyond the limit is withheld,
and it is given back when the heap has room again, or slowly in any case.
"""

from __future__ import annotations

from typing import Final, Protocol

from redraft.base.limits import MIB

INTERPRETER_BYTES: Final = 64 * MIB
"""What the heap may have besides the budget."""
CHECK_MS: Final = 100.0
WITHHELD_PERCENT_MAX: Final = 50
RETURNED_SHARE: Final = 256
"""Each check releases 1/256 of what is withheld."""
ROOM_SHARE: Final = 8
"""Each check also releases 1/8 of the room below the limit."""
TRIM_SHARE: Final = 16
"""Free pages go back to the system when the limit is exceeded by 1/16 of the budget."""
TRIM_MS: Final = 1000.0
"""The least time between two trims, because the node waits during each."""


class Heap(Protocol):
    """The memory of the process, without files."""

    def resident_bytes(self) -> int: ...
    def trim(self) -> None: ...


class HeapFeedback:
    """Watches the heap of a node."""

    def __init__(self, heap: Heap) -> None:
        self._heap = heap
        self._last_bytes = 0
        self._next_trim_ms = 0.0
        self.withheld_bytes = 0

    def check(self, now_ms: float, budget_bytes: int) -> bool:
        """Look at the heap, and return whether more is withheld now.  Call it every CHECK_MS."""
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
