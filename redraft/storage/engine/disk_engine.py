"""The disk engine: a key-value store (`redraft.storage.stores.disk_store`) below a memtable and a cache.

The cache is a table like that of the engine in memory (`native/engine/cache.h`), so commands run in C here
too.  It holds some of the keys, some collections whole, and parts of others in its *member cache*.  A new
collection is cached whole, and an evicted one is loaded again when it is used often.

Writes go through to the memtable, so they cost what they cost in memory.  A checkpoint writes the memtable to
the store in one batch, with the metadata that apply needs to continue from that log entry.  So the store
always has the state as of one log entry, and after a crash the log has the rest.

A checkpoint takes three steps: `begin_checkpoint` between two log entries, `write_checkpoint` in a worker,
and `finish_checkpoint`.  A read view shows the newest checkpoint, so it is opened directly after that.

If `engine_memory_bytes` is set, it arrives as `memtable_bytes_max`, and separately limits the memtable, the
cached keys, the cached collections and the member cache.  Otherwise the node's memory budget sets the limits.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain, compress, islice
from typing import Final, NamedTuple, TypeVar

import msgspec

from redraft.accel.by_slot import SlotNumbers, by_slot
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import Local
from redraft.base.limits import SCAN_DELETED_MAX
from redraft.base.read_gate import ReadGate
from redraft.storage.engine.checkpoint_batch import CheckpointBatch
from redraft.storage.engine.disk_expiry_queue import DiskExpiryQueue, keys_in
from redraft.storage.engine.disk_member_map import DiskMemberMap
from redraft.storage.engine.hash_engine import LAZY_FREE_MAX
from redraft.storage.engine.interface import (
    KEYS,
    POSITION_BYTES,
    POSITION_END,
    UNLIMITED,
    Cached,
    Engine,
    KeyPage,
    Rows,
    ScanStart,
    Skips,
    pack_position,
)
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.engine.lazy_copy import LazyCopy
from redraft.storage.engine.memtable import ENTRY_OVERHEAD_BYTES, ITEM_OVERHEAD_BYTES
from redraft.storage.engine.shrinkage import Reclaim, Shrinkage
from redraft.storage.engine.store_format import (
    CHECKPOINT_KEY,
    HEADED_BYTES_MIN,
    HEADS,
    KEY_AT,
    RECLAIM_KEY,
    SLOT_BYTES,
    STATE_KEY,
    TOMBSTONE,
    WITH_HEADS,
    WITHOUT_HEADS,
    DiskReadView,
    EngineState,
    head_of,
    tombstones_in,
)
from redraft.storage.engine.store_reader import AT_ONCE_ROWS_MAX, NotCachedError, read_all
from redraft.storage.engine.value_record import LABEL_BYTES
from redraft.storage.stores.disk_store import DiskStore, KeyRange, Page, PageRequest, StoreView, prefix_end
from redraft.topology.slots import SLOTS

MEMTABLE_BYTES_MAX: Final[Local] = 32 << 20
"""The default memtable size at which a checkpoint is due.  Writes stall at twice this size."""
TOMBSTONES_MAX: Final[Local] = SLOTS
"""The maximum number of tombstones that one `collect_garbage` call processes."""
RANGE_SLOTS_MAX: Final[Local] = 16
"""The most slots in one deleted range.  RocksDB reads all data under a range in a single compaction."""
GARBAGE_STEP_BYTES: Final[Local] = 1 << 20
"""The bytes of a checkpoint that add fewer rows than one step of garbage collection deletes."""
SCANNED_SLOTS_MAX: Final[Local] = 32
"""The most slots whose first pages a scan reads together."""
DELETED_RATIO: Final[Local] = 8
"""A slot is mostly deleted if its memtables have this many names for each of its keys."""
SKIPPED_ROWS_MAX: Final[Local] = 100_000
"""A checkpoint is due when reads have passed over this many deleted names, which takes about 0.1 s."""
LAZY_COPY_BYTES_MIN: Final[Local] = 1 << 20
"""The size from which a collection is copied lazily, by the next checkpoint, instead of immediately."""
LAZY_COPIES_MAX: Final[Local] = 16
"""The number of lazy copies that count as a full memtable, since each keeps old writes in memory."""
COPY_LAYERS_MAX: Final[Local] = 8
"""The number of layers at which a copy of a lazy copy is made eagerly, since each layer slows reads."""
COLLECTIONS_BYTES_MAX: Final[Local] = 256 << 20
"""The limit on an engine's cached collections under the node's shared budget.

