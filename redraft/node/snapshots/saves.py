"""SAVE and BGSAVE: a snapshot or checkpoint of each replica on this node, and what INFO says of them.

Writes are durable without it; it shortens the log, and so the next start.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica


class Saves:
    """The snapshot scheduler asks it for replicas that are due."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._wanted: dict[int, int] = {}
        """By group, the entry that its state on disk must have."""
        self.began_ms: float | None = None
        """None: no save is under way."""
        self.last_unix_s = int(context.clock.wall_ms() / 1000)
        self.last_seconds = -1
        self.has_failed = False
        self.count = 0
        self._ended_ms = context.now_ms()
        self._writes: dict[int, int] = {}
        """By group, the writes that were applied when the last save began."""
        self._written = context.awake.total(self._unsaved_writes)

    def _unsaved_writes(self, replica: Replica) -> int:
        return abs(replica.applier.writes - self._writes.get(replica.group.group_id, 0))

    def begin_if_due(self) -> None:
        """Follow the setting `save`."""
        points = self._context.config.save
        if not points or self.began_ms is not None:
            return
        passed_s = (self._context.now_ms() - self._ended_ms) / 1000
        written = self._written()
        if any(
            passed_s >= seconds and written >= writes
            for seconds, writes in zip(points[::2], points[1::2], strict=True)
        ):
            self.begin()

    def begin(self) -> None:
        """Save what the replicas have applied by the next tick."""
        self.began_ms, self._wanted = self._context.now_ms(), {}

    def cancel(self) -> None:
        """Begin no further snapshots for the save that is under way; it counts as neither done nor failed."""
        self.began_ms, self._ended_ms, self._writes = None, self._context.now_ms(), {}
        self._context.awake.wake_all()

    def unsaved(
        self, replicas: Mapping[int, Replica], saved_index: Callable[[Replica], int]
    ) -> list[Replica]:
        """Return the replicas that are still to be saved; the save ends when there are none."""
        if not self._wanted:
            self._context.awake.wake_all()
            self._writes = {group: each.applier.writes for group, each in replicas.items()}
            self._wanted = {group: each.applier.applied_index for group, each in replicas.items()}
        left = [each for group, each in replicas.items() if saved_index(each) < self._wanted.get(group, 0)]
        if not left:
            self.end(has_failed=False)
        return left

    def end(self, *, has_failed: bool) -> None:
        """End the save, if one is under way."""
        if self.began_ms is not None:
            self.last_seconds = int((self._context.now_ms() - self.began_ms) / 1000)
            self.began_ms, self.has_failed, self._ended_ms = None, has_failed, self._context.now_ms()
            if has_failed:
                self._context.awake.wake_all()
                self._writes = {}
            else:
                self.count += 1
                self.last_unix_s = int(self._context.clock.wall_ms() / 1000)
