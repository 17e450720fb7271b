"""Shrinks the files of the engine `btree` while the node serves, one group after another.

A checkpoint brings the last deletions to the disk, and what they have dropped is collected; later
deletions are not waited for, as they may never end.  Then the worker copies the tree without its free pages,
and the copy takes its place.  Meanwhile reads go to the old file and writes gather in the memtables, as
during any checkpoint.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from redraft.node.runtime.measurements import LongOperation
from redraft.storage.engine.btree import BTreeStore
from redraft.storage.engine.disk_engine import DiskEngine

if TYPE_CHECKING:
    from redraft.node.hosting.checkpoints import Checkpoints
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.snapshot.worker import Worker

log = logging.getLogger("redraft.node")


class DefragProgress(msgspec.Struct):
    """The reply to REDRAFT DEFRAG."""

    is_begun: bool = False
    """Since the node has started."""
    waiting: list[int] = []
    """Groups; the first one is being worked on."""
    sizes: dict[int, tuple[int, int]] = {}
    """By group: bytes before and after."""
    failures: dict[int, str] = {}


class Defrag:
    """One node's."""

    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], checkpoints: Checkpoints, worker: Worker
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._checkpoints = checkpoints
        self._worker = worker
        self._bytes_before = 0
        """Of the first waiting group; 0 until its checkpoint is begun."""
        self._tombstones: tuple[DiskEngine, int] | None = None
        """Its engine, and how many tombstones that had written at the end of the checkpoint."""
        self.progress = DefragProgress()

    def begin(self) -> None:
        """Shrink the files of all groups here, unless that is under way."""
        if not self.progress.waiting:
            self.progress = DefragProgress(
                is_begun=True, waiting=sorted(filter(self._tree_of, self._replicas))
            )

    def tick(self) -> None:
        """Take the next step, if the worker has time."""
        if not self.progress.waiting:
            return
        group, checkpoints = self.progress.waiting[0], self._checkpoints
        if self._context.checkpoints_fail:
            self._fail(group, "the engine can't write: free some space first")
        elif checkpoints.may_begin:
            if (tree := self._tree_of(group)) is None:
                self._next()  # the replica was dropped
            else:
                self._step(group, *tree)

    def _step(self, group: int, engine: DiskEngine, store: BTreeStore) -> None:
        if not self._bytes_before:
            self._bytes_before = store.file_bytes
            self._checkpoints.begin(self._replicas[group])
        elif self._tombstones is None or self._tombstones[0] is not engine:
            self._tombstones = engine, engine.written_tombstones
        elif engine.collected_tombstones >= self._tombstones[1] and not engine.has_read_view:
            self._checkpoints.run_between(store.write_copy, partial(self._copied, group, engine, store))

    def _tree_of(self, group: int) -> tuple[DiskEngine, BTreeStore] | None:
        replica = self._replicas.get(group)
        if replica is None or replica.raft.is_uninitialized:
            return None
        engine = replica.applier.keyspace.engine
        if isinstance(engine, DiskEngine) and isinstance(engine.store, BTreeStore):
            return engine, engine.store
        return None

    def _copied(self, group: int, engine: DiskEngine, store: BTreeStore, error: OSError | None) -> None:
        """Switch to the copy.  If the state was replaced or is being read by now, another copy follows."""
        if error is None and self._tree_of(group) == (engine, store) and not engine.has_read_view:
            try:
                self._worker.submit(store.switch_to_copy().close, _log_leftover)
            except OSError as failure:
                error = failure
            else:
                self.progress.sizes[group] = self._bytes_before, store.file_bytes
                log.info("group %d: defragmented from %d to %d bytes", group, *self.progress.sizes[group])
                self._next()
        elif error is None:
            why = "the replica was replaced, or is being read for a snapshot or a digest"
            self._context.measurements.started_over(LongOperation.DEFRAG, f"group {group}", why)
        self._worker.submit(store.discard_copy, _log_leftover)
        if error is not None:
            self._fail(group, error.strerror or str(error))

    def _fail(self, group: int, why: str) -> None:
        log.warning("group %d is not defragmented: %s", group, why)
        self.progress.failures[group] = why
        self._next()

    def _next(self) -> None:
        del self.progress.waiting[0]
        self._bytes_before, self._tombstones = 0, None


def _log_leftover(error: OSError | None) -> None:
    if error is not None:
        log.warning("a temporary file from defragmenting remains until the next start: %s", error)
