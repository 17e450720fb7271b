"""Batches whose jobs may need different groups or locks, so that one of them must not hold up the others.

A shared batch waits for no lost group.  While some keys may stay locked, it also goes on without the jobs
that need them, and queues those again with the rest of their pipelines.  After SHARED_TRIES, or if it needs a
lost group, a job gets a batch that waits for its locks and its groups.

The jobs that are in a commit share its outcome, whichever group is lost meanwhile.
"""

from __future__ import annotations

from typing import Final

from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import await_wave
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.batch import Batch
from redraft.transactions.jobs.job import UNWANTED, JobT, by_sender, groups_of, keys_of
from redraft.transactions.jobs.tries import Tries
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import Sharing
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.read_set import SilentGroupError

SHARED_TRIES: Final = 5
RERUNS_MAX: Final = 2
"""How often a batch runs again without a job that has met a conflict, before the whole attempt fails."""


class SharedBatch(Batch[JobT]):
    """The jobs that span groups, or those of one group while some keys may stay locked."""

    is_shared = True

    def run(self) -> None:
        if self._node.overload.wave_ms and not self._context.contended.spans_groups:
            await_wave(self._node)
            self._pending.jobs += self._running.take_waiting()
        super().run()

    def _begin_attempt(self, tries: Tries, *, has_barrier: bool, takes_locks: bool) -> Attempt:
        attempt = super()._begin_attempt(tries, has_barrier=has_barrier, takes_locks=takes_locks)
        if self._steps.overdue or self._steps.has_lost_group:
            jobs = self._pending.jobs
            self._leave([job for job in jobs if self._steps.first_silent(groups_of(self._node, job.keys))])
        return attempt

    def _fetch_declared(self, reads: GuessingReads, count: int) -> None:
        pending = self._pending
        super()._fetch_declared(reads, count)
        if lost := reads.silent | self._failures.keys():
            self._leave([job for job in pending.jobs if not lost.isdisjoint(groups_of(self._node, job.keys))])
        # A single job learns of a lock when it reads.
        may_drop = len(pending.jobs) > 1 and self._steps.expects_lasting_locks
        if may_drop and (blocked := reads.blocked(reads.unlocked(keys_of(pending.jobs)))):
            self._leave([job for job in pending.jobs if not blocked.isdisjoint(job.keys)], is_conflict=True)

    def _goes_on_without(self, job: JobT, conflict: ConflictError, reruns: int) -> bool:
        is_lost = isinstance(conflict, SilentGroupError)
        if goes_on := is_lost or (reruns < RERUNS_MAX and self._steps.expects_lasting_locks):
            self._leave([job], is_conflict=not is_lost)
        return goes_on

    def _stop_waiting(self) -> None:
        self._running(0)
        self._leave(self._pending.jobs)

    def _abort(self, _tries: Tries, _failure: AbortError) -> None:
        self._leave(self._pending.jobs)  # Not all jobs may need the group that has failed.

    def _leave(self, jobs: list[JobT], *, is_conflict: bool = False) -> None:
        """Queue jobs again with the rest of their pipelines, and apart unless they have met a conflict."""
        for own in by_sender(self._pending.take_out(jobs)):
            first = own[0]
            first.conflicts += 1
            self._kind.conflicts += is_conflict
            if is_conflict and self._expects_writes:
                self._context.contended.add(keys_of(own))
            if is_conflict and first.conflicts < SHARED_TRIES:
                self._pending.requeue(own)
            elif first.delegation is not None:
                first.delegation.decline()
            elif first.has_fallback and len(own) == 1:
                self._kind.deliver(own, [UNWANTED])
            else:
                for job in own:
                    job.sharing = Sharing.APART
                self._pending.requeue(own)
