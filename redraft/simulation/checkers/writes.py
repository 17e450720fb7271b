"""Follows every batch of writes from its origin into the log and back, whether or not a client still waits.

- A node never uses a sequence number twice.
- A batch is executed in one entry only, with the same replies on every replica and in every replay.
- The origin gets the replies of that execution.
- No leader accepts a batch whose requests were reported as not executed, or were sent in another batch.
- A batch reaches every leader with the same bytes.
- Delegated jobs are committed in one entry only, and never if their origin has got them back to run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from redraft.base.long_reply import Reply, whole
from redraft.commands.reply import OK
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import UNGUARDED
from redraft.replica.proposals import InflightBatch, Proposals
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.replica.request_batch import RequestBatch, batch_identity
from redraft.replica.state import receipts
from redraft.replica.topology_applier import TopologyApplier
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.group_votes import GroupVotes

Method = Callable[..., Any]


@dataclass(slots=True)
class Batch:
    """What has become of a request batch."""

    group: int
    data: bytes
    is_accepted: bool = False
    is_refused: bool = False
    index: int = 0
    """The entry in which the batch was executed, or 0."""
    replies: list[bytes] | None = None
    may_differ: bool = False
    """Whether an operator may have made some replicas skip its requests."""
    jobs_index: int = 0
    """The entry that has committed the delegated jobs for which the batch stands, or 0."""
    has_returned_jobs: bool = False

    def require(self, condition: bool, what: str) -> None:
        if not condition:
            raise ViolationError(
                Checker.WRITES, f"batch {batch_identity(self.data)} of group {self.group} {what}"
            )

    def check_refusal(self) -> None:
        self.require(
            not (self.is_accepted and self.is_refused), "counts as not executed, but a leader has accepted it"
        )

    def check_jobs(self) -> None:
        is_rerun = self.index or self.has_returned_jobs
        self.require(not (self.jobs_index and is_rerun), "has committed jobs, which its origin runs again")

    def check_replies(self, replies: list[Reply], where: str) -> None:
        if not self.may_differ and (found := list(map(whole, replies))) != self.replies:
            self.require(
                False,
                f"had the replies {self.replies!r:.300} in entry {self.index}, but {found!r:.300} {where}",
            )


class Writes:
    def __init__(self) -> None:
        self.executed: list[Batch] = []
        self.on_answer: list[Callable[[Batch], None]] = []
        """Callbacks that receive each batch whose origin is about to deliver its replies."""
        self._batches: dict[tuple[int, ...], Batch] = {}
        """The batches by (group, origin, incarnation, sequence number)."""
        self._unanswered: dict[Request, Batch] = {}
        self._in_entry: set[tuple[int, ...]] = set()
        """The batches that the entry being applied has executed so far."""
        self._stored: list[tuple[GroupVotes, receipts.Receipt]] = []
        """The receipts that the batch being executed has stored with their results."""

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Check the writes of the nodes that start within the context."""
        with (
            wrapped(Proposals, batch_of=self._batch_of, complete=self._complete, close=self._close),
            wrapped(Request, fail=self._fail),
            wrapped(Replica, enqueue=self._enqueue),
            wrapped(Applier, _apply_batches=self._apply_batches, _execute=self._execute),
            wrapped(TopologyApplier, _execute=self._execute),
            wrapped(receipts, store=self._store),
        ):
            yield

    # ---- at the origin ----

    def _batch_of(self, make: Method, proposals: Proposals, requests: list[Request], now_ms: float) -> Any:
        made: InflightBatch = make(proposals, requests, now_ms)
        if requests:
            batch = Batch(requests[0].group, made.data)
            first = self._batches.setdefault((batch.group, *batch_identity(made.data)), batch)
            batch.require(first is batch, "has the number of an earlier batch")
            for request in requests:
                self._refuse(request)
                self._unanswered[request] = batch
        return made

    def _complete(self, complete: Method, proposals: Proposals, sequence: int, replies: list[Reply]) -> Any:
        sent = proposals.inflight.get(sequence)
        if sent is not None and sent.requests:
            batch, *_ = [self._unanswered.pop(request) for request in sent.requests]
            if not sent.is_recall:  # A recall may get the results of the delegated jobs instead.
                batch.check_replies(replies, "at its origin")
                for observe in self.on_answer:
                    observe(batch)
            batch.has_returned_jobs = sent.is_recall and replies == [OK]
            batch.check_jobs()
        return complete(proposals, sequence, replies)

    def _fail(self, fail: Method, request: Request, error: bytes) -> None:
        if error.startswith(b"-TIMEOUT"):
            self._unanswered.pop(request, None)
        self._refuse(request)
        fail(request, error)

    def _close(self, close: Method, proposals: Proposals) -> Any:
        for request in (unsent := close(proposals)):
            self._refuse(request)
        return unsent

    def _refuse(self, request: Request) -> None:
        if (batch := self._unanswered.pop(request, None)) is not None:
            batch.is_refused = True
            batch.check_refusal()

    # ---- in the group ----

    def _enqueue(self, enqueue: Method, replica: Replica, data: bytes) -> None:
        if (batch := self._batches.get((replica.group.group_id, *batch_identity(data)))) is not None:
            batch.require(data == batch.data, "has changed since it was made")
            batch.is_accepted = True
            batch.check_refusal()
        enqueue(replica, data)

    def _apply_batches(self, apply: Method, *args: object) -> None:
        self._in_entry.clear()
        apply(*args)

    def _store(
        self, store: Method, votes: GroupVotes, own: Sequence[receipts.Receipt], *, is_decided: bool
    ) -> None:
        self._stored += [(votes, each) for each in own if is_decided]
        store(votes, own, is_decided=is_decided)

    def _check_receipts(self, applier: Applier, index: int) -> None:
        for votes, each in self._stored:
            batch = self._batches.get((applier.guard.group, each.origin, each.incarnation, each.sequence))
            if batch is not None and votes is applier.keyspace.transactions:  # A rehearsal has its own votes.
                batch.require(batch.jobs_index in {0, index}, "has jobs that are committed twice")
                batch.jobs_index = index
                batch.check_jobs()

    def _execute(self, execute: Method, applier: Applier, logged: RequestBatch) -> Any:
        self._stored.clear()
        replies, index = execute(applier, logged), applier.applied_index + 1
        name = applier.guard.group, logged.origin, logged.incarnation, logged.sequence
        # Only the state of a running replica knows its group.
        if applier.guard is UNGUARDED or (batch := self._batches.get(name)) is None:
            return replies
        self._check_receipts(applier, index)
        if not batch.index:
            batch.index, batch.replies = index, list(map(whole, replies))
            self.executed.append(batch)
        batch.require(
            index == batch.index and name not in self._in_entry,
            f"was executed in entry {batch.index}, and again in entry {index}",
        )
        batch.check_jobs()
        self._in_entry.add(name)
        batch.may_differ |= applier.keyspace.interceptor is not None
        batch.check_replies(replies, "when it was applied again")
        return replies
