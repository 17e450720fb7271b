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

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Protocol, Self, TypeGuard
from zlib import crc32

import msgspec

if TYPE_CHECKING:
    from redraft.storage.engine.disk_store import PageRequest
    from redraft.storage.engine.store_reader import StoreReader
from redraft.storage.engine.shrinkage import Shrinkage

Bounds = tuple[bytes, bytes | None]
"""The first name of a range and the name after its last one; None for no end."""

POSITION_END = 1 << 32
"""Larger than every scan position."""


def scan_position(key: bytes) -> int:
    """Return the key's position in the scan order of its slot."""
    return crc32(key)


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """Some keys of one slot with their records; if `id` is set, some members of that collection instead."""

    slot: int
    keys: Sequence[bytes]
    records: Sequence[bytes]
    id: int = 0


class MemberMap(Protocol):
    """The members of one collection: an ordered map from names to values."""

    slot: int
    """The slot of the collection's key."""
    id: int
    """The collection's id; collections in other slots may have the same one."""

    def get(self, name: bytes) -> bytes | None:
        """Return the value of a name, or None."""

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of several names."""

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """Store a value and return the old one."""

    def delete(self, name: bytes) -> bytes | None:
        """Delete a name and return its value, or None if there was none."""

    def write(self, name: bytes, value: bytes | None) -> None:
        """Store a value, or delete the name (None), without a look at the old value: the caller knows it."""

    def range(
        self,
        low: bytes = b"",
        high: bytes | None = None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, bytes]]:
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

    def store_many(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Store the values of distinct names, without a look at the old ones."""

    def delete_many(self, names: Sequence[bytes]) -> None:
        """Delete distinct names, which must exist."""

    def copy_from(self, source: Self) -> None:
        """Store all members of another collection of the same engine; this one must be new."""

    def scan(
        self, low: bytes, names_max: int, bytes_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Return names from `low` on with their values, and the name to continue from (None at the end).

        For reading a whole collection once while it is written to.  Nothing is cached for it, and no call
        takes long.  A call returns up to `names_max` names of about `bytes_max` bytes; it may return none
        although there are more.
        """

    def count(self, low: bytes = b"", high: bytes | None = None) -> int:
        """Return the number of names in [low, high)."""


class ExpiryQueue(Protocol):
    """The deadlines of keys in the order (deadline, slot, key), which is the order in which keys expire.

    Expiry can be paused for a slot: its deadlines are still recorded, but `first` skips them.
    """

    def add(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """Add the deadline of a key."""

    def discard(self, deadline_ms: int, slot: int, key: bytes) -> None:
        """Remove a key's deadline, either now or when it comes up."""

    def load(self, deadlines: list[tuple[int, int, bytes]]) -> None:
        """Add many deadlines from a snapshot."""

    def first(self, until_ms: int | None = None, /) -> tuple[int, int, bytes] | None:
        """Return the first current (deadline, slot, key) of a slot that is not paused, or None.

        If that deadline is after `until_ms`, the queue may save the search and return None.
        """

    def pause_slots(self, slots: Iterable[int]) -> None:
        """Pause expiry in exactly these slots."""

    def pause(self, slots: Iterable[int]) -> None:
        """Pause expiry in these slots too."""

    def resume(self, slots: Iterable[int]) -> None:
        """End the pause of these slots."""

    def drop_slots(self, slots: Iterable[int]) -> None:
        """Remove all deadlines of slots that are about to be deleted (`Engine.delete_slots`)."""

    def lazy_free(self) -> bool:
        """Free some of the removed deadlines; return whether there are more."""


class ReadView(Protocol):
    """A consistent view of an engine's state at one moment."""

    def read(self, keys_max: int) -> list[Chunk]:
        """Return the next chunks, with about `keys_max` keys in total; an empty list at the end."""


class Engine(Protocol):
    """Stores the records of one replica."""

    last_applied: int
    """The index given to the last `commit`."""

    @property
    def on_disk(self) -> bool:
        """Whether this is a `DurableEngine`."""

    @property
    def write_stalled(self) -> bool:
        """Whether apply has to wait until more of the writes are on disk."""

    @property
    def dirty_bytes(self) -> int:
        """About how many bytes of writes are not being written to disk yet."""

    def get(self, slot: int, key: bytes) -> bytes | None:
        """Return the record of a key, or None."""

    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        """Store a record and return the old one."""

    def replace(self, slot: int, key: bytes, record: bytes) -> None:
        """Store a record for a key that exists: cheaper than `put`."""

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Store the records of keys that do not exist, without a look for old ones; they are not cached."""

    def delete(self, slot: int, key: bytes) -> bytes | None:
        """Delete a key and return its record, or None if there was none."""

    def slot_size(self, slot: int) -> int:
        """Return the number of keys in a slot."""

    def scan(self, slot: int, start: int, limit: int) -> tuple[list[bytes], int]:
        """Return the keys of a slot from scan position `start` on, and the position to continue from.

        Returns at least `limit` keys unless the slot ends first; keys with the same position come together.
        The position to continue from is POSITION_END at the end of the slot.
        """

    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        """Return the keys and records of a slot, in any order; the slot must not change meanwhile."""

    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Store the records of many new keys, before anything scans the engine or opens a read view."""

    def delete_slots(self, slots: Iterable[int], *, even_if_empty: bool = False) -> None:
        """Delete all keys of slots, the members of their collections and their deadlines, in constant time.

        A slot that a migration is filling may have members but no keys: it needs `even_if_empty`.
        """

    def members(self, slot: int, number: int) -> MemberMap:
        """Return the members of the collection with that id, of a key in that slot; there may be none yet."""

    def drop_members(self, slot: int, number: int) -> None:
        """Delete a collection's members.  The id is not used again until the whole slot has been deleted."""

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int) -> None:
        """Move a collection's members to another slot, under a new id."""

    def expiry_queue(self, is_current: Callable[[int, int, bytes], bool]) -> ExpiryQueue:
        """Return the queue of the keys' deadlines; `is_current` tells whether a deadline is still valid."""

    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Store members with new names, before anything reads them."""

    def finish_load(self) -> None:
        """End loading: the engine is used from now on.

        Runs in a worker, while nobody else uses the engine.
        """

    def lazy_free(self) -> bool:
        """Free some of the memory of deleted data; return whether there is more."""

    def commit(self, last_applied: int) -> None:
        """End an atomic batch: the writes since the last one belong to log entry `last_applied`."""

    def open_read_view(self) -> ReadView:
        """Open a view of the current state, to be read in chunks while the engine is written to.

        Only one can be open at a time.
        """

    def close_read_view(self) -> None:
        """Close the read view, whether it was read to the end or not."""

    def close(self) -> None:
        """Release files and memory."""


class Cached(IntEnum):
    """The kinds of things that an engine on disk caches."""

    KEYS = 0
    COLLECTIONS = 1
    """Whole ones."""
    MEMBERS = 2
    """Single members and ranges of other collections, and the names of keys that the store lacks."""


class DurableEngine(Engine, Protocol):
    """An engine on disk, which is brought up to date by checkpoints.

    A checkpoint takes three steps: `begin_checkpoint` between two log entries, `write_checkpoint` in a
    worker, `finish_checkpoint`.  A read view shows the newest checkpoint, so it has to be opened directly
    after `finish_checkpoint`.
    """

    durable_index: int
    """The last log entry in the newest checkpoint on disk."""
    reader: StoreReader
    """While it refuses waits, any read of the engine may raise NotCachedError; nothing may be written."""

    def load_keys(self, slots: list[int], keys: list[bytes]) -> None:
        """Cache keys with one batch of reads, so that NotCachedError names all that are missing."""

    def load_keys_of(self, requests: bytes, keys_max: int, uses_heads: bool = False, /) -> bytes:
        """Do that for the commands that the engine knows, until `keys_max` keys were not cached.

        Return the other requests, and the commands on uncached collections.  With `uses_heads` the caller
        expects the engine to execute those that it knows, so it may leave out values that they only replace.
        """

    def load_slots(self, starts: Iterable[tuple[int, int]], keys_max: int) -> None:
        """Do the same for a `scan` of so many keys from each (slot, position)."""

    def load_expiring(self, cutoff_ms: int, limit: int) -> tuple[list[int], list[bytes]] | None:
        """Do the same for the removal of up to `limit` keys whose deadline is not after `cutoff_ms`.

        Returns the slots and keys that it has loaded.  A call takes a bounded time; None: repeat it.
        """

    def may_expire(self, cutoff_ms: int) -> bool:
        """Whether a deadline may be at or before a time.  It reads nothing."""

    def trim_cache(self) -> None:
        """The keys that were loaded have been used: the cache need not exceed its limit for them any more."""

    def is_cached(self, slot: int, number: int, /) -> bool:
        """Whether the cache has all members of a collection, of which there may be none."""

    stall_bytes: int
    """The `dirty_bytes` beyond which writes are stalled."""
    cache_bytes_max: int
    """See `limit_caches`."""

    def limit_caches(self, bytes_max: int) -> None:
        """Let the caches grow up to a size; who shares it among engines keeps them smaller by `evict`."""

    def cached_bytes(self) -> tuple[int, int, int]:
        """Return the memory of the caches, by the kinds of `Cached`."""

    def evict(self, kind: Cached, bytes_max: int) -> None:
        """Shrink a cache to a size or below.  Written collections stay until the next checkpoint begins."""

    @property
    def checkpoint(self) -> bytes | None:
        """The metadata of the newest checkpoint on disk (see `begin_checkpoint`), or None."""

    @property
    def checkpoint_due(self) -> bool:
        """Whether so much has been written that a checkpoint should begin."""

    @property
    def checkpointing(self) -> bool:
        """Whether a checkpoint has begun and is not finished."""

    @property
    def copies_by_links(self) -> bool:
        """Whether a copy of its store shares the files, so that it needs neither time nor space."""

    def scan_records(
        self, slot: int, low: bytes, keys_max: int, bytes_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Do what `MemberMap.scan` does for the keys of a slot and their records; `low` is b"" at first."""

    def page_of_records(self, slot: int, low: bytes, rows_max: int) -> PageRequest:
        """Return what to fetch for `scan_records`."""

    def copy_lazily(self, slot: int, number: int, to_slot: int, to_number: int, size: int) -> bool:
        """Copy a collection of `size` bytes to a new id without reading it; False if that does not pay."""

    def begin_checkpoint(self, checkpoint: bytes) -> None:
        """Begin a checkpoint of the current state, with metadata to keep beside it."""

    def recover(self) -> None:
        """Before writing: make the files usable, and as large as needed, unless a read view is open.

        Runs in the node's thread while no worker uses the engine.  Raises StorageFailedError.
        """

    def write_checkpoint(self) -> None:
        """Write the checkpoint and make it durable.  Runs in a worker.  Raises OSError."""

    def finish_checkpoint(self) -> None:
        """Note that the checkpoint is durable."""

    @property
    def shrinkage(self) -> Shrinkage:
        """Wants to know the size of the data now and then, and tells when space should be reclaimed."""

    @property
    def has_garbage(self) -> bool:
        """Whether the files have dropped data that `collect_garbage` has yet to remove."""

    def collect_garbage(self) -> bool:
        """Delete some of the dropped data from disk, or see how far the store is; return `has_garbage`.

        Runs in a worker, never during a checkpoint.  Raises OSError.
        """


def is_durable(engine: Engine) -> TypeGuard[DurableEngine]:
    """Whether an engine is on disk.  `isinstance` with a protocol is too slow for loops over all groups."""
    return engine.on_disk
