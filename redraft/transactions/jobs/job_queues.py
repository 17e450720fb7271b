"""Decides which jobs share a batch.

Jobs on one group wait in that group's queue, and all jobs that span groups wait in one other.  Its batches
are *shared* (`redraft.transactions.jobs.shared_batch`).  While keys may stay locked, as for a lost group or a
long script, the batches of single groups are shared too, so that only those keys' jobs fail.  A job that has
had to leave a shared batch waits *apart*, with the others that need the same groups.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final, Generic

from msgspec import Struct

from redraft.transactions.batching.batches import Batches, RunningBatch
from redraft.transactions.jobs.batch import SPANNING, Batch, JobContext
from redraft.transactions.jobs.job import JobKind, JobT, groups_of, keys_of
from redraft.transactions.jobs.shared_batch import SharedBatch
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import TOO_LATE
from redraft.transactions.requests.transaction import Sharing

_IS_TRY: Final = attrgetter("is_blocked_try")


class _JobQueue(Struct, frozen=True):
    """What the jobs of a batch must have in common."""

    batch: Callable[..., Batch[Any]]
    writes: bool
    has_priority: bool
    group: int
    """The group of all declared keys, 0 if there are none, or SPANNING."""
    apart: frozenset[int] | None = None
    """The groups of jobs that wait apart."""
    keys: frozenset[bytes] = frozenset()
    """The contended keys, if any of them may stay locked and would then fail a whole batch."""


class JobQueues(Generic[JobT]):
    """The queues for one kind of jobs."""

    def __init__(self, context: JobContext, kind: JobKind[JobT]) -> None:
        self._context, self._node, self._kind = context, context.steps.node, kind
        self.batches: Batches[JobT] = Batches(self._node, self._run)

    def add(self, jobs: Sequence[JobT], clients: int = 1, size: int = 0) -> None:
        """Queue jobs that must run in the order given."""
        delegation, pipeline = jobs[0].delegation, object() if len(jobs) > 1 else None
        arrived_ms = delegation.arrived_ms if delegation else self._node.request_clock_ms()
        for job in jobs:
            job.queued_ms, job.pipeline = arrived_ms, pipeline
        clients, sent = (0, len(jobs)) if delegation else (clients, 0)
        self.batches.add(self._queue_of(jobs, keys_of(jobs)), jobs, clients, size, sent)

    def add_each(self, jobs: Sequence[JobT]) -> None:
        """Queue jobs that each come from a different client."""
        now_ms = self._node.request_clock_ms()
        by_queue: defaultdict[_JobQueue, list[JobT]] = defaultdict(list)
        last: object = None
        strays = self._context.strays
        for job in jobs:
            job.queued_ms, job.pipeline = now_ms, None
            if (traits := (job.keys, job.writes, job.has_priority, strays and job.program_name)) != last:
                last, own = traits, by_queue[self._queue_of((job,), job.keys)]
            own.append(job)
        for queue, own in by_queue.items():
            self.batches.add(queue, own, len(own))

    def receive(self, delegation: Delegation, admit: Callable[[], object]) -> None:
        """Have `admit` decode and add a peer's jobs when their turn is near, or refuse them if they are late.

        Decoding costs about as much as running, so a node must not spend it on jobs that it will refuse.
        """
        node, payload = self._node, delegation.payload
        # The try of a blocked client has a shorter time limit of its own.
        if not payload.contended or any(map(_IS_TRY, payload.jobs)):
            admit()
            return
        name = _JobQueue(Batch, True, payload.has_priority, delegation.session_group)
        if payload.spans_groups:
            name = _JobQueue(SharedBatch, True, payload.has_priority, SPANNING)
        arrived_ms = node.now_ms()  # A saturated node's request clock is slower than the origin's.

        def admit_unless_late() -> None:
            queue = self.batches.queues.get(name)
            if queue and node.now_ms() - arrived_ms > queue.history.wait_ms_max(node):
                delegation.refuse(TOO_LATE)
            else:
                admit()

        self.batches.when_room(name, admit_unless_late)

    def _queue_of(self, jobs: Sequence[JobT], keys: list[bytes]) -> _JobQueue:
        context, job, groups = self._context, jobs[0], groups_of(self._node, keys)
        is_apart = job.sharing >= Sharing.APART
        if len(groups) <= 1 and not (is_apart or self._stray(jobs)):
            batch = SharedBatch if context.steps.may_meet_lasting_locks(groups) else Batch
            return _JobQueue(batch, job.writes, job.has_priority, min(groups, default=0))
        contended = context.contended.among(keys)
        # The try of a blocked client mostly finds nothing, and gives way to other clients.
        is_apart |= bool(job.has_priority or job.is_wanted) and not contended
        if not (is_apart or context.steps.first_silent(groups)):
            return _JobQueue(SharedBatch, job.writes, job.has_priority, SPANNING)
        suspects = frozenset(contended if context.steps.expects_lasting_locks else ())
        return _JobQueue(Batch, job.writes, job.has_priority, SPANNING, groups, suspects)

    def _stray(self, jobs: Sequence[JobT]) -> bool:
        """Return whether jobs have a script that is known to use undeclared keys in other groups."""
        if (delegation := jobs[0].delegation) is not None:
            return delegation.payload.spans_groups
        strays = self._context.strays
        return bool(strays) and not strays.isdisjoint([job.program_name for job in jobs])

    def _run(self, jobs: list[JobT], running: RunningBatch[JobT]) -> None:
        running.name.batch(self._context, self._kind, jobs, running, self.add).run()
