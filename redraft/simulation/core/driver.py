"""The smallest driver that does what `redraft.raft.core` requires, with its disk, clock and links.

A driver does nothing on its own: each public method is an event that the adversary may cause at any time.
Every input to the core is followed by the checks.  Output waits for `flush`, so that inputs can share a turn.
A snapshot may become durable before the entries that it covers, and even before the replica's term.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, Protocol

from redraft.raft.configuration import Configuration
from redraft.raft.core import LEADER, NEVER_MS, Output, Raft, RaftOptions
from redraft.raft.entry import Entry, HardState
from redraft.raft.liveness import Liveness
from redraft.raft.log_view import matches_term
from redraft.raft.messages import (
    AppendEntries,
    Busy,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaderClaims,
    LeaseRequest,
    Ping,
    Pong,
    Support,
    WithdrawSupport,
)
from redraft.raft.progress import ProgressState
from redraft.simulation.core.memory_log import MemoryLog
from redraft.simulation.world.raft_invariants import RaftInvariants
from redraft.simulation.world.trace import format_message
from redraft.simulation.world.violations import Checker

GROUP = 1
TIMEOUT_MS = 100.0
DRIFT = 0.2
"""The most by which the rates of two clocks differ.  It is large, so that ignoring it has consequences."""
_LIVENESS_MESSAGES = frozenset((Ping, Pong, LeaderClaims, Support, WithdrawSupport))
_HEARTBEATS = frozenset((Ping, Pong, Busy))


class Snapshot(NamedTuple):
    last_index: int = 0
    term: int = 0
    configuration: Configuration = Configuration()


class GroupHooks(Protocol):
    """The part of `redraft.simulation.core.group.Group` that a driver uses."""

    rng: random.Random
    options: RaftOptions
    trace: Callable[[str], None] | None
    has_heartbeats: bool
    now_ms: float
    inputs: int
    invariants: RaftInvariants
    nodes: list[Driver]

    def jitter(self) -> float: ...
    def check(self, node: Driver) -> None: ...
    def check_append(self, node: Driver, message: AppendEntries, commit_index: int) -> None: ...
    def check_sent(self, node: Driver, peer: int, message: Any) -> None: ...
    def check_reads(self, node: Driver) -> None: ...
    def check_snapshot(self, node: Driver) -> None: ...
    def check_installation(self, node: Driver, snapshot: Snapshot, senders_term: int) -> None: ...
    def check_discarding(self, node: Driver) -> None: ...
    def check_retirement(self, node: Driver, discarded: Sequence[Entry]) -> None: ...


class Driver:
    raft: Raft
    liveness: Liveness

    def __init__(self, group: GroupHooks, number: int, configuration: Configuration) -> None:
        self.number = number
        self.log = MemoryLog()
        self.snapshot = Snapshot(0, 0, configuration)
        """The durable state from which the next process starts."""
        self.inboxes: dict[int, deque[Any]] = {}
        self.outboxes: dict[int, deque[Any]] = {}
        """This end of the link to each peer.  The link works while the peer has the same two queues."""
        self.unread: list[tuple[int, Any]] = []
        """The (sender, message) pairs that had arrived on a link, but were not handled before it broke."""
        self.awaiting_sync: deque[tuple[int, Output]] = deque()
        """The outputs that wait for the log to be durable up to a sequence number."""
        self.received: tuple[int, InstallSnapshot] | None = None
        """A snapshot that is being stored, and its sender."""
        self.has_discarded = False
        """Whether the replica has discarded its state for a snapshot, and has kept its log."""
        self.misses_claims = not group.has_heartbeats
        """Whether a link may lack liveness messages that only a new link repeats."""
        self._group, self._options = group, group.options
        self._rate = group.rng.choice((1.0, 1.0 - 0.99 * DRIFT))
        self._epoch_ms = group.rng.random() * 10 * TIMEOUT_MS
        self._incarnation = self._flushed = 0
        self._followed = (0, 0)

    @property
    def now_ms(self) -> float:
        return self.own_ms(self._group.now_ms)

    @property
    def log_end(self) -> tuple[int, int]:
        """The term and index of the last entry, which order logs by how up to date they are."""
        return self.log.term(self.log.last_index), self.log.last_index

    def own_ms(self, true_ms: float) -> float:
        return self._epoch_ms + true_ms * self._rate

    def true_ms(self, own_ms: float) -> float:
        return (own_ms - self._epoch_ms) / self._rate

    def trace(self, event: str) -> None:
        if self._group.trace is not None:
            self._group.trace(f"{self._group.now_ms:9.2f}  n{self.number} {event}")

    # ---- processes and replicas ----

    def start(self) -> None:
        if self._incarnation:  # A promise must outlast a restart with a shorter timeout.
            self._options = replace(
                self._options, election_timeout_ms=TIMEOUT_MS * self._group.rng.choice((0.5, 1.0))
            )
        self._incarnation += 1
        self.inboxes, self.outboxes, self.unread = {}, {}, []
        self.liveness = Liveness(self.number, self.follows, incarnation=self._incarnation)
        self._open(waits=self._incarnation > 1)

    def _open(self, *, waits: bool) -> None:
        group, log = self._group, self.log
        index, term, configuration = self.snapshot
        if log.hard_state.term < term:
            log.save(HardState(term))
        if index and not matches_term(log, index, term):
            log.restore(index, term)
        log.sync(log.flush())
        group.invariants.started(self.number, [(GROUP, log)])
        self.awaiting_sync.clear()
        self.received, self._flushed, self._followed = None, log.flush(), (0, -1)
        self.raft = Raft(
            node_id=self.number,
            configuration=configuration,
            applied_index=index if configuration.voters else log.first_index - 1,
            log=log,
            options=self._options,
            random=group.jitter,
            now_ms=self.now_ms,
            may_vote_from_ms=self.now_ms + TIMEOUT_MS if waits else NEVER_MS,
            leader_contact_ms=lambda leader, term: self.liveness.leader_contact_ms(leader, GROUP, term),
        )
        self.raft.votes_uninitialized = self.has_discarded
        self.stepped()

    def follows(self, peer: int, group: int, term: int) -> bool:
        return group != GROUP or (self.raft.term == term and self.raft.leader_id == peer)

    def lose_entries(self, index: int) -> None:
        """Crash and start again without the entries after `index`, although they were synced."""
        self.trace(f"restarts without its entries after {index}")
        log = self.log.crash(0)
        kept = [entry for entry in log.entries if entry.index <= index]
        self.log = MemoryLog(kept, log.hard_state, log.durable_base)
        self.start()

    def restart(self, kept: int, *, loses_state: bool = False) -> None:
        """Crash and start again.  With `loses_state`, only the term, vote and end of the log remain known."""
        self.trace(f"restarts with {kept} of {self.log.unsynced} unsynced records")
        log = self.log = self.log.crash(kept)
        if loses_state:
            self.trace("finds its snapshot damaged")
            self.snapshot = Snapshot()
            log.restore(log.last_index, log.term(log.last_index))
        self.start()

    def discard_state(self) -> None:
        """Make room for the snapshot that is being received, if the core allows it."""
        if self.received is not None and self.raft.may_discard(self.received[1]):
            self.trace("discards its state")
            self._group.check_discarding(self)
            self.snapshot, self.has_discarded = Snapshot(), True
            self._open(waits=True)

    def retire(self, index: int, term: int) -> None:
        """Replace the replica with a blank one, if it agrees that it was removed as of (index, term)."""
        raft, entries = self.raft, list(self.log.entries)
        may_retire = raft.may_retire(index, term)
        Checker.MEMBERSHIP.require(
            may_retire or not raft.is_removed or raft.role is LEADER, "a removed node stays"
        )
        if not raft.abstains and raft.retire(index, term):
            assert may_retire
            self.trace(f"is dropped as of entry {index} of term {term}")
            self._group.check_retirement(self, entries)
            self.snapshot, self.has_discarded = Snapshot(), False
            self._open(waits=True)

    # ---- the core's output ----

    def stepped(self) -> None:
        """Do what must follow each input to the core."""
        raft, group = self.raft, self._group
        if self._followed != (raft.leader_id, raft.term):
            self._followed = (raft.leader_id, raft.term)
            if raft.role is LEADER:
                self.liveness.lead(GROUP, raft.term)
            else:
                self.liveness.stop_leading(GROUP)
            self.liveness.update_support(GROUP)
        if (sequence := self.log.flush()) != self._flushed:
            self._flushed = sequence
            group.invariants.flushed(self.number, sequence, ((GROUP, self.log),))
        group.check(self)

    def flush(self) -> None:
        if self.liveness.due:
            for peer, heartbeat in self.liveness.take_messages():
                self.send(peer, heartbeat)
        if (output := self.raft.take_output()) is None:
            return
        for peer, message in output.messages:
            self.send(peer, message)
        if output.wrote or self.awaiting_sync:
            self.awaiting_sync.append((self.log.flush() if output.wrote else 0, output))
        else:
            for peer, message in output.messages_after_sync:
                self.send(peer, message)
        for peer in output.needs_snapshot:
            self._send_snapshot(peer)

    def sync(self, count: int) -> None:
        """Finish the syncs of the oldest `count` outputs."""
        for _ in range(count):
            sequence, output = self.awaiting_sync.popleft()
            if output.wrote:
                self.log.sync(sequence)
                self._group.invariants.durable(self.number, sequence)
                if self._group.trace is not None:
                    self.trace("has synced entry {} of term {}, and term {}".format(*output.stable))
            for peer, message in output.messages_after_sync:
                self.send(peer, message)
            if output.wrote and self.raft.durable(*output.stable):
                self.stepped()
        self.flush()

    # ---- links ----

    def send(self, peer: int, message: Any) -> None:
        self._group.check_sent(self, peer, message)
        if peer in self.outboxes:
            self.outboxes[peer].append(message)

    def link_up(self, peer: int, inbox: deque[Any], outbox: deque[Any]) -> None:
        self.link_down(peer)
        self.inboxes[peer], self.outboxes[peer] = inbox, outbox
        if self._group.has_heartbeats:
            theirs = self._group.nodes[peer - 1].raft.options
            promise_ms = theirs.election_timeout_ms if theirs.lease else 0.0
            self.liveness.link_up(peer, self.now_ms, promise_ms * (1 - DRIFT))
        self.raft.peer_reset(peer)

    def link_down(self, peer: int) -> None:
        if peer not in self.inboxes:
            return
        self.trace(f"loses its link to n{peer}")
        self.unread = [(peer, message) for message in self.inboxes[peer] if type(message) in _HEARTBEATS]
        del self.inboxes[peer], self.outboxes[peer]
        self.raft.consult_liveness()
        self.liveness.link_down(peer, self.now_ms)
        self.raft.peer_lost(peer)
        if self.raft.leader_id == peer:
            self.raft.leader_lost(self.now_ms)
        self.stepped()

    def receive(self, sender: int, message: Any) -> None:
        raft, kind, now_ms = self.raft, type(message), self.now_ms
        if self._group.trace is not None:
            self.trace(f"<- n{sender} {format_message(message)}")
        if kind in _LIVENESS_MESSAGES:
            if kind is LeaderClaims and raft.options.lease:
                raft.consult_liveness()
            self.liveness.step(sender, message, now_ms, now_ms, 0)
            if raft.role is LEADER:
                self._group.check_reads(self)
            self._group.inputs += 1
            return
        if kind is AppendEntries:
            commit_index = raft.commit_index
            raft.step(sender, message, now_ms)
            self._group.check_append(self, message, commit_index)
        elif kind is Busy:
            self.liveness.on_busy(sender, message, now_ms)
        elif kind is LeaseRequest:
            raft.offer_lease(sender, message, self.lease_end_ms(), 0, now_ms)
        elif kind is InstallSnapshot:
            if raft.on_install_snapshot(sender, message, now_ms):
                self.received = sender, message
        elif kind is InstallSnapshotReply:
            if raft.on_install_snapshot_reply(sender, message, now_ms):
                raft.snapshot_finished(sender, message.index)
        else:
            raft.step(sender, message, now_ms)
            if index := raft.take_lost_index(sender):
                self.trace(f"finds that n{sender} has lost entry {index}")
        self.stepped()

    # ---- timers ----

    def tick(self) -> None:
        raft, now_ms = self.raft, self.now_ms
        if raft.next_deadline_ms() <= now_ms:
            self.trace("runs its timers")
            raft.tick(now_ms)
            raft.leader_claimed(*self.liveness.claimed_leader(GROUP, now_ms - TIMEOUT_MS), now_ms)
            self.stepped()

    def beat(self) -> None:
        """Send a heartbeat, and as the leader any snapshots that are due."""
        self.liveness.open_round(self.now_ms, self.now_ms, 0)
        for peer in self.raft.progress:
            self._send_snapshot(peer)

    def check_quorum(self) -> None:
        self.trace("runs CheckQuorum")
        liveness, configuration = self.liveness, self.raft.configuration
        alive_ms = liveness.quorum_alive_ms(GROUP, configuration)
        is_confirmed = liveness.confirmed_round(GROUP, configuration) or alive_ms > NEVER_MS
        Checker.LEASES.require(
            liveness.quorum_contact_ms(GROUP, configuration) <= alive_ms
            and (self.raft.role is LEADER or not is_confirmed),
            f"node {self.number} counts contact with a quorum that it doesn't have",
        )
        self.raft.quorum_contact(alive_ms, self.now_ms)
        self.stepped()

    def lease_end_ms(self) -> float:
        raft = self.raft
        return NEVER_MS if raft.transferred_in_term else self.liveness.lease_end_ms(GROUP, raft.configuration)

    # ---- snapshots ----

    @property
    def applied_index(self) -> int:
        raft = self.raft
        return 0 if raft.is_uninitialized else (raft.stalled_index or raft.commit_index + 1) - 1

    def save_snapshot(self, index: int) -> None:
        """Replace the snapshot with one up to an applied entry, which may not be synced yet."""
        if index > self.snapshot.last_index:
            self.trace(f"saves a snapshot up to entry {index}")
            self.snapshot = Snapshot(index, self.log.term(index), self.raft.configuration_at(index))
            self._group.check_snapshot(self)

    def snapshot_message(self) -> InstallSnapshot:
        index, term, configuration = self.snapshot
        data = configuration.encode()
        return InstallSnapshot(self.raft.term, index, term, len(data), 0, data)

    def _send_snapshot(self, peer: int) -> None:
        progress = self.raft.progress.get(peer)
        if progress is not None and progress.state is ProgressState.SNAPSHOT and not progress.removed_index:
            least_index = max(progress.snapshot_index, 1)
            if self.snapshot.last_index < least_index:
                self.save_snapshot(self.applied_index)
            if self.snapshot.last_index >= least_index:
                self.send(peer, self.snapshot_message())

    def install(self) -> None:
        """Finish storing the received snapshot, if there is one."""
        if self.received is None:
            return
        (sender, message), self.received = self.received, None
        snapshot = Snapshot(message.index, message.snapshot_term, Configuration.decode(message.data))
        if self.raft.restore(*snapshot):
            self.trace(f"installs a snapshot up to entry {message.index}")
            self._group.check_installation(self, snapshot, message.term)
            self.snapshot, self.has_discarded = snapshot, False
            self.stepped()
            self.send(sender, InstallSnapshotReply(message.term, *snapshot[:2], message.size, True))
            self.flush()
