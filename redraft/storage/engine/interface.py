"""The storage engine interface: what a replica needs from the engine that stores its keys.

An engine stores records (`redraft.storage.engine.value_record`) by slot and key, for the slots of one group
on one node.  It stores the members of collections by the collection's id.  Invariants:

- The keys of a slot have the same order on every engine: by scan position, then by key.  The scan position is
  the CRC-32 of the key, so a SCAN cursor stays valid after a failover to a node with another engine.
- Writes since the last `commit` form one atomic batch with the index of the log entry that made them.  After
  a crash an engine on disk has the state of its last checkpoint, and an engine in memory is empty.
- The keys of a slot can be deleted, listed and copied as a range, without a look at other slots.

An engine decides nothing: expiry, types and slot ownership are up to its callers.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from enum import IntEnum
from typing import ClassVar, Final, Protocol, TypeVar
from zlib import crc32

import msgspec

from redraft.accel.native import NATIVE
from redraft.accel.table import Table

T = TypeVar("T")
Rows = list[tuple[bytes, bytes]]
Bounds = tuple[bytes, bytes | None]
"""The first name of a range and the name after its last one; None for no end."""

KEYS: Final = 0
"""In place of a collection's id: the keys of the slot."""
UNLIMITED: Final = 1 << 62
"""A number of names or bytes that is never reached."""

POSITION_BYTES: Final = 4
pack_position: Final = struct.Struct(">I").pack
POSITION_END: Final = 1 << 32
"""Larger than every scan position."""


def scan_position(key: bytes) -> int:
    """Return the key's position in the scan order of its slot."""
    return crc32(key)


def scan_name(key: bytes) -> bytes:
    """Return a key behind its scan position, so that such names sort in scan order."""
    return pack_position(crc32(key)) + key


def rank_range(first: int, end: int, offset: int, limit: int | None, reverse: bool) -> tuple[int, int]:
    """Narrow the ranks [first, end) by the options of `MemberMap.range`."""
    count = end - first - offset if limit is None else min(end - first - offset, limit)
    if count <= 0:
        return 0, 0
    first = end - offset - count if reverse else first + offset
    return first, first + count


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """Some keys of one slot with their records; if `id` is set, some members of that collection instead."""

    slot: int
    keys: Sequence[bytes]
    records: Sequence[bytes]
    id: int = 0


