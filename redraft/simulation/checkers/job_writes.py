"""Holds the branches of a mixed transaction against the jobs that they are to commit.

- A job's write has all the keys that the job has read, and the receipt of its delegation.
- The votes watch each key that was read without a lock, from the index at which it was read.
- The jobs of a pipeline are in one write if any key is watched, because a conflict would reorder them.

Clients would notice a mistake only if a conflict hit just one of the writes concerned.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any
from weakref import WeakKeyDictionary

from redraft.replica.state import receipts
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.jobs.job import Job
from redraft.transactions.jobs.mixed_jobs import MixedJobs
from redraft.transactions.workspace.workspace import Workspace


class JobWrites:
    def __init__(self) -> None:
        self._jobs = WeakKeyDictionary[MixedJobs, Sequence[Job]]()

    def watching(self) -> AbstractContextManager[None]:
        return wrapped(MixedJobs, __init__=self._begin, plan=self._plan)

    def _begin(
        self, begin: Callable[..., None], mixed: MixedJobs, on: Workspace, jobs: Sequence[Job], **more: Any
    ) -> None:
        self._jobs[mixed] = list(jobs)
        begin(mixed, on, jobs, **more)

    def _plan(self, plan: Callable[..., Any], mixed: MixedJobs, *arguments: Any) -> Any:
        planned = plan(mixed, *arguments)
        _check(mixed._workspace, self._jobs.pop(mixed), mixed.writes, planned[0])
        return planned


def _check(on: Workspace, jobs: Sequence[Job], writes: list[int], branches: Mapping[int, Branch]) -> None:
    require, write_of, of_pipeline = Checker.ATOMIC_COMMIT.require, dict[bytes, int](), dict[object, int]()
    for group, branch in branches.items():
        assert branch.owners is not None
        write_of.update(zip(branch.keys, branch.owners.keys, strict=True))
        if view := on.reads.views.get(group):
            unwatched = {(key, view.index) for key in on.reads.unlocked(view.records)} - set(branch.watched)
            require(not unwatched, f"no vote checks the reads {sorted(unwatched)}")
    may_conflict = any(branch.watched for branch in branches.values())
    for job, footprint, write in zip(jobs, on.footprints or (), writes, strict=False):
        for key in footprint.keys:
            require(write_of.get(key, write) == write, f"{key!r} is not in the write of a job that uses it")
        if job.delegation is not None:
            carried = receipts.by_write([branches[job.delegation.session_group]])
            holders = [at for at, own in carried.items() if job.delegation.receipt in own]
            require(holders == [write], f"the receipt of write {write} is in the writes {holders}")
        if may_conflict and job.pipeline is not None:
            is_together = of_pipeline.setdefault(job.pipeline, write) == write
            require(is_together, "the jobs of a pipeline have separate outcomes, but not all locks")
