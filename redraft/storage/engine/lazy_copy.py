"""The copy of a large collection on a disk engine, until a checkpoint writes it in the background.

It consists of what the memtables had of the original at the time of the copy, above what the store has of
it.  The store keeps that until the next checkpoint, and that one also stores the copy under its own prefix.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from operator import itemgetter
from typing import NamedTuple

import msgspec

from redraft.storage.engine.memtable import MemtableLayer
from redraft.storage.engine.store_reader import StoreReader
from redraft.storage.stores.disk_store import StoreView, Write, prefix_end


def newest_of(layers: Iterable[Iterable[Write]], *, reverse: bool = False) -> Iterator[Write]:
    """Merge sorted layers, the newest one first: yield each name once."""
    last = None
    for name, value in merge(*layers, key=itemgetter(0), reverse=reverse):
        if name != last:
            last = name
            yield name, value


class StoredLayer(NamedTuple):
    """What a store has below a prefix.  It is read like a `MemtableLayer`, but knows every name."""

    store: StoreView | StoreReader
    prefix: bytes

    def get(self, name: bytes) -> bytes | None:
        return next(self.iterate(name, name + b"\0"), (name, None))[1]

    def iterate(
        self, low: bytes = b"", high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[Write]:
        prefix, cut = self.prefix, len(self.prefix)
        end = prefix + high if high is not None else prefix_end(prefix)
        return ((key[cut:], value) for key, value in self.store.range(prefix + low, end, reverse=reverse))


Layer = MemtableLayer | StoredLayer


class LazyCopy(msgspec.Struct):
    """A collection that refers to its original."""

    written: list[MemtableLayer]
    """The original's writes, the newest first.  They never change."""
    prefix: bytes
    """Where the store has the rest."""
    next_prefix: bytes
    """The same after the checkpoint under way.  It differs if that writes the original, itself a copy."""
    size: int
    """The bytes for which the store needs room."""

    def layers(self, store: StoreView) -> list[Layer]:
        """Return all its layers, given the store as it was before the checkpoint under way."""
        return [*self.written, StoredLayer(store, self.prefix)]
