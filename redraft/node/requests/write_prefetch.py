"""Keeps a client's write out of the log while threads fetch the many keys that it lacks.

In the log it would hold up all that follows it in its group, and the reads too.  A write that lacks few keys
does not wait here: their fetch takes one round of the threads, and runs beside the sync (`entry_prefetch`).
Its connection has no other request for the group meanwhile, so nothing overtakes it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from redraft.node.requests.prefetcher import JOBS_MAX, Prefetch, Prefetcher
from redraft.replica.state.preload import ALL_KEYS, preload
from redraft.storage.engine.store_reader import NotCachedError

if TYPE_CHECKING:
    from redraft.replica.request import Request
    from redraft.storage.engine.interface import DurableEngine
    from redraft.storage.keyspace.keyspace import Keyspace

HELD_BYTES_MIN: Final = 256
"""A shorter request has too few keys to be held."""
SAMPLE_KEYS: Final = 2
"""So many are read to find out whether a store has become cold."""


class WritePrefetch:
    """One gateway's."""

    __slots__ = ("_prefetcher", "_submit", "waiting")

    def __init__(self, prefetcher: Prefetcher, submit: Callable[[Request], None]) -> None:
        """`submit` takes the requests that go on."""
        self._prefetcher = prefetcher
        self._submit = submit
        self.waiting: dict[Prefetch, tuple[Request, Keyspace]] = {}

    def submit(self, request: Request, keyspace: Keyspace) -> None:
        """Submit the writes of clients now or later, given this node's replica on disk."""
        reader = cast("DurableEngine", keyspace.engine).reader
        if not reader.is_cold and (request.count == 1 or request.count > request.connections):
            _missed_by(keyspace, request.data, SAMPLE_KEYS)
        missed = _missed_by(keyspace, request.data) if reader.is_cold else None
        if missed is None or _count(missed) < JOBS_MAX + request.connections:
            self._submit(request)
        elif request.connections == 1:
            self._wait(Prefetch(reader), request, keyspace, missed)
        else:
            for each in request.split():
                self.submit(each, keyspace)

    def _wait(self, prefetch: Prefetch, request: Request, keyspace: Keyspace, missed: NotCachedError) -> None:
        self.waiting[prefetch] = request, keyspace
        self._prefetcher.fetch(prefetch, missed, partial(self._arrived, prefetch))

    def _arrived(self, prefetch: Prefetch) -> None:
        """Move what was fetched into the cache; members may follow their keys."""
        if prefetch not in self.waiting:
            return
        request, keyspace = self.waiting.pop(prefetch)
        missed = None if prefetch.has_given_up else _missed_by(keyspace, request.data)
        if missed is not None and _count(missed) > JOBS_MAX:
            self._wait(prefetch, request, keyspace, missed)
        else:
            self._prefetcher.release(prefetch)
            self._submit(request)

    def reset(self) -> None:
        """The replica is gone, or its state was replaced: all writes go on."""
        waiting, self.waiting = self.waiting, {}
        for prefetch, (request, _) in waiting.items():
            self._prefetcher.release(prefetch)
            self._submit(request)


def _missed_by(keyspace: Keyspace, requests: bytes, keys_max: int = ALL_KEYS) -> NotCachedError | None:
    engine = cast("DurableEngine", keyspace.engine)
    try:
        engine.reader.read_now(partial(preload, keyspace, requests, 0, keys_max))
    except NotCachedError as missed:
        return missed.with_traceback(None)
    finally:
        engine.trim_cache()
    return None


def _count(missed: NotCachedError) -> int:
    return len(missed.keys) + len(missed.pages)
