"""The members of one collection on a disk engine.

If the whole collection is cached, the engine's table serves all reads.  Otherwise they go to the member
cache, and then to the memtables and the store.  A map has no state of its own, so it stays valid when its
collection is loaded or evicted.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Final

from redraft.base.apply_format import Local
from redraft.storage.engine.hash_engine import TableMemberMap
from redraft.storage.engine.interface import UNLIMITED, Bounds, MemberMap, Rows
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.engine.member_cache import CACHED_BATCH_MAX
from redraft.storage.engine.memtable import MISSING

CACHED_RANGE_MAX: Final[Local] = 1000
"""The longest range read, in members, that goes through the member cache."""

COPY_BATCH_SIZE: Final[Local] = 1000
"""The number of members that `copy_from` reads and writes at a time."""


class DiskMemberMap(MemberMap):
    __slots__ = ("_place", "_store")

    def __init__(self, store: LayeredStore, slot: int, number: int) -> None:
        self._store = store
        self.slot = slot
        self.id = number
        self._place = slot, number

    @property
    def _whole(self) -> TableMemberMap:
        return TableMemberMap(self._store.table, self.slot, self.id)

    def has_ranks(self) -> bool:
        """Return whether the whole collection is cached, which is never so if it is in the member cache."""
        store = self._store
        return self._place not in store.member_cache.collections and store.is_cached(self.slot, self.id)

    def get(self, name: bytes, *, keeps: bool = True) -> bytes | None:
        if self.has_ranks():
            return self._store.table.lookup(self.slot, self.id, name, None)
        store = self._store
        known = store.member_cache.of(self._place)
        value = known.get(name)
        if value is MISSING:
            value = store.find_written(self.slot, self.id, name)
        if value is MISSING:
            value = store.reader.get(store.state.prefix(self.slot, self.id) + name)
            if keeps:
                known.keep(name, value)
        return value

    def delete(self, name: bytes) -> bytes | None:
        """Delete a member without caching it, so that popping from a queue does not flood the cache."""
        old = self.get(name, keeps=False)
        if old is not None:
            self.write(name, None)
        return old

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Look up members in one batch, so that a NotCachedError lists all that must be fetched."""
        if self.has_ranks():
            return self._whole.get_many(names)
        store = self._store
        known = store.member_cache.of(self._place)
        values = [
            value
            if (value := known.get(name)) is not MISSING
            else store.find_written(self.slot, self.id, name)
            for name in names
        ]
        if stored := [at for at, value in enumerate(values) if value is MISSING]:
            prefix = store.state.prefix(self.slot, self.id)
            read = store.reader.get_many([prefix + names[at] for at in stored])
            for at, value in zip(stored, read, strict=True):
                values[at] = value
                if len(names) <= CACHED_BATCH_MAX:
                    known.keep(names[at], value)
        return values

    def write(self, name: bytes, value: bytes | None) -> None:
        if self.has_ranks():
            self._store.table.write(self.slot, self.id, name, value)
        else:
            self._store.write_uncached(self._place, name, value)

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        if self.has_ranks():
            self._whole.store_many(names, values)
        else:
            self._store.write_many_uncached(self._place, names, values)

    def copy_from(self, source: MemberMap) -> None:
        rest: Bounds | None = (b"", None)
        while rest is not None:
            names, values, rest = source.slice(rest, COPY_BATCH_SIZE, UNLIMITED)
            self.store_many(names, values)

    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Rows:
        if self.has_ranks():
            return self._whole.range(low, high, offset=offset, limit=limit, reverse=reverse)
        if high is not None and high <= low:
            return []
        read = partial(self._store.iterate, self.slot, self.id)
        if limit is not None and offset + limit <= CACHED_RANGE_MAX:
            return self._store.member_cache.of(self._place).range(read, (low, high), offset, limit, reverse)
        end = None if limit is None else offset + limit
        return list(islice(read(low, high, reverse, end or UNLIMITED), offset, end))

    def slice(
        self,
        bounds: Bounds,
        names_max: int,
        bytes_max: int,
        *,
        reverse: bool = False,
        with_values: bool = True,
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        if self.has_ranks():
            return self._whole.slice(bounds, names_max, bytes_max, reverse=reverse, with_values=with_values)
        names, values, rest = self._store.slice(*self._place, bounds, names_max, bytes_max, reverse=reverse)
        return names, values if with_values else [], rest

    def horizon(self, low: bytes, deleted_max: int, /) -> bytes | None:
        return None if self.has_ranks() else self._store.horizon(*self._place, low, deleted_max)

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        if self.has_ranks():
            return self._whole.count(low, high)
        if high is not None and high <= low:
            return 0
        return sum(1 for _ in self._store.iterate(self.slot, self.id, low, high, wanted=UNLIMITED))
