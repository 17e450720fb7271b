"""Divides a node's `memory_budget` among its caches and buffers.

Memtables, cached log entries, messages to followers, pending writes and the block cache are each limited to a
share of the budget.  The engines' caches get whatever is unused, so they shrink to make room for those, for
client buffers, for search indexes and for each replica's fixed overhead.  The keys of the `hash` engine are
not a cache, and are limited by `maxmemory` instead.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from redraft.base.limits import GIB, KIB, MIB
from redraft.base.system_memory import SystemMemory
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.memory.engine_caches import EngineCaches
from redraft.node.memory.heap_feedback import Heap, HeapFeedback
from redraft.node.peers.peer_links import Links
from redraft.node.requests.prefetcher import Prefetcher
from redraft.node.requests.request_router import RequestRouter
from redraft.node.runtime.context import NodeContext
from redraft.replica import statistics
from redraft.replica.replica import Replica
from redraft.storage.engine.interface import Cached
from redraft.storage.keyspace.budget import UNLIMITED

MEMTABLES_PERCENT: Final = 50
MEMTABLES_BYTES_MIN: Final = 4 * MIB
"""The memory that memtables may use no matter how low `maxmemory` is, or how many pages LMDB copies."""
PAGES_PERCENT: Final = 50
"""The share of the memory budget for the pages that LMDB copies, which the caches make room for as waste."""
PAGES_FACTOR: Final = 8
"""A checkpoint of short, scattered rows copies about this many times the limit of all memtables."""
BLOCK_CACHE_PERCENT: Final = 20
BLOCK_CACHE_PERCENT_MAX: Final = 40
BLOCK_CACHE_BYTES_PER_KEY: Final = 5
"""What a key takes in RocksDB's Bloom filters and indexes, which every lookup of an uncached key reads."""
LOG_CACHE_PERCENT: Final = 10
APPENDS_PERCENT: Final = 10
"""The share of the memory budget for log entries that followers have not yet acknowledged."""
REQUESTS_PERCENT: Final = 15
"""The share of the memory budget for client writes that have not yet been answered."""
REQUESTS_BYTES_MIN: Final = 16 * MIB
CACHES_PERCENT_MIN: Final = 10
INDEXES_PERCENT: Final = 50
INDEXES_PERCENT_IN_MEMORY: Final = 80
"""The share of the budget for search indexes with the `hash` engine, which has no memtables or caches."""
FIXED_PERCENT_MAX: Final = 60
"""The most that replica overhead, search indexes and heap waste may take from the budget before the rest is
divided into shares.
"""
REPLICA_BYTES: Final = 512 * KIB
"""The measured memory overhead of a replica in a disk engine: per-slot arrays and an open store."""
PROCESS_BYTES: Final = 128 * MIB
"""The memory that a process needs besides its data: the interpreter, thread stacks and free blocks."""
WINDOW_BYTES_MIN: Final = 64 * KIB
"""The smallest window of unacknowledged log entries that a leader may have for one follower."""


class SharedCache(Protocol):
    """A cache that all groups share and that enforces its own size limit."""

    @property
    def bytes(self) -> int: ...
    def limit(self, bytes_max: int) -> None: ...


class NoCache:
    """An always empty placeholder for a shared cache that the node doesn't have."""

    bytes = 0

    def limit(self, bytes_max: int) -> None:
        """Ignore the limit, since nothing is cached."""


