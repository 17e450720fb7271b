"""One index of one replica, and the background task that keeps it up to date.

Applying an entry only marks data as stale:

- A key with one of the index's prefixes, when it is written, expires or is evicted.
- Whole slots, when they are flushed or migrated, or when there are too many stale keys to track.
- Everything, after a new definition, a restart, a snapshot or a reload.

The refresh task runs whenever anything is stale.  No query starts matching while the task runs, and the task
waits for running queries before it changes the index.  Scans follow the pacer unless the index is in use.
Documents are read as of time 0, so expired ones stay in the index until an entry removes them.
"""

from __future__ import annotations

import logging
from array import array
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, TypeVar

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.base.errors import CorruptionError
from redraft.commands.context import Context
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Cancelled, Event, wait
from redraft.replica.key_watch import KeyWatch
from redraft.replica.replica import Replica
from redraft.search.cluster.deadlines import Deadlines
from redraft.search.cluster.pause import TimeSlices
from redraft.search.index.documents import Document, read_document
from redraft.search.index.index import Index
from redraft.search.model.schema import Definition
from redraft.storage.engine.interface import POSITION_END, Skips
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import NEVER, next_expiry_of
from redraft.topology.slots import ranges_of

BATCH_KEYS: Final = 64
"""The number of keys that are listed or fetched from disk in one batch."""
KEYS_PER_UPDATE: Final = 16
"""The number of documents in one update of the index."""
SLOTS_PER_SCAN: Final = 16
"""The number of slots that are scanned together, so that their disk reads overlap."""
PACED_KEY_BYTES: Final = 256
"""The number of bytes charged to the pacer's budget for each scanned document."""
BACKLOG_KEYS_MAX: Final = 10_000
"""The number of stale keys above which a replica applies entries only as fast as it can index them."""
IN_USE_MS: Final = 1000.0
APPLY_DELAY_MS_MAX: Final = 250.0
BROKEN: Final = "ERR This node has dropped the index after an internal error; see its log"
NO_MEMORY: Final = "OOM A node has run out of memory and has dropped the index"
REPLACED: Final = "TRYAGAIN The index is being rebuilt"

_Result = TypeVar("_Result")
log = logging.getLogger("redraft.search")


