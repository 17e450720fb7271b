"""Faults that are injected at the steps of transactions over several groups.

A transaction has reached a new step when its node is about to send the first messages, or when the leader of
a group has a new vote.  Then a fault may hit the node, the leader of one of the groups, or what they send to
each other.  So steps get lost, come late, or only to some groups.  `counts` has the number of faults.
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
"""A process crashes before one of this many next effects."""
HELD_MS = (50, 300, 900, 1800)
"""How long messages are held back: the longer ones until others have ended the transaction."""

SPLITS_PROBABILITY = 0.4
"""The probability that groups are split and merged in a run."""
FAULT_PROBABILITIES = (0.002, 0.01, 0.03, 0.1)
"""Of a fault at a step, by run.  Faults stall the clients, so runs with few have many more transactions."""
OUT_OF_MEMORY_PROBABILITY = 0.15
"""After a vote, in runs whose clients all expect -OOM."""
LATE_MS = (400, 700, 1000)
"""How late a single PREPARE or LOCK or its reply may be: mostly others have ended the transaction by then."""
LATE_PROBABILITIES = (0.0, 0.05, 0.15)
OFTEN_LATE = 0.4


class _Intercepted(Request):
    """A step whose reply goes to `then`."""

    __slots__ = ("_then",)
    reroutes = False

    def __init__(self, step: Request, then: Callable[[list[bytes]], None]) -> None:
        super().__init__(step.group, step.data, step.count, step.proto, step.write)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        """See `Request.complete`."""
        self._then(replies)


class TransactionFaults:
    """The faults of one run."""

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
        """Let leaders end many transactions, also leaders that do not know all groups."""
        self._late_probability, self._probability = OFTEN_LATE, min(FAULT_PROBABILITIES)

    def begins(self, process: Process, groups: Sequence[int]) -> None:
        """A node is about to begin a transaction."""
        process.server.front.coordinator.steps._submit = partial(self._submit, process)
        self._inject(process.number, groups)

    def _submit(self, process: Process, step: Request) -> None:
        """Submit a step, perhaps late, or with a reply that is late or lost; all else goes on meanwhile."""
        submit, rng = process.node.requests.submit, self._rng
        is_late = self._context.active and rng.random() < self._late_probability
        words = split_request(step.data)
        is_recovery = words[2] == b"ASK" and TransactionId.decode(words[3]).origin != process.number
        if is_late and is_recovery and self._late_probability == OFTEN_LATE:
            self._count("unknown_group")  # as if it was just split off, and this node's topology is behind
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
        """Let the next steps come late to one of the groups."""
        self._hold_back(node, self._context.cluster.leader(group))

    def _hold_back_replies(self, node: int, group: int) -> None:
        """Let a group's replies come late."""
        self._hold_back(self._context.cluster.leader(group), node)

    def _hold_back(self, sender: int, receiver: int) -> None:
        if sender and receiver and sender != receiver and not self._context.cluster.network.blocked:
            self._context.block_for([(sender, receiver)], HELD_MS)

    def _crash_node(self, node: int, _group: int) -> None:
        """Crash the transaction's node before one of its next effects."""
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
        """Let all nodes be over `maxmemory` until they measure again."""
        self._count("fill_memory")
        for process in self._context.cluster.processes:
            process.node.health.over_memory = True

    def _transfer_leader(self, _node: int, group: int) -> None:
        """Transfer the leadership of one of the groups."""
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
