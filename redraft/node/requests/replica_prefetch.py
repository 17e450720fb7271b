"""Finds the data that an on-disk replica's reads, writes and entries need, and has `prefetcher` read it.

An in-memory replica has no `ReplicaPrefetch`, and no other part of the request paths knows about disks.
Prefetching only changes when a command is executed, never its result.

Consecutive entries of request batches are loaded together, as a *run*, so a backlog of small entries costs
about as much as the same requests in large entries.  Threads fetch for the next runs while one is applied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple, TypeVar

from redraft.base.limits import MIB, REPLIES_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.commands.collections.long_read import Slices
from redraft.node.requests.prefetcher import JOBS_MAX, Prefetch, Prefetcher
from redraft.node.runtime.questions import Submit
from redraft.node.runtime.scheduler import Action, Event, Task, defer, sleep, wait
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import BatchResult
from redraft.replica.replica import ALL_ENTRIES, Replica
from redraft.replica.request import Request
from redraft.replica.state.preload import ALL_KEYS, dry_run_options
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.store_reader import NotCachedError

SHORT_READ_BYTES_MAX: Final = 128
"""Read requests up to this size have too few keys to benefit from loading them together in advance."""
DELAYED_WRITE_BYTES_MIN: Final = 256
"""Writes below this size have too few keys to be worth prefetching before they enter the log."""
DELAYED_WRITES_MAX: Final = 256
"""The most writes that may wait for prefetching, each in a task.  Further writes are logged at once."""
SAMPLE_KEYS: Final = 2
"""The number of a write's keys that are sampled to detect that reads have started to hit the disk."""
AHEAD_RUNS_MAX: Final = 16
"""How many runs beyond the applied index are prefetched."""
AHEAD_JOBS_MAX: Final = 2 * JOBS_MAX
"""No further run is prefetched while this many jobs keep the threads busy, since clients' reads queue too."""
SLICE_ENTRIES: Final = 256
"""The most entries that an on-disk replica applies per turn, and the most in one run."""
AHEAD_BYTES_MAX: Final = 1 * MIB
"""The most bytes of log entries that are scanned for prefetching in one turn."""
EXPIRY_AHEAD_ENTRIES: Final = 5
EXPIRY_AHEAD_MS: Final = 1000
"""While keys expire on a cold store, those of the next entries are loaded if they are due this soon."""

_Result = TypeVar("_Result")


class _Run(NamedTuple):
    last_index: int
    prefetch: Prefetch


def prefetch_for(replica: Replica, prefetcher: Prefetcher, wake: Action) -> ReplicaPrefetch | None:
    """Return a replica's prefetch state, or None if it is in memory.  `wake` is called to resume apply."""
    return None if replica.disk is None else ReplicaPrefetch(replica, replica.disk, prefetcher, wake)


