"""The engine on disk: a key-value store (`redraft.storage.engine.disk_store`) below a memtable.

Writes go to the memtable, so they cost what they cost in memory.  At a checkpoint a worker writes the
memtable to the store in one batch, with the metadata that apply needs to continue from that log entry, while
a new memtable takes the next writes.  So the store always has the state as of one log entry, and after a
crash the log has the rest.  `redraft.storage.engine.layered_store` reads through these layers.

    key       = version u32, slot u16, "k", CRC-32 of the key, key      -> record
    member    = version u32, slot u16, "m", collection id u64, name     -> value
    deadline  = version u32, slot u16, "e", deadline u64, key           -> nothing
    tombstone = FF "j", prefix                                          -> nothing: all below it is deleted
    FF "c" -> the checkpoint's metadata; FF "s" -> `EngineState`
    FF "h", key of a long record -> its head (`redraft.storage.engine.record_heads`)
    FF "r" -> nothing: the space of deleted data has yet to be reclaimed (`redraft.storage.engine.shrinkage`)

Numbers are big-endian.  To delete a slot the engine increments its version; to delete a collection it adds a
tombstone for the prefix.  What is stored under an old version or a tombstone does not exist any more, and is
removed from the store by ranges (`collect_garbage`).

Nodes use the subclass in `redraft.storage.engine.cached_disk_engine`, of which this class is the
specification.
"""

from __future__ import annotations

import struct
from binascii import crc32
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain, islice
from typing import Final, cast

import msgspec

from redraft.accel.by_slot import SlotNumbers
from redraft.storage.engine.disk_expiry_queue import DiskExpiryQueue
from redraft.storage.engine.disk_member_map import DiskMemberMap
from redraft.storage.engine.disk_store import DiskStore, KeyRange, PageRequest, StoreView, Write, prefix_end
from redraft.storage.engine.interface import POSITION_END, Chunk
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.engine.memtable import (
    ENTRY_OVERHEAD_BYTES,
    MISSING,
    POSITION_BYTES,
    SLOT_BYTES,
    Layer,
    Memtable,
    pack_position,
)
from redraft.storage.engine.record_heads import HEADS
from redraft.storage.engine.shrinkage import Shrinkage
from redraft.topology.slots import SLOTS

_PREFIX: Final = struct.Struct(">IHc")
"""Version, slot, kind."""
_SLOT_PREFIX: Final = struct.Struct(">IH")
_POSITION: Final = struct.Struct(">I")
_ID: Final = struct.Struct(">Q")
_PREFIX_BYTES: Final = _PREFIX.size
assert _SLOT_PREFIX.size == SLOT_BYTES
assert _PREFIX_BYTES == SLOT_BYTES + 1
TOMBSTONE: Final = b"\xffj"
"""Made once: most of the time of a small checkpoint would go into these numbers."""
CHECKPOINT_KEY: Final = b"\xffc"
STATE_KEY: Final = b"\xffs"
RECLAIM_KEY: Final = b"\xffr"

MEMTABLE_BYTES_MAX: Final = 32 << 20
"""The size of a memtable at which a checkpoint is due.  At twice the size writes stall."""
TOMBSTONES_MAX: Final = SLOTS
"""Tombstones handled by one `collect_garbage`."""
VIEW_BYTES_MAX: Final = 4 << 20
"""Bytes that a read view returns at once, except that a record is never split."""
LAZY_COPY_BYTES_MIN: Final = 1 << 20
"""Smaller collections are copied at once."""
LAZY_COPIES_MAX: Final = 16
"""So many count as a full memtable, for each keeps old writes in memory."""
MEMBER_MAPS_MAX: Final = 4096
"""Member maps that are kept for reuse."""


def prefix_of(version: int, slot: int, number: int) -> bytes:
    """Return the prefix of a collection's members; for the id 0, that of the slot's keys."""
    return (
        _PREFIX.pack(version, slot, b"m") + _ID.pack(number) if number else _PREFIX.pack(version, slot, b"k")
    )


def parse_prefix(prefix: bytes) -> tuple[int, int] | None:
    """Return the slot and the id that `prefix_of` was given; None for the prefix of deadlines."""
    _, slot, kind = _PREFIX.unpack_from(prefix)
    return (slot, int.from_bytes(prefix[_PREFIX_BYTES:], "big")) if kind != b"e" else None


