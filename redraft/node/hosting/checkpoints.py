"""Writes the checkpoints of disk engines in a worker thread, one at a time per node.

A checkpoint captures the state as of the last entry applied before it began.  One is due when the memtables
are large (`memtables`), or when `snapshot_scheduler` wants to compact the log or read a snapshot.  A
checkpoint that fails on a full disk is retried until it succeeds, and applying pauses if too many changes
accumulate meanwhile.  The same holds for a deleted store (`file_check`).  Any other error that is no
shortage stops the node if it persists.  Between checkpoints, the engines incrementally delete dropped data.
"""

from __future__ import annotations

import errno
import logging
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.base.limits import TICK_MS
from redraft.base.rare_states import reached
from redraft.node.hosting.jobs import SingleTask, run_job
from redraft.node.hosting.memtables import Memtables
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.disk_account import Lent
from redraft.node.runtime.scheduler import Action, Event, sleep, wait_until
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.snapshot.worker import ignore
from redraft.storage.wal.file_system import EXHAUSTED

if TYPE_CHECKING:
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.node.runtime.disk_room import DiskRoom
    from redraft.replica.replica import Replica
    from redraft.storage.snapshot.worker import Done, Job, Worker

RETRY_MS: Final = 2000.0
"""The delay before retrying a checkpoint after a failure, such as a full disk."""
ERRORS_MAX: Final = 4
"""The node stops after this many attempts in a row have failed for another reason than a shortage."""
GARBAGE_MS: Final = 50.0
"""The pause between steps of deleting dropped data, which leaves the disk free for log syncs."""
REPLY_WAIT_MS: Final = 5000.0
"""How long a checkpoint is put off for replies that a node, which may have died, has to acknowledge."""
UNSTALLED_BYTES: Final = 4 << 20
"""By how much a full memtable may grow meanwhile, since the acknowledgement is an entry too."""
LOG_FACTOR_MAX: Final = 4
"""The multiple of `snapshot_log_bytes` by which a log may grow to fill a large memtable.

The limit bounds the replay at startup.
"""

log = logging.getLogger("redraft.node")


