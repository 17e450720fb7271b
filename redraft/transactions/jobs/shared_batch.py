"""Batches that are shared by jobs on any groups, in which neither a conflict nor a lost group spreads.

A shared batch waits for no lost group, and commits as a mixed transaction if its jobs need separate outcomes
(`redraft.transactions.jobs.mixed_jobs`).  A job that meets a conflict is queued again with the rest of its
pipeline.  After WRITE_TRIES conflicts it goes to the sequencer.  After SHARED_TRIES, or if it needs a lost
group, it gets a batch that waits for its locks and its groups.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import cache
from operator import itemgetter
from typing import Final

from redraft.node.transport.node_messages import Stamp
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import await_wave
from redraft.transactions.batching.quorums import groups_of
from redraft.transactions.commit.mixed_commit import MixedCommit, Verdict
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.batch import Batch, spare
from redraft.transactions.jobs.job import UNWANTED, JobT, by_sender, keys_of, sender_of
from redraft.transactions.jobs.mixed_jobs import NO_WRITE, MixedJobs
from redraft.transactions.jobs.pending_jobs import BatchPhase
from redraft.transactions.jobs.tries import Tries
from redraft.transactions.requests.outcomes import AbortError, Outcome, outcome_of_error
from redraft.transactions.requests.transaction import WRITE_TRIES, LockedError, Sharing, may_be_retried
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.read_set import SilentGroupError
from redraft.transactions.workspace.workspace import Workspace

SHARED_TRIES: Final = 5
RERUNS_MAX: Final = 2
"""How often an optimistic batch runs again without a job that has met a conflict, before all jobs leave."""

_Failure = LockedError | AbortError | None


class SharedBatch(Batch[JobT]):
    """The jobs of one group while some keys may stay locked, and the base of the other shared batches."""

    is_shared = True

    # ---- before the commit ----

    def _split_for_delegate(self) -> bool:
        """Delegated jobs share their outcome, so those that need other quorums go in batches of their own."""
        senders = by_sender(self._pending.jobs)
        parts = self._context.quorums.partition([[job.keys for job in own] for own in senders])
        self._pending.jobs, *others = ([job for at in part for job in senders[at]] for part in parts)
        for jobs in others:
            batch = type(self)(self._context, self._kind, jobs, self._running, self._pending.requeue)
            self._node.scheduler.spawn(Batch.run, batch, may_write=True)
        return bool(others)

    def _begin_attempt(self, tries: Tries, *, has_barrier: bool, takes_locks: bool) -> Attempt:
        attempt = super()._begin_attempt(tries, has_barrier=has_barrier, takes_locks=takes_locks)
        if takes_locks and (self._steps.overdue or self._steps.has_lost_group):
            jobs = self._pending.jobs
            self._leave([job for job in jobs if self._steps.first_silent(groups_of(self._node, job.keys))])
        return attempt

    def _fetch_declared(self, reads: GuessingReads, count: int) -> None:
        pending = self._pending
        super()._fetch_declared(reads, count)
        if lost := reads.silent | self._failures.keys():
            self._leave([job for job in pending.jobs if not lost.isdisjoint(groups_of(self._node, job.keys))])
        has_others = len(pending.jobs) > 1  # A single job learns of a lock when it reads.
        if (
            has_others
            and self._drops_blocked_jobs
            and (blocked := reads.blocked(reads.unlocked(keys_of(pending.jobs))))
        ):
            self._leave([job for job in pending.jobs if not blocked.isdisjoint(job.keys)], is_conflict=True)

    @property
    def _drops_blocked_jobs(self) -> bool:
        """Whether the batch goes on without the jobs whose keys are locked, instead of waiting for them."""
        return self._steps.expects_lasting_locks

    def _goes_on_without(self, job: JobT, conflict: ConflictError, reruns: int) -> bool:
        is_lost = isinstance(conflict, SilentGroupError)
        if goes_on := is_lost or (reruns < RERUNS_MAX and self._drops_blocked_jobs):
            self._leave([job], is_conflict=not is_lost)
        return goes_on

    def _stop_waiting(self) -> None:
        self._running(0)
        self._leave(self._pending.jobs)

    def _abort(self, _tries: Tries, _failure: AbortError) -> None:
        self._leave(self._pending.jobs)  # Not all jobs may need the group that has failed.

    # ---- jobs that have had no effect ----

    def _leave(self, jobs: list[JobT], *, is_conflict: bool = False) -> None:
        """Take jobs out of the batch, together with the others of their pipelines."""
        senders = set(map(sender_of, jobs))
        leaving = [job for job in self._pending.jobs if sender_of(job) in senders]
        self._pending.jobs = [job for job in self._pending.jobs if sender_of(job) not in senders]
        for own in by_sender(leaving):
            self._retry(own, is_conflict=is_conflict)

    def _retry(self, jobs: list[JobT], *, is_conflict: bool) -> None:
        """Queue a pipeline again.  Only after a conflict may it join another shared batch."""
        first = jobs[0]
        first.conflicts = max(first.conflicts + 1, WRITE_TRIES if self._contended else 0)
        self._kind.conflicts += is_conflict
        if is_conflict and self._expects_writes:
            self._context.contended.add(keys_of(jobs))
        if is_conflict and first.conflicts < SHARED_TRIES:
            self._pending.requeue(jobs)
        elif first.delegation is not None:
            first.delegation.decline()
        elif first.has_fallback and len(jobs) == 1:
            self._kind.deliver(jobs, [UNWANTED])
        else:
            for job in jobs:
                job.sharing = Sharing.SAME_QUORUMS
            self._pending.requeue(jobs)

    def _give_way(self) -> None:
        """Let the next batch begin, because this one waits for a late group."""
        self._running(0)
        self._pending.pass_on()

    # ---- the commit ----

    def _commit(self, tries: Tries, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        if not self._choice.may_mix(workspace):
            return super()._commit(tries, attempt, workspace, outcomes)
        reads, pending = workspace.reads, self._pending
        mixed = MixedJobs(workspace, pending.jobs, splits_pipelines=self._choice.splits_pipelines(reads))
        try:
            stored = workspace.write_sets() if mixed.count > 1 else None
        except AbortError:
            stored = None
        keys = mixed.keys_by_write() if attempt.is_stamped else {}
        if stored and workspace.has_written:
            by_write = sorted(zip(mixed.writes, pending.jobs, strict=False), key=itemgetter(0))
            sent = {job.delegation: write for write, job in by_write}
            for each, write in sent.items() if keys else ():
                if each is not None:  # A recalled job must have the same stamp as the others of its write.
                    groups = list(filter(keys[write].__contains__, reads.views))
                    each.stamp_receipt(attempt.stamp(reads, keys[write], write), groups)
            commit = MixedCommit(attempt.open_commit(), *mixed.plan(stored), reads.latest_clocks_ms())
            verdicts = commit.verdicts(self._done, reply_ok=True, when_late=self._give_way)
        elif stored == {} and not (reads.locked or attempt.is_stamped):
            verdicts = mixed.validate(self._done)
        else:
            return super()._commit(tries, attempt, workspace, outcomes)
        workspace.close()
        pending.enter(BatchPhase.COMMITTING)
        self._context.count(workspace)
        stamp_of = (
            cache(lambda write: attempt.stamp(reads, keys[write], write)) if keys else lambda _write: None
        )
        tries.has_lost_jobs = self._take_verdicts(
            verdicts, mixed.writes, outcomes, attempt, workspace, stamp_of
        )
        return True

    def _done(self, answered: int) -> None:
        if not self._pending.jobs:
            self._running(answered)

    def _take_verdicts(
        self,
        verdicts: Iterable[Verdict],
        writes: list[int],
        outcomes: list[Outcome],
        attempt: Attempt,
        workspace: Workspace,
        stamp_of: Callable[[int], Stamp | None],
    ) -> bool:
        """End each pipeline once all its writes have verdicts.  Return whether any has met a conflict."""
        waiting, end, footprints = [], 0, workspace.footprints
        assert footprints is not None
        for own in by_sender(self._pending.jobs):
            if end < len(outcomes):
                waiting.append((end, own))
                end += len(own)
        del self._pending.jobs[:end]
        failures: dict[int, _Failure] = {NO_WRITE: None}
        for decided, outcome in verdicts:
            failures |= dict.fromkeys(decided, outcome if isinstance(outcome, Exception) else None)
            if isinstance(outcome, AbortError):
                failed = (at for at, write in enumerate(writes) if write in decided and footprints[at].keys)
                self._note_failure(workspace, outcome.reply, failed)
            senders, waiting, answered, results, unanswered = waiting, [], [], [], []
            for first, jobs in senders:
                own_writes = writes[first : first + len(jobs)]
                if not all(map(failures.__contains__, own_writes)):
                    waiting.append((first, jobs))
                    continue
                ended = list(map(failures.__getitem__, own_writes))
                count = _count_final(own_writes, ended) if any(ended) else len(ended)
                if count and (delegation := jobs[0].delegation) is not None:
                    delegation.stamp = stamp_of(max(own_writes))
                    (delegation.ask_for_recall if any(ended) else delegation.confirm)()
                    continue
                for at, failure in enumerate(ended[:count], first):
                    results.append(outcome_of_error(failure.reply) if failure else outcomes[at])
                    if failure and spare(attempt, workspace, at, jobs[at - first], results[-1]):
                        results[-1] = outcomes[at]
                    for action in () if failure else footprints[at].deferred:
                        workspace.messages.stamp = stamp_of(writes[at])
                        action()
                answered += jobs[:count]
                if count < len(jobs):
                    unanswered.append((jobs[count:], ended[count] if count < len(ended) else None))
            self._kind.deliver(answered, results)
            for jobs, failure in unanswered:
                if failure is None:
                    self._pending.requeue(jobs)
                else:
                    self._retry(jobs, is_conflict=isinstance(failure, LockedError))
        return any(isinstance(each, LockedError) for each in failures.values())


def _count_final(writes: list[int], failures: list[_Failure]) -> int:
    """Return how many of a pipeline's jobs are answered.  None is retried after a later one's effect."""
    count = len(writes)
    for at in reversed(range(count)):
        failure = failures[at]
        if failure is not None and may_be_retried(failure):
            count = at
        elif writes[at] != NO_WRITE:
            break
    return count


class OptimisticBatch(SharedBatch[JobT]):
    """Uncontended jobs, which get one attempt without locks."""

    always_tracks = _drops_blocked_jobs = True

    def run(self) -> None:
        if self._node.overload.wave_ms:
            await_wave(self._node)
            self._pending.jobs += self._running.take_waiting()
        super().run()

    def _contended_among(self, _keys: list[bytes]) -> list[bytes]:
        return []

    def _fetch_declared(self, reads: GuessingReads, count: int) -> None:
        reads.waits_for_late_groups = False
        super()._fetch_declared(reads, count)

    def _conflict(self, _tries: Tries, _conflict: ConflictError, _reads: GuessingReads) -> bool:
        self._leave(self._pending.jobs, is_conflict=True)
        return True


class SequencedBatch(SharedBatch[JobT]):
    """Contended jobs, which go to the sequencer.  Its own batches have the jobs of all nodes."""

    def _contended_among(self, keys: list[bytes]) -> list[bytes]:
        return super()._contended_among(keys) or keys[:1]  # The keys may have been forgotten meanwhile.


class LockingBatch(SharedBatch[JobT]):
    """Pipelines whose jobs need separate outcomes.  They stay at their origin, and lock their keys first."""

    locks_first = True

    def _lock(self, attempt: Attempt, keys: Collection[bytes] | None) -> None:
        history = self._running.history
        history.has_rivals = attempt.lock(keys, has_rivals=history.has_rivals)
        if history.has_rivals:
            self._context.contended.add(keys or ())