def _ranges_below(prefixes: list[bytes]) -> list[KeyRange]:
    """Return the keys below prefixes of slots and collections as ranges: in order, and as few as possible."""
    ranges: list[KeyRange] = []
    for prefix in sorted(prefixes):
        if ranges and prefix == ranges[-1][1].ljust(len(prefix), b"\0"):  # no key is between the two
            ranges[-1] = ranges[-1][0], prefix_end(prefix)
        elif not ranges or prefix >= ranges[-1][1]:  # else it is a collection in a deleted slot
            ranges.append((prefix, prefix_end(prefix)))
    return ranges


class EngineState(msgspec.Struct, array_like=True):
    """What the engine knows besides its keys; stored with each checkpoint."""

    first_version: int = 1
    """The version of slots that were never deleted."""
    slot_versions: dict[int, int] = {}
    """The version of the other slots."""
    slot_sizes: dict[int, int] = {}
    """The number of keys in each slot that has any."""
    expiry_bounds: dict[int, int] = {}
    """By slot: its first deadline, or an earlier time."""
    last_collection: int = 0
    """The highest collection id so far."""
    kinds: bytes = b""
    """By slot (`storage.engine.record_heads`); empty if no head is valid.  Releases 0.1 and 0.2 drop it."""


class DiskEngine(LayeredStore):
    """Implements `redraft.storage.engine.interface.DurableEngine`."""

    __slots__ = (
        "_expiry_queue",
        "_immutable_index",
        "_immutable_reclaims",
        "_immutable_tombstones",
        "_is_reclaiming",
        "_member_maps",
        "_must_reclaim",
        "_new_tombstones",
        "_prefixes",
        "_read_view",
        "_tombstones",
        "collected_tombstones",
        "durable_index",
        "last_applied",
        "shrinkage",
        "sizes",
        "state",
        "tables",
    )  # fmt: skip

    on_disk = True

    def __init__(self, store: DiskStore, memtable_bytes_max: int = MEMTABLE_BYTES_MAX) -> None:
        super().__init__(store, memtable_bytes_max)
        self.tables: dict[int, dict[bytes, bytes | None]] = {}
        """By slot: the keys in the memtable."""
        self._immutable_index = 0
        """The last log entry in the immutable memtable."""
        self._read_view: DiskReadView | None = None
        state = store.get(STATE_KEY)
        self.state = msgspec.msgpack.decode(state, type=EngineState) if state is not None else EngineState()
        self.sizes = SlotNumbers(self.state.slot_sizes)
        """The number of keys in each slot."""
        self._expiry_queue = DiskExpiryQueue(self, self._expiry_prefix, self.state.expiry_bounds)
        self.last_stored_collection = self.state.last_collection
        self._member_maps: dict[int, DiskMemberMap] = {}
        self._prefixes: dict[int, bytes] = {}
        """By slot: the prefix of its keys."""
        self._tombstones = deque(
            key[len(TOMBSTONE) :] for key, _ in store.range(TOMBSTONE, prefix_end(TOMBSTONE))
        )
        """Deleted prefixes that are in the store, the oldest first."""
        self.collected_tombstones = 0
        """How many have left that queue."""
        self._new_tombstones: list[bytes] = []
        """Those in the memtable."""
        self._immutable_tombstones: list[bytes] = []
        """Those in the immutable memtable."""
        self.shrinkage = Shrinkage()
        self._must_reclaim = store.get(RECLAIM_KEY) is not None
        self._is_reclaiming = self._immutable_reclaims = False
        self.last_applied = self.durable_index = 0

    # ---- keys ----

    def get(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        table = self.tables.get(slot)
        value: bytes | None = table.get(key, MISSING) if table is not None else MISSING
        return value if value is not MISSING else self._fetch(slot, key)

    def _fetch(self, slot: int, key: bytes) -> bytes | None:
        """Return the record of a key that is not in the memtable, and cache it."""
        value = self._find_in_memory(slot, key)
        if value is MISSING:
            prefix = self._prefix(slot)
            value = self.reader.get(prefix + pack_position(crc32(key)) + key)
            self.cache.values(prefix, by_position=True)[key] = value
            self.cache_grew(len(key) + len(value or b""))
        return value

    def _peek(self, slot: int, key: bytes) -> bytes | None:
        """Do what `_fetch` does for a key that is about to be written: do not cache it."""
        value = self._find_in_memory(slot, key)
        return (
            value
            if value is not MISSING
            else self.reader.get(self._prefix(slot) + pack_position(crc32(key)) + key)
        )

    def _find_in_memory(self, slot: int, key: bytes) -> bytes | None:
        """Return the record of a key according to the immutable memtable and the cache.

        Returns None if there is no such key, and MISSING if only the store can tell.
        """
        if not self.sizes[slot]:
            return None
        prefix = self._prefix(slot)
        if self._immutable is not None and (table := self._immutable.tables.get(prefix)) is not None:
            value: bytes | None = table.values.get(key, MISSING)
            if value is not MISSING:
                return value
        cached = self.cache.tables.get(prefix)
        return cached.values.get(key, MISSING) if cached is not None else cast("bytes", MISSING)

    def _writable_table(self, slot: int) -> dict[bytes, bytes | None]:
        """Return the memtable's records of a slot, for the caller to write to."""
        table = self.tables.get(slot)
        if table is None:
            table = self.tables[slot] = self.memtable.values(self._prefix(slot), by_position=True)
        return table

    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        """See `Engine.put`."""
        table = self._writable_table(slot)
        old: bytes | None = table.get(key, MISSING)
        if old is MISSING:
            old = self._peek(slot, key)
            self.memtable.bytes += len(key) + len(record) + ENTRY_OVERHEAD_BYTES
        else:
            self.memtable.bytes += len(record) - len(old or b"")
        table[key] = record
        if old is None:
            self.sizes[slot] += 1
        return old

    def replace(self, slot: int, key: bytes, record: bytes) -> None:
        """See `Engine.replace`."""
        table = self._writable_table(slot)
        old = table.get(key)
        table[key] = record
        self.memtable.bytes += (
            len(record) - len(old) if old is not None else len(key) + len(record) + ENTRY_OVERHEAD_BYTES
        )

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.insert`."""
        self._writable_table(slot).update(zip(keys, records, strict=True))
        self.sizes[slot] += len(keys)
        self.memtable.bytes += sum(map(len, keys)) + sum(map(len, records)) + len(keys) * ENTRY_OVERHEAD_BYTES

    def delete(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.delete`."""
        table = self._writable_table(slot)
        old: bytes | None = table.get(key, MISSING)
        if old is MISSING:
            old = self._peek(slot, key)
            if old is not None:
                self.memtable.bytes += len(key) + ENTRY_OVERHEAD_BYTES
        elif old is not None:
            self.memtable.bytes -= len(old)
        if old is not None:
            table[key] = None
            self.sizes[slot] -= 1
        return old

    def slot_size(self, slot: int) -> int:
        """See `Engine.slot_size`."""
        return self.sizes[slot]

    def scan(self, slot: int, start: int, limit: int) -> tuple[list[bytes], int]:
        """See `Engine.scan`."""
        assert limit > 0
        keys: list[bytes] = []
        position = start
        for name, value in self._iterate(
            self._prefix(slot), pack_position(start), None, below=self._names_prefix(slot)
        ):
            if value is None:
                continue
            here = _POSITION.unpack_from(name)[0]
            if len(keys) >= limit and here != position:
                return keys, here
            keys.append(name[POSITION_BYTES:])
            position = here
        return keys, POSITION_END

    def scan_records(
        self, slot: int, low: bytes, keys_max: int, bytes_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """See `DurableEngine.scan_records`."""
        found, following = self.scan_prefix(self._prefix(slot), low, keys_max, bytes_max)
        return [(name[POSITION_BYTES:], record) for name, record in found], following

    def page_of_records(self, slot: int, low: bytes, rows_max: int) -> PageRequest:
        """See `DurableEngine.page_of_records`."""
        prefix = self._prefix(slot)
        return PageRequest(prefix + low, prefix_end(prefix), False, rows_max, is_bulk=True)

    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.items`."""
        return (
            (name[POSITION_BYTES:], record) for name, record in self.iterate(self._prefix(slot), b"", None)
        )

    def delete_slots(self, slots: Iterable[int], *, even_if_empty: bool = False) -> None:
        """See `Engine.delete_slots`."""
        sizes, tables, prefixes, state = self.sizes, self.tables, self._prefixes, self.state
        versions, first = state.slot_versions, state.first_version
        deleted = []
        for slot in slots:
            if sizes[slot] or even_if_empty:
                self.shrinkage.slots_dropped(sizes[slot])
                sizes[slot] = 0
                tables.pop(slot, None)
                version = versions.get(slot, first)
                versions[slot] = version + 1
                deleted.append(_SLOT_PREFIX.pack(version, slot))
                prefixes.pop(slot, None)
        if deleted:
            self._member_maps.clear()
            self.range_caches.clear()
            self._delete_prefixes(deleted)

    # ---- loading ahead ----

    def load_keys_of(self, requests: bytes, _keys_max: int, _uses_heads: bool = False, /) -> bytes:
        """See `DurableEngine.load_keys_of`: this class knows no command."""
        return requests

    def load_keys(self, slots: list[int], keys: list[bytes]) -> None:
        """See `DurableEngine.load_keys`."""
        uncached = [
            (slot, key)
            for slot, key in zip(slots, keys, strict=True)
            if key not in self.tables.get(slot, ())
            and (not self.sizes[slot] or self._find_in_memory(slot, key) is MISSING)  # it may get keys
        ]
        stored = [self._prefix(slot) + pack_position(crc32(key)) + key for slot, key in uncached]
        for (slot, key), record in zip(uncached, self.reader.get_many(stored), strict=True):
            self.cache.values(self._prefix(slot), by_position=True)[key] = record
            self.cache_grew(len(key) + len(record or b""))

    def load_slots(self, starts: Iterable[tuple[int, int]], keys_max: int) -> None:
        """See `DurableEngine.load_slots`."""
        prefixes = ((self._names_prefix(slot), position) for slot, position in starts)
        ranges = ((prefix + pack_position(start), prefix_end(prefix)) for prefix, start in prefixes)
        self.reader.load_ranges(ranges, keys_max)

    def load_expiring(self, cutoff_ms: int, limit: int) -> tuple[list[int], list[bytes]] | None:
        """See `DurableEngine.load_expiring`."""
        if not self._raise_expiry_bounds(cutoff_ms):
            return None
        if not self.reader.is_cold:  # to read all twice does not pay: find out with one whether it is
            first = self._load_due(cutoff_ms, 1)
            if not self.reader.is_cold:
                return first
        return self._load_due(cutoff_ms, limit)

    def _load_due(self, cutoff_ms: int, limit: int) -> tuple[list[int], list[bytes]]:
        queue = self._expiry_queue
        slots, keys = queue.keys_to_read(queue.due_bounds(cutoff_ms, limit), cutoff_ms, limit)
        self.load_keys(slots, keys)
        return slots, keys

    def _raise_expiry_bounds(self, cutoff_ms: int) -> bool:
        """Take a step with the bounds that are due but outdated; return whether there were none."""
        queue = self._expiry_queue
        if outdated := queue.outdated_bounds(cutoff_ms):
            self.load_keys(*queue.keys_to_read(outdated, -1, 1))
            for bound in outdated:
                queue.advance_bound(bound)
        return not outdated

    def may_expire(self, cutoff_ms: int) -> bool:
        """See `DurableEngine.may_expire`."""
        return bool(self._expiry_queue.due_bounds(cutoff_ms, 1))

    def trim_cache(self) -> None:
        """See `DurableEngine.trim_cache`: this cache never exceeds its limit."""

    # ---- members ----

    def is_cached(self, _slot: int, _number: int, /) -> bool:
        """See `DurableEngine.is_cached`."""
        return False

    def members(self, slot: int, number: int) -> DiskMemberMap:
        """See `Engine.members`."""
        found = self._member_maps.get(number)
        if found is None or found.slot != slot:
            self.state.last_collection = max(self.state.last_collection, number)
            if len(self._member_maps) >= MEMBER_MAPS_MAX:
                self._member_maps.clear()
            prefix = self._members_prefix(slot, number)
            found = self._member_maps[number] = self._new_member_map(slot, number, prefix)
        return found

    def _new_member_map(self, slot: int, number: int, prefix: bytes) -> DiskMemberMap:
        return DiskMemberMap(self, slot, number, prefix)

    def drop_members(self, slot: int, number: int) -> None:
        """See `Engine.drop_members`."""
        prefix = self._members_prefix(slot, number)
        self._member_maps.pop(number, None)
        self.range_caches.pop(prefix, None)
        self.memtable.tables.pop(prefix, None)
        self._copies.pop(prefix, None)
        if number <= self.last_stored_collection:
            self._delete_prefixes([prefix])

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int) -> None:
        """See `Engine.move_members`."""
        write = self.members(to_slot, to_number).write
        for name, value in self.iterate(self._members_prefix(slot, number), b"", None):
            write(name, value)
        self.drop_members(slot, number)

    def copy_lazily(self, slot: int, number: int, to_slot: int, to_number: int, size: int) -> bool:
        """See `DurableEngine.copy_lazily`."""
        source, target = self._members_prefix(slot, number), self._members_prefix(to_slot, to_number)
        if size < LAZY_COPY_BYTES_MIN or not self._copy_lazily(source, target):
            return False
        self.state.last_collection = max(self.state.last_collection, to_number)
        self.memtable.bytes += self.memtable_bytes_max // LAZY_COPIES_MAX
        self._copies[target].size = size
        return True

    def install_super_version(self) -> None:
        """Also forget the member maps: those that nobody uses would keep the old tables in memory."""
        super().install_super_version()
        self._member_maps.clear()

    def expiry_queue(self, is_current: Callable[[int, int, bytes], bool]) -> DiskExpiryQueue:
        """See `Engine.expiry_queue`."""
        self._expiry_queue.is_current = is_current
        return self._expiry_queue

    # ---- commits and checkpoints ----

    def commit(self, last_applied: int) -> None:
        """See `Engine.commit`."""
        self.last_applied = last_applied

    @property
    def checkpoint(self) -> bytes | None:
        """See `DurableEngine.checkpoint`."""
        return self._store.get(CHECKPOINT_KEY)

    @property
    def dirty_bytes(self) -> int:
        """See `Engine.dirty_bytes`."""
        return self.memtable.bytes

    @property
    def checkpoint_due(self) -> bool:
        """See `DurableEngine.checkpoint_due`."""
        return self.dirty_bytes > self.memtable_bytes_max

    @property
    def write_stalled(self) -> bool:
        """See `Engine.write_stalled`."""
        return self.dirty_bytes > self.stall_bytes

    @property
    def checkpointing(self) -> bool:
        """See `DurableEngine.checkpointing`."""
        return self._immutable is not None

    def begin_checkpoint(self, checkpoint: bytes) -> None:
        """See `DurableEngine.begin_checkpoint`."""
        assert self._immutable is None
        self.state.kinds = self._stored_kinds()
        immutable, self.memtable, self.tables = self.memtable, Memtable(), {}
        self._freeze_copies()
        self.install_super_version()
        self.last_stored_collection = self.state.last_collection
        self.state.slot_sizes = self.sizes.nonzero()
        self.state.expiry_bounds = self._expiry_queue.bounds
        self._immutable_reclaims = self.shrinkage.checkpoint_begins(sum(self.state.slot_sizes.values()))
        if self._immutable_reclaims:
            immutable.put(RECLAIM_KEY, b"", b"")
        immutable.put(CHECKPOINT_KEY, b"", checkpoint)
        immutable.put(STATE_KEY, b"", msgspec.msgpack.encode(self.state))
        self._immutable, self._immutable_index = immutable, self.last_applied
        self._immutable_tombstones, self._new_tombstones = self._new_tombstones, []

    def _stored_kinds(self) -> bytes:
        """Return `EngineState.kinds`: this class writes no heads, so a written key ends them all."""
        return b"" if self.tables else self.state.kinds

    def recover(self) -> None:
        """See `DurableEngine.recover`."""
        if self._read_view is None:
            self._store.recover(self._checkpoint_bytes)

    @property
    def _checkpoint_bytes(self) -> int:
        copied = sum(copy.size for copy in self._immutable_copies.values())
        return self._immutable.bytes + copied if self._immutable is not None else 0

    def write_checkpoint(self) -> None:
        """See `DurableEngine.write_checkpoint`."""
        layers = self._checkpoint_layers()
        if not self._immutable_copies:
            self._write_layers(layers)
            return
        with closing(self._store.view()) as view:
            # A write that reported an error may have been made after all, and has changed the originals.
            # The state tells, as each copy raises its `last_collection`.
            stored_state = list(view.range(STATE_KEY, prefix_end(STATE_KEY)))
            is_written = stored_state == list(layers[STATE_KEY].writes(STATE_KEY))
            for prefix, copy in () if is_written else self._immutable_copies.items():
                copy.stored.worker_view = view
                layers[prefix] = copy.below(layers.get(prefix))
            self._write_layers(layers)

    def _checkpoint_layers(self) -> dict[bytes, Layer]:
        assert self._immutable is not None
        return dict(self._immutable.tables)

    def _write_layers(self, layers: dict[bytes, Layer]) -> None:
        deleted = frozenset(self._immutable_tombstones)
        prefixes = [prefix for prefix in sorted(layers) if prefix[:SLOT_BYTES] not in deleted]
        self._store.write(chain.from_iterable(self._writes(layers, prefixes)))

    def _writes(self, layers: dict[bytes, Layer], prefixes: list[bytes]) -> Iterator[Iterable[Write]]:
        """Yield the checkpoint's writes in order, in parts."""
        return (layers[prefix].writes(prefix) for prefix in prefixes)

    def finish_checkpoint(self) -> None:
        """See `DurableEngine.finish_checkpoint`."""
        assert self._immutable is not None
        self._store.refresh()
        self.reader.forget()
        self._release_copies()
        self.cache, self._immutable = self._immutable, None
        self.install_super_version()
        self.durable_index = self._immutable_index
        self._tombstones += self._immutable_tombstones
        self._must_reclaim |= self._immutable_reclaims

    @property
    def has_garbage(self) -> bool:
        """See `DurableEngine.has_garbage`."""
        return bool(self._tombstones) or self._must_reclaim or self._is_reclaiming

    def collect_garbage(self) -> bool:
        """See `DurableEngine.collect_garbage`."""
        if self._tombstones:
            self._delete_below_tombstones()
        if not self._tombstones and (self._must_reclaim or self._is_reclaiming):
            anew, self._is_reclaiming, self._must_reclaim = self._must_reclaim, True, False
            if self._store.reclaim(anew=anew):
                self._store.write([(RECLAIM_KEY, None)])
                self._is_reclaiming = False
        return self.has_garbage

    def _delete_below_tombstones(self) -> None:
        """Delete what is below the oldest tombstones, as far as the store gets in a step; then these too."""
        prefixes = list(islice(self._tombstones, TOMBSTONES_MAX))
        slots = [HEADS + prefix for prefix in prefixes if len(prefix) == SLOT_BYTES and self.state.kinds]
        heads, ranges = _ranges_below(slots), _ranges_below(prefixes)
        while heads:
            del heads[: self._store.delete_ranges(heads)]
        done, count = set(prefixes), self._store.delete_ranges(ranges)
        if count < len(ranges):
            with closing(self._store.view()) as view:
                first = next((key for key, _ in view.range(*ranges[count])), ranges[count][1])
            done = {prefix for prefix in done if prefix_end(prefix) <= first}
        self._store.write((TOMBSTONE + prefix, None) for prefix in sorted(done))
        left = [prefix for prefix in prefixes if prefix not in done]
        self._tombstones = deque(chain(left, islice(self._tombstones, len(prefixes), None)))
        self.collected_tombstones += len(prefixes) - len(left)

    @property
    def written_tombstones(self) -> int:
        """What `collected_tombstones` will be once all garbage that is in the store now is gone."""
        return self.collected_tombstones + len(self._tombstones)

    def lazy_free(self) -> bool:
        """See `Engine.lazy_free`: a worker deletes from disk instead (`collect_garbage`)."""
        return False

    @property
    def store(self) -> DiskStore:
        """The store below, for its maintenance."""
        return self._store

    @staticmethod
    def stored_slots(view: StoreView, first: int) -> Iterator[tuple[int, Iterator[tuple[bytes, bytes]]]]:
        """Yield the slots from one on that have keys in a view's checkpoint, each with keys and records."""
        found = dict(view.range(STATE_KEY, prefix_end(STATE_KEY)))
        state = msgspec.msgpack.decode(found[STATE_KEY], type=EngineState)
        for slot in sorted(each for each in state.slot_sizes if each >= first):
            prefix = prefix_of(state.slot_versions.get(slot, state.first_version), slot, 0)
            stored = view.range(prefix, prefix_end(prefix))
            yield slot, ((key[_PREFIX_BYTES + POSITION_BYTES :], record) for key, record in stored)

    @property
    def copies_by_links(self) -> bool:
        """See `DurableEngine.copies_by_links`."""
        return self._store.copies_by_links

    @property
    def has_read_view(self) -> bool:
        """Whether a read view is open, so that the store must stay open too."""
        return self._read_view is not None

    def open_read_view(self) -> DiskReadView:
        """See `Engine.open_read_view`: the view shows the newest checkpoint."""
        assert self._read_view is None, "one read view at a time"
        self._read_view = DiskReadView(self._store.view())
        return self._read_view

    def close_read_view(self) -> None:
        """See `Engine.close_read_view`."""
        if self._read_view is not None:
            self._read_view.close()
            self._read_view = None

    def close(self) -> None:
        """See `Engine.close`."""
        self.close_read_view()
        self._release_copies()
        self._store.close()

    # ---- loading ----

    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.load`."""
        prefix = self._prefix(slot)
        self.sizes[slot] += len(keys)
        self.bulk_load(
            (prefix + pack_position(crc32(key)) + key, record)
            for key, record in zip(keys, records, strict=True)
        )

    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """See `Engine.load_members`."""
        prefix = self._members_prefix(slot, number)
        self.last_stored_collection = self.state.last_collection = max(self.state.last_collection, number)
        self.bulk_load((prefix + name, value) for name, value in zip(names, values, strict=True))

    def finish_load(self) -> None:
        """See `Engine.finish_load`."""
        self._store.finish_bulk_load()

    # ---- prefixes ----

    def _prefix(self, slot: int) -> bytes:
        """Return the prefix of a slot's keys."""
        prefix = self._prefixes.get(slot)
        if prefix is None:
            state = self.state
            version = state.slot_versions.get(slot, state.first_version)
            prefix = self._prefixes[slot] = _PREFIX.pack(version, slot, b"k")
        return prefix

    def _names_prefix(self, slot: int) -> bytes:
        """Return where the store lists a slot's keys most cheaply."""
        return self._prefix(slot)

    def _expiry_prefix(self, slot: int) -> bytes:
        """Return the prefix of a slot's deadlines."""
        return self._prefix(slot)[:SLOT_BYTES] + b"e"

    def _members_prefix(self, slot: int, number: int) -> bytes:
        return self._prefix(slot)[:SLOT_BYTES] + b"m" + _ID.pack(number)

    def _delete_prefixes(self, prefixes: list[bytes]) -> None:
        """Delete all below prefixes that are never written to again."""
        tombstones = self.memtable.values(TOMBSTONE)
        before = len(tombstones)
        tombstones.update(dict.fromkeys(prefixes, b""))
        self.memtable.bytes += (len(tombstones) - before) * (len(prefixes[0]) + ENTRY_OVERHEAD_BYTES)
        self._new_tombstones += prefixes


class DiskReadView:
    """Implements `redraft.storage.engine.interface.ReadView`: shows the newest checkpoint in the store."""

    __slots__ = ("_first_version", "_items", "_tombstones", "_versions", "_view")

    def __init__(self, view: StoreView) -> None:
        self._view = view
        found = dict(view.range(STATE_KEY, prefix_end(STATE_KEY)))
        state = msgspec.msgpack.decode(found[STATE_KEY], type=EngineState)
        self._versions, self._first_version = state.slot_versions, state.first_version
        self._tombstones = {key[len(TOMBSTONE) :] for key, _ in view.range(TOMBSTONE, prefix_end(TOMBSTONE))}
        self._items = view.range(b"", b"\xff")

    def read(self, keys_max: int) -> list[Chunk]:
        """See `ReadView.read`."""
        chunks: list[Chunk] = []
        keys: list[bytes] = []
        records: list[bytes] = []
        left, bytes_left = keys_max, VIEW_BYTES_MAX
        for key, value in self._items:
            version, slot, kind = _PREFIX.unpack_from(key)
            number, name_at = 0, _PREFIX_BYTES + POSITION_BYTES
            if kind == b"m":
                (number,), name_at = _ID.unpack_from(key, _PREFIX_BYTES), _PREFIX_BYTES + _ID.size
            is_current = version == self._versions.get(slot, self._first_version)
            exists = is_current and not (number and key[:name_at] in self._tombstones)
            if exists and kind != b"e":
                if not chunks or chunks[-1].slot != slot or chunks[-1].id != number:
                    keys, records = [], []
                    chunks.append(Chunk(slot, keys, records, number))
                keys.append(key[name_at:])
                records.append(value)
                bytes_left -= len(value)
            left -= 1
            if not left or bytes_left < 0:
                return chunks or [Chunk(slot, [], [])]
        return chunks

    def close(self) -> None:
        """Close the view of the store."""
        self._items = iter(())
        self._view.close()
