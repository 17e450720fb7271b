"""Measures a node's health: its free disk space, its memory use, and whether it keeps up with its logs.

Every Ping and Pong carries the result to the peers as flags.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from enum import IntFlag
from typing import Final

from redraft.accel.record import RECORD_HEADER_BYTES
from redraft.base.apply_format import REQUEST_MEMORY_BYTES_MIN
from redraft.base.denial import IndexedPrefixes
from redraft.base.files import NO_SPACE
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_room import DiskRoom
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.stalls import Stalls
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.messages import (
    DISK_FULL,
    INDEXES_FULL,
    LAGGING,
    LOADING,
    OVER_MEMORY,
    SICK,
    STALL_LEVEL_SHIFT,
    STOPPING,
)
from redraft.replica import statistics
from redraft.replica.proposals import no_room
from redraft.replica.replica import Replica
from redraft.replica.request_batch import uses_reserve
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.topology.state import TOPOLOGY_GROUP

REJECTED_MS: Final = 10_000.0
"""How long an entry that didn't fit counts as waiting for space, unless it is offered again."""

log = logging.getLogger("redraft.node")

_TERM_BEGINNINGS: Final = frozenset((EntryKind.NOOP, EntryKind.TIMELINE))
BACKLOG_ENTRIES_MAX: Final = 64
STANDBY_ROOM_PERCENT: Final = 70
"""The part of the memory for keys and requests up to which a standby's keys may exceed `maxmemory`."""
LARGE_EXCESS: Final = 0.1
SHORTFALLS_MAX: Final = 4
"""A node rejects writes after more than this many consecutive measurements with too few evictable keys.

A measurement counts only if the node exceeds `maxmemory` by more than the fraction LARGE_EXCESS.
"""


class IndexState(IntFlag):
    """What keeps a replica's search indexes from being ready.  The values are sent to peers."""

    READY = 0
    BUILDING = 1
    """Queries would have to wait, and so should a change that relies on this replica."""
    IMPORTING = 2
    """Queries are answered, but the keys of a migration have not been indexed yet."""
    UNUSABLE = 4
    """Queries should go elsewhere, for a reason that no change needs to wait for."""


def has_backlog(replica: Replica) -> bool:
    """Return whether a replica's unapplied entries would noticeably delay clients, as after a snapshot.

    The entries from before a restart always count, because even a few large ones find all caches empty.
    """
    unapplied = range(replica.applier.applied_index + 1, replica.raft.commit_index + 1)
    return len(unapplied) > BACKLOG_ENTRIES_MAX or (bool(unapplied) and unapplied.start in replica.opened_log)


