"""The reads that the node's thread makes of a store, and what other threads have fetched for it.

Between `refuse_waits` and `allow_waits` no read waits for the disk.  It is answered by what was fetched, or
made at once if the page cache has it; otherwise it raises `NotCachedError`, which names what to fetch.  A
store that can't tell what the page cache has is read at once until a read is slow.  It is *cold* from then
on, for so long that such reads take a small part of the node's time.

Invariant: what was fetched is what the store has, except for names in the checkpoint that is being written,
which the immutable memtable hides.  So it is as far below the memtables as the store, and no write concerns
it.  The end of a checkpoint begins a new `epoch`; what was read in an earlier one is dropped.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Final, NamedTuple, Protocol, TypeVar

from redraft.base.errors import StorageFailedError
from redraft.storage.engine.memtable import MISSING
from redraft.storage.engine.store_format import HEADS, SLOT_BYTES
from redraft.storage.stores.disk_store import DiskStore, Page, PageRequest

AT_ONCE_KEYS_MAX: Final = 512
"""More keys are left to threads even if the page cache has them: about 4 ms."""
AT_ONCE_WRITTEN_KEYS_MAX: Final = 8192
"""The same for writes, whose execution takes as long again."""
CHUNK_KEYS_MAX: Final = 32
CHUNK_BYTES: Final = 1 << 20
"""What is read with one call, by the size of recent values."""
AT_ONCE_BYTES_MAX: Final = 8 << 20
PAGE_ROWS_MIN: Final = 16
AT_ONCE_ROWS_MAX: Final = 256
PAGE_ROWS_MAX: Final = 4096
PAGE_GROWTH: Final = 4
"""A range is read in pages, each with four times the rows of the one before."""
SLOW_MS: Final = 0.2
KEY_MS: Final = 0.03
ROW_MS: Final = 0.005
"""A read is slow if it takes SLOW_MS, plus KEY_MS for each key or ROW_MS for each row of a page."""
COLD_FACTOR: Final = 200
COLD_MS_MIN: Final = 250.0
COLD_MS_MAX: Final = 5000.0
"""A store is cold for COLD_FACTOR times as long as a slow read took, within these limits."""

T = TypeVar("T")
_KEY: Final = itemgetter(0)


def _slot_of(key: bytes) -> bytes:
    """Return what the keys of a slot begin with, or their heads."""
    return key[: SLOT_BYTES + len(HEADS) * key.startswith(HEADS)]


class NotCachedError(Exception):
    """Reads would have to wait for these keys and pages of a store.  They have changed nothing."""

    def __init__(self, keys: Iterable[bytes] = (), pages: Iterable[PageRequest] = ()) -> None:
        super().__init__()
        self.keys = list(keys)
        self.pages = list(pages)
        self.found: dict[bytes, bytes | None] = {}
        """What the same batch has read of other keys, to be kept in this turn or not at all."""

    def add(self, other: NotCachedError) -> None:
        """Also name what other reads lack."""
        self.keys += other.keys
        self.pages += other.pages
        self.found |= other.found

    def raise_if_any(self) -> None:
        """Raise it unless it names nothing."""
        if self.keys or self.pages:
            raise self


class Fetcher(Protocol):
    """Has threads that read stores: `redraft.node.requests.prefetcher`."""

    @property
    def now_ms(self) -> Callable[[], float]:
        """The node's monotonic clock."""

    def has_read_disk(self) -> bool:
        """Whether the node's thread has read from a disk since the last call."""

    def fetch_for_later(self, reader: StoreReader, missed: NotCachedError) -> None:
        """Fetch what nobody waits for."""


class Interval(NamedTuple):
    """All that a store has in [low, high), in ascending order."""

    low: bytes
    high: bytes
    rows: list[tuple[bytes, bytes]]

    @classmethod
    def of(cls, request: PageRequest, page: Page) -> Interval:
        """Return what a page says."""
        (low, high, reverse, *_), (rows, is_all) = request, page
        if reverse:
            return cls(low if is_all else rows[-1][0], high, rows[::-1])
        return cls(low, high if is_all else rows[-1][0] + b"\0", rows)


