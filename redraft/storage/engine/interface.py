"""The storage engine interface: what a replica needs from the engine that stores its keys.

An engine stores records (`redraft.storage.engine.value_record`) by slot and key, for the slots of one group
on one node.  It stores the members of collections by the collection's id.  Invariants:

- The keys of a slot have the same order on every engine: by scan position, then by key.  The scan position is
  the CRC-32 of the key, so a SCAN cursor stays valid after a failover to a node with another engine.
- Writes since the last `commit` form one atomic batch with the index of the log entry that made them.  After
  a crash an engine on disk has the state of its last checkpoint, and an engine in memory is empty.
- The keys of a slot can be deleted, listed and copied as a range, without reading other slots.

An engine decides nothing: expiry, types and slot ownership are up to its callers.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import compress, repeat
from operator import ne
from typing import ClassVar, Final, Protocol, TypeVar
from zlib import crc32

import msgspec

from redraft.accel.by_slot import SlotNumbers, SlotSet
from redraft.accel.table import Table
from redraft.base.apply_format import Format, Local
from redraft.base.limits import SCAN_DELETED_MAX

T = TypeVar("T")
Rows = list[tuple[bytes, bytes]]
Bounds = tuple[bytes, bytes | None]
"""A half-open range [low, high) of names.  A `high` of None means that there is no upper bound."""
ScanStart = tuple[int, int, int]
"""A slot, a position in it, and the most keys that will be read from there."""
KeyPage = tuple[list[bytes], list[bytes], int, int]
"""Scanned keys, their records' labels, the last slot scanned or -1, and the position to continue it from."""

KEYS: Final[Format] = 0
"""The pseudo collection id that stands for the keys of a slot."""
UNLIMITED: Final[Local] = 1 << 62
"""A number of names or bytes that is never reached."""

OCCUPIED_AHEAD: Final[Local] = 32
"""The number of occupied slots that are looked up at a time, since a caller may need only the first few."""

POSITION_BYTES: Final[Format] = 4
pack_position: Final = struct.Struct(">I").pack
POSITION_END: Final[Format] = 1 << 32
"""The scan position that marks the end of a slot, being larger than any CRC-32."""


def scan_position(key: bytes) -> int:
    """Return the key's position in the scan order of its slot."""
    return crc32(key)


def scan_name(key: bytes) -> bytes:
    """Return a key prefixed with its scan position, so that byte order equals scan order."""
    return pack_position(crc32(key)) + key


def rank_range(first: int, end: int, offset: int, limit: int | None, reverse: bool) -> tuple[int, int]:
    """Apply an offset and a limit to the ranks [first, end), counting from the end if `reverse`."""
    count = end - first - offset if limit is None else min(end - first - offset, limit)
    if count <= 0:
        return 0, 0
    first = end - offset - count if reverse else first + offset
    return first, first + count


def differing(
    names: list[bytes], values: list[bytes | None], value: bytes | None
) -> tuple[list[bytes], list[bytes | None]]:
    """Return the names whose value is not `value`, and their values."""
    if value not in values:
        return names, values
    differs = list(map(ne, values, repeat(value)))
    return list(compress(names, differs)), list(compress(values, differs))


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """Some keys of one slot with their records; if `id` is set, some members of that collection instead."""

    slot: int
    keys: Sequence[bytes]
    records: Sequence[bytes]
    id: int = 0


class Skips(msgspec.Struct, gc=False):
    """The number of deleted keys that a scan may still pass over, in all its slots together.

    Replicas differ in the deleted keys that they still hold, so a log entry must not limit its scans.
    """

    left: int = SCAN_DELETED_MAX


