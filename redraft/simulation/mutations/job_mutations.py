"""Mutations of guessed reads, and of the choice of jobs that share a commit."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from redraft.replica.state.stored_reads import Records
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.transactions.jobs.batch import Batch
from redraft.transactions.jobs.job_queues import JobQueues
from redraft.transactions.workspace.guesses import GuessingReads


@mutation("a run counts only if the groups confirm its guesses")
def guesses_unverified() -> Iterator[None]:
    with replaced(GuessingReads, _were_right=lambda *_arguments: True):
        yield


@mutation("a job's failure counts only if the groups confirm the guesses before it")
def failure_rests_on_guess() -> Iterator[None]:
    settle = GuessingReads.settle

    def settle_at_the_end(self: GuessingReads, *uses_time: Any) -> None:
        if uses_time:
            settle(self, *uses_time)

    with replaced(GuessingReads, settle=settle_at_the_end):
        yield


@mutation("a group that only a wrong guess has led to fails no job")
def miss_fails_job() -> Iterator[None]:
    begin_run = GuessingReads.begin_run

    def begin_unless_failed(self: GuessingReads, now_ms: float, *, is_alone: bool) -> None:
        for group in self._unguessed:
            self.fetch({group: Records((), ())})
        begin_run(self, now_ms, is_alone=is_alone)

    with replaced(GuessingReads, begin_run=begin_unless_failed):
        yield


@mutation("jobs run again if they have stored a time that rests on a guess")
def guessed_time_stored() -> Iterator[None]:
    verify = GuessingReads._verify
    with replaced(GuessingReads, _verify=lambda self, *_uses_time: verify(self, lambda _groups: False)):
        yield


@mutation("jobs on one group don't wait with those that span groups")
def all_jobs_share_a_queue() -> Iterator[None]:
    with replaced(JobQueues, _stray=lambda *_: True):
        yield


@mutation("a batch of one group gives up the scripts that stray into other groups")
def strays_kept() -> Iterator[None]:
    with replaced(Batch, _gives_up_strays=lambda *_: False):
        yield
