"""Executes the reads of a replica on disk without waiting for the disk.

A request that misses has changed nothing.  It waits alone, and is executed from its start when threads have
fetched what it lacks: on the state of then, which is at least as new as its read index.  Its connection has
no other request for the group meanwhile, so nothing overtakes it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from redraft.base.limits import REPLIES_BYTES_MAX
from redraft.node.requests.prefetcher import Prefetch, Prefetcher
from redraft.replica.state.preload import preload
from redraft.storage.engine.store_reader import NotCachedError

if TYPE_CHECKING:
    from redraft.replica.apply import Applier
    from redraft.replica.read_index import ReadBatch
    from redraft.replica.request import Request
    from redraft.storage.engine.interface import DurableEngine

SHORT_BYTES_MAX: Final = 128
"""Shorter requests have too few keys to gain by loading them together."""


class ReadPrefetch:
    """One gateway's."""

    __slots__ = ("_prefetcher", "_wake", "fetched", "waiting")

    def __init__(self, prefetcher: Prefetcher, wake: Callable[[], None]) -> None:
        """`wake` is called when a read has been added to `fetched`."""
        self._prefetcher = prefetcher
        self._wake = wake
        self.waiting: dict[Prefetch, ReadBatch] = {}
        self.fetched: deque[ReadBatch] = deque()
        """Batches of one request, which may be tried again."""

    def read(
        self, applier: Applier, batch: ReadBatch, data: bytes, marks: list[tuple[int, int]], bytes_max: int
    ) -> list[bytes]:
        """Do what `Applier.read` does, with replies in pieces; raises NotCachedError."""
        engine = cast("DurableEngine", applier.keyspace.engine)
        reader, prefetch = engine.reader, batch.prefetch
        reader.fetcher = self._prefetcher
        reader.refuses_waits = prefetch is None or not prefetch.has_given_up
        is_long = len(data) > SHORT_BYTES_MAX
        try:
            if is_long and reader.refuses_waits:  # what follows too many replies is not executed
                preload(applier.keyspace, data, None, 2 * bytes_max // reader.value_bytes + 1)
            try:
                return applier.read(data, marks, batch.clock_ms, reply_bytes_max=bytes_max, in_pieces=True)
            except NotCachedError:
                if not is_long:
                    preload(applier.keyspace, data)  # names more than the first thing that is missing
                raise
        finally:
            reader.refuses_waits = False
            engine.trim_cache()  # handlers load keys too

    def executed(self, batch: ReadBatch) -> None:
        """A batch with a `prefetch` needs it no more."""
        self._prefetcher.release(batch.prefetch)
        batch.prefetch = None

    def set_apart(self, applier: Applier, batch: ReadBatch, requests: list[Request]) -> list[Request]:
        """Let the connections wait that lack something; return the requests of the others."""
        reader = cast("DurableEngine", applier.keyspace.engine).reader
        keys_max = 2 * REPLIES_BYTES_MAX // reader.value_bytes + 1
        misses: list[NotCachedError] = []

        def is_cold(data: bytes) -> bool:
            try:
                reader.read_now(partial(preload, applier.keyspace, data, None, keys_max))
            except NotCachedError as missed:
                misses.append(missed.with_traceback(None))
                return True
            return False

        others: list[Request] = []
        for request in requests:
            warm, cold = request.partition(is_cold)
            others += warm
            for each, missed in zip(cold, misses, strict=True):
                self.wait(applier, batch.part([each]), missed)
            misses.clear()
        return others

    def wait(self, applier: Applier, batch: ReadBatch, missed: NotCachedError) -> None:
        """Let a batch with the request of one connection wait for what it has missed."""
        reader, prefetch = cast("DurableEngine", applier.keyspace.engine).reader, batch.prefetch
        if prefetch is None or prefetch.reader is not reader:
            prefetch = batch.prefetch = Prefetch(reader)
        self.waiting[prefetch] = batch
        self._prefetcher.fetch(prefetch, missed, partial(self._arrived, prefetch))

    def _arrived(self, prefetch: Prefetch) -> None:
        if (batch := self.waiting.pop(prefetch, None)) is not None:
            self.fetched.append(batch)
            self._wake()

    def take_all(self) -> list[ReadBatch]:
        """Return and forget all reads."""
        batches = [*self.fetched, *self.waiting.values()]
        for batch in batches:
            self.executed(batch)
        self.fetched.clear()
        self.waiting.clear()
        return batches
