"""Has threads read from the stores what requests lack, so that the node's thread does not wait for a disk.

A request that misses gets a `Prefetch`, waits, and is tried again; that may name further things, as a
collection's members follow from its record.  What was fetched is kept until the request has run
(`redraft.storage.engine.store_reader`).  Prefetching only saves waits: a request that has missed too often,
or lacks more than can be kept, reads the rest itself, mostly from the page cache that the threads have
filled.

Always true: a request has at most JOBS_MAX reads under way, so that threads are left for the others.
"""

from __future__ import annotations

import errno
import resource
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from redraft.base.errors import CorruptionError
from redraft.base.limits import MIB
from redraft.storage.engine.memtable import ENTRY_OVERHEAD_BYTES
from redraft.storage.engine.store_reader import SLOW_MS, Interval, NotCachedError, StoreReader

if TYPE_CHECKING:
    from redraft.storage.engine.disk_store import PageRequest
    from redraft.storage.snapshot.worker import Done, Job

JOBS_MAX: Final = 16
FETCHED_BYTES_MAX: Final = 32 * MIB
"""What a node keeps for requests that have not run yet."""
TRIES_MAX: Final = 16
PAGES_PER_JOB: Final = 4
KEPT_MS: Final = 1000.0
"""How long something is kept for a request that does not come back."""


class Threads(Protocol):
    """Runs jobs in any order: `redraft.node.runtime.read_threads`."""

    def submit(self, job: Job, done: Done) -> None:
        """Queue a job; `done` is called in the node's thread."""


class Prefetch:
    """What is fetched for one request or entry, over all its tries."""

    __slots__ = ("bytes", "done_ms", "intervals", "jobs", "kept", "keys", "pages", "reader", "then", "tries")

    def __init__(self, reader: StoreReader) -> None:
        self.reader = reader
        self.then: Callable[[], None] | None = None
        self.tries = 0
        self.jobs = 0
        """Under way."""
        self.keys: list[bytes] = []
        self.pages: deque[PageRequest] = deque()
        """What no job has been given yet."""
        self.kept: list[bytes] = []
        self.intervals: list[Interval] = []
        self.bytes = 0
        self.done_ms = 0.0

    @property
    def has_given_up(self) -> bool:
        """Whether the request has to read what it lacks itself."""
        return self.tries >= TRIES_MAX


