"""Keeps the real heap size near the memory that the node accounts for.

Untracked memory is mostly free space that the allocators can't return, as when large values replace small
ones.

- A disk engine withholds it from the budget.  Eviction may not shrink such a heap, but it does stop its
  growth.  Only growth beyond the limit is therefore withheld.  It is released quickly when the heap has room
  again, and slowly otherwise.
- The `hash` engine can't give up its keys, so it *purges*: it moves them together and returns the free pages.
  An allocator would put a copy into the very gaps that should become free.  The keys therefore move from
  Python's allocator to malloc, and then back.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from redraft.accel.table import use_malloc
from redraft.base.limits import MIB
from redraft.node.hosting.jobs import SingleTask
from redraft.node.runtime.scheduler import Scheduler, sleep
from redraft.replica.replica import Replica
from redraft.storage.engine.hash_engine import HashEngine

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
FRAGMENTATION_MAX: Final = 1.25
"""The factor by which the heap, less the interpreter, may exceed the memory in use before a purge starts."""
GAIN_BYTES_MIN: Final = 16 * MIB
"""The least amount of memory that is worth a purge."""
PURGE_PARTS: Final = 4
"""Keys move in this many parts, because a part exists twice until its old pages are free."""
BACKOFF_MS: Final = 5000.0
"""The shortest pause after a purge that gained nothing.  It doubles with each further such purge."""
RESERVE_BYTES: Final = 8 * MIB
"""The memory that purges and queries leave for work that can't be refused, such as applying entries."""


class Heap(Protocol):
    """Measures and trims the memory of the process, excluding mapped files."""

    def resident_bytes(self) -> int: ...
    def trim(self) -> None: ...
    def can_allocate(self, size: int) -> bool: ...


class HeapFeedback:
    """Compares the heap with `used_bytes`, the size of keys and buffers, and with the kernel's limits."""

    def __init__(
        self,
        heap: Heap,
        scheduler: Scheduler,
        replicas: Mapping[int, Replica],
        *,
        used_bytes: Callable[[], int],
        resident_bytes_max: Callable[[], int],
    ) -> None:
        self._heap, self._now_ms, self._replicas = heap, scheduler.now_ms, replicas
        self._used_bytes, self._resident_bytes_max = used_bytes, resident_bytes_max
        self.purge = SingleTask(scheduler, self._purge)
        """Returns free pages.  Its argument is the fragmentation above which keys move too, or None."""
        self._backoff_ms = self._next_purge_ms = 0.0
        self._tolerated_bytes = 0.0
        """The excess that starts no purge before `_next_purge_ms`, because the last one didn't remove it."""
        self._last_bytes = 0
        self._next_trim_ms = 0.0
        self.withheld_bytes = 0

    def check(self, now_ms: float, budget_bytes: int) -> bool:
        """Measure the heap, and return whether `withheld_bytes` has grown.  Call this every `CHECK_MS`."""
        limit, resident = budget_bytes + INTERPRETER_BYTES, self._heap.resident_bytes()
        if resident > limit + budget_bytes // TRIM_SHARE and self._trim_if_due(now_ms):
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

    def _trim_if_due(self, now_ms: float) -> bool:
        if now_ms < self._next_trim_ms:
            return False
        self._next_trim_ms = now_ms + TRIM_MS
        self._heap.trim()
        return True

    def has_room(self, size: int) -> bool:
        """Return whether the kernel would grant `size` more bytes, with `RESERVE_BYTES` to spare."""
        heap, bytes_max = self._heap, self._resident_bytes_max() - size - RESERVE_BYTES
        if heap.resident_bytes() > bytes_max:
            self._trim_if_due(self._now_ms())
        return heap.resident_bytes() <= bytes_max and heap.can_allocate(size + RESERVE_BYTES)

    def purge_if_due(self) -> None:
        """Start a purge if the heap of a node with the `hash` engine is fragmented."""
        if self._heap.resident_bytes() > INTERPRETER_BYTES + GAIN_BYTES_MIN:
            excess, now_ms = self._excess_bytes(FRAGMENTATION_MAX), self._now_ms()
            tolerated = self._tolerated_bytes if now_ms < self._next_purge_ms else 0
            if excess > tolerated + GAIN_BYTES_MIN and now_ms >= self._next_trim_ms:
                self.purge.start(FRAGMENTATION_MAX)

    def _excess_bytes(self, fragmentation_max: float) -> float:
        return self._heap.resident_bytes() - INTERPRETER_BYTES - fragmentation_max * self._used_bytes()

    def _purge(self, fragmentation_max: float | None) -> None:
        began_ms = self._now_ms()
        sleep()  # The caller may be in the middle of a transaction.
        for replica in list(self._replicas.values()):
            while replica.disk is None and replica.lazy_free() and self._now_ms() < began_ms + BACKOFF_MS:
                sleep()
        self._heap.trim()
        before = self._excess_bytes(FRAGMENTATION_MAX)
        if fragmentation_max is not None and self._excess_bytes(fragmentation_max) > 0:
            self._move_keys()
        now_ms, excess = self._now_ms(), self._excess_bytes(FRAGMENTATION_MAX)
        has_gained = excess <= max(before - GAIN_BYTES_MIN, 0)
        self._backoff_ms = 0 if has_gained else max(2 * self._backoff_ms, BACKOFF_MS, now_ms - began_ms)
        self._next_purge_ms, self._next_trim_ms = now_ms + self._backoff_ms, now_ms + TRIM_MS
        self._tolerated_bytes = FRAGMENTATION_MAX * excess

    def _move_keys(self) -> None:
        use_malloc(True)  # This also keeps new keys out of the arenas that are being emptied.
        try:
            for part in range(PURGE_PARTS):
                self._move_part(part)
        finally:
            use_malloc(False)
        for part in range(PURGE_PARTS):
            self._trim_if_due(self._now_ms())
            self._move_part(part)
        self._heap.trim()

    def _move_part(self, part: int) -> None:
        for group, replica in list(self._replicas.items()):
            applier = replica.applier
            if isinstance(engine := applier.keyspace.engine, HashEngine) and self.has_room(RESERVE_BYTES):
                for _ in engine.relocate(part, PURGE_PARTS):
                    sleep()
                    is_current = self._replicas.get(group) is replica and replica.applier is applier
                    if not (is_current and self.has_room(RESERVE_BYTES)):
                        break
