"""Runs a batch of jobs on one workspace with optimistic concurrency control: read, run, validate, commit.

A job is a script, or a transaction whose commands combine keys from several groups.  The jobs of a batch run
in order and commit together, so they never conflict with each other, however hot their keys are.  If a job
aborts, it gets its error and the others run again without it.

A batch that writes goes to the leader of its keys if it can (`redraft.transactions.requests.delegation`), so
the leader's batches have the jobs of all nodes.  After a conflict the keys count as contended, and the leader
runs batches on them ahead of plain writes (`redraft.node.requests.barriers`).  If the groups have different
leaders, it locks the contended keys instead.  Locking all keys is the last resort.

A job that would see an element that an earlier job pushed for a blocked client is deferred to the next
commit.

No reply or published message is sent before the commit.  That includes a script's errors, because the script
may have read an inconsistent state.

Each job leaves the batch exactly once: it is answered, queued again with the rest of its pipeline, or handed
back with the rest of its delegation.  This module doesn't know what a job does
(`redraft.transactions.jobs.job`).
"""

from __future__ import annotations

import random
import sys
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from enum import Enum, auto
from functools import partial
from itertools import accumulate, groupby, takewhile
from math import inf
from operator import attrgetter
from typing import Final, Generic

from redraft.accel.words import slots_of_keys
from redraft.base.limits import (
    DELEGATED_BYTES_MAX,
    SCRIPT_BATCH_BYTES,
)
from redraft.base.resp import error
from redraft.commands.errors import LEADER_WENT_SILENT
from redraft.node.requests.batch_delay import LONG_ROUND_MS
from redraft.node.requests.latches import Latch
from redraft.node.runtime.overload import STARVED_SLOWDOWN
from redraft.node.runtime.scheduler import sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import RunningBatch
from redraft.transactions.batching.contended_keys import most_used
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.commit.steps import Steps
from redraft.transactions.jobs.attempt import Attempt, UnconfirmedError
from redraft.transactions.jobs.job import UNWANTED, Job, JobKind, JobT, is_unwanted, keys_of, most_share_keys
from redraft.transactions.jobs.job_runs import JOB_FAILURES, Run
from redraft.transactions.requests import delegation
from redraft.transactions.requests.delegation import Delegation, Payload
from redraft.transactions.requests.outcomes import (
    TOO_LATE,
    AbortError,
    Outcome,
    outcome_of_error,
)
from redraft.transactions.requests.transaction import (
    BARRIER_TRIES,
    EXTRA_TRIES,
    WORKSPACE_READ_TRIES,
    WORKSPACE_WRITE_TRIES,
    LockedError,
    Retries,
)
from redraft.transactions.workspace.guesses import GuessingReads, WrongGuessError
from redraft.transactions.workspace.read_set import SilentGroupError
from redraft.transactions.workspace.workspace import AllKeysNeededError, Workspace

_DELEGATION, _HAS_FALLBACK = attrgetter("delegation"), attrgetter("has_fallback")
UNDECLARED_MAX: Final = 64
"""The most keys that one conflict marks as contended although no job has declared them."""
HOT_LOCK_TRIES: Final = 2
"""The attempts that lock only the contended keys.  Locking all keys takes a round per group."""
LOCKING_COMMITS_MAX: Final = 31
JOINING_SHARE: Final = 0.25
"""A batch on hot keys begins anew if it can grow by this share after its first reads."""
MIXED_RERUNS_MAX: Final = 2
"""How often a mixed batch runs again without a job that has met a conflict, before all its jobs leave."""

CountWorkspace = Callable[[Workspace], None]
"""A callback that adds a committed workspace to the node's statistics."""


class BatchPhase(Enum):
    """What a batch is doing with its leading jobs."""

    ROUTING = auto()
    """The batch decides where the jobs run.  It holds neither locks nor latches."""
    DELEGATED = auto()
    LINING_UP = auto()
    """The batch waits until an attempt is likely to succeed.  Jobs that arrive meanwhile join it."""
    RUNNING = auto()
    COMMITTING = auto()
    """The jobs have run, and the attempt may already have taken effect."""