class Checkpoints:
    """Writes a node's checkpoints, and runs the other jobs that must not overlap with them."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        worker: Worker,
        work: PendingWork,
        room: DiskRoom,
        *,
        on_written: Callable[[Replica], None],
        on_failure: Callable[[Replica], None],
    ) -> None:
        """Set up the queue.

        `on_written` or `on_failure` is called after every attempt at a checkpoint, unless the replica's state
        has been replaced.
        """
        self._context = context
        self._replicas = replicas
        self.worker = worker
        self._work = work
        self.room = room
        self._on_written = on_written
        self._on_failure = on_failure
        self.memtables = Memtables(replicas, context.awake, work, context.now_ms)
        self.pooled_bytes_max = UNLIMITED
        """The limit on the memory that all stores together keep from their writes."""
        self.written: Event[None] = Event()
        """Wakes tasks after each checkpoint, before the next one can begin."""
        self._queued: deque[Action] = deque()
        """The jobs that wait for the worker.  One task runs them all, to avoid a task for every group."""
        self._writing = SingleTask(context.scheduler, self._run_queued)
        self._collecting = SingleTask(context.scheduler, self._collect_garbage)
        self._due: set[int] = set()
        self._put_off_ms: dict[int, float] = {}
        """Maps each group whose checkpoint waits for an acknowledgement to the end of that wait."""
        context.awake.ask(_due_ms)

    def may_begin(self) -> bool:
        """Return whether no checkpoint or other exclusive job is running or queued."""
        return not self._writing.is_running

    @property
    def idle(self) -> bool:
        """Whether no checkpoint or garbage collection is running or due."""
        return self.may_begin() and not (
            self._collecting.is_running or self._due or self._put_off_ms or self.memtables.due()
        )

    def is_current(self, replica: Replica, engine: DiskEngine) -> bool:
        """Return whether a replica is still hosted on this node and still uses the given engine."""
        return self._replicas.get(replica.group.group_id) is replica and replica.disk is engine

    # ---- when a checkpoint is due ----

    def applied(self, group: int, dirty_bytes: int) -> None:
        """Note the size of a group's memtable after it has applied entries."""
        self.memtables.applied(group, dirty_bytes)
        if dirty_bytes > self._context.config.engine_memory_bytes > 0:
            self._due.add(group)

    def log_bytes_allowed(self, engine: DiskEngine) -> int:
        """Return how much log may accumulate before a checkpoint, given the size of the engine's memtable.

        While the memtable grows with the log, fewer and larger checkpoints write less.  If the memtable stays
        small because the same keys keep changing, checkpoints are cheap anyway.
        """
        config = self._context.config
        factor = 1 if config.engine_memory_bytes else LOG_FACTOR_MAX
        return min(2 * engine.dirty_bytes, factor * config.snapshot_log_bytes)

    def request(self, group: int) -> None:
        """Schedule a checkpoint of a group for when the worker is next free."""
        self._due.add(group)

    def begin_due(self) -> None:
        """Start the checkpoints that were requested or are needed to free memory, if the worker is free."""
        self._due.update(self._put_off_ms)
        if self.may_begin():
            for group in self.memtables.due():
                self._begin_if_possible(group)
        while self._due and self.may_begin():
            self._begin_if_possible(self._due.pop())

    def _begin_if_possible(self, group: int) -> None:
        replica, now_ms = self._replicas.get(group), self._context.now_ms()
        until_ms = self._put_off_ms.pop(group, now_ms + REPLY_WAIT_MS)
        if (
            replica is None
            or replica.disk is None
            or replica.raft.is_uninitialized
            or replica.is_checkpointing
        ):
            return
        # A checkpoint stores the replies that the sessions keep, and can't drop them if it finds no space.
        if now_ms < until_ms and replica.keeps_large_replies(self.room.reply_bytes_max):
            self._put_off_ms[group], engine = until_ms, replica.disk
            engine.unstalled_bytes = engine.unstalled_bytes or engine.dirty_bytes + UNSTALLED_BYTES
            self._work.stepped(replica)  # Applying may have been stalled.
        else:
            self.begin(replica)

    # ---- writing ----

    def begin(self, replica: Replica, then: Callable[[bool], None] = ignore) -> None:
        """Start a checkpoint of a replica, which must not already be writing one.

        `then` is called with True once it is durable, or with False if the state is replaced or dropped
        first.
        """
        group, engine = replica.group.group_id, replica.disk
        assert engine is not None
        self._context.awake.wake(replica)
        self._due.discard(group)
        self._put_off_ms.pop(group, None)
        self.memtables.checkpoint_begins(group, engine.dirty_bytes)
        replica.begin_checkpoint(engine)
        self._queued.append(partial(self._write, replica, engine, then))
        self._writing.start()

    def run_next(self, job: Job, done: Done) -> None:
        """Run a job right after the current checkpoint.  No store is written until `done` has returned."""

        def run() -> None:
            ended: Event[OSError | None] = Event()
            self.worker.submit(job, ended.set)
            done(ended.result())

        self._queued.appendleft(run)
        self._writing.start()

    def _run_queued(self) -> None:
        while self._queued:
            self._queued.popleft()()

    def _write(self, replica: Replica, engine: DiskEngine, then: Callable[[bool], None]) -> None:
        self._try_until_written(replica, engine)
        self._context.checkpoints_fail = False
        if not self.is_current(replica, engine):
            then(False)
            return
        replica.finish_checkpoint(engine)
        self._limit_pools(engine)
        self.memtables.checkpoint_ended(replica.group.group_id)
        self._work.has_garbage(replica)
        self._work.stepped(replica)  # Applying may have been stalled by a full memtable.
        then(True)
        self._on_written(replica)
        self.written.notify()
        if engine.has_garbage:
            self._collecting.start()

    def _limit_pools(self, written: DiskEngine) -> None:
        """Free the pool of the store that has just been written, if the pools have become too large."""
        if written.store.usage(0).pooled_bytes:
            stores = [each.disk.store for each in self._replicas.values() if each.disk is not None]
            if sum(store.usage(0).pooled_bytes for store in stores) > self.pooled_bytes_max:
                written.recover(frees_pool=True)

    def _try_until_written(self, replica: Replica, engine: DiskEngine) -> None:
        failure, errors = "", 0
        while self._prepare_write(replica, engine, has_failed=bool(failure)):
            engine.recover()  # An earlier write may have failed, or the store may need to grow.
            try:
                run_job(self.worker.submit, partial(_write_store, engine, engine.write_checkpoint))
                return
            except OSError as error:
                reached("a checkpoint fails")
                why, number = error.strerror or str(error), error.errno or 0
            if not self.is_current(replica, engine):
                return
            errors = 0 if number in EXHAUSTED or number == errno.ENOENT else errors + 1
            if errors == ERRORS_MAX:
                raise StorageFailedError(
                    f"A checkpoint of group {replica.group.group_id} can't be written: {why}; "
                    "this node stops."
                )
            if why != failure:
                log.error(
                    "group %d: a checkpoint could not be written, will retry: %s", replica.group.group_id, why
                )
            # A single failure doesn't imply a full disk, because LMDB may just need a larger map.
            if failure:
                self._context.checkpoints_fail = not errors
                self._context.checkpoint_errno = number
                self._context.measurements.snapshots_failed += 1
            self._on_failure(replica)
            wait_until(lambda: not self.is_current(replica, engine), RETRY_MS if failure else TICK_MS)
            failure = why

    def _prepare_write(self, replica: Replica, engine: DiskEngine, *, has_failed: bool) -> bool:
        """Borrow from the reserve if need be, and return whether the engine is still in use."""
        self.room.yield_to_compactions()
        self.room.lend(Lent.CHECKPOINT, failures=2 * has_failed)  # It is unknown how much was lacking.
        return self.is_current(replica, engine)

    # ---- deleted data ----

    def find_garbage(self) -> None:
        """Start reclaiming the disk space of deleted data, even in groups that receive no more writes."""
        for replica, engine in self._awake_engines():
            is_stored = engine.durable_index == replica.applier.applied_index
            engine.shrinkage.note(replica.data_bytes, is_stored=is_stored, is_short=self.room.is_short)
            if engine.shrinkage.is_due or (engine.slows_reads and not engine.checkpointing):
                self._due.add(replica.group.group_id)
        self._collecting.start()

    def _awake_engines(self) -> list[tuple[Replica, DiskEngine]]:
        replicas = self._context.awake.replicas.values()
        return [
            (each, each.disk) for each in replicas if each.disk is not None and not each.raft.is_uninitialized
        ]

    def _collect_garbage(self) -> None:
        failure = ""
        while littered := [
            (replica, engine) for replica, engine in self._awake_engines() if engine.has_garbage
        ]:
            for replica, engine in littered:
                self.room.lend(Lent.ENGINE, failures=2 * bool(failure))
                wait_until(self.may_begin)
                if self.is_current(replica, engine):
                    engine.recover()
                    try:
                        run_job(self.run_next, partial(_write_store, engine, engine.collect_garbage))
                        failure = ""
                    except OSError as error:
                        if (why := error.strerror or str(error)) != failure:
                            group = replica.group.group_id
                            log.warning("group %d: deleted data can't be removed yet: %s", group, why)
                        failure = why
                        sleep(RETRY_MS)
                    sleep(GARBAGE_MS)


def _write_store(engine: DiskEngine, write: Callable[[], object]) -> None:
    """Run a write in the worker.  If it fails and the store's files are gone, raise FileNotFoundError."""
    try:
        write()
    except (OSError, CorruptionError):
        engine.store.check_files()
        raise


def _due_ms(replica: Replica) -> float:
    engine = replica.disk
    is_busy = engine is not None and (
        engine.checkpointing or engine.has_garbage or engine.shrinkage.is_due or engine.slows_reads
    )
    return ALWAYS if is_busy else NEVER