class MemberMap(ABC):
    """The members of one collection: an ordered map from names to values."""

    __slots__ = ("id", "slot")

    slot: int
    """The slot of the collection's key."""
    id: int
    """The collection's id; collections in other slots may have the same one."""

    def has_ranks(self) -> bool:
        """Return whether members can be counted and skipped without reading them."""
        return True

    @abstractmethod
    def get(self, name: bytes) -> bytes | None:
        """Return a member's value, or None if the member does not exist."""

    @abstractmethod
    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each member, with None for those that do not exist."""

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """Set a member's value, and return the previous value or None."""
        old = self.get(name)
        self.write(name, value)
        return old

    def delete(self, name: bytes) -> bytes | None:
        """Delete a member and return its value, or None if it did not exist."""
        old = self.get(name)
        if old is not None:
            self.write(name, None)
        return old

    @abstractmethod
    def write(self, name: bytes, value: bytes | None) -> None:
        """Set a member's value, or delete the member if `value` is None, without reading the old value."""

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
        """Return the members of a `range` without their values."""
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
        """Return a `range` as separate lists of names and values, which is faster for large ranges."""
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
        """Return the first names and values of a range, and the bounds of the rest or None at the end.

        This lets a large range be read in short steps.  A call returns up to `names_max` names of about
        `bytes_max` bytes; it may return none although there are more.  Without `with_values` the list of
        values is empty.
        """
        raise NotImplementedError  # Only overlays lack this method, and they are never read in steps.

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes | None]) -> None:
        """Write the values of distinct members, without reading their old values."""
        for name, value in zip(names, values, strict=True):
            self.write(name, value)

    def delete_many(self, names: Sequence[bytes]) -> None:
        """Delete distinct members, all of which must exist."""
        self.store_many(names, (None,) * len(names))

    def assign_many(self, names: list[bytes], value: bytes | None) -> tuple[list[bytes], list[bytes | None]]:
        """Give members the same value, or delete them if it is None.  The names may repeat.

        Return the distinct names that have changed, in their order, and their old values.
        """
        distinct = list(dict.fromkeys(names))
        changed, old = differing(distinct, self.get_many(distinct), value)
        if changed:
            self.store_many(changed, [value] * len(changed))
        return changed, old

    def copy_from(self, source: MemberMap) -> None:
        """Fill this new collection with the members of another collection in the same engine."""
        self.store_many(*source.columns())

    def horizon(self, _low: bytes, _deleted_max: int, /) -> bytes | None:
        """Return a name up to which a range read passes over few deleted names, or None for the whole map.

        Replicas differ in this name, so a log entry must not use it.
        """
        return None

    def scan(self, low: bytes, names_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        """Return names from `low` on with their values, and the name to continue from (None at the end).

        Use this for a one-time pass over a whole collection, which may be modified between calls.
        """
        names, values, rest = self.slice((low, None), names_max, bytes_max)
        return list(zip(names, values, strict=True)), rest[0] if rest is not None else None

    @abstractmethod
    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """Return the number of names in [low, high)."""


class ExpiryQueue:
    """The deadlines of keys in the order (deadline, slot, key), which is the order in which keys expire.

    Expiry can be paused for a slot: its deadlines are still recorded, but `first` skips them.

    This class records nothing, which suits an overlay: its keys expire only when a command accesses them.
    """

    def __init__(self) -> None:
        self._paused = SlotSet()

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """Record that a key expires at `deadline_ms`."""

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """Remove a key's expiry time from the queue."""

    def load(self, deadlines: list[tuple[int, int, bytes]]) -> None:
        """Add the (expiry time, slot, key) items of a snapshot in bulk."""

    def first(self, until_ms: int | None = None, /) -> tuple[int, int, bytes] | None:
        """Return the earliest valid (deadline, slot, key) of a slot that is not paused, or None.

        If that deadline is after `until_ms`, the queue may skip the search and return None.
        """

    def soonest_keys(self, count: int) -> list[bytes]:
        """Return up to `count` keys of unpaused slots that are due soon, here the first of each slot."""
        found: dict[int, bytes] = {}
        while len(found) < count and (first := self.first()) is not None:
            found[first[1]] = first[2]
            self.pause((first[1],))
        self.resume(list(found))
        return list(found.values())

    def pause_slots(self, slots: Iterable[int]) -> None:
        """Pause expiry in `slots`, and resume it in all other slots."""
        paused, resumed = SlotSet(slots), SlotSet(self._paused)
        resumed.difference_update(paused)
        self.resume(resumed)
        self.pause(paused)

    def pause(self, slots: Collection[int]) -> None:
        """Pause expiry in `slots`, in addition to the slots already paused."""
        self._paused.update(slots)

    def resume(self, slots: Collection[int]) -> None:
        self._paused.difference_update(slots)

    def drop_slots(self, slots: Iterable[int]) -> None:
        """Remove all deadlines of slots that are about to be deleted (`Engine.delete_slots`)."""


class ReadView(Protocol):
    """A consistent view of an engine's state at one moment."""

    def read(self, keys_max: int) -> list[Chunk]:
        """Return the next chunks, with about `keys_max` keys in total; an empty list at the end."""


class Engine(ABC):
    """Stores the records of one replica.  The default methods are those of an engine without a disk."""

    on_disk: ClassVar[bool] = False
    expiry_queue: ExpiryQueue
    slot_size: Callable[[int], int]
    """Returns the number of keys in a slot."""
    sizes: Table | SlotNumbers
    """Finds slots by their numbers of keys."""

    def __init__(self, table: Table) -> None:
        self.native_table: Table | None = table
        """The table on which commands run in C.  If it is None, they all run in their Python handlers."""
        self.get = table.get
        """`get(slot, key)` returns the key's record, or None."""
        self.put = table.put
        """`put(slot, key, record)` stores a record and returns the previous one, or None."""
        self.delete = table.delete
        """`delete(slot, key)` deletes a key and returns its record, or None."""
        self.last_applied = 0
        """The index of the last log entry whose writes were committed to the engine."""

    @property
    def write_stalled(self) -> bool:
        """Whether the replica must stop applying entries until more of its writes are on disk."""
        return False

    @property
    def dirty_bytes(self) -> int:
        """The approximate size of the writes that no checkpoint has started to write yet."""
        return 0

    @property
    def record_bytes(self) -> int:
        """The estimated number of bytes that a key lookup fetches from disk, at least 1."""
        return 1

    def expect_keys(self, keys: Iterable[bytes]) -> None:  # noqa: B027 - only a disk needs it
        """Prepare for a read of these keys, so that one NotCachedError names all that are missing."""

    def load_slots(self, starts: Iterable[ScanStart]) -> None:  # noqa: B027 - optional
        """Prepare to scan several slots, reporting all cache misses at once."""

    def read_slice(self, read: Callable[[], T]) -> T | None:
        """Call `read` for one step of a long read, or return None if it would wait for the disk."""
        return read()

    def make_room(self) -> None:
        """Do the upkeep that bounds the engine's memory, for tools that use an engine without a node."""
        self.lazy_free()

    @abstractmethod
    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Store keys that are known to be new, without looking them up or caching them."""

    @abstractmethod
    def scan_slots(
        self, slots: Iterable[int], start: int, limit: int, skips: Skips | None = None, /
    ) -> KeyPage:
        """Scan slots in turn, the first of them from scan position `start` on.

        Returns at least `limit` keys unless the slots end or `skips` runs out first.  Keys with the same
        position come together.  The position to continue from is POSITION_END at the end of a slot.
        """

    def scan(
        self, slot: int, start: int, limit: int, skips: Skips | None = None, /
    ) -> tuple[list[bytes], int]:
        """Return the keys and the position of `scan_slots` for a single slot."""
        keys, _, _, position = self.scan_slots((slot,), start, limit, skips)
        return keys, position

    def occupied(self, runs: Iterable[range]) -> Iterator[int]:
        """Yield the slots of `runs` that have keys.  The empty ones cost next to nothing."""
        for run in runs:
            first = run.start
            while slots := self.sizes.occupied_slots(first, run.stop, OCCUPIED_AHEAD):
                yield from slots
                first = slots[-1] + 1

    def is_mostly_deleted(self, _slot: int, /) -> bool:
        """Return whether finding even a few of a slot's keys takes long, because of the deleted ones."""
        return False

    @abstractmethod
    def scan_records(self, slot: int, low: bytes, keys_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        """Return a slot's keys and records from the `scan_name` `low`, and where to resume or None."""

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
        """Return the member map of collection `number` in a slot, which may still be empty."""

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
        """Bulk-load new members of a collection, before anything reads them."""

    @abstractmethod
    def finish_load(self) -> None:
        """Finish a bulk load, after which the engine is ready for use.

        This runs in a worker thread that has exclusive use of the engine.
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
    """The caches of a disk engine."""

    KEYS = 0
    COLLECTIONS = 1
    """The cache of whole collections."""
    MEMBERS = 2
    """The cache of members and ranges of partly cached collections, record heads, and absent keys."""