_NEXT_PHASES: Final = {
    BatchPhase.ROUTING: (BatchPhase.DELEGATED, BatchPhase.LINING_UP),
    BatchPhase.DELEGATED: (BatchPhase.ROUTING,),
    BatchPhase.LINING_UP: (BatchPhase.RUNNING,),
    BatchPhase.RUNNING: (BatchPhase.COMMITTING, BatchPhase.LINING_UP, BatchPhase.ROUTING),
    BatchPhase.COMMITTING: (BatchPhase.LINING_UP, BatchPhase.ROUTING),
}


class Tries(Retries):
    """What all attempts to commit the same leading jobs share."""

    __slots__ = ("hot_locks", "jobs_max", "patient_until_ms", "seed", "uses")

    jobs_max: int
    """The most jobs that this commit may include, for its size or so as not to overtake a blocked client."""
    patient_until_ms: float
    """The time on the request clock after which jobs that can run in another way leave the batch."""
    seed: int
    """All attempts share it, so that a retry picks the same random keys that were locked for it."""
    hot_locks: int
    """The number of attempts that have held locks."""
    uses: Mapping[bytes, int]
    """How often the scripts of the last run have used each key."""

    @property
    def elapsed_ms(self) -> float:
        return self.waited_ms + self._ran_ms


