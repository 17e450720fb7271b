"""Keeps the caches of all disk engines on a node within one shared limit.

Any one cache may grow to the whole limit.  When the total exceeds it, the groups take turns to evict an equal
fraction of their contents, starting with the kind of cache that uses the most memory.  Busy groups reload
their keys and idle groups don't, so the memory ends up where it is used.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from redraft.base.limits import KIB, MIB
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.runtime.awake import Awake
from redraft.replica.replica import Replica
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.interface import Cached

EVICTED_SHARE: Final = 16
"""Each eviction step removes 1/16 of one group's cache."""
EVICTED_BYTES_MIN: Final = 16 * KIB
SHRINK_BYTES_MAX: Final = 2 * MIB
"""The most that the caches shrink in total per tick, so that a lowered limit is reached gradually."""


class EngineCaches:
    def __init__(self, replicas: Mapping[int, Replica], awake: Awake, checkpoints: Checkpoints) -> None:
        self._awake = awake
        self._totals = [awake.total(partial(_cached_bytes, kind)) for kind in Cached]
        self._engine_bytes_max = 0
        self._replicas = replicas
        self._checkpoints = checkpoints
        self._hand = 0
        """The position of the round-robin eviction in the list of engines."""
        self.bytes = [0] * len(Cached)
        """The total size of each kind of cache, as of the last call of `limit`."""
        self.is_shrinking = False
        """Whether the caches are still over their limit and eviction continues in the next tick."""

    def limit(self, bytes_max: int, engine_bytes_max: int) -> None:
        """Recount the caches, evict toward a total of `bytes_max`, and set each engine's own limit.

        If `bytes_max` is 0, the caches are only counted.
        """
        if engine_bytes_max != self._engine_bytes_max:
            self._engine_bytes_max = engine_bytes_max
            self._awake.wake_all()
        engines = _engines(self._awake.replicas)
        for _group, engine in engines:
            if bytes_max and engine.cache_bytes_max != engine_bytes_max:
                engine.limit_caches(engine_bytes_max)
        before = sum(self.bytes)
        sizes = [engine.cached_bytes() for _, engine in engines]
        self.bytes = list(map(sum, zip([total.resting for total in self._totals], *sizes, strict=True)))
        target = max(bytes_max, before - SHRINK_BYTES_MAX)
        self.is_shrinking = bytes_max > 0 and sum(self.bytes) > bytes_max
        if self.is_shrinking:
            engines = _engines(self._replicas)
            for kind in sorted(Cached, key=self.bytes.__getitem__, reverse=True):
                self._evict(engines, kind, target)
            self.is_shrinking = target >= sum(self.bytes) > bytes_max

    def _evict(self, engines: list[tuple[int, DiskEngine]], kind: Cached, target: int) -> None:
        """Evict from one kind of cache until the total fits `target` or a whole round frees nothing."""
        fruitless = 0
        pinned: list[tuple[int, int]] = []
        while sum(self.bytes) > target and fruitless < len(engines):
            self._hand = (self._hand + 1) % len(engines)
            group, engine = engines[self._hand]
            freed = 0
            if size := engine.cached_bytes()[kind]:
                step = min(max(size // EVICTED_SHARE, EVICTED_BYTES_MIN), SHRINK_BYTES_MAX)
                self._awake.wake(self._replicas[group])
                engine.evict(kind, max(size - step, 0))
                freed = size - engine.cached_bytes()[kind]
                if not freed:
                    pinned.append((size, group))
            self.bytes[kind] -= freed
            fruitless = 0 if freed else fruitless + 1
        # Modified collections can't be evicted until a checkpoint has written them.
        if pinned and self.bytes[kind] > target:
            self._checkpoints.request(max(pinned)[1])


def _engines(replicas: Mapping[int, Replica]) -> list[tuple[int, DiskEngine]]:
    return [(group, engine) for group, each in replicas.items() if (engine := each.disk) is not None]


def _cached_bytes(kind: Cached, replica: Replica) -> int:
    engine = replica.disk
    return engine.cached_bytes()[kind] if engine is not None else 0
