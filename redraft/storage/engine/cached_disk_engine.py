"""The engine on disk with a table in C as its cache (`native/engine/cache.h`); `DiskEngine` is its twin.

Commands run in C on the cache as they do on the engine in memory.  The cache writes through to a memtable in
C, which has all keys and the members of cached collections.  Deadlines, tombstones and the members of other
collections are in the memtable of `DiskEngine`.  A checkpoint writes both, in the same format,
and the heads of long records (`redraft.storage.engine.record_heads`).

A collection is cached whole or not at all.  A new one is cached; an evicted one is loaded again in steps when
it is used often.  Invariant: between two checkpoints, its writes are in only one of the two memtables.
"""

from __future__ import annotations

import weakref
from binascii import crc32
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import compress
from typing import Final

from redraft.accel.by_slot import by_slot
from redraft.accel.native import NATIVE
from redraft.accel.table import Table
from redraft.storage.engine.cached_member_map import CachedMemberMap, MemberLoader
from redraft.storage.engine.disk_engine import MEMTABLE_BYTES_MAX, DiskEngine, parse_prefix, prefix_of
from redraft.storage.engine.disk_store import DiskStore, Write, prefix_end
from redraft.storage.engine.interface import Cached
from redraft.storage.engine.memtable import Layer, pack_position
from redraft.storage.engine.native_hash_engine import NativeMemberMap
from redraft.storage.engine.native_layer import NativeLayer
from redraft.storage.engine.python_hash_engine import LAZY_FREE_MAX
from redraft.storage.engine.record_heads import HEADED_BYTES_MIN, HEADS, WITH_HEADS, WITHOUT_HEADS, head_of
from redraft.storage.engine.store_reader import NotCachedError
from redraft.topology.slots import SLOTS

ITEM_OVERHEAD_BYTES: Final = 72
"""The memory of an item in C besides its name and value: its header, and entries in cache and memtable."""
COLLECTIONS_BYTES_MAX: Final = 256 << 20
"""Of a group that shares its limit: they may be a single collection, which is freed in one go."""
HEADS_MAX: Final = 8192
"""Heads that are kept for entries that have yet to be applied."""
ABSENT_SHARE: Final = 4
"""The keys that the store is known to lack may take a quarter of `memtable_bytes_max`."""


def open_disk_engine(store: DiskStore, memtable_bytes_max: int = 0) -> DiskEngine:
    """Return the engine for a store: with the cache in C, unless the C extensions are not in use."""
    kind = DiskEngine if NATIVE is None else CachedDiskEngine
    return kind(store, memtable_bytes_max or MEMTABLE_BYTES_MAX)


