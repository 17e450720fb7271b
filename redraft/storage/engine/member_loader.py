"""Brings evicted collections back into the cache of a disk engine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from redraft.accel.table import Table
from redraft.base.apply_format import Local
from redraft.storage.engine.interface import MemberMap

MISSES_MIN: Final[Local] = 16
NAMES_PER_MISS: Final[Local] = 8
"""A collection is loaded after `MISSES_MIN` cache misses plus one for every this many members.

By then, running its commands in Python has cost about as much as loading it will.
"""
COUNTED_MAX: Final[Local] = 4096
"""The maximum number of collections whose cache misses are tracked."""
STEP_NAMES_MAX: Final[Local] = 32
STEP_BYTES_MAX: Final[Local] = 64 << 10
"""The most bytes of a collection that one cache miss loads.

Steps are small because a batch may contain hundreds of misses, during which other clients wait.
"""


class MemberLoader:
    """Loads collections that are used often into the cache: one at a time, a step with each miss."""

    __slots__ = ("_cache", "_has_room", "_loaded", "_low", "_misses", "bytes_max", "collection")

    def __init__(self, cache: Table, empty: Table, bytes_max: int) -> None:
        self._cache = cache
        self.bytes_max = bytes_max
        self._misses: dict[tuple[int, int], int] = {}
        self._has_room = True
        """False while the cache is full of collections that can't be evicted before a checkpoint."""
        self.collection: tuple[int, int] | None = None
        """The (slot, id) of the collection being loaded, or None."""
        self._loaded = empty
        self._low = b""
        """The member name at which the next loading step starts."""

    def count_miss(self, slot: int, number: int, size: int, memory_bytes: int) -> None:
        """Count a cache miss on a collection, and start loading the collection once that pays off."""
        if memory_bytes > self.bytes_max or not self._has_room:
            return
        if len(self._misses) >= COUNTED_MAX:
            self._misses.clear()
        misses = self._misses[slot, number] = self._misses.get((slot, number), 0) + 1
        if self.collection is None and misses >= MISSES_MIN + size // NAMES_PER_MISS:
            self._has_room = self._cache.evict_members(self.bytes_max - memory_bytes)
            if self._has_room:
                self.collection, self._low = (slot, number), b""

    def step(self, members: MemberMap) -> bool:
        """Load more members of `collection`; return whether it is in the cache now."""
        slot, number = members.slot, members.id
        names, values, rest = members.slice((self._low, None), STEP_NAMES_MAX, STEP_BYTES_MAX)
        self._loaded.write_many(slot, number, names, values)
        if rest is not None:
            self._low = rest[0]
            return False
        self._cache.cache_members(slot, number, self._loaded)
        self._misses.pop((slot, number), None)
        self.cancel()
        return True

    def on_write(
        self, place: tuple[int, int], names: Sequence[bytes], values: Sequence[bytes | None]
    ) -> None:
        """Apply writes to the partly loaded collection, if that is the collection written to."""
        if self.collection == place:
            self._loaded.write_many(*place, names, values)

    def cancel(self) -> None:
        """Discard the partly loaded collection, and let the next miss try again to make room."""
        if self.collection is not None:
            self._loaded.drop_members(*self.collection)
            self._loaded.free_garbage(self.bytes_max)
        self.collection, self._has_room = None, True
