"""Faults that are timed to hit each step of a cross-group transaction.

A transaction reaches a new step when its coordinator is about to send the first messages, or when a group's
leader records a new vote.  The coordinator or a leader may then crash, leadership may be transferred, groups
may be split or merged, memory may run out, or messages may be delayed.  Steps are thus lost, arrive late, or
reach only some groups.  `counts` records the faults by kind.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from redraft.accel.words import split_request
from redraft.commands.reply import REFUSED
from redraft.replica.proposals import TIMEOUT
from redraft.replica.request import Request
from redraft.simulation.faults.administration import Administration
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.storage.keyspace.group_votes import Phase, TransactionId

CRASH_EFFECTS_MAX = 10
"""The most side effects (file operations, messages and replies) before a scheduled crash happens."""
HELD_MS = (50, 300, 900, 1800)
"""The possible delays of a transaction's messages.  The longer delays let recovery end it first."""

SPLITS_PROBABILITY = 0.4
"""The probability that groups are split and merged in a run."""
FAULT_PROBABILITIES = (0.002, 0.01, 0.03, 0.1)
"""The probabilities of a fault per transaction step, of which each run draws one.

Faults stall the clients, so runs with few faults complete many more transactions.
"""
OUT_OF_MEMORY_PROBABILITY = 0.15
"""The probability that memory fills up after a vote, in runs whose clients all tolerate -OOM."""
LATE_MS = (400, 700, 1000)
"""The possible delays of one PREPARE or LOCK, or its reply.  Recovery usually ends the transaction first."""
LATE_PROBABILITIES = (0.0, 0.05, 0.15)
OFTEN_LATE = 0.4


class _Intercepted(Request):
    """A copy of a transaction step's request whose replies are diverted to a callback."""

    __slots__ = ("_then",)
    reroutes = False

    def __init__(self, step: Request, then: Callable[[list[bytes]], None]) -> None:
        super().__init__(step.group, step.data, step.count, step.proto, step.write)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        self._then(replies)


