"""The entry point for cross-group commands, which chooses a strategy for each attempt and retries.

    reads that the command table can divide by group     `redraft.transactions.reads.lookups`
    writes that it can divide, with any reads among them `redraft.transactions.divided.rounds`
    anything else, and scripts                           `redraft.transactions.jobs.batch`

docs/internals/transactions.md has a table of all ways, with their reasons.

Work that spans groups runs at the sequencer (`redraft.transactions.requests.delegation`) while other nodes
have some too, or after a conflict.  What can't go there, or still meets conflicts, waits in the groups' lock
queues.

A transaction gets exactly one outcome, and an attempt is retried only if it had no effect.  This module knows
nothing of connections or pipelines.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any

from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.base.wiring import unwired
from redraft.commands.errors import TRANSACTION_TOO_LARGE
from redraft.node.node_api import NodeApi
from redraft.node.transport.node_messages import Delegate
from redraft.replica.request import Request
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import Batches, Execute, Item
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.commit.recovery import Recovery
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided import rounds, sequencing, ways, writes
from redraft.transactions.jobs.batch import JobContext
from redraft.transactions.jobs.job import JobKind, JobT, TransactionKind
from redraft.transactions.jobs.job_queues import JobQueues
from redraft.transactions.reads import lookups, single_reads
from redraft.transactions.requests.bundles import BundleTransaction
from redraft.transactions.requests.delegation import Delegation, is_possible
from redraft.transactions.requests.outcomes import (
    TOO_LATE,
    AbortError,
    Failed,
    Outcome,
    Refused,
    Then,
    WatchedKeyChanged,
    lacks_room,
    outcome_of_error,
)
from redraft.transactions.requests.plan import SHARED_READS, ClientCommand, WatchedKey
from redraft.transactions.requests.transaction import (
    READ_TRIES,
    WRITE_TRIES,
    OnStamp,
    Sharing,
    Transaction,
)


def _in_receipt(_outcome: Outcome) -> None:
    raise AssertionError("a delegated job is answered through its delegation")


class Coordinator:
    """Executes the cross-group transactions of a node's clients (`node.runtime.context.Transactions`)."""

    def __init__(self, node: NodeApi) -> None:
        self.node = node
        self.steps = Steps(node)
        self.lock_waits = self.steps.lock_waits
        self.applied, self.on_unlocked = self.lock_waits.applied, self.lock_waits.on_unlocked
        self.recovery = Recovery(self.steps)
        self.lookups = lookups.Lookups(node)
        self.contended = ContendedKeys(node.scheduler)
        self.jobs = JobContext(self.steps, self.contended, unwired)
        self.run_scripts: Callable[[Delegation], None] = unwired
        self.batches: list[Batches[Any]] = []
        self._lookups: Batches[Transaction] = self.new_batches(self.lookups.execute, only_reads=True)
        self._rounds = self.new_batches(partial(rounds.execute, self.steps, self.contended))
        self._tries = self.new_batches(partial(writes.execute, self.steps))
        self._on_workspace = self.new_job_queues(TransactionKind())
        node.transactions = self

    # ---- client requests ----

    def execute(
        self,
        commands: Sequence[ClientCommand],
        then: Then,
        watched: Sequence[WatchedKey] = (),
        *,
        has_priority: bool = False,
        is_wanted: Callable[[], bool] | None = None,
        author: int = 0,
        on_stamp: OnStamp | None = None,
    ) -> None:
        """Execute commands as one transaction unless a watched key has changed, and pass `then` the outcome.

        `then` may be called before this method returns.  Blocking commands don't block.  With `has_priority`,
        the commands may take elements that are reserved for blocked clients.  The transaction is refused if
        `is_wanted` returns False just before execution.  With `on_stamp`, the caller must keep a publication
        open (`redraft.node.peers.publications`).
        """
        transaction = Transaction(self.node, self.start, commands, then, watched, has_priority, is_wanted)
        transaction.author, transaction.on_stamp = author, on_stamp
        if on_stamp is not None:
            transaction.sharing = Sharing.ALONE
        self.start(transaction)

    def execute_if_absent(
        self,
        command: ClientCommand,
        absent: Sequence[bytes],
        then: Then,
        *,
        has_priority: bool,
        is_wanted: Callable[[], bool],
        author: int = 0,
    ) -> None:
        """Try a single-group write once, without waiting for locks, provided that no key in `absent` exists.

        Nothing is read beforehand, so a queue's consumers don't conflict with its producers.  The outcome is
        `Refused` if a key is reserved, and `WatchedKeyChanged` if an `absent` key exists, a key is locked, or
        a group has no leader.
        """
        write = Transaction(self.node, self.start, [command], then, (), has_priority, is_wanted)
        write.absent, write.author = tuple(absent), author
        self.start(write)

    def submit(self, request: Request) -> None:
        """Execute a bundle or a pipeline whose commands can be divided among groups, in their order."""
        self.start(BundleTransaction(self.node, self.start, request))

    # ---- attempts ----

    def start(self, transaction: Transaction) -> None:
        """Start a transaction's next attempt, using the current slot map."""
        if transaction.delegation is not None and not transaction.delegation.is_wanted:
            transaction.delegation.decline()
        elif transaction.writes and transaction.size > TRANSACTION_BYTES_MAX:
            transaction.then(Failed(error(TRANSACTION_TOO_LARGE)))
        elif transaction.writes:
            self._start_write(transaction)
        elif transaction.watched or transaction.on_stamp:
            self._start_on_workspace(transaction)
        else:
            self._start_read(transaction)

    def _start_write(self, write: Transaction) -> None:
        write.optimistic_tries = WRITE_TRIES
        if (write.is_wanted is not None and not write.absent) or (
            write.slot_map is not self.node.group_of_slot and not writes.divide_write(self.node, write)
        ):
            # The write's keys have migrated to different groups, and a workspace can't check `absent`.
            if write.absent:
                write.then(WatchedKeyChanged())
            else:
                self._start_on_workspace(write)
        elif (outcome := writes.objection(self.node, write)) is not None:
            write.then(outcome)
        elif write.watched and ways.suits_workspace(write):
            self._start_as_job(write)
        elif isinstance(write, BundleTransaction) and ways.is_quicker_in_steps(write):
            write.fall_apart()
        elif isinstance(queue := ways.queue_of(self.steps, self.contended, write), ways.RoundQueue):
            clients, sent = (0, write.count) if write.delegation else (write.clients, 0)
            self._rounds.add(queue, [write], clients, write.size, sent)
        elif queue is not None:
            self._tries.add(queue, [write], write.clients, write.size)
        elif isinstance(write, BundleTransaction) and (write.count > 1 or write.delegation):
            write.fall_apart()
        else:
            self.node.scheduler.spawn(writes.execute, self.steps, [write], may_write=True)

    def _start_as_job(self, write: Transaction) -> None:
        """Run a divided write on a workspace, where it gets its own answer to WATCH within a batch."""

        def ended(outcome: Outcome) -> None:
            has_met_limit = isinstance(outcome, Failed) and (
                lacks_room(outcome.reply) or outcome.reply == TransactionKind.too_large
            )
            if has_met_limit or (isinstance(outcome, Refused) and outcome != TOO_LATE):
                write.start_alone()
            else:
                write.then(outcome)

        job = Transaction(self.node, self.start, write.commands, ended, write.watched, write.has_priority)
        job.author, job.has_fallback = write.author, True
        self._on_workspace.add([job], 1, write.size)

    def _start_read(self, read: Transaction) -> None:
        node = self.node
        read.optimistic_tries = READ_TRIES
        if read.slot_map is not node.group_of_slot or read.plan is None:
            read.slot_map = node.group_of_slot
            read.plan = read.make_plan()
        plan = read.plan
        read.branches = plan.by_group if plan else {}
        is_plain = plan is not None and plan.proto and plan.names <= SHARED_READS and 0 not in plan.by_group
        is_shared = is_plain and read.sharing is not Sharing.ALONE
        if is_shared and self._joins_round(read):
            self._rounds.add(ways.RoundQueue(False, False), [read], read.clients, read.size)
        elif is_shared and read.conflicts < lookups.LOOKUP_TRIES and (queue := lookups.queue_of(read)):
            self._lookups.add(queue, [read], read.clients, read.size)
        elif isinstance(read, BundleTransaction) and read.count > 1:
            read.fall_apart()
        elif plan is None or any(each.row.has_patterns for each in read.commands):
            # SORT with patterns needs a workspace too, because only named keys can be watched.
            self._start_on_workspace(read)
        elif read.waits_for_locks or any(each.row.all_groups for each in read.commands):
            node.scheduler.spawn(self._try_read, single_reads.read_locked, read)
        else:
            node.scheduler.spawn(self._try_read, single_reads.read, read)

    def _joins_round(self, read: Transaction) -> bool:
        """Return whether a light read should run among the writes that keep its keys locked or changing."""
        if (
            not 0 < read.conflicts < READ_TRIES
            or self.steps.expects_lasting_locks
            or not is_possible(self.node)
        ):
            return False
        has_rounds = self.contended.spans_groups or self.lock_waits.has_other_coordinators
        if not (has_rounds or (read.count > 1 and read.conflicts >= lookups.LOOKUP_TRIES)):
            return False
        queue = ways.queue_of(self.steps, self.contended, read)
        return isinstance(queue, ways.RoundQueue) and not queue.is_awaited

    def _try_read(self, way: Callable[[Steps, Transaction], Outcome], read: Transaction) -> None:
        try:
            outcome = way(self.steps, read)
        except ConflictError as conflict:
            read.retry(conflict)
        except AbortError as failure:
            read.then(outcome_of_error(failure.reply))
        else:
            read.then(outcome)

    def _start_on_workspace(self, transaction: Transaction) -> None:
        if isinstance(transaction, BundleTransaction):  # A workspace can't execute a bundle.
            transaction.fall_apart()
        else:
            self._on_workspace.add([transaction])

    # ---- other nodes' jobs ----

    def on_delegate(self, peer: int, group: int, message: Delegate) -> None:
        """Queue the jobs that a peer has sent under its session with a group, or decline them."""
        sent = Delegation(self.node, peer, group, message)
        payload = sent.payload
        if not self.node.gateways[group].writes.admits_jobs_of(peer):
            sent.decline()
            return
        self.contended.add(payload.contended)
        if payload.contended and payload.spans_groups:
            self.contended.note_spanning()
        if payload.requests:
            self.start(sequencing.SentWrites(self.node, self.start, sent))
        elif payload.jobs[0].caller:
            self.run_scripts(sent)
        else:
            self._on_workspace.receive(sent, partial(self._admit, sent))

    def _admit(self, delegation: Delegation) -> None:
        payload, jobs = delegation.payload, []
        for sent in payload.jobs:
            commands = [ClientCommand(request, proto) for request, proto, _database in sent.commands]
            job = Transaction(
                self.node, self.start, commands, _in_receipt, sent.watched, payload.has_priority
            )
            job.delegation, job.writes = delegation, True
            if sent.is_blocked_try:
                # A try on contended keys stays, because at its origin it would compete with the batches here.
                until_ms = inf if payload.contended else self.node.now_ms() + self.node.latches.patience_ms()
                job.is_wanted = partial(self._wants_try, delegation, job.keys, until_ms)
            jobs.append(job)
        self._on_workspace.add(jobs, 0, delegation.size)

    def _wants_try(self, delegation: Delegation, keys: list[bytes], until_ms: float) -> bool:
        """Return whether to run the try of a peer's blocked client, which may leave if the try waits long."""
        may_take = delegation.payload.has_priority or self.node.reservations.is_released(keys)
        return may_take and self.node.now_ms() <= until_ms and delegation.is_wanted

    # ---- batches ----

    def new_batches(self, execute: Execute[Item], *, only_reads: bool = False) -> Batches[Item]:
        """Create and register a set of batch queues, whose batches `execute` runs in tasks."""
        batches = Batches(self.node, execute, only_reads=only_reads)
        self.batches.append(batches)
        return batches

    def new_job_queues(self, kind: JobKind[JobT]) -> JobQueues[JobT]:
        """Create and register the queues for a kind of jobs."""
        queues = JobQueues(self.jobs, kind)
        self.batches.append(queues.batches)
        return queues

    # ---- the node ----

    def review(self) -> None:
        """Recover abandoned transactions, and recheck whether the groups have different voters."""
        self.recovery.search()
        self.jobs.review()

    @property
    def idle(self) -> bool:
        """Whether the coordinator is neither serving clients nor recovering an abandoned transaction."""
        return self.drained and not self.recovery.active

    @property
    def drained(self) -> bool:
        """Whether no client commands are queued for a batch, and no attempt of this node holds locks."""
        waiting = (
            queue.items or queue.backlog for batches in self.batches for queue in batches.queues.values()
        )
        return not (self.steps.active or self.steps.lined_up or any(waiting))
