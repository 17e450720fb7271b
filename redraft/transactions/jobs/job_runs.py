"""Runs jobs on a workspace once, and lets no outcome or failure out before the guesses are verified."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, Generic

from redraft.base.errors import CorruptionError
from redraft.base.limits import SCRIPT_BATCH_BYTES, SCRIPT_BATCH_MS
from redraft.base.resp import error
from redraft.commands.errors import INTERNAL_ERROR
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import current_task
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.jobs.job import UNWANTED, Host, JobT
from redraft.transactions.requests.delegation import DeclinedError
from redraft.transactions.requests.outcomes import AbortError, Outcome
from redraft.transactions.workspace.guesses import WrongGuessError
from redraft.transactions.workspace.workspace import AllKeysNeededError, Workspace

log = logging.getLogger("redraft.transactions")

JOB_FAILURES: Final = AbortError, AllKeysNeededError, ConflictError, DeclinedError


class Run(Generic[JobT]):
    """One pass over a batch's leading jobs."""

    def __init__(self, node: NodeApi, workspace: Workspace, host: Host[JobT]) -> None:
        self._node, self._workspace, self._host = node, workspace, host
        self.outcomes: list[Outcome] = []
        self._wanted_counts = [0]
        """The number of keys that the run had wanted before the first job, and after each."""
        self.is_complete = False
        """Whether the run has ended between two jobs."""

    def execute(self, jobs: Sequence[JobT], now_ms: float, *, has_barrier: bool) -> None:
        """Run jobs and close the host.  Raises WrongGuessError, or a failure of the job after `outcomes`."""
        workspace = self._workspace
        try:
            try:
                self._run_jobs(jobs, now_ms, has_barrier=has_barrier)
            except JOB_FAILURES:
                workspace.reads.settle()
                raise
            self.is_complete = True
            workspace.reads.settle(workspace.uses_time_of)
            if not workspace.reads.confirm_time(has_shown_time=workspace.has_shown_time):
                raise WrongGuessError
            if workspace.reads.has_guessed:
                workspace.reads.note_loss()
        except WrongGuessError:
            self._host.discard()
            raise
        finally:
            self._host.close()

    def keys_by_job(self) -> list[list[bytes]]:
        """Return for each job the keys that it was the first to read."""
        wanted = self._workspace.reads.wanted
        return [wanted[first:end] for first, end in pairwise(self._wanted_counts)]

    def _run_jobs(self, jobs: Sequence[JobT], time_ms: float, *, has_barrier: bool) -> None:
        """Stop at the size or time limit, or after a job that has seen an element for a blocked client."""
        task, now_ms, workspace, host = current_task(), self._node.now_ms, self._workspace, self._host
        reads = workspace.reads
        end_ms = time_ms + SCRIPT_BATCH_MS * self._node.overload.slowdown
        reads.begin_run(time_ms, is_alone=len(jobs) == 1)
        for job in jobs:
            if workspace.authors:
                workspace.authors.begin(job.author)
            try:
                self.outcomes.append(host.run(job, time_ms))
            except (*JOB_FAILURES, WrongGuessError, MemoryError, CorruptionError, OSError):
                raise
            except Exception as bug:  # As in `redraft.replica.state.execute`, a bug must not crash the node.
                if not reads.misses:
                    log.exception("internal error in a command on a workspace:")
                    raise AbortError(error(INTERNAL_ERROR)) from bug
                reads.abandon_job()  # There was no guess, or one that contradicts the rest of a collection.
                self.outcomes.append(UNWANTED)
            if workspace.waited_slots:
                workspace.end_job()
            self._wanted_counts.append(len(reads.wanted))
            time_ms = now_ms()
            if (
                workspace.has_seen_push
                or host.is_full
                or time_ms > end_ms
                or workspace.batch_size + host.reply_bytes > SCRIPT_BATCH_BYTES
            ):
                break
            if time_ms > task.slice_end_ms:
                if has_barrier and not reads.has_guessed:
                    break
                workspace.pause()
                time_ms = now_ms()
            if not reads.is_guessing:
                reads.resume()
