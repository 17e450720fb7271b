"""Lets threads read from the stores on disk, so that the node's own thread does not wait for a disk.

All prefetching works in one way.  A task tries its work with waits refused, calls `Prefetch.fetch` with what
it has missed, and tries again.  The next try may miss more, because a collection's members follow from its
record.  The store's reader keeps what was fetched until the `Prefetch` is released.

Prefetching only saves waits.  A task that has missed too often, or lacks more than can be kept, gives up and
reads the rest itself, mostly from the page cache that the threads have filled.
"""

from __future__ import annotations

import errno
import resource
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Final, Protocol

from msgspec import Struct, field

from redraft.base.errors import CorruptionError
from redraft.base.limits import MIB
from redraft.node.runtime.scheduler import Action, Event, Scheduler, wait
from redraft.storage.engine.memtable import ENTRY_OVERHEAD_BYTES
from redraft.storage.engine.store_reader import SLOW_MS, Interval, NotCachedError, StoreReader
from redraft.storage.snapshot.worker import Done, Job
from redraft.storage.stores.disk_store import DiskStore, PageRequest

JOBS_MAX: Final = 16
"""One fetch uses at most this many threads, so that some are left for other requests."""
FETCHED_BYTES_MAX: Final = 32 * MIB
"""A node keeps this much for requests that have not run yet."""
TRIES_MAX: Final = 16
PAGES_PER_JOB: Final = 4
KEPT_MS: Final = 1000.0
"""Data that no task waits for is kept this long."""


class Threads(Protocol):
    """Runs jobs in any order: `redraft.node.runtime.read_threads`."""

    def submit(self, job: Job, done: Done) -> None:
        """Queue a job; `done` is called in a later turn of the node's thread."""


class Prefetcher:
    """The threads and the memory that a node's prefetches share.  It is the `Fetcher` of every store."""

    def __init__(self, threads: Threads, scheduler: Scheduler) -> None:
        self.threads = threads
        self.scheduler = scheduler
        self.now_ms = scheduler.now_ms
        self._disk_reads = _disk_reads()
        self._fetching_for_later: set[StoreReader] = set()
        self.bytes = 0
        self.bytes_max = FETCHED_BYTES_MAX
        self.fetched = 0
        """The number of keys and pages that threads have read."""

    def fetch_for_later(self, reader: StoreReader, missed: NotCachedError) -> None:
        """Fetch what nobody waits for, unless such a fetch is under way for the store."""
        if reader not in self._fetching_for_later:
            self._fetching_for_later.add(reader)
            Prefetch(self, reader).fetch_in_background(
                missed, partial(self._fetching_for_later.remove, reader)
            )

    def has_read_disk(self) -> bool:
        """Whether the node's thread has read from a disk since the last call."""
        before, self._disk_reads = self._disk_reads, _disk_reads()
        return self._disk_reads != before


class Prefetch:
    """The data that was fetched for one request or entry, over all its tries."""

    def __init__(self, prefetcher: Prefetcher, reader: StoreReader) -> None:
        self._prefetcher = prefetcher
        self._reader = reader
        self._kept: list[tuple[list[bytes], list[Interval]]] = []
        self.tries = 0
        self.bytes = 0
        self.jobs = 0
        """The number of jobs that threads have not finished."""

    @property
    def has_given_up(self) -> bool:
        """Whether the request has to read what it lacks itself."""
        return self.tries >= TRIES_MAX

    def fetch(self, missed: NotCachedError) -> None:
        """Wait, in a task, while threads read what was missed in this turn."""
        prefetcher, reader = self._prefetcher, self._reader
        self.tries += 1
        if missed.found:
            self._keep(reader.epoch, list(missed.found), list(missed.found.values()), [])
        keys = sorted(set(missed.keys))  # Neighbours share blocks.
        pages = list(dict.fromkeys(missed.pages))
        ended: Event[_Job] = Event()
        while keys or pages or self.jobs:
            while (keys or pages) and self.jobs < JOBS_MAX:
                self._start_job(keys, pages, ended)
            wait(ended)
            job = ended.value
            self.jobs -= 1
            count = len(job.values) + len(job.intervals)
            if not count:  # The store is closed, or the request's own read will report the error.
                self.tries = TRIES_MAX
                keys, pages = [], []
                continue
            if job.waited_ms > SLOW_MS:
                reader.note_wait(job.waited_ms / count)
            prefetcher.fetched += count
            self._keep(job.epoch, job.keys, job.values, job.intervals)

    def fetch_in_background(self, missed: NotCachedError, then: Action) -> None:
        """Fetch in a new task, for a caller that may never come back."""

        def run() -> None:
            self.fetch(missed)
            self._prefetcher.scheduler.call_later(self.release, KEPT_MS)
            then()

        self._prefetcher.scheduler.spawn(run)

    def release(self) -> None:
        """Drop what was fetched so far."""
        while self._kept:
            self._reader.release(*self._kept.pop())
        self._prefetcher.bytes -= self.bytes
        self.bytes = 0

    def _start_job(self, keys: list[bytes], pages: list[PageRequest], ended: Event[_Job]) -> None:
        """Take one thread's share out of the keys, or else out of the pages."""
        reader, free = self._reader, JOBS_MAX - self.jobs
        job = _Job(reader.store, reader.epoch, self._prefetcher.now_ms, ended)
        if keys:
            job.keys = keys[-min(reader.chunk_keys, ceil(len(keys) / free)) :]
            del keys[-len(job.keys) :]
        else:
            job.pages = pages[: min(PAGES_PER_JOB, ceil(len(pages) / free))]
            del pages[: len(job.pages)]
        self.jobs += 1
        self._prefetcher.threads.submit(job.run, job.done)

    def _keep(self, epoch: int, keys: list[bytes], values: list[bytes | None], pages: list[Interval]) -> None:
        rows = [row for page in pages for row in page.rows]
        size = (len(keys) + len(rows) + len(pages)) * ENTRY_OVERHEAD_BYTES
        if keys:
            size += sum(map(len, keys)) + self._reader.weigh(values)
        else:
            size += sum([len(key) + len(value) for key, value in rows])
        if self._prefetcher.bytes + size > self._prefetcher.bytes_max:
            self.tries = TRIES_MAX
            return
        self._reader.keep(epoch, zip(keys, values, strict=True), pages)
        self._kept.append((keys, pages))
        self.bytes += size
        self._prefetcher.bytes += size


def _disk_reads() -> int:
    """Return a number that grows when the calling thread reads from a disk."""
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    return usage.ru_majflt + usage.ru_inblock


class _Job(Struct):
    """Reads keys or pages, and has no results if that fails.  Only `run` is called in another thread."""

    store: DiskStore
    epoch: int
    now_ms: Callable[[], float]
    ended: Event[_Job]
    keys: list[bytes] = field(default_factory=list)
    pages: list[PageRequest] = field(default_factory=list)
    values: list[bytes | None] = field(default_factory=list)
    intervals: list[Interval] = field(default_factory=list)
    waited_ms: float = 0.0

    def run(self) -> None:
        began_ms, disk_reads = self.now_ms(), _disk_reads()
        try:
            self.values = self.store.get_many(self.keys) if self.keys else []
            self.intervals = [Interval.of(request, self.store.read_page(request)) for request in self.pages]
        except (CorruptionError, MemoryError) as error:
            raise OSError(errno.EIO, str(error)) from error
        if _disk_reads() != disk_reads:
            self.waited_ms = self.now_ms() - began_ms

    def done(self, _error: OSError | None) -> None:
        self.ended.value = self
        self.ended.notify()
        del self.ended.value  # The cycle would keep the results until the next garbage collection.
