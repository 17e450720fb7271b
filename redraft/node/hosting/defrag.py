"""Shrinks the files of the `btree` engine online, one group at a time.

First a checkpoint flushes recent deletions, and their garbage is collected.  Later deletions are not waited
for, since they may never stop.  The worker then copies the tree without its free pages, and the copy replaces
the original.  Meanwhile, reads use the old file and writes accumulate in the memtables, as during a
checkpoint.

The copy begins with a check of the tree's pages, which also runs alone after a miscount.  Damage stops the
node.

A node whose disk is full does this by itself, because free pages serve neither the log nor another group.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from redraft.node.hosting.jobs import run_job
from redraft.node.runtime.disk_account import Lent
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.scheduler import sleep, wait_until
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.stores.btree import BTreeStore

if TYPE_CHECKING:
    from redraft.node.hosting.checkpoints import Checkpoints
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica

FREE_SHARE: Final = 4
FREE_BYTES_MIN: Final = 1 << 20
"""A short node shrinks a file whose free pages exceed 1/FREE_SHARE of its data by this much."""
RETRY_MS: Final = 10_000.0
"""How long it waits after a failure."""

log = logging.getLogger("redraft.node")


class DefragProgress(msgspec.Struct):
    """The reply to REDRAFT DEFRAG."""

    is_begun: bool = False
    """Whether a defragmentation has begun since the node started."""
    waiting: list[int] = []
    """The groups that remain to be defragmented.  The first is in progress."""
    sizes: dict[int, tuple[int, int]] = {}
    """Maps each finished group to its file size in bytes before and after defragmenting."""
    failures: dict[int, str] = {}


class Defrag:
    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], checkpoints: Checkpoints
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._checkpoints = checkpoints
        self.progress = DefragProgress()
        self._retry_ms = 0.0
        context.miscounts.on_first = self._begin_check

    def _begin_check(self, group: int) -> None:
        if self._tree_of(group) is not None:
            self._context.scheduler.spawn(self._check, group)

    def _check(self, group: int) -> None:
        with suppress(OSError):
            self._wait_for_worker()
            if (tree := self._tree_of(group)) is not None:
                run_job(self._checkpoints.run_next, tree[1].check_rows)

    def begin(self) -> None:
        """Start defragmenting all local replicas, or add them to the run that is in progress."""
        self._add(filter(self._tree_of, self._replicas))

    def make_room(self) -> None:
        """If the node is short, defragment the files that would shrink much and whose copies fit."""
        room = self._checkpoints.room
        if room.is_short and not self.progress.waiting and self._context.now_ms() >= self._retry_ms:
            stores = {group: tree[1] for group in self._replicas if (tree := self._tree_of(group))}
            if groups := [group for group, each in stores.items() if _is_worth_copying(each, room.lendable)]:
                self._add(groups)

    def _add(self, groups: Iterable[int]) -> None:
        if not self.progress.waiting:
            self.progress = DefragProgress(is_begun=True, waiting=sorted(groups))
            self._context.scheduler.spawn(self._shrink_all)
        else:
            progress = self.progress
            progress.waiting += sorted({*groups} - {*progress.waiting, *progress.sizes, *progress.failures})

    def _shrink_all(self) -> None:
        while self.progress.waiting:
            group = self.progress.waiting[0]
            try:
                self._wait_for_worker()
                while (tree := self._tree_of(group)) is not None and not self._shrink(group, *tree):
                    why = "the replica was replaced, or is being read for a snapshot or a digest"
                    self._context.measurements.started_over(LongOperation.DEFRAG, f"group {group}", why)
                    self._wait_for_worker()
            except OSError as error:
                self.progress.failures[group] = error.strerror or str(error)
                self._retry_ms = self._context.now_ms() + RETRY_MS
                log.warning("group %d is not defragmented: %s", group, self.progress.failures[group])
            self.progress.waiting.remove(group)

    def _shrink(self, group: int, engine: DiskEngine, store: BTreeStore) -> bool:
        """Replace one group's B+ tree file with a compact copy.

        Returns False if the replica's state was replaced meanwhile, or is being read when the copy is ready.
        """
        checkpoints, replica = self._checkpoints, self._replicas[group]
        bytes_before = store.file_bytes
        checkpoints.begin(replica)
        self._wait_for_worker()
        tombstones = engine.written_tombstones
        while checkpoints.is_current(replica, engine) and (
            engine.collected_tombstones < tombstones or engine.has_read_view
        ):
            self._wait_for_worker()
        if store.copy_bytes <= checkpoints.room.lendable:
            checkpoints.room.lend(Lent.COPY, store.copy_bytes)
        if not checkpoints.is_current(replica, engine):
            return False
        try:
            run_job(checkpoints.run_next, store.write_copy)
            if not checkpoints.is_current(replica, engine) or engine.has_read_view:
                return False
            checkpoints.worker.submit(store.switch_to_copy().close, _log_leftover)
        finally:  # This only queues a job, which the worker of a dead process never runs.
            checkpoints.worker.submit(store.discard_copy, _log_leftover)
        self.progress.sizes[group] = bytes_before, store.file_bytes
        log.info("group %d: defragmented from %d to %d bytes", group, *self.progress.sizes[group])
        return True

    def _wait_for_worker(self) -> None:
        """Wait at least one tick, and until the worker is free.  Raises OSError if checkpoints fail."""
        sleep()
        wait_until(lambda: self._checkpoints.may_begin() or self._context.checkpoints_fail)
        if self._context.checkpoints_fail:
            raise OSError(f"the engine can't write: {os.strerror(self._context.checkpoint_errno)}")

    def _tree_of(self, group: int) -> tuple[DiskEngine, BTreeStore] | None:
        replica = self._replicas.get(group)
        engine = None if replica is None or replica.raft.is_uninitialized else replica.disk
        if isinstance(engine, DiskEngine) and isinstance(engine.store, BTreeStore):
            return engine, engine.store
        return None


def _is_worth_copying(store: BTreeStore, space: int) -> bool:
    usage = store.usage(0)
    return (
        usage.reusable_bytes > usage.live_bytes // FREE_SHARE + FREE_BYTES_MIN and store.copy_bytes <= space
    )


def _log_leftover(error: OSError | None) -> None:
    if error is not None:
        log.warning("a temporary file from defragmenting remains until the next start: %s", error)