class Prefetcher:
    """One node's.  Implements `redraft.storage.engine.store_reader.Fetcher`."""

    __slots__ = ("_disk_reads", "_for_later", "_held", "_threads", "bytes", "bytes_max", "fetched", "now_ms")

    def __init__(self, threads: Threads, now_ms: Callable[[], float]) -> None:
        self._threads = threads
        self.now_ms = now_ms
        self._disk_reads = _disk_reads()
        self._held: dict[Prefetch, None] = {}
        self._for_later: dict[StoreReader, Prefetch] = {}
        """Those under way for which nobody waits."""
        self.bytes = 0
        self.bytes_max = FETCHED_BYTES_MAX
        self.fetched = 0
        """Keys and pages that threads have read."""

    def fetch(self, prefetch: Prefetch, missed: NotCachedError, then: Callable[[], None]) -> None:
        """Read what was missed, and call `then` in a later turn."""
        assert not prefetch.jobs
        prefetch.then, prefetch.tries = then, prefetch.tries + 1
        prefetch.keys = sorted(set(missed.keys))  # neighbours share blocks
        prefetch.pages = deque(dict.fromkeys(missed.pages))
        self._held[prefetch] = None
        if found := missed.found:
            self._hold(prefetch, prefetch.reader.epoch, list(found), list(found.values()), [])
        self._start_jobs(prefetch)
        assert prefetch.jobs, "a miss names something"

    def fetch_for_later(self, reader: StoreReader, missed: NotCachedError) -> None:
        """See `Fetcher.fetch_for_later`; one at a time for a store."""
        if reader not in self._for_later:
            prefetch = self._for_later[reader] = Prefetch(reader)
            self.fetch(prefetch, missed, lambda: self._for_later.__delitem__(reader))

    def has_read_disk(self) -> bool:
        """See `Fetcher.has_read_disk`."""
        before, self._disk_reads = self._disk_reads, _disk_reads()
        return self._disk_reads != before

    def release(self, prefetch: Prefetch) -> None:
        """The request has run, or never will."""
        self._held.pop(prefetch, None)
        prefetch.reader.release(prefetch.kept, prefetch.intervals)
        self.bytes -= prefetch.bytes
        prefetch.kept, prefetch.intervals, prefetch.bytes = [], [], 0
        prefetch.keys.clear()
        prefetch.pages.clear()

    def tick(self, now_ms: float) -> None:
        """Drop what nobody has come back for."""
        for prefetch in [each for each in self._held if not each.jobs and now_ms - each.done_ms > KEPT_MS]:
            self.release(prefetch)

    def _start_jobs(self, prefetch: Prefetch) -> None:
        keys, pages, reader = prefetch.keys, prefetch.pages, prefetch.reader
        while (keys or pages) and (free := JOBS_MAX - prefetch.jobs):
            if keys:
                count = min(reader.chunk_keys, -(-len(keys) // free))
                job = _Job(self, prefetch, keys[-count:], [])
                del keys[-count:]
            else:
                count = min(PAGES_PER_JOB, -(-len(pages) // free))
                job = _Job(self, prefetch, [], [pages.popleft() for _ in range(count)])
            prefetch.jobs += 1
            self._threads.submit(job.run, job.done)

    def _finish(self, prefetch: Prefetch, job: _Job, *, has_failed: bool) -> None:
        prefetch.jobs -= 1
        if has_failed:  # the store is closed, or the request's own read will report the error
            prefetch.tries = TRIES_MAX
            prefetch.keys.clear()
            prefetch.pages.clear()
        elif prefetch in self._held:
            self._keep(prefetch, job)
            self._start_jobs(prefetch)
        if not prefetch.jobs:
            then, prefetch.then, prefetch.done_ms = prefetch.then, None, self.now_ms()
            assert then is not None
            then()

    def _keep(self, prefetch: Prefetch, job: _Job) -> None:
        count = len(job.keys) + len(job.pages)
        if job.waited_ms > SLOW_MS:
            prefetch.reader.note_wait(job.waited_ms / count)
        self.fetched += count
        self._hold(prefetch, job.epoch, job.keys, job.values, job.intervals)

    def _hold(
        self,
        prefetch: Prefetch,
        epoch: int,
        keys: list[bytes],
        values: list[bytes | None],
        pages: list[Interval],
    ) -> None:
        rows = [row for page in pages for row in page.rows]
        size = (len(keys) + len(rows) + len(pages)) * ENTRY_OVERHEAD_BYTES
        if keys:
            size += sum(map(len, keys)) + prefetch.reader.weigh(values)
        else:
            size += sum([len(key) + len(value) for key, value in rows])
        if self.bytes + size > self.bytes_max:
            prefetch.tries = TRIES_MAX
            return
        prefetch.reader.keep(epoch, zip(keys, values, strict=True), pages)
        prefetch.kept += keys
        prefetch.intervals += pages
        prefetch.bytes += size
        self.bytes += size


def _disk_reads() -> int:
    """Return a number that grows when the calling thread reads from a disk."""
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    return usage.ru_majflt + usage.ru_inblock


class _Job:
    """Some keys, or some pages.  `run` is all that happens in another thread."""

    __slots__ = (
        "_prefetch",
        "_prefetcher",
        "_store",
        "epoch",
        "intervals",
        "keys",
        "pages",
        "values",
        "waited_ms",
    )  # fmt: skip

    def __init__(
        self, prefetcher: Prefetcher, prefetch: Prefetch, keys: list[bytes], pages: list[PageRequest]
    ) -> None:
        self._prefetcher = prefetcher
        self._prefetch = prefetch
        self._store, self.epoch = prefetch.reader.store, prefetch.reader.epoch
        self.keys = keys
        self.pages = pages
        self.values: list[bytes | None] = []
        self.intervals: list[Interval] = []
        self.waited_ms = 0.0

    def run(self) -> None:
        now_ms, store = self._prefetcher.now_ms, self._store
        began_ms, disk_reads = now_ms(), _disk_reads()
        try:
            self.values = store.get_many(self.keys) if self.keys else []
            self.intervals = [Interval.of(request, store.read_page(request)) for request in self.pages]
        except (CorruptionError, MemoryError) as error:
            raise OSError(errno.EIO, str(error)) from error
        if _disk_reads() != disk_reads:
            self.waited_ms = now_ms() - began_ms

    def done(self, error: OSError | None) -> None:
        self._prefetcher._finish(self._prefetch, self, has_failed=error is not None)
