"""A simulation of one group from a seed: nodes with cores, liveness and disks; links, clocks and crashes.

There may be more nodes than members: the others have uninitialized replicas until they are added.  The
faults:
- Links are fast or slow, stall in one direction, and lose messages in flight when they break.
- Messages of Raft, but not of liveness, may also be lost, duplicated and reordered.
- Disks are slow.  A crash keeps any prefix of the unsynced records.
- Nodes pause and resume.  Their clocks run at slightly different speeds.

The driver is the smallest one that does what `redraft.raft.core` requires.  `simulated_snapshots` adds
snapshots, and `invariants` checks every run.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush

from redraft.raft.configuration import Configuration
from redraft.raft.core import Output, Raft, RaftOptions, Role
from redraft.raft.liveness import Liveness
from redraft.raft.messages import (
    InstallSnapshot,
    InstallSnapshotReply,
    LivenessMessage,
    RaftMessage,
    SnapshotMessage,
)
from tests.raft.disk import Disk, Snapshot, applied
from tests.raft.invariants import Invariants
from tests.support.raft.memory_log import MemoryLog

GROUP = 1
TICK_MS = 20.0
HEARTBEAT_MS = 100.0
TIMEOUT_MS = 600.0
DRIFT = 0.05


@dataclass(frozen=True)
class FaultRates:
    """Probabilities of faults, per message or per 20 ms."""

    lose: float = 0.01
    duplicate: float = 0.01
    reorder: float = 0.03
    crash: float = 0.004
    cut: float = 0.006
    pause: float = 0.003
    slow_sync: float = 0.01
    transfer: float = 0.01
    slow_link: float = 0.2
    isolate: float = 0.003
    stall: float = 0.01
    snapshot: float = 0.01
    fail_snapshot: float = 0.02
    change: float = 0.0
    retire: float = 0.02


NO_FAULTS = FaultRates(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, fail_snapshot=0, retire=0.2)


@dataclass
class Read:
    """A read that waits for a liveness round.  `floor` is the commit_index when it started."""

    round: int
    term: int
    index: int
    floor: int


@dataclass
class Sending:
    """A snapshot that is being sent to a follower."""

    snapshot: Snapshot
    offset: int
    asked_ms: float


@dataclass
class Node:
    """One process, from its start to its crash."""

    number: int
    raft: Raft
    disk: Disk
    liveness: Liveness
    applied_index: int
    state: int
    followed: tuple[int, int] = (0, 0)
    gated: deque[tuple[int, Output]] = field(default_factory=deque)
    syncs_until: float = 0.0
    paused_until: float = 0.0
    heartbeat_ms: float = 0.0
    reads: list[Read] = field(default_factory=list)
    lives: int = 0
    """How often the replica was retired since the start."""
    sending: dict[int, Sending] = field(default_factory=dict)
    receiving: tuple[Snapshot, int, int] | None = None
    """(snapshot, sender, received chunks)."""

    @property
    def log(self) -> MemoryLog:
        return self.disk.log


class SimulatedGroup:
    """Time, network, disks and running nodes."""

    def __init__(
        self,
        seed: int,
        *,
        size: int = 3,
        spare: int = 0,
        lease: bool = False,
        rates: FaultRates | None = None,
    ) -> None:
        """Start `size` initial members and `spare` other nodes."""
        self.rng = random.Random(seed)
        self.now = 0.0
        self.lease = lease
        self.rates = rates or FaultRates()
        self.options = RaftOptions(
            election_timeout_ms=TIMEOUT_MS,
            inflight_appends_max=4,
            append_bytes_max=64,
            inflight_bytes_max=256,
            lease=lease,
        )
        self.numbers = range(1, size + spare + 1)
        founding = Configuration(tuple(self.numbers[:size]))
        self.invariants = Invariants(founding)
        self.speed = {number: 1 + self.rng.uniform(-DRIFT, DRIFT) / 3 for number in self.numbers}
        self.disks = {
            number: Disk(
                MemoryLog(observer=self.invariants.appended), founding if number <= size else Configuration()
            )
            for number in self.numbers
        }
        self.lives = dict.fromkeys(self.numbers, 0)
        self.nodes: dict[int, Node] = {}
        self.links: dict[frozenset[int], int] = {}  # pair -> session, while up
        self.sessions = 0
        self.latency_ms: dict[tuple[int, int], float] = {}  # by direction
        self.arrivals: dict[tuple[int, int], float] = {}
        self.events: list[tuple[float, int, int, Callable[[], None]]] = []
        self.order = 0
        self.proposed = 0
        self.reads_done = 0
        for number in self.numbers:
            self.start(number)
            self.at(self.rng.uniform(0, TICK_MS), 0, partial(self.tick, number))

    # ---- time ----

    def at(self, delay: float, number: int, action: Callable[[], None]) -> None:
        """Schedule an event.  If the node is paused then, the event happens when it resumes."""
        self.order += 1
        heappush(self.events, (self.now + delay, self.order, number, action))

    def run(self, ms: float) -> None:
        end = self.now + ms
        while self.events and self.events[0][0] <= end:
            when, order, number, action = heappop(self.events)
            self.now = when
            node = self.nodes.get(number)
            if node is not None and node.paused_until > when:
                heappush(self.events, (node.paused_until, order, number, action))
                continue
            action()
        self.now = end

    def clock(self, number: int) -> float:
        return 1000.0 + self.now * self.speed[number]

    # ---- nodes ----

    def start(self, number: int) -> None:
        self.lives[number] += 1
        first = self.lives[number] == 1
        disk = self.disks[number]
        snapshot = disk.recover()

        def supports(peer: int, _group: int, term: int) -> bool:
            return node.raft.term == term and node.raft.leader_id == peer

        liveness = Liveness(number, supports, incarnation=self.lives[number])
        raft = Raft(
            node_id=number,
            configuration=snapshot.configuration,
            applied_index=snapshot.index,
            log=disk.log,
            options=self.options,
            random=lambda: self.rng.random() ** 3,  # mostly short timeouts, close to the end of a lease
            now_ms=self.clock(number),
            may_vote_from_ms=0.0 if first else self.clock(number) + TIMEOUT_MS,
            leader_contact_ms=lambda leader, term: liveness.leader_contact_ms(leader, GROUP, term),
        )
        node = self.nodes[number] = Node(number, raft, disk, liveness, snapshot.index, snapshot.state)
        for other in self.nodes:
            if other != number:
                delay = self.rng.choice([self.rng.uniform(1, 30), self.rng.uniform(1, 30), 1000.0])
                self.at(delay, 0, partial(self.connect, number, other))

    def crash(self, number: int) -> None:
        node = self.nodes.pop(number)
        node.disk.log = node.log.crash(self.rng.randint(0, node.log.unsynced))
        for other in self.numbers:
            self.disconnect(number, other)
        self.at(self.rng.choice([5.0, 200.0, 2000.0]), 0, lambda: self.start(number))

    def tick(self, number: int) -> None:
        node = self.nodes.get(number)
        self.at(TICK_MS, number, partial(self.tick, number))
        if node is None:
            return
        now = self.clock(number)
        if node.raft.next_deadline_ms() <= now:
            node.raft.tick(now)
        if now - node.heartbeat_ms >= HEARTBEAT_MS:
            node.heartbeat_ms = now
            node.liveness.open_round(now, now, 0)
            node.raft.quorum_contact(node.liveness.quorum_contact_ms(GROUP, node.raft.configuration), now)
        self.process_output(node)
        self.handle_snapshots(node)
        self.inject_faults(node)

    def inject_faults(self, node: Node) -> None:
        """Inject faults into a node, every 20 ms.  Nothing in this class."""

    def handle_snapshots(self, node: Node) -> None:
        """Handle snapshots of a node, every 20 ms.  Nothing in this class."""

    def on_link_change(self, node: Node, peer: int) -> None:
        """The link to a peer broke or is new."""

    # ---- the driver ----

    def process_output(self, node: Node) -> None:
        """Do the driver's work after a call: first liveness, then messages, then the disk."""
        raft, liveness = node.raft, node.liveness
        if node.followed != (raft.leader_id, raft.term):
            node.followed = (raft.leader_id, raft.term)
            if raft.role is Role.LEADER:
                self.invariants.elected(node.number, raft)
                liveness.lead(GROUP, raft.term)
            else:
                liveness.stop_leading(GROUP)
            liveness.update_support(GROUP)
        for peer, message in liveness.take_messages():
            self.post(node.number, peer, partial(self.on_liveness, node.number, message))
        while (output := raft.take_output()) is not None:
            for peer, raft_message in output.messages:
                self.invariants.sent(node.number, peer, raft_message, node.log)
                self.post_raft(node.number, peer, raft_message)
            for peer in output.needs_snapshot:
                node.sending.pop(peer, None)
            if output.wrote or output.messages_after_sync:
                self.sync(node, output)
        self.invariants.committed((node.number, self.lives[node.number]), raft, self.disks)
        if not raft.is_uninitialized and raft.commit_index > node.applied_index:
            for entry in raft.log.slice(node.applied_index + 1, raft.commit_index + 1, 1 << 30):
                node.state = applied(node.state, entry)
            node.applied_index = raft.commit_index
            assert node.state == self.invariants.states[node.applied_index], "a state of its own"

    def sync(self, node: Node, output: Output) -> None:
        """Start to sync the log.  Syncs end in order."""
        lsn = node.log.flush()
        node.gated.append((lsn, output))
        slow = self.rng.random() < self.rates.slow_sync
        until = self.now + (self.rng.uniform(100, 1000) if slow else self.rng.uniform(0.2, 3))
        node.syncs_until = max(node.syncs_until, until)
        self.at(node.syncs_until - self.now, node.number, lambda: self.synced(node, lsn))

    def synced(self, node: Node, lsn: int) -> None:
        if self.nodes.get(node.number) is not node:
            return
        node.log.sync(lsn)
        node.disk.forget_retired()
        while node.gated and node.gated[0][0] <= lsn:
            output = node.gated.popleft()[1]
            if output.wrote:
                node.raft.durable(*output.stable)
            for peer, message in output.messages_after_sync:
                self.invariants.sent(node.number, peer, message, node.log)
                self.post_raft(node.number, peer, message)
        self.process_output(node)

    # ---- network ----

    def connect(self, a: int, b: int) -> None:
        pair = frozenset((a, b))
        if a in self.nodes and b in self.nodes and pair not in self.links:
            self.sessions += 1
            self.links[pair] = session = self.sessions
            slow = self.rng.random() < self.rates.slow_link
            self.latency_ms[a, b] = self.latency_ms[b, a] = 100.0 if slow else 1.0
            for number, other in ((a, b), (b, a)):
                self.at(0.0, number, partial(self.on_link, number, other, session))

    def on_link(self, number: int, other: int, session: int) -> None:
        node = self.nodes.get(number)
        if node is not None and self.links.get(frozenset((number, other))) == session:
            node.liveness.link_up(other, self.clock(number))
            self.on_link_change(node, other)
            node.raft.peer_reset(other)
            self.process_output(node)

    def disconnect(self, a: int, b: int) -> None:
        if self.links.pop(frozenset((a, b)), 0):
            for number, other in ((a, b), (b, a)):
                delay = self.rng.choice([0.0, 0.0, 20.0, 2000.0])  # each side notices it at a different time
                self.at(delay, number, partial(self.on_link_lost, number, other))

    def on_link_lost(self, number: int, other: int) -> None:
        node = self.nodes.get(number)
        if node is None or frozenset((number, other)) in self.links:
            return  # there is a new link already
        node.liveness.link_down(other, self.clock(number))
        self.on_link_change(node, other)
        node.raft.peer_lost(other)
        if node.raft.leader_id == other:
            node.raft.leader_lost(self.clock(number))
        self.process_output(node)

    def post(self, sender: int, to: int, deliver: Callable[[Node], None], *, in_order: bool = True) -> None:
        session = self.links.get(frozenset((sender, to)))
        if session is None:
            return
        delay = (
            self.rng.expovariate(1 / self.latency_ms[sender, to]) if in_order else self.rng.uniform(0, 400)
        )
        when = self.now + delay
        if in_order:
            self.arrivals[sender, to] = when = max(when, self.arrivals.get((sender, to), 0.0))

        def arrive() -> None:
            node = self.nodes.get(to)
            if node is not None and self.links.get(frozenset((sender, to))) == session:
                deliver(node)

        self.at(when - self.now, to, arrive)

    def post_raft(self, sender: int, to: int, message: RaftMessage | SnapshotMessage) -> None:
        rng, rates = self.rng, self.rates
        if rng.random() < rates.lose:
            return
        for _ in range(2 if rng.random() < rates.duplicate else 1):
            in_order = rng.random() >= rates.reorder
            self.post(sender, to, lambda node: self.on_raft(node, sender, message), in_order=in_order)

    def on_raft(self, node: Node, sender: int, message: RaftMessage | SnapshotMessage) -> None:
        if isinstance(message, InstallSnapshot | InstallSnapshotReply):
            self.on_snapshot(node, sender, message)
        else:
            node.raft.step(sender, message, self.clock(node.number))
        if self.nodes.get(node.number) is node:
            self.process_output(node)

    def on_snapshot(self, node: Node, sender: int, message: SnapshotMessage) -> None:
        """Handle a message about snapshots.  There are none in this class."""

    def on_liveness(self, sender: int, message: LivenessMessage, node: Node) -> None:
        now = self.clock(node.number)
        node.liveness.step(sender, message, now, now, 0)
        self.confirm_reads(node)
        self.process_output(node)

    def confirm_reads(self, node: Node) -> None:
        """A liveness round may be confirmed.  There are no reads in this class."""

    def leaders(self) -> list[Node]:
        """The running nodes that consider themselves leader."""
        return [
            node
            for node in self.nodes.values()
            if node.raft.role is Role.LEADER and node.paused_until <= self.now
        ]

    # ---- what may go wrong ----

    def others(self, number: int) -> list[int]:
        return [other for other in self.numbers if other != number]

    def cut(self, a: int, b: int, ms: float) -> None:
        self.disconnect(a, b)
        self.at(ms, 0, lambda: self.connect(a, b))

    def stall(self, sender: int, to: int, ms: float) -> None:
        """Delay messages for a while, then deliver them at once, as after a TCP retransmission."""
        self.arrivals[sender, to] = max(self.now + ms, self.arrivals.get((sender, to), 0.0))
