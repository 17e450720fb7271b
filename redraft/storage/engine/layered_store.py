"""The layers of a disk engine, and reads through them: memtable, immutable memtable, lazy copy, store.

As in a log-structured merge tree, writes go to the memtable, and the newest value of a name wins.  While a
checkpoint is written, the previous memtable is immutable and a new one accepts the writes.

A slot and an id name a sorted map in all layers: the members of a collection, or with `KEYS` and `DEADLINES`
the slot's keys and expiry times.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from operator import countOf, itemgetter
from typing import Any, Final, cast

from redraft.accel.table import Table
from redraft.base.apply_format import Local
from redraft.storage.engine import member_cache
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.lazy_copy import Layer, LazyCopy, newest_of
from redraft.storage.engine.member_cache import WantedMembers, WantedPages
from redraft.storage.engine.member_loader import MemberLoader
from redraft.storage.engine.memtable import MISSING, MemtableLayer
from redraft.storage.engine.store_format import HEAD_LENGTH_BYTES, HEADS, STATE_KEY, EngineState
from redraft.storage.engine.store_reader import StoreReader
from redraft.storage.stores.disk_store import DiskStore, Page, PageRequest, StoreView, Write, prefix_end

SCAN_NAMES_MAX: Final[Local] = 2000
"""The maximum number of names that one `slice` reads, which takes about 2 ms."""
GUESSED_ROW_BYTES: Final[Local] = 1024
"""The size of a row that a `slice` assumes for its first page."""
SKIPPED_ROWS_FREE: Final[Local] = 100
"""The deleted names that each range read may pass over without bringing the next checkpoint closer."""


class LayeredStore:
    """A store with the memtables and caches above it."""

    cache_class = memtable_class = Table
    """Tests substitute twins."""

    def __init__(self, store: DiskStore, cache_bytes_max: int) -> None:
        self.store = store
        self.reader = StoreReader(store)
        """The store's reader.

        While `refuses_waits` is set, any read may raise NotCachedError, and writes are not allowed.
        """
        self.state = EngineState.decode(store.get(STATE_KEY))
        self.table = self.cache_class()
        """Caches keys, whole collections and parts of others.  All writes go through it to the memtable."""
        self.loader = MemberLoader(self.table, cache_bytes_max)
        self._memtable = self.memtable_class()
        """The writes since the newest checkpoint began."""
        self._immutable: Table | None = None
        """The memtable that a checkpoint is writing, minus any slots deleted since it began."""
        self._copies: dict[tuple[int, int], LazyCopy] = {}
        self._immutable_copies: dict[tuple[int, int], LazyCopy] = {}
        """The lazy copies that the current checkpoint is writing, keyed by (slot, collection id)."""
        self._before_checkpoint: StoreView | None = None
        """A view from before the current checkpoint, for lazy copies on stores that show writes at once."""
        self._last_stored_collection = self.state.last_collection
        """The highest collection id in any checkpoint.

        Newer collections are in the memtable, or are lazy copies.
        """
        self.skipped_rows = 0
        """The number of deleted names that range reads have passed over since the last checkpoint."""

    # ---- writing ----

    def bulk_load(self, batch: Iterable[Write]) -> None:
        """Write to the store directly, while the engine is not in use yet."""
        self.store.bulk_load(batch)
        self._refresh()

    def _refresh(self) -> None:
        """Make the store's latest writes visible, and drop the prefetched data that they may outdate."""
        self.store.refresh()
        self.reader.forget()
        self.table.forget_heads(0)

    # ---- filling the member cache ----

    def limit_member_cache(self, bytes_max: int) -> None:
        sizes = member_cache.READ_AHEAD_MIN, member_cache.READ_AHEAD_MAX, member_cache.CACHED_RANGE_MAX
        self.table.limit_parts(bytes_max, *sizes)

    def fetch_members(self, wanted: WantedMembers, *, keeps: bool = True) -> list[bytes | None]:
        """Read members that the memtables don't have, with one batch of reads."""
        prefix = self.state.prefix
        values = self.reader.get_many([prefix(slot, number) + name for slot, number, name in wanted])
        for at, (slot, number, name) in self._in_copies(wanted):
            copied = (layer.get(name) for layer in self._layers(slot, number))
            values[at] = next(value for value in copied if value is not MISSING)
        if keeps:
            self.table.fill_members(wanted, values)
        return values

    def fetch_pages(self, wanted: WantedPages) -> None:
        """Read ranges of members into the member cache, with one batch of reads."""
        requests = []
        for (slot, number, low, high, reverse), rows_max in wanted.items():
            prefix = self.state.prefix(slot, number)
            end = prefix + high if high else prefix_end(prefix)
            requests.append(PageRequest(prefix + low, end, reverse, rows_max))
        pages = self.reader.pages(requests)
        for at, (slot, number, low, high, reverse) in self._in_copies(wanted):
            prefix, rows_max = self.state.prefix(slot, number), requests[at].rows_max
            rows = islice(self.iterate(slot, number, low, high or None, reverse), rows_max)
            page = [(prefix + name, value) for name, value in rows]
            pages[at] = page, len(page) < rows_max
        deleted = self.table.fill_pages(wanted, pages)
        self.skipped_rows += max(deleted - SKIPPED_ROWS_FREE * len(wanted), 0)

    def _in_copies(self, wanted: Iterable[Any]) -> list[tuple[int, Any]]:
        """Return the numbered reads that are of lazy copies, which the store does not have yet."""
        if not (self._copies or self._immutable_copies):
            return []
        return [(at, each) for at, each in enumerate(wanted) if self._copy_of(each[0], each[1])]

    # ---- reading ----

    def is_cached(self, slot: int, number: int) -> bool:
        """Return whether all members of a collection are cached, including when it is new or emptied."""
        if self.table.rank(slot, number, None):
            return True
        if self.table.was_written_in_part(slot, number):
            return False
        is_new = number > self._last_stored_collection and (slot, number) not in self._copies
        return is_new or self._memtable.rank(slot, number, None) > 0

    def _written_layers(self, slot: int, number: int) -> list[MemtableLayer]:
        memtables = (self._memtable, self._immutable)
        return [
            MemtableLayer(each, slot, number) for each in memtables if each and each.rank(slot, number, None)
        ]

    def _copy_of(self, slot: int, number: int) -> LazyCopy | None:
        return self._copies.get((slot, number)) or self._immutable_copies.get((slot, number))

    def _layers(self, slot: int, number: int) -> Sequence[Layer]:
        """Return the memtable and lazy-copy layers that override a map's stored data, newest first."""
        written, copy = self._written_layers(slot, number), self._copy_of(slot, number)
        return written if copy is None else [*written, *copy.layers(self._before_checkpoint or self.store)]

    def _merged(
        self,
        slot: int,
        number: int,
        bounds: Bounds,
        reverse: bool,
        prefix: bytes = b"",
        wanted: int = 0,
        first: Page | None = None,
    ) -> Iterator[Write]:
        """Yield a range of a map merged over all layers, with the value None for deleted names.

        `prefix` selects the part of the store to read.  A head yields only the start of its record.  `first`
        is the range's first page in the store, if the caller has read that.
        """
        prefix, (low, high) = prefix or self.state.prefix(slot, number), bounds
        end, cut = prefix_end(prefix) if high is None else prefix + high, len(prefix)
        stored = self.reader.range_pages(prefix + low, end, reverse, wanted, first)
        pages: Iterator[list[Write]]
        if prefix.startswith(HEADS):
            pages = ([(key[cut:], head[HEAD_LENGTH_BYTES:]) for key, head in rows] for rows in stored)
        else:
            pages = ([(key[cut:], value) for key, value in rows] for rows in stored)
        if layers := [layer.pages(low, high, reverse=reverse) for layer in self._layers(slot, number)]:
            pages = self._counted(newest_of([*layers, pages], reverse=reverse))
        return chain.from_iterable(pages)

    def _counted(self, pages: Iterator[list[Write]]) -> Iterator[list[Write]]:
        """Count the deleted names of the pages that a read has gone beyond."""
        free = SKIPPED_ROWS_FREE
        for page in pages:
            deleted = countOf(map(itemgetter(1), page), None)
            yield page
            self.skipped_rows += max(deleted - free, 0)
            free = max(free - deleted, 0)

    def horizon(self, slot: int, number: int, low: bytes, deleted_max: int) -> bytes | None:
        """Implement `MemberMap.horizon`, assuming that every name in a memtable may be a deleted one."""
        layers = [each for each in self._layers(slot, number) if isinstance(each, MemtableLayer)]
        return min(filter(None, [each.name_after(low, deleted_max) for each in layers]), default=None)

    def iterate(
        self,
        slot: int,
        number: int,
        low: bytes = b"",
        high: bytes | None = None,
        reverse: bool = False,
        wanted: int = 0,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the names in [low, high) with their values.  The map must not change meanwhile."""
        found = self._merged(slot, number, (low, high), reverse, wanted=wanted)
        if self._layers(slot, number):  # The store alone has no deleted names.
            found = (row for row in found if row[1] is not None)
        return cast("Iterator[tuple[bytes, bytes]]", found)

    def slice(
        self, slot: int, number: int, bounds: Bounds, names_max: int, bytes_max: int, *, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes], Bounds | None]:
        """Implement `MemberMap.slice` for any map.

        Deleted names count toward the limit, to bound the work.
        """
        names: list[bytes] = []
        values: list[bytes] = []
        names_max = min(names_max, SCAN_NAMES_MAX)
        wanted = min(names_max + 1, bytes_max // GUESSED_ROW_BYTES)
        for count, (name, value) in enumerate(self._merged(slot, number, bounds, reverse, wanted=wanted)):
            if bytes_max <= 0 or count == names_max:
                return names, values, (bounds[0], name + b"\0") if reverse else (name, bounds[1])
            if value is not None:
                names.append(name)
                values.append(value)
                bytes_max -= len(name) + len(value)
        return names, values, None