class LiveIndex:
    """An index that tracks a replica's keys until it is closed or the replica's state is replaced.

    `resized` is called whenever the index's memory use has been recomputed.
    """

    def __init__(
        self,
        node: NodeApi,
        slices: TimeSlices,
        replica: Replica,
        definition: Definition,
        resized: Callable[[], None],
    ) -> None:
        self._node, self._slices, self._resized = node, slices, resized
        self.replica, self.definition = replica, definition
        self.index, self.deadlines = Index(definition), Deadlines()
        self.watch = KeyWatch(replica.applier, definition.prefixes, self._on_stale)
        self._applier, self._keyspace = replica.applier, self.watch.keyspace
        self._context = Context(self._keyspace)
        self._prefetch = node.gateways[replica.group.group_id].prefetch
        self._budget = node.pacer.budget(pins_log=False, is_capped=False)
        self._served: list[tuple[int, int]] = []
        self._is_refreshing = False
        self._owed_keys, self._owed_until_ms = 0, 0.0
        self.wanted: Event[None] = Event()
        """The event by which a query wakes the refresh task before the next tick."""
        self.available: Event[None] = Event()
        """The event that wakes waiting queries when the index has caught up or another query is done."""
        self.readers = self.memory_bytes = 0
        self.unscanned_keys = replica.key_count
        self.used_ms = self.closed_ms = -inf
        self.size_ratio = inf
        """The estimated index bytes per byte of replica data, set when the index is dropped for its size."""
        self.failure = ""
        """The error that queries get once the index is closed.  Empty while the index is open."""
        self.watch.on_slots(self._keyspace.served)

    def is_fresh(self) -> bool:
        """Return whether the index reflects every applied entry."""
        return not self._is_refreshing

    def covers(self, slots: list[tuple[int, int]]) -> bool:
        """Return whether the index covers exactly `slots`.  Only meaningful while the index is up to date."""
        return slots == self._served

    def is_current(self) -> bool:
        """Return whether the replica and state machine that this index tracks are still the node's."""
        replica = self.replica
        return replica.applier is self._applier and self._node.replicas.get(replica.group.group_id) is replica

    def is_in_use(self) -> bool:
        """Return whether a query has used the index recently, which makes another query likely."""
        return self._node.now_ms() < self.used_ms + IN_USE_MS

    @property
    def progress(self) -> float:
        """The fraction of the replica's keys that are up to date in the index, from 0 to 1."""
        return max(0.0, 1 - (self.unscanned_keys + len(self.watch.keys)) / max(1, self.replica.key_count))

    def read(self, function: Callable[..., _Result], *arguments: object) -> _Result:
        """Call a function that reads keys, retrying after cache misses on a disk engine.

        Entries may be applied between the attempts.
        """
        if self._prefetch is None:
            return function(*arguments)
        return self._prefetch.read_in_task(partial(function, *arguments))

    def context(self) -> Context:
        """Return a read-only command context whose clock is 0, so that no key or field appears expired."""
        self._context.begin(now_ms=0, write=False)
        self._keyspace.now_ms, self._keyspace.writing = 0, False
        return self._context

    def wait_for_slice(self, *, delays_apply: bool) -> None:
        """Wait for a later time slice.  With `delays_apply`, the replica applies no entries meanwhile."""
        self.replica.lagging_indexes += delays_apply
        try:
            self._slices.wait_in_line(goes_first=delays_apply)
        finally:
            self.replica.lagging_indexes -= delays_apply

    def close(self, failure: str = REPLACED) -> None:
        """Stop following the replica, and free the memory in the background."""
        if not self.failure:
            self.failure, self.closed_ms = failure, self._node.now_ms()
            self.watch.close()
            self._node.memory.indexes_bytes -= self.memory_bytes
            self._start_over()

    def _start_over(self) -> None:
        self._node.scheduler.spawn(self._free, self.index, self.deadlines)
        self.index, self.deadlines = Index(self.definition), Deadlines()

    def _free(self, index: Index, deadlines: Deadlines) -> None:
        with suppress(Exception):  # The index may have been dropped because it is broken.
            index.clear(self._slices.pause)
        while deadlines.shards:
            deadlines.shards.popitem()
            self._slices.pause()

    def _on_stale(self) -> None:
        # Refresh now, or too many stale keys pile up before the next tick.
        if len(self.watch.keys) > 4 * BATCH_KEYS and self.wanted.waiters:
            self._node.timers.start_soon(self.wanted.notify)
        if not self._is_refreshing:
            self._is_refreshing = True
            self._node.scheduler.spawn(
                self._refresh, only_while=lambda: not self.failure and self.is_current()
            )

    def _refresh(self) -> None:
        # Let the current entry finish, and coalesce repeated writes until the next tick.
        wait(self.wanted, 0)
        self._wait_for_readers()
        try:
            while self.watch.slots or self.watch.keys:
                if self.watch.slots:
                    self._refresh_slots()
                self._refresh_keys(0)
        except (CorruptionError, OSError):
            raise
        except MemoryError:
            self.close(NO_MEMORY)
        except Exception:
            log.exception("internal error while updating the index %r:", self.definition.name)
            self.close(BROKEN)
        self._is_refreshing = False
        self.available.notify()

    def _wait_for_readers(self) -> None:
        while self.readers:
            wait(self.wanted, 0)

    def _refresh_slots(self) -> None:
        """Reindex the stale slots, covering both the keys in the index and the keys in the replica."""
        self._slices.pause()
        keyspace, slots = self._keyspace, SlotSet(self.watch.slots)
        self.watch.slots.difference_update(slots)
        self._served = ranges_of(keyspace.served)
        # After a flush, rebuilding is faster than removing rows.
        if 2 * keyspace.key_count < len(self.index):
            self._start_over()
            self._count_memory()
            slots = SlotSet(keyspace.served)
        filled = array("H", sorted(filter(keyspace.serves, filter(keyspace.engine.slot_size, slots))))
        self.unscanned_keys = keyspace.count(filled)
        self._slices.pause()
        for key in self.index.keys_in(slots, self._slices.pause):
            self.watch.keys[key] = None
            self._refresh_keys(BATCH_KEYS)
        for at in range(0, len(filled), SLOTS_PER_SCAN):
            self._scan([(slot, 0) for slot in filled[at : at + SLOTS_PER_SCAN]])
        self.unscanned_keys = 0

    def _scan(self, starts: list[tuple[int, int]]) -> None:
        while starts:
            while not self.is_in_use() and self._budget.available <= 0:
                wait(self.wanted, 0)
            keys, starts = self.read(self._list_keys, starts)
            stale = self.watch.matching(keys)
            self.watch.keys |= stale
            self.unscanned_keys = max(1, self.unscanned_keys - len(keys))
            self._budget.spend(len(stale) * PACED_KEY_BYTES + sum(map(len, keys)))
            self._refresh_keys(BATCH_KEYS)
            self._slices.pause()

    def _list_keys(self, starts: list[tuple[int, int]]) -> tuple[list[bytes], list[tuple[int, int]]]:
        """Return a batch of keys from each (slot, position), and the positions at which to resume."""
        engine = self._keyspace.engine
        engine.load_slots(starts, BATCH_KEYS + 1)
        skips = Skips()
        pages = {slot: engine.scan(slot, position, BATCH_KEYS, skips) for slot, position in starts}
        rest = [(slot, position) for slot, (_, position) in pages.items() if position != POSITION_END]
        return [key for keys, _ in pages.values() for key in keys], rest

    def _refresh_keys(self, left: int) -> None:
        """Reindex stale keys until at most `left` remain.  A key that changes meanwhile is stale again."""
        stale = self.watch.keys
        while len(stale) > left:
            keys = [stale.popitem()[0] for _ in range(min(len(stale), BATCH_KEYS))]
            self.read(self._keyspace.engine.expect_keys, keys)
            for at in range(0, len(keys), KEYS_PER_UPDATE):
                self._index_keys(keys[at : at + KEYS_PER_UPDATE])
            self._count_memory()

    def _index_keys(self, keys: list[bytes]) -> None:
        documents: dict[bytes, Document | None] = {}
        while len(documents) < len(keys):
            self._pause()
            self.read(self._read_documents, keys, documents)
        self.index.update(documents, self._pause)
        self._owed_keys -= len(keys)

    def _read_documents(self, keys: list[bytes], documents: dict[bytes, Document | None]) -> None:
        """Read `keys` into `documents` until the time slice ends.

        Raise one NotCachedError for all cache misses, so that they are fetched from disk together.
        """
        missed = NotCachedError()
        for key in [key for key in keys if key not in documents]:
            try:
                documents[key], deadline_ms = self._read_document(key)
                self.deadlines.put(key, deadline_ms)
            except NotCachedError as more:
                missed.add(more)
            if self._slices.is_over():
                break
        missed.raise_if_any()

    def _read_document(self, key: bytes) -> tuple[Document | None, int]:
        slot = key_slot(key)
        record = self._keyspace.engine.get(slot, key) if self._keyspace.serves(slot) else None
        if record is None or (document := read_document(self.context(), self.definition, key)) is None:
            return None, NEVER
        return document, next_expiry_of(record)

    def _count_memory(self) -> None:
        before, self.memory_bytes = self.memory_bytes, self.index.memory_bytes + self.deadlines.memory_bytes
        self._node.memory.indexes_bytes += self.memory_bytes - before
        self._resized()
        if self.failure:
            raise Cancelled

    def _pause(self) -> None:
        """Yield if the time slice is used up, and throttle writes that outrun indexing.

        While the index is in use or far behind, two keys must be reindexed for each newly stale key before
        the replica applies more entries.  Each such delay is limited to `APPLY_DELAY_MS_MAX`.
        """
        if not self._slices.is_over():
            return
        backlog = len(self.watch.keys)
        is_urgent = self.is_in_use() or backlog > BACKLOG_KEYS_MAX
        delays_apply = is_urgent and self._owed_keys > 0 and self._node.now_ms() < self._owed_until_ms
        self.wait_for_slice(delays_apply=delays_apply)
        if not delays_apply:
            self._owed_keys = 2 * (len(self.watch.keys) - backlog)
            self._owed_until_ms = self._node.now_ms() + APPLY_DELAY_MS_MAX
