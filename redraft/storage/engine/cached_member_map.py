"""The members of a collection on `storage.engine.cached_disk_engine`, and how they return to its cache."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.accel.table import Table
from redraft.storage.engine.disk_member_map import DiskMemberMap
from redraft.storage.engine.interface import Bounds, MemberMap
from redraft.storage.engine.native_hash_engine import NativeMemberMap
from redraft.storage.engine.range_cache import Rows

if TYPE_CHECKING:
    from redraft.storage.engine.cached_disk_engine import CachedDiskEngine

MISSES_MIN: Final = 16
NAMES_PER_MISS: Final = 8
"""A collection is loaded after `MISSES_MIN` commands, and one more for so many names: by then the handlers
have cost about as much as the load will."""
COUNTED_MAX: Final = 4096
"""Collections whose misses are counted."""
STEP_NAMES_MAX: Final = 32
STEP_BYTES_MAX: Final = 64 << 10
"""What one command loads: a batch has hundreds of them, during which other clients wait."""


class MemberLoader:
    """Loads collections that are used often into the cache: one at a time, a step with each miss."""

    __slots__ = ("_cache", "_has_room", "_loaded", "_low", "_misses", "bytes_max", "collection")

    def __init__(self, cache: Table, bytes_max: int) -> None:
        self._cache = cache
        self.bytes_max = bytes_max
        self._misses: dict[tuple[int, int], int] = {}
        self._has_room = True
        """False while the cache is full of collections that can't be evicted before a checkpoint."""
        self.collection: tuple[int, int] | None = None
        """(slot, id) of the one that is being loaded."""
        self._loaded = Table()
        self._low = b""
        """The name to continue from."""

    def count_miss(self, slot: int, number: int, size: int, memory_bytes: int) -> None:
        """Count a command on a collection that is not cached, and begin to load it if that pays."""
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

    def on_write(self, slot: int, number: int, name: bytes, value: bytes | None) -> None:
        """A member of a collection that is not cached was written."""
        if self.collection == (slot, number):
            self._loaded.write(slot, number, name, value)

    def cancel(self) -> None:
        """Forget what was loaded, and that there was no room."""
        if self.collection is not None:
            self._loaded.drop_members(*self.collection)
            self._loaded.free_garbage(self.bytes_max)
        self.collection, self._has_room = None, True


class CachedMemberMap(DiskMemberMap):
    """Implements `storage.engine.interface.MemberMap`: on the cache whenever that has the collection."""

    __slots__ = ("_is_cached", "_loader", "_native")

    def __init__(self, engine: CachedDiskEngine, native: NativeMemberMap, prefix: bytes) -> None:
        super().__init__(engine, native.slot, native.id, prefix)
        self._native = native
        self._is_cached = partial(engine.is_cached, native.slot, native.id)
        self._loader = engine.loader

    def get(self, name: bytes) -> bytes | None:
        """See `MemberMap.get`."""
        if self._is_cached():
            return self._native.get(name)
        return super().get(name)

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """See `MemberMap.get_many`."""
        if self._is_cached():
            return self._native.get_many(names)
        return super().get_many(names)

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """See `MemberMap.put`."""
        if self._is_cached():
            return self._native.put(name, value)
        return super().put(name, value)

    def delete(self, name: bytes) -> bytes | None:
        """See `MemberMap.delete`: that of a missing name is not written to the memtable."""
        if not self._is_cached():
            return super().delete(name)
        return self._native.delete(name) if self._native.get(name) is not None else None

    def write(self, name: bytes, value: bytes | None) -> None:
        """See `MemberMap.write`."""
        if self._is_cached():
            self._native.write(name, value)
        else:
            super().write(name, value)
            self._loader.on_write(self.slot, self.id, name, value)

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """See `MemberMap.store_many`."""
        if self._is_cached():
            self._native.store_many(names, values)
        else:
            super().store_many(names, values)

    def delete_many(self, names: Sequence[bytes]) -> None:
        """See `MemberMap.delete_many`."""
        if self._is_cached():
            self._native.delete_many(names)
        else:
            super().delete_many(names)

    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Rows:
        """See `MemberMap.range`."""
        if self._is_cached():
            return self._native.range(low, high, offset=offset, limit=limit, reverse=reverse)
        return super().range(low, high, offset=offset, limit=limit, reverse=reverse)

    def slice(
        self,
        bounds: Bounds,
        names_max: int,
        bytes_max: int,
        *,
        reverse: bool = False,
        with_values: bool = True,
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        """See `MemberMap.slice`."""
        if self._is_cached():
            return self._native.slice(bounds, names_max, bytes_max, reverse=reverse, with_values=with_values)
        return super().slice(bounds, names_max, bytes_max, reverse=reverse, with_values=with_values)

    def scan(self, low: bytes, names_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        """See `MemberMap.scan`."""
        if self._is_cached():
            return self._native.scan(low, names_max, bytes_max)
        return super().scan(low, names_max, bytes_max)

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """See `MemberMap.count`."""
        if self._is_cached():
            return self._native.count(low, high)
        return super().count(low, high)
