"""Keeps all memtables of a node within one limit, by scheduling checkpoints and stalling writes.

A memtable may grow until there is just enough room for the writes that will arrive during its checkpoint.  A
single busy group thus gets half of the limit, and each of many gets up to twice an equal share.  The largest
memtable is flushed first, since that frees the most memory for the fixed cost of a checkpoint.

If checkpoints fall behind, groups with large memtables stop applying entries at the limit, and all groups
stop a little beyond it.  A checkpoint withholds half of the remaining room at first, and releases it ever
more slowly, so that writes slow down instead of stopping until its end.

If `engine_memory_bytes` is set, each engine has its own limits instead.
"""

from __future__ import annotations

import heapq
import sys
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.awake import Awake
    from redraft.replica.replica import Replica

HEADROOM_SHARE: Final = 8
"""Checkpoints start at the latest when only 1/8 of the memtable limit is free."""
OVERDRAFT_SHARE: Final = 8
"""Groups with small memtables keep applying entries until the node's limit is exceeded by 1/8."""
BEGUN_AT_ONCE_MAX: Final = 4
"""The maximum number of checkpoints started in one tick.  Starting one takes about a millisecond."""
RELEASED_BYTES_PER_MS: Final = 64 << 10
"""The rate at which a checkpoint begins to release the room that it withholds."""
_NEVER: Final = sys.maxsize


class Memtables:
    def __init__(
        self, replicas: Mapping[int, Replica], awake: Awake, work: PendingWork, now_ms: Callable[[], float]
    ) -> None:
        self._now_ms = now_ms
        self._awake = awake
        self._replicas = replicas
        self._work = work
        self._bytes_max = 0
        """The limit for all memtables together, or 0 if each engine has its own."""
        self._active: dict[int, int] = {}
        """Maps each group to the size in bytes of the memtable that receives its writes."""
        self._immutable: dict[int, int] = {}
        """Maps each group to the size in bytes of the memtable that a checkpoint is flushing."""
        self.bytes = 0
        """The total size of all active and immutable memtables."""
        self._withholding = (0, 0.0)
        """The room that the running checkpoint withheld at first, and when that was."""
        self._withheld_bytes = 0
        self._stall_bytes = _NEVER
        self._nothing_due = (0, 0)
        """The total size and the limit when `due` last found nothing to flush, to avoid searching again."""
        awake.on_remove.append(self._forget)

    def limit(self, bytes_max: int) -> None:
        """Set the memtable limit, and recount the awake replicas in case their engines were replaced."""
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
        first, since_ms = self._withholding
        released = int((self._now_ms() - since_ms) * RELEASED_BYTES_PER_MS)
        self._withheld_bytes = first * first // (first + released + 1) if self._immutable else 0
        self._stall_if_full()

    def _withhold(self) -> None:
        self._withheld_bytes = max(self._bytes_max - self.bytes, 0) // 2 if self._immutable else 0
        self._withholding = self._withheld_bytes, self._now_ms()

    def _forget(self, group: int) -> None:
        self.bytes -= self._active.pop(group, 0) + self._immutable.pop(group, 0)

    def applied(self, group: int, dirty_bytes: int) -> None:
        """Record a memtable's new size after entries were applied, and stall if the node is over its limit.

        The check can't wait for a tick, because one turn of the event loop may apply entries in every group.
        """
        self.bytes += dirty_bytes - self._active.get(group, 0)
        self._active[group] = dirty_bytes
        if self.bytes + self._withheld_bytes > self._bytes_max > 0:
            self._stall_if_full()

    def checkpoint_begins(self, group: int, dirty_bytes: int) -> None:
        """Record that a checkpoint has frozen a group's active memtable."""
        self.bytes += dirty_bytes - self._active.get(group, 0) - self._immutable.get(group, 0)
        self._active[group], self._immutable[group] = 0, dirty_bytes
        if len(self._immutable) == 1:
            self._withhold()

    def checkpoint_ended(self, group: int) -> None:
        """Record that a group's immutable memtable was flushed, and resume stalled groups if possible."""
        self.bytes -= self._immutable.pop(group, 0)
        self._withhold()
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
        excess = self.bytes + self._withheld_bytes - self._bytes_max
        overdraft = self._bytes_max // OVERDRAFT_SHARE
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