It bounds the pause when a single huge collection is evicted and freed at once.
"""
MEMBERS_BYTES_MAX: Final[Local] = 32 << 20
"""The limit on the member cache, which evicts all of a collection at once.  That takes up to 10 ms."""
HEADS_SHARE: Final[Local] = 4
HEADS_BYTES_MIN: Final[Local] = 1 << 20
"""The minimum cache size for record heads and absent keys, enough for the entries waiting to be applied.

Above this minimum, the cache may use 1/HEADS_SHARE of `memtable_bytes_max`.
"""

SURVEYS_MAX: Final[Local] = 8
"""The most rounds in which members are read for one batch.  A command on a stream may need three."""

T = TypeVar("T")


class DryRunOptions(NamedTuple):
    """What C needs to run commands on uncached collections in advance, to find the members that they read."""

    limits: bytes = b""
    """The limits of the C executor, or nothing if the commands will go to their handlers."""
    now_ms: int = 0


class DiskEngine(LayeredStore, Engine):
    """The engines `btree` and `rocksdb`, which differ only in their stores."""

    on_disk = True

    def __init__(self, store: DiskStore, memtable_bytes_max: int = 0) -> None:
        self.memtable_bytes_max = memtable_bytes_max or MEMTABLE_BYTES_MAX
        self.stall_bytes = 2 * self.memtable_bytes_max
        """The `dirty_bytes` beyond which writes are stalled."""
        self.cache_bytes_max = self.memtable_bytes_max
        LayeredStore.__init__(self, store, self.cache_bytes_max)
        Engine.__init__(self, self.table)
        if (store.get(CHECKPOINT_KEY) is None) != (store.get(STATE_KEY) is None):
            raise store.damaged("its checkpoint is incomplete")
        self.durable_index = 0
        """The index of the last log entry in the newest checkpoint on disk."""
        self.sizes: SlotNumbers = SlotNumbers(self.state.slot_sizes)
        """The number of keys in each slot."""
        self.slot_size = self.sizes.__getitem__
        self.expiry_queue: DiskExpiryQueue = DiskExpiryQueue(
            weakref.proxy(self), self.memtable_bytes_max // 2
        )
        self.shrinkage = Shrinkage()
        self.unstalled_bytes = 0
        """While a due checkpoint waits for an entry, the size below which the memtable stalls nothing."""
        self._batch: CheckpointBatch | None = None
        """The checkpoint in progress, or None."""
        self._read_view: DiskReadView | None = None
        self._worker_views: set[StoreView] = set()
        self.gate = ReadGate()
        """Keeps the engine open while a thread uses a view from `open_worker_view`."""
        self._new_tombstones: list[bytes] = []
        """The prefixes that were deleted since the newest checkpoint began."""
        self._tombstones = deque(tombstones_in(store))
        """The deleted key prefixes whose data is still in the store, oldest first."""
        self.collected_tombstones = 0
        """The number of tombstones whose data has been deleted since the engine was opened."""
        self._must_reclaim = Reclaim.NOTHING if store.get(RECLAIM_KEY) is None else Reclaim.ALL
        self._dropped: dict[bytes, KeyRange] = {}
        """Maps each slot version to a range that covers the slots deleted since space was last reclaimed."""
        self._is_reclaiming = False
        self._extra_dirty_bytes = 0
        """The bytes that new tombstones and lazy copies add to the size of the memtable."""
        self._eviction_target_bytes: int | None = None
        """A target size for the collection cache that `evict` could not reach before the next checkpoint."""
        # Use a weak proxy, because the garbage collector cannot see reference cycles that pass through C.
        self.table.become_cache(
            weakref.proxy(self), self.sizes, self._memtable, ITEM_OVERHEAD_BYTES, self.cache_bytes_max
        )
        self.limit_member_cache(self.cache_bytes_max)
        self._kinds = by_slot(self.state.kinds)
        """Each slot's WITH_HEADS and WITHOUT_HEADS flags, which say what kinds of record it may contain."""
        writes_heads = store.wants_heads
        if not self.state.kinds:
            for slot in self.state.slot_sizes:
                self._kinds[slot] = WITHOUT_HEADS
            writes_heads &= _delete_heads(store)
        self.table.use_heads(self._kinds, HEADED_BYTES_MIN if writes_heads else 0)
        self.table.store_deadlines(self.expiry_queue.horizons, self.expiry_queue.on_changed)

    # ---- called by the cache ----

    def read_key(self, slot: int, key: bytes) -> bytes | None:
        """Read a key's record from the store on a cache miss, and remember if the key is absent."""
        record = self.reader.get(self._stored_keys([slot], [key])[0])
        if record is None:
            self._trim_heads()
            self.table.fill_heads([slot], [key], [None])
        return record

    def on_collection_made(self, number: int) -> None:
        """Track the highest collection id, since the next checkpoint may store members under it."""
        self.state.last_collection = max(self.state.last_collection, number)

    def on_members_missed(self, slot: int, number: int, size: int, members_bytes: int) -> None:
        """Count a command's cache miss on a collection, and advance any loading of one into the cache."""
        if size:
            self.loader.count_miss(slot, number, size, members_bytes + size * ITEM_OVERHEAD_BYTES)
        if self.loader.collection is not None:
            self.reader.read_or_fetch(self.loader.step)

    # ---- keys ----

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        self.table.write_uncached(slot, KEYS, keys, records)
        self.sizes[slot] += len(keys)

    def scan_slots(
        self, slots: Iterable[int], start: int, limit: int, skips: Skips | None = None, /
    ) -> KeyPage:
        assert limit > 0
        keys: list[bytes] = []
        labels: list[bytes] = []
        slot, skips = -1, skips or Skips(UNLIMITED)
        for slot, first in self._with_first_pages(iter(slots), start, limit):
            if first is None:
                found, found_labels, _, position = self.table.scan((slot,), start, limit - len(keys))
            else:
                found, found_labels, position = self._scan_stored(
                    slot, start, limit - len(keys), skips, first
                )
            keys += found
            labels += found_labels
            if position != POSITION_END or len(keys) >= limit:
                return keys, labels, slot, position
            start = 0
        return keys, labels, slot, POSITION_END

    def _with_first_pages(
        self, slots: Iterator[int], start: int, limit: int
    ) -> Iterator[tuple[int, Page | None]]:
        """Yield a scan's slots with the first pages of their stored keys, or with None if all are cached.

        The pages of several slots are read together, as far as the scan is expected to go.
        """
        for following in slots:
            requests: dict[int, PageRequest | None] = {}
            for slot in chain((following,), islice(slots, SCANNED_SLOTS_MAX - 1)):
                is_stored = start < POSITION_END and not self._has_all_cached(slot)
                requests[slot] = self._page_of_names(slot, start, max(limit + 1, 2)) if is_stored else None
                limit -= self.sizes[slot] * max(POSITION_END - start, 0) // POSITION_END
                start = 0
                if limit <= 0 or self.sizes[slot] > AT_ONCE_ROWS_MAX:
                    break
            stored = list(filter(None, requests.values()))
            pages = iter(self.reader.pages(stored) if stored else ())
            yield from ((slot, request and next(pages)) for slot, request in requests.items())

    def _has_all_cached(self, slot: int) -> bool:
        return self.table.slot_size(slot) == self.sizes[slot]

    def _scan_stored(
        self, slot: int, start: int, limit: int, skips: Skips, first: Page
    ) -> tuple[list[bytes], list[bytes], int]:
        """Scan one slot through all layers, and return keys, labels and the position to continue from."""
        keys: list[bytes] = []
        labels: list[bytes] = []
        last, room = pack_position(start), limit
        bounds, wanted = (last if start else b"", None), limit + 1 - len(first[0])
        for name, record in self._merged(slot, KEYS, bounds, False, self._names_prefix(slot), wanted, first):
            may_stop = (room <= 0 and record is not None) or skips.left <= 0
            if may_stop and name[:POSITION_BYTES] != last[:POSITION_BYTES]:
                return keys, labels, int.from_bytes(name[:POSITION_BYTES], "big")
            if room > 0:
                last = name
            if record is None:
                skips.left -= 1
            else:
                keys.append(name[POSITION_BYTES:])
                labels.append(record[:LABEL_BYTES])
                room -= 1
        return keys, labels, POSITION_END

    def is_mostly_deleted(self, slot: int, /) -> bool:
        written = sum(each.rank(slot, KEYS, None) for each in (self._memtable, self._immutable) if each)
        return written > SCAN_DELETED_MAX + DELETED_RATIO * self.sizes[slot]

    def _names_prefix(self, slot: int) -> bytes:
        """Return the prefix to list a slot's keys from, preferring record heads if all keys have one."""
        prefix = self.state.prefix(slot)
        return HEADS + prefix if self._kinds[slot] == WITH_HEADS else prefix

    def scan_records(self, slot: int, low: bytes, keys_max: int, bytes_max: int) -> tuple[Rows, bytes | None]:
        names, records, rest = self.slice(slot, KEYS, (low, None), keys_max, bytes_max)
        keys = [name[POSITION_BYTES:] for name in names]
        return list(zip(keys, records, strict=True)), rest[0] if rest is not None else None

    def page_of_records(self, slot: int, low: bytes, rows_max: int) -> PageRequest:
        """Return the range of the store to prefetch for a `scan_records` call."""
        prefix = self.state.prefix(slot)
        return PageRequest(prefix + low, prefix_end(prefix), False, rows_max, is_bulk=True)

    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        return ((name[POSITION_BYTES:], record) for name, record in self.iterate(slot, KEYS))

    def delete_slots(self, slots: Iterable[int], *, even_if_empty: bool = False) -> None:
        deleted = {slot for slot in slots if self.sizes[slot] or even_if_empty}
        self.shrinkage.slots_dropped(sum(map(self.slot_size, deleted)))
        for slot in sorted(deleted):
            self.sizes[slot] = self._kinds[slot] = 0
            self._add_tombstone(self.state.prefix(slot)[:SLOT_BYTES])
            self.state.slot_versions[slot] = self.state.version(slot) + 1
        for table in filter(None, (self.table, self._memtable, self._immutable)):
            for slot in deleted:
                table.delete_slot(slot)
        # Collection ids may be reused after their slot has been deleted.
        for by_place in (self._copies, self._immutable_copies):
            for place in [place for place in by_place if place[0] in deleted]:
                del by_place[place]
        self.loader.cancel()

    def _add_tombstone(self, prefix: bytes) -> None:
        """Schedule the deletion of all keys under a prefix, which must never be written to again."""
        self._new_tombstones.append(prefix)
        self._extra_dirty_bytes += len(prefix) + ENTRY_OVERHEAD_BYTES

    # ---- members ----

    def members(self, slot: int, number: int) -> DiskMemberMap:
        if number > self.state.last_collection:
            self.on_collection_made(number)
        return DiskMemberMap(self, slot, number)

    def drop_members(self, slot: int, number: int) -> None:
        self.table.drop_members(slot, number)
        self._memtable.drop_members(slot, number)
        self._copies.pop((slot, number), None)
        if self.loader.collection == (slot, number):
            self.loader.cancel()
        if number <= self._last_stored_collection:
            self._add_tombstone(self.state.prefix(slot, number))

    def copy_members(self, slot: int, number: int, to_slot: int, to_number: int, size: int) -> None:
        """Copy a collection.  A large one is copied lazily, and the next checkpoint writes its members."""
        prefix = self.state.prefix(slot, number)
        original = self._copy_of(slot, number) or LazyCopy([], prefix, prefix, size)
        if size < LAZY_COPY_BYTES_MIN or len(original.written) >= COPY_LAYERS_MAX:
            self.members(to_slot, to_number).copy_from(self.members(slot, number))
            return
        written = [layer.clone() for layer in self._written_layers(slot, number)] + original.written
        next_prefix = prefix if (slot, number) in self._immutable_copies else original.next_prefix
        self._copies[to_slot, to_number] = LazyCopy(written, original.prefix, next_prefix, size)
        self.on_collection_made(to_number)
        self._extra_dirty_bytes += self.memtable_bytes_max // LAZY_COPIES_MAX

    # ---- loading ahead ----

    def load_needs_of(
        self, requests: bytes, keys_max: int, uses_heads: bool, options: DryRunOptions
    ) -> bytes:
        """Load the keys and members for the requests that will run in C, with up to about `keys_max` reads.

        Returns the other requests.  With `uses_heads`, a value that is only overwritten need not be read.
        """
        survey = partial(self.table.survey, requests, keys_max, uses_heads)
        slots, keys, head_slots, head_keys, members, pages, others = survey(*options)
        if keys or head_keys:
            fills = partial(self._fill, slots, keys), partial(self._fill_heads, head_slots, head_keys)
            if any(read_all(fills)) or others:
                *_, members, pages, others = survey(*options)
        for _ in range(SURVEYS_MAX):
            if not (members or pages):
                return others
            read_all((partial(self.fetch_members, members), partial(self.fetch_pages, pages)))
            if (keys_max := keys_max - len(members) - len(pages)) <= 0:
                return others
            *_, members, pages, others = survey(*options)
        return survey(*DryRunOptions())[-1] if members or pages else others

    def lacks_keys_of(self, requests: bytes) -> bool:
        """Return whether any of the requests that are implemented in C has an uncached key."""
        return bool(self.table.survey(requests, 1, False, *DryRunOptions())[0])

    def may_lack(self, count: int, options: DryRunOptions, requests: bytes) -> bool:
        """Return whether requests might need more than `count` reads of the store."""
        slots, _, _, _, members, pages, others = self.table.survey(requests, count + 1, False, *options)
        return len(slots) + len(members) + len(pages) > count or bool(others)

    def load_keys(self, slots: list[int], keys: list[bytes]) -> None:
        """Cache keys with one batch of reads, so that NotCachedError names all that are missing."""
        self._fill(*self.table.uncached(slots, keys))

    @property
    def record_bytes(self) -> int:
        return self.reader.value_bytes

    def expect_keys(self, keys: Iterable[bytes]) -> None:
        if self.reader.refuses_waits:
            listed = list(keys)
            self.load_keys(slots_of_keys(listed), listed)

    def read_slice(self, read: Callable[[], T]) -> T | None:
        return self.reader.read_or_postpone(read)

    def _fill(self, slots: list[int], keys: list[bytes]) -> bool:
        """Load keys from the store into the cache, and return whether any holds an uncached collection."""
        if not keys:
            return False
        stored = self._stored_keys(slots, keys)
        try:
            return self.table.fill(slots, keys, self.reader.get_many(stored))
        except NotCachedError as missed:  # Cache what was read, so that the next attempt needs only the rest.
            is_read = list(map(missed.found.__contains__, stored))
            records = list(map(missed.found.get, compress(stored, is_read)))
            self.table.fill(list(compress(slots, is_read)), list(compress(keys, is_read)), records)
            raise

    def _fill_heads(self, slots: list[int], keys: list[bytes]) -> bool:
        """Like `_fill`, for keys about to be overwritten: read only a record's head if it has one."""
        kinds, read = self._kinds, self.reader.get_many
        found: list[bytes | None] = [None] * len(keys)
        if headed := [at for at, slot in enumerate(slots) if kinds[slot] & WITH_HEADS]:
            stored = self._stored_keys(slots, keys)
            for at, head in zip(headed, read([HEADS + stored[at] for at in headed]), strict=True):
                found[at] = head
        has_collections = False
        if others := [at for at, slot in enumerate(slots) if kinds[slot] & WITHOUT_HEADS and not found[at]]:
            has_collections = self._fill([slots[at] for at in others], [keys[at] for at in others])
        if len(others) < len(keys):
            self.table.fill_heads(slots, keys, found)  # This skips the keys that were just cached.
        return has_collections

    def _stored_keys(self, slots: list[int], keys: list[bytes]) -> list[bytes]:
        return self.table.keys_in_store(slots, keys, self.state.slot_versions, self.state.first_version)

    def load_slots(self, starts: Iterable[ScanStart]) -> None:
        self.reader.load_pages(
            self._page_of_names(*each) for each in starts if not self._has_all_cached(each[0])
        )

    def _page_of_names(self, slot: int, position: int, keys_max: int) -> PageRequest:
        prefix, is_bulk = self._names_prefix(slot), keys_max > AT_ONCE_ROWS_MAX
        return PageRequest(prefix + pack_position(position), prefix_end(prefix), False, keys_max, is_bulk)

    def load_expiring(
        self, cutoff_ms: int, limit: int, *, uses_heads: bool
    ) -> tuple[list[int], list[bytes]] | None:
        """Load the data needed to remove up to `limit` keys that expire at or before `cutoff_ms`.

        Returns the loaded slots and keys.  Each call does bounded work, and returns None if it must be
        repeated.  With `uses_heads`, the caller expects C to remove the keys.
        """
        if not self.expiry_queue.advance(cutoff_ms, limit):
            return None
        due = keys_in(self.expiry_queue.due(cutoff_ms, limit))
        (self._fill_heads if uses_heads else self._fill)(*self.table.uncached(*due))
        return due

    def may_expire(self, cutoff_ms: int) -> bool:
        """Return whether a key might expire at or before `cutoff_ms`, without reading the store."""
        return self.expiry_queue.may_expire(cutoff_ms)

    # ---- memory ----

    def trim_cache(self) -> None:
        """Shrink the cache back to its limit, now that the preloaded keys have been used."""
        self._trim_heads()
        self.table.trim()

    def _trim_heads(self) -> None:
        self.table.forget_heads(max(self.memtable_bytes_max // HEADS_SHARE, HEADS_BYTES_MIN))

    def limit_caches(self, bytes_max: int) -> None:
        """Set the size limit of the caches.  A node that shares a budget among engines also calls `evict`."""
        self.cache_bytes_max = bytes_max
        self.memtable_bytes_max = min(bytes_max // 2, MEMBERS_BYTES_MAX)
        self.limit_member_cache(self.memtable_bytes_max)
        self.expiry_queue.bytes_max = self.memtable_bytes_max // 2
        self.loader.bytes_max = min(bytes_max // 2, COLLECTIONS_BYTES_MAX)
        # Leave it to `evict` to shrink the key cache in steps.
        self.table.limit_keys(max(bytes_max, self.table.cache_bytes()[1]))

    def cached_bytes(self) -> tuple[int, int, int]:
        """Return the size of each cache in bytes, indexed by `Cached`."""
        _, keys, collections, heads = self.table.cache_bytes()
        return keys, collections, self.table.parts_bytes() + heads + self.expiry_queue.bytes

    def evict(self, kind: Cached, bytes_max: int) -> None:
        """Shrink a cache to `bytes_max` or less.  Dirty collections stay until the next checkpoint begins."""
        if kind is Cached.KEYS:
            self.table.limit_keys(bytes_max)
            self.table.limit_keys(max(bytes_max, self.cache_bytes_max))
        elif kind is Cached.COLLECTIONS:
            self._eviction_target_bytes = None if self.table.evict_members(bytes_max) else bytes_max
        elif self.cached_bytes()[kind] > bytes_max:
            self.table.forget_heads(0)
            if self.expiry_queue.bytes > bytes_max:
                self.expiry_queue.empty_windows()
            self.table.evict_parts(max(bytes_max - self.expiry_queue.bytes, 0))

    def lazy_free(self) -> bool:
        return self.table.free_garbage(LAZY_FREE_MAX) or self._memtable.free_garbage(LAZY_FREE_MAX)

    # ---- checkpoints ----

    @property
    def checkpoint(self) -> bytes | None:
        """The metadata of the newest checkpoint on disk (see `begin_checkpoint`), or None."""
        return self.store.get(CHECKPOINT_KEY)

    @property
    def dirty_bytes(self) -> int:
        return self.table.cache_bytes()[0] + self._extra_dirty_bytes

    @property
    def unstored_bytes(self) -> int:
        """The size of the memtable, of the lazy copies and of the unfinished checkpoint."""
        return self._next_batch_bytes + (self._batch.size if self._batch is not None else 0)

    @property
    def _next_batch_bytes(self) -> int:
        return self.dirty_bytes + sum([copy.size for copy in self._copies.values()])

    @property
    def checkpoint_due(self) -> bool:
        """Whether the memtable is full."""
        return self.dirty_bytes > self.memtable_bytes_max

    @property
    def slows_reads(self) -> bool:
        """Whether the memtable's deleted names have cost reads so much that a checkpoint should drop them."""
        return self.skipped_rows > SKIPPED_ROWS_MAX

    @property
    def write_stalled(self) -> bool:
        return self.dirty_bytes > self.stall_bytes and self.dirty_bytes >= self.unstalled_bytes

    @property
    def checkpointing(self) -> bool:
        return self._batch is not None

    def begin_checkpoint(self, checkpoint: bytes) -> None:
        """Freeze the memtable for a checkpoint, which will also store the metadata `checkpoint`."""
        assert self._batch is None
        state, self.unstalled_bytes = self.state, 0
        state.kinds = self._stored_kinds()
        state.slot_sizes = self.sizes.nonzero()
        state.expiry_bounds = self.expiry_queue.bounds
        metadata = {CHECKPOINT_KEY: checkpoint, STATE_KEY: msgspec.msgpack.encode(state)}
        if reclaim := self.shrinkage.checkpoint_begins(sum(state.slot_sizes.values())):
            metadata[RECLAIM_KEY] = b""
        self._batch = CheckpointBatch(
            index=self.last_applied,
            size=self._next_batch_bytes + len(checkpoint),
            memtable=self._memtable,
            cache=self.table,
            state=EngineState(state.first_version, dict(state.slot_versions)),
            copies=dict(self._copies),
            tombstones=self._new_tombstones,
            reclaim=reclaim,
            metadata=metadata,
        )
        bytes_max = self.loader.bytes_max
        if self._eviction_target_bytes is not None:
            bytes_max, self._eviction_target_bytes = min(bytes_max, self._eviction_target_bytes), None
        self.table.evict_members(bytes_max)  # Evict unmodified collections first.
        self._switch_memtable()
        self.table.evict_members(bytes_max)
        self.loader.cancel()

    def _switch_memtable(self) -> None:
        self._immutable, self._memtable = self._memtable.clone(), self.memtable_class()
        self.table.set_memtables(self._memtable, self._immutable)
        self._immutable_copies, self._copies = self._copies, {}
        if self._immutable_copies and not self.store.needs_refresh:
            self._before_checkpoint = self.store.view()
        self._new_tombstones = []
        self._extra_dirty_bytes = 0
        self._last_stored_collection = self.state.last_collection

    def _stored_kinds(self) -> bytes:
        kinds = self._kinds.nonzero()
        if not self.state.kinds and {WITHOUT_HEADS}.issuperset(kinds.values()):
            return b""
        stored = bytearray(SLOTS)
        for slot, kind in kinds.items():
            stored[slot] = kind
        return bytes(stored)

    def recover(self, *, frees_pool: bool = False) -> None:
        """Repair and grow the store's files ahead of a write, unless a view is open.

        Runs in the node's thread while no worker uses the engine.  Raises StorageFailedError.
        """
        if not self.has_read_view and self._before_checkpoint is None:
            self.store.recover(self._batch.size if self._batch is not None else 0, frees_pool=frees_pool)

    def write_checkpoint(self) -> None:
        """Write the checkpoint and make it durable.  Runs in a worker.  Raises OSError.

        Constant checkpoints leave `collect_garbage` no time, so each then deletes as much as it has added.
        """
        assert self._batch is not None
        self._batch.write(self.store)
        with suppress(OSError):  # The checkpoint is durable, and `collect_garbage` will try again.
            for _ in range(0, self._batch.size, GARBAGE_STEP_BYTES):
                if self._tombstones:
                    self._delete_below_tombstones()

    def finish_checkpoint(self) -> None:
        """Drop the immutable memtable, now that the checkpoint is durable and reads can use the store."""
        batch = self._batch
        assert batch is not None
        assert self._immutable is not None
        self._refresh()
        self._release_copies()
        self.table.discard(batch.memtable)  # `lazy_free` releases the memory in steps.
        self.table.discard(self._immutable)
        self._batch = self._immutable = None
        self.table.set_memtables(self._memtable, None)
        self.durable_index = batch.index
        self.skipped_rows = 0
        self._tombstones += batch.tombstones
        self._must_reclaim = max(self._must_reclaim, batch.reclaim)

    def checkpoint_now(self, checkpoint: bytes) -> None:
        """Begin, write and finish a checkpoint in the calling thread.  Raises OSError."""
        self.begin_checkpoint(checkpoint)
        self.recover()
        self.write_checkpoint()
        self.finish_checkpoint()

    def make_room(self) -> None:
        super().make_room()
        if self.checkpoint_due:
            self.checkpoint_now(b"")

    def _release_copies(self) -> None:
        self._immutable_copies = {}
        if self._before_checkpoint is not None:
            self._before_checkpoint.close()
            self._before_checkpoint = None
        for copy in self._copies.values():
            copy.prefix = copy.next_prefix

    # ---- garbage ----

    @property
    def has_garbage(self) -> bool:
        """Whether the store contains deleted data that `collect_garbage` has yet to remove."""
        return bool(self._tombstones or self._must_reclaim) or self._is_reclaiming

    @property
    def is_shrinking(self) -> bool:
        """Whether the space of a large deletion is being reclaimed, or is about to be."""
        is_written = self._batch is not None and self._batch.reclaim
        return bool(self.shrinkage.is_due or is_written or self._must_reclaim or self._is_reclaiming)

    def collect_garbage(self) -> bool:
        """Remove some deleted data from disk or poll its compaction, and return whether work remains.

        Runs in a worker, never during a checkpoint.  Raises OSError.
        """
        if self._tombstones:
            self._delete_below_tombstones()
        if not self._tombstones and (self._must_reclaim or self._is_reclaiming):
            due, self._is_reclaiming, self._must_reclaim = self._must_reclaim, True, Reclaim.NOTHING
            only = sorted(self._dropped.values()) if due is Reclaim.SLOTS else []
            if due:
                self._dropped = {}
            if self.store.reclaim(anew=bool(due), only=only):
                self.store.write([(RECLAIM_KEY, None)])
                self._is_reclaiming = False
        return self.has_garbage

    def _delete_below_tombstones(self) -> None:
        """Delete one step's worth of data under the oldest tombstones, and then the finished tombstones."""
        prefixes = list(islice(self._tombstones, TOMBSTONES_MAX))
        slots = [prefix for prefix in prefixes if len(prefix) == SLOT_BYTES]
        slot_heads = [HEADS + prefix for prefix in slots if self.state.kinds]
        for prefix in chain(slots, slot_heads):
            low, high = self._dropped.get(version := prefix[:-2], (prefix, prefix))
            self._dropped[version] = min(low, prefix), max(high, prefix_end(prefix))
        heads, ranges = _ranges_below(slot_heads), _ranges_below(prefixes)
        while heads:
            del heads[: self.store.delete_ranges(heads)]
        done, count = set(prefixes), self.store.delete_ranges(ranges)
        if count < len(ranges):
            with closing(self.store.view()) as view:
                first = next((key for key, _ in view.range(*ranges[count])), ranges[count][1])
            done = {prefix for prefix in done if prefix_end(prefix) <= first}
        self.store.write((TOMBSTONE + prefix, None) for prefix in sorted(done))
        left = [prefix for prefix in prefixes if prefix not in done]
        self._tombstones = deque(chain(left, islice(self._tombstones, len(prefixes), None)))
        self.collected_tombstones += len(prefixes) - len(left)

    @property
    def written_tombstones(self) -> int:
        """The value that `collected_tombstones` will reach once the store's current garbage is gone."""
        return self.collected_tombstones + len(self._tombstones)

    # ---- whole checkpoints ----

    @staticmethod
    def stored_slots(view: StoreView, first: int) -> Iterator[tuple[int, Iterator[tuple[bytes, bytes]]]]:
        """Yield each non-empty slot of a checkpoint from slot `first` onward, with its keys and records."""
        state = EngineState.of(view)
        for slot in sorted(each for each in state.slot_sizes if each >= first):
            prefix = state.prefix(slot)
            stored = view.range(prefix, prefix_end(prefix))
            yield slot, ((key[KEY_AT:], record) for key, record in stored)

    @property
    def copies_by_links(self) -> bool:
        """Whether the store is copied with hard links, which takes almost no time or space."""
        return self.store.copies_by_links

    @property
    def has_read_view(self) -> bool:
        """Whether a read view is open, so that the store must stay open too."""
        return self._read_view is not None or bool(self._worker_views)

    def open_worker_view(self) -> StoreView:
        """Open a view of the store beside the read view, which another thread reads inside `gate`."""
        self._worker_views.add(view := self.store.view())
        return view

    def close_worker_view(self, view: StoreView) -> None:
        """Close a view in the thread that has read it.  Raises OSError if `close` has done that."""
        with self.gate:
            view.close()
            self._worker_views.remove(view)

    def open_read_view(self) -> DiskReadView:
        """Open a view of the newest checkpoint, which does not include the memtable."""
        assert self._read_view is None, "one read view at a time"
        self._read_view = DiskReadView(self.store.view())
        return self._read_view

    def close_read_view(self) -> None:
        if self._read_view is not None:
            self._read_view.close()
            self._read_view = None

    def close(self) -> None:
        self.gate.close()
        while self._worker_views:
            self._worker_views.pop().close()
        self.close_read_view()
        self._release_copies()
        self.store.close()

    # ---- loading ----

    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        stored = self._stored_keys([slot] * len(keys), list(keys))
        self.sizes[slot] += len(keys)
        self.bulk_load(zip(stored, records, strict=True))
        may_have_heads = self.store.wants_heads and max(map(len, records), default=0) >= HEADED_BYTES_MIN
        heads = list(map(head_of, records)) if may_have_heads else [None]
        self._kinds[slot] |= WITH_HEADS * any(heads) | WITHOUT_HEADS * (not all(heads))
        if any(heads):
            self.bulk_load((HEADS + key, head) for key, head in zip(stored, heads, strict=True) if head)

    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        prefix = self.state.prefix(slot, number)
        self._last_stored_collection = self.state.last_collection = max(self.state.last_collection, number)
        self.bulk_load(zip(map(prefix.__add__, names), values, strict=True))

    def finish_load(self) -> None:
        self.store.finish_bulk_load()


def _delete_heads(store: DiskStore) -> bool:
    """Delete all record heads from the store.  Return False if some may remain, as on a full disk."""
    if next(store.range(HEADS, prefix_end(HEADS)), None) is not None:
        try:
            while not store.delete_ranges([(HEADS, prefix_end(HEADS))]):
                pass
        except OSError:
            return False
    return True


def _ranges_below(prefixes: list[bytes]) -> list[KeyRange]:
    """Convert slot and collection prefixes to few sorted key ranges that cover them."""
    ranges: list[KeyRange] = []
    for prefix in sorted(prefixes):
        is_adjacent = ranges and prefix == ranges[-1][1].ljust(len(prefix), b"\0")
        if is_adjacent and (prefix[-1] % RANGE_SLOTS_MAX or len(prefix) > len(HEADS) + SLOT_BYTES):
            ranges[-1] = ranges[-1][0], prefix_end(prefix)
        elif not ranges or prefix >= ranges[-1][1]:  # Skip a collection within a deleted slot.
            ranges.append((prefix, prefix_end(prefix)))
    return ranges