class MemberMap(ABC):
    """The members of one collection: an ordered map from names to values."""

    __slots__ = ("id", "slot")

    slot: int
    """The slot of the collection's key."""
    id: int
    """The collection's id; collections in other slots may have the same one."""

    def has_ranks(self) -> bool:
        """Whether names can be counted and skipped without reading them."""
        return True

    @abstractmethod
    def get(self, name: bytes) -> bytes | None:
        """Return the value of a name, or None."""

    @abstractmethod
    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of several names."""

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """Store a value and return the old one."""
        old = self.get(name)
        self.write(name, value)
        return old

    def delete(self, name: bytes) -> bytes | None:
        """Delete a name and return its value, or None if there was none."""
        old = self.get(name)
        if old is not None:
            self.write(name, None)
        return old

    @abstractmethod
    def write(self, name: bytes, value: bytes | None) -> None:
        """Store a value, or delete the name (None), without a look at the old value: the caller knows it."""

    @abstractmethod
    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Rows:
        """Return the names in [low, high) with their values, in the order of the names.

        `reverse` starts at the other end.  `offset` skips names, `limit` is the largest number returned.
        """

    def names(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[bytes]:
        """Return the names that `range` returns."""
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
        """Return what `range` does as two lists: the names and the values.  For large ranges it is faster."""
        rows = self.range(low, high, offset=offset, limit=limit, reverse=reverse)
        return [name for name, _ in rows], [value for _, value in rows]

    def slice(
        self,
        bounds: Bounds,
        names_max: int,
        bytes_max: int,
        *,
        reverse: bool = False,
        with_values: bool = True,
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        """Return the first part of what `columns` does, and the bounds of the rest (None: there is none).

        For reading a large range in steps, none of which takes long.  A call returns up to `names_max` names
        of about `bytes_max` bytes; it may return none although there are more.  Without `with_values` the
        list of values is empty.
        """
        raise NotImplementedError  # an overlay is never read in steps

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        """Store the values of distinct names, without a look at the old ones."""
        for name, value in zip(names, values, strict=True):
            self.write(name, value)

    def delete_many(self, names: Sequence[bytes]) -> None:
        """Delete distinct names, which must exist."""
        self.store_many(names, (None,) * len(names))

    def copy_from(self, source: MemberMap) -> None:
        """Store all members of another collection of the same engine; this one must be new."""
        self.store_many(*source.columns())

    def scan(self, low: bytes, names_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        """Return names from `low` on with their values, and the name to continue from (None at the end).

        It is `slice` for reading a whole collection once while it is written to.
        """
        names, values, rest = self.slice((low, None), names_max, bytes_max)
        return list(zip(names, values, strict=True)), rest[0] if rest is not None else None

    @abstractmethod
    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """Return the number of names in [low, high)."""


class ExpiryQueue:
    """The deadlines of keys in the order (deadline, slot, key), which is the order in which keys expire.

    Expiry can be paused for a slot: its deadlines are still recorded, but `first` skips them.

    This class records nothing, which suits an overlay: its keys expire only when a command meets them.
    """

    def __init__(self) -> None:
        self._paused: set[int] = set()

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """Add the deadline of a key."""

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """Remove the deadline of a key."""

    def load(self, deadlines: list[tuple[int, int, bytes]]) -> None:
        """Add many deadlines from a snapshot."""

    def first(self, until_ms: int | None = None, /) -> tuple[int, int, bytes] | None:
        """Return the first current (deadline, slot, key) of a slot that is not paused, or None.

        If that deadline is after `until_ms`, the queue may save the search and return None.
        """

    def pause_slots(self, slots: Iterable[int]) -> None:
        """Pause expiry in exactly these slots."""
        paused = set(slots)
        self.resume(self._paused - paused)
        self.pause(paused - self._paused)

    def pause(self, slots: Collection[int]) -> None:
        """Pause expiry in these slots too."""
        self._paused.update(slots)
        self._on_paused(slots, True)

    def resume(self, slots: Collection[int]) -> None:
        """End the pause of these slots."""
        self._paused.difference_update(slots)
        self._on_paused(slots, False)

    def drop_slots(self, slots: Iterable[int]) -> None:
        """Remove all deadlines of slots that are about to be deleted (`Engine.delete_slots`)."""

    def _on_paused(self, slots: Collection[int], is_paused: bool, /) -> None:
        """React to the start or end of a pause."""


class ReadView(Protocol):
    """A consistent view of an engine's state at one moment."""

    def read(self, keys_max: int) -> list[Chunk]:
        """Return the next chunks, with about `keys_max` keys in total; an empty list at the end."""