class Batch(Generic[JobT]):
    """Runs and commits jobs of one kind that agree in whether they have priority."""

    is_mixed = False

    def __init__(
        self,
        steps: Steps,
        count: CountWorkspace,
        kind: JobKind[JobT],
        jobs: list[JobT],
        running: RunningBatch[JobT],
        requeue: Callable[[list[JobT]], None] | None,
    ) -> None:
        """`requeue` takes the pipelines that leave a shared batch (`transactions.jobs.job_queues`)."""
        self._requeue = requeue
        self._steps = steps
        self._node = node = steps.node
        self._count = count
        self._kind = kind
        self._running = running
        self._optimistic_tries = WORKSPACE_WRITE_TRIES if jobs[0].writes else WORKSPACE_READ_TRIES
        self._has_priority = jobs[0].has_priority
        self._latch = Latch(node.latches, node.scheduler)
        self._failures: dict[int, bytes] = {}
        self._jobs = jobs
        """The jobs that are not answered yet."""
        self._phase = BatchPhase.ROUTING
        self._hot: list[bytes] = []
        """The contended keys of a batch that writes, unless its queue is also that of uncontended jobs."""
        self._stays = False
        """Whether the jobs must run here, because they have come back from the leader."""
        self._returned: delegation.PendingDelegation | None = None
        """Their delegation, if they are contended and have done the leader no harm."""

        # What the batch has learned.  Each of these changes at most once.
        self._has_begun = False
        """Whether an attempt has begun, after which jobs join only through `_gather`."""
        self._has_gathered = False
        self._has_conflicted = jobs[0].chance_conflicts > 0
        self._expects_writes = False
        """Whether a job is likely to write, so that an attempt may skip the initial linearizable read."""
        self._needs_round = False
        """Whether an attempt skipped that read and saw a stale view (`transactions.workspace.read_set`)."""
        self._jobs_max = sys.maxsize
        """The most jobs in any commit.  It drops to 1 if a commit was too large."""

    def _enter(self, phase: BatchPhase) -> None:
        assert phase in _NEXT_PHASES[self._phase], f"{phase} can't follow {self._phase}"
        self._phase = phase

    def run(self) -> None:
        """Run the batch until all its jobs are answered."""
        while self._jobs:
            assert not self._latch.keys
            if (payload := self._payload()) is None:
                self._commit_first_jobs()
            else:
                self._delegate(payload)
            self._enter(BatchPhase.ROUTING)
        self._steps.contended.in_flight.pop(self, None)
        self._running(0)

    # ---- where and when the jobs run ----

    def _groups_of(self, keys: list[bytes]) -> set[int]:
        return set(map(self._node.group_of_slot.__getitem__, slots_of_keys(keys)))

    def _payload(self) -> Payload | None:
        """Return the leading jobs that should go to another node, or None if they should run here."""
        node, kind, jobs = self._node, self._kind, self._jobs
        if self._returned and self._returned.has_successor:
            self._stays = False
        if self._stays or jobs[0].delegation is not None:
            return None
        keys = keys_of(jobs)
        contended = self._steps.contended.among(keys or self._running.history.undeclared)
        contended = contended and self._steps.contended.with_anchors(contended)
        slot = delegation.session_slot_of(node, keys, contended)
        if slot is None or not kind.favors_leader(jobs, bool(contended), self._has_conflicted):
            return None
        kind.prepare_to_send(jobs)
        if slot != delegation.session_slot_of(node, keys, contended):  # The route changed during a wait.
            return None
        payload, size = Payload([], slot, contended, self._has_priority, node.change_feed.is_listening), 0
        for job in jobs:
            sent = kind.to_send(job) if job.delegation is None and job.may_mix else None
            if sent is None or (size := size + sent.size) > DELEGATED_BYTES_MAX:
                break
            payload.jobs.append(sent)
        return payload if payload.jobs else None

    def _delegate(self, payload: Payload) -> None:
        """Have the leader run as many of the leading jobs as it can."""
        self._enter(BatchPhase.DELEGATED)
        self._steps.contended.in_flight[self] = payload.contended
        sent = delegation.PendingDelegation(self._node, payload)
        self._running(0)  # The leader forms the batches, and may itself have sent jobs to this queue.
        results = sent.results()
        for effect in results.effects:
            self._kind.take_effect(self._jobs[effect.position], effect)
        if results.outcomes:
            self._steps.delegated_jobs += len(results.outcomes)
            self._answer(0, results.outcomes)
        else:
            self._stays = True
            self._steps.returned_jobs += len(payload.jobs)
            suspects = sent.suspects()
            self._returned = sent if payload.contended and not suspects else None
            for answered, position in enumerate(suspects):
                self._answer(position - answered, [outcome_of_error(error(LEADER_WENT_SILENT))])

    def _line_up(self, tries: Tries, read: list[bytes], *, locks_all: bool) -> bool:
        """Wait until an optimistic attempt is likely to succeed, and return whether a barrier is open for it.

        `read` has the keys that the last attempt wanted.  Jobs that arrive during the wait join the batch,
        which lets a queue's workers share each round of replication.
        """
        node, latch, running = self._node, self._latch, self._running
        latches, keys = node.latches, keys_of(self._jobs) + (read or running.history.undeclared)
        contended = self._steps.contended.among(keys) if self._expects_writes else []
        self._steps.contended.in_flight[self] = contended
        self._hot = [] if self._steps.has_one_quorum or self.is_mixed else contended
        if self._hot:
            running.keep_turn()
            running.history.slowdown = node.overload.slowdown
            if running.history.locking_commits and not (tries.conflicts or self._steps.has_lost_group):
                tries.optimistic_tries = 0
        if locks_all or tries.waits_for_locks:
            return False
        groups = self._groups_of(keys)
        is_latched = len(groups) > 1 or bool(latches.by_key and latches.holder(keys))
        if is_latched:
            latch.acquire(keys)
        barrier = (
            node.barrier_in(groups, keys, self._has_priority, running.is_gathered) if contended else None
        )
        if barrier is None and not (is_latched or contended):
            return False
        if barrier is not None:
            tries.optimistic_tries = BARRIER_TRIES
            latch.delays_peers, barrier.give_way = is_latched, latch.release
            barrier.wait_until_open(latches.patience_ms())
        else:
            latch.take(keys)
            latch.settle(groups, node.has_leader)
        if not self._has_begun and (late := running.take_waiting()):
            self._jobs += late
            keys = keys + keys_of(late)
            was_open = barrier is not None and not barrier.is_over
            self._expects_writes |= self._kind.prepare(late)
            if was_open and barrier is not None and barrier.is_over:
                barrier.wait_until_open(latches.patience_ms())
        if is_latched:
            latch.take(keys)
        return barrier is not None and not barrier.is_over

    # ---- attempts ----

    def _commit_first_jobs(self) -> None:
        """Commit as many of the leading jobs as fit into one commit, unless a conflict sends them away."""
        node, steps, kind = self._node, self._steps, self._kind
        self._expects_writes |= kind.prepare(self._jobs)
        tries = Tries(node, self._optimistic_tries, self._has_priority)
        tries.jobs_max, tries.seed = self._jobs_max, random.getrandbits(63)
        tries.patient_until_ms, tries.hot_locks, tries.uses = inf, 0, {}
        # A dict keeps the keys in a deterministic order.  None means all keys.
        to_lock: dict[bytes, None] | None = {}
        read: list[bytes] = []
        has_ended = False
        while self._jobs and not has_ended:
            self._enter(BatchPhase.LINING_UP)
            steps.lined_up += 1
            has_barrier = self._line_up(tries, read, locks_all=to_lock is None)
            steps.lined_up -= 1
            attempt = self._begin_attempt(tries, has_barrier=has_barrier)
            if to_lock is not None and tries.waits_for_locks:
                to_lock |= dict.fromkeys(self._hot if self._locks_hot(tries) else read + keys_of(self._jobs))
            reads = self._new_reads(tries, attempt, to_lock)
            try:
                has_ended = not self._jobs or self._try(tries, attempt, reads)
            except AllKeysNeededError:
                to_lock = None
            except UnconfirmedError:
                self._needs_round = True
            except ConflictError as conflict:
                attempt.release()
                read = reads.wanted
                if has_barrier and self._hot and reads.has_guessed:  # Every fetch ends the barrier.
                    tries.optimistic_tries = 0
                count = len(self._jobs)
                self._conflict(tries, conflict, read)
                if to_lock is not None and len(self._jobs) < count:  # The others may not need the locked key.
                    to_lock, read = {}, []
                may_go = tries.conflicts == 1 or self._stays
                has_ended = not self._jobs or (may_go and self._payload() is not None)
            except AbortError as failure:
                self._fail_all(outcome_of_error(failure.reply))
            assert has_ended or attempt.decided is None, "committed jobs must not run again"
            attempt.release()
        if self._hot:
            self._learn(tries)

    def _locks_hot(self, tries: Tries) -> bool:
        return bool(self._hot) and tries.hot_locks < HOT_LOCK_TRIES

    def _learn(self, tries: Tries) -> None:
        """Have ever more commits begin with locks, for as long as the optimistic ones end up taking them."""
        history = self._running.history
        history.commit_ms = tries.elapsed_ms
        if history.locking_commits:
            history.locking_commits -= 1
        elif tries.waits_for_locks:
            history.locking_commits = history.backoff
            history.backoff = min(4 * history.backoff + 3, LOCKING_COMMITS_MAX)
        else:
            history.backoff = 0

    def _shed_late_jobs(self) -> None:
        """Drop the jobs that have queued for so long that a commit might not answer them in time.

        They are refused only if they would compete elsewhere too.  That their keys count as contended doesn't
        show this, because one conflict, as with a migration, marks all keys of a batch.
        """
        history = self._running.history
        oldest_ms = self._node.request_clock_ms() - history.wait_ms_max(self._node)
        if self._jobs[0].queued_ms >= oldest_ms:
            return
        late = list(takewhile(lambda job: job.queued_ms < oldest_ms, self._jobs))
        if history.undeclared or most_share_keys(self._jobs):
            self._hand_back(_delegations_of(late), partial(Delegation.refuse, outcome=TOO_LATE))
            if self._hot and not self._has_begun:  # Once it has begun, a local pipeline may take long.
                self._answer(0, [TOO_LATE] * sum(job.delegation is None for job in late))
        else:
            self._hand_back(_delegations_of(late))

    def _begin_attempt(self, tries: Tries, *, has_barrier: bool) -> Attempt:
        self._enter(BatchPhase.RUNNING)
        if self._hot or self._jobs[0].delegation is not None:
            self._shed_late_jobs()
        node = self._node
        round_ms, self._has_begun = node.latches.round_ms, True
        attempt = Attempt(self._steps, tries, self._latch)
        delegations = _delegations_of(self._jobs)
        if delegations:
            self._hand_back([each for each in delegations if not each.is_wanted])
        if delegations or self._requeue or any(map(_HAS_FALLBACK, self._jobs)):
            if self._hot or tries.patient_until_ms == inf:
                patience_ms = LOCK_WAIT_MS_MAX * min(node.overload.slowdown, STARVED_SLOWDOWN)
                tries.patient_until_ms = node.request_clock_ms() + patience_ms + node.latches.patience_ms()
            attempt.until_ms = tries.patient_until_ms
        attempt.has_barrier = has_barrier
        self._running.allow_for(round_ms if has_barrier else 0)
        if round_ms >= LONG_ROUND_MS and not tries.conflicts:  # The next batch may overlap with this one.
            attempt.on_sent = partial(self._running, 0)
        return attempt

    def _new_reads(self, tries: Tries, attempt: Attempt, locked: Collection[bytes] | None) -> GuessingReads:
        may_skip_round = not self._needs_round and (attempt.has_barrier or not tries.conflicts)
        has_leases = self._node.config.read_mode == "local" and bool(self._jobs)
        return GuessingReads(
            self._node,
            attempt.slot_map,
            locked,
            self._failures,
            self._kind.too_large,
            expects_writes=self._expects_writes and may_skip_round,
            uses_leases=may_skip_round and has_leases and self._kind.seem_to_read(self._jobs),
            waits_for_leaders=attempt.until_ms == inf,
            has_priority=tries.has_priority,
            history=self._running.history,
        )

    def _conflict(self, tries: Tries, conflict: ConflictError, read: list[bytes]) -> None:
        """Answer the jobs that won't be retried after a conflict, and wait until the next attempt is due."""
        self._kind.conflicts += 1
        self._has_conflicted = True
        node = self._node
        has_new_keys = self._expects_writes and self._mark_contended(tries, read)
        is_passing = delegation.is_possible(node) if has_new_keys else node.latches.holder(read)
        if is_passing and not (tries.conflicts or tries.waits_for_locks):
            tries.optimistic_tries += EXTRA_TRIES
        is_stuck = self._is_stuck(tries, conflict)
        leaving = {job.pipeline or job for job in self._jobs if is_stuck and job.has_fallback}
        unwanted = [job for job in self._jobs if is_unwanted(job) or (job.pipeline or job) in leaving]
        self._hand_back(_delegations_of(self._jobs if is_stuck else unwanted))
        for job in unwanted:
            if job.delegation is None:
                self._answer(self._jobs.index(job), [UNWANTED])
        if is_stuck and (self._hot or self._requeue):
            self._running(0)
            self._leave(self._jobs if self._requeue and not tries.is_late else [])
        if (outcome := tries.give_up(conflict)) is not None:
            self._fail_all(outcome)
        elif tries.should_pause:
            sleep()

    def _is_stuck(self, tries: Tries, conflict: ConflictError) -> bool:
        """Return whether the jobs should give up running together.  Being slow is no reason on hot keys."""
        node = self._node
        is_overdue = node.request_clock_ms() >= tries.patient_until_ms
        if not self._hot:
            return is_overdue or tries.is_late
        if tries.is_late or isinstance(conflict, SilentGroupError):
            return True
        if not (is_overdue and isinstance(conflict, LockedError)):
            return False
        # Elsewhere the jobs would wait for the same hot keys.
        return self._steps.has_lost_group or not self._locks_hot(tries)

    def _mark_contended(self, tries: Tries, read: list[bytes]) -> bool:
        """Mark the keys of a conflict as contended.  Return True unless a declared key already was."""
        contended, keys = self._steps.contended, keys_of(self._jobs)
        suspects = most_used({key: tries.uses.get(key, 1) for key in read})
        if undeclared := sorted(set(suspects).difference(keys)):
            contended.add(undeclared[:UNDECLARED_MAX])
            self._running.history.undeclared[:] = contended.among(undeclared)
        are_new = not contended.among(keys)
        if are_new or tries.hot_locks:
            contended.add(keys)
        return are_new

    def _fetch_declared(self, reads: GuessingReads) -> None:
        keys = list(dict.fromkeys(keys_of(self._jobs[: self._jobs_max])))
        del keys[bisect_right(list(accumulate(map(len, keys))), SCRIPT_BATCH_BYTES) :]
        reads.waits_for_late_groups = not self.is_mixed
        reads.prefetch(keys, needs_all=self._requeue is None)
        if lost := reads.silent | self._failures.keys() if self._requeue else None:
            self._leave([job for job in self._jobs if not lost.isdisjoint(self._groups_of(job.keys))])

    def _gather(self, tries: Tries) -> bool:
        """Add the waiting jobs to a shared batch on hot keys, once, and return whether there were any."""
        if self._has_gathered or tries.conflicts or not (self._hot and self._requeue):
            return False
        self._has_gathered = True
        if late := self._running.take_waiting():
            self._kind.prepare(late)
            self._jobs += late
        return bool(late)

    def _try(self, tries: Tries, attempt: Attempt, reads: GuessingReads) -> bool:
        """Run the leading jobs until no guess is wrong, and commit them.

        Return False if the attempt must be redone with other jobs.
        """
        node, kind, count, reruns = self._node, self._kind, tries.jobs_max, 0
        assert 0 < count <= self._jobs_max
        if reads.locked is None or reads.locked:
            attempt.lock(reads.locked)
            tries.hot_locks += 1
            self._gather(tries)
        self._fetch_declared(reads)
        # Otherwise the clients would alternate in two sets.  Those that join need views from after they came.
        if reads.fetches and JOINING_SHARE * len(self._jobs) <= self._running.waiting and self._gather(tries):
            return False
        while jobs := self._jobs[:count]:
            for each in set(filter(None, map(_DELEGATION, jobs))):
                each.effects.clear()
            with closing(Workspace(node, reads, tries.seed, kind.member_bytes)) as workspace:
                if self.is_mixed and len(jobs) > 1:
                    workspace.track_jobs()
                run = Run(node, workspace, kind.new_host(self._jobs, workspace, attempt.denial))
                began_ms, tries.uses = node.now_ms(), workspace.usage.uses
                try:
                    run.execute(jobs, began_ms, has_barrier=attempt.has_barrier)
                except WrongGuessError:
                    count = len(run.outcomes) if run.is_complete else count
                    continue
                except ConflictError as conflict:
                    is_lost = self._requeue and isinstance(conflict, SilentGroupError)
                    if not (is_lost or (self.is_mixed and (reruns := reruns + 1) <= MIXED_RERUNS_MAX)):
                        raise
                    self._leave([jobs[len(run.outcomes)]])
                    continue
                except JOB_FAILURES as failure:
                    self._set_aside(len(run.outcomes), failure)
                    return False
                finally:
                    tries.ran(node.now_ms() - began_ms, is_rerun=reads.runs > 1)
                    if self._hot:
                        self._running.keep_turn()
                if workspace.has_seen_push:
                    tries.jobs_max = len(run.outcomes) - 1
                    return False
                return self._commit(tries, attempt, workspace, run.outcomes)
        return True

    def _set_aside(self, position: int, failure: Exception) -> None:
        """Remove a job that has failed, or other nodes' jobs if a local one needs much time or all keys."""
        if (own := self._jobs[position].delegation) is not None:
            self._hand_back([own])
        elif isinstance(failure, AbortError):
            self._answer(position, [outcome_of_error(failure.reply)])
        else:
            self._hand_back(_delegations_of(self._jobs))
            if isinstance(failure, AllKeysNeededError):
                raise failure

    def _commit(self, tries: Tries, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        """Commit and answer the jobs that have run.  Return False if they must run again, but fewer."""
        reads = workspace.reads
        by_origin: dict[Delegation | None, list[Outcome]] = {None: outcomes}
        if delegations := _delegations_of(self._jobs[: len(outcomes)]):
            by_origin = defaultdict(list)
            for job, outcome in zip(self._jobs, outcomes, strict=False):
                by_origin[job.delegation].append(outcome)
        for each in delegations:
            if each.payload.is_listening and not reads.leads(
                group for group, view in reads.views.items() if view.records
            ):
                self._hand_back([each])
                return False
            each.fill_receipt(by_origin[each])
            if len(each.receipt.reply) > DELEGATED_BYTES_MAX:
                if len(by_origin[each]) > 1:
                    tries.jobs_max = len(outcomes) // 2
                else:
                    self._hand_back([each])
                return False
        self._enter(BatchPhase.COMMITTING)
        sent_ms = self._node.now_ms()
        try:
            attempt.commit(workspace, self._jobs[0].author if len(outcomes) == 1 else 0, delegations)
        except AbortError as failure:
            self._hand_back(delegations, Delegation.ask_for_recall)
            # Retry the jobs one by one to find out which is too large.
            if failure.reply == self._kind.too_large and len(outcomes) > 1:
                self._jobs_max = tries.jobs_max = 1
                return False
            self._answer(0, [outcome_of_error(failure.reply)] * len(by_origin[None]))
            return True
        if undeclared := self._running.history.undeclared:
            undeclared[:] = filter(set(workspace.reads.wanted).__contains__, undeclared)
        if delegations:
            self._hand_back(delegations, Delegation.confirm)
        self._count(workspace)
        for action in workspace.deferred:
            action()
        own, decided = by_origin[None], attempt.decided
        if attempt.has_barrier and (round_ms := self._node.latches.round_ms) >= LONG_ROUND_MS:
            commit_ms = min(self._node.now_ms() - sent_ms, 2 * round_ms)  # A stall must not be repeated.
            self._running.returning.answered(len(outcomes) - len(own), len(own), commit_ms)
        attempt.delays_commit = decided is not None and len(own) == len(self._jobs) and decided.may_be_delayed
        self._answer(0, own, next_may_start=decided is None or attempt.delays_commit)
        return True

    # ---- answers ----

    def _hand_back(
        self, delegations: Sequence[Delegation], reply: Callable[[Delegation], None] | None = None
    ) -> None:
        """Answer or else decline delegations, and drop all their jobs, whether these have run or not."""
        assert reply is not Delegation.confirm or self._phase is BatchPhase.COMMITTING
        if delegations:
            self._jobs = [job for job in self._jobs if job.delegation not in delegations]
        for each in delegations:
            (reply or Delegation.decline)(each)

    def _leave(self, jobs: list[JobT]) -> None:
        """Take jobs that have had no effect out of a shared batch, with the others of their pipelines."""
        pipelines = {job.pipeline or job for job in jobs}
        self._hand_back(_delegations_of(jobs))
        if leaving := [job for job in self._jobs if (job.pipeline or job) in pipelines]:
            self._jobs = [job for job in self._jobs if (job.pipeline or job) not in pipelines]
            self._queue_again(leaving)

    def _queue_again(self, jobs: list[JobT], *, may_mix: bool = False) -> None:
        assert self._requeue is not None
        for job in jobs:
            job.may_mix = may_mix
            job.chance_conflicts += 1
        for own in [list(own) for _, own in groupby(jobs, lambda job: job.pipeline or job)]:
            if len(own) == 1 and own[0].has_fallback:
                self._kind.deliver(own, [UNWANTED])
            else:
                self._requeue(own)

    def _answer(self, first: int, outcomes: Sequence[Outcome], *, next_may_start: bool = True) -> None:
        """Answer local jobs.  Without `next_may_start`, the queue's next batch waits for COMMIT."""
        jobs = self._jobs[first : first + len(outcomes)]
        assert not any(map(_DELEGATION, jobs))
        del self._jobs[first : first + len(outcomes)]
        if next_may_start and not self._jobs:
            self._running(len(jobs))
        self._kind.deliver(jobs, outcomes)

    def _fail_all(self, outcome: Outcome) -> None:
        self._hand_back(_delegations_of(self._jobs))
        self._answer(0, [outcome] * len(self._jobs))


def _delegations_of(jobs: Sequence[Job]) -> list[Delegation]:
    return list(dict.fromkeys(filter(None, map(_DELEGATION, jobs))))
