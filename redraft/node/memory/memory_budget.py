"""A node's memory budget (`memory_budget`): divides it among all that keeps data in memory by choice.

Memtables, the log's entries, the messages to followers, unanswered writes and the block cache each have a
limit, a share of the budget.  The engines' caches get what is not in use, so they give way to the others, to
clients' buffers, to search indexes and to the fixed memory of each replica.  The keys of the engine `hash`
are no cache: `maxmemory` limits them.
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
from redraft.replica.replica import Replica
from redraft.storage.engine.interface import Cached

MEMTABLES_PERCENT: Final = 50
MEMTABLES_BYTES_MIN: Final = 4 * MIB
"""However low `maxmemory` is."""
BLOCK_CACHE_PERCENT: Final = 20
LOG_CACHE_PERCENT: Final = 10
APPENDS_PERCENT: Final = 10
"""For entries that followers have not acknowledged."""
REQUESTS_PERCENT: Final = 15
"""For clients' writes that are not answered."""
REQUESTS_BYTES_MIN: Final = 16 * MIB
CACHES_PERCENT_MIN: Final = 10
INDEXES_PERCENT: Final = 50
INDEXES_PERCENT_IN_MEMORY: Final = 80
"""The engine `hash` has no memtables or caches, which leaves more for search indexes."""
FIXED_PERCENT_MAX: Final = 60
"""The shares are of what the replicas' fixed memory and the heap's waste leave; these count up to so much."""
REPLICA_BYTES: Final = 512 * KIB
"""The fixed memory of a replica on disk (measured): arrays by slot, and an open store."""
PROCESS_BYTES: Final = 128 * MIB
"""What a process needs besides its data: the interpreter, the stacks of its threads, and free blocks."""
WINDOW_BYTES_MIN: Final = 64 * KIB
"""Of one group's entries in flight to one follower."""


class SharedCache(Protocol):
    """A cache for all groups that keeps within a limit by itself."""

    @property
    def bytes(self) -> int: ...
    def limit(self, bytes_max: int) -> None: ...


class NoCache:
    """Stands in where a node has no such cache."""

    bytes = 0

    def limit(self, bytes_max: int) -> None:
        """Do nothing."""


class MemoryBudget:
    """Divides the budget.  Until `attach` it assumes a fixed machine, so that simulations repeat."""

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
        self._fixed_bytes = context.awake.total(_fixed_bytes)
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
        """The search indexes keep their total size here."""
        self.bytes = 0
        """The budget."""
        self._replicas_bytes = 0
        self._shared_bytes = 0
        """What the shares are of."""
        self.review()

    def attach(
        self,
        read_system: Callable[[], SystemMemory],
        heap: Heap,
        *,
        log_cache: SharedCache,
        block_cache: SharedCache,
    ) -> None:
        """Go by the limits of a real process, and take charge of its caches."""
        self._read_system, self._log_cache, self._block_cache = read_system, log_cache, block_cache
        self._feedback = HeapFeedback(heap)
        self.system = read_system()
        self.review()

    @property
    def idle(self) -> bool:
        """Whether it needs no frequent ticks."""
        return not self._caches.is_shrinking

    @property
    def indexes_bytes_max(self) -> int:
        """The limit of the search indexes.  A machine's processes divide it by slots, like their keys."""
        config = self._context.config
        percent = INDEXES_PERCENT_IN_MEMORY if config.engine == "hash" else INDEXES_PERCENT
        return self._context.share.by_slots(self.bytes * max(1, config.processes)) * percent // 100

    def review(self) -> None:
        """Set the shares by the settings and the replicas as they are now."""
        config = self._context.config
        self.bytes = self.system.budget(config.memory_budget, max(1, config.processes))
        buffers = (
            self.bytes * LOG_CACHE_PERCENT // 100 + self.indexes_bytes
            if config.engine == "hash"
            else self.bytes
        )
        share = self._context.share
        share.room_bytes = share.by_slots(min(self.system)) - PROCESS_BYTES - buffers
        self._replicas_bytes = self._fixed_bytes()
        fixed_bytes = self._replicas_bytes + self._withheld_bytes + self.indexes_bytes
        self._shared_bytes = self.bytes - min(fixed_bytes, self.bytes * FIXED_PERCENT_MAX // 100)
        self._log_cache.limit(min(config.log_cache_bytes, self._share(LOG_CACHE_PERCENT)))
        self._requests.bytes_max = max(self._share(REQUESTS_PERCENT), REQUESTS_BYTES_MIN)
        self._block_cache.limit(self._share(BLOCK_CACHE_PERCENT))
        self.enforce()

    def enforce(self) -> None:
        """Keep the memtables, the caches and the messages to followers within their shares."""
        self._limit_engines()
        self._limit_appends()

    def read_system(self) -> None:
        """Read the system's limits again, because a container may be resized."""
        self.system = self._read_system()

    def check_heap(self) -> None:
        """Take what the heap wastes off the budget."""
        config, feedback = self._context.config, self._feedback
        if feedback is not None and config.engine != "hash" and not config.engine_memory_bytes:
            withholds_more = feedback.check(self._context.now_ms(), self.bytes)
            self._withheld_bytes = feedback.withheld_bytes
            if withholds_more:
                self.review()

    def parts(self) -> dict[str, int]:
        """Return the bytes in use, by what uses them."""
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

    def _limit_engines(self) -> None:
        if not self._replicas_bytes and self._context.config.engine == "hash":
            return
        config, memtables = self._context.config, self._checkpoints.memtables
        if config.engine_memory_bytes:
            memtables.limit(0)
            self._caches.limit(0, 0)
            return
        # What is in memtables is applied again after a crash; the other half of the log is for its tails.
        bytes_max = min(self._share(MEMTABLES_PERCENT), config.log_bytes_max // 2)
        if config.maxmemory and not self._context.evicts:  # it counts the memtables then, and refuses writes
            bytes_max = min(bytes_max, max(config.share(config.maxmemory) // 2, MEMTABLES_BYTES_MIN))
        memtables.limit(bytes_max)
        unused = self.bytes - sum(self.parts().values()) + sum(self._caches.bytes)
        self._caches.limit(max(unused, self._share(CACHES_PERCENT_MIN)), self.bytes)

    def _limit_appends(self) -> None:
        """Divide the share among the followers that lack entries, also those that are away."""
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