class Engine(ABC):
    """Stores the records of one replica.  The default methods are those of an engine without a disk."""

    in_c: ClassVar[bool] = NATIVE is not None
    """Whether its tables are those in C, on which commands can run without their handlers."""
    on_disk: ClassVar[bool] = False
    expiry_queue: ExpiryQueue
    slot_size: Callable[[int], int]
    """Returns the number of keys in a slot."""

    def __init__(self, table: Table) -> None:
        self.native_table = table if self.in_c else None
        self.get = table.get
        """Takes a slot and a key, and returns the record or None."""
        self.put = table.put
        """Stores a record and returns the old one."""
        self.delete = table.delete
        """Deletes a key and returns its record, or None if there was none."""
        self.last_applied = 0
        """The index given to the last `commit`."""

    @property
    def write_stalled(self) -> bool:
        """Whether apply has to wait until more of the writes are on disk."""
        return False

    @property
    def dirty_bytes(self) -> int:
        """About how many bytes of writes are not being written to disk yet."""
        return 0

    @property
    def record_bytes(self) -> int:
        """About how many bytes have to be fetched to look up a key; at least 1."""
        return 1

    def expect_keys(self, keys: Iterable[bytes]) -> None:  # noqa: B027 - only a disk needs it
        """Prepare for a read of these keys, so that one NotCachedError names all that are missing."""

    def load_slots(self, starts: Iterable[tuple[int, int]], keys_max: int) -> None:  # noqa: B027 - likewise
        """Do the same for a `scan` of up to `keys_max` keys from each (slot, position)."""

    def read_slice(self, read: Callable[[], T]) -> T | None:
        """Make the reads for a slice of a long read.  Return None if they have to wait for the disk."""
        return read()

    def make_room(self) -> None:
        """Do the work that keeps memory bounded, for a user of the engine that is not a node."""
        self.lazy_free()

    @abstractmethod
    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Store the records of keys that do not exist, without a look for old ones; they are not cached."""

    @abstractmethod
    def scan(self, slot: int, start: int, limit: int) -> tuple[list[bytes], int]:
        """Return the keys of a slot from scan position `start` on, and the position to continue from.

        Returns at least `limit` keys unless the slot ends first; keys with the same position come together.
        The position to continue from is POSITION_END at the end of the slot.
        """

    @abstractmethod
    def scan_records(self, slot: int, low: bytes, keys_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        """Do what `MemberMap.scan` does for the keys of a slot and their records; `low` is a `scan_name`."""

    @abstractmethod
    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        """Return the keys and records of a slot, in any order; the slot must not change meanwhile."""

    @abstractmethod
    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Store the records of many new keys, before anything scans the engine or opens a read view."""

    @abstractmethod
    def delete_slots(self, slots: Iterable[int], *, even_if_empty: bool = False) -> None:
        """Delete all keys of slots, the members of their collections and their deadlines, in constant time.

        A slot that a migration is filling may have members but no keys: it needs `even_if_empty`.
        """

    @abstractmethod
    def members(self, slot: int, number: int) -> MemberMap:
        """Return the members of the collection with that id, of a key in that slot; there may be none yet."""

    @abstractmethod
    def drop_members(self, slot: int, number: int) -> None:
        """Delete a collection's members.  The id is not used again until the whole slot has been deleted."""

    @abstractmethod
    def copy_members(self, slot: int, number: int, to_slot: int, to_number: int, size: int, /) -> None:
        """Copy a collection of `size` bytes to a new id."""

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int, size: int) -> None:
        """Move a collection of `size` bytes to another slot, under a new id."""
        self.copy_members(slot, number, to_slot, to_number, size)
        self.drop_members(slot, number)

    @abstractmethod
    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Store members with new names, before anything reads them."""

    @abstractmethod
    def finish_load(self) -> None:
        """End loading: the engine is used from now on.

        Runs in a worker, while nobody else uses the engine.
        """

    @abstractmethod
    def lazy_free(self) -> bool:
        """Free some of the memory of deleted data; return whether there is more."""

    def commit(self, last_applied: int) -> None:
        """End an atomic batch: the writes since the last one belong to log entry `last_applied`."""
        self.last_applied = last_applied

    @abstractmethod
    def open_read_view(self) -> ReadView:
        """Open a view of the current state, to be read in chunks while the engine is written to.

        Only one can be open at a time.
        """

    @abstractmethod
    def close_read_view(self) -> None:
        """Close the read view, whether it was read to the end or not."""

    @abstractmethod
    def close(self) -> None:
        """Release files and memory."""


class Cached(IntEnum):
    """The kinds of things that an engine on disk caches."""

    KEYS = 0
    COLLECTIONS = 1
    """Whole collections."""
    MEMBERS = 2
    """Single members and ranges of other collections, heads, and the names of absent keys."""
