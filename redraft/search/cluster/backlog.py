"""The keys that an index has yet to read, in two classes.

*Due* keys may affect an answer, so queries wait for them.  *Deferred* keys are read between queries: those
that a migration is importing or has taken away, and those that only lack the fields of an FT.ALTER.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from pyroaring import BitMap

from redraft.accel.scan import key_slot
from redraft.replica.key_watch import KeyWatch
from redraft.search.index.index import Index

BATCH_KEYS: Final = 64
"""The number of keys that are listed or fetched from disk in one batch."""
QUEUED_KEY_BYTES: Final = 100


class Backlog:
    """`scanned` is called whenever a scan has ended."""

    def __init__(self, watch: KeyWatch, prefixes: tuple[bytes, ...], scanned: Callable[[], None]) -> None:
        self._watch, self.prefixes, self._scanned = watch, prefixes, scanned
        self.scans = 0
        """The number of unfinished scans that add to `listed`."""
        self.listed: deque[bytes] = deque()
        self.suspect = BitMap()
        """The rows whose keys may have changed or gone together with their slots."""
        self.incomplete = BitMap()
        """The rows that have not been read since fields were added."""
        self.fitting = BitMap()
        """The incomplete rows whose documents a query has found to fit the added fields."""
        self.saved_at: int | None = None
        """The log index as of which a loaded index knows all keys, until it has caught up."""
        self.is_closed = False

    @property
    def memory_bytes(self) -> int:
        return QUEUED_KEY_BYTES * (len(self.listed) + len(self._watch.imported))

    def close(self) -> None:
        self.is_closed = True
        self.listed.clear()

    def add_listed(self, keys: list[bytes]) -> None:
        if not self.is_closed:
            self.listed += self._without_saved(self._watch.matching(keys))

    def end_scan(self) -> None:
        self.scans -= 1
        self._scanned()

    def _without_saved(self, keys: Iterable[bytes]) -> list[bytes]:
        keyspace, index = self._watch.keyspace, self.saved_at
        return [
            key
            for key in keys
            if index is None
            or not keyspace.serves(slot := key_slot(key))
            or keyspace.has_changed(slot, key, index)
        ]

    def make_imported_due(self) -> None:
        """Stop deferring the imported keys whose slots are no longer being imported."""
        watch = self._watch
        if importing := watch.keyspace.importing:
            self.listed += [key for key in watch.imported if key_slot(key) not in importing]
            watch.imported = {key: None for key in watch.imported if key_slot(key) in importing}
        else:
            self.listed += watch.imported
            watch.imported, watch.collections = {}, {}

    def take_due(self, index: Index) -> list[bytes] | None:
        """Remove and return a batch of due keys, which may be empty, or return None if none are left."""
        written, listed = self._watch.keys, self.listed
        if written or listed:
            keys = _take_keys(written, BATCH_KEYS)
            keys += [listed.popleft() for _ in range(min(len(listed), BATCH_KEYS - len(keys)))]
            return list(dict.fromkeys(keys))
        if self.suspect and (visible := self.suspect - index.hidden):
            return self._without_saved(_take_rows(self.suspect, islice(visible, BATCH_KEYS), index))
        return None

    def has_deferred(self, *, may_import: bool, may_extend: bool) -> bool:
        return bool(self.suspect or (may_import and self._watch.imported) or (may_extend and self.incomplete))

    def take_deferred(self, index: Index, count: int, *, may_import: bool) -> list[bytes]:
        """Remove and return up to `count` deferred keys."""
        if may_import and self._watch.imported:
            return _take_keys(self._watch.imported, count)
        rows = self.suspect or self.incomplete
        return _take_rows(rows, islice(rows, count), index)


def _take_keys(keys: dict[bytes, None], count: int) -> list[bytes]:
    return [keys.popitem()[0] for _ in range(min(len(keys), count))]


def _take_rows(rows: BitMap, chosen: Iterable[int], index: Index) -> list[bytes]:
    rows -= (taken := BitMap(chosen))
    return [key for row in taken if (key := index.keys[row]) is not None]
