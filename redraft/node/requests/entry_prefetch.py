"""Keeps a replica on disk from applying an entry until what it reads is in memory.

On a cold store the fetches begin as soon as entries are in the log: they run beside its sync and the
followers', and beside those of the entries before.  Each entry is looked at again just before it is applied,
as the state may have changed.  Only the time of apply depends on this, never its result.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from redraft.accel.words import slots_of_keys
from redraft.base.limits import MIB
from redraft.node.requests.prefetcher import Prefetch, Prefetcher
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.crash_guard import UNGUARDED
from redraft.replica.request_batch import decode_batches, decode_evicted, decode_header, expired_keys_max
from redraft.replica.state.preload import preload, preload_expiry
from redraft.replica.witness import ENTRY, GROUP_BITS
from redraft.storage.engine.store_reader import NotCachedError

if TYPE_CHECKING:
    from redraft.replica.apply import BatchResult
    from redraft.replica.replica import Replica
    from redraft.storage.engine.interface import DurableEngine
    from redraft.storage.keyspace.keyspace import Keyspace

AHEAD_ENTRIES_MAX: Final = 16
AHEAD_BYTES_MAX: Final = 1 * MIB
"""How far beyond the applied entries fetches begin, and how much of the log is looked at in one turn."""


class EntryPrefetch:
    """One gateway's, for a replica on disk."""

    __slots__ = (
        "_by_index",
        "_for_expiry",
        "_guard",
        "_has_expired",
        "_keyspace",
        "_prefetcher",
        "_seen_index",
        "_wake",
        "is_waiting",
    )

    def __init__(self, prefetcher: Prefetcher, wake: Callable[[], None]) -> None:
        """`wake` is called when apply can go on."""
        self._prefetcher = prefetcher
        self._wake = wake
        self._guard = UNGUARDED
        self._keyspace: Keyspace | None = None
        self._by_index: dict[int, Prefetch] = {}
        self._for_expiry: Prefetch | None = None
        self._seen_index = 0
        self._has_expired = False
        """Whether the slice had an entry that removes expired keys: it is small, but takes long."""
        self.is_waiting = False
        """Whether the next entry waits for threads."""

    def apply(self, replica: Replica, bytes_max: int) -> list[BatchResult]:
        """Do what `Replica.apply` does, up to the first entry that has to wait."""
        engine = self._engine_of(replica)
        self._has_expired = False
        results = replica.apply(bytes_max, self._is_loaded)
        engine.trim_cache()
        for index in [index for index in self._by_index if index <= replica.applier.applied_index]:
            self._prefetcher.release(self._by_index.pop(index))
        self.look_ahead(replica)
        return results

    def look_ahead(self, replica: Replica) -> None:
        """Begin to fetch for entries that are in the log, committed or not."""
        engine, log, applied_index = self._engine_of(replica), replica.raft.log, replica.applier.applied_index
        if not engine.reader.is_cold or self._guard.set_aside:
            return
        first = max(min(self._seen_index, log.last_index), applied_index, log.first_index - 1) + 1
        last = min(log.last_index, applied_index + AHEAD_ENTRIES_MAX)
        if first <= last and 2 * self._prefetcher.bytes < self._prefetcher.bytes_max:
            for entry in log.slice(first, last + 1, AHEAD_BYTES_MAX):
                self._load(entry)
                self._seen_index = entry.index
            engine.trim_cache()

    def load_expiring(self, replica: Replica, clock_ms: int, limit: int, again: Callable[[], None]) -> bool:
        """For a leader: load what an entry that removes expired keys will read, so that it holds up nobody.

        Returns whether that is done.  Otherwise `again` is called when it is time for the next step.
        """
        engine, prefetch = self._engine_of(replica), self._for_expiry
        if prefetch is not None and prefetch.jobs:
            return False
        is_loaded = True
        try:
            if prefetch is None or not prefetch.has_given_up:
                is_loaded = engine.reader.read_now(
                    partial(preload_expiry, replica.applier.keyspace, clock_ms, limit)
                )
        except NotCachedError as missed:
            prefetch = self._for_expiry = prefetch or Prefetch(engine.reader)
            self._prefetcher.fetch(prefetch, missed, again)
            return False
        finally:
            engine.trim_cache()
        self._for_expiry = None  # what it has is kept for a while, also for the entries that follow
        if not is_loaded:
            again()
        return is_loaded

    def reset(self) -> None:
        """The replica is gone, or its state was replaced."""
        for prefetch in self._by_index.values():
            self._prefetcher.release(prefetch)
        self._for_expiry = None
        self._keyspace, self._by_index, self._seen_index, self.is_waiting = None, {}, 0, False

    def _engine_of(self, replica: Replica) -> DurableEngine:
        keyspace = replica.applier.keyspace
        engine = cast("DurableEngine", keyspace.engine)
        if keyspace is not self._keyspace:
            self.reset()
            self._guard = replica.applier.guard
            self._keyspace, engine.reader.fetcher = keyspace, self._prefetcher
        return engine

    def _is_loaded(self, entry: Entry) -> bool:
        if self._has_expired:
            return False
        is_loaded = self._load(entry)
        self.is_waiting = not is_loaded and entry.index in self._by_index
        self._has_expired = entry.kind == EntryKind.EXPIRE
        return is_loaded

    def _load(self, entry: Entry) -> bool:
        """Call `_preload`, which runs handlers.  An entry at which the node has died does without it."""
        guard = self._guard
        guard.witness.words[ENTRY] = entry.index << GROUP_BITS | guard.group
        is_loaded = entry.index in guard.indexes or self._preload(entry)
        guard.witness.words[ENTRY] = 0
        return is_loaded

    def _preload(self, entry: Entry) -> bool:
        """Return whether an entry may be applied now; otherwise threads fetch for it, or it needs a turn."""
        keyspace, prefetch = self._keyspace, self._by_index.get(entry.index)
        assert keyspace is not None
        if prefetch is not None and (prefetch.jobs or prefetch.has_given_up):
            return not prefetch.jobs
        reader = cast("DurableEngine", keyspace.engine).reader
        try:
            is_loaded = reader.read_now(partial(_preload_entry, keyspace, entry))
        except NotCachedError as missed:
            prefetch = self._by_index[entry.index] = prefetch or Prefetch(reader)
            self._prefetcher.fetch(prefetch, missed, self._fetched)
            return False
        if not is_loaded and prefetch is not None:  # a step is done
            self._prefetcher.release(self._by_index.pop(entry.index))
        return is_loaded

    def _fetched(self) -> None:
        if self.is_waiting:
            self.is_waiting = False
            self._wake()


def _preload_entry(keyspace: Keyspace, entry: Entry) -> bool:
    engine = cast("DurableEngine", keyspace.engine)
    if entry.kind == EntryKind.BATCHES:
        header = decode_header(entry.data)
        batches = decode_batches(entry.data, header.batch_count)
        preload(keyspace, b"".join([batch.commands for batch in batches]), header.seed)
    elif entry.kind == EntryKind.EXPIRE:
        header = decode_header(entry.data)
        return preload_expiry(keyspace, header.clock_ms, expired_keys_max(header))
    elif entry.kind == EntryKind.EVICT:
        keys = decode_evicted(entry.data)[1]
        engine.load_keys(slots_of_keys(keys), keys)
    return True
