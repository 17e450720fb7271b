"""Checkpoints of engines on disk: written by the worker, one at a time on a node; others wait in memory.

A checkpoint is of the entry that was applied last when it began.  It is due when the memtables are large
(`memtables`), or when `snapshot_scheduler` wants to cut the log, or to make a snapshot of it.  One that
fails, because the disk is full, is tried again until it is written; apply waits when too much gathers
meanwhile.  Between checkpoints the engines delete what was dropped, a bit at a time.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from redraft.base.limits import TICK_MS
from redraft.node.hosting.memtables import Memtables
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.replica.snapshot_conversion import encode_checkpoint
from redraft.storage.engine.interface import DurableEngine, is_durable

if TYPE_CHECKING:
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.snapshot.worker import Done, Job, Worker

RETRY_MS: Final = 2000.0
"""How long after a failure (a full disk) a checkpoint is tried again."""
GARBAGE_MS: Final = 50.0
"""Between two runs that delete what was dropped: the log's syncs come first."""
SURVEY_MS: Final = 500.0
"""How often the engines are asked whether they have garbage."""
LOG_FACTOR_MAX: Final = 4
"""For a large memtable a log grows by up to so many times `snapshot_log_bytes`, which a start replays."""

log = logging.getLogger("redraft.node")

Then = Callable[["Replica"], None]


