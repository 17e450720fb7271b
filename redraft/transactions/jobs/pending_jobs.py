"""The jobs that a batch (`redraft.transactions.jobs.batch`) still has, and the ways in which they leave it.

Each job leaves exactly once: it is answered, queued again with the rest of its pipeline, or handed back with
the rest of its delegation.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum, auto
from itertools import groupby
from operator import attrgetter
from typing import Final, Generic

from msgspec import Struct

from redraft.base.limits import DELEGATED_BYTES_MAX
from redraft.transactions.batching.batches import RunningBatch
from redraft.transactions.jobs.job import UNWANTED, JobKind, JobT, by_sender, sender_of
from redraft.transactions.jobs.tries import Tries
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import Outcome
from redraft.transactions.workspace.workspace import Workspace

_DELEGATION: Final = attrgetter("delegation")


class BatchPhase(IntEnum):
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


class PendingJobs(Struct, Generic[JobT]):
    jobs: list[JobT]
    """The jobs that are not answered yet, in the order in which they run."""
    kind: JobKind[JobT]
    running: RunningBatch[JobT]
    requeue: Callable[[list[JobT]], None]
    phase: BatchPhase = BatchPhase.ROUTING

    def enter(self, phase: BatchPhase) -> None:
        assert phase in _NEXT_PHASES[self.phase], f"{phase.name} can't follow {self.phase.name}"
        self.phase = phase

    def answer(self, first: int, outcomes: Sequence[Outcome], *, next_may_start: bool = True) -> None:
        """Answer local jobs.  Without `next_may_start`, the queue's next batch waits for COMMIT."""
        jobs = self.jobs[first : first + len(outcomes)]
        assert not any(map(_DELEGATION, jobs))
        del self.jobs[first : first + len(outcomes)]
        if next_may_start and not self.jobs:
            self.running(len(jobs))
        self.kind.deliver(jobs, outcomes)

    def refuse(self, jobs: list[JobT]) -> None:
        """Answer those of `jobs` that are local, without having run them."""
        for job in jobs:
            if job.delegation is None:
                self.answer(self.jobs.index(job), [UNWANTED])

    def hand_back(
        self, delegations: Sequence[Delegation], reply: Callable[[Delegation], None] | None = None
    ) -> None:
        """Answer or else decline delegations, and drop all their jobs, whether these have run or not."""
        assert reply is not Delegation.confirm or self.phase is BatchPhase.COMMITTING
        if delegations:
            self.jobs = [job for job in self.jobs if job.delegation not in delegations]
        for each in delegations:
            (reply or Delegation.decline)(each)

    def take_out(self, jobs: Sequence[JobT]) -> list[JobT]:
        """Remove and return jobs, together with the others of their pipelines or delegations."""
        senders = set(map(sender_of, jobs))
        taken = [job for job in self.jobs if sender_of(job) in senders]
        self.jobs = [job for job in self.jobs if sender_of(job) not in senders]
        return taken

    def pass_on(self, running: Sequence[JobT] = ()) -> None:
        """Queue all jobs for another batch, except those with the same senders as the `running` ones."""
        staying = self.take_out(running)
        others, self.jobs = self.jobs, staying
        for own in by_sender(others):
            self.requeue(own)

    def fill_receipts(self, tries: Tries, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        """Put the outcomes of delegated jobs into their receipts.  Return False if fewer jobs must run."""
        end, reads = 0, workspace.reads
        for each, jobs in groupby(self.jobs[: len(outcomes)], _DELEGATION):
            first, end = end, end + len(list(jobs))
            if each is None:
                continue
            groups = [group for group, view in reads.views.items() if view.records]
            each.fill_receipt(outcomes[first:end], workspace.messages.stamp, groups)
            is_large = len(each.receipt.reply) > DELEGATED_BYTES_MAX
            if is_large and end - first > 1:
                tries.jobs_max = len(outcomes) // 2
                return False
            if is_large or (each.payload.is_listening and not reads.leads(groups)):
                self.hand_back([each])
                return False
        return True
