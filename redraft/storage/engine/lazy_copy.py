"""Lazy copies of large collections, which a disk engine writes only at its next checkpoint.

A lazy copy consists of the original's memtable writes at the time of the copy, layered over the original's
data in the store.  That data does not change until the next checkpoint, which also writes the copy under its
own prefix.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from operator import itemgetter
from typing import NamedTuple

import msgspec

from redraft.storage.engine.memtable import MemtableLayer
from redraft.storage.stores.disk_store import StoreView, Write, prefix_end


def newest_of(layers: Iterable[Iterable[Write]], *, reverse: bool = False) -> Iterator[Write]:
    """Merge sorted layers, given newest first, and yield each name once with its newest value."""
    last = None
    for name, value in merge(*layers, key=itemgetter(0), reverse=reverse):
        if name != last:
            last = name
            yield name, value


class StoredLayer(NamedTuple):
    """The stored data under a key prefix.  It reads like a `MemtableLayer`, but never returns MISSING."""

    read: Callable[..., Iterator[tuple[bytes, bytes]]]
    """The method `range` of a store, a view or a reader."""
    prefix: bytes

    def get(self, name: bytes) -> bytes | None:
        return next(self.iterate(name, name + b"\0"), (name, None))[1]

    def iterate(
        self, low: bytes = b"", high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[Write]:
        prefix, cut = self.prefix, len(self.prefix)
        end = prefix + high if high is not None else prefix_end(prefix)
        return ((key[cut:], value) for key, value in self.read(prefix + low, end, reverse=reverse))


Layer = MemtableLayer | StoredLayer


class LazyCopy(msgspec.Struct):
    """A copied collection that still reads its members from the original's data."""

    written: list[MemtableLayer]
    """Frozen clones of the original collection's memtable layers, newest first."""
    prefix: bytes
    """The key prefix of the original collection in the store."""
    next_prefix: bytes
    """The prefix to read after the current checkpoint.

    It differs from `prefix` if the original is itself a lazy copy that this checkpoint writes.
    """
    size: int
    """The number of bytes that the copy will need in the store."""

    def layers(self, store: StoreView) -> list[Layer]:
        """Return the copy's layers, given a view of the store from before the current checkpoint."""
        return [*self.written, StoredLayer(store.range, self.prefix)]