class ReplicaPrefetch:
    """Prefetches for one on-disk replica.  Close it when the replica's state is dropped or replaced."""

    def __init__(self, replica: Replica, engine: DiskEngine, prefetcher: Prefetcher, wake: Action) -> None:
        self._replica = replica
        self._engine = engine
        self._reader = engine.reader
        self._prefetcher = engine.reader.fetcher = prefetcher
        self._wake = wake
        self.new = partial(Prefetch, prefetcher, engine.reader)
        """Returns a `Prefetch` for this replica's store."""
        self.delayed_writes: dict[Request, Task] = {}
        self._runs: dict[int, _Run] = {}
        """The unapplied runs that were loaded or are being fetched, by the index of their first entry."""
        self._expiring: Task | None = None
        self._next_look = 0, 0
        """More expiring keys are loaded at this count of expired keys, or at this time of the group."""
        self._seen_index = 0
        self._singly_until = 0
        """The index up to which each entry is checked on its own, as its needs depend on those before it."""
        self.delays_apply = False
        """Whether the next entry to apply is waiting for its data to be prefetched."""

    def close(self) -> None:
        """Stop prefetching, which submits the delayed writes immediately."""
        if self._expiring is not None:
            self._expiring.cancel()
        for task in list(self.delayed_writes.values()):
            task.cancel()

    def _missed_by(
        self, requests: bytes, seed: int | None, keys_max: int = ALL_KEYS
    ) -> NotCachedError | None:
        try:
            self._reader.read_now(partial(self._replica.preload, requests, seed, keys_max))
        except NotCachedError as missed:
            return missed.with_traceback(None)
        return None

    # ---- reads ----

    def read(
        self, execute: Callable[[], list[Reply]], requests: bytes, bytes_max: int, *, may_wait: bool
    ) -> list[Reply]:
        """Execute reads with up to `bytes_max` of replies.

        Raises NotCachedError instead of blocking on the disk, unless `may_wait` is set.
        """
        self._reader.refuses_waits, self._reader.scanned_rows = not may_wait, 0
        is_short = len(requests) <= SHORT_READ_BYTES_MAX
        try:
            if not (is_short or may_wait):
                self._replica.preload(requests, None, self._keys_for(bytes_max))
            return execute()
        except NotCachedError:
            if is_short:  # Preloading raises an error that lists all the misses, not just the first.
                self._replica.preload(requests, None, ALL_KEYS)
            raise
        finally:
            self._reader.refuses_waits = False
            self._engine.trim_cache()  # Handlers load keys too.

    def read_in_task(self, read: Callable[[], _Result]) -> _Result:
        """Call a read-only function from a task, prefetching and retrying on each cache miss."""
        prefetch = self.new()
        try:
            while not prefetch.has_given_up:
                try:
                    return self._reader.read_now(read)
                except NotCachedError as missed:
                    prefetch.fetch(missed)
            return read()
        finally:
            prefetch.release()
            if self._replica.disk is self._engine:  # A replaced engine is closed.
                self._engine.trim_cache()

    def _keys_for(self, reply_bytes: int) -> int:
        """Return how many keys are worth loading, given that execution stops at the limit on reply bytes."""
        return 2 * reply_bytes // self._reader.value_bytes + 1

    def set_apart(
        self, requests: list[Request]
    ) -> tuple[list[Request], list[tuple[Request, NotCachedError]]]:
        """Split reads into those whose data is cached, and per-connection reads with their cache misses."""
        keys_max = self._keys_for(REPLIES_BYTES_MAX)
        misses: list[NotCachedError] = []

        def is_cold(data: bytes) -> bool:
            if (missed := self._missed_by(data, None, keys_max)) is not None:
                misses.append(missed)
            return missed is not None

        parts = [request.partition(is_cold) for request in requests]
        cold = [each for _warm, cold in parts for each in cold]
        return [each for warm, _cold in parts for each in warm], list(zip(cold, misses, strict=True))

    def set_apart_uncached(self, requests: list[Request]) -> tuple[list[Request], list[Request]]:
        """Split reads in two, without using the store.  The second part is sure to have uncached keys."""
        parts = [request.partition(self._engine.lacks_keys_of, True) for request in requests]
        return [each for rest, _ in parts for each in rest], [each for _, cold in parts for each in cold]

    def fetching(self, slices: Slices) -> Slices:
        """Wrap the slices of a long read, so that its task waits while threads prefetch each slice's data."""
        reader, has_advanced = self._reader, False
        current, previous = self.new(), self.new()  # A slice's last page may extend into the next slice.
        try:
            while True:
                reader.may_postpone = has_advanced or not current.has_given_up
                try:
                    next(slices)
                finally:
                    missed, reader.may_postpone, reader.postponed = reader.postponed, False, None
                    self._engine.trim_cache()
                if missed is not None:
                    if has_advanced:
                        previous.release()
                        previous, current = current, self.new()
                    current.fetch(missed)
                has_advanced = missed is None
                yield
        except StopIteration as end:
            reply: bytes = end.value
            return reply
        finally:
            previous.release()
            current.release()

    # ---- writes ----

    def submit_write(self, request: Request, submit: Submit) -> None:
        """Submit client writes, first prefetching for any write that has many uncached keys.

        Once in the log, such a write would delay all later requests of its group.  Its connection has no
        other request for the group in the meantime, so nothing overtakes it.
        """
        if not self._reader.is_cold and (request.count == 1 or request.count > request.connections):
            self._many_missed_by(request, SAMPLE_KEYS)
        missed = self._many_missed_by(request) if self._reader.is_cold else None
        if missed is None or len(self.delayed_writes) >= DELAYED_WRITES_MAX:
            submit(request)
        elif request.connections == 1:
            task = self._prefetcher.scheduler.spawn(self._load_write, request, missed, submit)
            self.delayed_writes[request] = task
        else:
            options = dry_run_options(self._replica.applier.keyspace, is_write=True)
            light, heavy = request.partition(partial(self._engine.may_lack, JOBS_MAX, options))
            for each in light:
                submit(each)
            for each in heavy:
                self.submit_write(each, submit)

    def _load_write(self, request: Request, missed: NotCachedError | None, submit: Submit) -> None:
        prefetch = self.new()
        defer(partial(submit, request))
        defer(partial(self.delayed_writes.pop, request))
        defer(prefetch.release)
        while missed is not None:
            prefetch.fetch(missed)
            missed = None if prefetch.has_given_up else self._many_missed_by(request)

    def _many_missed_by(self, write: Request, keys_max: int = ALL_KEYS) -> NotCachedError | None:
        """Return a write's cache misses, or None if they are few enough to fetch during the log sync."""
        missed = self._missed_by(write.data, 0, keys_max)
        self._engine.trim_cache()
        if missed is None or len(missed.keys) + len(missed.pages) < JOBS_MAX + write.connections:
            return None
        return missed

    def load_expiring(self, clock_ms: int, entries: int = 1) -> bool:
        """Prefetch, in a task, the data for the next expiry entries.  Return False if more steps remain."""
        prefetch = self.new()
        while not prefetch.has_given_up:
            try:
                return self._reader.read_now(partial(self._replica.preload_expiry, clock_ms, entries))
            except NotCachedError as missed:
                fetched: Event[None] = Event()  # The data outlives this step, as later entries need it too.
                prefetch.fetch_in_background(missed, fetched.notify)
            finally:
                self._engine.trim_cache()
            wait(fetched)
        return True

    def _look_ahead_of_expiry(self) -> None:
        """Prefetch for the next expiry entries, for which all later entries would wait.

        That is repeated once an entry's worth of the loaded keys is gone, or after a quarter of their time.
        """
        replica, (count, clock_ms) = self._replica, self._next_look
        is_due = replica.expired_count >= count or replica.applier.clock_ms >= clock_ms
        if is_due and (self._expiring is None or self._expiring.has_ended):
            count = replica.expired_count + replica.expired_keys_per_entry
            self._next_look = count, replica.applier.clock_ms + EXPIRY_AHEAD_MS // 4
            self._expiring = self._prefetcher.scheduler.spawn(self._load_next_expiring)

    def _load_next_expiring(self) -> None:
        while not self.load_expiring(self._replica.applier.clock_ms + EXPIRY_AHEAD_MS, EXPIRY_AHEAD_ENTRIES):
            sleep()

    # ---- entries ----

    def apply(self, bytes_max: int) -> list[BatchResult]:
        """Apply committed entries like `Replica.apply`, but stop at the first whose data isn't loaded."""
        applier = self._replica.applier
        last_index = min(applier.applied_index + SLICE_ENTRIES, self._first_fetching() - 1)
        expired = self._replica.expired_count
        results = self._replica.apply(bytes_max, last_index, self._loaded)
        self._engine.trim_cache()
        if self._replica.expired_count != expired and self._reader.is_cold:
            self._look_ahead_of_expiry()
        for first in [first for first, run in self._runs.items() if run.last_index <= applier.applied_index]:
            self._runs.pop(first).prefetch.release()
        self.look_ahead()
        self.delays_apply = self._first_fetching() <= applier.applied_index + 1
        return results

    def _first_fetching(self) -> int:
        """Return the index of the first entry for which threads are still reading."""
        return min([first for first, run in self._runs.items() if run.prefetch.jobs], default=ALL_ENTRIES)

    def look_ahead(self) -> None:
        """If the store is hitting the disk, prefetch for entries that await their sync or their turn.

        Each entry is checked again before it is applied, because the state may have changed.
        """
        log, applier = self._replica.raft.log, self._replica.applier
        if not self._reader.is_cold or applier.guard.set_aside:
            return
        first = max(min(self._seen_index, log.last_index), applier.applied_index, log.first_index - 1) + 1
        if first <= log.last_index and self._has_room():
            entries = log.slice(first, min(first + SLICE_ENTRIES, log.last_index + 1), AHEAD_BYTES_MAX)
            while entries and self._has_room():
                self._load(run := self._first_run(entries))
                del entries[: len(run)]
            self._engine.trim_cache()

    def _has_room(self) -> bool:
        return (
            len(self._runs) < AHEAD_RUNS_MAX
            and sum([run.prefetch.jobs for run in self._runs.values()]) < AHEAD_JOBS_MAX
            and 2 * self._prefetcher.bytes < self._prefetcher.bytes_max
        )

    def _loaded(self, entries: list[Entry]) -> Iterator[Entry]:
        """Yield entries to apply for as long as their data is loaded.  An expiry is slow, and ends a turn."""
        while entries and (count := self._load(run := self._first_run(entries))):
            if count < len(run):
                self._singly_until = run[-1].index
            yield from run[:count]
            if run[0].kind == EntryKind.EXPIRE:
                return
            del entries[:count]

    def _first_run(self, entries: list[Entry]) -> list[Entry]:
        """Return the leading entries that can be loaded together.

        A crash while a run is loaded is blamed on its first entry.  The entries around a suspect are
        therefore loaded singly, so that the next crash names the right one.
        """
        index, suspects = entries[0].index, self._replica.applier.guard.indexes
        if index <= self._singly_until or any(abs(index - each) < SLICE_ENTRIES for each in suspects):
            return entries[:1]
        return list(takewhile(lambda entry: entry.kind == EntryKind.BATCHES, entries)) or entries[:1]

    def _load(self, entries: list[Entry]) -> int:
        """Return how many entries of a run may be applied, as their data is loaded or prefetching gave up.

        With 0, threads are fetching the data, or loading needs more turns.
        """
        first, last = entries[0].index, entries[-1].index
        known_last, prefetch = self._runs.get(first) or (last, self.new())
        self._runs[first] = _Run(max(last, known_last), prefetch)
        self._seen_index = max(last, min(self._seen_index, self._replica.raft.log.last_index))
        if prefetch.jobs or prefetch.has_given_up:
            return int(not prefetch.jobs)
        try:
            count = self._reader.read_now(partial(self._replica.preload_entries, entries))
        except NotCachedError as missed:
            prefetch.fetch_in_background(missed, self._resume_apply)
            return 0
        if not count:  # One step of an expiry is done.
            self._runs.pop(first).prefetch.release()
        return count

    def _resume_apply(self) -> None:
        if self.delays_apply:
            self.delays_apply = False
            self._wake()
