"""The memtables of a node's replicas share one limit: decides whose checkpoint is due, and who must wait.

A memtable may grow until the limit leaves just room for the writes that arrive during its checkpoint.  So a
single busy group gets half of the limit, and each of many up to twice its equal part.  The largest is written
first, as that frees the most for the fixed cost of a checkpoint.

If checkpoints fall behind, apply waits: at the limit in the groups with large memtables, and at
`OVERDRAFT_SHARE` beyond it in all.  With `engine_memory_bytes` each engine has its own limits instead.
"""

from __future__ import annotations

import heapq
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.awake import Awake
    from redraft.replica.replica import Replica

HEADROOM_SHARE: Final = 8
"""Checkpoints begin when less than 1/8 of the limit is free, or earlier."""
OVERDRAFT_SHARE: Final = 8
"""Groups with small memtables go on until the limit is exceeded by 1/8."""
BEGUN_AT_ONCE_MAX: Final = 4
"""Checkpoints that begin in one tick; each takes the node about a millisecond."""
_NEVER: Final = sys.maxsize


class Memtables:
    """Counts the memtables of a node."""

    def __init__(self, replicas: Mapping[int, Replica], awake: Awake, work: PendingWork) -> None:
        self._awake = awake
        self._replicas = replicas
        self._work = work
        self._bytes_max = 0
        """0 if the engines have their own limits."""
        self._active: dict[int, int] = {}
        """By group: the size of the memtable that takes its writes."""
        self._immutable: dict[int, int] = {}
        """By group: that of the memtable which a checkpoint is writing."""
        self.bytes = 0
        """The sum of both."""
        self._stall_bytes = _NEVER
        self._nothing_due = (0, 0)
        """The size and the limit when `due` last found no group."""
        awake.on_remove.append(self._forget)

    def limit(self, bytes_max: int) -> None:
        """Set the limit, and count the replicas again that are awake: they may have got another engine."""
        self._bytes_max = bytes_max
        for group, replica in self._awake.replicas.items():
            engine = replica.disk
            if engine is None:
                self._forget(group)
                continue
            self.bytes += engine.dirty_bytes - self._active.get(group, 0)
            self._active[group] = engine.dirty_bytes
            if not engine.checkpointing:
                self.bytes -= self._immutable.pop(group, 0)
            if bytes_max:
                engine.stall_bytes = self._stall_bytes
        self._stall_if_full()

    def _forget(self, group: int) -> None:
        self.bytes -= self._active.pop(group, 0) + self._immutable.pop(group, 0)

    def applied(self, group: int, dirty_bytes: int) -> None:
        """A group has applied entries.  One turn may do that in all groups, so it can't wait for a tick."""
        self.bytes += dirty_bytes - self._active.get(group, 0)
        self._active[group] = dirty_bytes
        if self.bytes > self._bytes_max > 0:
            self._stall_if_full()

    def checkpoint_begins(self, group: int, dirty_bytes: int) -> None:
        """A group's memtable becomes immutable."""
        self.bytes += dirty_bytes - self._active.get(group, 0) - self._immutable.get(group, 0)
        self._active[group], self._immutable[group] = 0, dirty_bytes

    def checkpoint_ended(self, group: int) -> None:
        """A group's immutable memtable is gone."""
        self.bytes -= self._immutable.pop(group, 0)
        self._stall_if_full()

    def due(self) -> list[int]:
        """Return the groups whose checkpoints should begin, the largest memtable first."""
        active, free = self._active, self._bytes_max - self.bytes
        if not self._bytes_max or not active or free > self._bytes_max // 2:
            return []
        if (self.bytes, self._bytes_max) == self._nothing_due:
            return []
        largest = heapq.nlargest(BEGUN_AT_ONCE_MAX, active, key=active.__getitem__)
        wanted = max(active[largest[0]], self._bytes_max // HEADROOM_SHARE)
        due = []
        for group in largest:
            if free > wanted or not active[group]:
                break
            due.append(group)
            free += active[group]
        if not due:
            self._nothing_due = self.bytes, self._bytes_max
        return due

    def _stall_if_full(self) -> None:
        excess, overdraft = self.bytes - self._bytes_max, self._bytes_max // OVERDRAFT_SHARE
        if excess <= 0 or not self._bytes_max:
            stall_bytes = _NEVER
        else:
            stall_bytes = overdraft // len(self._active) if excess <= overdraft else -1
        if stall_bytes == self._stall_bytes:
            return
        has_more_room, self._stall_bytes = stall_bytes > self._stall_bytes, stall_bytes
        for replica in self._replicas.values():
            if (engine := replica.disk) is not None:
                engine.stall_bytes = stall_bytes
                if has_more_room and replica.applier.applied_index < replica.raft.commit_index:
                    self._work.stepped(replica)
