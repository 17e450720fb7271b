"""Runs a batch of jobs on one workspace with optimistic concurrency control: read, run, validate, commit.

A job is a script, or a transaction whose commands combine keys from several groups.  The jobs of a batch run
in order and commit together, so they never conflict with each other, however hot their keys are.  If a job
aborts, it gets its error and the others run again without it.

A batch that writes goes to the leader of its keys if it can (`redraft.transactions.delegation`), so the
leader's batches have the jobs of all nodes.  After a conflict the keys count as contended, and the leader
runs batches on them in turns with plain writes (`redraft.node.requests.turns`).  Locks are the last resort.

A job that would see an element that an earlier job pushed for a blocked client is deferred to the next
commit.

No reply or published message is sent before the commit.  That includes a script's errors, because the script
may have read an inconsistent state.
"""

from __future__ import annotations

import logging
import random
import sys
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from functools import partial
from itertools import accumulate, chain
from math import inf
from operator import attrgetter
from typing import Any, Final

from redraft.accel.words import slots_of_keys
from redraft.base.denial import Denial
from redraft.base.errors import CorruptionError
from redraft.base.limits import (
    DELEGATED_BYTES_MAX,
    SCRIPT_BATCH_BYTES,
    SCRIPT_BATCH_MS,
)
from redraft.base.resp import error
from redraft.commands.errors import INTERNAL_ERROR, KEYS_TOO_LARGE, LEADER_WENT_SILENT
from redraft.node.requests.batch_delay import LONG_ROUND_MS
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import current_task, sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions import delegation
from redraft.transactions.attempt import Attempt, UnconfirmedError
from redraft.transactions.batches import RunningBatch
from redraft.transactions.commit import Commit, Steps
from redraft.transactions.delegation import NO_SCRIPT, DeclinedError, Delegation, Effect, Payload, SentJob
from redraft.transactions.job_host import UNWANTED, Host, is_unwanted
from redraft.transactions.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.outcomes import (
    Outcome,
    outcome_of_error,
)
from redraft.transactions.read_set import ReadSet
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import (
    TURN_TRIES,
    WORKSPACE_READ_TRIES,
    WORKSPACE_WRITE_TRIES,
    Retries,
    Transaction,
)
from redraft.transactions.workspace import AllKeysNeededError, Workspace

log = logging.getLogger("redraft.transactions")

_KEYS: Final = attrgetter("keys")
_DELEGATION, _HAS_FALLBACK = attrgetter("delegation"), attrgetter("has_fallback")
UNDECLARED_MAX: Final = 64
"""The most keys that one conflict marks as contended although no job has declared them."""

CountWorkspace = Callable[[Workspace], None]
"""A callback that adds a committed workspace to the node's statistics."""


