"""Reports a node's long-running operations, with their progress and estimated time left.

The reports are for monitoring only.  No decision depends on them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from redraft.base.progress import BYTES, Countdown, Operation, TimeLeft
from redraft.node.control.controller import Controller
from redraft.node.control.migration_scheduler import MigrationScheduler
from redraft.node.control.split_driver import SplitDriver
from redraft.node.runtime.context import NodeContext
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
from redraft.storage.engine.disk_engine import DiskEngine

KINDS: Final = ("snapshot", "migration", "rebalance", "backup", "digest", "defrag", "freeing")
"""The kinds of long-running operations, which are also used as metric labels."""


class Operations:
    """Tracks the progress of long-running operations.

    The node calls `current` every second, so that even the first query gets an estimate of the time left.
    """

    def __init__(
        self,
        context: NodeContext,
        snapshots: SnapshotScheduler,
        migrations: MigrationScheduler,
        splits: SplitDriver,
        controller: Controller,
    ) -> None:
        self._context = context
        self._snapshots = snapshots
        self._migrations = migrations
        self._splits = splits
        self._controller = controller
        self._times_left: dict[tuple[str, str], TimeLeft] = {}
        self._countdowns: dict[str, Countdown] = {}

    def current(self) -> list[Operation]:
        """Return the operations in progress, and update their estimates of the time left."""
        context, operations = self._context, list(self._find())
        known, self._times_left = self._times_left, {}
        for each in operations:
            name = each.kind, each.subject
            time_left = self._times_left[name] = known.get(name) or TimeLeft()
            each.node, each.total = context.node_id, max(each.total, each.done)
            each.left_s = time_left.estimate(context.now_ms() / 1000, each.done, each.total)
        return operations

    def migrations(self) -> list[dict[str, Any]]:
        """Return the status of the migrations and splits run by this node.  Migrations get `remaining_s`."""
        statuses = self._migrations.status()
        left_s = {each.subject: each.left_s for each in self.current()} if statuses else {}
        timed = [each | {"remaining_s": left_s[f"migration {each['id']}"]} for each in statuses]
        return timed + self._splits.status()

    def _find(self) -> Iterator[Operation]:
        snapshots = self._snapshots
        awake = self._context.awake.replicas
        for group in awake:
            for peer, (done, total) in snapshots.sender.progress(group).items():
                yield Operation("snapshot", f"group {group} to node {peer}", done, total, BYTES, group)
        for each in self._migrations.status():
            yield Operation("migration", f"migration {each['id']}", each["keys"], each["keys_to_do"], "keys")
        for group, done, total in snapshots.backups.progress():
            yield Operation("backup", f"group {group}", done, total, BYTES, group)
        for group, done, total in snapshots.digests.progress():
            yield Operation("digest", f"group {group}", done, total, "keys", group)
        yield from self._count_down("rebalance", self._controller.remaining().moves, "replicas")
        yield from self._count_down("defrag", len(snapshots.defrag.progress.waiting), "groups")
        engines = (replica.disk for replica in awake.values())
        on_disk = (each for each in engines if isinstance(each, DiskEngine))
        deleted = sum(
            max(each.written_tombstones - each.collected_tombstones, each.has_garbage) for each in on_disk
        )
        yield from self._count_down("freeing", deleted, "slots and collections")

    def _count_down(self, kind: str, rest: int, unit: str) -> Iterator[Operation]:
        if rest:
            yield Operation(kind, "", *self._countdowns.setdefault(kind, Countdown()).count(rest), unit)
        else:
            self._countdowns.pop(kind, None)