class CachedDiskEngine(DiskEngine):
    """Implements `redraft.storage.engine.interface.DurableEngine`."""

    __slots__ = (
        "__weakref__",
        "_absent",
        "_absent_bytes",
        "_checkpointed",
        "_frozen",
        "_frozen_bytes",
        "_kinds",
        "_owed_bytes_max",
        "_written",
        "loader",
        "table",
    )  # fmt: skip

    def __init__(self, store: DiskStore, memtable_bytes_max: int = MEMTABLE_BYTES_MAX) -> None:
        super().__init__(store, memtable_bytes_max)
        self.table = Table()
        """The cache."""
        self._written = Table()
        """The memtable in C."""
        self._checkpointed: tuple[Table, dict[int, int]] | None = None
        """For the worker: the memtable in C and the versions of the slots when the checkpoint began."""
        self._frozen: Table | None = None
        """For reads: that memtable without the slots that were deleted since."""
        self._frozen_bytes = 0
        self._absent: set[bytes] = set()
        """Keys that the store does not have."""
        self._absent_bytes = 0
        self._owed_bytes_max: int | None = None
        """The size to which `evict` could not shrink the collections; the next checkpoint does."""
        self.loader = MemberLoader(self.table, memtable_bytes_max)
        # The garbage collector can't see what C refers to, so that must not close a cycle.
        self.table.become_cache(
            weakref.proxy(self), self.sizes, self._written, ITEM_OVERHEAD_BYTES, memtable_bytes_max
        )
        self._kinds = by_slot(self.state.kinds)
        """By slot: whether it may have records with heads, and without."""
        writes_heads = store.wants_heads
        if not self.state.kinds:
            for slot in self.state.slot_sizes:
                self._kinds[slot] = WITHOUT_HEADS
            writes_heads &= _delete_heads(store)
        self.table.use_heads(self._kinds, HEADED_BYTES_MIN if writes_heads else 0)

    # ---- called by the cache ----

    def read_key(self, slot: int, key: bytes) -> bytes | None:
        """Return the record that the store has of a key."""
        stored = self._prefix(slot) + pack_position(crc32(key)) + key
        if stored in self._absent:
            return None
        record = self.reader.get(stored)
        if record is None:
            self._note_absent([stored])
        return record

    def _note_absent(self, stored: list[bytes]) -> None:
        if self._absent_bytes * ABSENT_SHARE > self.memtable_bytes_max:
            self._forget_absent()
        self._absent.update(stored)
        self._absent_bytes += sum(map(len, stored)) + len(stored) * ITEM_OVERHEAD_BYTES

    def _forget_absent(self) -> None:
        self._absent.clear()
        self._absent_bytes = 0

    def on_deadline_changed(self, slot: int, key: bytes, old_ms: int, new_ms: int) -> None:
        """A command in C has changed the deadline of a key; 0 is none."""
        if old_ms:
            self._expiry_queue.discard(old_ms, slot, key)
        if new_ms:
            self._expiry_queue.add(new_ms, slot, key)

    def on_collection_made(self, number: int) -> None:
        """A command in C has made a collection, whose members the next checkpoint stores."""
        self.state.last_collection = max(self.state.last_collection, number)

    def on_members_missed(self, slot: int, number: int, size: int, members_bytes: int) -> None:
        """A command goes to its handler because its collection is not cached."""
        if size:
            self.loader.count_miss(slot, number, size, members_bytes + size * ITEM_OVERHEAD_BYTES)
        loading = self.loader.collection
        if loading is not None and self.reader.read_or_fetch(
            lambda: self.loader.step(self.members(*loading))
        ):
            self._move_writes(*loading)

    def _move_writes(self, slot: int, number: int) -> None:
        """Move the writes of a collection that is cached from now on to the memtable in C."""
        prefix = self._members_prefix(slot, number)
        self.range_caches.pop(prefix, None)
        written = self.memtable.tables.pop(prefix, None)
        if written is not None:
            self.table.write_many(slot, number, written.values.keys(), written.values.values())
            self.install_super_version()

    # ---- keys ----

    def get(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        return self.table.get(slot, key)

    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        """See `Engine.put`."""
        return self.table.put(slot, key, record)

    def replace(self, slot: int, key: bytes, record: bytes) -> None:
        """See `Engine.replace`."""
        self.table.put(slot, key, record)

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.insert`."""
        self.table.insert_uncached(slot, keys, records)

    def delete(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.delete`."""
        return self.table.delete(slot, key)

    def delete_slots(self, slots: Iterable[int], *, even_if_empty: bool = False) -> None:
        """See `Engine.delete_slots`."""
        deleted = [slot for slot in slots if self.sizes[slot] or even_if_empty]
        super().delete_slots(deleted, even_if_empty=True)
        self.loader.cancel()
        for slot in deleted:
            self._kinds[slot] = 0
        for table in (self.table, self._written, self._frozen):
            if table is not None:
                for slot in deleted:
                    table.delete_slot(slot)

    # ---- loading ahead ----

    def load_keys_of(self, requests: bytes, keys_max: int, uses_heads: bool = False, /) -> bytes:
        """See `DurableEngine.load_keys_of`."""
        slots, keys, head_slots, head_keys, others = self.table.survey(requests, keys_max, uses_heads)
        missed, has_collections = NotCachedError(), False
        for fill, wanted in ((self._fill, (slots, keys)), (self._fill_heads, (head_slots, head_keys))):
            try:
                has_collections |= bool(wanted[0]) and fill(*wanted)
            except NotCachedError as more:
                missed.add(more)
        missed.raise_if_any()
        return self.table.survey(requests, keys_max, uses_heads)[-1] if has_collections else others

    def load_keys(self, slots: list[int], keys: list[bytes]) -> None:
        """See `DurableEngine.load_keys`."""
        self._fill(*self.table.uncached(slots, keys))

    def _fill(self, slots: list[int], keys: list[bytes]) -> bool:
        """Read keys that only the store knows; return whether one has an uncached collection."""
        stored, absent = self._stored_keys(slots, keys), self._absent
        if absent and not absent.isdisjoint(stored):
            unknown = [each not in absent for each in stored]
            slots, keys, stored = (list(compress(each, unknown)) for each in (slots, keys, stored))  # type: ignore[assignment]
        records = self.reader.get_many(stored)
        if not all(records):
            self._note_absent([each for each, record in zip(stored, records, strict=True) if record is None])
        return self.table.fill(slots, keys, records)

    def _fill_heads(self, slots: list[int], keys: list[bytes]) -> bool:
        """Do what `_fill` does for keys that will be replaced: read only the records without heads."""
        kinds, read = self._kinds, self.reader.get_many
        stored = self._stored_keys(slots, keys)
        found: list[bytes | None] = [None] * len(keys)
        if headed := [at for at, slot in enumerate(slots) if kinds[slot] & WITH_HEADS]:
            for at, head in zip(headed, read([HEADS + stored[at] for at in headed]), strict=True):
                found[at] = head
        records: list[bytes | None] = [None] * len(keys)
        if others := [at for at, slot in enumerate(slots) if kinds[slot] & WITHOUT_HEADS and not found[at]]:
            for at, record in zip(others, read([stored[at] for at in others]), strict=True):
                records[at] = record
        has_collections = False
        if any(records):
            has_collections = self.table.fill(slots, keys, records)
            rest = [at for at, record in enumerate(records) if record is None]
            slots, keys, found = (
                [slots[at] for at in rest],
                [keys[at] for at in rest],
                [found[at] for at in rest],
            )
        self.table.fill_heads(slots, keys, found)
        return has_collections

    def _names_prefix(self, slot: int) -> bytes:
        return HEADS + self._prefix(slot) if self._kinds[slot] == WITH_HEADS else self._prefix(slot)

    def _stored_keys(self, slots: list[int], keys: list[bytes]) -> list[bytes]:
        return self.table.keys_in_store(slots, keys, self.state.slot_versions, self.state.first_version)

    def trim_cache(self) -> None:
        """See `DurableEngine.trim_cache`."""
        self.table.forget_heads(HEADS_MAX)
        self.table.trim()

    # ---- members ----

    def is_cached(self, slot: int, number: int) -> bool:
        """See `DurableEngine.is_cached`."""
        return (
            self.table.rank(slot, number, None) > 0
            or (
                number > self.last_stored_collection
                and self._members_prefix(slot, number) not in self._copies
            )
            or self._written.rank(slot, number, None) > 0
        )

    def _new_member_map(self, slot: int, number: int, prefix: bytes) -> CachedMemberMap:
        return CachedMemberMap(self, NativeMemberMap(self.table, slot, number), prefix)

    def drop_members(self, slot: int, number: int) -> None:
        """See `Engine.drop_members`."""
        super().drop_members(slot, number)
        self.table.drop_members(slot, number)
        self._written.drop_members(slot, number)
        if self.loader.collection == (slot, number):
            self.loader.cancel()

    def lazy_free(self) -> bool:
        """See `Engine.lazy_free`."""
        return self.table.free_garbage(LAZY_FREE_MAX) or self._written.free_garbage(LAZY_FREE_MAX)

    # ---- the memtables in C as layers ----

    def _cloned_layers(self, prefix: bytes) -> tuple[Layer | None, Layer | None]:
        written, immutable = super()._cloned_layers(prefix)
        return written or _cloned_layer_of(self._written, prefix), immutable or _cloned_layer_of(
            self._frozen, prefix
        )

    def _written_layers(self, prefix: bytes) -> tuple[Layer | None, Layer | None]:
        written, immutable = super()._written_layers(prefix)
        return written or _layer_of(self._written, prefix), immutable or _layer_of(self._frozen, prefix)

    # ---- memory ----

    def limit_caches(self, bytes_max: int) -> None:
        """See `DurableEngine.limit_caches`."""
        super().limit_caches(bytes_max)
        self.loader.bytes_max = min(bytes_max // 2, COLLECTIONS_BYTES_MAX)
        self.table.limit_keys(max(bytes_max, self.table.cache_bytes()[1]))  # `evict` shrinks it in steps

    def cached_bytes(self) -> tuple[int, int, int]:
        """See `DurableEngine.cached_bytes`."""
        _, keys, collections = self.table.cache_bytes()
        return keys, collections, self.cache.bytes + self._range_caches_bytes + self._absent_bytes

    def evict(self, kind: Cached, bytes_max: int) -> None:
        """See `DurableEngine.evict`."""
        if kind is Cached.KEYS:
            self.table.limit_keys(bytes_max)
            self.table.limit_keys(max(bytes_max, self.cache_bytes_max))
        elif kind is Cached.COLLECTIONS:
            self._owed_bytes_max = None if self.table.evict_members(bytes_max) else bytes_max
        elif self.cached_bytes()[kind] > bytes_max:
            super().evict(kind, bytes_max)
            self._forget_absent()

    # ---- checkpoints ----

    @property
    def dirty_bytes(self) -> int:
        """See `Engine.dirty_bytes`."""
        return self.memtable.bytes + self.table.cache_bytes()[0]

    def begin_checkpoint(self, checkpoint: bytes) -> None:
        """See `DurableEngine.begin_checkpoint`."""
        super().begin_checkpoint(checkpoint)
        bytes_max = self.loader.bytes_max
        if self._owed_bytes_max is not None:
            bytes_max, self._owed_bytes_max = min(bytes_max, self._owed_bytes_max), None
        self.table.evict_members(bytes_max)  # first the collections that were not written
        self._checkpointed = self._written, dict(self.state.slot_versions)
        self._frozen, self._frozen_bytes = self._written.clone(), self.table.cache_bytes()[0]
        self._written = Table()
        self.table.set_memtables(self._written, self._frozen)
        self.table.evict_members(bytes_max)
        self.loader.cancel()

    @property
    def _checkpoint_bytes(self) -> int:
        return super()._checkpoint_bytes + self._frozen_bytes

    def _checkpoint_layers(self) -> dict[bytes, Layer]:
        assert self._checkpointed is not None
        table, versions = self._checkpointed
        layers = super()._checkpoint_layers()
        for slot in table.used_slots():
            for number in table.collection_ids(slot):
                prefix = prefix_of(versions.get(slot, self.state.first_version), slot, number)
                assert prefix not in layers, "written to both memtables"
                layers[prefix] = NativeLayer(table, slot, number)
        return layers

    def _stored_kinds(self) -> bytes:
        kinds = self._kinds.nonzero()
        if not self.state.kinds and {WITHOUT_HEADS}.issuperset(kinds.values()):
            return b""
        stored = bytearray(SLOTS)
        for slot, kind in kinds.items():
            stored[slot] = kind
        return bytes(stored)

    def _writes(self, layers: dict[bytes, Layer], prefixes: list[bytes]) -> Iterator[Iterable[Write]]:
        """Merge the keys of the memtable in C, which come for many slots at once, with the rest."""
        others = deque(prefixes)
        for keys, values in self._written_keys():
            first = 0
            while others and others[0] < keys[-1]:
                prefix = others.popleft()
                end = bisect_left(keys, prefix, first)
                yield zip(keys[first:end], values[first:end], strict=True)
                yield layers[prefix].writes(prefix)
                first = end
            yield zip(keys[first:], values[first:], strict=True)
        yield from super()._writes(layers, list(others))

    def _written_keys(self) -> Iterator[tuple[list[bytes], list[bytes | None]]]:
        """Yield the checkpoint's keys and their records in parts, and then their heads."""
        assert self._checkpointed is not None
        table, versions = self._checkpointed
        first_version = self.state.first_version
        by_version: dict[int, list[int]] = {}
        for slot in table.used_slots():
            by_version.setdefault(versions.get(slot, first_version), []).append(slot)
        heads = []
        for version, slots in sorted(by_version.items()):
            at = rank = 0
            while at < len(slots):
                keys, records, head_keys, some, at, rank = self.table.stored_keys(
                    table, version, slots, at, rank
                )
                if keys:
                    yield keys, records
                if head_keys:
                    heads.append((head_keys, some))
        yield from heads

    def finish_checkpoint(self) -> None:
        """See `DurableEngine.finish_checkpoint`."""
        super().finish_checkpoint()
        assert self._checkpointed is not None
        assert self._frozen is not None
        self.table.discard(self._checkpointed[0])  # for `lazy_free`
        self.table.discard(self._frozen)
        self._checkpointed, self._frozen, self._frozen_bytes = None, None, 0
        self.table.set_memtables(self._written, None)
        self.table.forget_heads(0)
        self._forget_absent()

    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.load`."""
        super().load(slot, keys, records)
        heads = list(map(head_of, records)) if self._store.wants_heads else [None]
        self._kinds[slot] |= WITH_HEADS * any(heads) | WITHOUT_HEADS * (not all(heads))
        if any(heads):
            stored = self._stored_keys([slot] * len(keys), list(keys))
            self.bulk_load((HEADS + key, head) for key, head in zip(stored, heads, strict=True) if head)

    def bulk_load(self, batch: Iterable[Write]) -> None:
        """See `LayeredStore.bulk_load`."""
        super().bulk_load(batch)
        self.table.forget_heads(0)
        self._forget_absent()


def _delete_heads(store: DiskStore) -> bool:
    """Delete all heads; return False if some may be left, as on a full disk."""
    if next(store.range(HEADS, prefix_end(HEADS)), None) is not None:
        try:
            while not store.delete_ranges([(HEADS, prefix_end(HEADS))]):
                pass
        except OSError:
            return False
    return True


def _layer_of(memtable: Table | None, prefix: bytes) -> NativeLayer | None:
    """Return what a memtable in C has below a prefix, None if it has nothing."""
    if memtable is None or (place := parse_prefix(prefix)) is None or not memtable.rank(*place, None):
        return None
    return NativeLayer(memtable, *place)


def _cloned_layer_of(memtable: Table | None, prefix: bytes) -> NativeLayer | None:
    return (
        _layer_of(memtable.clone(), prefix) if memtable is not None and _layer_of(memtable, prefix) else None
    )