class Checkpoints:
    """One node's; `written` or `failed` is called after every attempt, if its replica is still here."""

    __slots__ = (
        "_context",
        "_due",
        "_engine",
        "_failed",
        "_failure",
        "_garbage",
        "_is_held",
        "_jobs",
        "_next_collection_ms",
        "_next_survey_ms",
        "_queue",
        "_replica",
        "_replicas",
        "_retry_ms",
        "_then",
        "_work",
        "_worker",
        "_written",
        "memtables",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        worker: Worker,
        work: PendingWork,
        *,
        written: Then,
        failed: Then,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._worker = worker
        self._work = work
        self._written = written
        self._failed = failed
        self.memtables = Memtables(replicas, context.awake, work)
        self._replica: Replica | None = None
        """Whose checkpoint is being written, by `_engine`."""
        self._engine: DurableEngine | None = None
        self._then: Then | None = None
        self._queue: deque[tuple[Replica, DurableEngine, Then | None]] = deque()
        """Checkpoints that have begun and wait for the worker."""
        self._jobs: deque[tuple[Job, Done]] = deque()
        """Those of `run_next`."""
        self._retry_ms = 0.0
        self._failure = ""
        self._due: set[int] = set()
        self._garbage: set[int] = set()
        """Groups whose engine may have something to delete."""
        self._is_held = False
        self._next_collection_ms = self._next_survey_ms = 0.0
        context.awake.ask(self._due_ms)

    def _due_ms(self, replica: Replica) -> float:
        engine = replica.applier.keyspace.engine
        is_busy = is_durable(engine) and (
            engine.checkpointing or engine.has_garbage or engine.shrinkage.is_due
        )
        return ALWAYS if is_busy else NEVER

    @property
    def may_begin(self) -> bool:
        """Whether the worker has time for one."""
        return self._engine is None and not self._is_held and not self._queue

    @property
    def idle(self) -> bool:
        """Whether there is nothing to do."""
        return self.may_begin and not (self._garbage or self._due or self.memtables.due())

    def applied(self, replica: Replica) -> None:
        """A replica on disk has applied entries."""
        group, dirty_bytes = replica.group.group_id, replica.applier.keyspace.engine.dirty_bytes
        self.memtables.applied(group, dirty_bytes)
        if dirty_bytes > self._context.config.engine_memory_bytes > 0:
            self._due.add(group)

    def log_bytes_allowed(self, replica: Replica) -> int:
        """Return how far a log may grow beyond `snapshot_log_bytes`: while its memtable grows with it.

        Fewer and larger checkpoints write less.  Those of a few keys that change often are cheap anyway.
        """
        config = self._context.config
        factor = 1 if config.engine_memory_bytes else LOG_FACTOR_MAX
        return min(2 * replica.applier.keyspace.engine.dirty_bytes, factor * config.snapshot_log_bytes)

    def request(self, group: int) -> None:
        """Write a checkpoint of a group soon: its engine has much in memory."""
        self._due.add(group)

    def tick(self, now_ms: float) -> None:
        """Try again what failed, or delete garbage."""
        if now_ms >= self._next_survey_ms:
            self._next_survey_ms = now_ms + SURVEY_MS
            self._find_garbage()
        if self._engine is not None:
            if self._retry_ms and (now_ms >= self._retry_ms or not self._is_current):
                self._retry_ms = 0.0
                self._submit(self._engine)
            return
        if self._garbage and self.may_begin and now_ms >= self._next_collection_ms:
            self._collect_garbage(self._garbage.pop())

    def _find_garbage(self) -> None:
        """Whatever brought an engine here, and even if its group is idle, deleted data leaves the disk."""
        for group, replica in self._context.awake.replicas.items():
            keyspace = replica.applier.keyspace
            if is_durable(engine := keyspace.engine) and not replica.raft.is_uninitialized:
                is_stored = engine.durable_index == replica.applier.applied_index
                engine.shrinkage.note(keyspace.data_bytes, is_stored=is_stored)
                if engine.shrinkage.is_due:
                    self._due.add(group)
                if engine.has_garbage:
                    self._garbage.add(group)

    def begin_due(self) -> None:
        """Begin the checkpoints that free memory, if the worker has time."""
        if self.may_begin:
            for group in self.memtables.due():
                self._begin_if_possible(group)
        while self._due and self.may_begin:
            self._begin_if_possible(self._due.pop())

    def _begin_if_possible(self, group: int) -> None:
        replica = self._replicas.get(group)
        if replica is not None and not replica.raft.is_uninitialized:
            engine = replica.applier.keyspace.engine
            if is_durable(engine) and not engine.checkpointing:
                self.begin(replica)

    def begin(self, replica: Replica, then: Then | None = None) -> None:
        """Write a checkpoint of a replica; `then` is called when it is on disk, if the replica still is.

        The engine must not be `checkpointing`.
        """
        keyspace = replica.applier.keyspace
        engine = keyspace.engine
        assert is_durable(engine)
        self._context.awake.wake(replica)
        raft, index = replica.raft, replica.applier.applied_index
        configuration = raft.configuration_at(index).encode()
        checkpoint = encode_checkpoint(
            replica.applier, replica.group.group_id, raft.log.term(index), configuration
        )
        self._due.discard(replica.group.group_id)
        self.memtables.checkpoint_begins(replica.group.group_id, engine.dirty_bytes)
        engine.shrinkage.note(keyspace.data_bytes)
        engine.begin_checkpoint(checkpoint)
        keyspace.open_collections.clear()  # they would keep in memory what is on disk soon
        self._queue.append((replica, engine, then))
        self._write_next()

    def _write_next(self) -> None:
        if self._engine is not None or self._is_held:
            return
        if self._jobs:
            self._run(*self._jobs.popleft())
        elif self._queue:
            self._replica, self._engine, self._then = self._queue.popleft()
            self._submit(self._engine)

    @property
    def _is_current(self) -> bool:
        """Whether the engine under way is still its replica's."""
        replica = self._replica
        return (
            replica is not None
            and replica.applier.keyspace.engine is self._engine
            and self._replicas.get(replica.group.group_id) is replica
        )

    def _submit(self, engine: DurableEngine) -> None:
        if self._is_current:
            engine.recover()  # an earlier write may have failed, or this one needs more room
            self._worker.submit(engine.write_checkpoint, self._finished)
        else:
            self._finished(None)

    def _finished(self, error: OSError | None) -> None:
        replica, engine, then, current = self._replica, self._engine, self._then, self._is_current
        assert replica is not None
        assert engine is not None
        group = replica.group.group_id
        if error is not None and current:
            why = error.strerror or str(error)
            if why != self._failure:
                log.error("group %d: a checkpoint could not be written, will retry: %s", group, why)
            # The first failure is no full disk yet: a B+ tree may only need a larger map.
            self._context.checkpoints_fail = failed_before = bool(self._failure)
            self._context.measurements.snapshots_failed += failed_before
            self._failure = why
            self._retry_ms = self._context.now_ms() + (RETRY_MS if failed_before else TICK_MS)
            self._failed(replica)
            return
        self._failure, self._context.checkpoints_fail = "", False
        self._replica = self._engine = self._then = None
        if current:  # its state was not replaced or dropped meanwhile
            engine.finish_checkpoint()
            self.memtables.checkpoint_ended(group)
            replica.applier.keyspace.open_collections.clear()
            if engine.has_garbage:
                self._garbage.add(group)
            self._work.has_garbage(replica)
            self._work.stepped(replica)  # apply may have waited
            if then is not None:
                then(replica)
            self._written(replica)
        self._write_next()

    def _collect_garbage(self, group: int) -> None:
        replica = self._replicas.get(group)
        engine = replica.applier.keyspace.engine if replica is not None else None
        if engine is None or not is_durable(engine):
            return
        more = False

        def collect() -> None:
            nonlocal more
            more = engine.collect_garbage()

        def collected(error: OSError | None) -> None:
            self._next_collection_ms = self._context.now_ms() + (GARBAGE_MS if error is None else RETRY_MS)
            if more or error is not None:
                self._garbage.add(group)

        engine.recover()
        self.run_between(collect, collected)

    def run_between(self, job: Job, done: Done) -> None:
        """Give the worker a job; nothing else is written to an engine until `done` has returned."""
        assert self.may_begin
        self._run(job, done)

    def run_next(self, job: Job, done: Done) -> None:
        """Do what `run_between` does, as soon as the write under way has ended."""
        self._jobs.append((job, done))
        self._write_next()

    def _run(self, job: Job, done: Done) -> None:
        def ended(error: OSError | None) -> None:
            self._is_held = False
            done(error)
            self._write_next()

        self._is_held = True
        self._worker.submit(job, ended)
