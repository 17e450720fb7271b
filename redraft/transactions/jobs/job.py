"""What a batch (`redraft.transactions.jobs.batch`) needs of its jobs, and how transactions provide it.

All jobs of a batch are of one kind: transactions, or scripts (`redraft.server.scripts.runner`).  A kind knows
how to run, send and answer its jobs, but not when or where they run.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, Generic, Protocol, TypeVar

from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.denial import NO_DISK_ROOM, Denial
from redraft.base.resp import error
from redraft.commands.errors import KEYS_KEPT_LOCKED, KEYS_TOO_LARGE, denied
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import current_task
from redraft.node.transport.node_messages import Stamp
from redraft.transactions.requests.delegation import NO_SCRIPT, DeclinedError, Delegation, Effect, SentJob
from redraft.transactions.requests.outcomes import (
    AbortError,
    Executed,
    Failed,
    Outcome,
    Refused,
    WatchedKeyChanged,
)
from redraft.transactions.requests.plan import ClientCommand, WatchedKey
from redraft.transactions.requests.transaction import Sharing, Transaction
from redraft.transactions.workspace.workspace import Workspace

UNWANTED: Final = Refused(error(KEYS_KEPT_LOCKED))
_KEYS, _DELEGATION = attrgetter("keys"), attrgetter("delegation")


class Job(Protocol):
    """A script call or a transaction, which runs atomically on a workspace."""

    delegation: Delegation | None
    """The delegation with which another node has sent the job, or None if the client is local."""
    has_fallback: bool
    """Whether the job stands for commands that their groups execute instead if the job is refused."""
    writes: bool
    """Whether the job may write."""
    has_priority: bool
    sharing: Sharing
    conflicts: int
    """The number of shared batches that the job has had to leave."""
    queued_ms: float
    pipeline: object
    """What the job has in common with those that must stay in order with it, or None."""

    @property
    def is_wanted(self) -> Callable[[], bool] | None:
        """For the try of a blocked client, a function that returns whether the client still wants it."""

    @property
    def author(self) -> int:
        """The connection id with which CLIENT TRACKING recognizes a client's own writes, or 0."""

    @property
    def program_name(self) -> int:
        """A hash of the names of the job's scripts, or 0 if it has none."""

    @property
    def keys(self) -> list[bytes]:
        """The keys that are known before the job runs."""


JobT = TypeVar("JobT", bound=Job)
_Command = TypeVar("_Command")


class JobKind(Protocol[JobT]):
    """The parts of a batch's work that differ between transactions and scripts.

    One object serves all batches of a node.  Every method but `deliver` gets at least one job.
    """

    too_large: bytes
    """The error for a job that exceeds the transaction size limit."""
    member_bytes: int
    """The overhead that each written collection member counts toward that limit."""
    conflicts: int
    """The number of times that a batch has met a conflict."""
    may_publish: bool

    def prepare(self, jobs: list[JobT], /) -> bool:
        """Get jobs ready to run here, and return whether any is likely to write.  This may wait."""

    def seem_to_read(self, jobs: list[JobT], /) -> bool:
        """Return whether the jobs will probably only read, and are cheap to run again if they don't."""

    def new_host(self, jobs: list[JobT], workspace: Workspace, denial: Denial, /) -> Host[JobT]:
        """Return the host for one attempt to run the jobs."""

    def deliver(self, jobs: list[JobT], outcomes: Sequence[Outcome], /) -> None:
        """Pass the outcomes to the jobs' local clients."""

    def favors_leader(self, jobs: list[JobT], is_contended: bool, has_conflicted: bool, /) -> bool:
        """Return whether the jobs should run at a delegate."""

    def prepare_to_send(self, jobs: list[JobT], /) -> bool:
        """Get jobs ready to go to a delegate, and return whether that may have waited."""

    def to_send(self, job: JobT, /) -> SentJob | None:
        """Describe a job for the delegate, or return None if only this node can run it."""

    def take_effect(self, job: JobT, effect: Effect, stamp: Stamp | None, /) -> None:
        """Publish or show what a job has done at the delegate."""


