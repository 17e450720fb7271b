"""Runs a batch of jobs on one workspace with optimistic concurrency control: read, run, validate, commit.

A job is a script, or a transaction whose commands combine keys from several groups.  The jobs of a batch run
in order and commit together, so they never conflict with each other, however hot their keys are.  If a job
aborts, it gets its error and the others run again without it.

A batch that writes goes to a delegate if it can (`redraft.transactions.requests.delegation`), whose batches
thus have the jobs of all nodes.  After a conflict the keys count as contended.  A node that leads all their
groups then runs batches on them ahead of plain writes (`redraft.node.requests.barriers`).  Any other locks
them.

All jobs of a commit share its outcome.  A batch of one group therefore gives up the scripts that *stray* into
other groups, if one of those could be lost by itself.  They then wait with the jobs that span groups.

`Batch` waits for its groups and its locks.  `redraft.transactions.jobs.shared_batch` has the variant whose
jobs leave instead, and `job_queues` chooses between the two.

A job that would see an element that an earlier job pushed for a blocked client is deferred to the next
commit.

No reply or published message is sent before the commit.  That includes a script's errors, because the script
may have read an inconsistent state.

`pending_jobs` has the jobs and the phases of a batch.  This module doesn't know what a job does
(`redraft.transactions.jobs.job`).
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import accumulate, compress, takewhile
from math import inf
from operator import attrgetter, not_
from typing import Final, Generic

from msgspec import Struct

from redraft.accel.scan import key_slot
from redraft.base.limits import DELEGATED_BYTES_MAX, SCRIPT_BATCH_BYTES
from redraft.base.resp import error
from redraft.commands.errors import LEADER_WENT_SILENT, NOT_EXECUTED
from redraft.node.requests.batch_delay import LONG_ROUND_MS
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import RunningBatch
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.commit.steps import Steps
from redraft.transactions.jobs import contention
from redraft.transactions.jobs.attempt import Attempt, UnconfirmedError
from redraft.transactions.jobs.job import (
    JobKind,
    JobT,
    by_sender,
    delegations_of,
    groups_of,
    is_unwanted,
    keys_of,
    most_share_keys,
    sender_of,
)
from redraft.transactions.jobs.job_runs import JOB_FAILURES, Run
from redraft.transactions.jobs.pending_jobs import BatchPhase, PendingJobs
from redraft.transactions.jobs.tries import Tries
from redraft.transactions.requests import delegation
from redraft.transactions.requests.delegation import Delegation, Payload
from redraft.transactions.requests.outcomes import TOO_LATE, AbortError, Outcome, outcome_of_error
from redraft.transactions.requests.transaction import (
    BARRIER_TRIES,
    EXTRA_TRIES,
    WORKSPACE_READ_TRIES,
    WORKSPACE_WRITE_TRIES,
    LockedError,
    Sharing,
)
from redraft.transactions.workspace.guesses import GuessingReads, WrongGuessError
from redraft.transactions.workspace.read_set import SilentGroupError
from redraft.transactions.workspace.workspace import AllKeysNeededError, Workspace

SPANNING: Final = -1
"""The group in the name of a queue whose jobs may use several."""
SHARING_JOBS_MAX: Final = 64
"""More jobs than this cost about as much as a round, so they stay unless they are contended."""
STRAYS_MS: Final = 10_000.0
"""For up to this long, a node remembers that a script has strayed."""

_DELEGATION, _HAS_FALLBACK = attrgetter("delegation"), attrgetter("has_fallback")


class JobContext(Struct):
    """What all batches of a node share."""

    steps: Steps
    contended: ContendedKeys
    count: Callable[[Workspace], None]
    """Adds a committed workspace to the node's statistics."""
    delegated_jobs: int = 0
    returned_jobs: int = 0
    """How many of this node's jobs a delegate has answered, and how many were declined or recalled."""
    strays: set[int] = set()
    """The `program_name` of the jobs that have lately used undeclared keys in other groups."""
    groups_differ: bool = True
    """Whether the groups may have different voters, so that one can lose its quorum while others serve."""

    def review(self) -> None:
        """Catch up with the topology, which has only the voters that a moving group should get."""
        node = self.steps.node
        self.groups_differ = (
            bool(node.moving_groups) or len({frozenset(each.voters) for each in node.groups}) > 1
        )


