"""One index of one replica, and the background task that keeps it up to date.

An index starts from a scan of the keys, from a saved file, or from the rows of a split's parent.  After that,
applying an entry only marks data as stale (`redraft.search.cluster.backlog`).

The refresh task alone changes the index, but not while it is being saved.  No query starts matching until
the task has read all due keys.  Building follows the pacer unless the index is in use.  Documents are read as
of time 0, so expired ones stay in the index until an entry removes them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from msgspec import Struct, field
from pyroaring import BitMap

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.base.errors import CorruptionError
from redraft.node.node_api import NodeApi
from redraft.node.runtime.health import IndexState
from redraft.node.runtime.scheduler import Cancelled, Event, wait, wait_until
from redraft.replica.key_watch import KeyWatch
from redraft.search.cluster.backlog import BATCH_KEYS, Backlog
from redraft.search.cluster.deadlines import Deadlines
from redraft.search.cluster.pause import TimeSlices
from redraft.search.cluster.replica_keys import IN_USE_MS, ReplicaKeys
from redraft.search.index.documents import Document, read_document
from redraft.search.index.index import Index
from redraft.search.model.schema import Definition, Field
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import NEVER, collection_id, next_expiry_of

KEYS_PER_UPDATE: Final = 16
"""The number of documents in one update of the index."""
PACED_KEY_BYTES: Final = 256
"""The number of bytes charged to the pacer's budget for each scanned document."""
BACKLOG_KEYS_MAX: Final = 10_000
"""The number of stale keys above which a replica applies entries only as fast as it can index them."""
FEW_KEYS: Final = 256
"""The number of unread keys that a query may as well wait for."""
NEARLY_FULL: Final = 0.9
"""The part of the indexes' memory limit from which imports aren't indexed ahead."""
BUILD_ROOM: Final = 1.5
"""The multiple of the memory limit that a build may reach, so that a full index can be built again."""
DEFERRED_BATCH_MS: Final = 10.0
POLL_MS_PER_BUILD: Final = 4.0
SHED_DELAY_MS: Final = 1000.0
"""How long the halves of a split keep each other's rows, so that the split itself ends sooner."""
IMPORTED_KEYS_MAX: Final = 32
"""The number of unread imported keys above which a migration does not switch."""
APPLY_DELAY_MS_MAX: Final = 250.0
BROKEN: Final = "ERR This node has dropped the index after an internal error; see its log"
NO_MEMORY: Final = "OOM A node has run out of memory and has dropped the index"
REPLACED: Final = "TRYAGAIN The index is being rebuilt"

log = logging.getLogger("redraft.search")


class _Bequest(Struct):
    """The rows that a split's child awaits from its parent's index."""

    slots: SlotSet
    parts: Event[tuple[Index, Deadlines, BitMap, tuple[Field, ...]] | None] = field(default_factory=Event)
    """None means that the parent's index was closed first."""