class MemoryBudget:
    """Sets the memory limits of a node's caches and buffers.

    Until `attach` is called, it assumes a machine of fixed size, which keeps simulations deterministic.
    """

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        links: Links,
        requests: RequestRouter,
        prefetcher: Prefetcher,
        checkpoints: Checkpoints,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._fixed_bytes = context.awake.total(_fixed_bytes)
        self._keys = context.awake.total(lambda replica: replica.applier.keyspace.key_count)
        self._memtables_bytes_max = UNLIMITED
        self._lacking = context.awake.total(_lacking_followers)
        self._links = links
        self._requests = requests
        self._prefetcher = prefetcher
        self._checkpoints = checkpoints
        self._caches = EngineCaches(replicas, context.awake, checkpoints)
        self._log_cache: SharedCache = NoCache()
        self._block_cache: SharedCache = NoCache()
        self.system = SystemMemory(16 * GIB, 16 * GIB)
        self._read_system: Callable[[], SystemMemory] = lambda: self.system
        self._feedback: HeapFeedback | None = None
        self._withheld_bytes = 0
        self.indexes_bytes = 0
        """The total size of the search indexes, which they update themselves."""
        self.bytes = 0
        """The total memory budget of this process."""
        self._replicas_bytes = 0
        self._shared_bytes = 0
        """The budget that remains after fixed overhead, and to which the percentages apply."""
        self.review()

    def attach(
        self,
        read_system: Callable[[], SystemMemory],
        heap: Heap,
        *,
        log_cache: SharedCache,
        block_cache: SharedCache,
    ) -> None:
        """Start using the real system's memory limits, and managing the given heap and caches."""
        self._read_system, self._log_cache, self._block_cache = read_system, log_cache, block_cache
        keys_bytes = self._context.awake.total(statistics.used_bytes)
        self._feedback = HeapFeedback(
            heap,
            self._context.scheduler,
            self._replicas,
            used_bytes=lambda: keys_bytes() + sum(self.parts().values()),
            resident_bytes_max=lambda: self._context.share.by_slots(self.system.container),
        )
        self.system = read_system()
        self.review()

    @property
    def idle(self) -> bool:
        """Whether no gradual cache eviction is in progress, so the node may tick less often."""
        return not self._caches.is_shrinking

    @property
    def indexes_bytes_max(self) -> int:
        """The memory limit for search indexes, which a machine's processes share in proportion to slots."""
        config = self._context.config
        percent = INDEXES_PERCENT_IN_MEMORY if config.engine == "hash" else INDEXES_PERCENT
        return self._context.share.by_slots(self.bytes * max(1, config.processes)) * percent // 100

    def review(self) -> None:
        """Recompute the memory budget and its shares from the current settings and replicas."""
        config = self._context.config
        self.bytes = self.system.budget(config.memory_budget, max(1, config.processes))
        buffers = (
            self.bytes * LOG_CACHE_PERCENT // 100 + self.indexes_bytes
            if config.engine == "hash"
            else self.bytes
        )
        share = self._context.share
        share.machine_bytes = min(self.system)
        share.room_bytes = share.by_slots(share.machine_bytes) - PROCESS_BYTES - buffers
        self._replicas_bytes = self._fixed_bytes()
        fixed_bytes = self._replicas_bytes + self._withheld_bytes + self.indexes_bytes
        self._shared_bytes = self.bytes - min(fixed_bytes, self.bytes * FIXED_PERCENT_MAX // 100)
        self._log_cache.limit(min(config.log_cache_bytes, self._share(LOG_CACHE_PERCENT)))
        self._requests.bytes_max = max(self._share(REQUESTS_PERCENT), REQUESTS_BYTES_MIN)
        if config.engine == "rocksdb":
            self._limit_block_cache()
        if config.engine == "btree":
            self._limit_pages()
        self.enforce()

    def enforce(self) -> None:
        """Keep the memtables, the caches and the messages to followers within their shares."""
        self._limit_engines()
        self._limit_appends()

    def read_system(self) -> None:
        """Reread the system's memory limits, because a container can be resized."""
        self.system = self._read_system()
        self.check_heap(even_if_idle=True)

    def has_room(self, size: int) -> bool:
        """Return whether `size` more bytes fit under the limits that the kernel sets for this process."""
        return self._feedback is None or self._feedback.has_room(size)

    def purge(self) -> None:
        """Start returning all unused memory to the kernel, for MEMORY PURGE."""
        if self._feedback is not None:
            self._feedback.purge.start(1.0 if self._context.config.engine == "hash" else None)

    @property
    def is_purging(self) -> bool:
        return self._feedback is not None and self._feedback.purge.is_running

    def check_heap(self, *, even_if_idle: bool = False) -> None:
        """Purge a fragmented heap, or with a disk engine, reduce the usable budget by what it wastes."""
        config, feedback = self._context.config, self._feedback
        if feedback is None:
            return
        if config.engine == "hash":
            if even_if_idle or self._context.awake.replicas:
                feedback.purge_if_due()
        elif not config.engine_memory_bytes:
            withholds_more = feedback.check(self._context.now_ms(), self.bytes)
            self._withheld_bytes = feedback.withheld_bytes
            if withholds_more:
                self.review()

    def parts(self) -> dict[str, int]:
        """Return the bytes of memory in use, broken down by consumer."""
        cached = self._caches.bytes
        return {
            "memtables": self._checkpoints.memtables.bytes,
            "keys": cached[Cached.KEYS],
            "collections": cached[Cached.COLLECTIONS],
            "members": cached[Cached.MEMBERS],
            "block_cache": self._block_cache.bytes,
            "log_cache": self._log_cache.bytes,
            "links": sum(map(self._links.queued_bytes, self._links.by_peer)),
            "requests": self._requests.bytes + self._prefetcher.bytes,
            "clients": self._context.clients.held_bytes,
            "replicas": self._replicas_bytes,
            "indexes": self.indexes_bytes,
            "waste": self._withheld_bytes,
        }

    def _share(self, percent: int) -> int:
        return self._shared_bytes * percent // 100

    def _limit_block_cache(self) -> None:
        """Let the block cache grow with the number of keys, at the expense of the engines' caches."""
        wanted = min(self._keys() * BLOCK_CACHE_BYTES_PER_KEY, self._share(BLOCK_CACHE_PERCENT_MAX))
        room = self._block_cache.bytes + self._room_for_caches() - self._share(CACHES_PERCENT_MIN)
        self._block_cache.limit(max(min(wanted, room), self._share(BLOCK_CACHE_PERCENT)))

    def _limit_pages(self) -> None:
        """Keep the memtables small, unless a checkpoint of any size has room for the pages that it copies."""
        bytes_max = self._checkpoints.pooled_bytes_max = self.bytes * PAGES_PERCENT // 100
        stores = [each.disk.store for each in self._replicas.values() if each.disk is not None]
        self._memtables_bytes_max = UNLIMITED
        if any(store.usage(UNLIMITED).copied_bytes > bytes_max for store in stores):
            self._memtables_bytes_max = max(bytes_max // PAGES_FACTOR, MEMTABLES_BYTES_MIN)

    def _room_for_caches(self) -> int:
        return self.bytes - sum(self.parts().values()) + sum(self._caches.bytes)

    def _limit_engines(self) -> None:
        if not self._replicas_bytes and self._context.config.engine == "hash":
            return
        config, memtables = self._context.config, self._checkpoints.memtables
        if config.engine_memory_bytes:
            memtables.limit(0)
            self._caches.limit(0, 0)
            return
        # The log must keep whatever is only in memtables.  Half of its limit is left for the followers'
        # tails.
        bytes_max = min(self._share(MEMTABLES_PERCENT), config.log_bytes_max // 2)
        bytes_max = min(bytes_max, self._checkpoints.room.memtable_bytes_max, self._memtables_bytes_max)
        # Memtables then count toward `maxmemory`, and must not cause writes to be rejected.
        if config.maxmemory and not self._context.evicts:
            bytes_max = min(bytes_max, max(config.share(config.maxmemory) // 2, MEMTABLES_BYTES_MIN))
        memtables.limit(bytes_max)
        self._caches.limit(max(self._room_for_caches(), self._share(CACHES_PERCENT_MIN)), self.bytes)

    def _limit_appends(self) -> None:
        """Divide the memory for in-flight entries among all followers that are behind, even offline ones."""
        config, awake = self._context.config, self._context.awake.replicas
        leaders = [replica.raft for replica in awake.values() if replica.raft.progress]
        if not leaders:
            return
        lacking = self._lacking()
        window = max(self._share(APPENDS_PERCENT) >> max(lacking - 1, 0).bit_length(), WINDOW_BYTES_MIN)
        window = min(window, config.inflight_bytes_max)
        for raft in leaders:
            if raft.options.inflight_bytes_max != window:
                raft.options = dataclasses.replace(
                    raft.options,
                    inflight_bytes_max=window,
                    append_bytes_max=min(config.append_bytes_max, window),
                )


def _fixed_bytes(replica: Replica) -> int:
    return 0 if replica.disk is None else replica.watch_bytes + REPLICA_BYTES


def _lacking_followers(replica: Replica) -> int:
    raft = replica.raft
    if not raft.progress:
        return 0
    last_index = raft.log.last_index
    return sum([progress.match_index < last_index for progress in raft.progress.values()])
