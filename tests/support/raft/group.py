"""A few connected cores.  Messages stay in a queue until the test delivers them.

Disks are synced as soon as a node's output is taken, unless the test makes them slow; time is what the
test says.  Nothing here is random but for the cores' time-outs, and these are fixed by `draw`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from redraft.raft.configuration import Configuration
from redraft.raft.core import Output, Raft, RaftOptions, Role
from redraft.raft.entry import HardState
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply, RaftMessage, SnapshotMessage
from redraft.raft.progress import ProgressState
from redraft.simulation.core.memory_log import MemoryLog
from tests.support.raft.figures import entries_of

TIMEOUT_MS = 600.0
Envelope = tuple[int, int, RaftMessage | SnapshotMessage]


def raft_of(
    *terms: int,
    node_id: int = 1,
    voters: int = 3,
    term: int | None = None,
    voted_for: int = 0,
    draw: float = 0.5,
    options: RaftOptions | None = None,
    applied_index: int = 0,
    may_vote_from_ms: float = 0.0,
    leader_contact_ms: Callable[[int, int], float] | None = None,
) -> Raft:
    """A follower at time 0 with log entries of these terms.  Without voters it is uninitialized."""
    hard_state = HardState(term if term is not None else (terms[-1] if terms else 0), voted_for)
    return Raft(
        node_id=node_id,
        configuration=Configuration(tuple(range(1, voters + 1))),
        log=MemoryLog(entries_of(*terms), hard_state),
        options=options or RaftOptions(election_timeout_ms=TIMEOUT_MS),
        random=lambda: draw,
        now_ms=0.0,
        applied_index=applied_index,
        may_vote_from_ms=may_vote_from_ms,
        leader_contact_ms=leader_contact_ms,
    )


def sent(raft: Raft) -> list[tuple[int, RaftMessage]]:
    """Return what a core sends if its disk syncs at once."""
    messages: list[tuple[int, RaftMessage]] = []
    while (output := raft.take_output()) is not None:
        if output.wrote:
            raft.durable(*output.stable)
        messages += output.messages + output.messages_after_sync
    return messages


def discarded(*terms: int, compacted: int, node_id: int = 1) -> Raft:
    """An uninitialized replica that still has the log after `compacted`."""
    raft = raft_of(*terms, node_id=node_id, voters=0, applied_index=compacted)
    raft.log.compact(compacted)
    raft.votes_uninitialized = True
    return raft


class Group:
    """The cores 1 to n of one group."""

    def __init__(self, *rafts: Raft) -> None:
        self.rafts = {raft.node_id: raft for raft in rafts}
        self.now = 0.0
        self.queue: deque[Envelope] = deque()
        self.disconnected: set[int] = set()
        self.slow_disks: dict[int, list[Output]] = {}
        self.led: dict[int, int] = {}
        """term -> its leader."""
        self._sending: set[tuple[int, int]] = set()
        self.snapshots: dict[int, Configuration] = {}
        """index -> configuration of every snapshot sent.  Snapshots have no other content here."""

    @classmethod
    def of(cls, size: int = 3, options: RaftOptions | None = None) -> Group:
        """New nodes.  Those with a lower id have a shorter election timeout."""
        return cls(
            *(raft_of(node_id=n, voters=size, draw=n / 10, options=options) for n in range(1, size + 1))
        )

    def __getitem__(self, node_id: int) -> Raft:
        return self.rafts[node_id]

    def add(self, node_id: int) -> Raft:
        """Add a node with an uninitialized replica."""
        raft = self.rafts[node_id] = raft_of(node_id=node_id, voters=0, draw=node_id / 10)
        return raft

    def collect(self) -> None:
        """Queue the messages of all cores."""
        for node_id, raft in self.rafts.items():
            if raft.role is Role.LEADER:
                assert self.led.setdefault(raft.term, node_id) == node_id, f"two leaders in term {raft.term}"
            while (output := raft.take_output()) is not None:
                self.queue.extend((node_id, to, message) for to, message in output.messages)
                self._sending -= {(node_id, peer) for peer in output.needs_snapshot}
                if node_id in self.slow_disks:
                    self.slow_disks[node_id].append(output)
                else:
                    self._durable(node_id, output)
            self._send_snapshots(node_id, raft)

    def _send_snapshots(self, node_id: int, raft: Raft) -> None:
        """Send a snapshot of all committed entries, in one chunk, to each follower that needs one."""
        index = raft.commit_index
        for peer, progress in raft.progress.items():
            if (node_id, peer) in self._sending or progress.state is not ProgressState.SNAPSHOT:
                continue
            if index >= progress.snapshot_index:
                self._sending.add((node_id, peer))
                self.snapshots[index] = raft.configuration_at(index)
                message = InstallSnapshot(raft.term, index, raft.log.term(index), 1, 0, b"s")
                self.queue.append((node_id, peer, message))

    def _on_snapshot(self, sender: int, to: int, message: SnapshotMessage) -> None:
        """Do what the driver does: store, restore, reply."""
        raft = self.rafts[to]
        term, index, snapshot_term = message.term, message.index, message.snapshot_term
        if isinstance(message, InstallSnapshotReply):
            self._sending.discard((to, sender))
            if raft.on_install_snapshot_reply(sender, message, self.now):
                raft.snapshot_finished(sender, index)
        elif raft.on_install_snapshot(sender, message, self.now):
            raft.restore(index, snapshot_term, self.snapshots[index])
            self.queue.append((to, sender, InstallSnapshotReply(term, index, snapshot_term, 1, True)))

    def _durable(self, node_id: int, output: Output) -> None:
        if output.wrote:
            self.rafts[node_id].durable(*output.stable)
        self.queue.extend((node_id, to, message) for to, message in output.messages_after_sync)

    def sync(self, node_id: int) -> None:
        """Sync a slow disk."""
        for output in self.slow_disks.pop(node_id):
            self._durable(node_id, output)

    def deliver(self, accept: Callable[[Envelope], bool] = lambda envelope: True) -> None:
        """Deliver messages until there are none.  Those not accepted, or of disconnected nodes, are lost."""
        self.collect()
        while self.queue:
            envelope = self.queue.popleft()
            sender, to, message = envelope
            if sender not in self.disconnected and to not in self.disconnected and accept(envelope):
                if isinstance(message, InstallSnapshot | InstallSnapshotReply):
                    self._on_snapshot(sender, to, message)
                else:
                    self.rafts[to].step(sender, message, self.now)
            self.collect()

    def advance(self, ms: float, *, deliver: bool = True) -> None:
        """Advance time in steps of 20 ms, like the ticker of a node."""
        end = self.now + ms
        while self.now < end:
            self.now = min(end, self.now + 20.0)
            for raft in self.rafts.values():
                if raft.next_deadline_ms() <= self.now:
                    raft.tick(self.now)
            if deliver:
                self.deliver()

    def elect(self, node_id: int) -> Raft:
        """Make a node the leader by expiring its election timer first."""
        raft = self.rafts[node_id]
        self.now = max(self.now + 2 * TIMEOUT_MS, self.now)
        for old in set(self.leaders()) - self.disconnected - {node_id}:
            self.rafts[old].quorum_contact(0.0, self.now)  # no heartbeat was answered in that time
        raft.tick(self.now)
        self.deliver()
        assert raft.role is Role.LEADER
        return raft

    def leaders(self) -> list[int]:
        return [node_id for node_id, raft in self.rafts.items() if raft.role is Role.LEADER]
