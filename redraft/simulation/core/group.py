"""The drivers of one group, their true time, and the checks that need to see all of them at once.

There may be more nodes than members.  The others have blank replicas until a leader adds them.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

from redraft.raft.configuration import Configuration
from redraft.raft.core import LEADER, RaftOptions
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.messages import AppendEntries, AppendReply, Pong, Support
from redraft.simulation.checkers.leadership import Confirmations
from redraft.simulation.core.driver import GROUP, Driver, Snapshot
from redraft.simulation.world.raft_invariants import RaftInvariants
from redraft.simulation.world.violations import Checker, ViolationError


class Group:
    def __init__(
        self,
        rng: random.Random,
        voters: int,
        spares: int,
        options: RaftOptions,
        trace: Callable[[str], None] | None = None,
        *,
        has_heartbeats: bool = True,
    ) -> None:
        self.rng, self.options, self.trace, self.has_heartbeats = rng, options, trace, has_heartbeats
        self.now_ms = 0.0
        self.inputs = 0
        self.confirmed_reads = 0
        self.invariants = RaftInvariants(sees_every_input=True)
        self.invariants.has_discarded = lambda number, _group: self.nodes[number - 1].has_discarded
        self.confirmations = Confirmations(self.invariants)
        self.committed = self.invariants.committed.setdefault(GROUP, [])
        self.newest_term = 0
        """The highest term that has had a leader."""
        self._founding = Configuration(tuple(range(1, voters + 1)))
        self._reads: dict[int, deque[tuple[int, bool]]] = {}
        """Maps each term to its leader's waiting reads, each as its round and whether it would be stale."""
        self._appended: dict[tuple[int, int], int] = {}
        """Maps (node, term) to the highest index that an append to the node has covered."""
        self._shown: dict[int, str] = {}
        self.nodes: list[Driver] = []
        for number in range(1, voters + spares + 1):
            node = Driver(self, number, self._founding if number <= voters else Configuration())
            self.nodes.append(node)
            node.start()
        self.connect(self.nodes)

    def jitter(self) -> float:
        """Return mostly small numbers, so that timeouts come close to the end of a lease."""
        return self.rng.random() ** 3

    def leaders(self) -> list[Driver]:
        """Return the nodes that consider themselves the leader."""
        return [node for node in self.nodes if node.raft.role is LEADER]

    def connect(self, nodes: Sequence[Driver]) -> None:
        """Replace the broken links among `nodes`."""
        for at, one in enumerate(nodes):
            for other in nodes[:at]:
                if other.number not in one.inboxes or one.number not in other.inboxes:
                    one.trace(f"connects to n{other.number}")
                    there, back = deque[Any](), deque[Any]()
                    one.link_up(other.number, back, there)
                    other.link_up(one.number, there, back)

    def configuration_at(self, index: int) -> Configuration:
        """Return the true configuration as of a committed entry."""
        for entry in reversed(self.invariants.committed_entries(GROUP)[:index]):
            if entry.kind == EntryKind.CONFIGURATION:
                return Configuration.decode(entry.data)
        return self._founding

    # ---- after each input ----

    def check(self, node: Driver) -> None:
        self.inputs += 1
        raft = node.raft
        if self.trace is not None:
            self._show(node)
        self.invariants.check_core(GROUP, raft)
        if raft.role is LEADER and raft.term > self.newest_term:
            self.newest_term = raft.term
        for peer, progress in raft.progress.items():
            ends, sizes = (
                [end for end, _size in progress.inflight],
                [size for _end, size in progress.inflight],
            )
            is_ordered = all(a < b for a, b in pairwise([progress.match_index, *ends]))
            is_within = max([progress.match_index, *ends]) < progress.next_index
            if not (is_ordered and is_within and sum(sizes) == progress.inflight_bytes):
                raise ViolationError(
                    Checker.LOGS, f"node {node.number} has lost track of its appends to {peer}"
                )
        takes_part = (node.log.entries and not node.has_discarded) or not raft.is_uninitialized
        if takes_part and not node.snapshot.configuration.voters:
            raise ViolationError(Checker.MEMBERSHIP, f"node {node.number} takes part without a snapshot")

    def check_append(self, node: Driver, message: AppendEntries, commit_index: int) -> None:
        """Check that a follower, which had `commit_index`, has committed only what an append proves."""
        place, end = (node.number, message.term), message.prev_log_index + len(message.entries)
        if node.raft.commit_index > max(commit_index, min(message.commit_index, end)):
            raise ViolationError(Checker.COMMITS, f"node {node.number} has committed more than it was told")
        self._appended[place] = max(end, self._appended.get(place, 0))

    def check_sent(self, node: Driver, peer: int, message: Any) -> None:
        kind, raft = type(message), node.raft
        self.invariants.sent(node.number, peer, GROUP, message)
        if kind is Pong:
            self.confirmations.sent(node.number, peer, GROUP, message)
        elif kind is AppendReply and message.success:
            if message.match_index > max(
                raft.commit_index, self._appended.get((node.number, message.term), 0)
            ):
                what = f"node {node.number} sent {message}, but can't know that its log matches that far"
                raise ViolationError(Checker.LOGS, what)
        elif kind is Support and not all(node.follows(peer, *pair) for pair in message.pairs):
            raise ViolationError(
                Checker.LEASES, f"node {node.number} supports a leader that it doesn't follow"
            )

    def _show(self, node: Driver) -> None:
        raft, log = node.raft, node.log
        terms = " ".join(f"{each.term}{'c' * (each.kind == EntryKind.CONFIGURATION)}" for each in log.entries)
        members = " ".join(f"{name} {list(ids)}" for name, ids in raft.configuration._asdict().items() if ids)
        state = (
            f"    = {raft.role.name.lower()}, term {raft.term}, vote {raft.voted_for}, log"
            f" {log.first_index - 1}/{log.base_term} [{terms}], commit {raft.commit_index},"
            f" {members or 'blank'}"
        )
        if state != self._shown.get(node.number):
            self._shown[node.number] = state
            node.trace(state)

    # ---- reads (thesis §6.4) ----

    def read(self, node: Driver) -> None:
        raft = node.raft
        if raft.committed_in_term:
            number = node.liveness.open_round(node.now_ms, node.now_ms, 0)
            node.trace(f"reads at entry {raft.commit_index} once round {number} is confirmed")
            is_stale = raft.commit_index < len(self.committed) or raft.term < self.newest_term
            self._reads.setdefault(raft.term, deque()).append((number, is_stale))
            self.check_reads(node)

    def check_reads(self, node: Driver) -> None:
        confirmed = self.confirmations.check(GROUP, node.raft, node.liveness)
        reads = self._reads.get(node.raft.term)
        while reads and reads[0][0] <= confirmed:
            _round, is_stale = reads.popleft()
            Checker.LINEARIZABILITY.require(not is_stale, f"node {node.number} has confirmed a stale read")
            self.confirmed_reads += 1

    # ---- snapshots and removal ----

    def check_snapshot(self, node: Driver) -> None:
        index = node.snapshot.last_index
        if node.snapshot != (
            true := Snapshot(index, self.committed[index - 1], self.configuration_at(index))
        ):
            raise ViolationError(Checker.MEMBERSHIP, f"node {node.number} saved {node.snapshot}, not {true}")

    def check_installation(self, node: Driver, snapshot: Snapshot, senders_term: int) -> None:
        Checker.MEMBERSHIP.require(
            bool(node.snapshot.configuration.voters) or node.number in snapshot.configuration.nodes,
            f"the first snapshot of node {node.number} doesn't list it",
        )
        # A sender that has crashed may have kept the snapshot, but lost the term in which it was committed.
        Checker.COMMITS.require(
            node.raft.term >= min(self.invariants.committed_in(GROUP, snapshot.last_index), senders_term),
            f"node {node.number} has installed entries that were committed after its own term",
        )

    def check_discarding(self, node: Driver) -> None:
        Checker.COMMITS.require(
            node.log.term(len(self.committed)) != self.committed[-1],
            f"node {node.number} discards its state, although its log has all committed entries",
        )

    def check_retirement(self, node: Driver, discarded: Sequence[Entry]) -> None:
        """Check that a dropped replica's log ends after its removal, and held no later membership."""
        index, term = node.log.last_index, node.log.base_term
        later = [
            Configuration.decode(entry.data)
            for entry in discarded
            if entry.kind == EntryKind.CONFIGURATION and (entry.term, entry.index) > (term, index)
        ]
        Checker.MEMBERSHIP.require(
            self.committed[index - 1 : index] == [term]
            and all(node.number not in each.nodes for each in (self.configuration_at(index), *later)),
            f"node {node.number} has dropped its log as of entry {index}, but may be a member",
        )
