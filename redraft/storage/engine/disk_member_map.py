"""The members of one collection on an engine on disk.

A `DiskMemberMap` stays valid as long as the engine: when `super_version` changes it looks up its tables in
the layers again.  There may be several of one collection, and each sees what any of them writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice, repeat
from typing import Final, Self, cast

from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.engine.memtable import ENTRY_OVERHEAD_BYTES, MISSING
from redraft.storage.engine.range_cache import Rows

CACHED_RANGE_MAX: Final = 1000
"""Ranges of up to this many names go through the range cache."""

COPY_BATCH_SIZE: Final = 1000
"""Members that `copy_from` reads and writes at once."""


class DiskMemberMap:
    """Implements `redraft.storage.engine.interface.MemberMap`."""

    __slots__ = (
        "_cached",
        "_immutable",
        "_is_new",
        "_prefix",
        "_store",
        "_super_version",
        "_written",
        "id",
        "slot",
    )

    def __init__(self, store: LayeredStore, slot: int, number: int, prefix: bytes) -> None:
        self._store = store
        self.slot = slot
        self.id = number
        self._prefix = prefix
        self._bind()

    def _bind(self) -> None:
        """Look up the collection's tables in the layers; the first write to one creates it."""
        store = self._store
        self._super_version = store.super_version
        self._written, self._immutable, self._cached = store.layers(self._prefix)
        self._is_new = self.id > store.last_stored_collection and self._immutable is None

    def get(self, name: bytes) -> bytes | None:
        """See `MemberMap.get`."""
        if self._super_version != self._store.super_version:
            self._bind()
        value: bytes | None = self._written.get(name, MISSING)
        return value if value is not MISSING else self._fetch(name)

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """See `MemberMap.get_many`."""
        if self._super_version != self._store.super_version:
            self._bind()
        self._see_new_writes()
        if self._immutable is None and not self._written:
            values = list(map(self._cached.get, names, repeat(MISSING)))
        else:
            values = list(map(self._written.get, names, repeat(MISSING)))
        stored = []
        for at in [at for at, value in enumerate(values) if value is MISSING]:
            values[at] = self._find_in_memory(names[at])
            if values[at] is MISSING:
                stored.append(at)
        if stored:
            read = self._store.reader.get_many([self._prefix + names[at] for at in stored])
            for at, value in zip(stored, read, strict=True):
                values[at] = value
                self._cache(names[at], value)
        return values

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """See `MemberMap.put`."""
        if self._super_version != self._store.super_version:
            self._bind()
        old: bytes | None = self._written.get(name, MISSING)
        if old is MISSING:
            old = self._peek(name)
        self.write(name, value)
        return old

    def delete(self, name: bytes) -> bytes | None:
        """See `MemberMap.delete`."""
        if self._super_version != self._store.super_version:
            self._bind()
        old: bytes | None = self._written.get(name, MISSING)
        if old is MISSING:
            old = self._peek(name)
        if old is not None:
            self.write(name, None)
        return old

    def write(self, name: bytes, value: bytes | None) -> None:
        """See `MemberMap.write`."""
        store = self._store
        if self._super_version != store.super_version:
            self._bind()
        written = self._written
        if not written:
            written = self._written = store.memtable.values(self._prefix)
        old = written.get(name, MISSING)
        written[name] = value
        store.memtable.bytes += (
            len(name) + len(value or b"") + ENTRY_OVERHEAD_BYTES
            if old is MISSING
            else len(value or b"") - len(old or b"")
        )
        if store.range_caches and (cache := store.range_caches.get(self._prefix)) is not None:
            cache.update(name, value)

    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, bytes]]:
        """See `MemberMap.range`."""
        if high is not None and high <= low:
            return []
        if limit is not None and offset + limit <= CACHED_RANGE_MAX:
            return self._store.range_cache(self._prefix, self._read).range(
                low, high, offset, limit, reverse=reverse
            )
        end = offset + limit if limit is not None else None
        return list(islice(self._store.iterate(self._prefix, low, high, reverse=reverse), offset, end))

    def names(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[bytes]:
        """See `MemberMap.names`."""
        return [name for name, _ in self.range(low, high, offset=offset, limit=limit, reverse=reverse)]

    def columns(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> tuple[list[bytes], list[bytes]]:
        """See `MemberMap.columns`."""
        rows = self.range(low, high, offset=offset, limit=limit, reverse=reverse)
        return [name for name, _ in rows], [value for _, value in rows]

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """See `MemberMap.store_many`."""
        for name, value in zip(names, values, strict=True):
            self.write(name, value)

    def delete_many(self, names: Sequence[bytes]) -> None:
        """See `MemberMap.delete_many`."""
        for name in names:
            self.write(name, None)

    def copy_from(self, source: Self) -> None:
        """See `MemberMap.copy_from`."""
        low = b""
        while found := source.range(low, limit=COPY_BATCH_SIZE):
            for name, value in found:
                self.write(name, value)
            low = found[-1][0] + b"\0"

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
        return self._store.slice_prefix(
            self._prefix, bounds, names_max, bytes_max, reverse=reverse, with_values=with_values
        )

    def scan(self, low: bytes, names_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        """See `MemberMap.scan`."""
        return self._store.scan_prefix(self._prefix, low, names_max, bytes_max)

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """See `MemberMap.count`."""
        if high is not None and high <= low:
            return 0
        return sum(1 for _ in self._store.iterate(self._prefix, low, high))

    def _read(self, low: bytes, high: bytes | None, count: int, *, reverse: bool) -> tuple[Rows, bool]:
        """See `redraft.storage.engine.range_cache.ReadRange`."""
        store = self._store
        rows, size, size_max = [], 0, store.read_ahead_bytes_max
        for row in store.iterate(self._prefix, low, high, reverse=reverse):
            rows.append(row)
            size += len(row[0]) + len(row[1])
            if len(rows) == count or size > size_max:
                store.range_caches_grew(size + len(rows) * ENTRY_OVERHEAD_BYTES)
                return rows, False
        store.range_caches_grew(size + len(rows) * ENTRY_OVERHEAD_BYTES)
        return rows, True

    # ---- below the memtable ----

    def _fetch(self, name: bytes) -> bytes | None:
        """Return the value of a name that is not in the memtable, and cache what the store says."""
        if self._see_new_writes() and name in self._written:
            return self._written[name]
        value = self._find_in_memory(name)
        if value is MISSING:
            value = self._store.reader.get(self._prefix + name)
            self._cache(name, value)
        return value

    def _cache(self, name: bytes, value: bytes | None) -> None:
        store = self._store
        if not self._cached:
            self._cached = store.cache.values(self._prefix)
        self._cached[name] = value
        store.cache_grew(len(name) + len(value or b""))

    def _peek(self, name: bytes) -> bytes | None:
        """Do what `_fetch` does for a name that is about to be written: do not cache it."""
        if self._see_new_writes() and name in self._written:
            return self._written[name]
        value = self._find_in_memory(name)
        return value if value is not MISSING else self._store.reader.get(self._prefix + name)

    def _see_new_writes(self) -> bool:
        """Use the collection's table in the memtable if another object has created it.

        Return whether it has.
        """
        if self._written or (written := self._store.memtable.tables.get(self._prefix)) is None:
            return False
        self._written = written.values
        return True

    def _find_in_memory(self, name: bytes) -> bytes | None:
        """Return the value that the immutable memtable or the cache has, else MISSING."""
        if self._is_new:
            return None
        immutable = self._immutable
        if immutable is not None:
            value = immutable.get(name)
            if value is not MISSING:
                return value
        return self._cached.get(name, cast("bytes", MISSING))
