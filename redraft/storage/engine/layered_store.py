"""Reads through the layers of an engine on disk: memtable, immutable memtable, cache, store.

Like a log-structured merge tree: writes go to the memtable, and the newest value of a name counts.  While a
checkpoint is written, the memtable of before is immutable and a new one takes the writes.  The cache contains
what the store says about names that were written or read lately.

Invariants: nobody changes the immutable memtable, since a worker writes it to the store; what the cache has
of a name equals what the store has of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from redraft.storage.engine.disk_store import DiskStore, StoreView, Write, prefix_end
from redraft.storage.engine.interface import Bounds, Cached
from redraft.storage.engine.lazy_copy import LazyCopy, StoredLayer, newest_of
from redraft.storage.engine.memtable import ENTRY_OVERHEAD_BYTES, Layer, Memtable
from redraft.storage.engine.range_cache import RangeCache, ReadRange
from redraft.storage.engine.store_reader import StoreReader

SORT_NAMES_MAX: Final = 1000
"""Names sorted by one `scan_prefix`."""
SCAN_NAMES_MAX: Final = 2000
"""Names read by one `scan_prefix`: about 2 ms."""
RANGE_CACHE_SHARE: Final = 2
"""The range caches may take half of `memtable_bytes_max`, and one read-ahead a thousandth of that."""
DICT_CACHE_BYTES_MAX: Final = 32 << 20
"""The caches in Python are dropped as a whole, which takes some 10 ms at this size."""
COPY_LAYERS_MAX: Final = 8
"""A lazy copy of a lazy copy has its layers and some more."""

Values = dict[bytes, bytes | None]


class LayeredStore:
    """A store on disk with the memtables above it."""

    __slots__ = (
        "_before_checkpoint",
        "_copies",
        "_immutable",
        "_immutable_copies",
        "_range_caches_bytes",
        "_store",
        "cache",
        "cache_bytes_max",
        "last_stored_collection",
        "memtable",
        "memtable_bytes_max",
        "range_caches",
        "read_ahead_bytes_max",
        "reader",
        "stall_bytes",
        "super_version",
    )  # fmt: skip

    def __init__(self, store: DiskStore, memtable_bytes_max: int) -> None:
        self._store = store
        self.reader = StoreReader(store)
        """For the reads of commands."""
        self.memtable_bytes_max = memtable_bytes_max
        """Also the limit of each cache in Python."""
        self.stall_bytes = 2 * memtable_bytes_max
        self.cache_bytes_max = memtable_bytes_max
        self.memtable = Memtable()
        """The writes since the newest checkpoint began."""
        self._immutable: Memtable | None = None
        """The writes that the checkpoint under way brings to the store."""
        self._copies: dict[bytes, LazyCopy] = {}
        """By prefix: those that were made since the newest checkpoint began."""
        self._immutable_copies: dict[bytes, LazyCopy] = {}
        """Those that the checkpoint under way writes."""
        self._before_checkpoint: StoreView | None = None
        """For them, if the store would show that checkpoint before its end."""
        self.cache = Memtable()
        self.super_version = 0
        """Changes when a memtable or the cache is replaced, like RocksDB's super version number."""
        self.last_stored_collection = 0
        """Collections with a higher id exist only in the memtable, or as a lazy copy."""
        self.range_caches: dict[bytes, RangeCache] = {}
        """By the prefix of a collection."""
        self._range_caches_bytes = 0
        self.read_ahead_bytes_max = memtable_bytes_max // RANGE_CACHE_SHARE // 1000

    def cache_grew(self, size: int) -> None:
        """Count an entry that was added to the cache; replace the cache when it has become too large."""
        self.cache.bytes += size + ENTRY_OVERHEAD_BYTES
        if self.cache.bytes > self.memtable_bytes_max:
            self.cache = Memtable()
            self.install_super_version()

    def limit_caches(self, bytes_max: int) -> None:
        """See `DurableEngine.limit_caches`."""
        self.cache_bytes_max = bytes_max
        self.memtable_bytes_max = min(bytes_max // 2, DICT_CACHE_BYTES_MAX)
        self.read_ahead_bytes_max = self.memtable_bytes_max // RANGE_CACHE_SHARE // 1000

    def cached_bytes(self) -> tuple[int, int, int]:
        """See `DurableEngine.cached_bytes`: here keys are cached like members."""
        return 0, 0, self.cache.bytes + self._range_caches_bytes

    def evict(self, kind: Cached, bytes_max: int) -> None:
        """See `DurableEngine.evict`."""
        if kind is Cached.MEMBERS and self.cached_bytes()[kind] > bytes_max:
            self.cache, self._range_caches_bytes = Memtable(), 0
            self.range_caches.clear()
            self.install_super_version()

    def install_super_version(self) -> None:
        """A memtable or the cache was replaced: who has looked up its tables does so again."""
        self.super_version += 1

    def layers(self, prefix: bytes) -> tuple[Values, Layer | None, Values]:
        """Return what memtable, immutable memtable and cache have below a prefix."""
        written, cached = self.memtable.tables.get(prefix), self.cache.tables.get(prefix)
        return (
            written.values if written is not None else {},
            self._with_copy(prefix, self._written_layers(prefix)[1]),
            cached.values if cached is not None else {},
        )

    # ---- lazy copies ----

    def _copy_lazily(self, source: bytes, target: bytes) -> bool:
        """Copy all below a prefix to a new one; False if that would make reads slow."""
        own = StoredLayer(source, self._stable_store)
        original = self._copies.get(source) or self._immutable_copies.get(source) or LazyCopy((), own)
        if len(original.layers) >= COPY_LAYERS_MAX:
            return False
        copy = self._copies[target] = original.below(*self._cloned_layers(source))
        if source in self._immutable_copies:
            copy.source = own
        self.install_super_version()
        return True

    def _stable_store(self) -> StoreView:
        return self._before_checkpoint or self._store

    def _cloned_layers(self, prefix: bytes) -> tuple[Layer | None, Layer | None]:
        """Return `_written_layers` in a form that no write changes."""
        written = self.memtable.tables.get(prefix)
        immutable = self._immutable.tables.get(prefix) if self._immutable is not None else None
        return written.clone() if written is not None else None, immutable

    def _with_copy(self, prefix: bytes, immutable: Layer | None) -> Layer | None:
        """Return all that is between the memtable and the store."""
        copy = self._copies.get(prefix) or self._immutable_copies.get(prefix)
        return copy.below(immutable) if copy is not None else immutable

    def _freeze_copies(self) -> None:
        """A checkpoint begins."""
        self._immutable_copies, self._copies = self._copies, {}
        if self._immutable_copies and not self._store.needs_refresh:
            self._before_checkpoint = self._store.view()

    def _release_copies(self) -> None:
        """The checkpoint has ended."""
        self._immutable_copies = {}
        if self._before_checkpoint is not None:
            self._before_checkpoint.close()
            self._before_checkpoint = None
        for copy in self._copies.values():
            copy.stored, copy.source = copy.source or copy.stored, None

    # ---- ranges ----

    def iterate(
        self, prefix: bytes, low: bytes, high: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the names below a prefix and their values, in order; nothing may be written meanwhile."""
        found = self._iterate(prefix, low, high, reverse=reverse)
        return ((name, value) for name, value in found if value is not None)

    def scan_prefix(
        self, prefix: bytes, low: bytes, names_max: int, bytes_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Do what `MemberMap.scan` does, below a prefix.

        New names are sorted, and deleted ones skipped, in steps: a bounded number by each call.
        """
        if not self._sort_some(prefix):
            return [], low
        found: list[tuple[bytes, bytes]] = []
        for count, (name, value) in enumerate(self._iterate(prefix, low, None)):
            if len(found) == names_max or bytes_max <= 0 or count == SCAN_NAMES_MAX:
                return found, name
            if value is not None:
                found.append((name, value))
                bytes_max -= len(name) + len(value)
        return found, None

    def slice_prefix(
        self,
        prefix: bytes,
        bounds: Bounds,
        names_max: int,
        bytes_max: int,
        *,
        reverse: bool,
        with_values: bool,
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        """Do what `MemberMap.slice` does, below a prefix; like `scan_prefix` in steps of bounded work."""
        names: list[bytes] = []
        values: list[bytes] = []
        if not self._sort_some(prefix):
            return names, values, bounds
        low, high = bounds
        for count, (name, value) in enumerate(self._iterate(prefix, low, high, reverse=reverse)):
            if bytes_max <= 0 or count == min(names_max, SCAN_NAMES_MAX):
                return names, values, (low, name + b"\0") if reverse else (name, high)
            if value is not None:
                names.append(name)
                if with_values:
                    values.append(value)
                bytes_max -= len(name) + len(value)
        return names, values, None

    def _sort_some(self, prefix: bytes) -> bool:
        """Sort some of the new names below a prefix; return whether all are sorted."""
        for memtable in (self.memtable, self._immutable):
            table = memtable.tables.get(prefix) if memtable is not None else None
            if table is not None and not table.sort_some(SORT_NAMES_MAX):
                return False
        return True

    def _iterate(
        self, prefix: bytes, low: bytes, high: bytes | None, *, reverse: bool = False, below: bytes = b""
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Do what `iterate` does, and also yield names that the memtables have deleted, with None.

        `below` is another prefix under which the store has the same names; then the values are from there.
        """
        below = below or prefix
        end = below + high if high is not None else prefix_end(below)
        cut = len(below)
        stored = ((key[cut:], value) for key, value in self.reader.range(below + low, end, reverse=reverse))
        newer, older = self._written_layers(prefix)
        tables = [table for table in (newer, self._with_copy(prefix, older)) if table is not None]
        if not tables:
            yield from stored
            return
        written = [table.iterate(low, high, reverse=reverse) for table in tables]
        yield from newest_of([*written, stored], reverse=reverse)

    def _written_layers(self, prefix: bytes) -> tuple[Layer | None, Layer | None]:
        """Return what the memtable and the immutable one have below a prefix."""
        immutable = self._immutable.tables.get(prefix) if self._immutable is not None else None
        return self.memtable.tables.get(prefix), immutable

    def range_cache(self, prefix: bytes, read: ReadRange) -> RangeCache:
        """Return the range cache of a collection."""
        found = self.range_caches.get(prefix)
        if found is None:
            found = self.range_caches[prefix] = RangeCache(read)
        return found

    def range_caches_grew(self, size: int) -> None:
        """Count bytes that were added to a range cache; drop all range caches when they are too large."""
        self._range_caches_bytes += size
        if self._range_caches_bytes > self.memtable_bytes_max // RANGE_CACHE_SHARE:
            self.range_caches.clear()
            self._range_caches_bytes = 0

    def bulk_load(self, batch: Iterable[Write]) -> None:
        """Write to the store directly, while the engine is not in use yet."""
        self._store.bulk_load(batch)
        self.reader.forget()
        self._store.refresh()