class Health:
    __slots__ = (
        "_behind", "_committed", "_context", "_disk_full", "_log", "_rejected_bytes", "_rejected_ms",
        "_replicas", "_shortfalls", "_spared_bytes", "_stored_bytes", "_used_bytes", "awaits_expiry",
        "full_prefixes", "has_dropped_index", "indexes_full", "is_in_wrong_cluster", "is_lagging",
        "lost_file", "over_memory", "request_memory", "room", "search_peers", "spare_memory", "stall_cause",
        "stall_level", "stalls", "write_memory",
    )  # fmt: skip
    awaits_expiry: Callable[[int], bool]
    """Returns whether expired keys may account for an excess over `maxmemory`.  `Eviction` sets it."""

    def __init__(
        self,
        context: NodeContext,
        node_log: NodeLog,
        replicas: Mapping[int, Replica],
        stalls: Stalls,
        room: DiskRoom,
    ) -> None:
        self.room = room
        self.stalls = stalls
        self.lost_file = ""
        """A file that was deleted under the node, or "".  `redraft.node.hosting.file_check` sets this."""
        self.stall_cause = ""
        """The stall that makes this node sick, or "".  `node.peers.sickness` sets this and the level."""
        self.stall_level = 0
        self.is_in_wrong_cluster: Callable[[], bool] = lambda: False
        """Returns whether this node is alone, but was told to join another cluster (`ClusterCheck`)."""
        self.has_dropped_index = False
        """Whether a replica has given up a search index for its size or after an error.  Search sets this."""
        self.indexes_full = False
        """Whether the search indexes are full.  `node.control.index_health` sets this and the next two."""
        self.full_prefixes: dict[int, IndexedPrefixes] = {}
        """Maps each group of which a voter has full indexes to the prefixes of keys that must not grow."""
        self.search_peers: dict[int, int] = {}
        """Maps groups whose local indexes are not ready to a voter whose indexes are."""
        self._context = context
        self._replicas = replicas
        self._stored_bytes = context.awake.total(statistics.kept_bytes)
        self._spared_bytes = context.awake.total(statistics.spared_bytes)
        self._used_bytes = context.awake.total(statistics.used_bytes)
        self._disk_full = False
        self._behind: list[Replica] = []
        """The replicas that had a backlog at the last measurement."""
        self._log = node_log
        self._rejected_bytes, self._rejected_ms = 0, 0.0
        """The size of the last batch that didn't fit into the log, or 0 once there is room for it."""
        self.over_memory = False
        """Whether the keys exceed `maxmemory` and eviction can't free enough of them."""
        self._shortfalls = 0
        self.request_memory = UNLIMITED
        """The bytes that one request may allocate (`storage.keyspace.budget`), as last measured."""
        self.spare_memory = UNLIMITED
        """The same, but at least the setting's default, which is half of the free memory."""
        self.write_memory = UNLIMITED
        """The budget of a write.  On a standby, where only the owner writes, it is `spare_memory`."""
        self.is_lagging = True
        """Whether, at the last check, a replica hadn't applied what was committed by the check before."""
        self._committed: dict[int, int] | None = None

    def has_room(self, size: int) -> bool:
        """Return whether the log has room for `size` bytes.  With 0, return whether it accepts any entries.

        Log space is preallocated, so an engine may notice a full disk first.  That also counts as no room,
        because further writes would stall apply, and with it all reads.
        """
        return self._log.has_room(size) and not self._context.checkpoints_fail

    @property
    def is_full(self) -> bool:
        """Whether the node is rejecting writes for lack of disk space.  Smaller writes may still fit."""
        return not self.has_room(self._rejected_bytes)

    @property
    def sickness(self) -> str:
        """Why this node is sick, or ""."""
        return f"its file {self.lost_file} has been deleted" if self.lost_file else self.stall_cause

    @property
    def write_refusal(self) -> bytes:
        """The reply to a batch that `has_room_for` has refused."""
        return no_room("files have been deleted" if self.lost_file else self.shortage)

    @property
    def shortage(self) -> str:
        """The system's error if the node has no room for lack of open files or memory, and otherwise ""."""
        context = self._context
        number = context.checkpoint_errno if context.checkpoints_fail else self._log.shortage_errno()
        return os.strerror(number) if number and number not in NO_SPACE else ""

    @property
    def has_miscounts(self) -> bool:
        return bool(self._context.miscounts)

    @property
    def is_loading(self) -> bool:
        """Whether this node leads a group that can't serve until its replica has applied a backlog."""
        return any(each.leads and each.clock is None for each in self._behind)

    def free_bytes(self) -> int | None:
        """Return the free disk space beyond the reserve, or None if the file system doesn't report it."""
        free, room = self._log.free_bytes(), self.room.bytes
        return free if free is None or room is None else max(min(free, room), 0)

    @property
    def refuses_writes(self) -> bool:
        """Whether the node can't write, or its lack of room makes one of its groups deny new data."""
        return self.is_full or (self.room.is_short and self.room.is_denying())

    def has_room_for(self, batch: bytes) -> bool:
        """Return whether the log can keep a request batch.  If it doesn't fit, mark the disk as full."""
        if self.lost_file and not uses_reserve(batch):
            return False
        if self.has_room(len(batch)):
            return True
        self._rejected_bytes, self._rejected_ms = len(batch), self._context.now_ms()
        return uses_reserve(batch) and self._log.has_reserved_room(len(batch))

    def has_room_for_entries(self, entries: Sequence[Entry]) -> bool:
        """Return whether the log can keep a leader's entries.  If they don't fit, mark the disk as full.

        Entries that wait for a segment would stop the garbage collection that frees the space for it.  The
        entry that begins a term always fits.
        """
        size = 0
        for entry in entries:  # This runs for every append, and a loop is cheaper than a generator.
            if entry.kind not in _TERM_BEGINNINGS:
                size += len(entry.data) + RECORD_HEADER_BYTES
        if not size or self._log.has_reserved_room(size):
            return True
        self._rejected_bytes, self._rejected_ms = size, self._context.now_ms()
        return False

    def measure(self) -> None:
        """Measure memory use and apply backlogs, and log when the disk fills up or has room again."""
        config = self._context.config
        self._behind = [
            each
            for each in filter(has_backlog, self._context.awake.replicas.values())
            if not each.applier.guard.set_aside
        ]
        is_full = self.is_full
        if not is_full or self._context.now_ms() > self._rejected_ms + REJECTED_MS:
            self._rejected_bytes = 0
        if self._disk_full != is_full:
            self._disk_full = is_full
            if is_full and self.shortage:
                log.error("this node can't write to %s, and rejects writes: %s", config.dir, self.shortage)
            elif is_full:
                log.error("the disk of %s is full: this node rejects writes until space is freed", config.dir)
            else:
                log.info("the disk of %s has space again: this node accepts writes", config.dir)
        free = self._context.share.room_bytes - self._used_bytes()
        self.request_memory = max(config.request_memory or free // 2, REQUEST_MEMORY_BYTES_MIN)
        self.spare_memory = max(self.request_memory, free // 2)
        self.write_memory, limit = self.request_memory, self._context.share.maxmemory
        if self._context.role.is_standby:
            self.write_memory, limit = self.spare_memory, self.standby_maxmemory
        excess = self.counted_bytes() - limit if config.maxmemory else 0
        self._shortfalls = self._shortfalls + 1 if self._lacks_volatile_keys(excess) else 0
        is_over = excess > 0 and (self._shortfalls > SHORTFALLS_MAX or not self.evictable_sizes())
        self.over_memory = is_over and (self.over_memory or not self.awaits_expiry(excess))

    @property
    def standby_maxmemory(self) -> int:
        """The limit that replaces `maxmemory` on a standby, which must accept what its source accepted."""
        share = self._context.share
        return share.maxmemory and max(share.maxmemory, share.room_bytes * STANDBY_ROOM_PERCENT // 100)

    def _lacks_volatile_keys(self, excess: int) -> bool:
        """Return whether a volatile policy has too few keys, at average size, to evict a large excess."""
        config, limit = self._context.config, self._context.share.maxmemory
        if excess <= limit * LARGE_EXCESS or not config.maxmemory_policy.startswith("volatile"):
            return False
        return excess > sum(map(statistics.volatile_bytes, self._replicas.values()))

    def measure_lag(self) -> None:
        """Check whether the replicas keep up with their commit indexes, which may take long after a start."""
        before, replicas = self._committed, self._context.awake.replicas
        self._committed = {group: replica.raft.commit_index for group, replica in replicas.items()}
        self.is_lagging = before is None or any(
            replica.applier.applied_index < before.get(group, 0) and not replica.applier.guard.set_aside
            for group, replica in replicas.items()
        )

    def used_bytes(self) -> int:
        """Return the size of all local replicas' keys.  Under an eviction policy, keys on disk count too."""
        return self._stored_bytes() if self._context.evicts else self._used_bytes()

    def counted_bytes(self) -> int:
        """Return the part of `used_bytes` that counts toward `maxmemory`."""
        return self.used_bytes() - (self._spared_bytes() if self._context.evicts else 0)

    def evictable_sizes(self) -> dict[int, int]:
        """Return the size of each local replica that has evictable keys, by group ID."""
        policy = self._context.config.maxmemory_policy
        return {
            group: statistics.evictable_bytes(replica)
            for group, replica in self._replicas.items()
            if self._context.evicts and group != TOPOLOGY_GROUP and statistics.can_evict(replica, policy)
        }

    @property
    def flags(self) -> int:
        """The health flags that this node sends in Ping and Pong."""
        return (
            (OVER_MEMORY if self.over_memory else 0)
            | (DISK_FULL if self.is_full else 0)
            | self.room.flags
            | (STOPPING if self._context.stop_announced else 0)
            | (LAGGING if self.is_lagging or self._behind else 0)
            | (LOADING if self.is_loading else 0)
            | (INDEXES_FULL if self.indexes_full else 0)
            | (SICK if self.sickness else 0)
            | self.stall_level << STALL_LEVEL_SHIFT
        )
