"""Runs a batch of jobs on one workspace with optimistic concurrency control: read, run, validate, commit.

A job is a script, or a transaction whose commands combine keys from several groups.  The jobs of a batch run
in order and commit together, so they never conflict with each other, however hot their keys are.  After a
conflict with another client, all of them run again, eventually with their keys locked.  A batch locks from
the start if a write recently had to wait for its keys.  If a job aborts, it gets its error and the others run
again without it.

If this node's other clients are about to write a key that the jobs have read, the commit would fail and is
not sent.  Instead, the batch latches its keys (`redraft.node.requests.latches`), waits for those writes, and
runs again without locks.

A job that would see an element that an earlier job pushed for a blocked client is deferred to the next
commit.

No reply or published message is sent before the commit.  That includes a script's errors, because the script
may have read an inconsistent state.
"""

from __future__ import annotations

import logging
import random
from bisect import bisect_right
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from itertools import accumulate, chain
from operator import attrgetter
from typing import Any, Final

from redraft.accel.words import slots_of_keys
from redraft.base.errors import CorruptionError
from redraft.base.limits import SCRIPT_BATCH_BYTES, SCRIPT_BATCH_MS, TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import INTERNAL_ERROR, KEYS_KEPT_LOCKED, KEYS_TOO_LARGE, OVER_MEMORY
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import current_task, pause_if_due, sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.attempt import Attempt, OvertakenError, UnconfirmedError
from redraft.transactions.batches import RunningBatch
from redraft.transactions.commit import Steps
from redraft.transactions.outcomes import (
    Executed,
    Failed,
    Outcome,
    Refused,
    WatchedKeyChanged,
    outcome_of_error,
)
from redraft.transactions.plan import ClientCommand
from redraft.transactions.read_set import ReadSet
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import (
    WORKSPACE_READ_TRIES,
    WORKSPACE_WRITE_TRIES,
    Retries,
    Transaction,
    WatchedKey,
)
from redraft.transactions.workspace import AllKeysNeededError, Workspace

log = logging.getLogger("redraft.transactions")

_KEYS: Final = attrgetter("keys")
_UNWANTED: Final = Refused(error(KEYS_KEPT_LOCKED))

CountWorkspace = Callable[[Workspace], None]
"""A callback that adds a committed workspace to the node's statistics."""


class Host:
    """Runs a batch's transactions on a workspace, one at a time.  A subclass adds support for scripts."""

    def __init__(self, workspace: Workspace, is_over_memory: bool) -> None:
        self._workspace = workspace
        self._is_over_memory = is_over_memory
        self.reply_bytes = 0

    def run(self, job: Any, _now_ms: float) -> Outcome:
        """Run a job, and return the outcome that it will have if the workspace commits.

        The workspace's exceptions propagate.
        """
        if _is_unwanted(job):
            return _UNWANTED
        return self._run_commands(job.commands, job.watched)

    def _run_commands(self, commands: Sequence[Any], watched: Sequence[WatchedKey]) -> Outcome:
        if self._is_over_memory and any(map(_may_grow, commands)):
            return Failed(error(OVER_MEMORY))
        if watched and self._workspace.has_changed(watched):
            return WatchedKeyChanged()
        replies = []
        for command in commands:
            replies.append(self._counted(self._run_command(command)))
            pause_if_due()
        return Executed(replies)

    def _run_command(self, command: Any) -> bytes:
        row = command.row.resolve(command.words)
        return self._workspace.execute(row, command.words, command.proto, in_script=False)

    def _counted(self, reply: bytes) -> bytes:
        self.reply_bytes += len(reply)
        if self.reply_bytes > TRANSACTION_REPLIES_BYTES_MAX:
            raise AbortError(self._workspace.reads.too_large)
        return reply

    def close(self) -> None:
        """Release any resources after the last job has run."""


def _is_unwanted(job: Transaction) -> bool:
    return job.is_wanted is not None and not job.is_wanted()


def _may_grow(command: object) -> bool:
    return isinstance(command, ClientCommand) and command.row.resolve(command.words).denied_on_oom


