"""The entry point for cross-group commands, which chooses a strategy for each attempt and retries.

    reads that the command table can divide by group     `redraft.transactions.reads.single_reads`
    writes that the command table can divide by group    `redraft.transactions.divided.writes`
    anything else, and scripts                           `redraft.transactions.jobs.batch`

docs/internals/transactions.md has a table of all ways, with their reasons.

There is one rule for conflicts.  A request that has lost its optimistic attempts runs as a job at the
sequencer (`redraft.transactions.requests.delegation`).  If it is too large for that, or is declined, it waits
in the groups' lock queues.  A conflict also makes a write's keys *contended*, and new writes on them skip the
optimistic attempts.

A transaction gets exactly one outcome, and an attempt is retried only if it had no effect.  This module knows
nothing of connections or pipelines.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, count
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
from redraft.transactions.batching.quorums import Quorums, SharedCommit, connected, positions_by_value
from redraft.transactions.commit.recovery import Recovery
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided import mixed_writes, ways, writes
from redraft.transactions.divided.ways import Way
from redraft.transactions.jobs.batch import JobContext
from redraft.transactions.jobs.job import JobKind, JobT, TransactionKind
from redraft.transactions.jobs.job_queues import JobQueues
from redraft.transactions.reads import lookups, single_reads
from redraft.transactions.requests.bundles import BundleTransaction
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import (
    TOO_LATE,
    AbortError,
    Executed,
    Failed,
    Outcome,
    Refused,
    Then,
    WatchedKeyChanged,
    lacks_room,
    outcome_of_error,
)
from redraft.transactions.requests.plan import LIGHT_READS, ClientCommand, WatchedKey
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
        self.contended, self.quorums = ContendedKeys(node.scheduler), Quorums(node)
        self.jobs = JobContext(self.steps, self.contended, self.quorums, unwired)
        self.run_scripts: Callable[[Delegation], None] = unwired
        self.batches: list[Batches[Any]] = []
        self._lookups: Batches[Transaction] = self.new_batches(self.lookups.execute, only_reads=True)
        self._writes = self.new_batches(partial(writes.execute, self.steps, self.quorums, self.contended))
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
        """Execute a bundle or pipeline of cross-group commands, which must be all reads or all writes."""
        self.start(BundleTransaction(self.node, self.start, request))

    # ---- attempts ----

    def start(self, transaction: Transaction) -> None:
        """Start a transaction's next attempt, using the current slot map."""
        assert transaction.delegation is None, "only a workspace stores a receipt"
        if transaction.writes and transaction.size > TRANSACTION_BYTES_MAX:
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
        elif write.count == write.clients or self._sort_pipelines(write):
            self._start_divided(write)

    def _sort_pipelines(self, write: Transaction) -> bool:
        """Note whether a write's pipelines need separate outcomes.  Return False if it had to be split."""
        are_unlike = mixed_writes.has_unlike_operations(self.quorums, write)
        write.needs_outcomes = any(are_unlike)
        if write.needs_outcomes and not all(are_unlike):
            for part in chain(*write.split(are_unlike)):
                self.start(part)
            return False
        if write.needs_outcomes and (
            min(write.counts) < self.contended.locking_steps_min(write.divided_keys)
            or self.steps.first_silent(write.branches)
            or any(
                SharedCommit(self.quorums).admit(own) < len(own)
                for own in mixed_writes.operations_by_client(write)
            )
        ):
            assert isinstance(write, BundleTransaction)
            write.fall_apart()
            return False
        return True

    def _start_divided(self, write: Transaction) -> None:
        assert write.slot_map is self.node.group_of_slot
        contended = self.contended.among(write.divided_keys) if self.contended.hashes else []
        if write.conflicts and not write.absent:
            self.contended.add(write.divided_keys)
        elif contended and not (self.contended.is_crowded or write.needs_outcomes):
            free, others = mixed_writes.split_off(write, contended)
            if free:
                for part in (*free, *others):
                    self.start(part)
                return
            write.conflicts = WRITE_TRIES
        queue = ways.queue_of(self.node, self.quorums, self.contended, write)
        if queue.way is Way.SEQUENCED:
            self._sequence(write)
        elif queue.way is Way.ALONE and write.count == 1:
            self.node.scheduler.spawn(
                writes.execute, self.steps, self.quorums, self.contended, [write], may_write=True
            )
        elif queue.way is Way.ALONE or (write.clients > 1 and len(queue.quorums) > 1):
            assert isinstance(write, BundleTransaction)
            write.fall_apart()
        else:
            self._writes.add(queue, [write], write.clients, write.size)

    def _sequence(self, request: Transaction) -> None:
        """Turn a divided request into jobs.

        A job counts as one operation.  If the quorums differ, it may therefore have only one chain.
        """
        if mixed_writes.is_held(self.steps, request):
            return
        if request.count == 1 or not self.quorums.differ:
            self._start_as_job(request)
            return
        pipelines = mixed_writes.operations_by_client(request) if request.count > request.clients else ()
        if any(are_loose := [any(connected(own)) for own in pipelines]):
            linked, loose = request.split(are_loose)
            for part in loose:
                part.sharing = Sharing.AT_ORIGIN
            for part in (*linked, *loose):
                self.start(part)
            return
        clients = mixed_writes.NumberedClients([request], count())
        for numbers in positions_by_value(connected(mixed_writes.keys_by_client(request))):
            for part in clients.take(set(numbers)):
                self._start_as_job(part)

    def _start_as_job(self, request: Transaction) -> None:
        assert not request.absent, "a workspace can't check that condition"
        commands, then = request.as_commands()

        def ended(outcome: Outcome) -> None:
            self.contended.count_sequenced(-len(set(job.keys)))
            has_met_limit = isinstance(outcome, Failed) and (
                lacks_room(outcome.reply) or outcome.reply == TransactionKind.too_large
            )
            is_refused = isinstance(outcome, Refused) and outcome != TOO_LATE
            if has_met_limit or is_refused or not (request.writes or isinstance(outcome, Executed)):
                request.sharing = Sharing.AT_ORIGIN
                self.start(request)
            else:
                then(outcome)

        job = Transaction(self.node, self.start, commands, ended, request.watched, request.has_priority)
        job.author = request.author
        job.has_fallback = job.writes = (
            True  # A read joins the batch of the writes that keep its keys locked.
        )
        self.contended.count_sequenced(len(set(job.keys)))
        self._on_workspace.add([job], request.clients, request.size)

    def _start_read(self, read: Transaction) -> None:
        node = self.node
        read.optimistic_tries = READ_TRIES
        if read.slot_map is not node.group_of_slot or read.plan is None:
            read.slot_map = node.group_of_slot
            read.plan = read.make_plan()
        plan = read.plan
        is_light = plan is not None and plan.proto and plan.names <= LIGHT_READS and 0 not in plan.by_group
        read.branches = plan.by_group if plan else {}
        if is_light and self._is_sequenced(read):
            self._sequence(read)
        elif is_light and (queue := self._lookup_queue_of(read)):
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

    def _is_sequenced(self, read: Transaction) -> bool:
        """Reads are cheap to repeat, so even those of contended keys first try where they are."""
        if (
            read.conflicts < WRITE_TRIES
            or not ways.fits_sequencer(self.node, read)
            or any(mixed_writes.has_unlike_operations(self.quorums, read))
        ):
            return False
        if read.waits_for_locks:
            self.contended.add(read.divided_keys)
        return bool(self.contended.among(read.divided_keys))

    def _lookup_queue_of(self, read: Transaction) -> tuple[int, frozenset[int]] | None:
        """Return the RESP version and any quorums of a light read's batch, or None if it runs alone."""
        assert read.plan is not None
        if read.conflicts >= lookups.LOOKUP_TRIES:
            return None
        needed = self.quorums.of_groups(read.branches)
        if read.sharing < Sharing.SAME_QUORUMS:
            return read.plan.proto, frozenset() if len(needed) > 1 else needed
        if read.sharing is Sharing.ALONE or read.clients > 1:
            return None
        return read.plan.proto, needed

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
        delegation = Delegation(self.node, peer, group, message)
        payload = delegation.payload
        if not self.node.gateways[group].writes.admits_jobs_of(peer):
            delegation.decline()
            return
        self.contended.add(payload.contended)
        if payload.jobs[0].caller:
            self.run_scripts(delegation)
        else:
            self._on_workspace.receive(delegation, partial(self._admit, delegation))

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
        """Recover abandoned transactions, and recheck which operations may share an outcome."""
        self.recovery.search()
        self.quorums.review()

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
