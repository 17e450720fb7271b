"""Decides which jobs share a batch.

A job must not fail for a group that it doesn't need.  Unless all groups lose their quorums together, it
therefore waits in one of these queues:

    contended keys     one for each session group and reach (`redraft.transactions.batching.contended_keys`)
    several slots      one in which each job has its own outcome (`redraft.transactions.jobs.mixed_jobs`)
    anything else      one for each set of groups

The batches of the first two are *shared*.  They wait for no lost group, and pass its jobs on to the third.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from operator import attrgetter
from typing import Final, Generic, NamedTuple

from redraft.accel.words import slots_of_keys
from redraft.commands.gates import MIXED_WRITES
from redraft.transactions.batching.batches import Batches, RunningBatch
from redraft.transactions.commit.steps import Steps
from redraft.transactions.jobs.batch import Batch, CountWorkspace
from redraft.transactions.jobs.job import JobKind, JobT, keys_of
from redraft.transactions.jobs.mixed_jobs import MixedBatch
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import TOO_LATE

MIXED_TRIES: Final = 4
_MIXED: Final = "mixed"
_IS_TRY: Final = attrgetter("is_blocked_try")


class _Hot(NamedTuple):
    session_group: int
    reach: frozenset[int] | None


class JobQueues(Generic[JobT]):
    """The queues for one kind of jobs."""

    def __init__(self, steps: Steps, kind: JobKind[JobT], count: CountWorkspace) -> None:
        self._steps, self._node, self._kind, self._count = steps, steps.node, kind, count
        self.batches: Batches[JobT] = Batches(steps.node, self._run)

    def add(self, jobs: Sequence[JobT], clients: int = 1, size: int = 0) -> None:
        """Queue jobs that must run in the order given."""
        delegation, pipeline = jobs[0].delegation, object() if len(jobs) > 1 else None
        arrived_ms = delegation.arrived_ms if delegation else self._node.request_clock_ms()
        for job in jobs:
            job.queued_ms, job.pipeline = arrived_ms, pipeline
        self.batches.add(self._queue_of(jobs[0], keys_of(jobs)), jobs, clients, size)

    def receive(self, delegation: Delegation, admit: Callable[[], object]) -> None:
        """Have `admit` decode and add a peer's jobs when their turn is near, or refuse them if they are late.

        Decoding costs about as much as running, so a leader must not spend it on jobs that it will refuse.
        """
        node, payload = self._node, delegation.payload
        # The try of a blocked client has a shorter time limit of its own.
        if self._steps.has_one_quorum or not payload.contended or any(map(_IS_TRY, payload.jobs)):
            admit()
            return
        reach = self._steps.contended.reach(payload.contended, frozenset())
        name = _Hot(delegation.session_group, reach), True, payload.has_priority
        arrived_ms = node.now_ms()  # A saturated leader's request clock is slower than the origin's.

        def admit_unless_late() -> None:
            queue = self.batches.queues.get(name)
            if queue and node.now_ms() - arrived_ms > queue.history.wait_ms_max(node):
                delegation.refuse(TOO_LATE)
            else:
                admit()

        self.batches.when_room(name, admit_unless_late)

    def add_each(self, jobs: Sequence[JobT]) -> None:
        """Queue jobs that each come from a different client."""
        now_ms = self._node.request_clock_ms()
        by_queue: defaultdict[Hashable, list[JobT]] = defaultdict(list)
        last: object = None
        for job in jobs:
            job.queued_ms, job.pipeline = now_ms, None
            # With several quorums, choosing a queue also counts the uses of contended keys.
            if (traits := (job.keys, job.writes, job.has_priority)) != last or not self._steps.has_one_quorum:
                last, own = traits, by_queue[self._queue_of(job, job.keys)]
            own.append(job)
        for queue, own in by_queue.items():
            self.batches.add(queue, own, len(own))

    def _queue_of(self, job: JobT, keys: list[bytes]) -> Hashable:
        slots = set(slots_of_keys(keys))
        groups = frozenset(map(self._node.group_of_slot.__getitem__, slots))
        shared: Hashable = groups
        if self._steps.has_one_quorum:
            shared = groups if len(groups) <= 1 and self._kind.has_queue_per_group else None
        elif job.may_mix and (len(slots) > 1 or self._steps.contended.keys):
            shared = self._shared_by(job, keys, groups)
        elif not job.may_mix and self._steps.has_lost_group:  # Another hot key may stay locked.
            contended = self._steps.contended
            shared = groups, max(contended.among(keys), key=contended.keys.__getitem__, default=b"")
        return shared, job.writes, job.has_priority

    def _shared_by(self, job: JobT, keys: list[bytes], groups: frozenset[int]) -> Hashable:
        node, contended, delegation = self._node, self._steps.contended, job.delegation
        if not all(map(node.has_leader, groups)):
            return groups
        if delegation is not None and delegation.payload.contended:
            return _Hot(delegation.session_group, contended.reach(delegation.payload.contended, groups))
        if hot := contended.among(keys):
            return _Hot(contended.link(hot, node.group_of_slot), contended.reach(hot, groups))
        is_lone_fallback = job.has_fallback and job.pipeline is None  # A conflict would refuse it.
        is_plain = not (delegation or is_lone_fallback or job.has_priority or job.is_wanted)
        may_mix = is_plain and job.chance_conflicts < MIXED_TRIES and node.semantics >= MIXED_WRITES
        return _MIXED if may_mix and len(set(slots_of_keys(keys))) > 1 else groups

    def _run(self, jobs: list[JobT], running: RunningBatch[JobT]) -> None:
        shared, _writes, _has_priority = running.name
        requeue = self.add if isinstance(shared, (_Hot, str)) else None
        batch = MixedBatch if shared == _MIXED else Batch
        batch(self._steps, self._count, self._kind, jobs, running, requeue).run()
