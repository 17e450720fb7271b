"""The copy of a large collection on an engine on disk, until a checkpoint writes it in the background.

It consists of what the memtables had of the original at the time of the copy, above what the store has of
it.  The store keeps that until the next checkpoint, and that one also stores the copy under its own prefix.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from operator import itemgetter

from redraft.storage.engine.disk_store import StoreView, Write, prefix_end
from redraft.storage.engine.memtable import MISSING, Layer


def newest_of(layers: Iterable[Iterable[Write]], *, reverse: bool = False) -> Iterator[Write]:
    """Merge sorted layers, the newest one first: yield each name once."""
    last = None
    for name, value in merge(*layers, key=itemgetter(0), reverse=reverse):
        if name != last:
            last = name
            yield name, value


class StoredLayer:
    """Implements `Layer`: what the store had below a prefix before the checkpoint that is under way."""

    __slots__ = ("_prefix", "_view", "worker_view")

    def __init__(self, prefix: bytes, view: Callable[[], StoreView]) -> None:
        self._prefix = prefix
        self._view = view
        self.worker_view: StoreView | None = None
        """The worker sets it before `writes`."""

    def get(self, name: bytes) -> bytes | None:
        """See `Layer.get`; nothing is below this layer."""
        return next(self.iterate(name, name + b"\0", reverse=False), (name, None))[1]

    def iterate(self, low: bytes, high: bytes | None, *, reverse: bool) -> Iterator[Write]:
        """See `Layer.iterate`."""
        prefix = self._prefix
        end = prefix + high if high is not None else prefix_end(prefix)
        found = self._view().range(prefix + low, end, reverse=reverse)
        return ((key[len(prefix) :], value) for key, value in found)

    def writes(self, prefix: bytes) -> Iterator[Write]:
        """See `Layer.writes`."""
        assert self.worker_view is not None
        found = self.worker_view.range(self._prefix, prefix_end(self._prefix))
        return ((prefix + key[len(self._prefix) :], value) for key, value in found)


class LazyCopy:
    """Implements `Layer`; `layers` never change, and the newest is the first."""

    __slots__ = ("layers", "size", "source", "stored")

    def __init__(self, layers: Sequence[Layer], stored: StoredLayer) -> None:
        self.layers = layers
        self.stored = stored
        self.size = 0
        """The bytes for which the store needs room."""
        self.source: StoredLayer | None = None
        """If the original is itself a copy that is being written: takes the place of `stored` after that."""

    def below(self, *layers: Layer | None) -> LazyCopy:
        """Return this copy with newer writes."""
        copy = LazyCopy([*filter(None, layers), *self.layers], self.stored)
        copy.source = self.source
        return copy

    def get(self, name: bytes) -> bytes | None:
        """See `Layer.get`."""
        for layer in self.layers:
            if (value := layer.get(name)) is not MISSING:
                return value
        return self.stored.get(name)

    def iterate(self, low: bytes, high: bytes | None, *, reverse: bool) -> Iterator[Write]:
        """See `Layer.iterate`."""
        layers = (*self.layers, self.stored)
        return newest_of([layer.iterate(low, high, reverse=reverse) for layer in layers], reverse=reverse)

    def writes(self, prefix: bytes) -> Iterator[Write]:
        """See `Layer.writes`."""
        return newest_of([layer.writes(prefix) for layer in (*self.layers, self.stored)])
