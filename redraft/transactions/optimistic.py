"""Read, run, validate, commit: a batch of jobs that run in order on one workspace.

A job is a script, or commands that combine keys of several groups.  The jobs of a batch are committed
together, so those of one node do not conflict with each other, however hot their key.  After a conflict with
anybody else all are run again, at last with their keys locked.  A job that is aborted gets its error, and the
others are run again without it.

If this node's other clients are about to write a key that the jobs have read, the commit would fail.  So it
is not sent: the batch latches its keys, lets those writes end, and runs again without locks.

A job that looks at what an earlier one has pushed for a blocked client is left for the next commit.

Always true: no reply and no message of a job leaves before the commit, not even a script's error: it may have
read what was never so at one instant.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import closing
from itertools import accumulate, chain
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

from redraft.accel.words import slots_of_keys
from redraft.base.errors import CorruptionError
from redraft.base.limits import SCRIPT_BATCH_BYTES, SCRIPT_BATCH_MS, TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import INTERNAL_ERROR, KEYS_KEPT_LOCKED, KEYS_TOO_LARGE, OVER_MEMORY
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import current_task, pause_if_due, sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.attempt import Attempt, OvertakenError, UnconfirmedError
from redraft.transactions.division import ClientCommand
from redraft.transactions.outcomes import (
    Executed,
    Failed,
    Outcome,
    Refused,
    WatchedKeyChanged,
    outcome_of_error,
)
from redraft.transactions.read_set import ReadSet
from redraft.transactions.retries import WORKSPACE_READ_TRIES, WORKSPACE_WRITE_TRIES, Retries
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.workspace import AllKeysNeededError, Workspace

if TYPE_CHECKING:
    from redraft.transactions.batches import RunningBatch
    from redraft.transactions.coordinator import Coordinator
    from redraft.transactions.transaction import Transaction, WatchedKey

log = logging.getLogger("redraft.transactions")

_KEYS: Final = attrgetter("keys")
_UNWANTED: Final = Refused(error(KEYS_KEPT_LOCKED))


class Job(Protocol):
    """What is atomic for a client."""

    @property
    def keys(self) -> list[bytes]:
        """Those that are known beforehand."""

    @property
    def author(self) -> int:
        """As in `redraft.replica.request.Request`."""


_Job = TypeVar("_Job", bound=Job)


class _PushSeenError(Exception):
    """The jobs have to be run again, and fewer of them."""


_RUN_AGAIN: Final = (AllKeysNeededError, ConflictError, _PushSeenError)


class Host:
    """Runs jobs on a workspace, one after the other; a subclass knows scripts."""

    def __init__(self, workspace: Workspace, is_over_memory: bool) -> None:
        self._workspace = workspace
        self._is_over_memory = is_over_memory
        self.reply_bytes = 0

    def run(self, job: Any, _now_ms: float) -> Outcome:
        """Return the outcome that a job has if the workspace is committed; raises what that does."""
        if not _is_wanted(job):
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
            raise AbortError(self._workspace.too_large)
        return reply

    def close(self) -> None:
        """No more jobs follow."""


def _is_wanted(job: Transaction) -> bool:
    return job.is_wanted is None or job.is_wanted()


def _may_grow(command: object) -> bool:
    return isinstance(command, ClientCommand) and command.row.resolve(command.words).denied_on_oom


class Batch(Generic[_Job]):
    """Runs in a task; subclasses say how jobs are run and answered."""

    too_large = error(KEYS_TOO_LARGE)
    member_bytes = 4
    """What a member needs in a write set besides its own bytes."""
    optimistic_tries = WORKSPACE_WRITE_TRIES
    has_priority = False
    expects_writes = False
    """Whether the first try may do without a read round (`redraft.transactions.read_set`)."""
    _workspace: Workspace
    _to_lock: dict[bytes, None] | None
    """For the next try, in a fixed order; None: all keys."""

    def __init__(self, coordinator: Coordinator, jobs: list[_Job], done: RunningBatch[Any]) -> None:
        """`done` is called just before the last jobs are answered."""
        self._coordinator = coordinator
        self._node = coordinator.node
        self._latch = Latch()
        self._jobs = jobs.copy()
        """Those that are not answered."""
        self._done = done
        self._failures: dict[int, bytes] = {}
        self._is_over_memory = self._node.is_over_memory
        self.conflicts = 0

    def _new_host(self) -> Host:
        return Host(self._workspace, self._is_over_memory)

    def _deliver(self, jobs: list[_Job], outcomes: Sequence[Outcome]) -> None:
        raise NotImplementedError

    def run(self) -> None:
        """Run until all jobs are answered."""
        self._take_turn()
        self._prepare()
        self._jobs_max = len(self._jobs)
        self._reset()
        while self._jobs:
            attempt = self._attempt = Attempt(self._coordinator, self._retries, self._latch)
            try:
                with closing(self._new_workspace(attempt)) as self._workspace:
                    self._try(attempt)
            except AllKeysNeededError:
                self._to_lock = None
            except _PushSeenError:
                pass
            except UnconfirmedError:
                self.expects_writes = False
            except OvertakenError as overtaken:
                self._may_wait = False
                self._node.latches.acquire(self._latch, overtaken.keys)
                self._node.latches.settle(self._latch, (overtaken.group,), self._node.has_leader)
                continue  # with the latch
            except ConflictError as conflict:
                attempt.release()
                self._conflict(conflict)
            except AbortError as failure:
                self._answer(0, [outcome_of_error(failure.reply)] * len(self._jobs))
            attempt.release()
            if attempt.decided:  # The next try, or the next batch, has to read what this one has written.
                attempt.decided.finish()
        self._done(0)

    def _take_turn(self) -> None:
        """Latch keys of several groups, and let this node's earlier writes end.

        Then only another node can make the batch fail.  Jobs that come meanwhile join it, so the workers of a
        queue fall into step and share each round.
        """
        node, keys = self._node, list(chain.from_iterable(map(_KEYS, self._jobs)))
        groups = set(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))
        if len(groups) > 1:
            node.latches.acquire(self._latch, keys)
            node.latches.settle(self._latch, groups, node.has_leader)
            if late := self._done.take_waiting():
                node.latches.take(self._latch, list(chain.from_iterable(map(_KEYS, late))))
                self._jobs += late

    def _prepare(self) -> None:
        """Do what the jobs need once, before their first try."""

    def _reset(self) -> None:
        """Begin the tries of one commit."""
        self._retries = Retries(self._node, self.optimistic_tries, self.has_priority)
        if self._coordinator.lock_waits.are_busy(chain.from_iterable(map(_KEYS, self._jobs))):
            self._retries.skip_optimistic_tries()
        self._to_lock = {}
        self._may_wait = True
        self._cut = self._jobs_max
        """How many jobs the next commit may have, for the sake of blocked clients."""
        self._seed = self._coordinator.new_seed()
        """The same in each try, so that random keys are those that were locked."""
        self._choose_locks([])

    def _choose_locks(self, wanted: list[bytes]) -> None:
        if self._to_lock is not None and self._retries.waits_for_locks:
            self._to_lock |= dict.fromkeys(chain(*map(_KEYS, self._jobs), wanted))

    def _conflict(self, conflict: ConflictError) -> None:
        self.conflicts += 1
        if (outcome := self._retries.give_up(conflict)) is not None:
            self._answer(0, [outcome] * len(self._jobs))
            return
        self._choose_locks(self._workspace.reads.wanted)
        if self._retries.should_pause:
            sleep()

    def _try(self, attempt: Attempt) -> None:
        """Run the first jobs, or all, and commit them."""
        self._read(attempt)
        outcomes: list[Outcome] = []
        try:
            with closing(self._new_host()) as host:
                self._run_jobs(host, outcomes)
        except AbortError as failure:
            self._answer(len(outcomes), [outcome_of_error(failure.reply)])
            return
        try:
            author = self._jobs[0].author if len(outcomes) == 1 else 0
            attempt.commit(self._workspace, author, may_wait=self._may_wait)
        except AbortError as failure:
            if failure.reply == self.too_large and len(outcomes) > 1:  # find out whose fault it is
                self._jobs_max = 1
                return
            outcomes = [outcome_of_error(failure.reply)] * len(outcomes)
        else:
            self._coordinator.count_workspace(self._workspace)
            for action in self._workspace.deferred:
                action()
        self._answer(0, outcomes)
        if self._jobs:
            self._reset()

    def _new_workspace(self, attempt: Attempt) -> Workspace:
        node, expects_writes = self._node, self.expects_writes and not self._retries.conflicts
        known = attempt.slot_map, self._to_lock, self._failures
        reads = ReadSet(
            node,
            *known,
            self.too_large,
            expects_writes=expects_writes,
            has_priority=self._retries.has_priority,
        )
        return Workspace(node, reads, self._seed, self.member_bytes)

    def _read(self, attempt: Attempt) -> None:
        """Lock the keys if it is time for that, and ask the groups of those that are known."""
        if self._to_lock is None or self._to_lock:
            attempt.lock(self._to_lock)
        # They go into the commit unused too, so their size is limited.
        keys = list(chain.from_iterable(map(_KEYS, self._jobs[: self._jobs_max])))
        del keys[bisect_right(list(accumulate(map(len, keys))), SCRIPT_BATCH_BYTES) :]
        self._workspace.reads.prefetch(keys)

    def _run_jobs(self, host: Host, outcomes: list[Outcome]) -> None:
        """Add the outcome of each job, until the batch is large or has taken long."""
        task, workspace, now_ms = current_task(), self._workspace, self._node.now_ms
        began_ms = time_ms = now_ms()
        try:
            for job in self._jobs[: min(self._jobs_max, self._cut)]:
                outcomes.append(host.run(job, time_ms))
                if workspace.waited_slots:
                    self._end_job(len(outcomes))
                time_ms = now_ms()
                if (
                    time_ms > began_ms + SCRIPT_BATCH_MS
                    or workspace.size + host.reply_bytes > SCRIPT_BATCH_BYTES
                ):
                    break
                if time_ms > task.slice_end_ms:
                    sleep()
                    time_ms = now_ms()
        except (AbortError, *_RUN_AGAIN, MemoryError, CorruptionError, OSError):
            raise
        except Exception as bug:  # as in `redraft.replica.state.execute`: it must not stop the node
            log.exception("internal error in a command on a workspace:")
            raise AbortError(error(INTERNAL_ERROR)) from bug
        finally:
            self._retries.ran(now_ms() - began_ms)

    def _end_job(self, count: int) -> None:
        if self._workspace.has_seen_push:
            self._cut = count - 1
            raise _PushSeenError
        self._workspace.end_job()

    def _answer(self, first: int, outcomes: Sequence[Outcome]) -> None:
        jobs = self._jobs[first : first + len(outcomes)]
        del self._jobs[first : first + len(outcomes)]
        if not self._jobs and self._attempt.decided:
            self._node.latches.answered(len(jobs))
        elif not self._jobs:
            self._done(len(jobs))
        self._deliver(jobs, outcomes)


class _CommandBatch(Batch["Transaction"]):
    def _conflict(self, conflict: ConflictError) -> None:
        for job in [job for job in self._jobs if not _is_wanted(job)]:
            self._answer(self._jobs.index(job), [_UNWANTED])
        if self._jobs:
            super()._conflict(conflict)

    def _deliver(self, jobs: list[Transaction], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.then(outcome)


def run_commands(coordinator: Coordinator, jobs: list[Transaction], done: RunningBatch[Any]) -> None:
    """Execute transactions that all write or all read, and all have priority or none."""
    batch = _CommandBatch(coordinator, jobs, done)
    batch.optimistic_tries = WORKSPACE_WRITE_TRIES if jobs[0].writes else WORKSPACE_READ_TRIES
    batch.expects_writes = jobs[0].writes
    batch.has_priority = jobs[0].has_priority
    batch.run()
