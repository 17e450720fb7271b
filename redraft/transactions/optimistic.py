"""Runs a batch of jobs on one workspace with optimistic concurrency control: read, run, validate, commit.

A job is a script, or a transaction whose commands combine keys from several groups.  The jobs of a batch run
in order and commit together, so they never conflict with each other, however hot their keys are.  If a job
aborts, it gets its error and the others run again without it.

A batch that writes goes to the leader of its keys if it can (`redraft.transactions.delegation`), so the
leader's batches have the jobs of all nodes.  After a conflict the keys count as contended, and the leader
runs batches on them ahead of plain writes (`redraft.node.requests.barriers`).  Locks are the last resort.

A job that would see an element that an earlier job pushed for a blocked client is deferred to the next
commit.

No reply or published message is sent before the commit.  That includes a script's errors, because the script
may have read an inconsistent state.

Each job leaves the batch exactly once: it is answered, or handed back together with all other jobs of its
delegation.  This module doesn't know what a job does (`redraft.transactions.jobs`).
"""

from __future__ import annotations

import logging
import random
import sys
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from enum import Enum, auto
from functools import partial
from itertools import accumulate, chain
from math import inf
from operator import attrgetter
from typing import Final, Generic

from redraft.accel.words import slots_of_keys
from redraft.base.errors import CorruptionError
from redraft.base.limits import (
    DELEGATED_BYTES_MAX,
    SCRIPT_BATCH_BYTES,
    SCRIPT_BATCH_MS,
)
from redraft.base.resp import error
from redraft.commands.errors import INTERNAL_ERROR, LEADER_WENT_SILENT
from redraft.node.requests.batch_delay import LONG_ROUND_MS
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import current_task, sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions import delegation
from redraft.transactions.attempt import Attempt, UnconfirmedError
from redraft.transactions.batches import RunningBatch
from redraft.transactions.commit import Steps
from redraft.transactions.delegation import DeclinedError, Delegation, Payload
from redraft.transactions.jobs import UNWANTED, Host, Job, JobKind, JobT, is_unwanted
from redraft.transactions.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.outcomes import (
    Outcome,
    outcome_of_error,
)
from redraft.transactions.read_set import ReadSet
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import BARRIER_TRIES, EXTRA_TRIES, WORKSPACE_WRITE_TRIES, Retries
from redraft.transactions.workspace import AllKeysNeededError, Workspace

log = logging.getLogger("redraft.transactions")

_KEYS: Final = attrgetter("keys")
_DELEGATION, _HAS_FALLBACK = attrgetter("delegation"), attrgetter("has_fallback")
UNDECLARED_MAX: Final = 64
"""The most keys that one conflict marks as contended although no job has declared them."""

CountWorkspace = Callable[[Workspace], None]
"""A callback that adds a committed workspace to the node's statistics."""


class BatchPhase(Enum):
    """What a batch is doing with its leading jobs."""

    ROUTING = auto()
    """The batch decides where the jobs run.  It holds neither locks nor latches."""
    DELEGATED = auto()
    LINING_UP = auto()
    """The batch waits until an attempt is likely to succeed.  Jobs can join only in this phase."""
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


class _Tries(Retries):
    """What all attempts to commit the same leading jobs share."""

    __slots__ = ("jobs_max", "patient_until_ms")

    jobs_max: int
    """The most jobs that this commit may include, for its size or so as not to overtake a blocked client."""
    patient_until_ms: float
    """The time on the request clock after which jobs that can run in another way leave the batch."""