class TransactionFaults:
    def __init__(
        self, context: FaultContext, administration: Administration, rng: random.Random, *, fills_memory: bool
    ) -> None:
        self.counts = Counter[str]()
        self._context = context
        self._administration = administration
        self._rng = rng
        self._probability = rng.choice(FAULT_PROBABILITIES)
        self._late_probability = rng.choice(LATE_PROBABILITIES)
        self._seen: set[tuple[int, TransactionId, Phase]] = set()
        self._kinds: list[Callable[[int, int], None]] = [
            self._hold_back_requests,
            self._hold_back_requests,
            self._hold_back_replies,
            self._crash_node,
            self._crash_leader,
            self._transfer_leader,
        ]
        if rng.random() < SPLITS_PROBABILITY:
            self._kinds += [self._split_or_merge] * 2
        self._fills_memory = fills_memory

    def focus_on_late_steps(self) -> None:
        """Delay many steps, so that leaders often recover transactions, sometimes with a stale topology."""
        self._late_probability, self._probability = OFTEN_LATE, min(FAULT_PROBABILITIES)

    def begins(self, process: Process, groups: Sequence[int]) -> None:
        """Intercept the steps of a coordinator that is starting a transaction, and maybe inject a fault."""
        process.server.front.coordinator.steps._submit = partial(self._submit, process)
        self._inject(process.number, groups)

    def _submit(self, process: Process, step: Request) -> None:
        """Submit a transaction step, at times delaying it or its reply, or losing the reply.

        Other traffic is unaffected.
        """
        submit, rng = process.node.requests.submit, self._rng
        is_late = self._context.active and rng.random() < self._late_probability
        words = split_request(step.data)
        is_recovery = words[2] == b"ASK" and TransactionId.decode(words[3]).origin != process.number
        if is_late and is_recovery and self._late_probability == OFTEN_LATE:
            self._count("unknown_group")  # Pretend that this node hasn't heard of a new group yet.
            process.run_in_turn(partial(step.fail, REFUSED))
            return
        if not is_late or words[2] not in {b"PREPARE", b"LOCK"}:
            submit(step)
            return

        def later(action: Callable[[], None]) -> None:
            self._context.cluster.events.after(rng.choice(LATE_MS) * MS, partial(_run_in, process, action))

        kind = rng.choice(("late_step", "late_step", "late_reply", "lost_reply"))
        self._count(kind)
        if kind == "late_step":
            later(partial(submit, step))
        elif kind == "late_reply":
            submit(_Intercepted(step, lambda replies: later(partial(step.complete, replies))))
        else:
            submit(_Intercepted(step, lambda _replies: later(partial(step.fail, TIMEOUT))))

    def turned(self, process: Process) -> None:
        """Inject faults into transactions for which a group led by this process has a new vote."""
        if not self._context.active:
            return
        for group, replica in process.node.replicas.items():
            votes = replica.applier.keyspace.transactions.votes
            if not votes or not replica.leads:
                continue
            for transaction_id, vote in votes.items():
                step = (group, transaction_id, vote.phase)
                if step not in self._seen:
                    self._seen.add(step)
                    self._inject(transaction_id.origin, vote.groups or [group])
                    may_fill = self._fills_memory and vote.phase is Phase.PREPARED
                    if may_fill and self._rng.random() < OUT_OF_MEMORY_PROBABILITY:
                        self._fill_memory()

    def _inject(self, node: int, groups: Sequence[int]) -> None:
        if self._context.active and self._rng.random() < self._probability:
            kind = self._rng.choice(self._kinds)
            self._count(kind.__name__.strip("_"))
            kind(node, self._rng.choice(groups))

    def _count(self, kind: str) -> None:
        self.counts[f"{kind}_of_transaction"] += 1

    def _hold_back_requests(self, node: int, group: int) -> None:
        """Delay the coordinator's messages to one group's leader."""
        self._hold_back(node, self._context.cluster.leader(group))

    def _hold_back_replies(self, node: int, group: int) -> None:
        """Delay the messages from one group's leader to the coordinator."""
        self._hold_back(self._context.cluster.leader(group), node)

    def _hold_back(self, sender: int, receiver: int) -> None:
        if sender and receiver and sender != receiver and not self._context.cluster.network.blocked:
            self._context.block_for([(sender, receiver)], HELD_MS)

    def _crash_node(self, node: int, _group: int) -> None:
        """Crash a node before one of its next I/O operations."""
        process = self._context.cluster.machines[node].process
        if process is not None and not process.effects_until_crash:
            self._context.cluster.fault_site = node
            process.loses_power = self._rng.random() < 0.5
            process.effects_until_crash = self._rng.randint(1, CRASH_EFFECTS_MAX)

    def _crash_leader(self, _node: int, group: int) -> None:
        leader = self._context.cluster.leader(group)
        if leader:
            self._crash_node(leader, group)

    def _split_or_merge(self, _node: int, _group: int) -> None:
        self._administration.split_or_merge()

    def _fill_memory(self) -> None:
        """Make all nodes believe that they exceed `maxmemory` until their next measurement."""
        self._count("fill_memory")
        for process in self._context.cluster.processes:
            process.node.health.over_memory = True

    def _transfer_leader(self, _node: int, group: int) -> None:
        cluster = self._context.cluster
        leader = cluster.machines[cluster.leader(group)].process if cluster.leader(group) else None
        if leader is None:
            return

        def transfer() -> None:
            replica = leader.node.replicas.get(group)
            if replica is not None and replica.leads and replica.can_propose:
                others = [each for each in replica.raft.configuration.voters if each != leader.number]
                if others:
                    leader.node.leader_balance.transfer(replica.group, self._rng.choice(others))

        cluster.events.after(self._rng.choice((0, 1, 5)) * MS, lambda: _run_in(leader, transfer))


def _run_in(process: Process, action: Callable[[], None]) -> None:
    if process.alive:
        process.run_in_turn(action)