class Batch(Generic[JobT]):
    """Runs and commits jobs of one kind that agree in whether they have priority."""

    is_shared = False
    """Whether jobs leave the batch instead of waiting for a lost group or a lasting lock."""

    def __init__(
        self,
        context: JobContext,
        kind: JobKind[JobT],
        jobs: list[JobT],
        running: RunningBatch[JobT],
        requeue: Callable[[list[JobT]], None],
    ) -> None:
        self._context, self._steps = context, context.steps
        self._node = node = context.steps.node
        self._kind = kind
        self._running = running
        self._pending = PendingJobs(jobs, kind, running, requeue)
        self._is_spanning = running.name.group == SPANNING
        self._optimistic_tries = WORKSPACE_WRITE_TRIES if jobs[0].writes else WORKSPACE_READ_TRIES
        self._has_priority = jobs[0].has_priority
        self._latch = Latch(node.latches, node.scheduler)
        self._failures: dict[int, bytes] = {}
        self._contended: list[bytes] = []
        """The contended keys of a batch that writes."""
        self._returned: delegation.PendingDelegation | None = None
        """The delegation from which contended jobs have come back, without having done the delegate harm."""

        # What the batch has learned.  Each of these changes at most once.
        self._has_begun = False
        self._has_conflicted = jobs[0].conflicts > 0
        self._expects_writes = False
        """Whether a job is likely to write, so that an attempt may skip the initial linearizable read."""
        self._needs_round = False
        """Whether an attempt skipped that read and saw a stale view (`transactions.workspace.read_set`)."""
        self._jobs_max = sys.maxsize
        """The most jobs in any commit.  It drops to 1 if a commit was too large, or for a `_lock_failure`."""
        self._lock_failure: Outcome | None = None
        """The error with which the jobs have given up waiting together for a lock that lasts."""

    def run(self) -> None:
        """Run the batch until all its jobs are answered."""
        while self._pending.jobs:
            assert not self._latch.keys
            if (message := self._message()) is None:
                self._commit_first_jobs()
            else:
                publication = self._begin_publication()
                try:
                    self._delegate(*message)
                finally:
                    self._node.publications.end(publication)
            self._pending.enter(BatchPhase.ROUTING)
        self._running(0)

    def _begin_publication(self) -> int:
        """Have the messages of later commits wait for any that the jobs publish, until this one ends."""
        return self._node.publications.begin() if self._kind.may_publish else 0

    def _commit_first_jobs(self) -> None:
        """Commit as many of the leading jobs as fit into one commit, unless a conflict sends them away."""
        pending, steps = self._pending, self._steps
        self._expects_writes |= self._kind.prepare(pending.jobs)
        tries = Tries(self._node, self._optimistic_tries, self._has_priority, self._jobs_max)
        has_ended = False
        while pending.jobs and not has_ended:
            pending.enter(BatchPhase.LINING_UP)
            steps.lined_up += 1
            has_barrier = self._line_up(tries)
            steps.lined_up -= 1
            has_ended = self._attempt(tries, has_barrier=has_barrier)
        if self._contended:
            contention.note_commit(self._running.history, tries)

    # ---- where the jobs run ----

    def _contended_among(self, keys: list[bytes]) -> list[bytes]:
        """Return the contended keys.  Any key stands for the others if all work that spans groups is."""
        contended = self._context.contended
        return contended.among(keys) or (keys[:1] if self._is_spanning and contended.spans_groups else [])

    def _may_go(self, job: JobT) -> bool:
        has_successor = self._returned is not None and self._returned.has_successor
        return job.delegation is None and job.sharing <= (
            Sharing.AT_ORIGIN if has_successor else Sharing.ANYWHERE
        )

    def _message(self) -> tuple[int, Payload] | None:
        """Return a group and the leading jobs that its leader should run, or None to run them here."""
        node, kind, jobs = self._node, self._kind, self._pending.jobs
        group = self._running.name.group
        if (group > 0 and node.leader_of(group) == node.node_id) or not self._may_go(jobs[0]):
            return None
        keys = keys_of(jobs)
        # The jobs would depend on the group of the keys that others have used, which may be lost by itself.
        likely = [] if self._context.groups_differ else self._running.history.undeclared
        contended = self._contended_among(keys or likely)
        shares_rounds = self._is_spanning and self._steps.lock_waits.has_other_coordinators
        to_sequencer = bool(contended) or (shares_rounds and len(jobs) <= SHARING_JOBS_MAX)
        find_destination = partial(
            delegation.destination_of,
            node,
            keys or contended,
            to_sequencer=to_sequencer,
            is_spanning=self._is_spanning,
        )
        destination = find_destination()
        if not (destination and kind.favors_leader(jobs, bool(contended), self._has_conflicted)):
            return None
        # The route may change during a wait.
        if kind.prepare_to_send(jobs) and (destination := find_destination()) is None:
            return None
        group, key, spans_groups = destination
        is_listening, size = node.change_feed.is_listening, 0
        payload = Payload([], key_slot(key), contended, self._has_priority, is_listening, key, spans_groups)
        for job in takewhile(self._may_go, jobs):
            if (sent := kind.to_send(job)) is None or (size := size + sent.size) > DELEGATED_BYTES_MAX:
                break
            payload.jobs.append(sent)
        return (group, payload) if payload.jobs else None

    def _delegate(self, led_group: int, payload: Payload) -> None:
        """Have a group's leader run as many of the leading jobs as it can."""
        pending = self._pending
        pending.enter(BatchPhase.DELEGATED)
        sent = delegation.PendingDelegation(self._node, led_group, payload)
        self._running(0)  # The leader forms the batches, and may itself have sent jobs to this queue.
        results = sent.results()
        if not payload.is_listening:
            self._node.change_feed.before_unreported_reply()
        self._context.contended.add(results.contended)
        if results.contended and self._is_spanning:
            self._context.contended.note_spanning()
        for effect in results.effects:
            self._kind.take_effect(pending.jobs[effect.position], effect, results.stamp)
        if results.outcomes:
            self._context.delegated_jobs += len(results.outcomes)
            pending.answer(0, results.outcomes)
        else:
            for job in pending.jobs:
                job.sharing = max(job.sharing, Sharing.AT_ORIGIN)
            self._context.returned_jobs += len(payload.jobs)
            suspects = sent.suspects()
            self._returned = sent if payload.contended and not suspects else None
            for answered, position in enumerate(suspects):
                pending.answer(position - answered, [outcome_of_error(error(LEADER_WENT_SILENT))])

    # ---- when they run ----

    def _line_up(self, tries: Tries) -> bool:
        """Wait until an optimistic attempt is likely to succeed, and return whether a barrier is open for it.

        Jobs that arrive meanwhile join the batch, so that a queue's workers share each round of replication.
        """
        node, latch, running = self._node, self._latch, self._running
        latches, keys = node.latches, keys_of(self._pending.jobs) + (tries.read or running.history.undeclared)
        self._contended = contended = self._contended_among(keys) if self._expects_writes else []
        begins_with_locks = bool(contended and running.history.locking_commits)
        if contended:
            running.keep_turn()
            running.history.slowdown = node.overload.slowdown
        # An optimistic attempt may first have to find the jobs whose keys stay locked.
        if begins_with_locks and not (tries.conflicts or self._steps.expects_lasting_locks):
            tries.optimistic_tries = 0
        if tries.to_lock is None:
            return False
        if tries.waits_for_locks:
            if self.is_shared and tries.patient_until_ms == inf:
                latch.acquire(keys, follows_commit=True)
                self._take_waiting()
            return False
        groups = groups_of(node, keys)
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
        was_open = barrier is not None and not barrier.is_over
        if not self._has_begun and (late := self._take_waiting()):
            keys = keys + keys_of(late)
            if was_open and barrier is not None and barrier.is_over:
                barrier.wait_until_open(latches.patience_ms())
        if is_latched:
            latch.take(keys)
        return barrier is not None and not barrier.is_over

    def _take_waiting(self) -> list[JobT]:
        if late := self._running.take_waiting():
            self._pending.jobs += late
            self._expects_writes |= self._kind.prepare(late)
        return late

    def _shed_late_jobs(self) -> None:
        """Drop the jobs that have queued for so long that a commit might not answer them in time.

        They are refused only if they would compete elsewhere too.  That their keys count as contended doesn't
        show this, because one conflict, as with a migration, marks all keys of a batch.
        """
        pending = self._pending
        history = self._running.history
        oldest_ms = self._node.request_clock_ms() - history.wait_ms_max(self._node)
        if pending.jobs[0].queued_ms >= oldest_ms:
            return
        late = list(takewhile(lambda job: job.queued_ms < oldest_ms, pending.jobs))
        if history.undeclared or most_share_keys(pending.jobs):
            pending.hand_back(delegations_of(late), partial(Delegation.refuse, outcome=TOO_LATE))
            if self.is_shared and not self._has_begun:  # Once it has begun, a local pipeline may take long.
                pending.answer(0, [TOO_LATE] * sum(job.delegation is None for job in late))
        else:
            pending.hand_back(delegations_of(late))

    # ---- an attempt ----

    def _attempt(self, tries: Tries, *, has_barrier: bool) -> bool:
        """Choose the jobs and the locks of an attempt, and make it.  Return False if another must follow."""
        pending, takes_locks = self._pending, tries.to_lock is None or tries.waits_for_locks
        count = len(pending.jobs)
        attempt = self._begin_attempt(tries, has_barrier=has_barrier, takes_locks=takes_locks)
        if len(pending.jobs) < count:
            tries.forget_keys()
        if takes_locks and tries.to_lock is not None:
            found = self._found_earlier()
            tries.to_lock |= dict.fromkeys(tries.read + keys_of(pending.jobs[: tries.jobs_max]) + found)
        reads, has_ended = self._new_reads(tries, attempt), False
        try:
            publication = self._begin_publication()  # Jobs that only read take effect with their first read.
            try:
                has_ended = not pending.jobs or self._try(tries, attempt, reads)
            finally:
                self._node.publications.end(publication)
        except AllKeysNeededError:
            tries.to_lock = None
        except UnconfirmedError:
            self._needs_round = True
        except ConflictError as conflict:
            attempt.release()
            count = len(pending.jobs)
            has_ended = self._ends_after(conflict, tries, reads, has_barrier=has_barrier)
        except AbortError as failure:
            self._abort(tries, failure)
            has_ended = True
        if tries.to_lock is None and len(pending.jobs) < count and self._context.groups_differ:
            has_ended = True  # The next job may not need all keys.
        assert has_ended or attempt.decided is None, "committed jobs must not run again"
        attempt.release()
        return has_ended

    def _begin_attempt(self, tries: Tries, *, has_barrier: bool, takes_locks: bool) -> Attempt:
        pending = self._pending
        pending.enter(BatchPhase.RUNNING)
        if self._contended or pending.jobs[0].delegation is not None:
            self._shed_late_jobs()
        node = self._node
        round_ms, self._has_begun = node.latches.round_ms, True
        attempt = Attempt(self._steps, tries, self._latch)
        delegations = delegations_of(pending.jobs)
        if delegations:
            pending.hand_back([each for each in delegations if not each.is_wanted])
        if delegations or self.is_shared or any(map(_HAS_FALLBACK, pending.jobs)):
            if takes_locks:
                patience_ms = self._steps.lock_patience_ms()
                tries.patient_until_ms = min(tries.patient_until_ms, node.request_clock_ms() + patience_ms)
            attempt.until_ms = tries.patient_until_ms if takes_locks else node.request_clock_ms()
        attempt.has_barrier = has_barrier
        self._running.allow_for(round_ms if has_barrier else 0)
        if round_ms >= LONG_ROUND_MS and not tries.conflicts:  # The next batch may overlap with this one.
            attempt.on_sent = partial(self._running, 0)
        return attempt

    def _found_earlier(self) -> list[bytes]:
        """Return the contended keys that the last batch found, unless they may stay locked."""
        if not self._contended or self._steps.expects_lasting_locks:
            return []
        return [key for key in self._running.history.undeclared if not self._are_elsewhere([key])]

    def _new_reads(self, tries: Tries, attempt: Attempt) -> GuessingReads:
        may_skip_round = not self._needs_round and (attempt.has_barrier or not tries.conflicts)
        has_leases = self._node.config.read_mode == "local" and bool(self._pending.jobs)
        return GuessingReads(
            self._node,
            attempt.slot_map,
            tries.to_lock,
            self._failures,
            self._kind.too_large,
            expects_writes=self._expects_writes and may_skip_round,
            uses_leases=may_skip_round and has_leases and self._kind.seem_to_read(self._pending.jobs),
            waits_for_leaders=attempt.until_ms == inf,
            has_priority=tries.has_priority,
            history=self._running.history,
        )

    def _try(self, tries: Tries, attempt: Attempt, reads: GuessingReads) -> bool:
        """Run the leading jobs until no guess is wrong, and commit them.

        Return False if the attempt must be redone with other jobs.
        """
        node, kind, count, reruns = self._node, self._kind, tries.jobs_max, 0
        assert 0 < count <= self._jobs_max
        if reads.locked is None or reads.locked:
            attempt.lock(reads.locked)
        self._fetch_declared(reads, count)
        while jobs := self._pending.jobs[:count]:
            for each in set(filter(None, map(_DELEGATION, jobs))):
                each.effects.clear()
            with closing(Workspace(node, reads, tries.seed, kind.member_bytes)) as workspace:
                run = Run(node, workspace, kind.new_host(self._pending.jobs, workspace, attempt.denial))
                began_ms = node.now_ms()
                try:
                    run.execute(jobs, began_ms, has_barrier=attempt.has_barrier)
                except WrongGuessError:
                    count = len(run.outcomes) if run.is_complete else count
                    continue
                except ConflictError as conflict:
                    if not self._goes_on_without(jobs[len(run.outcomes)], conflict, reruns):
                        raise
                    reruns += 1
                    continue
                except JOB_FAILURES as failure:
                    self._set_aside(tries, len(run.outcomes), failure)
                    return False
                finally:
                    tries.ran(node.now_ms() - began_ms, is_rerun=reads.runs > 1)
                    if self._contended:
                        self._running.keep_turn()
                if self._gives_up_strays(run, reads):
                    tries.forget_keys()
                    return False
                return self._end_run(tries, attempt, workspace, run.outcomes)
        return True

    def _fetch_declared(self, reads: GuessingReads, count: int) -> None:
        keys = list(dict.fromkeys(keys_of(self._pending.jobs[:count])))
        del keys[bisect_right(list(accumulate(map(len, keys))), SCRIPT_BATCH_BYTES) :]
        reads.prefetch(keys, needs_all=not self.is_shared)

    def _goes_on_without(self, _job: JobT, _conflict: ConflictError, _reruns: int, /) -> bool:
        """Drop a job that has met a conflict, or return False if the whole attempt must fail."""
        return False

    def _are_elsewhere(self, keys: list[bytes]) -> bool:
        """Return whether keys need a group whose loss would spare the other jobs of a one-group batch."""
        if self._is_spanning or not self._context.groups_differ:
            return False
        return not groups_of(self._node, keys) <= {self._running.name.group}

    def _gives_up_strays(self, run: Run[JobT], reads: GuessingReads) -> bool:
        """Remember the jobs that have used keys elsewhere, and return whether they were queued again.

        A delegate declines them, so that their origin learns of it too.  A lone local job may commit.
        """
        pending, context = self._pending, self._context
        if reads.views.keys() <= {self._running.name.group} or not self._are_elsewhere(reads.wanted):
            return False
        strays = list(compress(pending.jobs, map(self._are_elsewhere, run.keys_by_job())))
        if not context.strays:
            self._node.scheduler.call_later(context.strays.clear, STRAYS_MS)
        names = {job.program_name for job in strays}
        context.strays |= names - {0}
        if len(run.outcomes) == 1 and pending.jobs[0].delegation is None:
            return False
        strays += [job for job in pending.jobs if job.program_name in names - {0}]
        pending.hand_back(delegations_of(strays))
        for own in by_sender(pending.take_out(strays)):
            for job in own if not any(job.program_name in context.strays for job in own) else ():
                job.sharing = Sharing.APART
            pending.requeue(own)
        return bool(strays)

    def _set_aside(self, tries: Tries, position: int, failure: Exception) -> None:
        """Remove a job that has failed, or other nodes' jobs if a local one needs much time or all keys."""
        pending = self._pending
        if (own := pending.jobs[position].delegation) is not None:
            pending.hand_back([own])
        elif isinstance(failure, AbortError):
            pending.answer(position, [outcome_of_error(failure.reply)])
        else:
            job = pending.jobs[position]
            pending.hand_back(delegations_of(pending.jobs))
            if not isinstance(failure, AllKeysNeededError):
                return
            if self._context.groups_differ:  # The job needs all groups, and so has a commit of its own.
                tries.jobs_max = pending.jobs.index(job) or 1
            if pending.jobs.index(job) < tries.jobs_max:
                raise failure

    def _end_run(self, tries: Tries, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        """Commit the jobs that have run, or return False if others must run instead."""
        if workspace.has_seen_push:
            tries.jobs_max = len(outcomes) - 1
            return False
        node, pending, history = self._node, self._pending, self._running.history
        if undeclared := history.undeclared:
            undeclared[:] = filter(set(workspace.reads.wanted).__contains__, undeclared)
        if self._contended:
            contention.report_shared_keys(self._context.contended, history, pending.jobs, node.node_id)
        attempt.expect_messages(workspace)
        attempt.author = workspace.authors.of_commit() if workspace.authors else 0
        jobs = pending.jobs[: len(outcomes)]
        if workspace.messages.count:
            for origin in {node.node_id, *(each.receipt.origin for each in delegations_of(jobs))}:
                node.publications.expect(origin)
        if not pending.fill_receipts(tries, workspace, outcomes):
            return False
        timer = None

        def give_way() -> None:
            """Let the other jobs go on if a group is lost, because they may not need it."""
            nonlocal timer
            if self._steps.has_lost_group:
                self._running(0)
                pending.pass_on(jobs)
            timer = node.scheduler.call_later(give_way, node.overload.late_ms)

        if self._is_spanning and self._context.groups_differ:
            timer = node.scheduler.call_later(give_way, node.overload.late_ms)
        # The attempt's publication is overdue after a long script.
        publication = self._begin_publication() if attempt.is_stamped else 0
        try:
            return self._commit(tries, attempt, workspace, outcomes)
        finally:
            if publication:
                node.publications.end(publication)
            if timer is not None:
                node.scheduler.cancel_timer(timer)

    def _commit(self, tries: Tries, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        """Commit and answer the jobs that have run.  Return False if they must run again."""
        pending = self._pending
        delegations = delegations_of(pending.jobs[: len(outcomes)])
        own = list(compress(outcomes, map(not_, map(_DELEGATION, pending.jobs))))
        pending.enter(BatchPhase.COMMITTING)
        sent_ms, failed_groups = self._node.now_ms(), len(self._failures)
        try:
            attempt.commit(workspace, delegations)
        except AbortError as failure:
            count = sum(job.delegation is None for job in pending.jobs[: len(outcomes)])
            pending.hand_back(delegations, Delegation.ask_for_recall)
            is_unknown = not failure.reply.startswith(NOT_EXECUTED)
            if workspace.has_written and workspace.messages.topics and failure.reply.startswith(b"-TIMEOUT"):
                self._node.publications.lose(workspace.messages.topics)
            if len(self._failures) > failed_groups and len(outcomes) > 1:
                return False  # A group hasn't confirmed the reads.  The next run fails only its own jobs.
            # Retry the jobs one by one to find out which is too large.
            if failure.reply == self._kind.too_large and len(outcomes) > 1:
                self._jobs_max = tries.jobs_max = 1
                return False
            if self.is_shared and len(outcomes) > 1 and not is_unknown:
                self._abort(tries, failure)
            else:
                pending.answer(0, [outcome_of_error(failure.reply)] * count)
            return True
        workspace.messages.stamp = attempt.stamp(workspace.reads)
        if delegations:
            for each in delegations:
                each.stamp = workspace.messages.stamp
            pending.hand_back(delegations, Delegation.confirm)
        self._context.count(workspace)
        for action in workspace.deferred:
            action()
        decided = attempt.decided
        if attempt.has_barrier and (round_ms := self._node.latches.round_ms) >= LONG_ROUND_MS:
            commit_ms = min(self._node.now_ms() - sent_ms, 2 * round_ms)  # A stall must not be repeated.
            self._running.returning.answered(len(outcomes) - len(own), len(own), commit_ms)
        attempt.delays_commit = (
            decided is not None and len(own) == len(pending.jobs) and decided.may_be_delayed
        )
        pending.answer(0, own, next_may_start=decided is None or attempt.delays_commit)
        return True

    # ---- conflicts and errors ----

    def _ends_after(
        self, conflict: ConflictError, tries: Tries, reads: GuessingReads, *, has_barrier: bool
    ) -> bool:
        """Prepare the attempt that follows a conflict, or return True if the jobs have left or will go."""
        tries.read = reads.wanted
        if has_barrier and self._contended and reads.has_guessed:  # Every fetch ends the barrier.
            tries.optimistic_tries = 0
        count = len(self._pending.jobs)
        has_given_up = self._conflict(tries, conflict, reads)
        if len(self._pending.jobs) < count:
            tries.forget_keys()
        may_go = tries.conflicts == 1 or self._returned is not None
        return has_given_up or not self._pending.jobs or (may_go and self._message() is not None)

    def _conflict(self, tries: Tries, conflict: ConflictError, reads: GuessingReads) -> bool:
        """Answer the jobs that won't be retried, and wait until the next attempt is due, or return True."""
        pending = self._pending
        self._kind.conflicts += 1
        self._has_conflicted = True
        node, read = self._node, reads.wanted
        if self._is_spanning:
            self._context.contended.note_spanning()
        if self._lock_failure is not None and (reads.was_refused or reads.blocked(read)):
            self._fail_first(tries, self._lock_failure)
            return True
        has_new_keys = self._expects_writes and contention.mark_contended(
            self._context.contended, self._running.history, keys_of(pending.jobs), read
        )
        is_passing = delegation.is_possible(node) if has_new_keys else node.latches.holder(read)
        if is_passing and not (tries.conflicts or tries.waits_for_locks):
            tries.optimistic_tries += EXTRA_TRIES
        unwanted = list(filter(is_unwanted, pending.jobs))
        # Under locks, a vote fails for a recall that this node hasn't seen, or for an unlocked key.
        is_recalled = type(conflict) is ConflictError and tries.conflicts > tries.optimistic_tries + 1
        pending.hand_back(delegations_of(pending.jobs if is_recalled else unwanted))
        pending.refuse(unwanted)
        is_overdue = isinstance(conflict, LockedError) and node.request_clock_ms() >= tries.patient_until_ms
        if self._has_safer_queues():
            self._running(0)
            pending.pass_on()
        elif (outcome := tries.give_up(conflict)) is not None:
            self._give_up(tries, outcome, list(reads.locked or ()))
            return True
        elif is_overdue or isinstance(conflict, SilentGroupError):
            self._stop_waiting()
        if pending.jobs and tries.should_pause:
            sleep()
        return False

    def _has_safer_queues(self) -> bool:
        """Return whether a key may stay locked, and the jobs would now be queued apart from its own."""
        name, jobs = self._running.name, self._pending.jobs
        if self.is_shared or not self._steps.may_meet_lasting_locks(groups_of(self._node, keys_of(jobs))):
            return False
        if name.apart is not None:
            return not name.keys and bool(self._context.contended.among(keys_of(jobs)))
        return all(job.sharing < Sharing.APART for job in jobs)

    def _give_up(self, tries: Tries, outcome: Outcome, to_lock: list[bytes]) -> None:
        """Fail a commit's jobs.  If a lock may last, run them singly to find whose key it is."""
        has_several = len(self._pending.jobs[: tries.jobs_max]) > 1
        if has_several and to_lock and self._steps.may_meet_lasting_locks(groups_of(self._node, to_lock)):
            self._pending.hand_back(delegations_of(self._pending.jobs))
            self._jobs_max, self._lock_failure = 1, outcome
        else:
            self._fail_first(tries, outcome)

    def _stop_waiting(self) -> None:
        """Let go of the jobs that can run in another way, because the batch is stuck."""
        pending = self._pending
        leaving = {sender_of(job) for job in pending.jobs if job.has_fallback}
        self._running(0)
        pending.hand_back(delegations_of(pending.jobs))
        pending.refuse([job for job in pending.jobs if sender_of(job) in leaving])

    def _abort(self, tries: Tries, failure: AbortError, /) -> None:
        """Deal with a group's error, which has come before the commit."""
        self._fail_first(tries, outcome_of_error(failure.reply))

    def _fail_first(self, tries: Tries, outcome: Outcome) -> None:
        """Fail the jobs of this commit.  Later ones go on if they may need other groups or locks."""
        pending = self._pending
        may_differ = self._context.groups_differ or self._lock_failure is not None
        failed = pending.jobs[: tries.jobs_max] if may_differ else pending.jobs
        count = sum(job.delegation is None for job in failed)
        pending.hand_back(delegations_of(failed))
        pending.answer(0, [outcome] * count)