class Batch(Generic[JobT]):
    """Runs and commits jobs of one kind that agree in whether they have priority."""

    def __init__(
        self,
        steps: Steps,
        count: CountWorkspace,
        kind: JobKind[JobT],
        jobs: list[JobT],
        running: RunningBatch[JobT],
        optimistic_tries: int = WORKSPACE_WRITE_TRIES,
        has_priority: bool = False,
    ) -> None:
        self._steps = steps
        self._node = node = steps.node
        self._count = count
        self._kind = kind
        self._running = running
        self._optimistic_tries = optimistic_tries
        self._has_priority = has_priority
        self._latch = Latch(node.latches, node.scheduler)
        self._failures: dict[int, bytes] = {}
        self._jobs = jobs
        """The jobs that are not answered yet."""
        self._phase = BatchPhase.ROUTING

        # What the batch has learned.  Each of these changes at most once.
        self._has_begun = False
        """Whether an attempt has begun, so that no more jobs may join."""
        self._has_conflicted = False
        self._stays = False
        """Whether the jobs must run here, because they have come back from the leader."""
        self._expects_writes = False
        """Whether a job is likely to write, so that an attempt may skip the initial linearizable read."""
        self._needs_round = False
        """Whether an attempt skipped that read and saw a stale view (`redraft.transactions.read_set`)."""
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
        self._running(0)

    # ---- where and when the jobs run ----

    def _payload(self) -> Payload | None:
        """Return the leading jobs that should go to another node, or None if they should run here."""
        node, kind, jobs = self._node, self._kind, self._jobs
        if self._stays or jobs[0].delegation is not None:
            return None
        keys = _keys_of(jobs)
        contended = self._steps.contended.among(keys or self._running.undeclared)
        slot = delegation.session_slot_of(node, keys, contended)
        if slot is None or not kind.favors_leader(jobs, bool(contended), self._has_conflicted):
            return None
        kind.prepare_to_send(jobs)
        if slot != delegation.session_slot_of(node, keys, contended):  # The route changed during a wait.
            return None
        payload, size = Payload([], slot, contended, self._has_priority, node.change_feed.is_listening), 0
        for job in jobs:
            sent = kind.to_send(job) if job.delegation is None else None
            if sent is None or (size := size + sent.size) > DELEGATED_BYTES_MAX:
                break
            payload.jobs.append(sent)
        return payload if payload.jobs else None

    def _delegate(self, payload: Payload) -> None:
        """Have the leader run as many of the leading jobs as it can."""
        self._enter(BatchPhase.DELEGATED)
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
            for answered, position in enumerate(sent.suspects()):
                self._answer(position - answered, [outcome_of_error(error(LEADER_WENT_SILENT))])

    def _line_up(self, tries: _Tries, read: list[bytes]) -> bool:
        """Wait until an optimistic attempt is likely to succeed, and return whether a barrier is open for it.

        `read` has the keys that the last attempt wanted.  Jobs that arrive during the wait join the batch,
        which lets a queue's workers share each round of replication.
        """
        node, latch, running = self._node, self._latch, self._running
        latches, keys = node.latches, _keys_of(self._jobs) + (read or running.undeclared)
        contended = self._steps.contended.among(keys) if self._expects_writes else ()
        groups = set(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))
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
            keys = keys + _keys_of(late)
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
        tries = _Tries(node, self._optimistic_tries, self._has_priority)
        tries.jobs_max = self._jobs_max
        tries.patient_until_ms = node.request_clock_ms() + LOCK_WAIT_MS_MAX + node.latches.patience_ms()
        # All attempts share the seed, so that a retry picks the same random keys that were locked for it.
        seed = random.getrandbits(63)
        # A dict keeps the keys in a deterministic order.  None means all keys.
        to_lock: dict[bytes, None] | None = {}
        read: list[bytes] = []
        has_ended = False
        while self._jobs and not has_ended:
            self._enter(BatchPhase.LINING_UP)
            steps.lined_up += 1
            has_barrier = to_lock is not None and not tries.waits_for_locks and self._line_up(tries, read)
            steps.lined_up -= 1
            attempt = self._begin_attempt(tries, has_barrier=has_barrier)
            if to_lock is not None and tries.waits_for_locks:
                to_lock |= dict.fromkeys(read + _keys_of(self._jobs))
            reads = self._new_reads(tries, attempt, to_lock)
            try:
                with closing(Workspace(node, reads, seed, kind.member_bytes)) as workspace:
                    has_ended = not self._jobs or self._try(tries, attempt, workspace)
            except AllKeysNeededError:
                to_lock = None
            except UnconfirmedError:
                self._needs_round = True
            except ConflictError as conflict:
                attempt.release()
                read = reads.wanted
                self._conflict(tries, conflict, read)
                has_ended = not self._jobs or (tries.conflicts == 1 and self._payload() is not None)
            except AbortError as failure:
                self._fail_all(outcome_of_error(failure.reply))
            assert has_ended or attempt.decided is None, "committed jobs must not run again"
            attempt.release()

    def _begin_attempt(self, tries: _Tries, *, has_barrier: bool) -> Attempt:
        self._enter(BatchPhase.RUNNING)
        round_ms, self._has_begun = self._node.latches.round_ms, True
        attempt = Attempt(self._steps, tries, self._latch)
        delegations = _delegations_of(self._jobs)
        for each in delegations:
            each.effects.clear()
            if not each.is_wanted:
                self._hand_back([each])
        if delegations or any(map(_HAS_FALLBACK, self._jobs)):
            attempt.until_ms = tries.patient_until_ms
        attempt.has_barrier = has_barrier
        self._running.allow_for(round_ms if has_barrier else 0)
        if round_ms >= LONG_ROUND_MS and not tries.conflicts:  # The next batch may overlap with this one.
            attempt.on_sent = partial(self._running, 0)
        return attempt

    def _new_reads(self, tries: _Tries, attempt: Attempt, locked: Collection[bytes] | None) -> ReadSet:
        may_skip_round = not self._needs_round and (attempt.has_barrier or not tries.conflicts)
        has_leases = self._node.config.read_mode == "local" and bool(self._jobs)
        return ReadSet(
            self._node,
            attempt.slot_map,
            locked,
            self._failures,
            self._kind.too_large,
            expects_writes=self._expects_writes and may_skip_round,
            uses_leases=may_skip_round and has_leases and self._kind.seem_to_read(self._jobs),
            waits_for_leaders=attempt.until_ms == inf,
            has_priority=tries.has_priority,
        )

    def _conflict(self, tries: _Tries, conflict: ConflictError, read: list[bytes]) -> None:
        """Answer the jobs that won't be retried after a conflict, and wait until the next attempt is due."""
        self._kind.conflicts += 1
        self._has_conflicted = True
        node = self._node
        has_new_keys = self._expects_writes and self._mark_contended(read)
        is_passing = delegation.is_possible(node) if has_new_keys else node.latches.holder(read)
        if is_passing and not tries.conflicts:
            tries.optimistic_tries += EXTRA_TRIES
        is_stuck = node.request_clock_ms() >= tries.patient_until_ms or tries.is_late
        unwanted = [job for job in self._jobs if is_unwanted(job) or (is_stuck and job.has_fallback)]
        self._hand_back(_delegations_of(self._jobs if is_stuck else unwanted))
        for job in unwanted:
            if job.delegation is None:
                self._answer(self._jobs.index(job), [UNWANTED])
        if (outcome := tries.give_up(conflict)) is not None:
            self._fail_all(outcome)
        elif tries.should_pause:
            sleep()

    def _mark_contended(self, read: list[bytes]) -> bool:
        """Mark the keys of a conflict as contended.  Return True unless a declared key already was."""
        contended, keys = self._steps.contended, _keys_of(self._jobs)
        if undeclared := sorted(set(read).difference(keys)):
            contended.add(undeclared[:UNDECLARED_MAX])
            self._running.undeclared[:] = contended.among(undeclared)
        if are_new := not contended.among(keys):
            contended.add(keys)
        return are_new

    def _try(self, tries: _Tries, attempt: Attempt, workspace: Workspace) -> bool:
        """Run the leading jobs and commit them.

        Return False if the attempt must be redone with fewer jobs.
        """
        reads = workspace.reads
        if reads.locked is None or reads.locked:
            attempt.lock(reads.locked)
        # Prefetched keys become part of the commit even if they go unused, so their total size is limited.
        keys = _keys_of(self._jobs[: self._jobs_max])
        del keys[bisect_right(list(accumulate(map(len, keys))), SCRIPT_BATCH_BYTES) :]
        reads.prefetch(keys)
        outcomes: list[Outcome] = []
        try:
            with closing(self._kind.new_host(self._jobs, workspace, attempt.denial)) as host:
                self._run_jobs(tries, attempt, host, workspace, outcomes)
        except (AbortError, AllKeysNeededError, DeclinedError) as failure:
            self._set_aside(len(outcomes), failure)
            return False
        if workspace.has_seen_push:
            tries.jobs_max = len(outcomes) - 1
            return False
        return self._commit(tries, attempt, workspace, outcomes)

    def _run_jobs(
        self, tries: _Tries, attempt: Attempt, host: Host[JobT], workspace: Workspace, outcomes: list[Outcome]
    ) -> None:
        """Run jobs and append their outcomes, until the batch reaches its size or time limit.

        Also stop after a job that has seen an element that was pushed for a blocked client.
        """
        assert 0 < tries.jobs_max <= self._jobs_max
        task, now_ms = current_task(), self._node.now_ms
        began_ms = time_ms = now_ms()
        try:
            for job in self._jobs[: tries.jobs_max]:
                outcomes.append(host.run(job, time_ms))
                if workspace.waited_slots:
                    workspace.end_job()
                time_ms = now_ms()
                if (
                    workspace.has_seen_push
                    or time_ms > began_ms + SCRIPT_BATCH_MS
                    or workspace.size + host.reply_bytes > SCRIPT_BATCH_BYTES
                ):
                    break
                if time_ms > task.slice_end_ms:
                    if attempt.has_barrier:
                        break
                    sleep()
                    time_ms = now_ms()
        except (AbortError, AllKeysNeededError, ConflictError, DeclinedError):
            raise
        except (MemoryError, CorruptionError, OSError):
            raise
        except Exception as bug:  # As in `redraft.replica.state.execute`, a bug must not crash the node.
            log.exception("internal error in a command on a workspace:")
            raise AbortError(error(INTERNAL_ERROR)) from bug
        finally:
            tries.ran(now_ms() - began_ms)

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

    def _commit(self, tries: _Tries, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        """Commit and answer the jobs that have run.  Return False if they must run again, but fewer."""
        by_origin: dict[Delegation | None, list[Outcome]] = {None: outcomes}
        if delegations := _delegations_of(self._jobs[: len(outcomes)]):
            by_origin = defaultdict(list)
            for job, outcome in zip(self._jobs, outcomes, strict=False):
                by_origin[job.delegation].append(outcome)
        for each in delegations:
            if each.payload.is_listening and not workspace.reads.is_at_leader:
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
        if undeclared := self._running.undeclared:
            undeclared[:] = filter(set(workspace.reads.wanted).__contains__, undeclared)
        self._hand_back(delegations, Delegation.confirm)
        self._count(workspace)
        for action in workspace.deferred:
            action()
        own, decided = by_origin[None], attempt.decided
        attempt.delays_commit = decided is not None and len(own) == len(self._jobs) and decided.may_be_delayed
        self._answer(0, own, next_may_start=decided is None or attempt.delays_commit)
        return True

    # ---- answers ----

    def _hand_back(
        self, delegations: Sequence[Delegation], reply: Callable[[Delegation], None] | None = None
    ) -> None:
        """Answer or else decline delegations, and drop all their jobs, whether these have run or not."""
        assert reply is None or self._phase is BatchPhase.COMMITTING
        if delegations:
            self._jobs = [job for job in self._jobs if job.delegation not in delegations]
        for each in delegations:
            (reply or Delegation.decline)(each)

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


def _keys_of(jobs: Sequence[Job]) -> list[bytes]:
    return list(chain.from_iterable(map(_KEYS, jobs)))


def _delegations_of(jobs: Sequence[Job]) -> list[Delegation]:
    return list(dict.fromkeys(filter(None, map(_DELEGATION, jobs))))
