"""The members of one collection in the engine in memory."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Final, Protocol

from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.ordered_map import OrderedMap

FREED_BYTES: Final = 4096
"""Freeing so many bytes takes about as long as freeing one short value."""


class CopyOnWrite(Protocol):
    """What a member map needs of its engine, so that an open read view keeps the old values."""

    view_number: int
    """The number of the newest read view."""

    def preserve_member(self, members: MemoryMemberMap, name: bytes) -> None:
        """Save a member for the read view before it is written."""


class MemoryMemberMap(OrderedMap[bytes]):
    """Implements `redraft.storage.engine.interface.MemberMap`.

    While `view_number` is older than the engine's, the engine is told before a member is written.
    """

    __slots__ = ("_engine", "id", "slot", "view_number")

    def __init__(self, engine: CopyOnWrite, slot: int, number: int, view_number: int) -> None:
        super().__init__()
        self._engine = engine
        self.slot = slot
        self.id = number
        self.view_number = view_number

    def get(self, name: bytes) -> bytes | None:
        """See `MemberMap.get`."""
        return self.values.get(name)

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """See `MemberMap.get_many`."""
        return list(map(self.values.get, names))

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """See `MemberMap.put`."""
        if self.view_number != self._engine.view_number:
            self._engine.preserve_member(self, name)
        return self.store(name, value)

    def delete(self, name: bytes) -> bytes | None:
        """See `MemberMap.delete`."""
        if self.view_number != self._engine.view_number:
            self._engine.preserve_member(self, name)
        return self.discard(name)

    def write(self, name: bytes, value: bytes | None) -> None:
        """See `MemberMap.write`."""
        if self.view_number != self._engine.view_number:
            self._engine.preserve_member(self, name)
        if value is None:
            self.discard(name)
        else:
            self.store(name, value)

    def store_many(self, names: Sequence[bytes], new: Sequence[bytes]) -> None:
        """See `MemberMap.store_many`."""
        self._preserve(names)
        OrderedMap.store_many(self, names, new)

    def delete_many(self, names: Sequence[bytes]) -> None:
        """See `MemberMap.delete_many`."""
        self._preserve(names)
        self.discard_many(names)

    def _preserve(self, names: Sequence[bytes]) -> None:
        for name in names:
            if self.view_number == self._engine.view_number:
                break  # the read view has copied all of them, or needs none
            self._engine.preserve_member(self, name)

    def free(self, limit: int) -> int:
        """Do what `OrderedMap.free` does; a long value counts as several, by the first one's length."""
        weight = 1 + len(next(iter(self.values.values()), b"")) // FREED_BYTES
        return weight * super().free(max(1, limit // weight))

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
        values = self.values
        return [
            (name, values[name])
            for name in self.names(low, high, offset=offset, limit=limit, reverse=reverse)
        ]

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
        names = self.names(low, high, offset=offset, limit=limit, reverse=reverse)
        return names, list(map(self.values.__getitem__, names))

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
        low, high = bounds
        names = self.names(low, high, limit=names_max + 1, reverse=reverse)
        values = list(map(self.values.__getitem__, names)) if with_values else []
        count = min(len(names), names_max)
        sized = values if with_values else names
        if sum(map(len, sized)) > bytes_max:
            count = min(count, bisect_left(list(accumulate(map(len, sized))), bytes_max) + 1)
        if count == len(names):
            return names, values, None
        following = names[count]
        del names[count:], values[count:]
        return names, values, (low, following + b"\0") if reverse else (following, high)

    def scan(
        self, low: bytes, names_max: int, bytes_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """See `MemberMap.scan`."""
        values = self.values
        found: list[tuple[bytes, bytes]] = []
        for name in self.first_names(low, names_max + 1):
            if len(found) == names_max or bytes_max <= 0:
                return found, name
            value = values[name]
            found.append((name, value))
            bytes_max -= len(name) + len(value)
        return found, None

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """See `MemberMap.count`."""
        return self.count_names(low, high)