class Host(ABC, Generic[JobT]):
    """Runs a batch's jobs on a workspace, one at a time."""

    def __init__(self, workspace: Workspace, denial: Denial) -> None:
        self._workspace = workspace
        self._denial = denial
        self.reply_bytes = 0
        self.is_full = False
        """Whether no other job may join the commit."""

    @abstractmethod
    def run(self, job: JobT, now_ms: float, /) -> Outcome:
        """Run a job, and return the outcome that it will have if the workspace commits.

        The workspace's exceptions propagate.
        """

    def _run_commands(
        self, run: Callable[[_Command], bytes], commands: Sequence[_Command], watched: Sequence[WatchedKey]
    ) -> Outcome:
        if self._denial and any(_is_denied(self._denial, each) for each in commands):
            return Failed(error(denied(self._denial)))
        if self._denial == NO_DISK_ROOM and any(map(_rewrites, commands)) and not self._workspace.may_rewrite:
            return Failed(error(denied(self._denial)))
        if watched and self._workspace.has_changed(watched):
            return WatchedKeyChanged()
        replies, task = [], current_task()
        for command in commands:
            replies.append(self._counted(run(command)))
            if task.scheduler.now_ms() > task.slice_end_ms:
                self._workspace.pause()
        return Executed(replies)

    def _run_command(self, command: ClientCommand) -> bytes:
        words = command.words
        return self._workspace.execute(command.row.resolve(words), words, command.proto, in_script=False)

    def _counted(self, reply: bytes) -> bytes:
        self.reply_bytes += len(reply)
        if self.reply_bytes > TRANSACTION_REPLIES_BYTES_MAX:
            raise AbortError(self._workspace.reads.too_large)
        return reply

    def discard(self) -> None:
        """Forget whatever the jobs have left outside the workspace, because a guess was wrong."""

    def close(self) -> None:
        """Release any resources after the last job has run."""


class _TransactionHost(Host[Transaction]):
    def run(self, job: Transaction, _now_ms: float) -> Outcome:
        if is_unwanted(job):
            if job.delegation is not None:
                raise DeclinedError
            return UNWANTED
        if (on_stamp := job.on_stamp) is not None:
            messages, self.is_full = self._workspace.messages, True  # The caller's messages have no rank.
            messages.count += 1
            self._workspace.after_commit(lambda: on_stamp(messages.stamp), 0)
        return self._run_commands(self._run_command, job.commands, job.watched)


class TransactionKind:
    """The `JobKind` of transactions.  Those of one batch agree in `writes`."""

    too_large = error(KEYS_TOO_LARGE)
    member_bytes = 4
    conflicts = 0
    may_publish = False

    def prepare(self, jobs: list[Transaction]) -> bool:
        return jobs[0].writes

    def seem_to_read(self, jobs: list[Transaction]) -> bool:
        return not jobs[0].writes

    def new_host(self, _jobs: list[Transaction], workspace: Workspace, denial: Denial) -> Host[Transaction]:
        return _TransactionHost(workspace, denial)

    def deliver(self, jobs: list[Transaction], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.then(outcome)

    def favors_leader(self, jobs: list[Transaction], _is_contended: bool, has_conflicted: bool) -> bool:
        return jobs[0].writes or has_conflicted  # A read then joins the writes that keep its keys locked.

    def prepare_to_send(self, _jobs: list[Transaction]) -> bool:
        return False

    def to_send(self, job: Transaction) -> SentJob | None:
        commands = [(each.request, each.proto, NO_SCRIPT) for each in job.commands]
        stays = is_unwanted(job) or job.author  # A delegate's writes have no author.
        return None if stays else SentJob(commands, job.watched, job.is_wanted is not None)

    def take_effect(self, _job: Transaction, effect: Effect, _stamp: Stamp | None) -> None:
        raise AssertionError(f"only scripts have effects such as {effect}")


def keys_of(jobs: Sequence[Job]) -> list[bytes]:
    return list(chain.from_iterable(map(_KEYS, jobs)))


def groups_of(node: NodeApi, keys: Sequence[bytes]) -> frozenset[int]:
    return frozenset(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))


def sender_of(job: Job) -> object:
    """Return what a job has in common with the others of its pipeline or delegation."""
    return job.pipeline or job


def by_sender(jobs: Sequence[JobT]) -> list[list[JobT]]:
    return [list(own) for _, own in groupby(jobs, sender_of)]


def delegations_of(jobs: Sequence[Job]) -> list[Delegation]:
    return list(dict.fromkeys(filter(None, map(_DELEGATION, jobs))))


def most_share_keys(jobs: Sequence[Job]) -> bool:
    """Return whether most jobs declare a key that is used more than once.  A few do so by chance."""
    shared = {key for key, uses in Counter(keys_of(jobs)).items() if uses > 1}
    return 2 * sum(not shared.isdisjoint(job.keys) for job in jobs) > len(jobs)


def is_unwanted(job: Job) -> bool:
    """Return whether a blocked client no longer wants its try."""
    return job.is_wanted is not None and not job.is_wanted()


def _is_denied(denial: Denial, command: object) -> bool:
    return isinstance(command, ClientCommand) and command.row.resolve(command.words).is_denied(
        denial, command.words
    )


def _rewrites(command: object) -> bool:
    return isinstance(command, ClientCommand) and command.row.resolve(command.words).rewrites
