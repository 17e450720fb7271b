"""The memtable: what was written to an engine on disk and is not in its store yet.

A memtable has a table per key prefix (the keys of a slot, the members of a collection), which maps names to
values; None is a deletion.  Once its writes are in the store, a memtable stays as a cache of the store.
There, None means that the store does not have the name.

A write only writes to a dict.  Names are sorted when a range is read: nothing is ever removed from a
`PrefixTable`, so the order of the dict tells which names are new since the last time.
"""

from __future__ import annotations

import struct
from binascii import crc32
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, Protocol

from sortedcontainers import SortedList

from redraft.storage.engine.disk_store import Write

MISSING: Final[Any] = object()
"""Returned for a name that a memtable does not know."""

ENTRY_OVERHEAD_BYTES: Final = 200
"""The memory of an entry besides its name and value (measured)."""

SLOT_BYTES: Final = 6
"""The length of the prefix that a slot's keys, members and deadlines share."""
POSITION_BYTES: Final = 4
"""The length of the scan position, which precedes each key in the store."""
pack_position: Final = struct.Struct(">I").pack


class Layer(Protocol):
    """The writes that a memtable has below one prefix."""

    def get(self, name: bytes) -> bytes | None:
        """Return the value of a member, None if it was deleted, MISSING if it was not written."""

    def iterate(self, low: bytes, high: bytes | None, *, reverse: bool) -> Iterator[Write]:
        """Yield the store's names in [low, high) with their values; nothing may be written meanwhile."""

    def writes(self, prefix: bytes) -> Iterator[Write]:
        """Yield all writes in the order of the store's keys.  Runs in a worker."""


class PrefixTable:
    """Implements `Layer`.

    In the table of a slot's keys the store has each key behind its scan position (`by_position`); the dict
    has the plain key.  Elsewhere both have the same name.
    """

    __slots__ = ("_key_at", "_sorted", "values")

    def __init__(self, *, by_position: bool = False) -> None:
        self._key_at = POSITION_BYTES if by_position else 0
        self._sorted: SortedList[bytes] | None = None
        self.values: dict[bytes, bytes | None] = {}

    def get(self, name: bytes) -> bytes | None:
        """See `Layer.get`."""
        value: bytes | None = self.values.get(name, MISSING)
        return value

    def iterate(self, low: bytes, high: bytes | None, *, reverse: bool) -> Iterator[Write]:
        """See `Layer.iterate`."""
        values, key_at = self.values, self._key_at
        names = self._sorted_names().irange(low, high, inclusive=(True, False), reverse=reverse)
        return (
            ((name, values[name[key_at:]]) for name in names)
            if key_at
            else ((name, values[name]) for name in names)
        )

    def writes(self, prefix: bytes) -> Iterator[Write]:
        """See `Layer.writes`."""
        values, key_at = self.values, self._key_at
        for name in sorted(self._store_names(values)):
            yield prefix + name, values[name[key_at:]]

    def clone(self) -> PrefixTable:
        """Return a table with the same writes."""
        clone = PrefixTable(by_position=bool(self._key_at))
        clone.values = self.values.copy()
        return clone

    def _sorted_names(self) -> SortedList[bytes]:
        names = self._sorted
        if names is None:
            names = self._sorted = SortedList(self._store_names(self.values))
        elif len(names) != len(self.values):
            names.update(self._store_names(islice(reversed(self.values), len(self.values) - len(names))))
        return names

    def sort_some(self, count: int) -> bool:
        """Sort up to `count` new names ahead of the next `iterate`; return whether all are sorted."""
        names, values = self._sorted, self.values
        if names is None:
            names = self._sorted = SortedList()
        known = len(names)
        if known != len(values):
            names.update(self._store_names(islice(values, known, known + count)))
        return len(names) == len(values)

    def _store_names(self, names: Any) -> Any:
        return [pack_position(crc32(key)) + key for key in names] if self._key_at else names


class Memtable:
    """The writes between two checkpoints."""

    __slots__ = ("bytes", "tables")

    def __init__(self) -> None:
        self.tables: dict[bytes, PrefixTable] = {}
        self.bytes = 0
        """About how much memory it takes."""

    def put(self, prefix: bytes, name: bytes, value: bytes | None) -> None:
        """Add a write."""
        table = self.tables.get(prefix)
        if table is None:
            table = self.tables[prefix] = PrefixTable()
        old = table.values.get(name, MISSING)
        table.values[name] = value
        self.bytes += len(value or b"") + (
            len(name) + ENTRY_OVERHEAD_BYTES if old is MISSING else -len(old or b"")
        )

    def values(self, prefix: bytes, *, by_position: bool = False) -> dict[bytes, bytes | None]:
        """Return the values below a prefix, for the caller to write to."""
        table = self.tables.get(prefix)
        if table is None:
            table = self.tables[prefix] = PrefixTable(by_position=by_position)
        return table.values
