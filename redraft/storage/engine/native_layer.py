"""What a memtable in C has of one slot's keys or of one collection, by the names that the store has."""

from __future__ import annotations

from binascii import crc32
from collections.abc import Iterator
from typing import Final

from redraft.accel.table import Table
from redraft.storage.engine.disk_store import Write
from redraft.storage.engine.memtable import MISSING, POSITION_BYTES, pack_position

KEYS: Final = 0
"""In place of a collection's id: the keys of the slot."""
READ_NAMES_MAX: Final = 64
"""Names that are copied out of the table at once."""
_ANY_BYTES: Final = 1 << 62
"""Long values are not copied, so their size needs no limit."""


class NativeLayer:
    """Implements `redraft.storage.engine.memtable.Layer`."""

    __slots__ = ("_number", "_slot", "_table")

    def __init__(self, table: Table, slot: int, number: int) -> None:
        self._table = table
        self._slot = slot
        self._number = number

    def get(self, name: bytes) -> bytes | None:
        """See `Layer.get`."""
        rank = self._table.rank(self._slot, self._number, name)
        names, values = self._table.read(self._slot, self._number, rank, rank + 1, _ANY_BYTES, False, True)
        value: bytes | None = values[0] if names == [name] else MISSING
        return value

    def iterate(self, low: bytes, high: bytes | None, *, reverse: bool) -> Iterator[Write]:
        """See `Layer.iterate`."""
        starts = range(self._rank(low), self._rank(high), READ_NAMES_MAX)
        for first in reversed(starts) if reverse else starts:
            yield from self._read(b"", first, min(first + READ_NAMES_MAX, starts.stop), reverse=reverse)

    def writes(self, prefix: bytes) -> Iterator[Write]:
        """See `Layer.writes`."""
        for first in range(0, self._rank(None), READ_NAMES_MAX):
            yield from self._read(prefix, first, first + READ_NAMES_MAX, reverse=False)

    def _read(self, prefix: bytes, first: int, end: int, *, reverse: bool) -> Iterator[Write]:
        names, values = self._table.read(self._slot, self._number, first, end, _ANY_BYTES, reverse, True)
        if self._number == KEYS:
            return zip([prefix + pack_position(crc32(key)) + key for key in names], values, strict=True)
        return zip([prefix + name for name in names], values, strict=True)

    def _rank(self, bound: bytes | None) -> int:
        """Return the number of names before a bound."""
        table, slot = self._table, self._slot
        if bound is None or self._number != KEYS:
            return table.rank(slot, self._number, bound)
        position = int.from_bytes(bound[:POSITION_BYTES].ljust(POSITION_BYTES, b"\0"), "big")
        first, end = table.position_rank(slot, position), table.position_rank(slot, position + 1)
        return first + sum(name < bound for name, _ in self._read(b"", first, end, reverse=False))