class StoreReader:
    """Reads the store of one engine.  Until it has a `fetcher`, all reads wait."""

    __slots__ = (
        "_cold_until_ms", "_intervals", "_values", "_was_slow", "at_once_keys_max", "epoch", "fetcher",
        "in_bulk", "may_postpone", "postponed", "refuses_waits", "store", "value_bytes",
    )  # fmt: skip

    def __init__(self, store: DiskStore) -> None:
        self.store = store
        self.fetcher: Fetcher | None = None
        self.refuses_waits = False
        self.in_bulk = False
        """See `PageRequest.is_bulk`."""
        self.epoch = 0
        self.at_once_keys_max = AT_ONCE_KEYS_MAX
        self.value_bytes = CHUNK_BYTES // CHUNK_KEYS_MAX
        """The size of recent values: it rises at once, and falls by halves."""
        self.may_postpone = False
        self.postponed: NotCachedError | None = None
        """See `read_or_postpone`."""
        self._values: dict[bytes, bytes | None] = {}
        self._intervals: dict[bytes, list[Interval]] = {}
        """By slot."""
        self._cold_until_ms = 0.0
        self._was_slow = False

    # ---- reading ----

    def get(self, key: bytes) -> bytes | None:
        """See `DiskStore.get`."""
        value: bytes | None = self._values.get(key, MISSING)
        if value is not MISSING:
            return value
        if self.refuses_waits and self.store.tells_waits:
            if (read := self._at_once(self.store.get_many, [key], KEY_MS)) is None:
                raise NotCachedError([key])
            return read[0]
        if self.refuses_waits and self._cold_until_ms and self.is_cold:
            raise NotCachedError([key])
        if self.fetcher is None:
            return self.store.get(key)
        began_ms = self.fetcher.now_ms()
        value = self.store.get(key)
        self._took(self.fetcher.now_ms() - began_ms, KEY_MS)
        return value

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Do what `get` does for each key; NotCachedError names all that are missing."""
        if not (self.refuses_waits and keys):
            return list(map(self.get, keys))
        if not self._values:
            return self._get_at_once(keys)
        values = list(map(self._values.get, keys, repeat(MISSING)))
        if lacking := [key for key, value in zip(keys, values, strict=True) if value is MISSING]:
            read = iter(self._get_at_once(lacking))
            values = [next(read) if value is MISSING else value for value in values]
        return values

    def _get_at_once(self, keys: list[bytes]) -> list[bytes | None]:
        store, values = self.store, list[bytes | None]()
        if len(keys) > self.at_once_keys_max or (not store.tells_waits and self.is_cold):
            raise NotCachedError(keys)
        refused: list[bytes] = []
        read_keys: list[bytes] = []
        done = size = 0
        while done < len(keys) and len(refused) <= len(values) and size <= AT_ONCE_BYTES_MAX:
            count = self.chunk_keys
            if self._cold_until_ms or not store.tells_waits:  # the first keys tell about the others
                count = min(count, 4 * done + 2)
            chunk = keys[done : done + count]
            done += count
            if (read := self._at_once(store.get_many, chunk, len(chunk) * KEY_MS)) is None:
                refused += chunk
                continue
            read_keys += chunk
            values += read
            size += self.weigh(read)
            if self._cold_until_ms and not store.tells_waits:
                break
        if len(values) < len(keys):
            missed = NotCachedError(refused + keys[done:])
            missed.found = dict(zip(read_keys, values, strict=True))
            raise missed
        return values

    def _at_once(self, read: Callable[..., T], wanted: object, expected_ms: float) -> T | None:
        """Make a read that should not wait; None if the store refuses it."""
        assert self.fetcher is not None
        now_ms = self.fetcher.now_ms
        try:
            if self.store.tells_waits:
                return read(wanted, wait=False)
            began_ms = now_ms()
            found = read(wanted)
        except BlockingIOError:
            self.note_wait()
            return None
        except OSError as error:
            raise StorageFailedError(f"Reading a store failed: {error}; this node stops.") from error
        self._took(now_ms() - began_ms, expected_ms)
        return found

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """See `DiskStore.range`; the range is within a slot."""
        rows_max = PAGE_ROWS_MIN
        while low < high:
            interval = self._interval_at(high if reverse else low, reverse=reverse)
            if interval is None and not self.refuses_waits:
                yield from self._range_of_store(low, high, reverse=reverse)
                return
            if interval is None:
                interval = self._page_at_once(PageRequest(low, high, reverse, rows_max, self.in_bulk))
            rows = interval.rows
            part = rows[bisect_left(rows, low, key=_KEY) : bisect_left(rows, high, key=_KEY)]
            yield from reversed(part) if reverse else part
            low, high = (low, interval.low) if reverse else (interval.high, high)
            rows_max = min(max(rows_max, len(rows) * PAGE_GROWTH), PAGE_ROWS_MAX)

    def _range_of_store(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        rows = self.store.range(low, high, reverse=reverse)
        if self.fetcher is not None:
            began_ms = self.fetcher.now_ms()
            first = next(rows, None)
            self._took(self.fetcher.now_ms() - began_ms, KEY_MS)
            if first is not None:
                yield first
        yield from rows

    def _interval_at(self, edge: bytes, *, reverse: bool) -> Interval | None:
        for each in self._intervals.get(_slot_of(edge), ()):
            if each.low < edge <= each.high if reverse else each.low <= edge < each.high:
                return each
        return None

    def _page_at_once(self, request: PageRequest) -> Interval:
        if self.store.tells_waits or not self.is_cold:
            small = request._replace(rows_max=min(request.rows_max, AT_ONCE_ROWS_MAX))
            if (page := self._at_once(self.store.read_page, small, small.rows_max * ROW_MS)) is not None:
                return Interval.of(small, page)
        raise NotCachedError(pages=[request])

    def load_ranges(self, ranges: Iterable[tuple[bytes, bytes]], rows_max: int) -> None:
        """Ranges are about to be read: if the store is cold, name the first page of all that are missing."""
        if self.refuses_waits and self.is_cold:
            lacking = [each for each in ranges if self._interval_at(each[0], reverse=False) is None]
            rows_max = min(rows_max, PAGE_ROWS_MAX)
            NotCachedError(pages=[PageRequest(*each, False, rows_max) for each in lacking]).raise_if_any()

    # ---- reads that can be left for later ----

    def read_now(self, read: Callable[[], T]) -> T:
        """Call a function whose reads do not wait, if there is a fetcher; raises NotCachedError."""
        before, self.refuses_waits = self.refuses_waits, self.fetcher is not None
        try:
            return read()
        finally:
            self.refuses_waits = before

    def read_or_fetch(self, read: Callable[[], T]) -> T | None:
        """Do what `read_now` does for a caller that comes again by itself: None while threads fetch."""
        try:
            return self.read_now(read)
        except NotCachedError as missed:
            assert self.fetcher is not None
            self.fetcher.fetch_for_later(self, missed)
            return None

    def read_or_postpone(self, read: Callable[[], T]) -> T | None:
        """For a slice of a long read: if it `may_postpone`, None may be returned once; see `postponed`."""
        if not self.may_postpone:
            return read()
        try:
            return self.read_now(read)
        except NotCachedError as missed:
            self.may_postpone, self.postponed = False, missed
            return None

    # ---- how fast the store is ----

    @property
    def is_cold(self) -> bool:
        """Whether a read has waited for the disk lately."""
        if self._cold_until_ms and self.fetcher is not None and self.fetcher.now_ms() >= self._cold_until_ms:
            self._cold_until_ms = 0.0
        return self._cold_until_ms > 0

    def _took(self, elapsed_ms: float, expected_ms: float) -> None:
        """One slow read is put down to other threads and processes, unless the system has read a disk."""
        was_slow, self._was_slow = self._was_slow, elapsed_ms > SLOW_MS + expected_ms
        if self._was_slow and self.fetcher is not None and (self.fetcher.has_read_disk() or was_slow):
            self.note_wait(elapsed_ms)

    def note_wait(self, elapsed_ms: float = 0.0) -> None:
        """A read has waited for the disk, or would have."""
        if self.fetcher is not None:
            cold_ms = min(max(COLD_FACTOR * elapsed_ms, COLD_MS_MIN), COLD_MS_MAX)
            self._cold_until_ms = max(self._cold_until_ms, self.fetcher.now_ms() + cold_ms)

    def weigh(self, values: Sequence[bytes | None]) -> int:
        """Return the bytes of values that were read together, and remember how large they are."""
        size = sum(map(len, filter(None, values)))
        self.value_bytes = max(size // len(values), self.value_bytes // 2, 1)
        return size

    @property
    def chunk_keys(self) -> int:
        """How many keys to read with one call."""
        return max(1, min(CHUNK_KEYS_MAX, CHUNK_BYTES // self.value_bytes))

    # ---- what threads have fetched ----

    def keep(
        self, epoch: int, values: Iterable[tuple[bytes, bytes | None]], pages: Iterable[Interval]
    ) -> None:
        """Take what a thread has read; `epoch` is that of before its read."""
        if epoch == self.epoch:
            self._values.update(values)
            for each in pages:
                self._intervals.setdefault(_slot_of(each.low), []).append(each)

    def release(self, keys: Iterable[bytes], pages: Iterable[Interval]) -> None:
        """Drop what was kept for a request that is done."""
        for key in keys:
            self._values.pop(key, None)
        for page in pages:
            slot = _slot_of(page.low)
            if others := [each for each in self._intervals.pop(slot, ()) if each is not page]:
                self._intervals[slot] = others

    def forget(self) -> None:
        """The store has changed: drop all that was fetched, or is being fetched."""
        self.epoch += 1
        self._values, self._intervals = {}, {}
