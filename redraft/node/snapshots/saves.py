"""Implements SAVE and BGSAVE, which write a snapshot or checkpoint of every local replica.

Writes are already durable in the log.  Saving only shortens the log, and with it the next startup.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from redraft.node.hosting.jobs import SingleTask
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import sleep
from redraft.replica.replica import Replica


def last_save_of(nodes: Sequence[Mapping[str, int]]) -> int:
    """Return when all nodes had last saved, given their `Saves.times`.  Nodes of 0.9 lack the newer ones.

    Programs wait for this time to change, so it stands still until the last node has done its part.
    """
    name = "earlier_unix_s" if any(each.get("is_due") for each in nodes) else "last_unix_s"
    return min(each.get(name, each["last_unix_s"]) for each in nodes)


class Saves:
    """Runs one save at a time, and keeps the statistics that INFO reports about saves."""

    def __init__(self, context: NodeContext, write_all: Callable[[], bool]) -> None:
        """Set up saving.  `write_all` must wait until all replicas are on disk, or return False."""
        self._context = context
        self._write_all = write_all
        self._saving = SingleTask(context.scheduler, self._save)
        self.began_ms: float | None = None
        """When the current save started, or None if none is running."""
        self.last_unix_s = int(context.wall_ms() / 1000)
        self.last_seconds = -1
        self.has_failed = False
        self.count = 0
        self.is_due = False
        """Whether this node has yet to finish its part of a save of all nodes."""
        self.earlier_unix_s = self.last_unix_s
        """What `last_unix_s` was when the latest save of all nodes began."""
        self._ended_ms = context.now_ms()
        self._writes: dict[int, int] = {}
        """Maps each group to its count of applied writes when the last save began."""
        self.unsaved_writes = context.awake.total(self._unsaved_writes)
        """Returns the number of logged commands that were applied since the last save began."""

    def times(self) -> dict[str, int]:
        return {"last_unix_s": self.last_unix_s, "earlier_unix_s": self.earlier_unix_s, "is_due": self.is_due}

    def _unsaved_writes(self, replica: Replica) -> int:
        return abs(replica.applier.writes - self._writes.get(replica.group.group_id, 0))

    def begin_if_due(self) -> None:
        """Start a save if the time and write count of any point in the `save` setting are reached."""
        points = self._context.config.save
        if not points or self.began_ms is not None:
            return
        passed_s = (self._context.now_ms() - self._ended_ms) / 1000
        written = self.unsaved_writes()
        if any(
            passed_s >= seconds and written >= writes
            for seconds, writes in zip(points[::2], points[1::2], strict=True)
        ):
            self.begin()

    def begin(self, *, with_all_nodes: bool = False) -> None:
        """Start a save at the next tick, replacing any save in progress."""
        if with_all_nodes:
            self.is_due, self.earlier_unix_s = True, self.last_unix_s
        self._saving.cancel()
        self._saving.start()

    def cancel(self) -> None:
        """Stop the current save from starting more snapshots.

        It counts as neither a success nor a failure.
        """
        self._saving.cancel()
        self._end(is_saved=False)

    def _save(self) -> None:
        context = self._context
        self.began_ms = context.now_ms()
        sleep()
        context.awake.wake_all()
        self._writes = {group: each.applier.writes for group, each in context.awake.replicas.items()}
        self.has_failed = not self._write_all()
        self.last_seconds = int((context.now_ms() - self.began_ms) / 1000)
        self._end(is_saved=not self.has_failed)

    def _end(self, *, is_saved: bool) -> None:
        self.began_ms, self._ended_ms = None, self._context.now_ms()
        if is_saved:
            self.count += 1
            self.is_due = False
            self.last_unix_s = int(self._context.wall_ms() / 1000)
        else:
            self._context.awake.wake_all()
            self._writes = {}