class LiveIndex:
    """An index that tracks a replica's keys until it is closed or the replica's state is replaced.

    `resized` is called whenever the index's memory use has been recomputed.  `load` tries to fill the index
    from its file (`redraft.search.cluster.saved_index`).
    """

    def __init__(
        self,
        node: NodeApi,
        slices: TimeSlices,
        keys: ReplicaKeys,
        definition: Definition,
        resized: Callable[[], None],
        load: Callable[[LiveIndex, Callable[[], None]], int | None],
        parent: LiveIndex | None = None,
    ) -> None:
        """With a `parent`, the replica must just have been split off from the parent's."""
        self._node, self._slices, self._resized, self._keys = node, slices, resized, keys
        self.replica, self.read, self.context = keys.replica, keys.read, keys.context
        self.definition, self._load = definition, load
        self.ids: set[int] = set(parent.ids) if parent else {definition.id}
        """The ids of all definitions that the index has had."""
        self.added_fields: tuple[Field, ...] = ()
        """The fields that some rows still lack."""
        self.index, self.deadlines = Index(definition), Deadlines()
        self.watch = KeyWatch(self.replica.applier, definition.prefixes, self._on_stale)
        self._keyspace = self.watch.keyspace
        self._batch: list[bytes] = []
        """The keys that have left the backlog but are not indexed yet."""
        self._unreadable: dict[bytes, None] = {}
        """The imported keys that could not be read, presumably because only a part had arrived."""
        self._bequests: list[_Bequest] = []
        self._served: list[tuple[int, int]] = []
        self._is_refreshing = self._has_task = self._is_building = True
        self.is_loading = parent is None
        self.is_saving = False
        self.unsaved_keys, self._deferred_count = 0, 1
        self.epoch = 0
        """Counts the changes that running queries can't survive, because they take pinned rows away."""
        self._owed_keys, self._owed_until_ms = 0, 0.0
        self.wanted: Event[None] = Event()
        """The event by which a query wakes the refresh task before the next tick."""
        self.available: Event[None] = Event()
        """The event that wakes waiting queries when the index has caught up or another query is done."""
        self.queries: set[object] = set()
        """The queries that are matching, except those that have moved to `slow_queries`."""
        self.slow_queries: set[object] = set()
        self.memory_bytes = 0
        self.limited_bytes = 0
        """The part of `memory_bytes` that counts toward the indexes' limit."""
        self._backlog = Backlog(self.watch, definition.prefixes, self.wanted.notify)
        self.used_ms = self.closed_ms = self._sheds_from_ms = -inf
        self.size_ratio = inf
        """The estimated index bytes per byte of replica data, set when the index is dropped for its size."""
        self.failure = ""
        """The error that queries get once the index is closed.  Empty while the index is open."""
        self._spawn(partial(self._inherit, parent._bequeath(self)) if parent else self._load_or_scan)

    def is_fresh(self) -> bool:
        """Return whether the visible rows reflect every applied entry."""
        return not self._is_refreshing

    def covers(self, slots: list[tuple[int, int]]) -> bool:
        """Return whether the index covers exactly `slots`.  Only meaningful while the index is up to date."""
        return slots == self._served

    def is_current(self) -> bool:
        """Return whether the replica and state machine that this index tracks are still the node's."""
        return self._keys.is_current()

    def is_in_use(self) -> bool:
        """Return whether a query has used the index recently, which makes another query likely."""
        return self._node.now_ms() < self.used_ms + IN_USE_MS

    @property
    def unscanned_keys(self) -> int:
        """The estimated number of documents that a build, or that of added fields, has yet to read."""
        backlog = self._backlog
        if backlog.scans or self.is_loading:
            return max(1, self.replica.key_count - len(self.index))
        return max(self._is_building, len(backlog.listed) + len(backlog.incomplete))

    @property
    def is_complete(self) -> bool:
        """Whether the index has been built, and has not been given many unread keys by a migration since."""
        return not (self._is_building or self.failure)

    @property
    def progress(self) -> float:
        """The estimated fraction of the documents that are up to date in the index, from 0 to 1."""
        done = max(0, len(self.index) - len(self._backlog.incomplete))
        return done / max(1, done + self.unscanned_keys + len(self.watch.keys))

    @property
    def state(self) -> IndexState:
        if self.failure:
            return IndexState.UNUSABLE
        state = IndexState.READY
        if self._is_building or (self.added_fields and self._has_room(BUILD_ROOM)):
            state |= IndexState.BUILDING
        if len(self.watch.imported) > IMPORTED_KEYS_MAX and self._has_room(NEARLY_FULL):
            state |= IndexState.IMPORTING
        if self.is_saving or (len(self.watch.keys) > FEW_KEYS and not self.is_in_use()):
            state |= IndexState.UNUSABLE
        return state

    def _has_room(self, part: float) -> bool:
        return self._node.memory.indexes_bytes < part * self._node.memory.indexes_bytes_max

    def extend(self, definition: Definition) -> None:
        """Adopt a definition that appends fields to the present one."""
        self.definition = definition
        self.ids.add(definition.id)
        self._on_stale()

    def begin_fit_check(self) -> tuple[BitMap, BitMap]:
        """Return the rows that may not fit an added field, and the set to which to add those that do."""
        return self._backlog.incomplete - self._backlog.fitting, self._backlog.fitting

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
            self._backlog.close()
            self._node.memory.indexes_bytes -= self.memory_bytes
            self._start_over()
            while self._bequests:
                self._bequests.pop().parts.set(None)

    def _start_over(self) -> None:
        self.epoch += 1
        self._node.scheduler.spawn(self._free, self.index, self.deadlines)
        self.index, self.deadlines = Index(self.definition), Deadlines()
        self._backlog.suspect, self._backlog.incomplete, self._backlog.saved_at = BitMap(), BitMap(), None
        self._served = []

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
        self._is_refreshing = True
        if not self._has_task:
            self._has_task = True
            self._spawn(lambda: None)

    def _spawn(self, start: Callable[[], None]) -> None:
        self._node.scheduler.spawn(self._refresh, start, only_while=self.is_open)

    def is_open(self) -> bool:
        return not self.failure and self.is_current()

    def _refresh(self, start: Callable[[], None]) -> None:
        # Let the current entry finish, and coalesce repeated writes until the next tick.
        wait(self.wanted, 0)
        try:
            start()
            self._wait_for_save()
            self._catch_up()
            while self._has_deferred():
                self._let_queries_run()
                if self._may_shed():
                    self._shed()
                self.index.reclaim(KEYS_PER_UPDATE, self._pause)
                self._catch_up()
                # Nothing may wait here, because a split's rows must be handed over before a batch is chosen.
                if self._has_deferred_keys() and self._may_build():
                    self._refresh_deferred()
                    self._catch_up()
        except (CorruptionError, OSError):
            raise
        except MemoryError:
            self.close(NO_MEMORY)
        except Exception:
            log.exception("internal error while updating the index %r:", self.definition.name)
            self.close(BROKEN)
        self._is_refreshing = self._has_task = False
        self.available.notify()

    def _wait_for_save(self) -> None:
        while self.is_saving:
            wait(self.wanted, 0)

    def _has_deferred(self) -> bool:
        if self.index.retired and (self._may_shed(DEFERRED_BATCH_MS) or self.index.reclaimable(1)):
            return True
        return self._has_deferred_keys()

    def _has_deferred_keys(self) -> bool:
        if not (self._backlog.suspect or self.watch.imported or self.added_fields):
            return False
        return self._backlog.has_deferred(
            may_import=self._has_room(NEARLY_FULL), may_extend=self._has_room(BUILD_ROOM)
        )

    def _may_shed(self, within_ms: float = 0) -> bool:
        return bool(self.index.given_away) and self._node.now_ms() + within_ms >= self._sheds_from_ms

    def _shed(self) -> None:
        self.index.shed(self._slices.is_over)
        self._sheds_from_ms = self._node.now_ms() + (DEFERRED_BATCH_MS if self.is_in_use() else 0)
        self._count_memory()

    def _refresh_deferred(self) -> None:
        """Reindex one batch of deferred keys, and size the next so that queries wait only briefly for it."""
        until_ms, count = self._node.now_ms() + DEFERRED_BATCH_MS, self._deferred_count
        may_import = self._has_room(NEARLY_FULL)
        self._refresh_keys(self._backlog.take_deferred(self.index, count, may_import=may_import))
        is_too_slow = self._node.now_ms() > until_ms and self.is_in_use()
        self._deferred_count = max(1, count // 2) if is_too_slow else min(BATCH_KEYS, count + 1)

    def resume(self) -> None:
        """Continue with deferred keys for which there was no memory, and free retired rows."""
        if not self._has_task and not self.failure and self._has_deferred():
            self._on_stale()

    def _may_build(self) -> bool:
        return self.is_in_use() or self._keys.budget.available > 0

    def _may_go_on(self) -> bool:
        if self._may_shed(DEFERRED_BATCH_MS) and not self._has_deferred_keys():
            return self._may_shed()
        return self._may_build()

    def _let_queries_run(self) -> None:
        self._is_refreshing = False
        self.available.notify()
        self._slices.pause()
        wait_until(lambda: self._is_refreshing or self._may_go_on(), changed=self.wanted)
        self._is_refreshing = True
        self._wait_for_save()

    # ---- the first rows ----

    def _load_or_scan(self) -> None:
        if (saved_at := self._load(self, self._pause_loading)) is None:
            self._start_over()
            self._keys.scan(self._backlog)
        else:
            # The keyspace knows what has changed since, and the watch has also seen older entries replayed.
            changed = [slot for slot, index in self._keyspace.modified_slots().items() if index > saved_at]
            self.watch.keys, self.watch.slots = {}, SlotSet((*changed, *self._keyspace.importing))
            self._backlog.saved_at, self._backlog.suspect = (
                saved_at,
                self.index.rows_in(self._keyspace.foreign),
            )
        self.is_loading = False

    def _pause_loading(self) -> None:
        self._count_memory()
        self._slices.pause()

    def _bequeath(self, child: LiveIndex) -> _Bequest:
        bequest = _Bequest(child._keys.inherited_slots)
        self._pass_on_backlog(child, bequest.slots)
        self._bequests.append(bequest)
        self._sheds_from_ms = child._sheds_from_ms = self._node.now_ms() + SHED_DELAY_MS
        self._on_stale()
        return bequest

    def _pass_on_backlog(self, child: LiveIndex, slots: SlotSet) -> None:
        """Tell a split's child which of the rows that it will get are not up to date."""
        backlog = self._backlog
        is_scanning = self._is_building or self.watch.slots or backlog.scans
        if is_scanning or (backlog.suspect and backlog.suspect & self.index.rows_in(slots)):
            child.watch.slots.update(slots)
        else:
            unread = self._batch, backlog.listed, self.watch.keys, self.watch.imported, self._unreadable
            child._backlog.listed += [key for keys in unread for key in keys if key_slot(key) in slots]

    def _hand_over(self, bequest: _Bequest) -> None:
        self.epoch += 1
        rows = self.index.rows_in(bequest.slots)
        index = self.index.split_off(rows, self._slices.pause)
        deadlines = self.deadlines.split_off(bequest.slots, self._slices.pause)
        incomplete = self._backlog.incomplete & rows
        self._backlog.incomplete -= rows
        self._backlog.suspect -= rows
        self.unsaved_keys += len(rows)
        self._count_memory()
        self._bequests.pop(0).parts.set((index, deadlines, incomplete, self.added_fields))

    def _inherit(self, bequest: _Bequest) -> None:
        if (parts := bequest.parts.result()) is None:
            self._keys.scan(self._backlog)
            return
        self.index, self.deadlines, self._backlog.incomplete, self.added_fields = parts
        self.unsaved_keys, self._is_building = len(self.index), bool(self.watch.slots)
        self._count_memory()

    # ---- changes ----

    def _catch_up(self) -> None:
        """Bring the visible rows up to date.  Any step may wait, so all conditions are checked after each."""
        backlog = self._backlog
        while True:
            if self._bequests:
                self._hand_over(self._bequests[0])
            elif self.index.definition is not self.definition:
                self._add_fields()
            elif self._served is not self._keys.served:
                self._follow_served()
            elif self.watch.slots:
                self._follow_slots()
            elif self._is_building and not (self.watch.keys or self._may_build()):
                self._wait_for_work()
            elif (keys := backlog.take_due(self.index)) is not None:
                self._refresh_keys(keys)
            elif backlog.scans:
                self._wait_for_work()
            else:
                break
        self._is_building, backlog.saved_at = False, None
        if not backlog.incomplete:
            self.added_fields = ()

    def _wait_for_work(self) -> None:
        """Wait for the scan or the pacer.  The more builds wait, the more rarely each of them looks."""
        keys = self._keys
        keys.awaited_ms = max(keys.awaited_ms, self.used_ms)
        keys.waiting_builds += 1
        try:
            wait(self.wanted, POLL_MS_PER_BUILD * (keys.waiting_builds - 1))
        finally:
            keys.waiting_builds -= 1

    def _add_fields(self) -> None:
        self.added_fields += self.definition.fields[len(self.index.definition.fields) :]
        self.index.extend(self.definition)
        self._backlog.fitting = BitMap()
        if len(rows := self.index.used_rows) > FEW_KEYS:
            self._backlog.incomplete = rows
        else:
            self._backlog.listed += [self.index.keys[row] for row in rows]

    def _follow_served(self) -> None:
        self._served = self._keys.served
        self.index.hide(self._keyspace.foreign)
        self.deadlines.hide(self._keyspace.foreign)
        self.watch.imported |= self._unreadable
        self._unreadable, listed = {}, len(self._backlog.listed)
        self._backlog.make_imported_due()
        self._is_building |= len(self._backlog.listed) - listed > BACKLOG_KEYS_MAX
        self._slices.pause()

    def _follow_slots(self) -> None:
        """Reread the stale slots, covering both the keys in the index and the keys in the replica."""
        slots, self.watch.slots = self.watch.slots, SlotSet()
        # After a flush, rebuilding is faster than removing rows.
        if 2 * self._keyspace.key_count < len(self.index) or not self._keyspace.data_bytes:
            self._start_over()
            self._keys.scan(self._backlog)
            self._count_memory()
        else:
            self._backlog.suspect |= self.index.rows_in(slots)
            self._keys.scan(self._backlog, slots)
        self._slices.pause()

    def _refresh_keys(self, keys: list[bytes]) -> None:
        """Reindex a batch of keys.  A key that changes meanwhile is stale again."""
        self._batch = keys
        if self._is_building or self._has_deferred():
            self._keys.budget.spend(len(keys) * PACED_KEY_BYTES)
        self._pause()
        self.read(self._keyspace.engine.expect_keys, keys)
        for at in range(0, len(keys), KEYS_PER_UPDATE):
            self._index_keys(keys[at : at + KEYS_PER_UPDATE])
        self._batch = []
        self.unsaved_keys += len(keys)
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
        if (record := self._keyspace.engine.get(slot, key)) is None:
            return None, NEVER
        is_arriving = slot in self._keyspace.importing
        if is_arriving and (number := collection_id(record)):
            self.watch.collections[slot, number] = key
        try:
            document = read_document(self.context(), self.index.definition, key)
        except Exception as error:
            if not is_arriving or isinstance(error, NotCachedError | OSError | MemoryError):
                raise
            document = self._unreadable[key] = None
        return document, NEVER if document is None else next_expiry_of(record)

    def _count_memory(self) -> None:
        before = self.memory_bytes
        kept_bytes = self.index.memory_bytes + self.deadlines.memory_bytes
        self.memory_bytes = kept_bytes + self._backlog.memory_bytes
        self.limited_bytes = max(0, kept_bytes - self.index.exempt_bytes)
        self._node.memory.indexes_bytes += self.memory_bytes - before
        self._resized()
        if self.failure:
            raise Cancelled

    def _pause(self) -> None:
        """Yield if the time slice is used up, and throttle writes that outrun indexing.

        While the index is in use, far behind or nearly full, two keys must be reindexed for each newly stale
        key before the replica applies more entries.  Each such delay is limited to `APPLY_DELAY_MS_MAX`.
        """
        if not self._slices.is_over():
            return
        backlog = len(self.watch.keys)
        is_urgent = self.is_in_use() or backlog > BACKLOG_KEYS_MAX or self._may_fill_up(backlog)
        delays_apply = is_urgent and self._owed_keys > 0 and self._node.now_ms() < self._owed_until_ms
        self.wait_for_slice(delays_apply=delays_apply)
        if not delays_apply:
            self._owed_keys = 2 * (len(self.watch.keys) - backlog)
            self._owed_until_ms = self._node.now_ms() + APPLY_DELAY_MS_MAX

    def _may_fill_up(self, keys: int) -> bool:
        """Return whether so many more documents of the mean size would exceed the indexes' memory limit."""
        memory, mean_bytes = self._node.memory, self.memory_bytes // max(FEW_KEYS, len(self.index.keys))
        return memory.indexes_bytes + keys * mean_bytes > memory.indexes_bytes_max