class Batch:
    """Runs and commits transactions that agree in whether they write and whether they have priority.

    A subclass runs scripts, whose jobs share the attributes of a `Transaction` that the batch uses.
    """

    too_large = error(KEYS_TOO_LARGE)
    member_bytes = 4
    """The overhead that each written collection member counts toward the transaction size limit."""
    optimistic_tries = WORKSPACE_WRITE_TRIES
    has_priority = False
    _delays_commit = _needs_round = False
    _denial: Denial = False
    expects_writes = False
    """Whether the batch is likely to write, so its first attempt may skip the initial linearizable read.

    See `redraft.transactions.read_set`.
    """

    def __init__(
        self, steps: Steps, count: CountWorkspace, jobs: list[Any], running: RunningBatch[Any]
    ) -> None:
        self._steps = steps
        self._node = node = steps.node
        self._count = count
        self._jobs = jobs
        """The jobs that are not answered yet."""
        self._running = running
        self._latch = Latch(node.latches, node.scheduler)
        self._failures: dict[int, bytes] = {}
        self._jobs_max = sys.maxsize
        self._decided: Commit | None = None
        self._is_open = True
        """Whether jobs may still join the batch."""
        self._stays = False
        """Whether the jobs must run here, because they have come back from the leader."""
        if isinstance(first := jobs[0], Transaction):
            self.optimistic_tries = WORKSPACE_WRITE_TRIES if first.writes else WORKSPACE_READ_TRIES
            self.expects_writes, self.has_priority = first.writes, first.has_priority

    # ---- overridden for scripts ----

    def _prepare(self, jobs: list[Any]) -> None:
        """Get jobs that have joined the batch ready to run here.  This may wait."""

    def _prepare_to_send(self) -> None:
        """Get the jobs ready to go to the leader.  This may wait."""

    def _favors_leader(self, *, is_contended: bool) -> bool:  # noqa: ARG002 - scripts need it
        return self.expects_writes

    def _to_send(self, job: Any) -> SentJob | None:
        """Describe a job for the delegate, or return None if only this node can run it."""
        commands = [(each.request, each.proto, NO_SCRIPT) for each in job.commands]
        return None if is_unwanted(job) else SentJob(commands, job.watched, job.is_wanted is not None)

    def _take_effect(self, effect: Effect) -> None:
        raise AssertionError(f"only scripts have effects such as {effect}")

    def _new_host(self, workspace: Workspace) -> Host:
        return Host(workspace, self._denial)

    def _deliver(self, jobs: list[Any], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.then(outcome)

    # ---- where and when the jobs run ----

    def run(self) -> None:
        """Run the batch until all its jobs are answered."""
        while self._jobs:
            if not self._delegate_first_jobs():
                self._commit_first_jobs()
        self._running(0)

    def _payload(self) -> Payload | None:
        """Return the leading jobs that should go to another node, or None if they should run here."""
        if self._stays or self._jobs[0].delegation is not None:
            return None
        keys = _keys_of(self._jobs)
        contended = self._steps.contended.among(keys or self._running.undeclared)
        slot = delegation.home_slot_of(self._node, keys, contended)
        if slot is None or not self._favors_leader(is_contended=bool(contended)):
            return None
        self._prepare_to_send()
        if slot != delegation.home_slot_of(self._node, keys, contended):  # The route changed during a wait.
            return None
        payload, size = (
            Payload([], slot, contended, self.has_priority, self._node.change_feed.is_listening),
            0,
        )
        for job in self._jobs:
            sent = self._to_send(job) if job.delegation is None else None
            if sent is None or (size := size + sent.size) > DELEGATED_BYTES_MAX:
                break
            payload.jobs.append(sent)
        return payload if payload.jobs else None

    def _delegate_first_jobs(self) -> bool:
        """Have the leader run as many of the leading jobs as it can.  Return False if they must run here."""
        if (payload := self._payload()) is None:
            return False
        sent = delegation.PendingDelegation(self._node, payload)
        self._running(0)  # The leader forms the batches, and may itself have sent jobs to this queue.
        results = sent.results()
        for effect in results.effects:
            self._take_effect(effect)
        self._stays = not results.outcomes
        self._steps.delegated_jobs += len(results.outcomes)
        self._steps.returned_jobs += len(payload.jobs) if self._stays else 0
        self._answer(0, results.outcomes)
        for answered, position in enumerate(sent.suspects() if self._stays else ()):
            self._answer(position - answered, [outcome_of_error(error(LEADER_WENT_SILENT))])
        return not (self._stays and self._jobs)

    def _line_up(self, read: list[bytes]) -> bool:
        """Wait until an optimistic attempt is likely to succeed, and return whether it has a turn.

        `read` has the keys that the last attempt wanted.  Jobs that arrive during the wait join the batch,
        which lets a queue's workers share each round of replication.
        """
        node, keys = self._node, _keys_of(self._jobs) + (read or self._running.undeclared)
        contended = self._steps.contended.among(keys) if self.expects_writes else ()
        groups = set(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))
        is_latched = len(groups) > 1 or bool(node.latches.by_key and node.latches.holder(keys))
        if is_latched:
            self._latch.acquire(keys)
        turn = node.turn_in(groups, keys, self.has_priority, self._running.is_gathered) if contended else None
        if turn is None and not (is_latched or contended):
            return False
        if turn is not None:
            self._retries.optimistic_tries = TURN_TRIES
            self._latch.delays_peers, turn.give_way = is_latched, self._latch.release
            turn.take(node.latches.patience_ms())
        else:
            self._latch.take(keys)
            self._latch.settle(groups, node.has_leader)
        if self._is_open and (late := self._running.take_waiting()):
            self._jobs += late
            keys = keys + _keys_of(late)
            had_turn = turn is not None and not turn.is_over
            self._prepare(late)
            if had_turn and turn is not None and turn.is_over:
                turn.take(node.latches.patience_ms())
        if is_latched:
            self._latch.take(keys)
        return turn is not None and not turn.is_over

    # ---- attempts ----

    def _commit_first_jobs(self) -> None:
        """Commit as many of the leading jobs as fit into one commit, unless a conflict sends them away."""
        self._prepare(self._jobs)
        self._retries = retries = Retries(self._node, self.optimistic_tries, self.has_priority)
        self._patient_until_ms = (
            self._node.request_clock_ms() + LOCK_WAIT_MS_MAX + self._node.latches.patience_ms()
        )
        self._cut = self._jobs_max
        """The most jobs that this commit may include without overtaking a blocked client."""
        # All attempts share the seed, so that a retry picks the same random keys that were locked for it.
        seed = random.getrandbits(63)
        # A dict keeps the keys in a deterministic order.  None means all keys.
        to_lock: dict[bytes, None] | None = {}
        read: list[bytes] = []
        has_ended = False
        while self._jobs and not has_ended:
            self._steps.lined_up += 1
            has_turn = to_lock is not None and not retries.waits_for_locks and self._line_up(read)
            self._steps.lined_up -= 1
            attempt = self._begin_attempt(has_turn=has_turn)
            if to_lock is not None and retries.waits_for_locks:
                to_lock |= dict.fromkeys(read + _keys_of(self._jobs))
            reads = self._new_reads(to_lock)
            try:
                with closing(Workspace(self._node, reads, seed, self.member_bytes)) as workspace:
                    has_ended = not self._jobs or self._try(attempt, workspace)
            except AllKeysNeededError:
                to_lock = None
            except UnconfirmedError:
                self._needs_round = True
            except ConflictError as conflict:
                attempt.release()
                read = reads.wanted
                self._conflict(conflict, read)
                has_ended = not self._jobs or (retries.conflicts == 1 and self._payload() is not None)
            except AbortError as failure:
                self._hand_back(self._delegations(), Delegation.decline)
                self._answer(0, [outcome_of_error(failure.reply)] * len(self._jobs))
            attempt.release(may_delay=self._delays_commit)
        self._decided = None

    def _begin_attempt(self, *, has_turn: bool) -> Attempt:
        node, self._is_open = self._node, False
        self._denial = node.denial
        delegations = self._delegations()
        for each in delegations:
            each.effects.clear()
            if not each.is_wanted:
                self._hand_back([each], Delegation.decline)
        attempt = self._attempt = Attempt(self._steps, self._retries, self._latch)
        if delegations or any(map(_HAS_FALLBACK, self._jobs)):
            attempt.until_ms = self._patient_until_ms
        attempt.has_turn = has_turn
        self._running.allow_for(node.latches.round_ms if has_turn else 0)
        if node.latches.round_ms >= LONG_ROUND_MS and not self._retries.conflicts:  # Long rounds overlap.
            attempt.on_sent = partial(self._running, 0)
        return attempt

    def _new_reads(self, locked: Collection[bytes] | None) -> ReadSet:
        may_skip_round = not self._needs_round and (self._attempt.has_turn or not self._retries.conflicts)
        return ReadSet(
            self._node,
            self._attempt.slot_map,
            locked,
            self._failures,
            self.too_large,
            expects_writes=self.expects_writes and may_skip_round,
            waits_for_leaders=self._attempt.until_ms == inf,
            has_priority=self._retries.has_priority,
        )

    def _conflict(self, conflict: ConflictError, read: list[bytes]) -> None:
        """Answer the jobs that won't be retried after a conflict, and wait until the next attempt is due."""
        node, retries, keys = self._node, self._retries, _keys_of(self._jobs)
        if self.expects_writes and (undeclared := sorted(set(read).difference(keys))):
            self._steps.contended.add(undeclared[:UNDECLARED_MAX])
            self._running.undeclared[:] = self._steps.contended.among(undeclared)
        if self.expects_writes and not self._steps.contended.among(keys):
            self._steps.contended.add(keys)
            retries.optimistic_tries += not retries.conflicts and delegation.is_possible(node)
        elif not retries.conflicts and node.latches.holder(read):  # A local transaction is about to end.
            retries.optimistic_tries += 1
        is_stuck = node.request_clock_ms() >= self._patient_until_ms or retries.is_late
        unwanted = [job for job in self._jobs if is_unwanted(job) or (is_stuck and job.has_fallback)]
        self._hand_back(self._delegations(self._jobs if is_stuck else unwanted), Delegation.decline)
        for job in unwanted:
            if job.delegation is None:
                self._answer(self._jobs.index(job), [UNWANTED])
        if (outcome := self._retries.give_up(conflict)) is not None:
            self._hand_back(self._delegations(), Delegation.decline)
            self._answer(0, [outcome] * len(self._jobs))
        elif self._retries.should_pause:
            sleep()

    def _try(self, attempt: Attempt, workspace: Workspace) -> bool:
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
            with closing(self._new_host(workspace)) as host:
                self._run_jobs(host, workspace, outcomes)
        except (AbortError, AllKeysNeededError, DeclinedError) as failure:
            self._set_aside(len(outcomes), failure)
            return False
        if workspace.has_seen_push:
            self._cut = len(outcomes) - 1
            return False
        return self._commit(attempt, workspace, outcomes)

    def _set_aside(self, position: int, failure: Exception) -> None:
        """Remove a job that has failed, or other nodes' jobs if a local one needs much time or all keys."""
        if (own := self._jobs[position].delegation) is not None:
            self._hand_back([own], Delegation.decline)
        elif isinstance(failure, AbortError):
            self._answer(position, [outcome_of_error(failure.reply)])
        else:
            self._hand_back(self._delegations(), Delegation.decline)
            if isinstance(failure, AllKeysNeededError):
                raise failure

    def _commit(self, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        """Commit and answer the jobs that have run.  Return False if they must run again, but fewer."""
        by_origin: dict[Delegation | None, list[Outcome]] = {None: outcomes}
        if delegations := self._delegations(self._jobs[: len(outcomes)]):
            by_origin = defaultdict(list)
            for job, outcome in zip(self._jobs, outcomes, strict=False):
                by_origin[job.delegation].append(outcome)
        for each in delegations:
            if each.payload.is_listening and not self._leads(workspace.reads.views):
                self._hand_back([each], Delegation.decline)
                return False
            each.fill_receipt(by_origin[each])
            if len(each.receipt.reply) > DELEGATED_BYTES_MAX:
                if len(by_origin[each]) > 1:
                    self._cut = len(outcomes) // 2
                else:
                    self._hand_back([each], Delegation.decline)
                return False
        try:
            attempt.commit(workspace, self._jobs[0].author if len(outcomes) == 1 else 0, delegations)
        except AbortError as failure:
            self._hand_back(delegations, Delegation.ask_for_recall)
            # Retry the jobs one by one to find out which is too large.
            if failure.reply == self.too_large and len(outcomes) > 1:
                self._jobs_max = 1
                return False
            self._answer(0, [outcome_of_error(failure.reply)] * len(by_origin[None]))
            return True
        self._decided = attempt.decided
        if undeclared := self._running.undeclared:
            undeclared[:] = filter(set(workspace.reads.wanted).__contains__, undeclared)
        self._hand_back(delegations, Delegation.confirm)
        self._count(workspace)
        for action in workspace.deferred:
            action()
        self._answer(0, by_origin[None])
        return True

    def _leads(self, groups: Collection[int]) -> bool:
        return set(map(self._node.leader_of, groups)) <= {self._node.node_id}

    def _run_jobs(self, host: Host, workspace: Workspace, outcomes: list[Outcome]) -> None:
        """Run jobs and append their outcomes, until the batch reaches its size or time limit.

        Also stop after a job that has seen an element that was pushed for a blocked client.
        """
        task, now_ms = current_task(), self._node.now_ms
        began_ms = time_ms = now_ms()
        try:
            for job in self._jobs[: min(self._jobs_max, self._cut)]:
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
                    if self._attempt.has_turn:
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
            self._retries.ran(now_ms() - began_ms)

    # ---- answers ----

    def _delegations(self, jobs: Sequence[Any] | None = None) -> list[Delegation]:
        return list(dict.fromkeys(filter(None, map(_DELEGATION, self._jobs if jobs is None else jobs))))

    def _hand_back(self, delegations: Sequence[Delegation], reply: Callable[[Delegation], None]) -> None:
        """Answer other nodes' delegations, and drop all their jobs, whether these have run or not."""
        if delegations:
            self._jobs = [job for job in self._jobs if job.delegation not in delegations]
        for each in delegations:
            reply(each)

    def _answer(self, first: int, outcomes: Sequence[Outcome]) -> None:
        jobs = self._jobs[first : first + len(outcomes)]
        del self._jobs[first : first + len(outcomes)]
        decided = None if self._jobs else self._decided
        self._delays_commit = decided is not None and decided.may_be_delayed
        if not self._jobs and (decided is None or self._delays_commit):  # Otherwise it waits for COMMIT.
            self._running(len(jobs))
        self._deliver(jobs, outcomes)


def _keys_of(jobs: Sequence[Transaction]) -> list[bytes]:
    return list(chain.from_iterable(map(_KEYS, jobs)))
