"""The one way to execute commands over several groups.  It chooses the way of each try, and retries.

    the command table can divide them, and they only read    `redraft.transactions.reads`
    it can divide them, and they write                       `redraft.transactions.writes`
    anything else, and scripts                               `redraft.transactions.optimistic`

Always true: a transaction gets exactly one outcome, and a try that is repeated has had no effect.
Must not know: connections, pipelines, the front end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from redraft.accel.words import slots_of_keys
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import CROSSSLOT, NOT_EXECUTED, TRANSACTION_TOO_LARGE
from redraft.commands.semantics import RELEASE_0_2
from redraft.node.runtime.scheduler import Event
from redraft.replica.state.stored_reads import ConflictError
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from redraft.transactions import optimistic, reads, writes
from redraft.transactions.batches import Batches, Execute
from redraft.transactions.commit import Steps
from redraft.transactions.outcomes import (
    Executed,
    Failed,
    Outcome,
    Then,
    WatchedKeyChanged,
    outcome_of_error,
)
from redraft.transactions.plan import ClientCommand, make_plan
from redraft.transactions.recovery import Recovery
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import READ_TRIES, WRITE_TRIES, Transaction, WatchedKey

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi

SHARED_QUEUE_GROUPS_MAX: Final = 8
"""A batch has a branch for each client in each of its groups, if only an empty one."""


class Coordinator:
    """Executes the transactions of a node's clients.  Implements `node.runtime.context.Transactions`."""

    def __init__(self, node: NodeApi) -> None:
        self.node = node
        self.steps = Steps(node)
        self.lock_waits = self.steps.lock_waits
        self.applied = self.lock_waits.applied
        self.recovery = Recovery(self.steps)
        self.count_lookups: reads.CountLookups = lambda _hits, _missed: None
        self.count_workspace: optimistic.CountWorkspace = lambda _workspace: None
        self.batches: list[Batches[Any]] = []
        self._lookups = self.new_batches(
            lambda batch, done: reads.look_up(node, self.count_lookups, batch, done)
        )
        self._writes = self.new_batches(partial(writes.execute, self.steps))
        self._on_workspace = self.new_batches(
            lambda jobs, running: optimistic.Batch(self.steps, self.count_workspace, jobs, running).run()
        )
        self._has_one_quorum = False
        node.transactions = self

    # ---- what clients ask for ----

    def execute(
        self,
        commands: Sequence[ClientCommand],
        then: Then,
        watched: Sequence[WatchedKey] = (),
        *,
        has_priority: bool = False,
        is_wanted: Callable[[], bool] | None = None,
    ) -> None:
        """Execute commands as one transaction, if no watched key has changed; `then` may be called at once.

        A blocking command does not block.  With `has_priority` it may take an element that is reserved for
        a blocked client.  It is refused if `is_wanted` returns False just before it would be executed.
        """
        transaction = Transaction(self.node, self.start, commands, then, watched, has_priority, is_wanted)
        if transaction.writes and sum([len(each.request) for each in commands]) > TRANSACTION_BYTES_MAX:
            then(Failed(error(TRANSACTION_TOO_LARGE)))
        else:
            self.start(transaction)

    def execute_if_absent(
        self,
        command: ClientCommand,
        absent: Sequence[bytes],
        then: Then,
        *,
        has_priority: bool,
        is_wanted: Callable[[], bool],
    ) -> None:
        """Try a write of one group once, on the condition that other keys don't exist; it waits for no lock.

        It reads nothing before, so the workers of a queue don't conflict with its producers.  The outcome is
        `Refused` if a key is reserved, and `WatchedKeyChanged` if it exists, is locked or has no leader.
        """
        write = Transaction(self.node, self.start, [command], then, (), has_priority, is_wanted)
        write.absent = tuple(absent)
        self.start(write)

    def read_keyspace(self, command: ClientCommand, then: Then) -> None:
        """Execute DBSIZE or KEYS outside MULTI, which need not be of one instant."""
        transaction = Transaction(self.node, self.start, [command], then)
        transaction.is_loose = True
        self.start(transaction)

    def execute_pipeline(
        self,
        commands: Sequence[ClientCommand],
        then: Callable[[list[bytes]], None],
        is_wanted: Callable[[], bool],
    ) -> None:
        """Execute commands in order, as one transaction if that is possible; `then` gets the replies.

        Otherwise they are executed one by one, as perhaps only one needs the memory or the group that is
        lacking.  That takes `leader_wait_ms` at most; then the others get the same error.
        """

        def ended(outcome: Outcome) -> None:
            if isinstance(outcome, Executed):
                then(outcome.replies)
            elif len(commands) > 1 and outcome.reply.startswith(
                (*NOT_EXECUTED, error(TRANSACTION_TOO_LARGE), error(TOO_MUCH_WORK))
            ):
                self.node.scheduler.spawn(one_by_one, outcome.reply)
            else:
                then([outcome.reply] * len(commands))

        def one_by_one(failure: bytes) -> None:
            now_ms, replies = self.node.request_clock_ms, list[bytes]()
            until_ms = now_ms() + self.node.config.leader_wait_ms
            for command in commands:
                if now_ms() >= until_ms or not is_wanted():
                    break
                executed: Event[Outcome] = Event()
                self.execute([command], executed.set)
                replies.append(executed.result().reply)
            then(replies + [failure] * (len(commands) - len(replies)))

        self.execute(commands, ended)

    # ---- tries ----

    def start(self, transaction: Transaction) -> None:
        """Begin the next try, by the current map of slots."""
        if transaction.writes:
            self._start_write(transaction)
        elif transaction.watched:
            self._start_on_workspace(transaction)
        else:
            self._start_read(transaction)

    def _start_write(self, write: Transaction) -> None:
        write.optimistic_tries = WRITE_TRIES
        if (write.is_wanted is not None and not write.absent) or (
            write.slot_map is not self.node.group_of_slot and not writes.divide_write(self.node, write)
        ):
            if write.absent:  # its keys have migrated apart, and a workspace knows no condition
                write.then(WatchedKeyChanged())
            else:
                self._start_on_workspace(write)
        elif (outcome := writes.objection(write)) is not None:
            write.then(outcome)
        elif (
            queue := writes.queue_of(self.steps, write, self._quorums_of(write.branches))
        ) is not None and write.is_batched:
            self._writes.add(queue, [write], 1, sum([len(each.request) for each in write.commands]))
        else:
            self.node.scheduler.spawn(writes.execute, self.steps, [write])

    def _start_read(self, read: Transaction) -> None:
        node, command = self.node, read.commands[0]
        slot_map, can_lock = node.group_of_slot, node.semantics >= RELEASE_0_2
        read.optimistic_tries = WRITE_TRIES if read.is_loose else READ_TRIES
        is_lookup = command.row.per_key and len(read.commands) == 1 and read.conflicts < reads.LOOKUP_TRIES
        if is_lookup and read.is_batched and can_lock:
            read.groups = list(map(slot_map.__getitem__, slots_of_keys(command.keys)))
            if 0 not in read.groups:
                queue = command.row.name, command.proto, self._quorums_of(read.groups)
                self._lookups.add(queue, [read], 1, len(command.request))
                return
        if read.is_loose and not read.waits_for_locks:
            self.node.scheduler.spawn(self._try_read, reads.read_keyspace, read)
            return
        read.slot_map, read.plan = slot_map, make_plan(read.commands, slot_map)
        if read.plan is None or any(each.row.has_patterns for each in read.commands):
            self._start_on_workspace(read)  # also for SORT, as only keys with a name can be watched
        elif can_lock and (read.waits_for_locks or any(each.row.all_groups for each in read.commands)):
            self.node.scheduler.spawn(self._try_read, reads.read_locked, read)
        else:
            self.node.scheduler.spawn(self._try_read, reads.read, read)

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
        if self.node.semantics < RELEASE_0_2:
            transaction.then(Failed(error(CROSSSLOT)))
            return
        quorums = self._quorums_of(map(self.node.group_of_slot.__getitem__, slots_of_keys(transaction.keys)))
        self._on_workspace.add((quorums, transaction.writes, transaction.has_priority), [transaction])

    # ---- batches ----

    def new_batches(self, execute: Execute[Any]) -> Batches[Any]:
        """Return the queues for a kind of batch, each of which is executed in a task."""
        self.batches.append(Batches(self.node, execute))
        return self.batches[-1]

    def _quorums_of(self, groups: Iterable[int]) -> frozenset[int] | None:
        """Return what commands have in common that may share a batch with one that needs these groups.

        A batch waits for all its groups, and groups with the same voters lose their quorums together.
        """
        return None if self._has_one_quorum else frozenset(groups)

    # ---- the node ----

    def review(self) -> None:
        """Finish abandoned transactions, and see whether all groups may share their batches."""
        self.recovery.search()
        groups = self.node.groups
        self._has_one_quorum = (
            len(groups) <= SHARED_QUEUE_GROUPS_MAX and len({frozenset(group.voters) for group in groups}) == 1
        )

    @property
    def idle(self) -> bool:
        """Whether no client's commands wait here, and none has locks."""
        waiting = (queue.items for batches in self.batches for queue in batches.queues.values())
        return not (self.steps.active or self.recovery.active or any(waiting))
