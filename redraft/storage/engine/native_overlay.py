"""A faster `OverlayEngine`, which keeps a workspace's writes in a C table so that commands run in C.

The table is a cache (`native/engine/cache.h`) that is never written back, so its memtable has all changes.  A
collection shares the tree of a replica on this node, which is copied on write.  Without such a tree its
members are `OverlayMembers`, and its commands go to their handlers.

Tables are large, so they are pooled.  Invariant: they contain nothing outside the slots in `_slots`.
"""

from __future__ import annotations

import weakref
from collections import defaultdict
from typing import Any, Final

from redraft.accel.table import Overlay, Table
from redraft.base.apply_format import Local
from redraft.storage.engine.hash_engine import TableMemberMap
from redraft.storage.engine.interface import KEYS, UNLIMITED, MemberMap
from redraft.storage.engine.memtable import MISSING
from redraft.storage.engine.overlay import WRITE_BYTES, Changes, OverlayEngine, OverlayMembers, Source
from redraft.storage.engine.value_record import collection_id, collection_size

IDLE_TABLES_MAX: Final[Local] = 4
"""The number of idle cache and memtable pairs kept for reuse, each of which takes up to 1.2 MB."""


class _Tables:
    """A C cache and its memtable, with the callbacks that the cache expects from its engine."""

    __slots__ = ("__weakref__", "cache", "memtable", "read_key")

    def __init__(self, item_bytes: int) -> None:
        self.cache, self.memtable = Table(), Table()
        self.read_key: Any = None
        self.cache.become_cache(weakref.proxy(self), None, self.memtable, item_bytes, UNLIMITED)

    def _ignore(self, *_arguments: object) -> None:
        """Ignore a callback: members are read on demand, and freed with the workspace."""

    on_collection_made = drop_members = _ignore


_idle: Final[defaultdict[int, list[_Tables]]] = defaultdict(list)
"""The idle tables, by their `item_bytes`."""


class _Members(TableMemberMap):
    __slots__ = ()

    # Copy member by member, because the source may not be in the table and the copy must count as written.
    copy_from = MemberMap.copy_from
    # Look the members up first, because one that stays the same must not count as written.
    assign_many = MemberMap.assign_many


class NativeOverlay(OverlayEngine):
    def __init__(self, source: Source, member_bytes: int = WRITE_BYTES) -> None:
        super().__init__(source, member_bytes)
        self._tables = idle.pop() if (idle := _idle[member_bytes]) else _Tables(member_bytes)
        self._tables.read_key = self._read_key
        self.table = self.native_table = self._tables.cache
        self._slots: dict[int, None] = {}
        self._shared: dict[tuple[int, int], bytes] = {}
        """Maps (slot, id) to the key, for each source collection whose members are in the C table."""

    def _read_key(self, slot: int, key: bytes) -> bytes | None:
        """Read a key from the source.  The C table calls this on every miss, except for deleted keys."""
        if key in self.stored:
            return None
        self._slots[slot] = None
        record = self.stored[key] = None if self.is_cleared else self.source.record(slot, key)
        if record is not None and (number := collection_id(record)):
            table = self.source.table_with(slot, key)
            is_shared = table is not None and Overlay.share_members(self.table, table, slot, number)
            if is_shared or not collection_size(record)[0]:
                self._shared[slot, number] = key
            else:
                self._collections[slot, number] = OverlayMembers(self, slot, number, key)
        return record

    def clear(self) -> None:
        super().clear()
        self._reset()

    def _reset(self) -> None:
        Overlay.reset(self.table, list(self._slots))
        self._slots, self._shared = {}, {}

    def close(self) -> None:
        self._reset()
        self._tables.read_key = None
        (idle := _idle[self.member_bytes]).append(self._tables)
        del idle[:-IDLE_TABLES_MAX], self._tables, self.table, self.native_table

    @property
    def written_bytes(self) -> int:
        return self.counted_bytes + self.table.cache_bytes()[0]

    def written(self) -> dict[bytes, bytes | None]:
        memtable = self._tables.memtable
        shared = {key: self.stored[key] for place, key in self._shared.items() if memtable.rank(*place, None)}
        return shared | super().written() | Overlay.written_records(self.table, list(self._slots))

    def is_written(self, slot: int, key: bytes) -> bool:
        memtable, record = self._tables.memtable, self.stored.get(key)
        return (
            memtable.lookup(slot, KEYS, key, MISSING) is not MISSING
            or bool(record and (number := collection_id(record)) and memtable.rank(slot, number, None))
            or super().is_written(slot, key)
        )

    def member_changes(self, slot: int, number: int) -> Changes:
        if (slot, number) in self._collections:
            return super().member_changes(slot, number)
        return self._tables.memtable.read(slot, number, 0, UNLIMITED, UNLIMITED, False, True)  # type: ignore[return-value]

    def get(self, slot: int, key: bytes) -> bytes | None:
        return self.table.get(slot, key)

    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        return self.table.put(slot, key, record)

    def delete(self, slot: int, key: bytes) -> bytes | None:
        return self.table.delete(slot, key)

    def members(self, slot: int, number: int) -> MemberMap:
        self._slots[slot] = None
        return self._collections.get((slot, number)) or _Members(self.table, slot, number)

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int, size: int, /) -> None:
        self._slots[to_slot] = None
        if (slot, number) in self._collections:
            super().move_members(slot, number, to_slot, to_number, size)
        else:
            self.table.copy_members(slot, number, to_slot, to_number)