class Batch:
    """Runs and commits transactions that agree in whether they write and whether they have priority.

    A subclass runs scripts, whose jobs have `keys`, `author` and `is_wanted` just like a `Transaction`.
    """

    too_large = error(KEYS_TOO_LARGE)
    member_bytes = 4
    """The overhead that each written collection member counts toward the transaction size limit."""
    optimistic_tries = WORKSPACE_WRITE_TRIES
    has_priority = False
    _delays_commit = False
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

    # ---- overridden for scripts ----

    def _prepare(self) -> None:
        first = self._jobs[0]
        self.optimistic_tries = WORKSPACE_WRITE_TRIES if first.writes else WORKSPACE_READ_TRIES
        self.expects_writes = first.writes
        self.has_priority = first.has_priority

    def _new_host(self, workspace: Workspace) -> Host:
        return Host(workspace, self._is_over_memory)

    def _deliver(self, jobs: list[Any], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.then(outcome)

    # ---- attempts ----

    def run(self) -> None:
        """Run the batch until all its jobs are answered.

        A batch with keys in several groups first latches the keys and waits for this node's earlier writes,
        so that only another node can make it fail.  Jobs that arrive during the wait join the batch, which
        lets a queue's workers fall into step and share each round of replication.
        """
        node, keys = self._node, _keys_of(self._jobs)
        groups = set(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))
        if len(groups) > 1 or (node.latches.by_key and node.latches.holder(keys)):
            self._latch.acquire(keys)
            self._latch.settle(groups, node.has_leader)
            late = self._running.take_waiting()
            self._latch.take(_keys_of(late))
            self._jobs += late
        self._prepare()
        self._is_over_memory: bool = node.is_over_memory
        self._jobs_max = len(self._jobs)
        while self._jobs:
            self._commit_first_jobs()
        if self._attempt.decided:
            self._running(0)

    def _commit_first_jobs(self) -> None:
        """Commit as many of the leading jobs as fit into one commit, retrying after conflicts."""
        self._retries = retries = Retries(self._node, self.optimistic_tries, self.has_priority)
        if self._steps.lock_waits.are_busy(chain.from_iterable(map(_KEYS, self._jobs))):
            retries.skip_optimistic_tries()
        self._cut = self._jobs_max
        """The most jobs that this commit may include without overtaking a blocked client."""
        # All attempts share the seed, so that a retry picks the same random keys that were locked for it.
        seed = random.getrandbits(63)
        # A dict keeps the keys in a deterministic order.  None means all keys.
        to_lock: dict[bytes, None] | None = {}
        may_wait, has_ended = True, False
        while self._jobs and not has_ended:
            if to_lock is not None and retries.waits_for_locks:
                to_lock |= dict.fromkeys(_keys_of(self._jobs))
            attempt = self._attempt = Attempt(self._steps, retries, self._latch)
            reads = self._new_reads(to_lock)
            try:
                with closing(Workspace(self._node, reads, seed, self.member_bytes)) as workspace:
                    has_ended = self._try(attempt, workspace, may_wait=may_wait)
            except AllKeysNeededError:
                to_lock = None
            except UnconfirmedError:
                self.expects_writes = False
            except OvertakenError as overtaken:
                may_wait = False
                self._latch.acquire(overtaken.keys)
                self._latch.settle((overtaken.group,), self._node.has_leader)
                continue  # The next attempt keeps the latch.
            except ConflictError as conflict:
                attempt.release()
                # The conflict is with one of this node's own transactions.
                if may_wait and self._node.latches.holder(reads.wanted):
                    may_wait = False
                    self._latch.acquire(reads.wanted)
                    continue
                self._conflict(conflict)
                if to_lock is not None and retries.waits_for_locks:
                    to_lock |= dict.fromkeys(reads.wanted)
            except AbortError as failure:
                self._answer(0, [outcome_of_error(failure.reply)] * len(self._jobs))
            attempt.release(may_delay=self._delays_commit)

    def _new_reads(self, locked: Collection[bytes] | None) -> ReadSet:
        return ReadSet(
            self._node,
            self._attempt.slot_map,
            locked,
            self._failures,
            self.too_large,
            expects_writes=self.expects_writes and not self._retries.conflicts,
            has_priority=self._retries.has_priority,
        )

    def _conflict(self, conflict: ConflictError) -> None:
        """Answer the jobs that won't be retried after a conflict, and wait until the next attempt is due."""
        for job in list(filter(_is_unwanted, self._jobs)):
            self._answer(self._jobs.index(job), [_UNWANTED])
        if (outcome := self._retries.give_up(conflict)) is not None:
            self._answer(0, [outcome] * len(self._jobs))
        elif self._retries.should_pause:
            sleep()

    def _try(self, attempt: Attempt, workspace: Workspace, *, may_wait: bool) -> bool:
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
        except AbortError as failure:
            self._answer(len(outcomes), [outcome_of_error(failure.reply)])
            return False
        if workspace.has_seen_push:
            self._cut = len(outcomes) - 1
            return False
        try:
            author = self._jobs[0].author if len(outcomes) == 1 else 0
            attempt.commit(workspace, author, may_wait=may_wait, answers_early=True)
        except AbortError as failure:
            # Retry the jobs one by one to find out which is too large.
            if failure.reply == self.too_large and len(outcomes) > 1:
                self._jobs_max = 1
                return False
            outcomes = [outcome_of_error(failure.reply)] * len(outcomes)
        else:
            self._count(workspace)
            for action in workspace.deferred:
                action()
        self._answer(0, outcomes)
        return True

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
                    sleep()
                    time_ms = now_ms()
        except (AbortError, AllKeysNeededError, ConflictError, MemoryError, CorruptionError, OSError):
            raise
        except Exception as bug:  # As in `redraft.replica.state.execute`, a bug must not crash the node.
            log.exception("internal error in a command on a workspace:")
            raise AbortError(error(INTERNAL_ERROR)) from bug
        finally:
            self._retries.ran(now_ms() - began_ms)

    def _answer(self, first: int, outcomes: Sequence[Outcome]) -> None:
        jobs = self._jobs[first : first + len(outcomes)]
        del self._jobs[first : first + len(outcomes)]
        decided = None if self._jobs else self._attempt.decided
        self._delays_commit = decided is not None and decided.may_be_delayed
        if decided and not self._delays_commit:
            # The next batch waits for COMMIT, and may also wait briefly for these clients' next writes.
            self._node.latches.delay.answered(len(jobs))
        elif not self._jobs:
            self._running(len(jobs))
        self._deliver(jobs, outcomes)


def _keys_of(jobs: Sequence[Transaction]) -> list[bytes]:
    return list(chain.from_iterable(map(_KEYS, jobs)))
